//! Simulated members, their disks, crashes and restarts: one event after the other, in the order of simulated time.

use super::checker::Checker;
use super::history::History;
use super::images;
use super::network::{Network, NetworkOptions, Travelling};
use super::story::Story;
use crate::core::{Core, CoreOptions, LOG_BYTES_MAX, Output};
use crate::driver::{DriverOptions, mix};
use crate::error::Error;
use crate::proposal::{Busy, Outcome, Post, ReplyTo, Request};
use crate::recovery::{self, RecoveryOptions};
use crate::transport::NUMBER_MAX;
use coffer_engine::Micros;
use coffer_engine::command::Member;
use coffer_engine::disk::sim::SimDisk;
use coffer_engine::disk::sim::rng::Rng;
use coffer_engine::disk::{Completion, Disk};
use coffer_engine::error::ReadError;
use coffer_engine::store::{StoreOptions, StoreStats};
use coffer_engine::wal::{Loss, WalOptions};
use coffer_engine::watch::EventBatch;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

/// The cluster that all simulated members belong to.
pub const CLUSTER_ID: u64 = 0xc0ffe4;
/// How long a request waits for a leader.
const PATIENCE_US: Micros = 7_000_000;
/// Steps of one member at one moment, beyond which it is said to run in a circle.
const STEPS_AT_ONCE_MAX: usize = 10_000;

/// What a simulated cluster is made of.
#[derive(Clone, Debug)]
pub struct ClusterOptions {
    /// Everything follows from it.
    pub seed: u64,
    /// Members; their ids are 1, 2, ...
    pub members: u64,
    /// One tick, in microseconds.
    pub heartbeat_us: Micros,
    /// Ticks of an election timeout.
    pub election_ticks: u32,
    /// The network.
    pub network: NetworkOptions,
    /// Smallest and largest segment of the logs.
    pub segment_bytes: (u64, u64),
    /// Bytes of pages that may wait to be written.
    pub dirty_bytes: u64,
    /// Applied entries after which a checkpoint begins.
    pub snapshot_entries: Option<u64>,
    /// Applied entries that the logs keep for followers.
    pub catchup_entries: u64,
    /// Whether leaders answer reads by what the others have promised.
    pub lease_reads: bool,
    /// Weight of applied entries that members keep in memory for followers.
    pub keep_bytes: u64,
    /// The same on disk.
    pub keep_log_bytes: u64,
    /// One applied entry in so many is one at which the members' whole stores are compared.
    pub compare_one_in: u64,
    /// How much faster or slower a member's clock may run than the time, in millionths.
    pub drift_ppm: u64,
    /// Only these moves are made, if that is said ([`Cluster::next_move`]); 0 is the network's losing, doubling and holding up.
    pub moves: Option<BTreeSet<u64>>,
}

impl ClusterOptions {
    /// The usual ones.
    pub fn new(seed: u64, members: u64) -> ClusterOptions {
        ClusterOptions {
            seed,
            members,
            heartbeat_us: 100_000,
            election_ticks: 10,
            network: NetworkOptions::default(),
            segment_bytes: (32 << 10, 256 << 10),
            dirty_bytes: 256 << 20,
            snapshot_entries: None,
            catchup_entries: 5_000,
            lease_reads: false,
            keep_bytes: 16 << 20,
            keep_log_bytes: 16 << 20,
            compare_one_in: 32,
            drift_ppm: 0,
            moves: None,
        }
    }
}

/// How a member goes down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Crash {
    /// The machine loses its power: what was not synced may be gone.
    PowerCut,
    /// The process is killed.
    Kill,
}

/// An answer that a member posted.
#[derive(Clone, Debug)]
pub struct Answer {
    /// Which member.
    pub member: u64,
    /// When.
    pub at: Micros,
    /// Which post of all members' brought it, counted from 1.
    pub post: u64,
    /// How far its member had carried out compaction by then; -1 if it had stopped.
    pub compaction_done: i64,
    /// The revision that its member had published by then; -1 if it had stopped.
    pub revision: i64,
    /// To which request.
    pub to: ReplyTo,
    /// The answer.
    pub outcome: Outcome,
}

/// What a member published, for whoever watches it.
#[derive(Clone, Debug)]
pub struct Events {
    /// Which member.
    pub member: u64,
    /// In which of its runs.
    pub run: u64,
    /// When.
    pub at: Micros,
    /// The events.
    pub batch: Arc<EventBatch>,
}

/// A member's own time: it runs by so many millionths faster than the true one.
#[derive(Clone, Copy, Debug, Default)]
struct Clock(i64);

impl Clock {
    const MILLION: i128 = 1_000_000;

    fn shows(self, now: Micros) -> Micros {
        let (now, ahead) = (i128::from(now), i128::from(self.0));
        (now + now * ahead / Clock::MILLION) as Micros
    }

    /// The first moment at which it shows `own`.
    fn when(self, own: Micros) -> Micros {
        let rate = Clock::MILLION + i128::from(self.0);
        let mut now = (i128::from(own) * Clock::MILLION / rate) as Micros;
        while self.shows(now) < own {
            now += 1;
        }
        now
    }
}

pub(super) struct Seat {
    id: u64,
    pub(super) disk: SimDisk,
    core: Option<Core>,
    clock: Clock,
    /// Until then its process stands still, if it does; what is sent to it waits.
    paused_until: Option<Micros>,
    inbox: Vec<Travelling>,
    /// When it wants to be stepped although nothing happens.
    wake_at: Option<Micros>,
    /// Something happened to it.
    touched: bool,
    requests: Vec<Request>,
    starts: u64,
    /// Counters of the page file and segments recycled in this life.
    pages: StoreStats,
    recycled: u64,
    read_again: u64,
    /// The last entry that is in its page file.
    in_pages: u64,
    pub(super) lacks_pages: bool,
    /// Its disk has made an error with the page file: what is wrong there may be noticed at any time.
    pub(super) errs: bool,
    /// The start that takes an image ends after so many operations of the disk.
    ends_after: Option<u64>,
}

impl Seat {
    fn new(id: u64, seed: u64, options: &ClusterOptions) -> Seat {
        let drift = options.drift_ppm;
        let ahead = if drift == 0 { 0 } else { mix(seed) % (2 * drift + 1) };
        Seat {
            id,
            disk: SimDisk::new(seed),
            core: None,
            clock: Clock(ahead as i64 - drift as i64),
            paused_until: None,
            inbox: Vec::new(),
            wake_at: None,
            touched: false,
            requests: Vec::new(),
            starts: 0,
            pages: StoreStats::default(),
            recycled: 0,
            read_again: 0,
            in_pages: 0,
            lacks_pages: false,
            errs: false,
            ends_after: None,
        }
    }

    fn is_paused(&self, now: Micros) -> bool {
        self.paused_until.is_some_and(|until| until > now)
    }

    /// When it does something next.
    fn next_event(&self, now: Micros) -> Option<Micros> {
        self.core.as_ref()?;
        if self.paused_until.is_some() {
            return self.paused_until;
        }
        let touched = self.touched.then_some(now);
        [touched, self.wake_at, self.disk.next_due()].into_iter().flatten().min()
    }
}

/// What all members' page files and logs did in all their lives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PageWork {
    /// Checkpoints done.
    pub checkpoints: u64,
    /// Pages spilled.
    pub spilled: u64,
    /// Segments of the log recycled.
    pub recycled: u64,
    /// Starts from a page file that had applied something.
    pub from_pages: u64,
    /// Starts that took another member's image.
    pub images: u64,
    /// Entries that leaders read from their logs for members that lacked them.
    pub read_again: u64,
}

/// The cluster.
pub struct Cluster {
    options: ClusterOptions,
    now: Micros,
    seats: Vec<Seat>,
    network: Network,
    checker: Checker,
    answers: Vec<Answer>,
    /// Nothing is kept of them unless somebody watches.
    events: Option<Vec<Events>>,
    posts: u64,
    faults: Vec<(u64, Error)>,
    rng: Rng,
    trace: u64,
    crashes: u64,
    page_work: PageWork,
    lossy: bool,
    story: Story,
    moves: u64,
}

impl Cluster {
    /// A cluster whose members all start on empty disks.
    ///
    /// # Errors
    /// Why one does not start.
    pub fn new(options: ClusterOptions) -> Result<Cluster, Error> {
        let mut rng = Rng::new(mix(options.seed));
        let is_noisy = options.moves.as_ref().is_none_or(|moves| moves.contains(&0));
        let network = if is_noisy { options.network } else { options.network.without_noise() };
        let seats = (1..=options.members).map(|id| Seat::new(id, rng.next_u64(), &options)).collect();
        let mut cluster = Cluster {
            network: Network::new(network, rng.next_u64()),
            checker: Checker::new(options.members, options.compare_one_in),
            now: 1_000,
            seats,
            answers: Vec::new(),
            events: None,
            posts: 0,
            faults: Vec::new(),
            rng,
            trace: 0,
            crashes: 0,
            page_work: PageWork::default(),
            lossy: options.members > 1,
            story: Story::default(),
            moves: 0,
            options,
        };
        for id in cluster.ids() {
            cluster.start(id)?;
        }
        Ok(cluster)
    }

    /// All members that there ever were.
    pub fn ids(&self) -> std::ops::RangeInclusive<u64> {
        1..=self.seats.len() as u64
    }

    /// A machine for one more member, with an empty disk; its id.
    pub fn add_machine(&mut self) -> u64 {
        let id = self.seats.len() as u64 + 1;
        let seed = self.rng.next_u64();
        self.seats.push(Seat::new(id, seed, &self.options));
        self.lossy = true;
        self.checker.members_change();
        id
    }

    /// How often a member has started.
    pub fn starts(&self, id: u64) -> u64 {
        self.seat(id).starts
    }

    /// Lets a member's process stand still until then, as a machine does that has no time for it.
    pub fn pause(&mut self, id: u64, until: Micros) {
        let seat = self.seat_mut(id);
        if seat.core.is_some() {
            seat.paused_until = Some(until);
        }
    }

    /// The last entry that is in a member's page file, whether it runs or not.
    pub fn in_pages(&self, id: u64) -> u64 {
        self.seat(id).in_pages
    }

    /// Whether a member has no whole page file, and no image yet.
    pub fn lacks_pages(&self, id: u64) -> bool {
        self.seat(id).lacks_pages
    }

    /// An image of what a member has on its disk, as its newest checkpoint left it.
    ///
    /// # Errors
    /// The page file cannot be read.
    pub fn image_of(&self, id: u64) -> Result<Vec<u8>, Error> {
        images::take(&self.seat(id).disk, &self.recovery_options(self.seat(id)))
    }

    /// Puts an image where the next start of a member finds it. With `ends_after` its process is killed in that start, after so
    /// many operations of the disk.
    ///
    /// # Errors
    /// The image is not whole.
    pub fn give_image(&mut self, id: u64, image: &[u8], ends_after: Option<u64>) -> Result<(), Error> {
        let seat = self.seat_mut(id);
        images::put(&seat.disk, image)?;
        (seat.ends_after, seat.lacks_pages) = (ends_after, false);
        Ok(())
    }

    /// Lets what members publish be kept for [`Cluster::take_events`].
    pub fn watch(&mut self) {
        self.events.get_or_insert_default();
    }

    /// What was published since the last call, in order.
    pub fn take_events(&mut self) -> Vec<Events> {
        self.events.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Lets everything that happens from now on be told by [`Cluster::take_story`].
    pub fn begin_story(&mut self) {
        self.story.begin();
    }

    /// What happened, line by line.
    pub fn take_story(&mut self) -> Vec<String> {
        self.story.take()
    }

    /// The number of the next move, a fault or a change of members, unless it is left out: whoever looks for the reason of a failure
    /// leaves out what does not matter.
    pub fn next_move(&mut self) -> Option<u64> {
        self.moves += 1;
        let is_made = self.options.moves.as_ref().is_none_or(|moves| moves.contains(&self.moves));
        is_made.then_some(self.moves)
    }

    /// Moves so far, those that were left out too.
    pub fn moves(&self) -> u64 {
        self.moves
    }

    /// Adds a line to that.
    pub(super) fn tell(&mut self, line: impl FnOnce() -> String) {
        self.story.tell(self.now, line);
    }

    /// The simulated time.
    pub fn now(&self) -> Micros {
        self.now
    }

    /// The network.
    pub fn network(&mut self) -> &mut Network {
        &mut self.network
    }

    /// What was seen so far, and whether it was right.
    pub fn checker(&mut self) -> &mut Checker {
        &mut self.checker
    }

    /// All changes that any member ever made.
    pub fn history(&self) -> &History {
        self.checker.history()
    }

    /// Holds a member's whole store against every rule and against what others had at its applied index.
    ///
    /// # Errors
    /// What is wrong, or that it does not run.
    pub fn check_store(&mut self, id: u64) -> Result<(), String> {
        let core = self.seats[id as usize - 1].core.as_ref();
        let core = core.ok_or_else(|| format!("member {id} does not run"))?;
        core.reader().check()?;
        self.checker.compare_stores(id, core.status().applied, core)
    }

    /// Crashes so far.
    pub fn crashes(&self) -> u64 {
        self.crashes
    }

    /// What page files and logs did so far.
    pub fn page_work(&self) -> PageWork {
        self.page_work
    }

    /// A number that depends on everything that happened.
    pub fn trace(&self) -> u64 {
        self.trace
    }

    /// Members that stopped by themselves, with the reason.
    pub fn faults(&self) -> &[(u64, Error)] {
        &self.faults
    }

    /// Answers since the last call.
    pub fn take_answers(&mut self) -> Vec<Answer> {
        std::mem::take(&mut self.answers)
    }

    /// A member's disk.
    pub fn disk(&self, id: u64) -> &SimDisk {
        &self.seat(id).disk
    }

    /// A member's core, if it runs.
    pub fn core(&self, id: u64) -> Option<&Core> {
        self.seat(id).core.as_ref()
    }

    /// The same, to ask it for what its shell would.
    pub fn core_mut(&mut self, id: u64) -> Option<&mut Core> {
        let seat = self.seat_mut(id);
        seat.touched = true;
        seat.core.as_mut()
    }

    /// The member that leads in the newest term, if one runs and knows that it does.
    pub fn leader(&self) -> Option<u64> {
        let standings =
            self.seats.iter().filter_map(|seat| Some((seat.core.as_ref()?.driver().standing(), seat.id)));
        standings
            .filter(|(standing, _)| standing.leads)
            .max_by_key(|(standing, _)| standing.term)
            .map(|(_, id)| id)
    }

    pub(super) fn seat(&self, id: u64) -> &Seat {
        &self.seats[id as usize - 1]
    }

    pub(super) fn seat_mut(&mut self, id: u64) -> &mut Seat {
        &mut self.seats[id as usize - 1]
    }

    fn recovery_options(&self, seat: &Seat) -> RecoveryOptions {
        let owner = recovery::owner(CLUSTER_ID, seat.id);
        let salt = mix(self.options.seed ^ mix(seat.id << 32 | seat.starts));
        let wal = WalOptions {
            segment_bytes_min: self.options.segment_bytes.0,
            segment_bytes_max: self.options.segment_bytes.1,
            entry_bytes_max: 16 << 10,
            ..WalOptions::new(PathBuf::from("/wal"), owner, salt)
        };
        // whoever comes later starts from an image
        let first = if seat.id <= self.options.members { self.options.members } else { 0 };
        let bootstrap =
            (1..=first).map(|id| Member { id, name: format!("m{id}"), ..Member::default() }).collect();
        let pages = StoreOptions {
            dirty_bytes: self.options.dirty_bytes,
            snapshot_entries: self.options.snapshot_entries,
            ..StoreOptions::new(PathBuf::from("/pages"), owner)
        };
        let keep_bytes = if self.options.members == 1 { 0 } else { self.options.keep_bytes };
        RecoveryOptions { wal, pages, cluster_id: CLUSTER_ID, member_id: seat.id, bootstrap, keep_bytes }
    }

    /// Starts a member that does not run. Opening its log takes simulated time on its own disk; gives when it is ready.
    ///
    /// # Errors
    /// Why it does not start.
    pub fn start(&mut self, id: u64) -> Result<Micros, Error> {
        let now = self.now;
        let recovery = self.recovery_options(self.seat(id));
        let core_options = CoreOptions {
            driver: DriverOptions {
                member_id: id,
                cluster_id: CLUSTER_ID,
                election_ticks: self.options.election_ticks,
                seed: self.options.seed,
                log_bytes_max: LOG_BYTES_MAX,
                pre_vote: !self.options.seed.is_multiple_of(5),
                first_election_early: self.options.seed.is_multiple_of(2),
                lease_reads: self.options.lease_reads,
            },
            heartbeat_us: self.options.heartbeat_us,
            mailboxes: 1,
            second_write_bytes: recovery.wal.second_write_bytes,
            dirty_bytes: recovery.pages.dirty_bytes,
            catchup_entries: self.options.catchup_entries,
            keep_bytes: self.options.keep_bytes,
            keep_log_bytes: self.options.keep_log_bytes,
            boot: mix(self.options.seed ^ mix(id << 32 | self.seat(id).starts)) % NUMBER_MAX,
            patience_us: PATIENCE_US,
            auto_promote: self.options.seed.is_multiple_of(3),
        };
        let seat = self.seat_mut(id);
        seat.starts += 1;
        seat.disk.set_now(now);
        let took = images::adopt(&seat.disk, &recovery, seat.ends_after.take())?;
        let (disk, clock) = (seat.disk.clone(), seat.clock);
        let recovered = recovery::recover(&mut seat.disk, &recovery, &mut || clock.shows(disk.now()))?;
        let (image, loss, pages) =
            (if took { "an image" } else { "its page file" }, recovered.wal.loss(), recovered.pages.applied);
        let forgot = recovered.wal.loss() == Some(Loss::Unknown);
        let from_pages = u64::from(recovered.pages.applied > 0);
        let ready_at = seat.disk.now().max(now);
        let core = Core::new(recovered, core_options, clock.shows(ready_at))?;
        let standing = core.driver().standing();
        self.tell(|| {
            let lost = loss.map_or(String::new(), |loss| format!(", its log has lost {loss:?}"));
            format!("{id} starts with {image} as of entry {pages}{lost}: {standing:?}")
        });
        self.page_work.images += u64::from(took);
        if forgot {
            self.checker.forgot(id);
        }
        let seat = self.seat_mut(id);
        seat.wake_at = Some(ready_at);
        seat.in_pages = core.reader().durable_applied();
        (seat.pages, seat.recycled, seat.read_again) = (StoreStats::default(), 0, 0);
        self.page_work.from_pages += from_pages;
        self.checker.started(id, &core).map_err(|error| match error {
            ReadError::Fault(fault) => Error::Fault(*fault),
            ReadError::Refused(refused) => Error::Unusable(refused.to_string()),
        })?;
        self.seat_mut(id).core = Some(core);
        Ok(ready_at)
    }

    /// Takes a running member down; what its disk had not synced may be lost.
    pub fn crash(&mut self, id: u64, crash: Crash) {
        let seat = self.seat_mut(id);
        if seat.core.take().is_none() {
            return;
        }
        seat.requests.clear();
        seat.inbox.clear();
        (seat.wake_at, seat.paused_until) = (None, None);
        match crash {
            Crash::PowerCut => seat.disk.power_cut(),
            Crash::Kill => seat.disk.kill(),
        }
        self.crashes += 1;
        self.tell(|| format!("{id} goes down: {crash:?}"));
        self.checker.stopped(id);
        self.note(0xdead_0000 | id);
        if crash == Crash::Kill {
            self.tell_gone(id);
        }
    }

    /// A machine that still runs resets the connections of a process that has ended; not all notice.
    fn tell_gone(&mut self, id: u64) {
        for other in self.ids().filter(|&other| other != id) {
            if self.rng.once_in(4) {
                continue;
            }
            let now = self.seat(other).clock.shows(self.now);
            if let Some(core) = self.core_mut(other) {
                core.unreachable(id, now);
            }
        }
    }

    /// Hands a member a request; one that does not run loses it.
    pub fn submit(&mut self, id: u64, request: Request) {
        let seat = self.seat_mut(id);
        if seat.core.is_some() {
            seat.requests.push(request);
            seat.touched = true;
        }
    }

    fn note(&mut self, word: u64) {
        self.trace = mix(self.trace ^ word).wrapping_add(self.now);
    }

    /// When the next thing happens.
    pub fn next_event(&self) -> Option<Micros> {
        let of_members = self.seats.iter().map(|seat| seat.next_event(self.now));
        of_members.chain([self.network.next_arrival()]).flatten().min()
    }

    /// Lets everything happen up to and including `until`.
    ///
    /// # Errors
    /// What the checker found wrong.
    pub fn run_until(&mut self, until: Micros) -> Result<(), String> {
        while let Some(at) = self.next_event().filter(|&at| at <= until) {
            self.now = self.now.max(at);
            self.happen()?;
        }
        self.now = self.now.max(until);
        Ok(())
    }

    /// Everything that is due now.
    fn happen(&mut self) -> Result<(), String> {
        let now = self.now;
        while let Some(travelling) = self.network.deliver(now) {
            self.note(mix(travelling.from) ^ u64::from(travelling.envelope.bytes.len() as u32));
            let seat = self.seat_mut(travelling.envelope.to);
            if seat.is_paused(now) {
                seat.inbox.push(travelling);
            } else {
                self.receive(&travelling)?;
            }
        }
        for at in 0..self.seats.len() {
            let seat = &mut self.seats[at];
            if seat.is_paused(now) {
                continue;
            }
            if seat.paused_until.take().is_some() {
                seat.touched = true;
                for travelling in std::mem::take(&mut seat.inbox) {
                    self.receive(&travelling)?;
                }
            }
            if self.seats[at].next_event(now).is_some_and(|at| at <= now) {
                self.step(at)?;
            }
        }
        Ok(())
    }

    fn receive(&mut self, travelling: &Travelling) -> Result<(), String> {
        if self.core(travelling.envelope.to).is_some() {
            self.story.tell_message(self.now, travelling);
        }
        let seat = self.seat_mut(travelling.envelope.to);
        let Some(core) = seat.core.as_mut() else { return Ok(()) };
        seat.touched = true;
        let standing = core.driver().standing();
        match core.receive(travelling.envelope.bytes.clone()) {
            Ok(()) => Ok(()),
            Err(why) => self.checker.refused(travelling, standing, why),
        }
    }

    fn step(&mut self, at: usize) -> Result<(), String> {
        let now = self.now;
        let mut completions: Vec<Completion> = Vec::new();
        let mut out = Output::default();
        for _ in 0..STEPS_AT_ONCE_MAX {
            let seat = &mut self.seats[at];
            let Some(core) = seat.core.as_mut() else { return Ok(()) };
            seat.disk.set_now(now);
            seat.disk.poll(&mut completions);
            let clock = seat.clock;
            let own = clock.shows(now);
            for completion in completions.drain(..) {
                core.complete(completion, own);
            }
            seat.touched = false;
            if core.takes_requests(0, own) {
                seat.requests.drain(..).for_each(|request| core.request(request));
            }
            core.leave_waiting(seat.requests.len());
            let stepped = core.step(&mut seat.disk, own, &mut out);
            let at_once = match stepped {
                Ok(next) => {
                    // a wish for this very moment is one for another step
                    seat.wake_at = next.at.map(|at| clock.when(at));
                    next.at_once || next.at.is_some_and(|at| at <= own)
                }
                Err(error) => {
                    self.fault(at, error, &mut out)?;
                    return Ok(());
                }
            };
            self.take_output(at, &mut out)?;
            if !at_once {
                return Ok(());
            }
        }
        Err(format!("member {} runs in a circle at {now} us", self.seats[at].id))
    }

    fn take_output(&mut self, at: usize, out: &mut Output) -> Result<(), String> {
        let id = self.seats[at].id;
        let now = self.now;
        for envelope in out.messages.drain(..) {
            self.checker.sent(id, &envelope)?;
            self.note(u64::from(crc32fast::hash(&envelope.bytes)));
            if self.lossy {
                self.network.send(id, envelope, now);
            }
        }
        for post in out.posts.drain(..) {
            self.take_post(id, post)?;
        }
        if let Some(core) = &self.seats[at].core {
            self.checker.stepped(id, core, self.seats[at].errs)?;
            let status = core.status();
            let (pages, recycled) = (core.page_stats(), core.wal().stats().segments_recycled);
            let read_again = core.entries_read_again();
            let in_pages = (pages.checkpoints > self.seats[at].pages.checkpoints)
                .then(|| core.reader().durable_applied());
            let seat = &mut self.seats[at];
            seat.in_pages = in_pages.unwrap_or(seat.in_pages);
            self.page_work.checkpoints += pages.checkpoints - seat.pages.checkpoints;
            self.page_work.spilled += pages.pages_spilled - seat.pages.pages_spilled;
            self.page_work.recycled += recycled - seat.recycled;
            self.page_work.read_again += read_again - seat.read_again;
            (seat.pages, seat.recycled, seat.read_again) = (pages, recycled, read_again);
            self.note(mix(status.applied) ^ status.commit ^ status.term << 32);
        }
        Ok(())
    }

    fn take_post(&mut self, member: u64, post: Post) -> Result<(), String> {
        if let Some(batch) = post.events {
            self.checker.events(member, &batch, self.seats[member as usize - 1].core.as_ref())?;
            let (at, run) = (self.now, self.starts(member));
            if let Some(kept) = &mut self.events {
                kept.push(Events { member, run, at, batch });
            }
        }
        self.posts += 1;
        let core = self.seat(member).core.as_ref();
        let compaction_done = core.map_or(-1, |core| core.reader().position().compaction_done);
        let revision = core.map_or(-1, |core| core.reader().position().revision);
        for (to, outcome) in post.answers {
            if let Outcome::Applied(applied) = &outcome
                && applied.revision > revision
            {
                return Err(format!(
                    "member {member} answers with revision {}, published is {revision}",
                    applied.revision
                ));
            }
            self.note(u64::from(to.slot));
            let (at, post) = (self.now, self.posts);
            self.answers.push(Answer { member, at, post, compaction_done, revision, to, outcome });
        }
        Ok(())
    }

    fn fault(&mut self, at: usize, error: Error, out: &mut Output) -> Result<(), String> {
        self.take_output(at, out)?;
        let id = self.seats[at].id;
        if let Some(mut core) = self.seats[at].core.take() {
            core.stop(out);
            for post in out.posts.drain(..) {
                self.take_post(id, post)?;
            }
        }
        // as the shell does with what is left in its queue
        let left = std::mem::take(&mut self.seats[at].requests);
        let answers =
            left.iter().map(|request| (request.reply_to(), Outcome::Failed(Busy::Stopped))).collect();
        self.take_post(id, Post { answers, events: None })?;
        self.checker.stopped(id);
        self.faults.push((id, error));
        Ok(())
    }

    /// Stops a member cleanly: all who wait are answered, the log gets its final mark.
    ///
    /// # Errors
    /// The log could not be closed.
    pub fn stop(&mut self, id: u64) -> Result<(), Error> {
        let seat = self.seat_mut(id);
        let Some(mut core) = seat.core.take() else { return Ok(()) };
        let mut out = Output::default();
        core.stop(&mut out);
        core.close();
        let mut completions = Vec::new();
        let clock = seat.clock;
        loop {
            let now = clock.shows(seat.disk.now());
            if core.step_close(&mut seat.disk, now)? {
                break;
            }
            seat.disk.wait(None);
            seat.disk.poll(&mut completions);
            for completion in completions.drain(..) {
                core.complete(completion, clock.shows(seat.disk.now()));
            }
        }
        self.now = self.now.max(self.seat(id).disk.now());
        self.checker.stopped(id);
        for post in out.posts {
            // answers of a stop change nothing that the checker looks at
            let _ = self.take_post(id, post);
        }
        Ok(())
    }

    /// A number from the cluster's own seed.
    pub fn rng(&mut self) -> &mut Rng {
        &mut self.rng
    }
}
