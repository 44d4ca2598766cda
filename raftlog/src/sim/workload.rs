//! A whole run from a seed: clients are at work while members come and go and faults strike; then everything is mended, and what
//! the clients were told is held against what the members have.

use super::changes::{self, Changes};
use super::clients::{Clients, Habits};
use super::cluster::{Cluster, ClusterOptions, PageWork};
use super::faults::{FaultOptions, Faults};
use super::judge::{Asked, judge};
use super::tally::{Did, Tally};
use super::watchers::{Seen, Watchers};
use crate::driver::mix;
use crate::error::Error;
use coffer_engine::Micros;
use coffer_engine::disk::sim::rng::Rng;
use coffer_engine::mvcc::{Event, KeyRange};
use std::fmt;

/// How long members may take, once all is mended, to agree on everything.
const SETTLE_US_MAX: Micros = 60_000_000;
/// Simulated time after which a run that has not reached its goal is said to stand still.
const RUN_US_MAX: Micros = 3_600_000_000;

/// What a run is made of. Times are drawn evenly between the two ends given, in microseconds.
#[derive(Clone, Debug)]
pub struct WorkloadOptions {
    /// The members.
    pub cluster: ClusterOptions,
    /// Acknowledged commands after which the run ends.
    pub acknowledged: usize,
    /// Crashes that it must have seen besides, and faults of any kind.
    pub crashes: u64,
    /// See there.
    pub least_faults: u64,
    /// Requests under way at most.
    pub clients: usize,
    /// Between two moments at which clients ask for something.
    pub request_every_us: (Micros, Micros),
    /// Requests at such a moment.
    pub requests_at_once: (u64, u64),
    /// What befalls them.
    pub faults: FaultOptions,
    /// Members come and go.
    pub changes: bool,
    /// Clients do nothing but put and read.
    pub only_puts: bool,
    /// Disks fill up again and again, and copy what is written to, so that any write may find no room.
    pub fills: bool,
}

impl WorkloadOptions {
    /// `clients`, `crowds` and `crashes` name the other kinds than several members.
    pub fn of_kind(kind: &str, seed: u64) -> WorkloadOptions {
        match kind {
            "clients" => WorkloadOptions::many_clients(seed),
            "crowds" => WorkloadOptions::crowds(seed),
            "crashes" => WorkloadOptions::one_member(seed),
            _ => WorkloadOptions::several_members(seed),
        }
    }

    /// Three members, or five, and five hundred commands.
    pub fn several_members(seed: u64) -> WorkloadOptions {
        let kind = mix(seed);
        let members = if kind.is_multiple_of(8) { 5 } else { 3 };
        // in some runs whoever was away for a moment lacks too much
        let keeps_little = (kind >> 8).is_multiple_of(2);
        WorkloadOptions {
            cluster: ClusterOptions {
                heartbeat_us: 20_000,
                // some members have to spill between two checkpoints
                dirty_bytes: if (kind >> 24).is_multiple_of(8) { 16 << 10 } else { 1 << 20 },
                snapshot_entries: Some(50),
                lease_reads: seed.is_multiple_of(3),
                catchup_entries: if keeps_little { 10 } else { 5_000 },
                keep_bytes: if keeps_little { 4 << 10 } else { 16 << 20 },
                keep_log_bytes: if (kind >> 9).is_multiple_of(2) { 0 } else { 16 << 20 },
                drift_ppm: if (kind >> 16).is_multiple_of(2) { 10_000 } else { 0 },
                ..ClusterOptions::new(seed, members)
            },
            acknowledged: 500,
            crashes: 0,
            least_faults: 5,
            clients: 8,
            request_every_us: (100, 3_000),
            requests_at_once: (1, 1),
            faults: FaultOptions {
                every_us: (20_000, 400_000),
                down_us: (1_000, 500_000),
                last_us: (10_000, 900_000),
                only_crashes: false,
            },
            changes: true,
            only_puts: false,
            fills: false,
        }
    }

    /// The same with so many clients that much is done at once.
    pub fn many_clients(seed: u64) -> WorkloadOptions {
        let options = WorkloadOptions::several_members(seed);
        WorkloadOptions {
            cluster: ClusterOptions { compare_one_in: 512, ..options.cluster },
            acknowledged: 20_000,
            least_faults: 10,
            clients: 500,
            request_every_us: (0, 1_600),
            requests_at_once: (1, 64),
            ..options
        }
    }

    /// The same with thousands of them: full batches, and the most commands for each second of the machine.
    pub fn crowds(seed: u64) -> WorkloadOptions {
        let options = WorkloadOptions::many_clients(seed);
        WorkloadOptions {
            cluster: ClusterOptions {
                snapshot_entries: Some(4_000),
                dirty_bytes: 8 << 20,
                ..options.cluster
            },
            acknowledged: 30_000,
            least_faults: 3,
            clients: 2_000,
            request_every_us: (0, 12_000),
            requests_at_once: (200, 1_000),
            ..options
        }
    }

    /// One member that crashes all the time.
    pub fn one_member(seed: u64) -> WorkloadOptions {
        WorkloadOptions {
            cluster: ClusterOptions {
                // each start adds a segment
                segment_bytes: (32 << 10, 32 << 10),
                dirty_bytes: if seed.is_multiple_of(2) { 64 << 10 } else { 1 << 20 },
                snapshot_entries: Some(8),
                ..ClusterOptions::new(seed, 1)
            },
            acknowledged: 100,
            crashes: 60,
            least_faults: 0,
            clients: 8,
            request_every_us: (20, 1_000),
            requests_at_once: (1, 1),
            faults: FaultOptions {
                every_us: (500, 12_000),
                down_us: (0, 3_000),
                last_us: (0, 0),
                only_crashes: true,
            },
            changes: false,
            only_puts: true,
            fills: false,
        }
    }

    /// The same on a disk that is full again and again.
    pub fn one_member_without_room(seed: u64) -> WorkloadOptions {
        let options = WorkloadOptions::one_member(seed);
        let faults = FaultOptions { every_us: (500, 400_000), ..options.faults };
        WorkloadOptions { fills: true, faults, ..options }
    }
}

/// What happened in a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Its seed.
    pub seed: u64,
    /// Commands acknowledged.
    pub acknowledged: usize,
    /// Commands whose fate their client does not know.
    pub unknown: usize,
    /// What happened, and how often.
    pub tally: Tally,
    /// Last index of the log.
    pub entries: u64,
    /// Crashes.
    pub crashes: u64,
    /// Terms that had a leader.
    pub leaders: usize,
    /// Messages sent, and lost on the way.
    pub messages: (u64, u64),
    /// Applied indexes at which two members were compared.
    pub compared: u64,
    /// What page files and logs did.
    pub page_work: PageWork,
    /// Writes that found no room.
    pub without_room: u64,
    /// Simulated time in microseconds.
    pub simulated_us: Micros,
    /// A number that depends on everything that happened.
    pub trace: u64,
}

impl Report {
    /// Adds another run's numbers.
    pub fn add(&mut self, other: &Report) {
        self.acknowledged += other.acknowledged;
        self.unknown += other.unknown;
        self.tally.add(&other.tally);
        self.entries += other.entries;
        self.crashes += other.crashes;
        self.leaders += other.leaders;
        self.messages = (self.messages.0 + other.messages.0, self.messages.1 + other.messages.1);
        self.compared += other.compared;
        self.page_work.checkpoints += other.page_work.checkpoints;
        self.page_work.spilled += other.page_work.spilled;
        self.page_work.recycled += other.page_work.recycled;
        self.page_work.from_pages += other.page_work.from_pages;
        self.page_work.images += other.page_work.images;
        self.page_work.read_again += other.page_work.read_again;
        self.without_room += other.without_room;
        self.simulated_us += other.simulated_us;
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "seed {}: {} acknowledged, {} unknown, {} entries, {} crashes, {} leaders, {} messages ({} lost), \
             {} comparisons, {} checkpoints, {} pages spilled, {} segments recycled, {} starts from a page file, \
             {} entries read again, {} writes without room, {}.{:03} s simulated, trace {:016x}",
            self.seed,
            self.acknowledged,
            self.unknown,
            self.entries,
            self.crashes,
            self.leaders,
            self.messages.0,
            self.messages.1,
            self.compared,
            self.page_work.checkpoints,
            self.page_work.spilled,
            self.page_work.recycled,
            self.page_work.from_pages,
            self.page_work.read_again,
            self.without_room,
            self.simulated_us / 1_000_000,
            self.simulated_us / 1_000 % 1_000,
            self.trace
        )
    }
}

/// Runs it.
///
/// # Errors
/// What went wrong, with the seed.
pub fn run(options: &WorkloadOptions) -> Result<Report, String> {
    let seed = options.cluster.seed;
    Run::new(options).and_then(|mut run| run.go()).map_err(|wrong| format!("seed {seed}: {wrong}"))
}

/// The same, and tells all that happened, in how many moves.
pub fn tell(options: &WorkloadOptions) -> (Result<Report, String>, u64, Vec<String>) {
    let mut run = match Run::new(options) {
        Ok(run) => run,
        Err(wrong) => return (Err(wrong), 0, Vec::new()),
    };
    run.cluster.begin_story();
    let outcome = run.go();
    (outcome, run.cluster.moves(), run.cluster.take_story())
}

/// Runs it, and gives all requests and all changes, for another judge.
///
/// # Errors
/// What went wrong.
pub fn record(options: &WorkloadOptions) -> Result<(Vec<Asked>, Vec<Event>), String> {
    let mut run = Run::new(options)?;
    run.go()?;
    Ok((run.clients.asked().to_vec(), run.cluster.history().since(2).to_vec()))
}

struct Run {
    options: WorkloadOptions,
    cluster: Cluster,
    rng: Rng,
    clients: Clients,
    watchers: Watchers,
    changes: Changes,
    faults: Faults,
    tally: Tally,
    next_request: Micros,
    /// Members that stopped by themselves, as far as that was looked at.
    stopped: usize,
    /// Commands acknowledged when the last fault struck.
    at_strike: usize,
}

fn text(error: Error) -> String {
    error.to_string()
}

impl Run {
    fn new(options: &WorkloadOptions) -> Result<Run, String> {
        let ClusterOptions { seed, members, drift_ppm, .. } = options.cluster;
        let habits = Habits { clients: options.clients, only_puts: options.only_puts, fills: options.fills };
        let mut cluster = Cluster::new(options.cluster.clone()).map_err(text)?;
        cluster.watch();
        let mut tally = Tally::default();
        if drift_ppm > 0 {
            tally.note(Did::Drift);
        }
        Ok(Run {
            rng: Rng::new(mix(seed ^ 0x77)),
            cluster,
            clients: Clients::new(habits, mix(seed ^ 0x78), drift_ppm),
            watchers: Watchers::new(),
            changes: Changes::new(members, options.changes, mix(seed ^ 0x79)),
            faults: Faults::new(options.faults, mix(seed ^ 0x7a)),
            tally,
            options: options.clone(),
            next_request: 0,
            stopped: 0,
            at_strike: 0,
        })
    }

    fn go(&mut self) -> Result<Report, String> {
        let any_moves = self.options.cluster.moves.is_none();
        while self.clients.acknowledged < self.options.acknowledged
            || any_moves && self.cluster.crashes() < self.options.crashes
            || any_moves && self.tally.faults() < self.options.least_faults
        {
            let at = self.next_request.min(self.faults.next()).min(self.changes.next());
            self.run_until(at)?;
            if self.cluster.now() > RUN_US_MAX {
                let (acknowledged, standings) = (self.clients.acknowledged, self.standings());
                return Err(format!("only {acknowledged} commands were acknowledged: {standings}"));
            }
            if at >= self.next_request {
                if self.options.fills {
                    self.faults.fill_or_empty_a_disk(&self.cluster, self.changes.members());
                }
                let (least, most) = self.options.requests_at_once;
                for _ in 0..self.rng.between(least, most) {
                    self.clients.ask(&mut self.cluster, self.changes.members());
                    self.clients.look_back(&self.cluster, self.changes.members(), &mut self.tally)?;
                }
                let (low, high) = self.options.request_every_us;
                self.next_request = at + self.rng.between(low, high);
            }
            let members = self.changes.members();
            let struck = at >= self.faults.next_strike();
            let is_at_work = self.options.cluster.members == 1 || self.clients.acknowledged > self.at_strike;
            self.faults.act(&mut self.cluster, members, at, is_at_work, &mut self.tally).map_err(text)?;
            if struck {
                self.at_strike = self.clients.acknowledged;
            }
            self.changes.act(&mut self.cluster, at, &mut self.tally).map_err(text)?;
        }
        self.settle()?;
        self.hold_against()?;
        Ok(self.report())
    }

    /// Lets time pass, and everybody hear what was said meanwhile.
    fn run_until(&mut self, at: Micros) -> Result<(), String> {
        self.cluster.run_until(at)?;
        for events in self.cluster.take_events() {
            self.watchers.hear(&events, self.cluster.history(), &mut self.tally)?;
            for event in &events.batch.events {
                self.clients.holders.see(event, events.at, &mut self.tally)?;
            }
        }
        for answer in self.cluster.take_answers() {
            if answer.to.generation == changes::GENERATION {
                self.changes.hear(&answer, &self.cluster, &mut self.tally)?;
            } else {
                self.clients.hear(&answer, &self.cluster, &mut self.tally)?;
            }
        }
        let members = self.changes.members();
        self.watchers.move_on(&self.cluster, members, &mut self.rng, &mut self.tally)?;
        while let Some((id, error)) = self.cluster.faults().get(self.stopped) {
            let id = *id;
            match error {
                Error::Removed if self.changes.may_be_removed(id) => {}
                // its shell would have it start again with an image
                Error::Fault(_) if self.cluster.errs(id) => self.cluster.give_up_pages(id),
                error => return Err(format!("member {id} stopped: {error}")),
            }
            self.stopped += 1;
        }
        Ok(())
    }

    /// Mends everything and waits until all members have applied all there is, and no lease is left.
    fn settle(&mut self) -> Result<(), String> {
        self.changes.end();
        self.faults.end(&mut self.cluster, self.changes.members()).map_err(text)?;
        let until = self.cluster.now() + SETTLE_US_MAX;
        while !self.settled() {
            if self.cluster.now() > until {
                return Err(format!(
                    "the members do not agree although everything was mended: {}",
                    self.standings()
                ));
            }
            let next = self.cluster.now() + 10_000;
            self.run_until(next)?;
            self.changes.act(&mut self.cluster, next, &mut self.tally).map_err(text)?;
        }
        Ok(())
    }

    fn standings(&self) -> String {
        let of = |&id: &u64| format!("{id}: {:?}", self.cluster.core(id).map(|core| core.status()));
        let members = self.changes.members().iter().map(of).collect::<Vec<_>>().join(", ");
        format!("{members}; to be changed: {:?}", self.changes.tasks())
    }

    fn settled(&self) -> bool {
        let mut ends = self.changes.members().iter().map(|&id| {
            let core = self.cluster.core(id)?;
            let status = core.status();
            let at_rest = status.leader != 0 && status.applied == status.last;
            (at_rest && core.reader().sizes().leases == 0).then_some(status.applied)
        });
        let first = ends.next().flatten();
        self.changes.are_done() && first.is_some() && ends.all(|end| end == first)
    }

    /// Everything acknowledged was done exactly once, at the revision that was told; all members have the same history, as far as it
    /// is not compacted, and the same state, and every watcher saw that history.
    fn hold_against(&mut self) -> Result<(), String> {
        let history = self.cluster.history();
        judge(self.clients.asked(), history.since(2))?;
        let all = Seen::before(history, history.last() + 1)?;
        self.watchers.hold_against(all)?;
        for &id in self.changes.members() {
            if self.history_of(id)? != all {
                return Err(format!("the history of member {id} is another one"));
            }
        }
        for &id in self.changes.members() {
            self.cluster.check_store(id)?;
        }
        Ok(())
    }

    /// All changes of all keys that a member has, behind those that it has given up.
    fn history_of(&self, id: u64) -> Result<Seen, String> {
        let core = self.cluster.core(id).ok_or_else(|| format!("member {id} does not run"))?;
        let mut from = (core.reader().position().compacted + 1).max(2);
        let mut seen = Seen::before(self.cluster.history(), from)?;
        loop {
            let page = core
                .reader()
                .history(&KeyRange::all(), from, 10_000)
                .map_err(|refusal| refusal.to_string())?;
            from = page.next;
            seen.take(&page.events, from - 1)?;
            if page.next > page.current {
                return Ok(seen);
            }
        }
    }

    fn report(&mut self) -> Report {
        let network = self.cluster.network();
        let messages = (network.sent(), network.lost());
        let last = |id: &u64| self.cluster.core(*id).map_or(0, |core| core.status().last);
        Report {
            seed: self.options.cluster.seed,
            acknowledged: self.clients.acknowledged,
            unknown: self.clients.unknown,
            tally: self.tally.clone(),
            entries: self.changes.members().first().map_or(0, last),
            crashes: self.cluster.crashes(),
            messages,
            page_work: self.cluster.page_work(),
            without_room: self.cluster.ids().map(|id| self.cluster.disk(id).writes_without_room()).sum(),
            simulated_us: self.cluster.now(),
            trace: self.cluster.trace(),
            leaders: self.cluster.checker().leaders(),
            compared: self.cluster.checker().compared(),
        }
    }
}
