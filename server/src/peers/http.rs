//! The few HTTP requests that the peer port answers: one request a connection.

use super::Inbox;
use super::stream::Patient;
use bytes::Bytes;
use std::io::{self, IoSlice, Read as _};
use std::time::{Duration, Instant};

/// Longest request that is read, its headers included.
const REQUEST_BYTES_MAX: usize = 8 << 10;
/// How long whoever asked may take nothing of a long answer.
const TAKES_WITHIN: Duration = Duration::from_secs(20);

/// A request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Request {
    /// Its method.
    pub method: String,
    /// Path and query.
    pub target: String,
    /// Its headers; names in small letters.
    pub headers: Vec<(String, String)>,
}

impl Request {
    /// A header's value.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(each, _)| each == name).map(|(_, value)| value.as_str())
    }

    /// A value of the query.
    pub fn query(&self, name: &str) -> Option<&str> {
        let (_, query) = self.target.split_once('?')?;
        query.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
    }

    pub(crate) fn read(bytes: &[u8]) -> Request {
        let text = String::from_utf8_lossy(bytes);
        let mut lines = text.split("\r\n");
        let mut words = lines.next().unwrap_or_default().split(' ').map(str::to_owned);
        let header = |line: &str| {
            let (name, value) = line.split_once(':')?;
            Some((name.to_ascii_lowercase(), value.trim().to_owned()))
        };
        Request {
            method: words.next().unwrap_or_default(),
            target: words.next().unwrap_or_default(),
            headers: lines.filter_map(header).collect(),
        }
    }
}

/// An answer to a request on the peer port.
pub struct HttpAnswer {
    /// Status code and its words.
    pub status: &'static str,
    /// Type of the body.
    pub content_type: &'static str,
    /// Other headers, each a line.
    pub headers: String,
    /// The body.
    pub body: Body,
}

/// What an answer holds.
pub enum Body {
    /// All of it.
    Text(String),
    /// So many bytes in pieces; an error cuts it short.
    Pieces(u64, Box<dyn Iterator<Item = Result<Bytes, String>> + Send>),
}

impl HttpAnswer {
    /// A text.
    pub fn text(status: &'static str, content_type: &'static str, body: impl Into<String>) -> HttpAnswer {
        HttpAnswer { status, content_type, headers: String::new(), body: Body::Text(body.into()) }
    }

    /// There is nothing of that name.
    pub fn not_found() -> HttpAnswer {
        HttpAnswer::text("404 Not Found", "text/plain; charset=utf-8", "404 page not found\n")
    }
}

/// Whether a connection that begins so speaks HTTP: all methods are of capital letters.
pub(super) fn begins(first: &[u8]) -> bool {
    let letters = first.iter().take_while(|byte| byte.is_ascii_uppercase()).count();
    letters >= 3 && first.get(letters).is_none_or(|&byte| byte == b' ')
}

/// Reads the rest of a request and answers it.
pub(super) fn serve(first: &[u8], patient: &mut Patient<'_>, inbox: &dyn Inbox) -> io::Result<()> {
    let mut request = first.to_vec();
    let mut piece = [0; 1024];
    while !request.windows(4).any(|end| end == b"\r\n\r\n") {
        let read = patient.read(&mut piece)?;
        if read == 0 || request.len() + read > REQUEST_BYTES_MAX {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "an HTTP request without an end"));
        }
        request.extend(piece.iter().take(read));
    }
    let request = Request::read(&request);
    let HttpAnswer { status, content_type, headers, body } = inbox.request(&request);
    let length = match &body {
        Body::Text(text) => text.len() as u64,
        Body::Pieces(bytes, _) => *bytes,
    };
    let head = format!(
        "HTTP/1.1 {status}\r\ncontent-type: {content_type}\r\ncontent-length: {length}\r\n{headers}connection: close\r\n\r\n"
    );
    match body {
        _ if request.method == "HEAD" => patient.stream.send_short(head.as_bytes())?,
        Body::Text(text) => patient.stream.send_short((head + &text).as_bytes())?,
        Body::Pieces(_, pieces) => {
            patient.stream.send_short(head.as_bytes())?;
            for piece in pieces {
                let piece = piece.map_err(io::Error::other)?;
                patient.deadline = Instant::now() + TAKES_WITHIN;
                send_all(patient, &piece)?;
            }
        }
    }
    patient.stream.say_goodbye();
    Ok(())
}

fn send_all(patient: &Patient<'_>, mut left: &[u8]) -> io::Result<()> {
    while !left.is_empty() {
        match patient.stream.send_at_once(&[IoSlice::new(left)]) {
            Ok(sent) => left = left.get(sent..).unwrap_or_default(),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => patient.wait_to_send()?,
            Err(error) => return Err(error),
        }
    }
    while patient.stream.has_unsent() {
        patient.wait_to_send()?;
        let _ = patient.stream.send_at_once(&[]);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn methods_are_told_from_other_beginnings() {
        for (first, http) in [
            (b"GET ", true),
            (b"POST", true),
            (b"PUT ", true),
            (b"GETx", false),
            (b"\xcfper", false),
            (b"ab c", false),
        ] {
            assert_eq!(begins(first), http, "{first:?}");
        }
    }

    #[test]
    fn a_request_is_taken_apart() {
        let request = Request::read(b"GET /version?a=1&bc=2 HTTP/1.1\r\nhost: a\r\nX-Some:thing\r\n\r\n");
        assert_eq!((request.method.as_str(), request.target.as_str()), ("GET", "/version?a=1&bc=2"));
        assert_eq!((request.header("x-some"), request.header("b")), (Some("thing"), None));
        assert_eq!((request.query("bc"), request.query("b")), (Some("2"), None));
        assert_eq!(Request::read(b"\r\n\r\n"), Request::default());
    }
}
