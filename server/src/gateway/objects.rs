//! Finds where one JSON object ends and the next begins. Each byte is looked at once, in whatever pieces they come; what is inside is
//! left to the parser.

use bytes::{Buf as _, Bytes, BytesMut};
use tonic::Status;

#[derive(Default)]
pub(crate) struct Objects {
    bytes: BytesMut,
    bytes_max: usize,
    /// So many were looked at.
    seen: usize,
    depth: usize,
    in_text: bool,
    is_escaped: bool,
}

impl Objects {
    pub(crate) fn new(bytes_max: usize) -> Objects {
        Objects { bytes_max, ..Objects::default() }
    }

    pub(crate) fn add(&mut self, piece: &[u8]) {
        self.bytes.extend_from_slice(piece);
    }

    /// The next one, if all of it is there.
    pub(crate) fn next(&mut self) -> Result<Option<Bytes>, Status> {
        if self.seen == 0 {
            self.bytes.advance(self.bytes.len() - self.bytes.trim_ascii_start().len());
            if let Some(other) = self.bytes.first().filter(|first| **first != b'{') {
                let text =
                    format!("invalid character '{}' looking for beginning of value", other.escape_ascii());
                return Err(Status::invalid_argument(text));
            }
        }
        while let Some(&byte) = self.bytes.get(self.seen) {
            if self.seen == self.bytes_max {
                let text = format!(
                    "coffer: a request has more than {} bytes of JSON (--max-request-bytes)",
                    self.bytes_max
                );
                return Err(Status::resource_exhausted(text));
            }
            self.seen += 1;
            match byte {
                _ if self.is_escaped => self.is_escaped = false,
                b'"' => self.in_text = !self.in_text,
                _ if self.in_text => self.is_escaped = byte == b'\\',
                b'{' => self.depth += 1,
                b'}' => self.depth -= 1,
                _ => {}
            }
            if self.depth == 0 {
                return Ok(Some(self.bytes.split_to(std::mem::take(&mut self.seen)).freeze()));
            }
        }
        Ok(None)
    }

    /// No more bytes come.
    pub(super) fn end(&self) -> Result<(), Status> {
        if self.seen == 0 { Ok(()) } else { Err(Status::invalid_argument("unexpected EOF")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn objects_are_found_in_any_pieces(texts in prop::collection::vec(r#"[{}"\\ä\n]{0,6}"#, 0..5), gap in "[ \r\n]{0,2}", piece in 1..20_usize) {
            let sent: Vec<String> = texts.iter().map(|text| serde_json::json!({ text: [{ "a": text }] }).to_string()).collect();
            let (mut objects, mut found) = (Objects::new(50), Vec::new());
            for piece in (sent.join(&gap) + &gap).as_bytes().chunks(piece) {
                objects.add(piece);
                found.extend(std::iter::from_fn(|| objects.next().unwrap()));
            }
            prop_assert_eq!(found, sent);
            prop_assert!(objects.end().is_ok());
        }
    }
}
