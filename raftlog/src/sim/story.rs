//! A run told line by line, for whoever wants to read what led to a failure. Nothing is kept or put into words unless it is wanted.

use super::cluster::CLUSTER_ID;
use super::network::Travelling;
use crate::frames::{self, Frame};
use coffer_engine::Micros;
use raft::eraftpb::{Message, MessageType};
use std::fmt::Write as _;

/// What happened.
#[derive(Debug, Default)]
pub(super) struct Story(Option<Vec<String>>);

impl Story {
    /// From now on.
    pub(super) fn begin(&mut self) {
        self.0.get_or_insert_default();
    }

    pub(super) fn take(&mut self) -> Vec<String> {
        self.0.take().unwrap_or_default()
    }

    pub(super) fn tell(&mut self, now: Micros, line: impl FnOnce() -> String) {
        if let Some(lines) = &mut self.0 {
            lines.push(format!("{:>11.6} {}", now as f64 / 1e6, line()));
        }
    }

    /// A message that arrived.
    pub(super) fn tell_message(&mut self, now: Micros, travelling: &Travelling) {
        self.tell(now, || {
            let Travelling { from, envelope } = travelling;
            let frame = frames::decode(CLUSTER_ID, envelope.to, envelope.bytes.clone());
            let text = frame.map_or_else(|why| why.to_string(), |(_, frame)| in_words(&frame));
            format!("  {from} -> {} {text}", envelope.to)
        });
    }
}

fn in_words(frame: &Frame) -> String {
    match frame {
        Frame::Raft(message) => message_in_words(message),
        Frame::Gift(message) => format!("Gift {}", message_in_words(message)),
        Frame::Forward { term, first, commands, .. } => {
            format!("Forward {{ term: {term}, first: {first}, commands: {} }}", commands.len())
        }
        other => format!("{other:?}"),
    }
}

/// Without what its entries hold.
fn message_in_words(message: &Message) -> String {
    let mut text = format!("{:?} term {}", message.get_msg_type(), message.term);
    let words = [("log term", message.log_term), ("index", message.index), ("commit", message.commit)];
    for (name, value) in words.into_iter().filter(|(_, value)| *value != 0) {
        let _ = write!(text, ", {name} {value}");
    }
    if let (Some(first), Some(last)) = (message.entries.first(), message.entries.last()) {
        let _ = write!(text, ", entries {} to {} (term {})", first.index, last.index, last.term);
    }
    if message.get_msg_type() == MessageType::MsgAppendResponse && message.reject {
        let _ = write!(text, ", rejected, hint {}", message.reject_hint);
    } else if message.reject {
        text.push_str(", refused");
    }
    text
}
