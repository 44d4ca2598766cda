//! A pinned root while it is sent: who reads it, how long it is held, and how a member that lost its connection goes on with it.
//!
//! A client that goes away lets its root go at once. A member that fetches gigabytes does not want to begin anew because a connection
//! broke: its root waits for it for a while, one in a process. It comes back with the number of bytes that it has; the reader
//! goes back to the last mark before them, and the checksum with it. Marks are few, because no more than some megabytes are on their way.

use super::cut_short;
use super::source::Source;
use crate::rpc::status::Error;
use crate::serving::Shared;
use aws_lc_rs::digest::{Context, SHA256};
use coffer_engine::pager::Paged;
use coffer_engine::snapshot::Mark;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Status;

/// Streams at once; more are told "too many requests": each may hold back space.
const STREAMS_MAX: usize = 4;
/// How long a root waits for a member that lost its connection.
const WAITS_FOR: Duration = Duration::from_secs(60);
/// Pieces that a member may have missed of what was read for it.
const MARKS_MAX: usize = 64;
/// How often deadline and growth are looked at.
const WATCH_EVERY: Duration = Duration::from_millis(500);
/// How often it is looked whether the piece is read that the stream before had asked for, and for how long.
const READING_POLL: Duration = Duration::from_millis(5);
const READING_PATIENCE: Duration = Duration::from_secs(5);

/// Places for images being sent.
pub(crate) struct Places {
    free: Arc<Semaphore>,
    /// The newest one that a member may go on with.
    resumable: Mutex<Option<Arc<Held>>>,
}

impl Default for Places {
    fn default() -> Places {
        Places { free: Arc::new(Semaphore::new(STREAMS_MAX)), resumable: Mutex::default() }
    }
}

impl Places {
    /// Takes one. A root that only waits for its member makes room.
    pub(super) fn take(&self) -> Result<OwnedSemaphorePermit, Error> {
        let free = || Arc::clone(&self.free).try_acquire_owned().ok();
        let waiting = || {
            let mut resumable = self.resumable.lock();
            resumable.take_if(|held| held.waits_since().is_some())
        };
        free()
            .or_else(|| {
                waiting().and_then(|held| {
                    held.end(cut_short());
                    free()
                })
            })
            .ok_or(Error::TooManyRequests)
    }

    /// Lets a member go on with this one from now on, and with no other.
    pub(super) fn let_resume(&self, held: &Arc<Held>) {
        *self.resumable.lock() = Some(Arc::clone(held));
    }

    /// The one of that name.
    pub(super) fn resumable(&self, name: &str) -> Option<Arc<Held>> {
        self.resumable.lock().clone().filter(|held| held.name == name)
    }
}

/// The pinned root, and the place that is taken just as long as the root is held.
pub(super) struct Root {
    pub(super) reader: Source,
    /// Of all that was read, if it is wanted.
    hash: Option<Context>,
    /// Where the last pieces began.
    marks: VecDeque<(Mark, Option<Context>)>,
    _place: OwnedSemaphorePermit,
}

impl Root {
    pub(super) fn new(reader: Source, place: OwnedSemaphorePermit, is_summed: bool) -> Root {
        let hash = is_summed.then(|| Context::new(&SHA256));
        Root { reader, hash, marks: VecDeque::new(), _place: place }
    }

    /// Of all that was read, if it is wanted.
    pub(super) fn hash(&self) -> Option<Context> {
        self.hash.clone()
    }

    fn read(&mut self, bytes_max: usize) -> Paged<Piece> {
        if self.marks.len() == MARKS_MAX {
            self.marks.pop_front();
        }
        if let Source::Own(reader) = &self.reader {
            self.marks.push_back((reader.mark(), self.hash.clone()));
        }
        let bytes = self.reader.read(bytes_max)?;
        if let Some(hash) = &mut self.hash {
            hash.update(&bytes);
        }
        Ok(Piece { bytes, hash: self.hash.clone() })
    }

    /// Goes back to the last mark at or before `offset`; what is to be passed over from there on.
    fn go_to(&mut self, offset: u64) -> Option<u64> {
        let Source::Own(reader) = &mut self.reader else { return None };
        let here = reader.mark().offset();
        if offset == here {
            return Some(0);
        }
        while let Some((mark, hash)) = self.marks.pop_back() {
            if mark.offset() <= offset && offset < here {
                reader.go_back(&mark);
                self.hash = hash;
                return Some(offset - mark.offset());
            }
        }
        None
    }
}

/// Some of an image, and the checksum of all up to its end.
pub(super) struct Piece {
    pub(super) bytes: Vec<u8>,
    pub(super) hash: Option<Context>,
}

/// A root, and who has it.
pub(super) struct Held {
    pub(super) name: String,
    holding: Mutex<Holding>,
}

struct Holding {
    state: State,
    /// The stream that may read: the last one that began or went on.
    stream: u64,
    /// Since when no stream has it.
    waits_since: Option<Instant>,
}

enum State {
    /// Nobody reads.
    Idle(Box<Root>),
    /// A piece is being read.
    Reading,
    /// The root was let go, with what the client is told.
    Ended(Status),
}

/// How a stream goes on with an image that another one began.
pub(super) struct Resumed {
    pub(super) stream: u64,
    pub(super) image_bytes: u64,
    /// Bytes to be passed over.
    pub(super) skip: u64,
    /// Of all before them.
    pub(super) hash: Option<Context>,
}

impl Held {
    /// For stream 0.
    pub(super) fn new(root: Root) -> Arc<Held> {
        let name = format!("{:x}-{:016x}", root.reader.revision(), RandomState::new().hash_one(0));
        let holding = Holding { state: State::Idle(Box::new(root)), stream: 0, waits_since: None };
        Arc::new(Held { name, holding: Mutex::new(holding) })
    }

    /// Reads a piece on a thread for blocking work, which gives the root back though nobody may wait for the piece any more.
    pub(super) async fn read(
        self: &Arc<Held>,
        stream: u64,
        bytes_max: usize,
    ) -> Result<Paged<Piece>, Status> {
        let mut root = self.take(stream)?;
        let held = Arc::clone(self);
        let read = tokio::task::spawn_blocking(move || {
            let piece = root.read(bytes_max);
            if piece.is_ok() {
                held.give_back(root);
            } else {
                held.end(cut_short());
            }
            piece
        });
        read.await.map_err(|_| cut_short())
    }

    fn take(&self, stream: u64) -> Result<Box<Root>, Status> {
        let mut holding = self.holding.lock();
        if holding.stream != stream {
            return Err(Status::aborted("coffer: another stream goes on with this snapshot"));
        }
        match std::mem::replace(&mut holding.state, State::Reading) {
            State::Idle(root) => Ok(root),
            State::Reading => Err(cut_short()),
            State::Ended(status) => {
                holding.state = State::Ended(status.clone());
                Err(status)
            }
        }
    }

    /// Gives the root back, unless it was ended meanwhile.
    fn give_back(&self, root: Box<Root>) {
        let mut holding = self.holding.lock();
        if let State::Reading = holding.state {
            holding.state = State::Idle(root);
        }
    }

    pub(super) fn end(&self, status: Status) {
        self.holding.lock().state = State::Ended(status);
    }

    /// A new stream has it from now on, and begins at `offset`. `None`: it is too late for that.
    pub(super) async fn resume(&self, offset: u64) -> Option<Resumed> {
        let stream = {
            let mut holding = self.holding.lock();
            // whoever asked may go away before this is done
            (holding.stream, holding.waits_since) = (holding.stream + 1, Some(Instant::now()));
            holding.stream
        };
        let until = Instant::now() + READING_PATIENCE;
        loop {
            if let Some(resumed) = self.try_resume(stream, offset, Instant::now() < until) {
                return resumed;
            }
            tokio::time::sleep(READING_POLL).await;
        }
    }

    /// `None`: a piece is still being read.
    fn try_resume(&self, stream: u64, offset: u64, may_wait: bool) -> Option<Option<Resumed>> {
        let mut holding = self.holding.lock();
        if holding.stream != stream {
            return Some(None);
        }
        let resumed = match &mut holding.state {
            State::Idle(root) => root.go_to(offset).map(|skip| Resumed {
                stream,
                image_bytes: root.reader.image_bytes(),
                skip,
                hash: root.hash.clone(),
            }),
            State::Reading if may_wait => return None,
            State::Reading | State::Ended(_) => None,
        };
        holding.waits_since = None;
        if resumed.is_none() {
            holding.state = State::Ended(cut_short());
        }
        Some(resumed)
    }

    /// A stream has ended; whether the root waits for another one.
    pub(super) fn leave(&self, stream: u64) -> bool {
        let mut holding = self.holding.lock();
        let waits = holding.stream == stream && !matches!(holding.state, State::Ended(_));
        if waits {
            holding.waits_since = Some(Instant::now());
        }
        waits
    }

    fn waits_since(&self) -> Option<Instant> {
        self.holding.lock().waits_since
    }

    fn is_ended(&self) -> bool {
        matches!(self.holding.lock().state, State::Ended(_))
    }

    /// By how much the file has grown, where that can be asked now.
    fn growth_bytes(&self) -> u64 {
        match &self.holding.lock().state {
            State::Idle(root) => root.reader.growth_bytes(),
            State::Reading | State::Ended(_) => 0,
        }
    }
}

/// Ends a stream that takes too long or holds back too much, and a root that nobody comes back for.
pub(super) async fn look_after(held: Weak<Held>, shared: Arc<Shared>) {
    let limits = &shared.config;
    let until = Instant::now() + limits.snapshot_timeout;
    loop {
        tokio::time::sleep(WATCH_EVERY.min(until.saturating_duration_since(Instant::now()))).await;
        let Some(held) = held.upgrade().filter(|held| !held.is_ended()) else { return };
        let grown = held.growth_bytes();
        let why = if Instant::now() >= until {
            format!("it took longer than --snapshot-timeout, {:?}", limits.snapshot_timeout)
        } else if grown > limits.snapshot_growth_bytes_max {
            format!(
                "the store grew by {grown} bytes meanwhile, more than --snapshot-growth-bytes-max, {}",
                limits.snapshot_growth_bytes_max
            )
        } else if held.waits_since().is_some_and(|since| since.elapsed() > WAITS_FOR) {
            format!("the member that fetched it did not come back within {WAITS_FOR:?}")
        } else {
            continue;
        };
        tracing::warn!(why, "a snapshot was ended before it was whole");
        held.end(Status::aborted(format!("coffer: the snapshot was ended: {why}")));
        return;
    }
}
