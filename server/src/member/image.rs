//! Sends this member's state to another one, as a backup has it.
//!
//! Whoever needs it in order to serve gets it as fast as it takes it. Anybody else leaves this member its disk while it has work.

use super::inbox::unavailable;
use crate::peers::{Body, HttpAnswer, Request};
use crate::rpc::{
    GENTLY, IMAGE, IMAGE_OFFSET, IMAGE_PACE, IMAGE_SUM, NO_SUM, PartOfSnapshot, WantedSnapshot,
    snapshot_stream,
};
use crate::serving::Serving;
use bytes::Bytes;
use futures_util::StreamExt as _;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

/// Pieces of an image that wait for whoever fetches it.
const PIECES_MAX: usize = 4;
/// Bytes a second that are sent while this member has work, perhaps on the same disk.
const BYTES_BESIDE_WORK: u64 = 64 << 20;
/// What is late by no more than that is made up for.
const LATE_MAX: Duration = Duration::from_millis(100);
/// Entries a second that are work.
const WORK: u64 = 200;
/// How often it is looked at.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// What a member has of an image, how it wants the rest, and whether it leaves time to others.
pub(super) struct Asked {
    part: PartOfSnapshot,
    gently: bool,
}

impl Asked {
    pub(super) fn read(request: &Request) -> Asked {
        let part = PartOfSnapshot {
            name: request.header(IMAGE).unwrap_or_default().to_owned(),
            offset: request.header(IMAGE_OFFSET).and_then(|offset| offset.parse().ok()).unwrap_or(0),
            is_summed: request.header(IMAGE_SUM) != Some(NO_SUM),
        };
        Asked { part, gently: request.header(IMAGE_PACE) == Some(GENTLY) }
    }
}

/// When the next piece may go.
struct Pace {
    /// When it was looked last how much is done, and what was applied then.
    looked: (Instant, u64),
    has_work: bool,
    due: Instant,
}

impl Pace {
    fn new(now: Instant, applied: u64) -> Pace {
        Pace { looked: (now, applied), has_work: true, due: now }
    }

    /// So many bytes were sent, and so much is applied by now.
    fn next(&mut self, now: Instant, applied: u64, bytes: usize) -> Instant {
        let (since, before) = self.looked;
        let passed = now.duration_since(since);
        if passed >= LOOK_EVERY {
            let entries = u128::from(applied.saturating_sub(before));
            self.has_work = entries * 1_000 > u128::from(WORK) * passed.as_millis();
            self.looked = (now, applied);
        }
        let takes = Duration::from_micros(bytes as u64 * 1_000_000 / BYTES_BESIDE_WORK);
        // pieces are short beside what a timer is late
        let late = now.checked_sub(LATE_MAX).unwrap_or(now);
        self.due = if self.has_work { self.due.max(late) + takes } else { now };
        self.due
    }
}

pub(super) async fn send(serving: Arc<Serving>, asked: Asked) -> HttpAnswer {
    if let Some(damage) = serving.shared.damage() {
        return HttpAnswer {
            status: "410 Gone",
            ..unavailable(&format!("its page file is damaged: {damage}"))
        };
    }
    let sent = match snapshot_stream(Arc::clone(&serving.shared), WantedSnapshot::ByMember(asked.part)).await
    {
        Ok(sent) => sent,
        Err(status) => return unavailable(status.message()),
    };
    let headers = format!("{IMAGE}: {}\r\n{IMAGE_OFFSET}: {}\r\n", sent.name, sent.offset);
    let bytes = sent.bytes;
    let (put, mut pieces) = mpsc::channel::<Result<Bytes, String>>(PIECES_MAX);
    tokio::spawn(async move {
        let applied = || serving.shared.reader().position().applied;
        let mut pace = Pace::new(Instant::now(), applied());
        let mut stream = pin!(sent.stream);
        while let Some(piece) = stream.next().await {
            let piece = piece.map(|piece| piece.blob).map_err(|status| status.message().to_owned());
            let bytes = piece.as_ref().map_or(0, Bytes::len);
            if put.send(piece).await.is_err() {
                return;
            }
            if asked.gently {
                sleep_until(pace.next(Instant::now(), applied(), bytes)).await;
            }
        }
    });
    let pieces = Box::new(std::iter::from_fn(move || pieces.blocking_recv()));
    HttpAnswer {
        status: "200 OK",
        content_type: "application/octet-stream",
        headers,
        body: Body::Pieces(bytes, pieces),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_goes_slowly_only_while_there_is_work() {
        let begun = Instant::now();
        let at = |ms| begun + Duration::from_millis(ms);
        let mut pace = Pace::new(begun, 1_000);
        let megabyte = 1 << 20;
        let slow = Duration::from_micros(1_000_000 / 64);
        assert_eq!(pace.next(at(0), 1_000, megabyte), at(0) + slow, "nobody knows yet");
        assert_eq!(pace.next(at(1), 1_000, megabyte), at(0) + 2 * slow, "what is due is not forgotten");
        assert_eq!(pace.next(at(200), 1_010, megabyte), at(200), "ten entries are no work");
        assert_eq!(pace.next(at(250), 2_000, megabyte), at(250), "it is looked now and then");
        assert_eq!(pace.next(at(300), 2_000, megabyte), at(250) + slow);
        assert_eq!(pace.next(at(390), 3_000, megabyte), at(290) + slow, "a long pause is not made up for");
    }
}
