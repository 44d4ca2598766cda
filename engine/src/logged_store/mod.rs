//! A store with its log: what a member of a cluster and a database inside a program have in common.
//!
//! ```text
//!                     a member (raftlog)      a program (embedded)
//!                              │                      │
//!             who agrees, who waits, in which order a step does what
//!                              └──────────┬───────────┘
//!                                    LoggedStore
//!                     log <── checkpoints, space, lateness ──> store
//!                                         │
//!                     the lease clock, compaction's turn, reading ahead
//! ```
//! Both state machines above drive it: they append batches, say how far entries may be applied, apply them, and call it in every
//! step. It has no thread and no clock, and does nothing by itself.
//!
//! | file | job |
//! |---|---|
//! | writes.rs | batches whose writes are out, and their usual time |
//! | leases.rs | the lease clock and what holds it, which leases are to be ended |
//! | ahead.rs | pages that applying will touch, read while the log is written |
//! | opening.rs | page file and log belong together; pages are written while the log is replayed |
//!
//! What the two decide differently they say: who may end leases ([`LoggedStore::set_leading`], [`LoggedStore::expired_leases`]),
//! and which entries the log keeps that a checkpoint holds ([`LoggedStore::keep_entries`], [`LoggedStore::keep_above`]).
//!
//! This is for coffer's own crates. A program takes [`crate::embedded`], or drives [`crate::wal::Wal`] and
//! [`crate::store::Store`] itself.

mod ahead;
mod leases;
pub mod opening;
mod writes;

pub use ahead::{ReplayAhead, keys_of};

use crate::Micros;
use crate::command::Command;
use crate::disk::{Completion, Disk};
use crate::error::Fault;
use crate::lease_clock::LeaseClock;
use crate::store::{Durable, Store, StoreNext, StoreStats};
use crate::wal::{LogEntry, NewBatch, Space, Wal};
use ahead::Ahead;
use leases::Leases;
use writes::WritesOut;

/// Versions that compaction goes over in one step: well under a millisecond.
const COMPACTION_BUDGET: usize = 500;
/// What a replay changed is made durable soon if it is more than this part of the bytes that may wait: the next start need
/// not do it again, and an idle store does not keep it in memory.
const DIRTY_AT_START: u64 = 64;

/// Log, store and what goes on between them; see the head of this module.
pub struct LoggedStore {
    wal: Wal,
    store: Store,
    writes: WritesOut,
    leases: Leases,
    ahead: Ahead,
    compacting: bool,
    /// Bytes of pages that may wait to be written.
    dirty_bytes: u64,
    /// Bytes of log that were replayed when it was opened.
    replayed_bytes: u64,
    /// Entries before a checkpoint's that the log keeps.
    kept_entries: u64,
    /// Entries above this index that a checkpoint holds are kept too, as far as they take up no more than so many bytes.
    kept_above: (u64, u64),
    /// The newest checkpoint that the log was told of.
    checkpoint: Durable,
    /// As of the last step.
    page_stats: StoreStats,
}

impl LoggedStore {
    /// Puts together what was opened. `dirty_bytes` of pages may wait to be written, `replayed_bytes` of log were applied again.
    ///
    /// # Errors
    /// The fault met while reading leases.
    pub fn new(
        wal: Wal,
        store: Store,
        dirty_bytes: u64,
        replayed_bytes: u64,
        now: Micros,
    ) -> Result<LoggedStore, Fault> {
        let mut logged = LoggedStore {
            writes: WritesOut::default(),
            leases: Leases::new(&store)?,
            ahead: Ahead::new(now),
            compacting: true,
            dirty_bytes,
            replayed_bytes,
            kept_entries: 0,
            kept_above: (u64::MAX, 0),
            checkpoint: Durable::default(),
            page_stats: store.stats(),
            wal,
            store,
        };
        if logged.page_stats.dirty_bytes > dirty_bytes / DIRTY_AT_START {
            logged.store.hasten_checkpoint();
        }
        Ok(logged)
    }

    /// The log. What is appended goes through [`LoggedStore::append`].
    pub fn wal(&self) -> &Wal {
        &self.wal
    }

    /// The store.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// The store, to apply entries and to ask it for checkpoints and the like. [`LoggedStore::published`] follows a publish.
    pub fn store_mut(&mut self) -> &mut Store {
        &mut self.store
    }

    /// Counters of the page file, as of the last step.
    pub fn page_stats(&self) -> StoreStats {
        self.page_stats
    }

    /// The newest checkpoint: what it holds need not be in the log.
    pub fn checkpoint(&self) -> Durable {
        self.checkpoint
    }

    /// Takes a completion of the disk; gives back one that belongs to neither log nor page file.
    pub fn complete(&mut self, completion: Completion, now: Micros) -> Option<Completion> {
        let stranger = self.wal.complete(completion, now)?;
        self.store.complete(stranger, now)
    }

    // --- the log

    /// Goes on with the log's writes.
    ///
    /// # Errors
    /// The fault that stopped the log.
    pub fn step_log(&mut self, disk: &mut dyn Disk, now: Micros) -> Result<(), Fault> {
        self.wal.step(disk, now)
    }

    /// Queues a batch for the log. Marks ascend: [`LoggedStore::take_durable`] gives them back.
    pub fn append(&mut self, batch: NewBatch, mark: u64, now: Micros) {
        let sequence = self.wal.append(batch);
        self.writes.begin(sequence, mark, now);
    }

    /// The highest mark of the batches that became durable since the last call, if any did.
    pub fn take_durable(&mut self, now: Micros) -> Option<u64> {
        let durable = self.wal.durable();
        self.writes.durable(durable, now)
    }

    /// Batches that are appended and not durable, as far as [`LoggedStore::take_durable`] was asked.
    pub fn writes_out(&self) -> usize {
        self.writes.len()
    }

    /// Since when the oldest of them is out.
    pub fn oldest_write(&self) -> Option<Micros> {
        self.writes.oldest().map(|(begun, _)| begun)
    }

    /// Until when requests gather if no write completes before: until the one that is out has been so for twice its usual time;
    /// `None` if none is, [`Micros::MAX`] if there are more.
    pub fn gathers_until(&self) -> Option<Micros> {
        self.writes.gathers_until()
    }

    /// When to be called again for the log's sake: it wants to go on itself, or requests have gathered for long enough.
    pub fn log_wakeup(&self, now: Micros) -> Option<Micros> {
        let gathered = self.gathers_until().filter(|&until| until != Micros::MAX && until > now);
        [self.wal.wakeup(), gathered].into_iter().flatten().min()
    }

    /// What room the log has, and the page file.
    pub fn spaces(&self) -> (Space, Space) {
        (self.wal.space(), self.store.space())
    }

    /// The less of what log and page file have.
    pub fn space(&self) -> Space {
        match self.spaces() {
            (Space::Ample, Space::Ample) => Space::Ample,
            _ => Space::Reserve,
        }
    }

    /// Whether so much waits to be written to the page file that more would only fill the memory: no requests are taken up then.
    /// Its writes end, and then there is room; where they cannot, because the disk is full, this is not what holds requests up.
    pub fn waits_for_pages(&self) -> bool {
        let waits = self.page_stats.dirty_bytes > self.dirty_bytes / 8 * 9;
        waits && self.store.is_busy() && self.store.space() == Space::Ample
    }

    /// How many entries before a checkpoint's the log keeps from now on, for those who have fallen behind; none at first.
    pub fn keep_entries(&mut self, entries: u64) {
        self.kept_entries = entries;
    }

    /// The log has all again that it had lost.
    pub fn made_good(&mut self) {
        self.wal.made_good();
    }

    /// Somebody lacks the entries above `index`: from now on the log keeps these, too, as far as they take up no more than
    /// `bytes` of it and there is room.
    pub fn keep_above(&mut self, index: u64, bytes: u64) {
        let bytes = if self.space() == Space::Ample { bytes } else { 0 };
        if self.kept_above != (index, bytes) {
            self.kept_above = (index, bytes);
            self.release();
        }
    }

    fn release(&mut self) {
        let (above, bytes) = self.kept_above;
        let above = above.max(self.wal.first_of_last(bytes) - 1);
        self.wal.release(self.checkpoint.applied.saturating_sub(self.kept_entries).min(above));
    }

    /// Begins to read entries again; see [`Wal::read_again`].
    pub fn read_again(&mut self, from: u64, until: u64) -> bool {
        self.wal.read_again(from, until)
    }

    /// Entries that were read again; see [`Wal::take_read`].
    pub fn take_read(&mut self) -> Option<Result<Vec<LogEntry>, Fault>> {
        self.wal.take_read()
    }

    // --- the pages

    /// Ends a step: lets the page file do its part, and tells the log what of it is durable.
    ///
    /// # Errors
    /// Those of [`Store::step`].
    pub fn step_pages(&mut self, disk: &mut dyn Disk, now: Micros) -> Result<StoreNext, Fault> {
        let wal_bytes = self.replayed_bytes + self.wal.stats().bytes_written;
        if let Some((begun, usual_us)) = self.writes.oldest() {
            self.store.note_log_write(begun, usual_us, now);
        }
        self.store.note_log_space(self.wal.space());
        let next = self.store.step(disk, now, wal_bytes)?;
        let pages_read = self.page_stats.pages_read;
        self.page_stats = self.store.stats();
        if self.page_stats.pages_read > pages_read {
            self.ahead.note_cold(now);
        }
        self.note_checkpoint();
        self.leases.stepped(self.waits_for_pages(), now);
        Ok(next)
    }

    /// What a checkpoint holds may go from the log, but for what it is to keep.
    pub fn note_checkpoint(&mut self) {
        let durable = self.store.durable();
        if durable.tx != self.checkpoint.tx {
            self.checkpoint = durable;
            self.wal.set_checkpoint(durable.tx, durable.applied);
            self.release();
        }
    }

    /// Compaction's turn: it goes on with what it has to remove, if it may and nothing is to be applied (`idle`). One of many
    /// steps between two slices would hold up all who wait behind it, and more come meanwhile. Says when it wants to go on.
    ///
    /// # Errors
    /// Those of [`Store::compact_step`].
    pub fn compact(&mut self, idle: bool, now: Micros) -> Result<StoreNext, Fault> {
        if !self.compacting {
            return Ok(StoreNext::default());
        }
        let waits = self.store.compaction_waits(now);
        if waits.is_none() && idle {
            self.compacting = self.store.compact_step(COMPACTION_BUDGET).map_err(|fault| *fault)?;
        }
        Ok(StoreNext { at_once: self.compacting && waits.is_none(), at: waits })
    }

    /// Whether compaction may have something to remove.
    pub fn is_compacting(&self) -> bool {
        self.compacting
    }

    // --- applying

    /// Takes a command into the round that is being put together: what it will touch may be read meanwhile.
    pub fn gather(&mut self, command: &Command, now: Micros) {
        self.ahead.gather(command, now);
    }

    /// The round's entries are under way, up to `last`, with this stamp; `None`: there are none.
    pub fn stamped(&mut self, last: Option<u64>, stamp_ms: u64, now: Micros) {
        self.ahead.proposed(last);
        if let Some(last) = last {
            self.leases.stamped(last, stamp_ms, now);
        }
    }

    /// While the log is written: begins to read the pages that its entries will touch.
    pub fn read_leaves_ahead(&mut self) {
        self.ahead.read_leaves(&self.store);
    }

    /// Entries up to `last` are about to be applied: begins to read the large values that they replace.
    pub fn read_values_ahead(&mut self, last: u64) {
        self.ahead.read_values(&self.store, last);
    }

    /// What was applied is published.
    ///
    /// # Errors
    /// The fault met while reading leases.
    pub fn published(&mut self, now: Micros) -> Result<(), Fault> {
        // a command that was refused leaves nothing to remove
        self.compacting |= self.store.is_compacting();
        self.leases.published(&self.store, now)
    }

    // --- leases

    /// The lease clock.
    pub fn lease_clock(&self) -> LeaseClock {
        self.leases.clock()
    }

    /// The lease clock runs only where leases may end, and while renewals can be written.
    pub fn set_leading(&mut self, leads: bool, now: Micros) {
        self.leases.set_running(leads && self.space() == Space::Ample, now);
    }

    /// The lease clock goes on from the last stamp applied: another one may have run it meanwhile.
    pub fn begin_term(&mut self) {
        self.leases.begin_anew(&self.store);
    }

    /// Another member's lease clock showed so much: this one shows no less.
    pub fn hear_lease_clock(&mut self, clock_ms: u64, now: Micros) {
        self.leases.hear(clock_ms, now);
    }

    /// So many requests were taken up for this step, and so many are left waiting: they hold the lease clock.
    pub fn note_requests(&mut self, taken: usize, left: usize) {
        self.leases.note_requests(taken, left);
    }

    /// Leases to be ended now. `may_end`: this one knows all stamps before its own, and ended none that is still under way.
    ///
    /// # Errors
    /// The fault met while reading them.
    pub fn expired_leases(&mut self, may_end: bool, now: Micros) -> Result<Vec<i64>, Fault> {
        if !may_end || self.space() != Space::Ample {
            return Ok(Vec::new());
        }
        self.leases.expired(&self.store, now)
    }

    /// When there may be some, if `may_end` stays as it is: whatever changes that is an event of its own.
    pub fn next_expiry(&self, may_end: bool, now: Micros) -> Option<Micros> {
        if !may_end || self.space() != Space::Ample {
            return None;
        }
        self.leases.next_expiry(now)
    }

    // --- the end

    /// Begins a clean stop of the log: `last` is written, then the final mark. Go on with [`LoggedStore::step_close`].
    pub fn close(&mut self, last: Option<NewBatch>) {
        if let Some(last) = last {
            self.wal.append(last);
        }
        self.wal.close();
    }

    /// Goes on with the clean stop; whether it is done. The page file needs no checkpoint, the log has what it lacks: one that
    /// is under way is left as it is, and only what the disk is at is waited for.
    ///
    /// # Errors
    /// The fault that stopped the log.
    pub fn step_close(&mut self, disk: &mut dyn Disk, now: Micros) -> Result<bool, Fault> {
        self.wal.step(disk, now)?;
        Ok(self.wal.closed() && !self.store.is_writing())
    }
}
