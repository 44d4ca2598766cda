//! The driver: owns raft-rs's `RawNode`. Ticks, steps messages, proposes; no I/O, no clock, no randomness of its own.
//!
//! Rules it keeps, because raft-rs 0.7 does not:
//! - Whatever would make raft-rs abort is refused before it gets there ([`Driver::step`]).
//! - The election timeout is a hash of (seed, member, term, campaigns so far), set before every tick; raft-rs's own
//!   random draw never decides anything.
//! - A sole voter campaigns at once and never while its own log is not yet durable (raft-rs asserts that).
//! - A leader whose disk stands still hands over ([`Driver::hand_over`]) and falls silent.
//! - A late rejection of entries that a follower has acknowledged since is dropped: raft-rs would send on from before them.
//! - One whose log has lost entries helps nobody to lead who lacks them, too ([`crate::debt`]).
//! - Commit indexes travel with the next append; alone only when nothing else is to be sent
//!   ([`Driver::tell_commit`]).
//!
//! What comes out of raft-rs (entries to write, messages to hold or send, entries to apply) is [`crate::ready`]'s.

use crate::conf_change;
use crate::debt::{Agreed, Debt, End, Has, Rest};
use crate::error::Error;
use crate::logging;
use crate::ready::Outbox;
use crate::storage::{LogView, entry_bytes};
use crate::transport::Refused;
use coffer_engine::command::MemberChange;
use coffer_engine::wal::{HardState, Loss};
use raft::eraftpb::{Entry, Message, MessageType};
use raft::{Progress, ProgressState, RawNode, StateRole, Storage};

/// Entries of one append message, in bytes: an entry larger than this goes alone. Times [`APPENDS_IN_FLIGHT_MAX`]
/// this is the window of one follower, 16 MiB.
pub const APPEND_BYTES: u64 = 256 << 10;
/// Appends that may be out to one follower unanswered.
pub const APPENDS_IN_FLIGHT_MAX: usize = 64;
/// Committed entries that raft-rs hands over at once, in bytes; bounds what waits to be applied.
pub const COMMITTED_BYTES_MAX: u64 = 1 << 20;

/// Ticks after a start in which a leader is to be heard of, if the first election is early.
const FIRST_ELECTION_TICKS: u32 = 2;

/// Entries that a learner may still have to apply when it is promoted: what that takes, others may wait.
const UNAPPLIED_ENTRIES_MAX: u64 = 5_000;

/// What a driver needs to know.
#[derive(Clone, Debug)]
pub struct DriverOptions {
    /// This member.
    pub member_id: u64,
    /// Its cluster, written into every message.
    pub cluster_id: u64,
    /// Ticks of an election timeout; the one used lies between this and twice this.
    pub election_ticks: u32,
    /// Seed of the election timeouts.
    pub seed: u64,
    /// Weight of `(applied, last]` in bytes above which appends from a leader are not taken.
    pub log_bytes_max: u64,
    /// Whether others are asked if they would vote for this member before it campaigns.
    pub pre_vote: bool,
    /// Whether the first election is not waited for as long as the others.
    pub first_election_early: bool,
    /// Whether members promise their leader to elect nobody else for an election timeout, and keep that.
    pub lease_reads: bool,
}

/// raft-rs and what its rules ask for; see the head of this file.
pub struct Driver {
    pub(crate) raw: RawNode<LogView>,
    pub(crate) options: DriverOptions,
    /// Term, vote and commit as of the last `Ready`.
    pub(crate) hard_state: HardState,
    pub(crate) outbox: Outbox,
    /// Campaigns of this process, so that two in the same term do not wait alike.
    campaigns: u64,
    /// The commit index that followers were last told.
    commit_sent: u64,
    /// The last index as of the tick before.
    last_at_tick: u64,
    /// Ticks since the start, as far as they matter.
    ticks: u32,
    /// The last term in which this member, leading, has told another one to take over.
    handed_over_in: u64,
    /// The last term that this member may have been in before it started.
    earlier_term: u64,
    debt: Option<Debt>,
    /// Of a log that had lost entries at the start.
    agreed: Option<Agreed>,
    rest: Rest,
}

/// Where raft stands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    /// Term.
    pub term: u64,
    /// The leader, 0 if none is known.
    pub leader: u64,
    /// Whether this member is it.
    pub leads: bool,
    /// Whether this member is the only voter.
    pub sole_voter: bool,
    /// Whether there is no other member at all: nobody to tell and nobody to hear.
    pub alone: bool,
    /// Commit index.
    pub commit: u64,
    /// Last index.
    pub last: u64,
}

impl Driver {
    /// Starts raft over a view whose entries are durable and whose known committed ones are applied
    /// ([`crate::recovery`] sees to both).
    ///
    /// # Errors
    /// [`Error::Unusable`] if raft-rs refuses the configuration.
    pub fn new(view: LogView, options: DriverOptions) -> Result<Driver, Error> {
        let state = view.initial_state().map_err(unusable)?;
        let hard_state = HardState {
            term: state.hard_state.term,
            vote: state.hard_state.vote,
            commit: state.hard_state.commit,
        };
        let config = raft::Config {
            id: options.member_id,
            election_tick: options.election_ticks as usize,
            heartbeat_tick: 1,
            applied: view.applied(),
            max_size_per_msg: APPEND_BYTES,
            max_inflight_msgs: APPENDS_IN_FLIGHT_MAX,
            check_quorum: true,
            pre_vote: options.pre_vote,
            skip_bcast_commit: true,
            batch_append: true,
            max_committed_size_per_ready: COMMITTED_BYTES_MAX,
            ..raft::Config::default()
        };
        let raw = RawNode::new(&config, view, &logging::raft_logger()).map_err(unusable)?;
        let mut driver = Driver {
            raw,
            options,
            hard_state,
            outbox: Outbox::default(),
            campaigns: 0,
            commit_sent: 0,
            last_at_tick: 0,
            ticks: 0,
            handed_over_in: 0,
            earlier_term: hard_state.term,
            debt: None,
            agreed: None,
            rest: Rest::default(),
        };
        if driver.standing().sole_voter {
            driver.campaign();
        } else if driver.options.first_election_early
            && driver.options.pre_vote
            && !driver.options.lease_reads
        {
            // a leader that is there is heard of by then; if not, those who have heard of it refuse
            let heard_by = FIRST_ELECTION_TICKS.min(driver.options.election_ticks) as usize;
            driver.raw.raft.election_elapsed = driver.options.election_ticks as usize - heard_by;
        }
        Ok(driver)
    }

    /// The log has lost entries that this member may have acknowledged, and has `rest` behind them. To be told before anything else.
    pub fn owe(&mut self, loss: Loss, rest: impl Iterator<Item = Entry>) {
        self.rest = Rest::new(rest);
        (self.debt, self.agreed) = (Some(Debt::of(loss)), Some(Agreed::default()));
        self.settle_debt();
    }

    /// Whether it lacks some of them still.
    pub fn owes(&self) -> bool {
        self.debt.is_some()
    }

    /// Whether this member knows its term and vote; as long as it does not, it says nothing about them.
    pub fn knows_vote(&self) -> bool {
        self.debt.as_ref().is_none_or(Debt::knows_vote)
    }

    /// Whether this member may have led in that term before it started: what it took then it does not know.
    pub fn may_have_led(&self, term: u64) -> bool {
        !self.knows_vote() || term <= self.earlier_term
    }

    /// Whether all is on its disk again that was lost; then that is forgotten.
    pub fn pay_debt(&mut self) -> bool {
        let log = &self.raw.raft.raft_log;
        let end = (log.term(log.persisted).unwrap_or(0), log.persisted);
        let is_paid = self.debt.take_if(|debt| debt.is_paid(end)).is_some();
        if is_paid {
            self.rest = Rest::default();
        }
        is_paid
    }

    /// Whether entries are taken from others without a leader.
    pub fn takes_gifts(&self) -> bool {
        self.debt.as_ref().is_some_and(Debt::knows_vote) && self.raw.raft.leader_id == raft::INVALID_ID
    }

    /// What follows on a log that ends at `end`, and has all of the leader's up to `sure`: an append that is none.
    pub fn gift(&self, end: End, sure: u64) -> Option<Message> {
        let log = &self.raw.raft.raft_log;
        let behind = |(term, index): End| {
            let context = raft::GetEntriesContext::empty(false);
            let entries =
                log.entries(index + 1, APPEND_BYTES, context).ok().filter(|entries| !entries.is_empty());
            entries.map(|entries| (term, index, entries))
        };
        let known = log.match_term(end.1, end.0).then(|| behind(end)).flatten();
        let rest =
            || Some((end.0, end.1, self.rest.after(end, APPEND_BYTES))).filter(|(.., rest)| !rest.is_empty());
        // what the other one has behind that is older
        let other = || behind((log.term(sure).ok()?, sure)).filter(|_| self.end() > end);
        let (log_term, index, entries) = known.or_else(rest).or_else(other)?;
        let term = self.raw.raft.term;
        Some(Message {
            msg_type: MessageType::MsgAppend,
            term,
            log_term,
            index,
            entries: entries.into(),
            ..Message::default()
        })
    }

    /// Takes such entries, if they make this log longer; whether they did.
    pub fn take_gift(&mut self, gift: &Message) -> bool {
        let (end, takes) = (self.end(), self.takes_gifts());
        let raft = &mut self.raw.raft;
        let (term, log) = (raft.term, &mut raft.raft_log);
        let last = gift.entries.last().map_or((0, 0), |last| (last.term, last.index));
        if !takes || last <= end || last.0 > term {
            return false;
        }
        let conflict = log.find_conflict(&gift.entries);
        let committed = log.committed;
        (conflict == 0 || conflict > committed)
            && log.maybe_append(gift.index, gift.log_term, committed, &gift.entries).is_some()
    }

    /// The same, of what this member has left itself.
    pub fn take_own_rest(&mut self) -> bool {
        let (log_term, index) = self.end();
        let entries = self.rest.after((log_term, index), APPEND_BYTES);
        self.take_gift(&Message { log_term, index, entries: entries.into(), ..Message::default() })
    }

    /// The end of this member's log.
    pub fn end(&self) -> End {
        let log = &self.raw.raft.raft_log;
        (log.last_term(), log.last_index())
    }

    /// Another member has lost what came after entry `sure`, or some of it: nothing behind that counts as acknowledged by it. Gives
    /// what this one has, if it knows.
    pub fn lacks(&mut self, member: u64, sure: u64) -> Option<Has> {
        let raft = &mut self.raw.raft;
        if raft.state == StateRole::Leader
            && let Some(progress) = raft.mut_prs().get_mut(member).filter(|progress| progress.matched > sure)
        {
            progress.matched = sure;
            progress.become_probe();
        }
        let (term, end) = (self.raw.raft.term, self.end());
        match &self.debt {
            Some(debt) => debt.has(term, end),
            None => Some(Has { term, end, is_whole: true }),
        }
    }

    /// Another member has told what it has.
    pub fn hear_what_another_has(&mut self, member: u64, has: Has) {
        if let Some(debt) = &mut self.debt {
            debt.hear(member, has);
            self.settle_debt();
        }
    }

    fn settle_debt(&mut self) {
        let me = self.options.member_id;
        let others: Vec<u64> = self.voters().into_iter().filter(|&voter| voter != me).collect();
        let Some(term) = self.debt.as_mut().and_then(|debt| debt.settle(&others)) else { return };
        let raft = &mut self.raw.raft;
        if term > raft.term {
            raft.become_follower(term, raft::INVALID_ID);
        }
        if raft.vote == raft::INVALID_ID {
            // it may have voted in this term: nobody else gets it
            raft.vote = me;
        }
        self.earlier_term = raft.term;
    }

    /// Where raft stands.
    pub fn standing(&self) -> Standing {
        let raft = &self.raw.raft;
        let sole_voter = raft.prs().is_singleton() && raft.promotable();
        Standing {
            term: raft.term,
            leader: raft.leader_id,
            leads: raft.state == StateRole::Leader,
            sole_voter,
            alone: sole_voter && raft.prs().iter().len() == 1,
            commit: raft.raft_log.committed,
            last: raft.raft_log.last_index(),
        }
    }

    /// The view of the log.
    pub fn view(&self) -> &LogView {
        self.raw.store()
    }

    /// Term, vote and commit as of the last `Ready`: what belongs into the next batch.
    pub fn hard_state(&self) -> HardState {
        self.hard_state
    }

    /// Weight of all that is in the log and not applied, in bytes.
    pub fn unapplied_bytes(&self) -> u64 {
        let unstable = &self.raw.raft.raft_log.unstable;
        self.view().unapplied_bytes() + unstable.entries.iter().map(entry_bytes).sum::<u64>()
    }

    /// Whether this member leads and has applied an entry of its own term: only then does it know all that was
    /// acknowledged before.
    pub fn leads_and_applied_own_term(&self) -> bool {
        let raft = &self.raw.raft;
        raft.state == StateRole::Leader && self.view().term_at(self.view().applied()) == Some(raft.term)
    }

    /// The commit index of a leader that knows all that is committed, for it has committed an entry of its own term.
    pub fn read_index(&self) -> Option<u64> {
        let raft = &self.raw.raft;
        let knows = raft.state == StateRole::Leader && raft.commit_to_current_term();
        knows.then_some(raft.raft_log.committed)
    }

    /// Who votes; twice whoever votes in both halves of a change.
    pub fn voters(&self) -> Vec<u64> {
        let conf = self.raw.raft.prs().conf().to_conf_state();
        conf.voters.into_iter().chain(conf.voters_outgoing).collect()
    }

    /// All other members, learners too.
    pub fn others(&self) -> Vec<u64> {
        let me = self.options.member_id;
        let mut others: Vec<u64> =
            self.raw.raft.prs().iter().map(|(&id, _)| id).filter(|&id| id != me).collect();
        others.sort_unstable();
        others
    }

    /// Whether those that `agree` are a quorum, in both halves of a change.
    pub fn is_quorum(&self, agree: &dyn Fn(u64) -> bool) -> bool {
        let conf = self.raw.raft.prs().conf().to_conf_state();
        let more_than_half =
            |voters: &[u64]| voters.iter().filter(|&&id| agree(id)).count() * 2 > voters.len();
        more_than_half(&conf.voters)
            && (conf.voters_outgoing.is_empty() || more_than_half(&conf.voters_outgoing))
    }

    /// Whether raft would take entries: this member leads and hands over to nobody.
    pub fn takes_entries(&self) -> bool {
        let raft = &self.raw.raft;
        raft.state == StateRole::Leader && raft.lead_transferee.is_none()
    }

    /// Gives the leadership to `to`, or to the voter that has most of the log, unless that has begun. Nothing is proposed
    /// meanwhile; after an election timeout without success it is over.
    pub fn hand_over(&mut self, to: Option<u64>) {
        if !self.takes_entries() {
            return;
        }
        // not to one that is about to go
        let voters = self.raw.raft.prs().conf().to_conf_state().voters;
        let raft = &self.raw.raft;
        let others = raft.prs().iter().filter(|(id, progress)| {
            let able = progress.recent_active && voters.contains(id) && **id != self.options.member_id;
            able && to.is_none_or(|to| to == **id)
        });
        // one whose process is gone is being probed, and may have been active a moment ago
        let ahead = |progress: &Progress| (progress.state == ProgressState::Replicate, progress.matched);
        if let Some((&next, _)) = others.max_by_key(|(id, progress)| (ahead(progress), **id)) {
            self.handed_over_in = self.raw.raft.term;
            self.raw.transfer_leader(next);
        }
    }

    /// Whether raft would take a change of who votes: none is under way.
    pub fn takes_changes(&self) -> bool {
        !self.raw.raft.has_pending_conf() && self.read_index().is_some()
    }

    /// Whether a learner has nine tenths of the log, and has applied nearly all of it: everybody may have to wait for its vote. One that is
    /// none is not held up here.
    pub fn has_caught_up(&self, learner: u64) -> bool {
        let raft = &self.raw.raft;
        let last = raft.raft_log.last_index();
        let has_caught_up = |progress: &Progress| {
            progress.matched >= last.saturating_mul(9) / 10
                && progress.committed_index + UNAPPLIED_ENTRIES_MAX >= last
        };
        // of itself raft-rs notes neither
        learner == self.options.member_id || raft.prs().get(learner).is_none_or(has_caught_up)
    }

    /// While members are being exchanged: whether this one stays.
    pub fn stays(&self) -> Option<bool> {
        let conf = self.raw.raft.prs().conf().to_conf_state();
        (!conf.voters_outgoing.is_empty()).then(|| conf.voters.contains(&self.options.member_id))
    }

    /// Whether there are members that do not vote.
    pub fn has_learners(&self) -> bool {
        !self.raw.raft.prs().conf().to_conf_state().learners.is_empty()
    }

    /// The next learner that has applied all that this leader had a tick ago, and that `wanted` names.
    pub fn learner_at_par(&self, wanted: impl Fn(u64) -> bool) -> Option<u64> {
        let par = |progress: &Progress| {
            // what it lacks of applying it would soon refuse to take in, and all would wait for its vote
            let at_par = progress.matched.min(progress.committed_index) >= self.last_at_tick;
            at_par && progress.state == ProgressState::Replicate && progress.recent_active
        };
        let prs = self.raw.raft.prs();
        let learners = prs.conf().to_conf_state().learners;
        learners.into_iter().find(|&id| wanted(id) && prs.get(id).is_some_and(par))
    }

    /// A change of the members was applied: raft follows.
    ///
    /// # Errors
    /// raft-rs does not know the members that the store knows.
    pub fn change_members(&mut self, change: &MemberChange) -> Result<(), Error> {
        let Some(change) = conf_change::to_raft(change) else { return Ok(()) };
        self.raw.apply_conf_change(&change).map(drop).map_err(unusable)
    }

    /// Keeps so much of what is applied for followers.
    pub fn set_keep_bytes(&mut self, bytes: u64) {
        self.raw.mut_store().set_keep_bytes(bytes);
    }

    /// An entry that a follower lacks and that is only in the log on disk, and the first one that is in memory.
    pub fn take_wanted(&mut self) -> Option<(u64, u64)> {
        let until = self.view().base() + 1;
        std::iter::from_fn(|| self.view().take_wanted()).find(|&from| from < until).map(|from| (from, until))
    }

    /// Takes entries that were read from the log, and sends them to followers who lack them; whether they fit this view. What comes
    /// after them is wanted then, before these have been answered.
    pub fn take_read(&mut self, entries: Vec<Entry>) -> bool {
        let ours = self.raw.mut_store().take_read(entries);
        if !ours || self.raw.raft.state != StateRole::Leader {
            return ours;
        }
        let base = self.view().base();
        for id in self.others() {
            let next = |driver: &Driver| {
                let progress = driver.raw.raft.prs().get(id).filter(|progress| !progress.is_paused());
                progress.map(|progress| progress.next_idx).filter(|&next| next <= base)
            };
            let mut sent = None;
            // one that is being probed is sent one append, and has to answer
            while let Some(index) = next(self).filter(|&index| Some(index) != sent) {
                self.raw.raft.send_append(id);
                sent = Some(index);
            }
        }
        true
    }

    /// Forgets what was read from the log if all others have been sent what is not in memory.
    pub fn forget_read(&mut self) {
        let (me, base) = (self.options.member_id, self.view().base());
        let lacks = |(id, progress): (&u64, &Progress)| *id != me && progress.next_idx <= base;
        if self.raw.raft.state != StateRole::Leader || !self.raw.raft.prs().iter().any(lacks) {
            self.raw.mut_store().forget_read();
        }
    }

    /// The log begins with entry `first`.
    pub fn log_begins(&mut self, first: u64) {
        self.raw.mut_store().set_floor(first.saturating_sub(1));
    }

    /// Entries before those in memory cannot be read from the log: whoever lacks them needs an image.
    pub fn log_unreadable(&mut self) {
        let base = self.view().base();
        self.raw.mut_store().set_floor(base);
    }

    /// The last entry that all others have who are known to have one from `least` on.
    pub fn others_have(&self, least: u64) -> u64 {
        let me = self.options.member_id;
        let others = self.raw.raft.prs().iter().filter(|(id, _)| **id != me);
        let matched = others.map(|(_, progress)| progress.matched).filter(|&matched| matched >= least);
        matched.min().unwrap_or(u64::MAX)
    }

    /// Another member's process is gone: it is sent one append at a time until it answers. If it led, this member knows no
    /// leader any more, and votes without waiting for the end of its lease; whether that is so.
    pub fn unreachable(&mut self, member: u64) -> bool {
        self.raw.report_unreachable(member);
        let led = self.raw.raft.leader_id == member && !self.options.lease_reads;
        if led {
            self.raw.raft.leader_id = raft::INVALID_ID;
        }
        led
    }

    /// Wants to lead now, if no leader was heard of: others are asked first whether they would vote for it.
    pub fn campaign_without_leader(&mut self) {
        if self.raw.raft.leader_id == raft::INVALID_ID && self.raw.raft.promotable() {
            self.campaign();
        }
    }

    /// How long this member waits before it campaigns when its leader is gone, in steps: not as long as the others.
    pub fn turn(&self) -> u64 {
        let mut voters = self.voters();
        voters.sort_unstable();
        let place = voters.iter().position(|&id| id == self.options.member_id).unwrap_or(0) as u64;
        (place + self.raw.raft.term) % (voters.len() as u64).max(1)
    }

    fn campaign(&mut self) {
        if self.debt.is_some() {
            return;
        }
        self.campaigns += 1;
        // refused only if this member may not lead, and then nothing follows
        let _ = self.raw.campaign();
    }

    /// Lets one heartbeat interval pass.
    pub fn tick(&mut self) {
        let standing = self.standing();
        self.last_at_tick = standing.last;
        self.ticks = self.ticks.saturating_add(1);
        if self.debt.is_some() {
            // a leader that is heard of no more must not keep it from voting
            self.raw.raft.election_elapsed += 1;
            return;
        }
        if standing.sole_voter && !standing.leads {
            // raft-rs asserts that a sole voter's log is durable when it wins
            if self.raw.raft.raft_log.persisted == standing.last {
                self.campaign();
            }
            return;
        }
        let ticks = election_timeout(&self.options, standing.term, self.campaigns);
        self.raw.raft.set_randomized_election_timeout(ticks);
        if self.raw.tick() && !standing.leads {
            self.campaigns += 1;
        }
    }

    /// Takes a message from another member.
    ///
    /// # Errors
    /// Why it was dropped: it would have made raft-rs abort or contradicts what is committed here.
    pub fn step(&mut self, mut message: Message) -> Result<(), Refused> {
        if let Some(agreed) = &self.agreed
            && message.get_msg_type() == MessageType::MsgHeartbeat
        {
            message.commit = agreed.committed(&message, self.raw.raft.raft_log.committed);
        }
        self.check(&message)?;
        let is_let_in = self.debt.as_ref().is_none_or(|debt| debt.lets_in(&message));
        if !is_let_in || self.is_late_rejection(&message) || self.may_have_promised(&message) {
            return Ok(());
        }
        let log = &self.raw.raft.raft_log;
        if let Some(agreed) = &mut self.agreed
            && message.get_msg_type() == MessageType::MsgAppend
            // of one that begins before the commit index raft-rs takes nothing
            && message.index >= log.committed
            && log.match_term(message.index, message.log_term)
        {
            agreed.take(&message);
        }
        // what raft-rs refuses from here on (a response from one that was removed) needs no answer
        let _ = self.raw.step(message);
        Ok(())
    }

    /// Elects nobody but this leader for an election timeout.
    pub fn hold(&mut self) {
        self.raw.raft.election_elapsed = 0;
    }

    /// Whether a leader may go by what it was promised: who was told to take over is elected all the same.
    pub fn may_be_held(&self) -> bool {
        self.options.lease_reads && self.handed_over_in != self.raw.raft.term
    }

    /// Whether somebody wants a vote that this member may have promised not to give before it was started again.
    fn may_have_promised(&self, message: &Message) -> bool {
        let wants =
            matches!(message.get_msg_type(), MessageType::MsgRequestVote | MessageType::MsgRequestPreVote);
        wants && self.options.lease_reads && self.ticks <= self.options.election_ticks
    }

    /// Whether a follower rejects what it has acknowledged since.
    fn is_late_rejection(&self, message: &Message) -> bool {
        let raft = &self.raw.raft;
        message.get_msg_type() == MessageType::MsgAppendResponse
            && message.reject
            && message.term == raft.term
            && raft.prs().get(message.from).is_some_and(|progress| {
                message.index <= progress.matched || message.reject_hint < progress.matched
            })
    }

    fn check(&self, message: &Message) -> Result<(), Refused> {
        let raft = &self.raw.raft;
        // one that this member does not know yet may lead or vote already: only its answers are nothing to it
        let answers = matches!(
            message.get_msg_type(),
            MessageType::MsgAppendResponse
                | MessageType::MsgHeartbeatResponse
                | MessageType::MsgRequestVoteResponse
                | MessageType::MsgRequestPreVoteResponse
        );
        if answers && raft.prs().get(message.from).is_none() {
            return Err(Refused::Address);
        }
        if message.term < raft.term {
            return Ok(()); // raft-rs looks at nothing but the term
        }
        let last = raft.raft_log.last_index();
        match message.get_msg_type() {
            // an append below the commit index is answered without a look at its entries; one behind an entry that
            // is not here is rejected; so its entries never reach committed ones
            MessageType::MsgAppend => {
                let full = self.unapplied_bytes() > self.options.log_bytes_max;
                if full && !message.entries.is_empty() { Err(Refused::Full) } else { Ok(()) }
            }
            MessageType::MsgHeartbeat if message.commit > last => Err(Refused::BeyondLog),
            // one that led and came back without entries it had not synced may hear of them late: it leads no more
            MessageType::MsgAppendResponse
                if raft.state == StateRole::Leader && message.term == raft.term =>
            {
                let beyond = !message.reject && message.index > last;
                if beyond { Err(Refused::BeyondLog) } else { Ok(()) }
            }
            _ => Ok(()),
        }
    }

    /// Proposes entries, all in one step. Gives the first one's index and their term.
    ///
    /// # Errors
    /// `None` if raft takes none of them (no leader, or it is handing over); nothing was proposed then.
    pub fn propose(&mut self, entries: Vec<Entry>) -> Option<(u64, u64)> {
        let standing = self.standing();
        if !standing.leads || entries.is_empty() {
            return None;
        }
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgPropose);
        message.from = self.options.member_id;
        message.set_entries(entries.into());
        self.raw.raft.step(message).ok()?;
        self.commit_sent = self.raw.raft.raft_log.committed;
        Some((standing.last + 1, standing.term))
    }

    /// Tells followers a new commit index if no append has carried it.
    pub fn tell_commit(&mut self) {
        let standing = self.standing();
        if standing.leads && !standing.alone && standing.commit > self.commit_sent {
            self.raw.raft.bcast_append();
            self.commit_sent = standing.commit;
        }
    }

    /// Tells raft and the view how far entries are applied.
    pub fn applied(&mut self, index: u64) {
        self.raw.advance_apply_to(index);
        self.raw.mut_store().set_applied(index);
    }
}

fn unusable(error: raft::Error) -> Error {
    Error::Unusable(format!("raft does not start: {error}"))
}

/// Ticks before this member campaigns, from `election_ticks` to just below twice that.
fn election_timeout(options: &DriverOptions, term: u64, campaigns: u64) -> usize {
    let mut hash = options.seed;
    for word in [options.member_id, term, campaigns] {
        hash = mix(hash ^ word);
    }
    let spread = u64::from(options.election_ticks).max(1);
    (spread + hash % spread) as usize
}

/// One step of splitmix64's output function: every bit of the result depends on every bit of `word`.
pub(crate) fn mix(word: u64) -> u64 {
    let word = word.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}
