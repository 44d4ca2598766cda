//! What must hold at every moment, seen from outside the members.
//!
//! - Terms never fall, across crashes too: a member that sent a message in a term is in that term or a later one for
//!   ever. It gives one vote a term.
//! - One leader a term.
//! - What a member applied it applied for ever: at the same applied index all members have applied the same changes,
//!   in the same order (a hash chained over the events), and now and then the whole stores are compared.
//! - Commit and applied index never fall while a member runs.
//! - No healthy member's message is refused by another, but for answers of one that the other does not know as a member.
//! - Nobody is told of a revision that is not published (`cluster.rs` looks at each answer).

use super::history::{History, chain};
use super::network::Travelling;
use crate::core::Core;
use crate::driver::Standing;
use crate::frames::{self, Frame};
use crate::transport::{Envelope, Refused};
use coffer_engine::error::ReadError;
use coffer_engine::mvcc::KeyRange;
use coffer_engine::watch::EventBatch;
use raft::eraftpb::MessageType;
use std::collections::BTreeMap;

/// Revisions of a member that starts, the newest ones, that are compared with what is known.
const LOOK_BACK: i64 = 1_000;

#[derive(Debug, Default)]
struct Seen {
    term: u64,
    commit: u64,
    applied: u64,
    /// Hash chained over all events applied.
    chain: u64,
    /// The highest term that a message of this member's named, for ever.
    term_sent: u64,
}

/// The checker.
#[derive(Debug)]
pub struct Checker {
    seen: BTreeMap<u64, Seen>,
    leaders: BTreeMap<u64, u64>,
    /// (voter, term) -> candidate.
    votes: BTreeMap<(u64, u64), u64>,
    /// What all members together have done.
    history: History,
    chains: BTreeMap<u64, (u64, u64)>,
    fingerprints: BTreeMap<u64, (u64, u64)>,
    /// One applied index in so many is one at which whole stores are compared.
    compare_one_in: u64,
    compared: u64,
    refused: u64,
    /// Members come and go.
    changes: bool,
}

impl Checker {
    pub(super) fn new(members: u64, compare_one_in: u64) -> Checker {
        Checker {
            seen: (1..=members).map(|id| (id, Seen::default())).collect(),
            leaders: BTreeMap::new(),
            votes: BTreeMap::new(),
            history: History::default(),
            chains: BTreeMap::new(),
            fingerprints: BTreeMap::new(),
            compare_one_in,
            compared: 0,
            refused: 0,
            changes: false,
        }
    }

    /// Applied indexes at which two members were compared.
    pub fn compared(&self) -> u64 {
        self.compared
    }

    /// Terms that had a leader.
    pub fn leaders(&self) -> usize {
        self.leaders.len()
    }

    /// Messages refused although all members are healthy.
    pub fn messages_refused(&self) -> u64 {
        self.refused
    }

    pub(super) fn members_change(&mut self) {
        self.changes = true;
    }

    fn of(&mut self, id: u64) -> &mut Seen {
        self.seen.entry(id).or_default()
    }

    /// All changes so far.
    pub fn history(&self) -> &History {
        &self.history
    }

    /// A member started: what it has applied is read from its store, which has told no events of it.
    pub(super) fn started(&mut self, id: u64, core: &Core) -> Result<(), ReadError> {
        let reader = core.reader();
        self.history.read_on(&reader)?;
        let position = reader.position();
        let mut from = (position.revision - LOOK_BACK).max(position.compacted + 1).max(2);
        let mut hash = self.history.chain_at(from - 1);
        while from <= position.revision {
            let page = reader.history(&KeyRange::all(), from, LOOK_BACK as usize)?;
            hash = page.events.iter().fold(hash, chain);
            from = page.next;
        }
        let seen = self.of(id);
        (seen.chain, seen.commit, seen.applied) = (hash, 0, 0);
        Ok(())
    }

    pub(super) fn stopped(&mut self, _id: u64) {}

    /// Somebody has given up entries that were applied: from now on the members may come to something else.
    pub fn give_up_what_was_applied(&mut self) {
        self.history = History::default();
        self.chains.clear();
        self.fingerprints.clear();
    }

    /// A member has lost its term and vote with its disk. That it had wanted to lead itself binds nobody any more; whom it voted for
    /// it still must not contradict.
    pub(super) fn forgot(&mut self, id: u64) {
        self.votes.retain(|(voter, _), candidate| *voter != id || *candidate != id);
        let seen = self.of(id);
        (seen.term, seen.term_sent) = (0, 0);
    }

    /// A member told what it has done.
    pub(super) fn events(&mut self, id: u64, batch: &EventBatch, core: Option<&Core>) -> Result<(), String> {
        self.history.take(&batch.events);
        match core.map(|core| self.history.read_on(&core.reader())) {
            // a member whose disk errs may have said nothing, and another one will
            None | Some(Ok(()) | Err(ReadError::Fault(_))) => {}
            Some(Err(refused)) => return Err(format!("member {id} does not tell what it has: {refused}")),
        }
        let seen = self.of(id);
        seen.chain = batch.events.iter().fold(seen.chain, chain);
        Ok(())
    }

    pub(super) fn refused(
        &mut self,
        travelling: &Travelling,
        standing: Standing,
        why: Refused,
    ) -> Result<(), String> {
        self.refused += 1;
        if self.changes && why == Refused::Address {
            return Ok(());
        }
        let Travelling { from, envelope } = travelling;
        let to = envelope.to;
        let message = frames::decode(super::cluster::CLUSTER_ID, to, envelope.bytes.clone());
        Err(format!("member {to} ({standing:?}) refused a message of member {from}: {why}: {message:?}"))
    }

    pub(super) fn sent(&mut self, id: u64, envelope: &Envelope) -> Result<(), String> {
        let (from, frame) = frames::decode(super::cluster::CLUSTER_ID, envelope.to, envelope.bytes.clone())
            .map_err(|why| format!("member {id} sent what cannot be taken: {why}"))?;
        if from != id {
            return Err(format!("member {id} sent in the name of {from}"));
        }
        let Frame::Raft(message) = frame else { return Ok(()) };
        let vote = match message.get_msg_type() {
            // these name a term that their sender is not in
            MessageType::MsgRequestPreVote | MessageType::MsgRequestPreVoteResponse => return Ok(()),
            MessageType::MsgRequestVote => Some(id),
            MessageType::MsgRequestVoteResponse if !message.reject => Some(message.to),
            _ => None,
        };
        if let Some(candidate) = vote {
            let given = *self.votes.entry((id, message.term)).or_insert(candidate);
            if given != candidate {
                return Err(format!(
                    "member {id} voted for {given} and {candidate} in term {}",
                    message.term
                ));
            }
        }
        let seen = self.of(id);
        if message.term < seen.term_sent {
            return Err(format!("member {id} fell from term {} to {}", seen.term_sent, message.term));
        }
        seen.term_sent = message.term;
        Ok(())
    }

    pub(super) fn stepped(&mut self, id: u64, core: &Core, disk_errs: bool) -> Result<(), String> {
        let standing = core.driver().standing();
        let applied = core.driver().view().applied();
        if standing.leads {
            let leader = *self.leaders.entry(standing.term).or_insert(id);
            if leader != id {
                return Err(format!("members {leader} and {id} both lead in term {}", standing.term));
            }
        }
        let seen = self.of(id);
        if standing.term < seen.term_sent.max(seen.term) && seen.commit != 0 {
            return Err(format!("member {id} fell from term {} to {}", seen.term, standing.term));
        }
        if standing.commit < seen.commit || applied < seen.applied {
            return Err(format!(
                "member {id} fell from commit {} and applied {} to {} and {applied}",
                seen.commit, seen.applied, standing.commit
            ));
        }
        if standing.term < seen.term_sent {
            return Err(format!("member {id} forgot term {} that it had sent in", seen.term_sent));
        }
        (seen.term, seen.commit) = (standing.term, standing.commit);
        if applied == seen.applied {
            return Ok(());
        }
        seen.applied = applied;
        let now = seen.chain;
        self.compare(id, applied, now, core, disk_errs)
    }

    fn compare(
        &mut self,
        id: u64,
        applied: u64,
        now: u64,
        core: &Core,
        disk_errs: bool,
    ) -> Result<(), String> {
        let (other, was) = *self.chains.entry(applied).or_insert((id, now));
        if was != now {
            return Err(format!("members {other} and {id} applied different changes up to entry {applied}"));
        }
        self.compared += u64::from(other != id);
        if !disk_errs && crate::driver::mix(applied).is_multiple_of(self.compare_one_in) {
            self.compare_stores(id, applied, core)?;
        }
        Ok(())
    }

    /// Compares a member's whole store with what another (or itself, before a crash) had at that applied index.
    ///
    /// # Errors
    /// They differ.
    pub fn compare_stores(&mut self, id: u64, applied: u64, core: &Core) -> Result<(), String> {
        let fingerprint = core.reader().fingerprint().map_err(|fault| fault.to_string())?;
        let (other, was) = *self.fingerprints.entry(applied).or_insert((id, fingerprint));
        if was == fingerprint {
            Ok(())
        } else {
            Err(format!("the stores of members {other} and {id} differ at entry {applied}"))
        }
    }
}
