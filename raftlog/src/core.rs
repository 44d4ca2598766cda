//! A member's core: driver, log, applier, lease clock and answer slots as one stepped state machine.
//!
//! ```text
//!  completions ─ complete() ┐                                       ┌─> messages for other members
//!  messages    ─ receive()  ├─> step(disk, now) ── log <── Ready ── ┤
//!  requests    ─ request()  ┘        │                              └─> posts: answers and events, by mailbox
//!                                    └── committed ──> applier ──> store
//! ```
//!
//! Log, store and lease clock are a [`LoggedStore`], as in an embedded database. What is asked of a member becomes entries in
//! `core/proposing.rs`; what members want of one another beside raft's messages is in `core/others.rs`.
//!
//! It has no thread and no clock: the shell (`shell.rs`) runs one over a real disk, `sim` runs many
//! over simulated ones, and both call the same methods in the same order. One step takes what is there, goes as far
//! as it can without waiting, and says when it wants to be called again.
//!
//! Order of a step: what became durable is told to raft and releases messages; then, with everything that waits
//! proposed at once, one Ready makes one batch for the log; its write starts; and only then, while it is out, is a
//! slice of committed entries applied. Nothing is answered before it is committed, durable here and published. Last comes
//! what the page file has to do, a bounded amount; when a checkpoint is durable the log is told, and what is behind it may go.

mod others;
mod proposing;

use crate::applier::{self, Gave, SLICE_ENTRIES_MAX};
use crate::digest::{Digest, Span, Votes};
use crate::driver::{Driver, DriverOptions, Standing};
use crate::durations::{CHECKPOINT_US_FIRST, Compactions, DurationBuckets, bucket};
use crate::error::Error;
use crate::figures::Status;
use crate::forwards::{Errand, Forwards, Repeats};
use crate::lease_clock::{LAG_MS_MAX, LeaseClock};
use crate::meter::Meter;
use crate::promises::Promises;
use crate::proposal::{Busy, Outcome, Post, Proposal, Request};
use crate::reads::Reads;
use crate::ready::ToPersist;
use crate::recovery::Recovered;
use crate::slots::{Answers, Asker, Slots};
use crate::storage::{BadAppend, entry_bytes, from_log_entry, to_log_entry};
use crate::transport::Envelope;
use coffer_engine::Micros;
use coffer_engine::command::{MemberChange, Origin, Reply};
use coffer_engine::disk::{Completion, Disk};
use coffer_engine::error::Fault;
use coffer_engine::logged_store::LoggedStore;
use coffer_engine::store::{Durable, StoreNext, StoreReader, StoreStats};
use coffer_engine::wal::{HardState, NewBatch, Space, Wal};
use raft::eraftpb::Entry;
use std::collections::VecDeque;

/// Entries of one batch of the log, in bytes of their weight; a Ready that holds more makes several. A batch has to
/// fit into a segment together with others.
pub const BATCH_BYTES_MAX: u64 = 1 << 20;
/// Bytes proposed in one round; the rest waits in the queue for the next.
pub const ROUND_BYTES_MAX: u64 = 1 << 20;
/// Renewals in one entry; more in a round make a second entry.
pub const RENEWALS_AN_ENTRY_MAX: usize = 10_000;
/// Linearizable reads that may wait for their index.
pub const READS_WAITING_MAX: usize = 100_000;
/// Requests that may wait for a leader.
pub const LEADERLESS_MAX: usize = 100_000;
/// Readies of a member that does not lead whose writes may be out: its messages wait for them anyway.
const FOLLOWER_UNSYNCED_MAX: usize = 1;
/// Readies handled in one step, so that a step stays short.
const READIES_A_STEP_MAX: usize = 8;
/// Entries applied before those who wait for them are answered: the serving threads are at work on these answers, and on the
/// requests that follow them, while the next ones are applied. Fewer make more copies of the tree's upper pages.
pub const ANSWERED_TOGETHER_MAX: usize = 64;
/// Weight of `(applied, last]` in bytes from which on proposals are refused: bounds memory and the replay.
pub const LOG_BYTES_MAX: u64 = 64 << 20;

/// What a core needs to know.
#[derive(Clone, Debug)]
pub struct CoreOptions {
    /// raft's part.
    pub driver: DriverOptions,
    /// One tick, in microseconds.
    pub heartbeat_us: Micros,
    /// Mailboxes that answers go to.
    pub mailboxes: usize,
    /// Bytes that must wait before a round is proposed although a write is out already.
    pub second_write_bytes: u64,
    /// Bytes of pages that may wait to be written; beyond that no requests are taken up while they are being written.
    pub dirty_bytes: u64,
    /// Applied entries that the log keeps for followers when a checkpoint holds them; alone it keeps none.
    pub catchup_entries: u64,
    /// Weight of applied entries that are kept in memory for followers, where there are any.
    pub keep_bytes: u64,
    /// Bytes of log that are kept on disk for followers who lack them.
    pub keep_log_bytes: u64,
    /// A number for this run of the process that no other one has.
    pub boot: u64,
    /// How long a request waits for a leader, in microseconds.
    pub patience_us: Micros,
    /// Whether learners vote as soon as they have caught up, without being promoted.
    pub auto_promote: bool,
}

/// What a step wants done by whoever runs it.
#[derive(Debug, Default)]
pub struct Output {
    /// To be sent to other members; may be lost.
    pub messages: Vec<Envelope>,
    /// To be posted, one for each mailbox, empty where there is nothing to say; in order.
    pub posts: Vec<Post>,
    /// Damage that the scrub of the page file met.
    pub damage: Vec<Fault>,
    /// The members have changed, or where they are found.
    pub members_changed: bool,
}

/// When to call [`Core::step`] again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Next {
    /// At once: there is more to do that needs no waiting.
    pub at_once: bool,
    /// At this time at the latest, if nothing else happens before.
    pub at: Option<Micros>,
}

/// The state machine; see the head of this file.
pub struct Core {
    options: CoreOptions,
    driver: Driver,
    logged: LoggedStore,
    slots: Slots,
    answers: Answers,
    reads: Reads,
    promises: Promises,
    requests: Vec<Request>,
    /// Requests that found no leader, and when they came.
    leaderless: VecDeque<(Micros, Request)>,
    /// What others are to propose for this member.
    forwards: Forwards,
    /// Of those, what no leader has proposed.
    returned: Vec<Errand>,
    /// What this member is to propose for others, and its weight.
    forwarded: VecDeque<(Origin, Proposal)>,
    forwarded_bytes: u64,
    repeats: Repeats,
    /// The last term that this member led in.
    led_term: u64,
    /// Messages to others, made while theirs were taken.
    letters: Vec<Envelope>,
    /// The lease clock of the last leader that was heard, with its term.
    clock_heard: Option<(u64, u64)>,
    image_wanted: Option<u64>,
    /// The leader has gone: when this member offers to take its place.
    campaign_at: Option<Micros>,
    /// What this leader wants changed of the members without being asked.
    own_change: Option<MemberChange>,
    /// The log is kept until then for members of whom nothing is known.
    keeps_more_until: Option<Micros>,
    entries_read_again: u64,
    /// What this member's changes sum up to, what a leader wants compared in its term, and what others said of its own sum.
    digest: Digest,
    to_compare: Option<(u64, Span)>,
    votes: Votes,
    /// Up to this revision most others have come to something else.
    strayed: Option<u64>,
    to_apply: VecDeque<Entry>,
    leases_expired: u64,
    /// The compaction under way is as old as that.
    compaction_begun: Option<Micros>,
    compactions: Compactions,
    meter: Option<Box<dyn Meter>>,
    checkpoint_us_buckets: DurationBuckets,
    next_tick: Micros,
    was: Standing,
    leader_known: u64,
    leader_changes: u64,
    refused: u64,
    turned_away: u64,
    stopped: bool,
}

impl Core {
    /// Starts raft over what recovery left; a sole voter campaigns at once.
    ///
    /// # Errors
    /// [`Error::Unusable`] if raft refuses its configuration; a fault of the store.
    pub fn new(recovered: Recovered, options: CoreOptions, now: Micros) -> Result<Core, Error> {
        let Recovered { wal, store, view, replayed, rest, .. } = recovered;
        let mut driver = Driver::new(view, options.driver.clone())?;
        if let Some(loss) = wal.loss() {
            driver.owe(loss, rest.into_iter().map(from_log_entry));
        }
        let logged = LoggedStore::new(wal, store, options.dirty_bytes, replayed.bytes, now)?;
        let mut core = Core {
            slots: Slots::default(),
            answers: Answers::new(options.mailboxes),
            reads: Reads::default(),
            promises: Promises::default(),
            requests: Vec::new(),
            leaderless: VecDeque::new(),
            forwards: Forwards::default(),
            returned: Vec::new(),
            forwarded: VecDeque::new(),
            forwarded_bytes: 0,
            repeats: Repeats::default(),
            led_term: 0,
            letters: Vec::new(),
            clock_heard: None,
            image_wanted: None,
            campaign_at: None,
            own_change: None,
            keeps_more_until: None,
            entries_read_again: 0,
            digest: Digest::new(logged.store().reader().position().revision),
            to_compare: None,
            votes: Votes::default(),
            strayed: None,
            to_apply: VecDeque::new(),
            leases_expired: 0,
            compaction_begun: logged.store().is_compacting().then_some(now),
            compactions: Compactions::default(),
            meter: None,
            checkpoint_us_buckets: DurationBuckets::default(),
            next_tick: now + options.heartbeat_us,
            was: Standing::default(),
            leader_known: 0,
            leader_changes: 0,
            refused: 0,
            turned_away: 0,
            stopped: false,
            options,
            driver,
            logged,
        };
        core.note_standing(now);
        core.ask_what_is_lost();
        core.logged.note_checkpoint();
        Ok(core)
    }

    /// Has what is applied from here on told to `meter`.
    pub fn set_meter(&mut self, meter: Box<dyn Meter>) {
        self.meter = Some(meter);
    }

    /// The store's reader.
    pub fn reader(&self) -> StoreReader {
        self.logged.store().reader()
    }

    /// The log.
    pub fn wal(&self) -> &Wal {
        self.logged.wal()
    }

    /// Counters of the page file, as of the last step.
    pub fn page_stats(&self) -> StoreStats {
        self.logged.page_stats()
    }

    /// How long checkpoints took; the first bound is 1 ms.
    pub fn checkpoint_us_buckets(&self) -> &DurationBuckets {
        &self.checkpoint_us_buckets
    }

    /// What compactions came to; the first bound is 100 ms.
    pub fn compactions(&self) -> &Compactions {
        &self.compactions
    }

    /// The newest checkpoint: what it holds need not be in the log.
    pub fn checkpoint(&self) -> Durable {
        self.logged.checkpoint()
    }

    /// Asks for a checkpoint, soon. It pauses as usual: who writes goes first.
    pub fn request_checkpoint(&mut self) {
        self.logged.store_mut().hasten_checkpoint();
    }

    /// As if this member had come to other data than the rest.
    #[cfg(feature = "sim")]
    pub fn stray(&mut self) {
        self.digest.stray();
    }

    /// Asks that pages be moved toward the page file's head and its end be cut; [`Core::is_moving`] says when that is over.
    pub fn request_defragment(&mut self) {
        self.logged.store_mut().request_defragment();
    }

    /// Asks that another member lead: `to`, or whichever can at once.
    pub fn hand_over(&mut self, to: Option<u64>) {
        self.driver.hand_over(to);
    }

    /// Whether pages are being moved, or are to be, or the checkpoint that lets the file be cut is not done yet.
    pub fn is_moving(&self) -> bool {
        self.logged.store().is_moving()
    }

    /// raft.
    pub fn driver(&self) -> &Driver {
        &self.driver
    }

    /// The lease clock: the leader's own, or what a follower heard of it last.
    pub fn lease_clock(&self) -> LeaseClock {
        let mut clock = self.logged.lease_clock();
        if let Some((_, clock_ms)) = self.clock_heard
            && !clock.is_running()
        {
            // it stands still, whatever the time
            clock.observe(clock_ms, 0);
        }
        clock
    }

    /// Bytes that must wait before a round is proposed although a write is out.
    pub fn second_write_bytes(&self) -> u64 {
        if self.logged.waits_for_pages() { u64::MAX } else { self.options.second_write_bytes }
    }

    /// Messages from other members that were refused.
    pub fn messages_refused(&self) -> u64 {
        self.refused
    }

    /// Where agreement stands.
    pub fn status(&self) -> Status {
        let standing = self.driver.standing();
        Status {
            term: standing.term,
            leader: standing.leader,
            commit: standing.commit,
            applied: self.driver.view().applied(),
            last: standing.last,
            no_space: self.logged.space() == Space::Reserve,
            leader_changes: self.leader_changes,
            proposals_failed: self.slots.failed() + self.forwards.failed() + self.turned_away,
            proposals_pending: self.proposals_pending(),
            leases_expired: self.leases_expired,
            lacks_entries: self.logged.wal().loss().is_some(),
        }
    }

    /// Whether a linearizable read may look at the published state at once: the only voter, leading, with an entry of
    /// its own term applied and published. Nobody else can have acknowledged anything then, and this member
    /// acknowledges only what is published.
    pub fn reads_at_once(&self) -> bool {
        let standing = self.driver.standing();
        !self.stopped && standing.sole_voter && self.driver.leads_and_applied_own_term()
    }

    /// Takes a completion of the disk.
    pub fn complete(&mut self, completion: Completion, now: Micros) {
        if let Some(stranger) = self.logged.complete(completion, now) {
            tracing::error!(token = stranger.token.0, "a completion belongs to nobody");
        }
    }

    /// Whether requests would be taken up now: nothing is being written, or enough waits (`queued_bytes`) to start a
    /// second write beside the first, or the first has been out for twice its usual time. Until then they gather.
    pub fn takes_requests(&self, queued_bytes: u64, now: Micros) -> bool {
        if self.logged.waits_for_pages() {
            return false;
        }
        self.gathers_until().is_none_or(|until| now >= until)
            || (queued_bytes >= self.options.second_write_bytes && self.logged.writes_out() < 2)
    }

    /// What room the log has, and the page file.
    pub fn spaces(&self) -> (Space, Space) {
        self.logged.spaces()
    }

    /// Until when requests gather if no write completes before; `None` if they do not.
    fn gathers_until(&self) -> Option<Micros> {
        self.logged.gathers_until().filter(|_| self.driver.standing().leads)
    }

    /// Takes a request for the next round. To be called while [`Core::takes_requests`] holds and at most
    /// [`ROUND_BYTES_MAX`] were given to this round.
    pub fn request(&mut self, request: Request) {
        self.requests.push(request);
    }

    /// So many requests are left waiting beside those given to this round: the lease clock does not run away from them.
    pub fn leave_waiting(&mut self, left: usize) {
        self.logged.note_requests(self.requests.len(), left);
    }

    fn proposals_pending(&self) -> u64 {
        let waiting =
            self.requests.len() + self.leaderless.len() + self.returned.len() + self.forwarded.len();
        (self.slots.len() + self.forwards.len() + waiting) as u64
    }

    /// Goes as far as possible without waiting.
    ///
    /// # Errors
    /// What stops this member: then nothing more is acknowledged, and [`Core::stop`] answers all who wait. What this
    /// step answered before stands.
    pub fn step(&mut self, disk: &mut dyn Disk, now: Micros, out: &mut Output) -> Result<Next, Error> {
        let result = self.step_inner(disk, now, out);
        self.stopped |= result.is_err();
        if !self.answers.is_empty() {
            out.posts = self.answers.take();
        }
        result
    }

    fn step_inner(&mut self, disk: &mut dyn Disk, now: Micros, out: &mut Output) -> Result<Next, Error> {
        if self.stopped {
            return Err(Error::Fault(Fault::Stopped));
        }
        if let Some(revision) = self.strayed {
            return Err(Error::Strayed { revision });
        }
        self.logged.step_log(disk, now)?;
        self.take_durable(now, &mut out.messages);
        self.read_for_followers();
        self.tick(now);
        self.campaign_in_turn(now);
        self.note_standing(now);
        out.messages.append(&mut self.letters);
        if !self.propose_round(now, &mut out.messages)? {
            self.driver.tell_commit();
        }
        let readies = self.handle_readies(now, &mut out.messages)?;
        self.note_standing(now);
        self.logged.step_log(disk, now)?;
        self.logged.read_leaves_ahead();
        self.apply(now, out)?;
        self.answer_reads(now, &mut out.messages);
        let compaction = self.compact(now)?;
        let pages = self.step_pages(disk, now)?;
        out.damage.extend(self.logged.store_mut().take_scrub_faults());
        let at_once = readies || !self.to_apply.is_empty() || self.may_handle_ready();
        let at = [self.wake_at(now), pages.at, compaction.at].into_iter().flatten().min();
        Ok(Next { at_once: at_once || compaction.at_once || pages.at_once, at })
    }

    /// Goes on with what compaction has to remove.
    fn compact(&mut self, now: Micros) -> Result<StoreNext, Error> {
        let next = self.logged.compact(self.to_apply.is_empty(), now)?;
        self.compactions.versions = self.logged.store().versions_removed();
        if !self.logged.is_compacting()
            && let Some(begun) = self.compaction_begun.take()
        {
            self.compactions.done(begun, now);
        }
        Ok(next)
    }

    /// Lets the page file do its part, and counts its checkpoints.
    fn step_pages(&mut self, disk: &mut dyn Disk, now: Micros) -> Result<StoreNext, Error> {
        let before = self.logged.page_stats();
        let next = self.logged.step_pages(disk, now)?;
        // followers can be sent what the log has, and what is in memory
        self.driver.log_begins(self.logged.wal().first_index().unwrap_or(u64::MAX));
        let stats = self.logged.page_stats();
        if stats.checkpoints > before.checkpoints {
            let took = stats.checkpoint_us_sum - before.checkpoint_us_sum;
            self.checkpoint_us_buckets[bucket(took, CHECKPOINT_US_FIRST)] += 1;
        }
        Ok(next)
    }

    fn take_durable(&mut self, now: Micros, messages: &mut Vec<Envelope>) {
        // all but the last piece of a large Ready carry no number
        if let Some(ready) = self.logged.take_durable(now).filter(|&number| number > 0) {
            self.driver.persisted(ready, messages);
        }
    }

    /// One that leads alone needs no ticks: it has nobody to tell and nobody to hear.
    fn needs_ticks(&self) -> bool {
        let standing = self.driver.standing();
        !(standing.alone && standing.leads)
    }

    /// How long followers wait for a leader.
    fn election_us(&self) -> Micros {
        self.options.heartbeat_us * u64::from(self.options.driver.election_ticks)
    }

    /// Whether the log's writes have stood still for longer than that: another one has to lead.
    fn stands_still(&self, now: Micros) -> bool {
        self.logged.oldest_write().is_some_and(|begun| now.saturating_sub(begun) > self.election_us())
    }

    fn tick(&mut self, now: Micros) {
        if !self.needs_ticks() || now < self.next_tick {
            return;
        }
        let leads = self.driver.standing().leads;
        if leads && self.stands_still(now) {
            // no heartbeats either: where nobody can take over at once, they elect
            self.driver.hand_over(None);
        } else {
            self.own_change = self.own_change();
            self.driver.tick();
            self.ask_what_is_lost();
            self.forward_again(now);
            if leads {
                self.ask_to_hold(now);
                self.tell_lease_clock(now);
                self.compare_changes();
                self.look_after_those_behind(now);
            }
            self.keep_for_followers(now);
        }
        self.next_tick += self.options.heartbeat_us;
        if self.next_tick <= now {
            // time that this member slept through is not made up for: it would campaign at once
            self.next_tick = now + self.options.heartbeat_us;
        }
    }

    /// Follows changes of leadership: the lease clock runs only here if this member leads and its log takes renewals.
    fn note_standing(&mut self, now: Micros) {
        let standing = self.driver.standing();
        if (standing.leads, standing.term) != (self.was.leads, self.was.term) {
            self.logged.begin_term();
            self.promises.forget();
            if standing.leads {
                self.begin_to_lead(standing, now);
            } else if self.was.leads {
                self.end_leading();
            }
        }
        if standing.leader != 0 && standing.leader != self.leader_known {
            self.leader_known = standing.leader;
            self.leader_changes += 1;
        }
        self.was = standing;
        self.logged.set_leading(standing.leads, now);
        // alone it keeps nothing that a checkpoint holds, else what followers may need who have fallen behind
        self.logged.keep_entries(if standing.alone { 0 } else { self.options.catchup_entries });
    }

    fn may_handle_ready(&self) -> bool {
        self.driver.has_ready()
            && self.to_apply.len() < SLICE_ENTRIES_MAX
            && (self.driver.standing().leads || self.driver.unsynced() < FOLLOWER_UNSYNCED_MAX)
    }

    /// Handles Readies; whether there may be more.
    fn handle_readies(&mut self, now: Micros, messages: &mut Vec<Envelope>) -> Result<bool, Error> {
        for _ in 0..READIES_A_STEP_MAX {
            if !self.may_handle_ready() {
                return Ok(false);
            }
            let Some(work) = self.driver.ready(messages).map_err(bad_append)? else { return Ok(false) };
            self.to_apply.extend(work.committed);
            if let Some(to_persist) = work.to_persist {
                self.append(to_persist, now);
            }
        }
        Ok(true)
    }

    /// Queues a Ready's entries and hard state as one batch, or several if they are many.
    fn append(&mut self, to_persist: ToPersist, now: Micros) {
        let ToPersist { number, hard_state, entries } = to_persist;
        if let (Some(first), Some(last)) = (entries.first(), entries.last()) {
            self.slots.overwrite(first.index, last.term, &mut self.answers);
        }
        let mut batch = NewBatch { hard_state, entries: Vec::with_capacity(entries.len()) };
        let mut bytes = 0;
        for entry in &entries {
            if bytes + entry_bytes(entry) > BATCH_BYTES_MAX && !batch.entries.is_empty() {
                let piece = std::mem::replace(&mut batch, NewBatch { hard_state, entries: Vec::new() });
                self.append_batch(piece, 0, now);
                bytes = 0;
            }
            bytes += entry_bytes(entry);
            batch.entries.push(to_log_entry(entry));
        }
        self.append_batch(batch, number, now);
    }

    /// No batch says that more is committed than the log holds with it.
    fn append_batch(&mut self, mut batch: NewBatch, ready: u64, now: Micros) {
        if let Some(last) = batch.entries.last() {
            batch.hard_state.commit = batch.hard_state.commit.min(last.index);
        }
        self.logged.append(batch, ready, now);
    }

    /// Applies one slice, publishes it and gathers the answers.
    fn apply(&mut self, now: Micros, out: &mut Output) -> Result<(), Error> {
        if let Some(last) = self.to_apply.back() {
            self.logged.read_values_ahead(last.index);
        }
        let (slots, forwards, answers) = (&mut self.slots, &mut self.forwards, &mut self.answers);
        let me = (self.options.driver.member_id, self.options.boot);
        let alone = self.was.alone;
        let (returned, leases_expired) = (&mut self.returned, &mut self.leases_expired);
        let (store, queue) = (self.logged.store_mut(), &mut self.to_apply);
        let mut changes = Vec::new();
        answers.begin_slice();
        let meter = self.meter.as_deref_mut();
        let slice = applier::apply_slice(store, queue, ANSWERED_TOGETHER_MAX, meter, &mut |done| {
            returned.extend(std::iter::from_fn(|| forwards.overtaken(done.term)));
            let of_here = slots.take(done.index, done.term, answers);
            let origin = done.origin.filter(|origin| (origin.member, origin.boot) == me);
            let of_here = of_here.or_else(|| forwards.take(origin?.sequence));
            let applied = match done.gave {
                Gave::Applied(applied) => applied,
                Gave::Members(change, outcome) => {
                    if let Some((asker, _)) = of_here {
                        answers.members(&asker, outcome);
                    }
                    return changes.extend(outcome.is_ok().then_some(change));
                }
                Gave::Auth(outcome) => {
                    let told = outcome.map_or_else(Outcome::Denied, |()| Outcome::Auth { index: done.index });
                    return of_here.into_iter().for_each(|(asker, _)| answers.tell(&asker, told.clone()));
                }
                Gave::Denied(refusal) => {
                    return of_here
                        .into_iter()
                        .for_each(|(asker, _)| answers.tell(&asker, Outcome::Denied(refusal)));
                }
                Gave::Nothing => {
                    // raft admits one change of the members at a time
                    if let Some((asker, _)) = of_here {
                        answers.fail(asker, Busy::TooManyRequests);
                    }
                    return;
                }
            };
            let Some((asker, asked)) = of_here else { return };
            // another member may lead by now, or its clock may have gone on since it applied this
            if !alone && asker.counts_time() && now.saturating_sub(asked) > LAG_MS_MAX * 1_000 {
                return answers.fail(asker, Busy::TooLate);
            }
            if let (Asker::Expiry, Ok(Reply::LeaseExpire(true))) = (&asker, &applied.outcome) {
                *leases_expired += 1;
            }
            answers.applied(asker, applied);
        });
        let Some(slice) = slice.inspect_err(|_| self.answers.take_back(Busy::Stopped))? else {
            return Ok(());
        };
        self.answers.published();
        if let Some(events) = &slice.published.events {
            self.answers.events(events);
            if !alone {
                self.digest.take(events);
            }
        }
        self.say_whether_it_is_the_same();
        if slice.compacted && self.logged.store().is_compacting() {
            self.compaction_begun.get_or_insert(now);
        }
        self.follow_members(&changes, now, out)?;
        self.driver.applied(slice.published.applied);
        Ok(self.logged.published(now)?)
    }

    /// raft and whoever carries messages follow changes of the members. One that was removed stops.
    fn follow_members(
        &mut self,
        changes: &[MemberChange],
        now: Micros,
        out: &mut Output,
    ) -> Result<(), Error> {
        for change in changes {
            // whoever goes is told that this is committed, while raft still knows it
            self.driver.tell_commit();
            self.driver.change_members(change)?;
            out.members_changed = true;
            if matches!(change, MemberChange::Add(_) | MemberChange::Await(_)) {
                self.keep_more(now);
            }
            let me = self.options.driver.member_id;
            let went = match change {
                MemberChange::Remove { id } => *id == me,
                MemberChange::Settle => self.reader().members().iter().all(|member| member.id != me),
                _ => false,
            };
            if went {
                return Err(Error::Removed);
            }
        }
        if !changes.is_empty() {
            self.keep_for_followers(now);
        }
        Ok(())
    }

    fn wake_at(&self, now: Micros) -> Option<Micros> {
        let tick = self.needs_ticks().then_some(self.next_tick);
        let expiry = self.logged.next_expiry(self.may_expire(), now);
        // without a leader there is nobody to ask
        let asks = self.driver.standing().leader != 0;
        let reads = self.reads.wake_at(self.ask_again_us()).filter(|_| asks);
        [self.logged.log_wakeup(now), tick, expiry, reads, self.campaign_at].into_iter().flatten().min()
    }

    /// Ends this member's service: everybody who waits is answered, nothing is acknowledged any more.
    pub fn stop(&mut self, out: &mut Output) {
        self.stopped = true;
        // after a panic in the middle of a slice
        self.answers.take_back(Busy::Stopped);
        self.slots.fail_all(Busy::Stopped, &mut self.answers);
        self.forwards.fail_all(Busy::Stopped, &mut self.answers);
        for errand in std::mem::take(&mut self.returned) {
            self.answers.fail(errand.asker, Busy::Stopped);
        }
        let waiting = std::mem::take(&mut self.leaderless).into_iter().map(|(_, request)| request);
        let waiting = waiting.chain(std::mem::take(&mut self.requests)).map(|request| request.reply_to());
        for to in self.reads.take_all().into_iter().chain(waiting) {
            self.answers.answer(to, Outcome::Failed(Busy::Stopped));
        }
        if !self.answers.is_empty() {
            out.posts = self.answers.take();
        }
    }

    /// Term, vote and commit as they stand, for the final batch of a clean stop.
    fn final_hard_state(&self) -> HardState {
        let view = self.driver.view();
        let hard_state = self.driver.hard_state();
        HardState { commit: hard_state.commit.min(view.last()), ..hard_state }
    }

    /// Begins a clean stop of the log: what raft knows committed is written, then the final mark. Go on with
    /// [`Core::step_close`] until it says that it is done.
    pub fn close(&mut self) {
        debug_assert!(self.stopped, "stop comes before close");
        let hard_state = self.final_hard_state();
        self.logged.close(Some(NewBatch { hard_state, entries: Vec::new() }));
    }

    /// Goes on with the clean stop; whether it is done.
    ///
    /// # Errors
    /// The fault that stopped the log.
    pub fn step_close(&mut self, disk: &mut dyn Disk, now: Micros) -> Result<bool, Error> {
        Ok(self.logged.step_close(disk, now)?)
    }
}

fn bad_append(bad: BadAppend) -> Error {
    Error::Unusable(match bad {
        BadAppend::Gap { first, last } => {
            format!("entries {first} to {last} are missing between log and Ready")
        }
        BadAppend::Applied { index, applied } => {
            format!("entry {index} would replace one that is applied (up to {applied})")
        }
    })
}
