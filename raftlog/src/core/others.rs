//! What members want of one another beside raft's messages: commands proposed for one that does not lead, the index of a
//! linearizable read, the lease clock.

use super::{Core, LOG_BYTES_MAX};
use crate::digest::Votes;
use crate::driver::{APPEND_BYTES, Standing};
use crate::forwards::Errand;
use crate::frames::{self, COMMANDS_A_FORWARD_MAX, Frame};
use crate::proposal::{Busy, Outcome, Proposal};
use crate::reads::Word;
use crate::slots::Asker;
use crate::storage::from_log_entry;
use crate::transport::{self, Envelope, KIND_GIFT, Refused};
use bytes::Bytes;
use coffer_engine::Micros;
use coffer_engine::command::{MemberChange, Origin};
use raft::eraftpb::{Message, MessageType};

/// For so long the log is kept for members of whom nothing is known yet, or who take an image: they find what comes after it.
const KEEP_MORE_US: Micros = 600_000_000;

/// Between the offers of two members to lead in place of one that has gone: longer than an election among healthy ones takes.
const CAMPAIGN_STEP_US: Micros = 20_000;

/// Commands on their way to the leader.
#[derive(Debug, Default)]
pub(super) struct Parcel {
    errands: Vec<Errand>,
    bytes: u64,
}

impl Core {
    /// Takes a message from another member.
    ///
    /// # Errors
    /// Why it was dropped.
    pub fn receive(&mut self, bytes: Bytes) -> Result<(), Refused> {
        let driver = &self.options.driver;
        let taken = frames::decode(driver.cluster_id, driver.member_id, bytes)
            .and_then(|(from, frame)| self.take_frame(from, frame));
        if let Err(why) = taken {
            self.refused += 1;
            tracing::debug!(%why, "a message from another member was refused");
        }
        taken
    }

    /// Another member's process is gone. If it led, the others see the same: one after the other offers to lead.
    pub fn unreachable(&mut self, member: u64, now: Micros) {
        if self.driver.unreachable(member) {
            self.campaign_at = Some(now + CAMPAIGN_STEP_US * (1 + self.driver.turn()));
        }
    }

    /// Offers to lead if the leader has gone and nobody else does.
    pub(super) fn campaign_in_turn(&mut self, now: Micros) {
        if self.campaign_at.is_some_and(|at| now >= at) {
            self.campaign_at = None;
            self.driver.campaign_without_leader();
        }
    }

    fn take_frame(&mut self, from: u64, frame: Frame) -> Result<(), Refused> {
        let standing = self.driver.standing();
        match frame {
            Frame::Raft(message) => {
                self.check_sizes(&message)?;
                self.driver.step(message)?;
            }
            Frame::Forward { term, boot, first, commands } => {
                let count = commands.len() as u64;
                let turned_away = |why| Frame::TurnedAway { boot, first, count, why };
                // what was taken before this start, or in a term before the last one that this member led in, is not known any more
                let is_forgotten = term < self.led_term || self.driver.may_have_led(term);
                if is_forgotten || !self.repeats.is_new(from, boot, first) {
                    return Ok(());
                }
                if !standing.leads || standing.term != term {
                    self.tell(from, &turned_away(Busy::LeaderChanged));
                } else if self.forwarded_bytes > LOG_BYTES_MAX {
                    self.tell(from, &turned_away(Busy::TooManyRequests));
                } else {
                    self.take_forward(Origin { member: from, boot, sequence: first }, commands);
                }
            }
            Frame::TurnedAway { boot, first, count, why } if boot == self.options.boot => {
                for sequence in first..first.saturating_add(count) {
                    let errand = self.forwards.turned_away(sequence, why, &mut self.answers);
                    self.returned.extend(errand);
                }
            }
            // it may have forgotten another leader
            Frame::Ask { .. } | Frame::Behind { .. } if !self.driver.knows_vote() => {}
            Frame::Ask { boot, round } => {
                let index = self.driver.read_index();
                self.tell(from, &Frame::Told { boot, round, term: standing.term, index });
            }
            Frame::Told { boot, round, term, index } if boot == self.options.boot => {
                self.reads.hear(round, Word { member: from, term, index });
            }
            Frame::LeaseClock { term, clock_ms } if term == standing.term && !standing.leads => {
                self.clock_heard = Some((term, clock_ms));
            }
            Frame::Behind { term, first } if term == standing.term && !standing.leads => {
                self.say_what_is_here(from, term, first);
            }
            Frame::Hold { boot, round, term }
                if (from, term) == (standing.leader, standing.term) && self.options.driver.lease_reads =>
            {
                self.driver.hold();
                self.tell(from, &Frame::Held { boot, round, term });
            }
            Frame::Held { boot, round, term }
                if standing.leads && (boot, term) == (self.options.boot, standing.term) =>
            {
                self.promises.hear(from, round);
            }
            Frame::Lacks { boot, sure, wants } => {
                if let Some(has) = self.driver.lacks(from, sure) {
                    self.tell(from, &Frame::Has { boot, has });
                }
                if let Some(gift) = wants.and_then(|end| self.driver.gift(end, sure)) {
                    self.give(from, gift);
                }
            }
            Frame::Gift(gift) => {
                self.check_sizes(&gift)?;
                if self.driver.take_gift(&gift) {
                    self.say_what_is_lost(&[from]);
                }
            }
            Frame::Has { boot, has } if boot == self.options.boot => {
                self.driver.hear_what_another_has(from, has);
            }
            Frame::Sum { term, span } if (from, term) == (standing.leader, standing.term) => {
                self.to_compare = Some((term, span));
                self.say_whether_it_is_the_same();
            }
            Frame::Compared { term, to, same } if standing.leads && term == standing.term => {
                if self.votes.hear(from, to, same) {
                    self.judge_changes(to);
                }
            }
            Frame::Stray { term, to } if (from, term) == (standing.leader, standing.term) => {
                self.strayed = Some(to);
            }
            // for an earlier run of this member, or of a leader that was
            Frame::TurnedAway { .. }
            | Frame::Sum { .. }
            | Frame::Compared { .. }
            | Frame::Stray { .. }
            | Frame::Has { .. }
            | Frame::Told { .. }
            | Frame::Hold { .. }
            | Frame::Held { .. }
            | Frame::LeaseClock { .. }
            | Frame::Behind { .. } => {}
        }
        Ok(())
    }

    fn check_sizes(&self, message: &Message) -> Result<(), Refused> {
        let entry_bytes_max = self.logged.wal().entry_bytes_max();
        let fits = message.entries.iter().all(|entry| entry.data.len() as u64 <= entry_bytes_max);
        if fits { Ok(()) } else { Err(Refused::Range) }
    }

    fn tell(&mut self, to: u64, frame: &Frame) {
        let driver = &self.options.driver;
        let bytes = frames::encode_short(driver.cluster_id, (driver.member_id, to), frame);
        self.letters.extend(bytes.map(|bytes| Envelope { to, bytes }));
    }

    // --- entries that this member has lost

    /// Asks the others what they have, until this member's log has all again.
    pub(super) fn ask_what_is_lost(&mut self) {
        if !self.driver.owes() {
            return;
        }
        if self.driver.pay_debt() {
            tracing::info!(
                "this member has all again that its log had lost, and may vote and lead as before"
            );
            self.logged.made_good();
            return;
        }
        while self.driver.take_own_rest() {}
        let me = self.options.driver.member_id;
        let others: Vec<u64> = self.driver.voters().into_iter().filter(|&voter| voter != me).collect();
        self.say_what_is_lost(&others);
    }

    fn say_what_is_lost(&mut self, others: &[u64]) {
        let (boot, sure) = (self.options.boot, self.driver.standing().commit);
        let wants = self.driver.takes_gifts().then(|| self.driver.end());
        others.iter().for_each(|&other| self.tell(other, &Frame::Lacks { boot, sure, wants }));
    }

    fn give(&mut self, to: u64, gift: Message) {
        let driver = &self.options.driver;
        let gift = Message { from: driver.member_id, to, ..gift };
        let bytes = transport::encode_as(KIND_GIFT, driver.cluster_id, &gift);
        self.letters.extend(bytes.map(|bytes| Envelope { to, bytes }));
    }

    // --- entries that a leader has no more

    /// All that is applied here is committed, and so in the leader's log, too: raft takes it as acknowledged. Where the leader's
    /// entries begin later, only an image helps.
    fn say_what_is_here(&mut self, leader: u64, term: u64, first: u64) {
        let applied = self.driver.view().applied();
        if applied + 1 < first {
            self.image_wanted = Some(leader);
            return;
        }
        self.image_wanted = None;
        if self.driver.hard_state().term != term || self.driver.unsynced() > 0 {
            return; // nothing is said in a term that is not durable; it will be asked again
        }
        let driver = &self.options.driver;
        let answer = Message {
            msg_type: MessageType::MsgAppendResponse,
            from: driver.member_id,
            to: leader,
            term,
            index: applied,
            commit: applied,
            ..Message::default()
        };
        let bytes = transport::encode(driver.cluster_id, &answer);
        self.letters.extend(bytes.map(|bytes| Envelope { to: leader, bytes }));
    }

    /// The member that told this one of entries that it lacks and that nobody can send: an image of it would help.
    pub fn image_wanted(&self) -> Option<u64> {
        self.image_wanted
    }

    /// Tells followers that seem to lack too much where this leader's entries begin.
    pub(super) fn look_after_those_behind(&mut self, now: Micros) {
        let behind = self.driver.view().take_behind();
        if !behind.is_empty() {
            self.keep_more(now);
        }
        let (term, first) = (self.driver.standing().term, self.driver.view().floor() + 1);
        for member in behind {
            self.tell(member, &Frame::Behind { term, first });
        }
    }

    /// Members may come of whom this one knows nothing, or who have just taken an image: the log is kept for them.
    pub(super) fn keep_more(&mut self, now: Micros) {
        self.keeps_more_until = Some(now + KEEP_MORE_US);
    }

    /// Keeps what others may lack, a little of it in memory, and the log on disk from where the last one of them is; alone nothing.
    pub(super) fn keep_for_followers(&mut self, now: Micros) {
        self.keeps_more_until = self.keeps_more_until.filter(|&until| now < until);
        let standing = self.driver.standing();
        // whoever lacks more than the log has needs an image, and no log before that
        let least = if self.keeps_more_until.is_some() { 0 } else { self.driver.view().floor() };
        let above = if standing.leads && !standing.alone { self.driver.others_have(least) } else { u64::MAX };
        self.logged.keep_above(above, self.options.keep_log_bytes);
        self.driver.set_keep_bytes(if standing.alone { 0 } else { self.options.keep_bytes });
        self.driver.forget_read();
    }

    /// Entries that followers lack and that are in memory no more are read from the log, one stretch after the other.
    pub(super) fn read_for_followers(&mut self) {
        if let Some(read) = self.logged.take_read() {
            let count = read.as_ref().map_or(0, Vec::len);
            let unreadable = match read {
                Ok(entries) => {
                    let fit = self.driver.take_read(entries.into_iter().map(from_log_entry).collect());
                    (!fit).then(|| "its entries are not those that were written".to_owned())
                }
                Err(fault) => Some(fault.to_string()),
            };
            self.entries_read_again += count as u64;
            if let Some(found) = unreadable {
                tracing::error!(
                    found,
                    "an old part of the log cannot be read: a member that lacks it takes an image instead, and a checkpoint is made, \
                     after which nobody needs that part"
                );
                self.driver.log_unreadable();
                self.request_checkpoint();
            }
        }
        if !self.logged.wal().is_reading()
            && let Some((from, until)) = self.driver.take_wanted()
        {
            // where the log has it no more raft is told so when it asks again
            let _ = self.logged.read_again(from, until);
        }
    }

    /// Entries that were read from the log for followers.
    pub fn entries_read_again(&self) -> u64 {
        self.entries_read_again
    }

    // --- whether all come to the same

    /// Has the others compare this leader's changes with theirs.
    pub(super) fn compare_changes(&mut self) {
        let Some(span) = self.digest.next() else { return };
        self.votes.begin(span.to);
        let term = self.driver.standing().term;
        self.driver.others().into_iter().for_each(|other| self.tell(other, &Frame::Sum { term, span }));
    }

    /// Compares as soon as this member has applied as much.
    pub(super) fn say_whether_it_is_the_same(&mut self) {
        let Some((term, span)) = self.to_compare else { return };
        let same = self.digest.agrees(span);
        if same.is_some() || !self.digest.may_agree(span) {
            self.to_compare = None;
        }
        let now = self.driver.standing();
        if let Some(same) = same.filter(|_| now.leader != 0 && now.term == term) {
            self.tell(now.leader, &Frame::Compared { term, to: span.to, same });
        }
    }

    /// Somebody has come to something else: whoever is not as most are stops, and takes their state.
    /// What members hold was compared at revision `to`, beside their changes.
    pub fn judge(&mut self, to: u64, same: &[u64], others: &[u64]) {
        if self.driver.standing().leads {
            self.votes.begin(to);
            let told = same.iter().map(|&id| (id, true)).chain(others.iter().map(|&id| (id, false)));
            for (member, is_same) in told {
                self.votes.hear(member, to, is_same);
            }
            self.judge_changes(to);
        }
    }

    fn judge_changes(&mut self, to: u64) {
        let me = self.options.driver.member_id;
        let Votes { same, others, .. } = &self.votes;
        let others = others.clone();
        if self.driver.is_quorum(&|id| id == me || same.contains(&id)) {
            let term = self.driver.standing().term;
            for stray in others {
                tracing::error!(
                    "member {stray:x} has other data than most, up to revision {to}: it is to stop"
                );
                self.tell(stray, &Frame::Stray { term, to });
            }
        } else if self.driver.is_quorum(&|id| others.contains(&id)) {
            self.strayed = Some(to);
        } else if self.votes.are_undecided(self.driver.others().len()) {
            tracing::error!(
                "others have other data than this member, up to revision {to}, and there is no majority: find out whose are right \
                 (etcdctl endpoint hashkv --cluster), and replace the rest (coffer member replace)"
            );
        }
    }

    // --- commands

    fn take_forward(&mut self, first: Origin, commands: Vec<Proposal>) {
        for (sequence, command) in (first.sequence..).zip(commands) {
            self.forwarded_bytes += command.bytes();
            self.forwarded.push_back((Origin { sequence, ..first }, command));
        }
    }

    /// The next command that another member was asked for.
    pub(super) fn next_forwarded(&mut self) -> Option<(Origin, Proposal)> {
        let (origin, command) = self.forwarded.pop_front()?;
        self.forwarded_bytes -= command.bytes();
        Some((origin, command))
    }

    /// Another member's command is not proposed.
    pub(super) fn turn_forwarded_away(&mut self, origin: Origin, why: Busy) {
        let Origin { member, boot, sequence } = origin;
        self.tell(member, &Frame::TurnedAway { boot, first: sequence, count: 1, why });
    }

    /// Puts a command on its way to the leader.
    pub(super) fn pack(&mut self, parcel: &mut Parcel, command: Proposal, asker: Asker, came: Micros) {
        let entry_bytes_max = self.logged.wal().entry_bytes_max();
        let Some(command) = command.encode().filter(|bytes| bytes.len() as u64 <= entry_bytes_max) else {
            self.turned_away += 1;
            self.answers.fail(asker, Busy::TooManyRequests);
            return;
        };
        Core::put_in(parcel, Errand { command, asker, came });
    }

    /// Puts a command on its way that another leader did not propose.
    pub(super) fn put_in(parcel: &mut Parcel, errand: Errand) {
        parcel.bytes += errand.command.len() as u64;
        parcel.errands.push(errand);
    }

    /// Whether a parcel is to leave before more is put into it.
    pub(super) fn is_full(parcel: &Parcel) -> bool {
        parcel.bytes >= APPEND_BYTES || parcel.errands.len() >= COMMANDS_A_FORWARD_MAX
    }

    /// Sends a parcel to the leader.
    pub(super) fn forward(
        &mut self,
        parcel: &mut Parcel,
        standing: Standing,
        now: Micros,
        out: &mut Vec<Envelope>,
    ) {
        let Parcel { errands, .. } = std::mem::take(parcel);
        if errands.is_empty() {
            return;
        }
        let driver = &self.options.driver;
        let words = [standing.term, self.options.boot, self.forwards.next()];
        let from_to = (driver.member_id, standing.leader);
        let bytes = frames::forward(driver.cluster_id, from_to, words, &errands);
        self.forwards.put(standing.term, errands, now);
        out.push(Envelope { to: standing.leader, bytes });
    }

    /// Sends again what the leader should have answered long ago.
    pub(super) fn forward_again(&mut self, now: Micros) {
        let standing = self.driver.standing();
        if standing.leads || standing.leader == 0 {
            return;
        }
        let (patience_us, driver) = (self.election_us(), &self.options.driver);
        let from_to = (driver.member_id, standing.leader);
        let (boot, letters) = (self.options.boot, &mut self.letters);
        self.forwards.repeat(standing.term, patience_us, now, |first, errands| {
            let bytes = frames::forward(driver.cluster_id, from_to, [standing.term, boot, first], errands);
            letters.push(Envelope { to: standing.leader, bytes });
        });
    }

    // --- leading

    /// This member leads from now on. Its lease clock goes on from the last leader's, if that was heard: no other one has
    /// stamped anything since.
    pub(super) fn begin_to_lead(&mut self, standing: Standing, now: Micros) {
        self.repeats.clear();
        self.led_term = standing.term;
        self.keep_more(now);
        let view = self.driver.view();
        let before = (view.base()..=standing.last.min(view.last())).rev();
        let last_term = before.filter_map(|index| view.term_at(index)).find(|&term| term < standing.term);
        if let Some((term, clock_ms)) = self.clock_heard.take()
            && last_term.is_none_or(|last_term| last_term <= term)
        {
            self.logged.hear_lease_clock(clock_ms, now);
        }
    }

    /// This member leads no more: who counts time from its answers gets none, and others are to ask elsewhere.
    pub(super) fn end_leading(&mut self) {
        self.slots.fail_counting(&mut self.answers);
        while let Some((origin, _)) = self.next_forwarded() {
            self.turn_forwarded_away(origin, Busy::LeaderChanged);
        }
    }

    /// What a leader changes by itself: it ends an exchange of members, and lets those vote who have caught up: awaited ones, and
    /// learners where nobody need promote them.
    pub(super) fn own_change(&mut self) -> Option<MemberChange> {
        if !self.driver.takes_changes() {
            return None;
        }
        match self.driver.stays() {
            Some(true) => return Some(MemberChange::Settle),
            Some(false) => {
                // raft-rs would go on leading without being a member
                self.driver.hand_over(None);
                return None;
            }
            None if !self.driver.has_learners() => return None,
            None => {}
        }
        let members = self.reader().members();
        let learns = |id| members.iter().find(|member| member.id == id).map(|member| member.is_learner);
        let promotes = self.options.auto_promote;
        let id = self.driver.learner_at_par(|id| learns(id).is_some_and(|learns| promotes || !learns))?;
        Some(if learns(id)? { MemberChange::Promote { id } } else { MemberChange::Seat { id } })
    }

    /// Tells the others this leader's lease clock.
    pub(super) fn tell_lease_clock(&mut self, now: Micros) {
        let clock_ms = self.logged.lease_clock().now_ms(now);
        let term = self.driver.standing().term;
        for other in self.driver.others() {
            self.tell(other, &Frame::LeaseClock { term, clock_ms });
        }
    }

    // --- linearizable reads

    /// Asks the others to elect nobody else.
    pub(super) fn ask_to_hold(&mut self, now: Micros) {
        if !self.driver.may_be_held() {
            return;
        }
        let (term, boot) = (self.driver.standing().term, self.options.boot);
        let round = self.promises.ask(now);
        let me = self.options.driver.member_id;
        for voter in self.driver.voters().into_iter().filter(|&voter| voter != me) {
            self.tell(voter, &Frame::Hold { boot, round, term });
        }
    }

    /// Whether nobody else can lead now. Two ticks less than promised, for one may come late and the next one in time; and a tenth
    /// for clocks.
    fn is_held(&self, now: Micros) -> bool {
        let ticks = u64::from(self.options.driver.election_ticks.saturating_sub(2));
        let hold_us = ticks * self.options.heartbeat_us / 10 * 9;
        let me = self.options.driver.member_id;
        self.driver.may_be_held()
            && self.promises.hold(me, hold_us, now, |agree| self.driver.is_quorum(agree))
    }

    /// After so long a question that was not answered is put again.
    pub(super) fn ask_again_us(&self) -> Micros {
        self.options.heartbeat_us / 2
    }

    /// Lets those look whose index is applied, and asks for that of those who wait.
    pub(super) fn answer_reads(&mut self, now: Micros, out: &mut Vec<Envelope>) {
        if self.reads.is_empty() {
            return;
        }
        let applied = self.driver.view().applied();
        let standing = self.driver.standing();
        if standing.sole_voter && standing.leads {
            if self.reads_at_once() {
                for to in self.reads.take_all() {
                    self.answers.answer(to, Outcome::ReadIndex(applied));
                }
            }
            return;
        }
        if let Some(index) = self.driver.read_index().filter(|_| self.is_held(now)) {
            self.reads.tell(index);
        }
        let me = self.options.driver.member_id;
        let own = Word { member: me, term: standing.term, index: self.driver.read_index() };
        if standing.leader != 0
            && let Some(round) = self.reads.ask(own, self.ask_again_us(), now)
        {
            let leader = standing.leader;
            let enough = self.driver.is_quorum(&|id| id == me || id == leader);
            let asked = if enough && leader != me { vec![leader] } else { self.driver.voters() };
            for to in asked.into_iter().filter(|&to| to != me) {
                self.tell(to, &Frame::Ask { boot: self.options.boot, round });
            }
            out.append(&mut self.letters);
        }
        self.reads.settle(|agrees| self.driver.is_quorum(agrees));
        while let Some(askers) = self.reads.take_ready(applied) {
            for to in askers {
                self.answers.answer(to, Outcome::ReadIndex(applied));
            }
        }
    }
}
