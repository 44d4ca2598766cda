//! Watchers of all keys, each at one member. One whose member goes down goes on at another one, from where it was, as a client
//! of etcd does: it reads what it missed, then hears what is published. Each must see all of history, once and in order.

use super::cluster::{Cluster, Events};
use super::history::History;
use super::tally::{Did, Tally};
use crate::driver::mix;
use coffer_engine::disk::sim::rng::Rng;
use coffer_engine::error::{ReadError, Refusal};
use coffer_engine::mvcc::{Event, KeyRange};

/// How many there are.
const WATCHERS: usize = 3;
/// Events read at once.
const PAGE: usize = 1_000;

/// What was seen so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Seen {
    /// The first revision not seen yet.
    next: i64,
    events: u64,
    /// A hash over all of them in their order.
    hash: u64,
}

impl Seen {
    pub(super) fn nothing() -> Seen {
        Seen { next: 2, events: 0, hash: 0 }
    }

    /// Nothing but what `history` has before revision `next`.
    pub(super) fn before(history: &History, next: i64) -> Result<Seen, String> {
        let mut seen = Seen::nothing();
        let events = history.since(seen.next);
        seen.take(&events[..events.partition_point(|event| event.kv.mod_revision < next)], next - 1)?;
        Ok(seen)
    }

    /// Takes events up to revision `to` from a stretch that may begin before what is wanted.
    pub(super) fn take(&mut self, events: &[Event], to: i64) -> Result<(), String> {
        let from = self.next;
        let mut last = from - 1;
        for event in events.iter().filter(|event| event.kv.mod_revision >= from) {
            let revision = event.kv.mod_revision;
            // every revision has an event
            if revision != last && revision != last + 1 {
                return Err(format!("was told of revision {revision} after {last}"));
            }
            last = revision;
            self.events += 1;
            let mut word = mix(revision as u64) ^ event.kind as u64;
            word ^= u64::from(crc32fast::hash(&event.kv.key)) << 32;
            self.hash = mix(self.hash ^ word ^ u64::from(crc32fast::hash(&event.kv.value)));
        }
        if last < to {
            return Err(format!("was told of revision {last} and of nothing up to {to}"));
        }
        self.next = last + 1;
        Ok(())
    }
}

struct Watcher {
    /// 0: none.
    member: u64,
    /// Which run of it.
    run: u64,
    seen: Seen,
}

/// All watchers.
pub(super) struct Watchers {
    watchers: Vec<Watcher>,
}

impl Watchers {
    pub(super) fn new() -> Watchers {
        let watchers = (0..WATCHERS).map(|_| Watcher { member: 0, run: 0, seen: Seen::nothing() }).collect();
        Watchers { watchers }
    }

    /// A member published something.
    pub(super) fn hear(
        &mut self,
        events: &Events,
        history: &History,
        tally: &mut Tally,
    ) -> Result<(), String> {
        for (number, watcher) in self.watchers.iter_mut().enumerate() {
            let listens = (watcher.member, watcher.run) == (events.member, events.run);
            if !listens || events.batch.revision < watcher.seen.next {
                continue;
            }
            let before = watcher.seen.events;
            let taken = watcher.seen.take(&events.batch.events, events.batch.revision);
            let taken = taken.and_then(|()| history.check_before(&events.batch.events, 0));
            taken.map_err(|wrong| format!("watcher {number} at member {} {wrong}", events.member))?;
            (before..watcher.seen.events).for_each(|_| tally.note(Did::Watched));
        }
        Ok(())
    }

    /// Whoever watches at a member that is down, or has been removed, goes to another one. To be called when all that was
    /// published has been heard.
    pub(super) fn move_on(
        &mut self,
        cluster: &Cluster,
        members: &[u64],
        rng: &mut Rng,
        tally: &mut Tally,
    ) -> Result<(), String> {
        for (number, watcher) in self.watchers.iter_mut().enumerate() {
            let at = watcher.member;
            if members.contains(&at) && cluster.core(at).is_some() && cluster.starts(at) == watcher.run {
                continue;
            }
            let member = members[rng.below(members.len() as u64) as usize];
            // one that is behind cannot say yet what comes next
            let Some(core) = cluster.core(member) else { continue };
            if core.reader().position().revision + 1 < watcher.seen.next {
                continue;
            }
            if watcher.member != 0 {
                tally.note(Did::WatcherMoved);
            }
            let told = catch_up(cluster, member, &mut watcher.seen, tally)
                .map_err(|wrong| format!("watcher {number}, new at member {member}, {wrong}"))?;
            (watcher.member, watcher.run) = if told { (member, cluster.starts(member)) } else { (0, 0) };
        }
        Ok(())
    }

    /// Holds what each saw against the history that there is in the end.
    pub(super) fn hold_against(&self, history: Seen) -> Result<(), String> {
        match self.watchers.iter().position(|watcher| watcher.seen != history) {
            None => Ok(()),
            Some(number) => {
                Err(format!("watcher {number} saw {:?}, not {history:?}", self.watchers[number].seen))
            }
        }
    }
}

/// Reads on to the member's current revision; not if its disk errs. What is compacted nobody is told any more: a client lists the keys instead, and here
/// it is known what that would have shown.
fn catch_up(cluster: &Cluster, member: u64, seen: &mut Seen, tally: &mut Tally) -> Result<bool, String> {
    let Some(core) = cluster.core(member) else { return Ok(false) };
    let (reader, history) = (core.reader(), cluster.history());
    loop {
        let page = match reader.history(&KeyRange::all(), seen.next, PAGE) {
            Err(ReadError::Refused(Refusal::Compacted)) => {
                let compacted = reader.position().compacted;
                let missed = history.since(seen.next);
                let missed = &missed[..missed.partition_point(|event| event.kv.mod_revision <= compacted)];
                seen.take(missed, compacted)?;
                tally.note(Did::ListedAnew);
                continue;
            }
            Err(ReadError::Fault(_)) if cluster.errs(member) => return Ok(false),
            page => page.map_err(|error| error.to_string())?,
        };
        history.check_before(&page.events, reader.position().compacted)?;
        seen.take(&page.events, page.next.min(page.current + 1) - 1)?;
        if page.next > page.current {
            return Ok(true);
        }
    }
}
