//! What happened in a run, counted by name: a run in which something never happened shows nothing about it.

use std::collections::BTreeMap;
use std::fmt;

macro_rules! happenings {
    ($($(#[$doc:meta])+ $name:ident = $text:literal,)+) => {
        /// Something that clients, members or machines did.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Did {
            $($(#[$doc])+ $name,)+
        }

        impl Did {
            /// All there are.
            pub const ALL: &[Did] = &[$(Did::$name,)+];

            /// Its name in a few words.
            pub fn name(self) -> &'static str {
                match self {
                    $(Did::$name => $text,)+
                }
            }
        }
    };
}

happenings! {
    /// A put was acknowledged.
    Put = "puts",
    /// A txn whose comparison held was.
    TxnHeld = "txns that held",
    /// One whose comparison did not.
    TxnFailed = "txns that did not",
    /// A delete was.
    Delete = "deletes",
    /// A linearizable read was answered.
    Read = "reads",
    /// A command was acknowledged by a member that did not lead when it was asked.
    Forwarded = "commands by way of a follower",
    /// A lease was granted.
    Grant = "leases granted",
    /// One was renewed.
    Renewal = "leases renewed",
    /// One was revoked.
    Revoke = "leases revoked",
    /// One ended because nobody renewed it.
    LeaseEnded = "leases ended",
    /// A watcher was told an event.
    Watched = "events watched",
    /// A watcher went on at another member.
    WatcherMoved = "watchers moved",
    /// One found that what it had not seen was compacted.
    ListedAnew = "watchers that came after a compaction",
    /// A key was read as it had been at an older revision.
    OldRead = "reads of old revisions",
    /// Old versions were given up.
    Compaction = "compactions",
    /// A learner was taken in.
    LearnerAdded = "learners added",
    /// A learner became a voter.
    Promoted = "learners promoted",
    /// A voter was taken in.
    VoterAdded = "voters added",
    /// One that was awaited had caught up, and counted from then on.
    Seated = "awaited voters seated",
    /// A learner took a voter's place in one change.
    Exchanged = "members exchanged",
    /// A member was removed.
    Removed = "members removed",
    /// The one that led was.
    LeaderRemoved = "leaders removed",
    /// A new member started from an image.
    Joined = "joined with an image",
    /// A member that lacked too much of the log started again with one.
    Fetched = "lacked too much and took an image",
    /// A member lost its disk and was replaced under a new id.
    Emptied = "emptied and replaced",
    /// A member's page file was lost or damaged, and it started again with an image.
    PagesRepaired = "page files lost or damaged, and repaired",
    /// A member's log was damaged or lost, and it had all of it again from the others.
    LogRepaired = "logs damaged or lost, and repaired",
    /// A disk wrote elsewhere or nowhere, or did not give what it had, and its member noticed.
    ErrorFound = "disks that erred, noticed and repaired",
    /// What was wrong there was needed no more.
    ErrorHarmless = "disks that erred where it did not matter",
    /// A process was killed.
    Killed = "killed",
    /// A machine lost its power.
    PowerCut = "power cuts",
    /// All machines did at once.
    AllPowerCut = "power cuts of all",
    /// A process was killed while it took an image.
    KilledTakingImage = "killed while taking an image",
    /// The way between two members was cut.
    WayCut = "ways cut",
    /// It was cut in one direction.
    OneWayCut = "ways cut in one direction",
    /// A member was cut off from all others.
    CutOff = "cut off from all",
    /// The way became long in one direction.
    WayLonger = "ways long in one direction",
    /// A disk stood still.
    DiskStill = "disks that stood still",
    /// A process stood still.
    Paused = "processes that stood still",
    /// The leader was asked to hand over.
    HandedOver = "leaders asked to hand over",
    /// The members' clocks ran at different speeds.
    Drift = "runs with clocks that drift",
}

/// How often each thing happened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally(BTreeMap<Did, u64>);

impl Tally {
    /// Counts one.
    pub fn note(&mut self, did: Did) {
        *self.0.entry(did).or_default() += 1;
    }

    /// How often it happened.
    pub fn of(&self, did: Did) -> u64 {
        self.0.get(&did).copied().unwrap_or(0)
    }

    /// Adds another run's numbers.
    pub fn add(&mut self, other: &Tally) {
        for (&did, count) in &other.0 {
            *self.0.entry(did).or_default() += count;
        }
    }

    /// Faults of machines, disks, clocks and the network.
    pub fn faults(&self) -> u64 {
        self.0.range(Did::Emptied..Did::Drift).map(|(_, count)| count).sum()
    }

    /// What happened less than `least` times.
    pub fn rarer_than(&self, least: u64) -> Vec<&'static str> {
        Did::ALL.iter().filter(|&&did| self.of(did) < least).map(|did| did.name()).collect()
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (place, did) in Did::ALL.iter().enumerate() {
            let comma = if place == 0 { "" } else { ", " };
            write!(f, "{comma}{}: {}", did.name(), self.of(*did))?;
        }
        Ok(())
    }
}
