//! What befalls machines, disks and the network, drawn from the seed; each fault is mended a while later.

use super::changes::start_unless_removed;
use super::cluster::{Cluster, Crash};
use super::tally::{Did, Tally};
use crate::error::Error;
use coffer_engine::Micros;
use coffer_engine::disk::sim::Copies;
use coffer_engine::disk::sim::rng::Rng;
use std::collections::BTreeMap;

/// How long a disk's operations take usually, both ends included.
pub(super) const DISK_US: (Micros, Micros) = (50, 300);
/// How long they take where it stands still.
const STILL_US: (Micros, Micros) = (300_000, 3_000_000);
/// By how much a way becomes longer.
const LONGER_US: (Micros, Micros) = (5_000, 400_000);

/// One of so many faults strikes a cluster that has not got over the one before.
const RELENTLESS_ONE_IN: u64 = 3;

/// How often and for how long. Times are drawn evenly between the two ends given, in microseconds.
#[derive(Clone, Copy, Debug)]
pub struct FaultOptions {
    /// Between two faults; with one member, from its being ready to the next one.
    pub every_us: (Micros, Micros),
    /// How long a crashed member is down.
    pub down_us: (Micros, Micros),
    /// How long other faults last.
    pub last_us: (Micros, Micros),
    /// Nothing but crashes.
    pub only_crashes: bool,
}

enum Mend {
    Start(u64),
    Join { from: u64, to: u64 },
    Shorten { from: u64, to: u64 },
    Hasten(u64),
}

/// The faults of one run.
pub(super) struct Faults {
    options: FaultOptions,
    rng: Rng,
    next: Micros,
    /// By time; the second number keeps those of the same moment apart.
    mends: BTreeMap<(Micros, u64), Mend>,
    number: u64,
}

impl Faults {
    pub(super) fn new(options: FaultOptions, seed: u64) -> Faults {
        Faults { options, rng: Rng::new(seed), next: options.every_us.1, mends: BTreeMap::new(), number: 0 }
    }

    /// When it has something to do next.
    pub(super) fn next(&self) -> Micros {
        self.mends.keys().next().map_or(self.next, |&(at, _)| at.min(self.next))
    }

    /// When the next fault strikes.
    pub(super) fn next_strike(&self) -> Micros {
        self.next
    }

    fn between(&mut self, (low, high): (Micros, Micros)) -> Micros {
        self.rng.between(low, high)
    }

    fn mend_later(&mut self, at: Micros, mend: Mend) {
        self.number += 1;
        self.mends.insert((at, self.number), mend);
    }

    /// Does what is due at `now`. A cluster that is not at work again since the last fault is mostly left alone.
    ///
    /// # Errors
    /// A member does not start.
    pub(super) fn act(
        &mut self,
        cluster: &mut Cluster,
        members: &[u64],
        now: Micros,
        is_at_work: bool,
        tally: &mut Tally,
    ) -> Result<(), Error> {
        if now >= self.next {
            if is_at_work || self.rng.once_in(RELENTLESS_ONE_IN) {
                self.strike(cluster, members, now, tally);
            }
            self.next = now + self.between(self.options.every_us);
        }
        while let Some(first) = self.mends.first_entry().filter(|first| first.key().0 <= now) {
            let mend = first.remove();
            let ready = mend.carry_out(cluster, members)?;
            if let (Some(ready), [_]) = (ready, members) {
                // the next crash is to find it at work
                self.next = ready + self.between(self.options.every_us);
            }
        }
        Ok(())
    }

    fn strike(&mut self, cluster: &mut Cluster, members: &[u64], now: Micros, tally: &mut Tally) {
        let pick = |rng: &mut Rng| members[rng.below(members.len() as u64) as usize];
        let (member, other) = (pick(&mut self.rng), pick(&mut self.rng));
        let until = now + self.between(self.options.last_us);
        let kind = if self.options.only_crashes { 0 } else { self.rng.below(24) };
        if (9..=16).contains(&kind) && member == other {
            return;
        }
        let Some(number) = cluster.next_move() else { return };
        let (from, to) = (member, other);
        let did = match kind {
            0..=7 => {
                let crash = if self.rng.once_in(3) { Crash::Kill } else { Crash::PowerCut };
                if !self.crash(cluster, member, crash, now) {
                    return;
                }
                if crash == Crash::Kill { Did::Killed } else { Did::PowerCut }
            }
            8 => {
                for &member in members {
                    self.crash(cluster, member, Crash::PowerCut, now);
                }
                Did::AllPowerCut
            }
            9..=11 => {
                cluster.network().set_cut(from, to, true);
                self.mend_later(until, Mend::Join { from, to });
                self.mend_later(until, Mend::Join { from: to, to: from });
                Did::WayCut
            }
            12..=14 => {
                cluster.network().set_way_cut(from, to, true);
                self.mend_later(until, Mend::Join { from, to });
                Did::OneWayCut
            }
            15..=16 => {
                let by_us = self.between(LONGER_US);
                cluster.network().set_longer(from, to, by_us);
                self.mend_later(until, Mend::Shorten { from, to });
                Did::WayLonger
            }
            17..=18 => {
                for &other in members.iter().filter(|&&other| other != member) {
                    cluster.network().set_cut(member, other, true);
                    self.mend_later(until, Mend::Join { from: member, to: other });
                    self.mend_later(until, Mend::Join { from: other, to: member });
                }
                Did::CutOff
            }
            19..=20 => {
                let takes_us = self.between(STILL_US);
                cluster.disk(member).set_latency(takes_us, takes_us);
                self.mend_later(until, Mend::Hasten(member));
                Did::DiskStill
            }
            21..=22 => {
                cluster.pause(member, until);
                Did::Paused
            }
            _ => {
                let Some(leader) = cluster.leader() else { return };
                let to = Some(other).filter(|&other| other != leader);
                cluster.core_mut(leader).into_iter().for_each(|core| core.hand_over(to));
                Did::HandedOver
            }
        };
        cluster.tell(|| format!("move {number}: {} ({from}, {to}, {} us)", did.name(), until - now));
        tally.note(did);
    }

    /// A disk fills up, or is emptied, now and then.
    pub(super) fn fill_or_empty_a_disk(&mut self, cluster: &Cluster, members: &[u64]) {
        let disk = cluster.disk(members[self.rng.below(members.len() as u64) as usize]);
        if self.rng.once_in(40) {
            disk.set_copies(if self.rng.once_in(2) { Copies::All } else { Copies::Shared });
            disk.take_snapshot();
            disk.set_capacity(Some(disk.used() + self.rng.below(10) * 4096));
        } else if self.rng.once_in(30) {
            disk.set_capacity(None);
        }
    }

    /// Whether the member ran.
    fn crash(&mut self, cluster: &mut Cluster, member: u64, crash: Crash, now: Micros) -> bool {
        if cluster.core(member).is_none() {
            return false;
        }
        cluster.crash(member, crash);
        let back = now + self.between(self.options.down_us);
        self.mend_later(back, Mend::Start(member));
        true
    }

    /// Mends everything at once, for good.
    ///
    /// # Errors
    /// A member does not start.
    pub(super) fn end(&mut self, cluster: &mut Cluster, members: &[u64]) -> Result<(), Error> {
        self.next = Micros::MAX;
        cluster.network().heal();
        for id in cluster.ids() {
            cluster.disk(id).set_capacity(None);
            cluster.disk(id).set_latency(DISK_US.0, DISK_US.1);
        }
        for mend in std::mem::take(&mut self.mends).into_values() {
            mend.carry_out(cluster, members)?;
        }
        Ok(())
    }
}

impl Mend {
    /// When the member is ready, if one was started.
    fn carry_out(self, cluster: &mut Cluster, members: &[u64]) -> Result<Option<Micros>, Error> {
        match self {
            // it may have been removed meanwhile, or started again with an image
            Mend::Start(id) if members.contains(&id) && cluster.core(id).is_none() => {
                return start_unless_removed(cluster, id);
            }
            Mend::Start(_) => {}
            Mend::Join { from, to } => cluster.network().set_way_cut(from, to, false),
            Mend::Shorten { from, to } => cluster.network().set_longer(from, to, 0),
            Mend::Hasten(id) => cluster.disk(id).set_latency(DISK_US.0, DISK_US.1),
        }
        Ok(None)
    }
}
