//! etcd's JSON gateway under `/v3`: each request becomes a gRPC call at this thread's own door. So it is checked, counted, judged and
//! audited as any other.
//!
//! ```text
//! body, or a WebSocket's messages > objects (`objects`) > messages (`json`) > door > messages > JSON, of a stream a line each
//! ```
//! A certificate names no user here: a browser shows it for any page that asks.

pub(crate) mod json;
pub(crate) mod objects;
mod replies;
pub(crate) mod routes;
mod socket;

use crate::metrics::{Method, Shape};
use crate::rpc::door::Door;
use axum::body::Body;
use axum::extract::{FromRequestParts as _, Request, WebSocketUpgrade};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use http::header::{AUTHORIZATION, CONTENT_TYPE, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use objects::Objects;
use replies::Replies;
use std::convert::Infallible;
use std::future::ready;
use tonic::{Code, Status};

/// What a client sends, in any pieces or object by object.
type Sent = BoxStream<'static, Result<Bytes, Status>>;

/// Answers a request.
pub(crate) async fn serve(door: Door, request: Request) -> Response {
    let (mut head, body) = request.into_parts();
    let Some(method) = routes::find(head.uri.path()) else {
        return refusal(&Status::not_found("Not Found"), Shape::Unary);
    };
    let metadata = metadata(&head.headers);
    if let Ok(upgrade) = WebSocketUpgrade::from_request_parts(&mut head, &()).await {
        return socket::open(door, method, metadata, &head.headers, upgrade);
    }
    if head.method != http::Method::POST {
        return refusal(&Status::unimplemented("Method Not Allowed"), Shape::Unary);
    }
    let sent = body.into_data_stream().map_err(|error| Status::invalid_argument(error.to_string()));
    let mut objects = objects(sent.boxed(), &door);
    if method.shape() != Shape::BidiStream {
        // a connection whose body was not read to its end is not used again
        objects = stream::iter(objects.take(2).collect::<Vec<_>>().await).boxed();
    }
    answer(&door, method, metadata, objects).await
}

fn metadata(headers: &HeaderMap) -> HeaderMap {
    let passed = |name: &HeaderName| match name.as_str().strip_prefix("grpc-metadata-") {
        Some(inner) => inner.parse().ok(),
        None => (name == AUTHORIZATION || name == "grpc-timeout").then(|| name.clone()),
    };
    headers.iter().filter_map(|(name, value)| Some((passed(name)?, value.clone()))).collect()
}

/// Of one request in JSON: base64 and names make it longer than its message.
fn object_bytes_max(door: &Door) -> usize {
    2 * door.config().grpc_receive_bytes_max()
}

async fn answer(door: &Door, method: Method, metadata: HeaderMap, objects: Sent) -> Response {
    let requests = match requests(method, objects).await {
        Ok(requests) => requests,
        Err(status) => return refusal(&status, Shape::Unary),
    };
    let _place = door.place_for(method).await;
    let mut replies =
        Replies::of(method, door.call_for_gateway(method, metadata, requests).await, door.config());
    let shape = method.shape();
    let body = match replies.next().await {
        Err(status) => return refusal(&status, shape),
        Ok(only) if shape == Shape::Unary => match replies.next().await {
            Ok(_) => Body::from(only.unwrap_or_default()),
            Err(status) => return refusal(&status, shape),
        },
        Ok(first) => {
            let rest = stream::try_unfold(replies, |mut replies| async move {
                Ok(replies.next().await?.map(|line| (line, replies)))
            });
            let rest = rest.map(move |line| line.unwrap_or_else(|status| json::of_status(&status, shape)));
            Body::from_stream(stream::iter(first).chain(rest).map(Ok::<_, Infallible>))
        }
    };
    ([("content-type", "application/json"), ("grpc-metadata-content-type", "application/grpc")], body)
        .into_response()
}

fn objects(sent: Sent, door: &Door) -> Sent {
    let bytes_max = object_bytes_max(door);
    let objects = stream::try_unfold((sent, Objects::new(bytes_max)), |(mut sent, mut objects)| async move {
        loop {
            if let Some(object) = objects.next()? {
                return Ok(Some((object, (sent, objects))));
            }
            match sent.try_next().await? {
                Some(piece) => objects.add(&piece),
                None => return objects.end().map(|()| None),
            }
        }
    });
    objects.boxed()
}

/// The body of the call, once its first message is there. As with etcd, a later one that cannot be read is the end of the requests.
async fn requests(method: Method, mut objects: Sent) -> Result<Body, Status> {
    let first = objects.try_next().await?;
    if method.shape() != Shape::BidiStream {
        return json::request(method, first.as_deref().unwrap_or(b"{}")).map(Body::from);
    }
    let first = first.map(|object| json::request(method, &object)).transpose()?;
    let rest = objects
        .map(move |object| json::request(method, &object?))
        .take_while(|request| ready(request.is_ok()));
    Ok(Body::from_stream(stream::iter(first.map(Ok)).chain(rest)))
}

fn refusal(status: &Status, shape: Shape) -> Response {
    let code = match status.code() {
        Code::InvalidArgument | Code::OutOfRange | Code::FailedPrecondition => 400,
        Code::Unauthenticated => 401,
        Code::PermissionDenied => 403,
        Code::NotFound => 404,
        Code::AlreadyExists | Code::Aborted => 409,
        Code::ResourceExhausted => 429,
        Code::Cancelled => 499,
        Code::Ok | Code::Unknown | Code::Internal | Code::DataLoss => 500,
        Code::Unimplemented => 501,
        Code::Unavailable => 503,
        Code::DeadlineExceeded => 504,
    };
    let code = StatusCode::from_u16(code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let why = HeaderValue::from_str(status.message()).ok().filter(|_| code == StatusCode::UNAUTHORIZED);
    let why = why.map(|why| [(WWW_AUTHENTICATE, why)]);
    (code, [(CONTENT_TYPE, "application/json")], why, json::of_status(status, shape)).into_response()
}
