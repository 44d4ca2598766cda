//! The front door of the store: apply commands, publish, read.
//!
//! One writer ([`Store`], on the core thread) opens a [`WriteTx`] for a batch of commands, applies them in the order
//! of their indexes and publishes: only then do readers see any of it, all of it, and the applied index with it.
//! Readers ([`StoreReader`], on any thread) always see the newest published state; nothing they do waits for the writer.
//!
//! Behind the door stand `mvcc` and `pager`: in memory alone ([`Store::new`]), or over a page file
//! ([`Store::open`]), which [`Store::step`] keeps writing. A reader holds back memory and pages as long as it reads one root,
//! so long work (large ranges, HashKV) is done in slices, each from the newest root; what its revision sees is the same in
//! all of them until that revision is compacted.
//!
//! # With an agreement of your own
//! A program that has members agree on a log in its own way drives a [`Wal`](crate::wal::Wal) and a [`Store`] itself. Both are
//! state machines: they start operations on a [`Disk`] when stepped, are told when those complete, and never wait. All is one
//! loop, on one thread:
//!
//! ```text
//!      ┌──────────────────────────────────────────────────────────────────────────────────┐
//!      v                                                                                  │
//!  Disk::poll > each completion: Wal::complete, what it gives back: Store::complete       │
//!  commands   > entries > Wal::append > a number                                          │
//!  Wal::step  > Wal::durable reached that number: durable here. Agreed on, too?           │
//!             > Store::begin, WriteTx::apply for each entry in order, WriteTx::publish    │
//!             > events to watchers, answers to whoever asked                              │
//!  Store::step_compaction, Store::step                                                    │
//!             > Store::durable is a newer state: Wal::set_checkpoint, Wal::release        │
//!  Disk::wait until something completes or the earliest time that anybody named ──────────┘
//! ```
//! `engine/examples/own_agreement.rs` is that loop for a pair of members, with opening and closing. What one has to know:
//!
//! - **Opening**: [`DirectoryLock::take`](crate::disk::DirectoryLock::take), for neither locks anything itself; then
//!   [`Store::open`], which says up to which entry the page file has applied them ([`StoreOpened::applied`](StoreOpened)); then
//!   [`Wal::open`](crate::wal::Wal::open), which tells the entries again, some of them older ones: it says which.
//! - **The page file is not the truth, the log is.** A published batch is in memory, and in the page file some time later. Until
//!   [`Store::durable`] covers an entry the log must keep it.
//! - **Compaction** is a command like others, and hides versions at once. Removing them is work of its own, due as long as
//!   [`Store::step_compaction`] says so.
//! - **Leases** end by a command, too: whoever leads proposes [`Command::LeaseExpire`]
//!   for [`Store::expired_leases`], and stamps all commands with a [`lease_clock`](crate::lease_clock).
//! - **A full disk** is no fault: [`Wal::space`](crate::wal::Wal::space) or [`Store::space`] says so. From then on propose only
//!   what makes room (deletes, compactions) until it says otherwise.
//! - **A fault** that `step`, `apply` or `complete` met is the end of that log or store: acknowledge nothing more, drop both, open again.
//! - **The end**: [`Wal::close`](crate::wal::Wal::close), then the loop until [`Wal::closed`](crate::wal::Wal::closed) and not
//!   [`Store::is_writing`]. A [`Store`] may be dropped at any time, and nothing durable is lost by it; but while the disk
//!   still writes for it, or a [`StoreReader`] is left that looks into the file, nobody else may open the directory: so drop the
//!   lock after them.
//!
//! # Inside
//! | room | what it does |
//! |---|---|
//! | `reader` | the reader's end |
//! | `upkeep` | goes on between the batches: removes what compaction hid, moves pages toward the file's head |
//! | `fuzz` | what a fuzzer runs: the store on a disk that fails and crashes, beside the model (feature `sim`) |

#[cfg(feature = "sim")]
pub mod fuzz;
mod reader;
mod upkeep;

use crate::Micros;
use crate::auth::{AuthChange, AuthRefusal};
use crate::command::encoding::Version;
use crate::command::{Applied, Asked, Command, MemberChange, MemberRefusal, Stamped};
use crate::disk::{Completion, Disk};
use crate::error::{Fault, Refusal};
use crate::mvcc::Mvcc;
use crate::pager::{Paged, Pager};
use crate::wal::Space;
use crate::watch::EventBatch;
use bytes::Bytes;
use std::sync::Arc;
use upkeep::{Moving, Upkeep};

pub use crate::pager::{
    Durable, PagerNext as StoreNext, PagerOpened as StoreOpened, PagerOptions as StoreOptions,
    PagerStats as StoreStats,
};
pub use crate::types::{ConfState, HashKv, LeaseInfo, Position, Sizes};
pub use reader::StoreReader;

/// Versions that compaction goes over in one step: well under a millisecond.
const COMPACTION_STEP_VERSIONS: usize = 500;

/// The writer's end of the store.
pub struct Store {
    mvcc: Mvcc<Pager>,
    upkeep: Upkeep,
}

/// A batch of commands being applied; nothing of it is visible before [`WriteTx::publish`].
///
/// Publish it: the state has no way back, so a batch that is dropped shows with the next publish all the same, and its events
/// come with it. Only after a fault nothing may be published any more.
#[must_use = "what was applied is told to readers and watchers by publishing"]
pub struct WriteTx<'a> {
    mvcc: &'a mut Mvcc<Pager>,
}

/// What a publish made visible.
#[derive(Clone, Debug)]
pub struct Published {
    /// The store's current revision.
    pub revision: i64,
    /// The applied index, published in the same step.
    pub applied: u64,
    /// The batch's events, `None` if no key changed.
    pub events: Option<Arc<EventBatch>>,
}

impl Default for Store {
    fn default() -> Store {
        Store::new()
    }
}

impl Store {
    /// An empty store in memory alone.
    pub fn new() -> Store {
        Store { mvcc: Mvcc::new(Pager::in_memory()), upkeep: Upkeep::new(0) }
    }

    /// Opens the page file, or makes one; the entries after those applied in it are in the log. Nothing else may be under
    /// way on the disk. It does not lock the directory: [`DirectoryLock`](crate::disk::DirectoryLock) does.
    ///
    /// # Errors
    /// [`Fault::Corrupt`], [`Fault::Unusable`], [`Fault::Io`], as [`Pager::open`] says.
    pub fn open(
        disk: &mut dyn Disk,
        options: StoreOptions,
        now: Micros,
    ) -> Result<(Store, StoreOpened), Fault> {
        let upkeep = Upkeep::new(options.dirty_bytes);
        let (pager, opened) = Pager::open(disk, options, now)?;
        let mvcc = Mvcc::open(pager).map_err(|fault| *fault)?;
        Ok((Store { mvcc, upkeep }, opened))
    }

    /// Opens a write transaction.
    pub fn begin(&mut self) -> WriteTx<'_> {
        WriteTx { mvcc: &mut self.mvcc }
    }

    /// A reader's end.
    pub fn reader(&self) -> StoreReader {
        StoreReader::new(self.mvcc.pages().reader())
    }

    /// Index of the last entry applied and published.
    pub fn applied(&self) -> u64 {
        self.mvcc.pages().published().standing.applied
    }

    /// The lease clock as of the last command applied, in milliseconds.
    pub fn lease_clock_ms(&self) -> u64 {
        self.mvcc.clock_ms()
    }

    /// Up to `limit` leases whose deadline is at or before `clock_ms`, the earliest first.
    ///
    /// # Errors
    /// The fault met while reading them.
    pub fn expired_leases(&self, clock_ms: u64, limit: usize) -> Paged<Vec<i64>> {
        self.mvcc.view().expired_leases(clock_ms, limit)
    }

    /// The earliest deadline of all leases, on the lease clock.
    ///
    /// # Errors
    /// The fault met while reading it.
    pub fn next_lease_deadline_ms(&self) -> Paged<Option<u64>> {
        self.mvcc.view().next_lease_deadline_ms()
    }

    /// Begins to bring into memory what applying commands about `keys` will read, many pages at once. Leaves are not waited
    /// for, the pages above them are. A hint: what cannot be read now is met by whoever needs it.
    pub fn read_ahead(&self, keys: &[Bytes]) {
        self.mvcc.view().read_ahead(&ascending(keys));
    }

    /// The second half of [`Store::read_ahead`], some time after it: large values that these keys have now, which whoever
    /// puts over them tells to watchers. Leaves are waited for.
    pub fn read_values_ahead(&self, keys: &[Bytes]) {
        self.mvcc.view().read_values_ahead(&ascending(keys));
    }

    /// Says whether what is applied from now on was applied before, as a log that is replayed: nobody watches it, so it makes
    /// no events, and large values that it replaces are not read for them. States and answers are the same.
    pub fn set_replaying(&mut self, replaying: bool) {
        self.mvcc.set_tells(!replaying);
    }

    /// Who votes, as last applied.
    pub fn conf_state(&self) -> ConfState {
        self.mvcc.conf_state().clone()
    }

    /// Removes some of what compaction has hidden, if it is time to: well under a millisecond of work. Tells when to call it again,
    /// and nothing while nothing is hidden: then the next [`Command::Compact`] that is applied makes
    /// it due. Reads do not depend on how far it has come; only room does.
    ///
    /// # Errors
    /// The fault met; this store cannot go on with it.
    pub fn step_compaction(&mut self, now: Micros) -> Result<StoreNext, Fault> {
        if !self.is_compacting() {
            return Ok(StoreNext::default());
        }
        if let Some(at) = self.compaction_waits(now) {
            return Ok(StoreNext { at_once: false, at: Some(at) });
        }
        let is_more = self.compact_step(COMPACTION_STEP_VERSIONS).map_err(|fault| *fault)?;
        Ok(StoreNext { at_once: is_more, at: None })
    }

    /// Goes over up to `budget` versions, and never so many that others wait long, and removes what compaction has
    /// superseded; true while more is left to do. It is due while [`Store::is_compacting`] and no longer
    /// [`Store::compaction_waits`]; [`Store::step_compaction`] sees to both.
    ///
    /// # Errors
    /// The fault met; this store cannot go on with it.
    pub fn compact_step(&mut self, budget: usize) -> Paged<bool> {
        self.upkeep.compact_step(&mut self.mvcc, budget)
    }

    /// Versions that compaction has removed since this store was opened, tombstones included.
    pub fn versions_removed(&self) -> u64 {
        self.mvcc.versions_removed()
    }

    /// Whether compaction has hidden what it has not removed yet.
    pub fn is_compacting(&self) -> bool {
        let position = self.mvcc.position();
        position.compaction_done != position.compacted
    }

    /// When [`Store::compact_step`] may go on, if not at once. It has a pace, lest what it changes fill the memory and keep the
    /// medium from the log; it waits while much waits to be written, and while the log's own write is late. On a full disk it
    /// waits for nothing: it makes room.
    pub fn compaction_waits(&mut self, now: Micros) -> Option<Micros> {
        self.upkeep.compaction_waits(&self.mvcc, now)
    }

    /// Makes the state, of a backup, that of a cluster yet to begin, and publishes it: see [`Mvcc::begin_anew`].
    ///
    /// # Errors
    /// As [`Mvcc::begin_anew`].
    pub fn begin_anew(&mut self, bump: Option<i64>) -> Paged<Result<(), Refusal>> {
        let begun = self.mvcc.begin_anew(bump)?;
        if begun.is_ok() {
            self.mvcc.publish();
        }
        Ok(begun)
    }

    /// Has the state of another store taken in, as [`foreign`](crate::mvcc::foreign) does, and publishes what has come.
    #[doc(hidden)]
    pub fn fill<T>(&mut self, fill: impl FnOnce(&mut Mvcc<Pager>) -> T) -> T {
        let filled = fill(&mut self.mvcc);
        // nobody watches; but the bytes of events are kept until they are taken
        self.mvcc.take_events();
        self.mvcc.publish();
        filled
    }

    /// A write of the log is under way since `begun`; usually one takes `usual_us`. While it is late, pages wait, unless there
    /// is a hurry, and so does compaction: the medium is the log's first.
    pub fn note_log_write(&mut self, begun: Micros, usual_us: Micros, now: Micros) {
        self.upkeep.note_log_write(&mut self.mvcc, begun, usual_us, now);
    }

    /// Tells whether the log has room: while it has none, checkpoints come soon, so that it may let segments go.
    pub fn note_log_space(&mut self, space: Space) {
        self.mvcc.pages_mut().note_log_space(space);
    }

    /// Goes on with what makes published states durable: writes pages, checkpoints, grows and cuts the file, and moves pages
    /// toward its head where it is mostly free. Of a store in memory: nothing.
    ///
    /// `wal_bytes` are the bytes of log that were read at opening and written since: [`Wal::bytes`](crate::wal::Wal::bytes). Only
    /// their growth counts: after [`StoreOptions::checkpoint_wal_bytes`](StoreOptions) more a checkpoint begins, so that
    /// the log can be let go and the next opening is short. One that began with much to read gets there sooner.
    ///
    /// # Errors
    /// The fault that stopped the page file, every time from then on; or one met while moving pages, after which this store
    /// cannot go on.
    pub fn step(&mut self, disk: &mut dyn Disk, now: Micros, wal_bytes: u64) -> Result<StoreNext, Fault> {
        let mut next = self.mvcc.pages_mut().step(disk, now, wal_bytes)?;
        match self.upkeep.move_pages(&mut self.mvcc, now).map_err(|fault| *fault)? {
            Moving::Not => {}
            Moving::On => next.at_once = true,
            Moving::Waits(at) => {
                next.at = Some(next.at.map_or(at, |next| next.min(at)));
            }
        }
        Ok(next)
    }

    /// Asks that pages be moved toward the file's head and its end be cut, however full it is. It blocks nobody, and is over
    /// when [`Store::is_moving`] says no.
    pub fn request_defragment(&mut self) {
        self.mvcc.pages_mut().request_defragment();
    }

    /// Whether pages are being moved, or are to be.
    pub fn is_moving(&self) -> bool {
        self.upkeep.is_moving(self.mvcc.pages())
    }

    /// Takes a completion; `None` if it was the page file's, else gives it back. [`Store::step`] follows.
    pub fn complete(&mut self, completion: Completion, now: Micros) -> Option<Completion> {
        self.mvcc.pages_mut().complete(completion, now)
    }

    /// Asks for a checkpoint of what is published, soon and without pauses. When it is done [`Store::durable`] says so; if
    /// nothing was published since the last one, there is none.
    pub fn request_checkpoint(&mut self) {
        self.mvcc.pages_mut().request_checkpoint();
    }

    /// The same, but with the usual pauses: who writes goes first.
    pub fn hasten_checkpoint(&mut self) {
        self.mvcc.pages_mut().hasten_checkpoint();
    }

    /// What is durable in the page file: the log behind it is needed, the log before it is not. Transaction 0 in memory.
    pub fn durable(&self) -> Durable {
        self.mvcc.pages().durable()
    }

    /// Whether the page file has room for more.
    pub fn space(&self) -> Space {
        self.mvcc.pages().space()
    }

    /// Why what is published cannot become durable now, if there is no room for it: see [`Pager::no_room`].
    pub fn no_room(&self) -> Option<Fault> {
        self.mvcc.pages().no_room()
    }

    /// Whether an operation on the page file is under way, or a checkpoint is.
    pub fn is_busy(&self) -> bool {
        self.mvcc.pages().is_busy()
    }

    /// Whether the disk has an operation on the page file. Without further steps that ends by itself.
    pub fn is_writing(&self) -> bool {
        self.mvcc.pages().is_writing()
    }

    /// The damage that the scrub met since the last call, some of it if it is much: for the log. What stands there can be
    /// read by nobody.
    pub fn take_scrub_faults(&mut self) -> Vec<Fault> {
        self.mvcc.pages_mut().take_scrub_faults()
    }

    /// Counters of the page file since opening.
    pub fn stats(&self) -> StoreStats {
        self.mvcc.pages().stats()
    }
}

impl WriteTx<'_> {
    /// Applies the command of entry `index`, which must be the one after the last.
    ///
    /// # Errors
    /// The fault met: the entry is applied in part, and this store cannot go on with it.
    ///
    /// # Panics
    /// When `index` is not the one after the last.
    pub fn apply(&mut self, index: u64, term: u64, stamped: &Stamped) -> Paged<Applied> {
        self.mvcc.apply(index, term, stamped)
    }

    /// Applies the command of entry `index` as [`WriteTx::apply`] does, but for what the `version` it was written in has other
    /// rules for. A log that is older than this program may hold such an entry, and its answer was given long ago.
    ///
    /// # Errors
    /// As [`WriteTx::apply`].
    ///
    /// # Panics
    /// When `index` is not the one after the last.
    pub fn apply_again(
        &mut self,
        index: u64,
        term: u64,
        stamped: &Stamped,
        version: Version,
    ) -> Paged<Applied> {
        self.mvcc.apply_again(index, term, stamped, version)
    }

    /// Counts entry `index`, which carries no command, as applied.
    ///
    /// # Errors
    /// As [`WriteTx::apply`].
    ///
    /// # Panics
    /// When `index` is not the one after the last.
    pub fn skip(&mut self, index: u64, term: u64) -> Paged<()> {
        self.mvcc.skip(index, term);
        Ok(())
    }

    /// Carries out a change of the cluster's members, which is entry `index`.
    ///
    /// # Errors
    /// As [`WriteTx::apply`].
    ///
    /// # Panics
    /// When `index` is not the one after the last.
    pub fn change_members(
        &mut self,
        index: u64,
        term: u64,
        change: &MemberChange,
    ) -> Paged<Result<(), MemberRefusal>> {
        self.mvcc.skip(index, term);
        self.mvcc.change_members(change)
    }

    /// Carries out a change of users or roles, which is entry `index`, if who asked may do that.
    ///
    /// # Errors
    /// As [`WriteTx::apply`].
    ///
    /// # Panics
    /// When `index` is not the one after the last.
    #[doc(hidden)]
    pub fn change_auth(
        &mut self,
        index: u64,
        term: u64,
        asked: Option<&Asked>,
        change: &AuthChange,
    ) -> Paged<Result<(), AuthRefusal>> {
        self.mvcc.skip(index, term);
        self.mvcc.change_auth(asked, change)
    }

    /// Whether who asked may manage the cluster.
    ///
    /// # Errors
    /// Why not.
    #[doc(hidden)]
    pub fn may_manage(&self, asked: Option<&Asked>) -> Result<(), AuthRefusal> {
        self.mvcc.may_manage(asked)
    }

    /// Whether who asked may have a command done.
    ///
    /// # Errors
    /// As [`WriteTx::apply`].
    #[doc(hidden)]
    pub fn may(&self, asked: Option<&Asked>, command: &Command) -> Paged<Result<(), AuthRefusal>> {
        self.mvcc.may(asked, command)
    }

    /// Sets who votes (together with the entry being applied).
    ///
    /// # Errors
    /// As [`WriteTx::apply`].
    pub fn set_conf_state(&mut self, conf: ConfState) -> Paged<()> {
        self.mvcc.set_conf_state(conf)
    }

    /// Makes the batch visible.
    pub fn publish(self) -> Published {
        let Position { revision, applied, .. } = self.mvcc.position();
        let events = self.mvcc.take_events();
        let events = (!events.is_empty()).then(|| Arc::new(EventBatch { revision, events }));
        self.mvcc.publish();
        Published { revision, applied, events }
    }
}

/// The keys in order, each once.
fn ascending(keys: &[Bytes]) -> Vec<&[u8]> {
    let mut ascending: Vec<&[u8]> = keys.iter().map(|key| &key[..]).collect();
    ascending.sort_unstable();
    ascending.dedup();
    ascending
}
