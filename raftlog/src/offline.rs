//! Page file and log of a member that does not run: they are read, begun, or made those of a cluster of one.

use crate::adopt::close;
use crate::applier::{self, Gave, SLICE_ENTRIES_MAX};
use crate::error::Error;
use crate::recovery::{Recovered, RecoveryOptions, Replay, recover};
use crate::storage::LogView;
use bytes::Bytes;
use coffer_engine::Micros;
use coffer_engine::command::{Asked, Member, Origin};
use coffer_engine::disk::Disk;
use coffer_engine::error::Fault;
use coffer_engine::logged_store::opening;
use coffer_engine::mvcc::Event;
use coffer_engine::store::{Store, StoreOpened, StoreOptions};
use coffer_engine::wal::{HardState, NewBatch, Wal, WalOptions, note_path};
use raft::eraftpb::Entry;
use std::collections::VecDeque;

/// What the clock goes on by whenever it is asked: far, so that nothing waits for the time.
const CLOCK_STEP_US: Micros = 1_000_000;

/// Time for state machines that are stepped until they are done: it only has to pass. Each must keep its own.
pub fn clock() -> impl FnMut() -> Micros {
    let mut now = 0;
    move || {
        now += CLOCK_STEP_US;
        now
    }
}

/// Runs checkpoints until all that is published is durable.
///
/// # Errors
/// The fault of the page file; a full disk.
pub fn make_durable(
    disk: &mut dyn Disk,
    store: &mut Store,
    clock: &mut dyn FnMut() -> Micros,
) -> Result<(), Fault> {
    let wanted = store.reader().pin_published().root().tx;
    let mut completions = Vec::new();
    store.request_checkpoint();
    while store.durable().tx < wanted || store.is_busy() {
        let now = clock();
        let next = store.step(disk, now, 0)?;
        if let Some(full) = store.no_room() {
            return Err(full);
        }
        disk.poll(&mut completions);
        if completions.is_empty() && !next.at_once {
            disk.wait(Some(10_000));
            disk.poll(&mut completions);
        }
        for completion in completions.drain(..) {
            store.complete(completion, now);
        }
    }
    Ok(())
}

/// Has the log name the page file as its checkpoint; a log that is new then begins behind what that file has applied.
///
/// # Errors
/// A fault of disk, page file or log.
pub fn name_checkpoint(disk: &mut dyn Disk, options: &RecoveryOptions) -> Result<(), Fault> {
    let clock = &mut clock();
    let (_, pages) = Store::open(disk, options.pages.clone(), clock())?;
    let (mut wal, opened) = Wal::open(disk, options.wal.clone(), clock(), &mut |_| Ok(()))?;
    let mut hard_state = HardState { commit: pages.applied, ..opened.hard_state };
    if hard_state.term < pages.applied_term {
        (hard_state.term, hard_state.vote) = (pages.applied_term, 0);
    }
    wal.set_checkpoint(pages.tx, pages.applied);
    wal.append(NewBatch { hard_state, entries: Vec::new() });
    wal.made_good();
    close(disk, &mut wal, clock)
}

/// Makes a member the only one of its cluster, with all that its log has: the others may have acknowledged what it does not know to
/// be committed. One checkpoint does all of it. `leaving` is told of the others before that. Gives the revision.
///
/// # Errors
/// Those of [`recover`]; a bump that leads too far; what `leaving` says.
pub fn go_on_alone(
    disk: &mut dyn Disk,
    options: &RecoveryOptions,
    bump: Option<i64>,
    leaving: &mut dyn FnMut(&[Member]) -> Result<(), Fault>,
) -> Result<i64, Error> {
    let clock = &mut clock();
    let Recovered { mut store, view, .. } = recover(disk, options, clock)?;
    let mut members = store.reader().members();
    let mut open = open_entries(&view);
    while applier::apply_slice(&mut store, &mut open, SLICE_ENTRIES_MAX, None, &mut |_| {})?.is_some() {}
    members.extend(store.reader().members());
    let (mut own, others): (Vec<_>, Vec<_>) =
        members.into_iter().partition(|member| member.id == options.member_id);
    let own = Member { is_learner: false, ..own.pop().ok_or(Error::Removed)? };
    if let Some(by) = bump {
        store
            .fill(|mvcc| mvcc.bump(by))
            .map_err(|_| Error::Unusable(format!("the revision cannot rise by {by}")))?;
    }
    leaving(&others)?;
    store.fill(|mvcc| mvcc.set_members(options.cluster_id, &[own]))?;
    make_durable(disk, &mut store, clock)?;
    let revision = store.reader().position().revision;
    drop(store);
    name_checkpoint(disk, options)?;
    Ok(revision)
}

/// Those that are not known to be committed.
fn open_entries(view: &LogView) -> VecDeque<Entry> {
    (view.applied() + 1..=view.last()).filter_map(|index| view.entry(index).cloned()).collect()
}

/// What a member has. Whatever is applied here stays in memory.
pub struct Stopped {
    /// With all that is known to be committed.
    pub store: Store,
    /// Term and vote.
    pub hard_state: HardState,
    /// Why it may have had more, if there is a reason.
    pub damage: Option<Error>,
    open: VecDeque<Entry>,
}

/// An entry that was not known to be committed, and what it does.
pub struct Tried {
    /// Its index.
    pub index: u64,
    /// Its term.
    pub term: u64,
    /// The bytes of its command.
    pub command: Bytes,
    /// Its outcome.
    pub gave: Gave,
    /// What it changes.
    pub events: Vec<Event>,
}

impl Stopped {
    /// Reads the page file, and the log as far as it is whole.
    ///
    /// # Errors
    /// The page file does not open, or an entry cannot be applied to it.
    pub fn read(disk: &mut dyn Disk, pages: &StoreOptions, wal: &WalOptions) -> Result<Stopped, Error> {
        Stopped::read_up_to_damage(disk, pages, wal)?.usable()
    }

    /// The same of a page file that was made anew: its transactions are not those that the log names.
    ///
    /// # Errors
    /// As [`Stopped::read`].
    pub fn read_behind_copy(
        disk: &mut dyn Disk,
        pages: &StoreOptions,
        wal: &WalOptions,
    ) -> Result<Stopped, Error> {
        let (store, opened) = Store::open(disk, pages.clone(), 0)?;
        Stopped::replay(disk, store, &StoreOpened { tx: u64::MAX, ..opened }, pages, wal).usable()
    }

    /// For readers alone: it also ends before an entry that meets a damaged page.
    ///
    /// # Errors
    /// The page file does not open.
    pub fn read_up_to_damage(
        disk: &mut dyn Disk,
        pages: &StoreOptions,
        wal: &WalOptions,
    ) -> Result<Stopped, Error> {
        let (store, opened) = match pages.path.exists() {
            true => Store::open(disk, pages.clone(), 0)?,
            false => (Store::new(), StoreOpened { fresh: true, ..StoreOpened::default() }),
        };
        Ok(Stopped::replay(disk, store, &opened, pages, wal))
    }

    fn usable(self) -> Result<Stopped, Error> {
        match self.damage {
            // a command is done in part
            Some(Error::Fault(fault)) => Err(fault.into()),
            _ => Ok(self),
        }
    }

    fn replay(
        disk: &mut dyn Disk,
        store: Store,
        opened: &StoreOpened,
        pages: &StoreOptions,
        wal: &WalOptions,
    ) -> Stopped {
        let mut replay = Replay::new(store, 0);
        let read = Wal::read(disk, wal.clone(), &mut |batch| replay.visit(batch));
        let hard_state = read.as_ref().map(|log| log.hard_state).unwrap_or_default();
        let ended = match (replay.take_error(), read) {
            (Some(error), _) => Err(error),
            (None, Err(fault)) => Err(Error::Damaged(fault.to_string())),
            (None, Ok(log)) => match opening::stale(opened, &pages.path, &wal.dir, log.checkpoint) {
                Some(stale) => Err(Error::Damaged(stale.to_string())),
                None if log.rotten || note_path(&wal.dir).exists() => {
                    Err(Error::Damaged(format!("the log in {} has lost entries", wal.dir.display())))
                }
                None => {
                    replay.know(hard_state);
                    replay.end(log.checkpoint.1)
                }
            },
        };
        let (store, view) = replay.into_parts();
        let mut open = open_entries(&view);
        open.retain(|entry| entry.index > store.applied());
        Stopped { store, hard_state, damage: ended.err(), open }
    }

    /// Applies the next entry that is not known to be committed.
    ///
    /// # Errors
    /// It cannot be applied.
    pub fn try_next(&mut self) -> Result<Option<Tried>, Error> {
        let Some(Entry { index, term, data, .. }) = self.open.front().cloned() else { return Ok(None) };
        if index != self.store.applied() + 1 {
            return Ok(None);
        }
        let mut gave = Gave::Nothing;
        let slice =
            applier::apply_slice(&mut self.store, &mut self.open, 1, None, &mut |done| gave = done.gave)?;
        let events = slice.and_then(|slice| slice.published.events).map(|batch| batch.events.clone());
        let command =
            Asked::split(Origin::split(&data).1).map(|(_, command)| Bytes::copy_from_slice(command));
        Ok(Some(Tried {
            index,
            term,
            command: command.unwrap_or_default(),
            gave,
            events: events.unwrap_or_default(),
        }))
    }
}
