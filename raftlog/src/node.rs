//! A running member as the server sees it.

use crate::error::Error;
use crate::meter::ApplySeconds;
use crate::proposal::{Busy, Mailbox, ReplyTo, Request};
use crate::recovery::Replayed;
use crate::shell::{self, Running};
use crate::tokens::Tokens;
use crate::transport::{NoPeers, Transport};
use bytes::Bytes;
use coffer_engine::store::{StoreReader, StoreStats};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

pub use crate::figures::{HistogramSnapshot, Status};
pub use crate::options::{Options, WalIo};

/// A member's handle; cheap to clone, usable from any thread.
#[derive(Clone)]
pub struct Node {
    running: Arc<Running>,
}

/// Whether a linearizable read may look at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadIndex {
    /// Yes: the published state is new enough.
    Now,
    /// The answer will come to the slot.
    Wait,
}

impl Node {
    /// Opens page file and log, applies what is known committed, starts the core thread and returns once it runs.
    ///
    /// `on_stop` is called from the core thread when it ends by itself (a fault), with the reason; everybody who
    /// waited has been answered [`Busy::Stopped`] by then.
    ///
    /// # Errors
    /// See [`Error`]: the disk, the log, or whom the data belong to.
    pub fn start(
        options: Options,
        mailboxes: Vec<Arc<dyn Mailbox>>,
        on_stop: Box<dyn FnOnce(Error) + Send>,
    ) -> Result<Node, Error> {
        Node::start_with_peers(options, mailboxes, Box::new(NoPeers), on_stop)
    }

    /// The same for one of several members: `transport` carries its messages to the others, theirs come to
    /// [`Node::deliver`].
    ///
    /// # Errors
    /// As [`Node::start`].
    pub fn start_with_peers(
        options: Options,
        mailboxes: Vec<Arc<dyn Mailbox>>,
        transport: Box<dyn Transport>,
        on_stop: Box<dyn FnOnce(Error) + Send>,
    ) -> Result<Node, Error> {
        Ok(Node { running: Arc::new(shell::start(options, mailboxes, transport, on_stop)?) })
    }

    /// Takes a message from another member. It is checked on the core thread; one that is not right is dropped.
    pub fn deliver(&self, frame: Bytes) {
        self.running.shared().deliver(frame);
    }

    /// Asks that another member lead, if this one does: `to`, or whichever can at once. Whether one does, [`Node::status`] tells;
    /// requests wait meanwhile, for an election timeout at most.
    pub fn hand_over(&self, to: Option<u64>) {
        self.running.shared().hand_over(to);
    }

    /// The member whose image this one needs, because nobody has the entries any more that it lacks. It is to be stored where
    /// [`Options::image`] says; the next start takes it.
    pub fn image_wanted(&self) -> Option<u64> {
        let member = self.running.shared().image_wanted.load(Ordering::Relaxed);
        (member != 0).then_some(member)
    }

    /// Another member's process is gone: its address refuses a connection, or its connections were reset.
    pub fn unreachable(&self, member: u64) {
        self.running.shared().unreachable(member);
    }

    /// Others have applied the removal of this member, of which it has not heard: it stops.
    pub fn removed(&self) {
        self.running.shared().removed();
    }

    /// Tells which members hold the same as this one at `revision`, and which do not. If this one leads, whoever differs from most is
    /// told to stop, or stops.
    pub fn judge(&self, revision: u64, same: Vec<u64>, others: Vec<u64>) {
        self.running.shared().judge(revision, same, others);
    }

    /// Queues a request; its answer comes to its slot.
    ///
    /// # Errors
    /// Without queueing: [`Busy::TooManyRequests`] when the queue is full, [`Busy::Stopped`].
    pub fn submit(&self, request: Request) -> Result<(), Busy> {
        self.running.shared().submit(request)
    }

    /// Whether [`Node::read_index`] would answer at once.
    ///
    /// # Errors
    /// As [`Node::submit`].
    pub fn reads_at_once(&self) -> Result<bool, Busy> {
        self.running.shared().reads_at_once()
    }

    /// Asks for a read index. Never queues when the answer is known at once (a sole voter that has applied an entry
    /// of its own term): two atomic loads.
    ///
    /// # Errors
    /// As [`Node::submit`].
    pub fn read_index(&self, reply_to: ReplyTo) -> Result<ReadIndex, Busy> {
        if self.reads_at_once()? {
            return Ok(ReadIndex::Now);
        }
        self.submit(Request::Read { reply_to })?;
        Ok(ReadIndex::Wait)
    }

    /// Where agreement stands.
    pub fn status(&self) -> Status {
        self.running.shared().board.status()
    }

    /// What is known of users beside the store.
    pub fn tokens(&self) -> &Tokens {
        &self.running.shared().tokens
    }

    /// The store.
    pub fn reader(&self) -> &StoreReader {
        &self.running.shared().reader
    }

    /// The lease clock now, in milliseconds: the last stamp plus the time since.
    pub fn lease_clock_ms(&self) -> u64 {
        let shared = self.running.shared();
        shared.board.figures().lease_clock.now_ms(shared.now())
    }

    /// Durations of the log's durable writes, buckets of 0.001 s doubling 14 times.
    pub fn wal_sync_seconds(&self) -> HistogramSnapshot {
        self.running.shared().board.figures().wal_sync_seconds()
    }

    /// How long checkpoints took, in buckets of 0.001 s doubling 14 times.
    pub fn checkpoint_seconds(&self) -> HistogramSnapshot {
        self.running.shared().board.figures().checkpoint_seconds()
    }

    /// How long compactions took, in buckets of 0.1 s doubling 14 times: each from its command's applying until nothing is left of
    /// what it hid.
    pub fn compaction_seconds(&self) -> HistogramSnapshot {
        self.running.shared().board.figures().compaction_seconds()
    }

    /// Versions that compactions have removed since the start, tombstones included.
    pub fn versions_removed(&self) -> u64 {
        self.running.shared().board.figures().compactions.versions
    }

    /// When the last compaction was done, by the clock that was right at the start; `None` if none was since.
    pub fn compacted_at(&self) -> Option<SystemTime> {
        let shared = self.running.shared();
        shared.begun_at.checked_add(Duration::from_micros(shared.board.figures().compactions.last?))
    }

    /// How long commands took to be applied since the start.
    pub fn apply_seconds(&self) -> Vec<ApplySeconds> {
        self.running.shared().apply_times.by_kind()
    }

    /// How many of them took longer than [`Options::warn_apply_after`].
    pub fn slow_applies(&self) -> u64 {
        self.running.shared().apply_times.slow()
    }

    /// Counters of the page file.
    pub fn page_stats(&self) -> StoreStats {
        self.running.shared().board.figures().pages
    }

    /// What of the log was applied again at the start.
    pub fn replayed(&self) -> Replayed {
        self.running.shared().replayed
    }

    /// Asks for a checkpoint of what is applied, soon; [`StoreReader::durable_applied`] says when it is there.
    pub fn request_checkpoint(&self) {
        self.running.shared().request_checkpoint();
    }

    /// Asks that pages be moved toward the page file's head and its end be cut. Gives the request's number: it is done when
    /// [`Node::defragments_done`] has come to it.
    pub fn request_defragment(&self) -> u64 {
        self.running.shared().request_defragment()
    }

    /// The number of the last request of [`Node::request_defragment`] that is done.
    pub fn defragments_done(&self) -> u64 {
        self.running.shared().defragments_done()
    }

    /// The damage that the scrub of the page file met last, in words.
    pub fn scrub_damage(&self) -> Option<String> {
        self.running.shared().damage.lock().clone()
    }

    /// Bytes written to the log since the start.
    pub fn wal_bytes_written(&self) -> u64 {
        self.running.shared().board.figures().wal.bytes_written
    }

    /// Which way of writing the log was found to work ("io_uring, direct", "pwrite, fdatasync", ...).
    pub fn wal_io_description(&self) -> String {
        self.running.shared().io_description.clone()
    }

    /// Writes the final mark and ends the core thread; returns when it has ended. Whoever waits is answered
    /// [`Busy::Stopped`]; so is every later request.
    pub fn stop(&self) {
        self.running.stop();
    }
}
