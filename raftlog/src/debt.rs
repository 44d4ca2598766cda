//! What a member owes whose log has lost entries: it may have acknowledged them, and whoever led then counted on that.
//!
//! ```text
//! starts ── lacks (what I have) ──> every other voter ── has (term, last entry) ──> what I may have acknowledged is no more than that
//!    └─ until its log has as much: votes only for who has as much, and never wants to lead
//! ```
//! Entries that were committed with its help are on one of the others, too, or on nobody. So a log at least as far as the furthest
//! of theirs has all of them, by raft's own rule for who may lead; and until then it counts as one that is so far when somebody
//! wants its vote.
//!
//! Its leader may take what was lost for acknowledged, and call it committed in heartbeats. So it is told from where on that is not
//! so, and a heartbeat counts here only as far as an append of the same leader went.
//!
//! **Where nobody leads**, because more than one has lost something, they give each other entries without a leader: each gives what
//! follows on the other's log, out of its own or of what it has left behind its own gap. That makes no log that was not
//! one before, and commits nothing. As soon as one has all again it can be elected.
//!
//! **Where term and vote may be lost** it says and takes nothing at all before all others have told their terms. Whoever had
//! its vote is in that term or a later one. It goes on in the highest of these, in which it votes for nobody.

use crate::storage::entry_bytes;
use coffer_engine::wal::Loss;
use raft::eraftpb::{Entry, Message, MessageType};
use std::collections::BTreeMap;

/// Term and index of an entry: whose log ends with a higher one has more.
pub type End = (u64, u64);

/// What another voter has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Has {
    /// The term that it is in.
    pub term: u64,
    /// The end of its log, or of what it lost.
    pub end: End,
    /// Whether it has lost nothing.
    pub is_whole: bool,
}

/// The debt.
#[derive(Debug)]
pub(crate) struct Debt {
    /// The end of what was lost, if that is known.
    end: Option<End>,
    knows_vote: bool,
    told: BTreeMap<u64, Has>,
}

impl Debt {
    pub(crate) fn of(loss: Loss) -> Debt {
        let end = match loss {
            Loss::Entries { term, index } => Some((term, index)),
            Loss::Unknown => None,
        };
        Debt { end, knows_vote: end.is_some(), told: BTreeMap::new() }
    }

    /// Whether this member knows its term and vote.
    pub(crate) fn knows_vote(&self) -> bool {
        self.knows_vote
    }

    /// Whether a log that ends there has all that was lost.
    pub(crate) fn is_paid(&self, end: End) -> bool {
        self.knows_vote && self.end.is_some_and(|lost| end >= lost)
    }

    /// What this member has for one that asks, with a log that ends there.
    pub(crate) fn has(&self, term: u64, end: End) -> Option<Has> {
        let lost = self.end.filter(|_| self.knows_vote)?;
        Some(Has { term, end: end.max(lost), is_whole: false })
    }

    /// Whether raft may see a message.
    pub(crate) fn lets_in(&self, message: &Message) -> bool {
        self.knows_vote
            && match message.get_msg_type() {
                MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => {
                    self.is_paid((message.log_term, message.index))
                }
                MessageType::MsgTimeoutNow => false,
                _ => true,
            }
    }

    /// Another voter has told what it has. All that it could have of this member's acknowledgements it had by then, so the least
    /// that it tells counts.
    pub(crate) fn hear(&mut self, member: u64, has: Has) {
        let before = self.told.get(&member).copied().filter(|before| before.is_whole || !has.is_whole);
        let end = before.map_or(has.end, |before| before.end.min(has.end));
        self.told.insert(member, Has { end, ..has });
    }

    /// Goes by what all `others` have told, once they have. Gives the term to go on in if this member did not know its own.
    pub(crate) fn settle(&mut self, others: &[u64]) -> Option<u64> {
        let told: Vec<Has> =
            others.iter().map(|other| self.told.get(other).copied()).collect::<Option<_>>()?;
        let most = told.iter().map(|has| has.end).max().unwrap_or_default();
        let all_whole = told.iter().all(|has| has.is_whole);
        self.end = Some(match self.end {
            // one that lost entries, too, may have had them; and several others elect without this member if nobody has them
            Some(lost) if !all_whole || others.len() > 1 => lost,
            Some(lost) => lost.min(most),
            None => most,
        });
        if std::mem::replace(&mut self.knows_vote, true) {
            return None;
        }
        Some(told.iter().map(|has| has.term).max().unwrap_or_default())
    }
}

/// Entries that a log has behind those that it lacks.
#[derive(Debug, Default)]
pub(crate) struct Rest(BTreeMap<u64, Entry>);

impl Rest {
    pub(crate) fn new(entries: impl Iterator<Item = Entry>) -> Rest {
        Rest(entries.map(|entry| (entry.index, entry)).collect())
    }

    /// What follows on a log that ends there, if its last entry is here, too: no more than `bytes_max`, but one at least.
    pub(crate) fn after(&self, (term, index): End, bytes_max: u64) -> Vec<Entry> {
        if self.0.get(&index).is_none_or(|last| last.term != term) {
            return Vec::new();
        }
        let (mut bytes, mut next, mut out) = (0, index + 1, Vec::new());
        for (&index, entry) in self.0.range(next..) {
            bytes += entry_bytes(entry);
            if index != next || (bytes > bytes_max && !out.is_empty()) {
                break;
            }
            out.push(entry.clone());
            next += 1;
        }
        out
    }
}

/// How far this log is known to agree with its leader's, since it lost entries.
#[derive(Debug, Default)]
pub(crate) struct Agreed {
    term: u64,
    index: u64,
}

impl Agreed {
    /// An append is taken: its entries and all before them are the leader's.
    pub(crate) fn take(&mut self, append: &Message) {
        if append.term > self.term {
            *self = Agreed { term: append.term, index: 0 };
        }
        if append.term == self.term {
            self.index = self.index.max(append.index + append.entries.len() as u64);
        }
    }

    /// How much of what a heartbeat calls committed is so here, where `committed` is known to be.
    pub(crate) fn committed(&self, heartbeat: &Message, committed: u64) -> u64 {
        let agreed = if heartbeat.term == self.term { self.index } else { 0 };
        heartbeat.commit.min(agreed.max(committed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn has(term: u64, end: End) -> Has {
        Has { term, end, is_whole: true }
    }

    fn vote(log_term: u64, index: u64) -> Message {
        Message { msg_type: MessageType::MsgRequestVote, log_term, index, ..Message::default() }
    }

    #[test]
    fn who_has_less_than_was_lost_gets_no_vote() {
        let mut debt = Debt::of(Loss::Entries { term: 3, index: 50 });
        assert!(!debt.lets_in(&vote(3, 49)) && debt.lets_in(&vote(3, 50)) && debt.lets_in(&vote(4, 2)));
        assert!(!debt.is_paid((2, 70)) && debt.is_paid((3, 51)));
        // several others that have less lead without this member, and their next term counts for more
        debt.hear(2, has(4, (3, 40)));
        debt.hear(3, has(4, (3, 45)));
        assert_eq!(debt.settle(&[2, 3]), None);
        assert!(!debt.is_paid((3, 45)) && debt.is_paid((4, 46)));
        // a single one cannot: what it does not have was not agreed on
        assert_eq!(debt.settle(&[3]), None);
        assert!(debt.is_paid((3, 45)) && !debt.is_paid((3, 44)));
    }

    #[test]
    fn a_heartbeat_counts_as_far_as_its_leader_has_appended() {
        let mut agreed = Agreed::default();
        let message = |term, index| Message { term, index, commit: index, ..Message::default() };
        assert_eq!(agreed.committed(&message(3, 50), 40), 40);
        agreed.take(&Message { entries: vec![Default::default(); 2].into(), ..message(3, 43) });
        assert_eq!((agreed.committed(&message(3, 50), 40), agreed.committed(&message(3, 44), 40)), (45, 44));
        assert_eq!(agreed.committed(&message(4, 50), 41), 41, "another leader");
        agreed.take(&message(4, 42));
        assert_eq!(agreed.committed(&message(4, 50), 41), 42);
    }

    #[test]
    fn one_that_lost_entries_too_may_have_had_them() {
        let mut debt = Debt::of(Loss::Entries { term: 3, index: 50 });
        debt.hear(2, Has { is_whole: false, ..has(4, (3, 40)) });
        debt.settle(&[2]);
        assert!(!debt.is_paid((3, 45)));
        debt.hear(2, has(4, (3, 45)));
        debt.settle(&[2]);
        assert!(debt.is_paid((3, 45)));
    }

    #[test]
    fn without_a_vote_to_remember_nothing_is_taken_before_all_have_told_their_terms() {
        let mut debt = Debt::of(Loss::Unknown);
        let heartbeat = Message { msg_type: MessageType::MsgHeartbeat, ..Message::default() };
        debt.hear(2, has(7, (6, 40)));
        assert_eq!((debt.settle(&[2, 3]), debt.has(1, (1, 1))), (None, None));
        assert!(!debt.lets_in(&heartbeat) && !debt.is_paid((9, 9)));
        debt.hear(3, has(5, (5, 41)));
        assert_eq!(debt.settle(&[2, 3]), Some(7));
        assert_eq!(debt.settle(&[2, 3]), None);
        assert!(debt.lets_in(&heartbeat) && debt.is_paid((6, 40)) && !debt.is_paid((5, 41)));
    }
}
