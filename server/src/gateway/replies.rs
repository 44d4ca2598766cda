//! The answer of a gRPC call, message by message, in JSON.

use super::json;
use crate::config::Config;
use crate::metrics::Method;
use axum::body::Body;
use bytes::{Buf as _, Bytes};
use http::{HeaderMap, Response};
use http_body::Body as _;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use tonic::{Code, Status};

/// From so many bytes on a message is not turned into JSON on a serving thread, and counts until its client has taken it.
const LARGE_BYTES: usize = 256 << 10;

/// Bytes of such messages in this process.
static HELD: AtomicUsize = AtomicUsize::new(0);

struct Held {
    counted: usize,
    json: Vec<u8>,
}

impl Held {
    /// One alone may have any size.
    fn admit(counted: usize, bytes_max: usize) -> Result<Held, Status> {
        let (before, held) = (HELD.fetch_add(counted, Ordering::Relaxed), Held { counted, json: Vec::new() });
        if before < bytes_max {
            return Ok(held);
        }
        Err(Status::resource_exhausted(
            "coffer: the request was carried out, but too many large answers wait for their clients (--gateway-answer-bytes-max)",
        ))
    }
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.json
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        HELD.fetch_sub(self.counted, Ordering::Relaxed);
    }
}

pub(super) struct Replies {
    method: Method,
    held_bytes_max: usize,
    body: Body,
    /// tonic's chunks are whole messages.
    chunk: Bytes,
    /// Headers or trailers, whichever came last.
    told: HeaderMap,
}

impl Replies {
    pub(super) fn of(method: Method, response: Response<Body>, config: &Config) -> Replies {
        let (head, body) = response.into_parts();
        Replies {
            method,
            held_bytes_max: config.gateway_answer_bytes_max,
            body,
            chunk: Bytes::new(),
            told: head.headers,
        }
    }

    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        let (method, Some(message)) = (self.method, self.message().await?) else { return Ok(None) };
        if message.len() < LARGE_BYTES {
            return Ok(Some(json::of_reply(method, message)?.into()));
        }
        let mut held = Held::admit(message.len(), self.held_bytes_max)?;
        let made = tokio::task::spawn_blocking(move || {
            held.json = json::of_reply(method, message)?;
            Ok(Some(Bytes::from_owner(held)))
        });
        made.await.map_err(|error| Status::internal(error.to_string()))?
    }

    async fn message(&mut self) -> Result<Option<Bytes>, Status> {
        let broken = || Status::internal("coffer: an answer was cut short");
        while self.chunk.is_empty() {
            if let Some(status) = Status::from_header_map(&self.told) {
                return if status.code() == Code::Ok { Ok(None) } else { Err(status) };
            }
            let frame = poll_fn(|cx| Pin::new(&mut self.body).poll_frame(cx)).await;
            match frame.and_then(Result::ok).ok_or_else(broken)?.into_data() {
                Ok(chunk) => self.chunk = chunk,
                Err(frame) => self.told = frame.into_trailers().unwrap_or_default(),
            }
        }
        let length =
            self.chunk.try_get_u8().and_then(|_| self.chunk.try_get_u32()).map(|length| length as usize);
        let length = length.ok().filter(|length| *length <= self.chunk.len()).ok_or_else(broken)?;
        Ok(Some(self.chunk.split_to(length)))
    }
}
