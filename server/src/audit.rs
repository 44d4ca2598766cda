//! The audit log: who asked for what, from where, and whether he was allowed to. One JSON object a line, never with a value.
//!
//! ```text
//! request ─> Entry: who, from where, the message ─ answer ─> line ─> Writer ─ thread ─> file, rotated
//! ```
//! Rules kept here:
//! - A request waits for no disk. Lines that find no room are counted, and the next one says how many are missing.
//! - What a message touches is read from its bytes (`touched`), whoever serves it.
//! - Whoever gives a request up has an entry, too: it may be done.
//!
//! A member that writes no audit log pays for it with a comparison a request.

mod touched;
mod writer;

pub use writer::AuditOptions;

use crate::metrics::{Method, Metrics};
use crate::rpc::status::Error;
use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use serde::Serialize;
use std::sync::Arc;
use std::time::SystemTime;
use tonic::{Code, Status};
use touched::Touched;
use writer::Writer;

/// Bytes before each gRPC message: a flag and its length.
const PREFIX_BYTES: usize = 5;

/// Which requests are written down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Which {
    /// All.
    All,
    /// Those that change something, and those that were refused.
    Changes,
    /// Those that were refused.
    Denied,
}

/// See the head of this file.
#[derive(Debug)]
pub struct Audit {
    which: Which,
    writer: Writer,
}

/// One line.
#[derive(Serialize)]
struct Line<'l> {
    ts: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<&'l str>,
    from: &'l str,
    method: &'l str,
    #[serde(skip_serializing_if = "<[Touched]>::is_empty")]
    touched: &'l [Touched],
    allowed: bool,
    code: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    revision: Option<i64>,
}

impl Audit {
    /// Opens the file.
    ///
    /// # Errors
    /// Its name, and why not.
    pub fn open(options: &AuditOptions, metrics: Arc<Metrics>) -> Result<Audit, String> {
        Ok(Audit { which: options.which, writer: Writer::start(options, metrics)? })
    }

    /// Something that was asked for and is over.
    pub(crate) fn note(
        &self,
        (user, from): (Option<&str>, &str),
        method: Method,
        message: &Bytes,
        outcome: Result<Option<i64>, (Code, &str)>,
    ) {
        let (code, allowed, revision) = match outcome {
            Ok(revision) => (Code::Ok, true, revision),
            Err((code, why)) => (code, !is_denial(code, why), None),
        };
        let is_wanted = match self.which {
            Which::All => true,
            Which::Changes => !allowed || touched::changes(method),
            Which::Denied => !allowed,
        };
        if is_wanted {
            let name = format!("{}/{}", method.service(), method.name());
            let touched = touched::of(method, message.clone());
            self.write(user, from, &name, &touched, (allowed, code), revision);
        }
    }

    /// Whoever owns the data has given root a password.
    pub(crate) fn note_recovery(&self, outcome: Result<(), Code>) {
        let code = outcome.err().unwrap_or(Code::Ok);
        self.write(None, "the owner of the data directory", "auth recover", &[], (true, code), None);
    }

    fn write(
        &self,
        user: Option<&str>,
        from: &str,
        method: &str,
        touched: &[Touched],
        (allowed, code): (bool, Code),
        revision: Option<i64>,
    ) {
        let ts = crate::logging::timestamp(SystemTime::now());
        let line = Line { ts, user, from, method, touched, allowed, code: format!("{code:?}"), revision };
        // there is nothing in it that has no form in JSON
        let mut line = serde_json::to_vec(&line).unwrap_or_default();
        line.push(b'\n');
        self.writer.write(&line);
    }
}

/// Writes down what is asked for on one stream, message by message. It goes with the stream's request.
#[derive(Clone, Debug)]
pub(crate) struct OfStream {
    pub(crate) audit: Arc<Audit>,
    pub(crate) from: Arc<str>,
}

impl OfStream {
    pub(crate) fn note(
        &self,
        user: Option<&str>,
        method: Method,
        message: &impl Message,
        outcome: Result<(), Error>,
    ) {
        let outcome = outcome.map(|()| None).map_err(|error| (error.code(), error.text()));
        self.audit.note((user, &self.from), method, &message.encode_to_vec().into(), outcome);
    }
}

/// Whether somebody was refused for who he is.
fn is_denial(code: Code, why: &str) -> bool {
    let others = [
        Error::UserEmpty,
        Error::AuthFailed,
        Error::NoPasswordUser,
        Error::AuthOldRevision,
        Error::PermissionDenied,
        Error::InvalidAuthToken,
    ];
    matches!(code, Code::PermissionDenied | Code::Unauthenticated)
        || others.iter().any(|error| error.text() == why)
}

/// A request under way.
#[derive(Debug)]
pub(crate) struct Entry {
    audit: Arc<Audit>,
    method: Method,
    from: Arc<str>,
    user: Option<String>,
    message: Heard,
    revision: Option<i64>,
    is_over: bool,
}

/// Bytes of a message that comes in pieces, its prefix before it.
pub(crate) type Pieces = Arc<Mutex<Vec<u8>>>;

#[derive(Debug)]
enum Heard {
    Whole(Bytes),
    Pieces(Pieces),
}

impl Entry {
    /// Begins one.
    pub(crate) fn new(audit: &Arc<Audit>, method: Method, from: &Arc<str>) -> Entry {
        Entry {
            audit: Arc::clone(audit),
            method,
            from: Arc::clone(from),
            user: None,
            message: Heard::Whole(Bytes::new()),
            revision: None,
            is_over: false,
        }
    }

    /// Who asks.
    pub(crate) fn is_of(&mut self, user: Option<String>) {
        self.user = user;
    }

    /// What he asks for.
    pub(crate) fn asks(&mut self, message: Bytes) {
        self.message = Heard::Whole(message);
    }

    /// What he asks for will come here.
    pub(crate) fn listen(&mut self) -> Pieces {
        let pieces = Pieces::default();
        self.message = Heard::Pieces(Arc::clone(&pieces));
        pieces
    }

    /// Looks at an answer's first message, with its prefix.
    pub(crate) fn answered(&mut self, message: &[u8]) {
        if self.revision.is_none() {
            self.revision = message.get(PREFIX_BYTES..).and_then(touched::revision);
        }
    }

    /// It is over.
    pub(crate) fn end(mut self, status: &Status) {
        self.finish(status.code(), status.message());
    }

    fn finish(&mut self, code: Code, why: &str) {
        self.is_over = true;
        let message = match &self.message {
            Heard::Whole(message) => message.clone(),
            Heard::Pieces(pieces) => touched::message(&pieces.lock()),
        };
        let outcome = if code == Code::Ok { Ok(self.revision) } else { Err((code, why)) };
        self.audit.note((self.user.as_deref(), &self.from), self.method, &message, outcome);
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        if !self.is_over {
            self.finish(Code::Cancelled, "");
        }
    }
}

#[cfg(test)]
mod tests;
