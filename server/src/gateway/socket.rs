//! The gateway over a WebSocket: its messages are the request's body, and each line of the answer is one.

use super::{answer, object_bytes_max, objects};
use crate::metrics::Method;
use crate::rpc::door::Door;
use axum::extract::WebSocketUpgrade;
use axum::extract::ws::{Message, WebSocket};
use axum::response::Response;
use futures_util::{SinkExt as _, StreamExt as _, stream};
use http::HeaderMap;
use http::header::{AUTHORIZATION, SEC_WEBSOCKET_PROTOCOL};
use std::time::Duration;
use tokio::sync::mpsc;

const BUFFER_BYTES: usize = 8 << 10;
const CLOSES_WITHIN: Duration = Duration::from_secs(5);

pub(super) fn open(
    door: Door,
    method: Method,
    mut metadata: HeaderMap,
    headers: &HeaderMap,
    upgrade: WebSocketUpgrade,
) -> Response {
    // a browser can set no other header
    let token = headers
        .get(SEC_WEBSOCKET_PROTOCOL)
        .and_then(|offered| offered.to_str().ok()?.strip_prefix("Bearer,")?.trim().parse().ok());
    if let Some(token) = token {
        metadata.insert(AUTHORIZATION, token);
    }
    let bytes_max = object_bytes_max(&door);
    let upgrade = upgrade
        .protocols(["Bearer"])
        .max_message_size(bytes_max)
        .max_frame_size(bytes_max)
        .read_buffer_size(BUFFER_BYTES);
    upgrade.on_upgrade(move |socket| speak(door, method, metadata, socket))
}

/// Whichever side ends, the call is over.
async fn speak(door: Door, method: Method, metadata: HeaderMap, socket: WebSocket) {
    let (mut out, mut messages) = socket.split();
    let (pass, mut sent) = mpsc::channel(1);
    let reading = async {
        while let Some(Ok(message)) = messages.next().await {
            match message {
                // the call may have all that it takes
                Message::Text(_) | Message::Binary(_) => drop(pass.send(Ok(message.into_data())).await),
                // pongs gather in memory if nobody takes them
                Message::Ping(_) => tokio::time::sleep(Duration::from_millis(10)).await,
                Message::Pong(_) | Message::Close(_) => {}
            }
        }
    };
    let writing = async {
        let sent = objects(stream::poll_fn(move |cx| sent.poll_recv(cx)).boxed(), &door);
        let mut lines = answer(&door, method, metadata, sent).await.into_body().into_data_stream();
        while let Some(Ok(line)) = lines.next().await
            && let Ok(text) = line.slice_ref(line.trim_ascii_end()).try_into()
            && out.send(Message::Text(text)).await.is_ok()
        {}
    };
    tokio::select! {
        () = reading => {}
        () = writing => {}
    }
    // the client may be gone
    let _ = tokio::time::timeout(CLOSES_WITHIN, out.close()).await;
}
