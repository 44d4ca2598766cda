//! Whether all members come to the same: each sums up the changes that it applies, and the leader compares.
//!
//! ```text
//! events ──> a sum for each revision, of all since the start
//! leader ── sum (from, to] ──> others ── same, or not ──> leader ── stray ──> whoever is not as most are: it stops
//! ```
//! Sums since different starts cannot be compared, their differences can. What a member had before its start is not in them: its shell
//! compares that beside, and has the core judge it ([`crate::core::Core::judge`]).

use crate::driver::mix;
use coffer_engine::mvcc::Event;
use coffer_engine::types::EventKind;
use coffer_engine::watch::EventBatch;
use std::collections::VecDeque;

/// Revisions whose sums are kept.
const KEPT: usize = 8_192;
/// Revisions compared at once.
const SPAN: i64 = 4_096;
/// Sums on the wire are below [`crate::transport::NUMBER_MAX`].
const MASK: u64 = (1 << 62) - 1;

/// The sum of what changed after revision `from`, up to `to`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// The revision before the first one in it.
    pub from: u64,
    /// The last one.
    pub to: u64,
    /// The sum, below 2^62.
    pub sum: u64,
}

/// The sums.
#[derive(Debug)]
pub(crate) struct Digest {
    /// The revision of the first sum.
    first: i64,
    sums: VecDeque<u64>,
    /// Up to where this member, leading, has compared.
    compared: i64,
    /// The next change is another one.
    #[cfg(feature = "sim")]
    strays: bool,
}

impl Digest {
    /// Begins behind a revision.
    pub(crate) fn new(revision: i64) -> Digest {
        Digest {
            first: revision,
            sums: VecDeque::from([0]),
            compared: revision,
            #[cfg(feature = "sim")]
            strays: false,
        }
    }

    fn last(&self) -> i64 {
        self.first + self.sums.len() as i64 - 1
    }

    pub(crate) fn take(&mut self, batch: &EventBatch) {
        for event in &batch.events {
            if event.kv.mod_revision > self.last() + 1 {
                // nobody wanted to compare while this member was alone
                *self = Digest::new(event.kv.mod_revision - 1);
            }
            let sum = self.sums.back().copied().unwrap_or_default();
            if event.kv.mod_revision > self.last() {
                self.sums.push_back(sum);
            }
            if let Some(last) = self.sums.back_mut() {
                *last = sum.wrapping_add(number_of(event));
                #[cfg(feature = "sim")]
                if std::mem::take(&mut self.strays) {
                    *last = last.wrapping_add(1);
                }
            }
        }
        while self.sums.len() > KEPT {
            self.sums.pop_front();
            self.first += 1;
        }
    }

    fn sum(&self, from: i64, to: i64) -> Option<u64> {
        let at = |revision: i64| self.sums.get(usize::try_from(revision - self.first).ok()?);
        Some(at(to)?.wrapping_sub(*at(from)?) & MASK)
    }

    /// What is to be compared next, if anything has changed.
    pub(crate) fn next(&mut self) -> Option<Span> {
        let to = self.last();
        let from = self.compared.max(to - SPAN).max(self.first);
        self.compared = to;
        let sum = self.sum(from, to).filter(|_| from < to)?;
        Some(Span { from: u64::try_from(from).ok()?, to: u64::try_from(to).ok()?, sum })
    }

    /// Whether another member's sum is this one's; `None`: this one has not come so far, or does not know.
    pub(crate) fn agrees(&self, span: Span) -> Option<bool> {
        let sum = self.sum(i64::try_from(span.from).ok()?, i64::try_from(span.to).ok()?)?;
        Some(sum == span.sum)
    }

    /// Whether it may come to know.
    pub(crate) fn may_agree(&self, span: Span) -> bool {
        i64::try_from(span.from).is_ok_and(|from| from >= self.first)
    }

    /// As if this member came to something else with the next change.
    #[cfg(feature = "sim")]
    pub(crate) fn stray(&mut self) {
        self.strays = true;
    }
}

fn number_of(event: &Event) -> u64 {
    let kv = &event.kv;
    let mut crc = crc32fast::Hasher::new();
    crc.update(&kv.key);
    crc.update(&kv.value);
    let bytes = (kv.key.len() as u64) << 32 | u64::from(crc.finalize());
    let kind = u64::from(event.kind == EventKind::Delete) << 63;
    let since = (kv.create_revision as u64).rotate_left(20) ^ (kv.version as u64).rotate_left(40);
    mix(bytes ^ mix(kv.mod_revision as u64 ^ since ^ (kv.lease as u64).rotate_left(56) ^ kind))
}

/// What the others say of the leader's last sum.
#[derive(Debug, Default)]
pub(crate) struct Votes {
    to: u64,
    pub(crate) same: Vec<u64>,
    pub(crate) others: Vec<u64>,
    /// That nobody can say who is right was said.
    undecided: bool,
}

impl Votes {
    pub(crate) fn begin(&mut self, to: u64) {
        *self = Votes { to, undecided: self.undecided, ..Votes::default() };
    }

    /// Whether all of so many members have answered, and it was not said before that nobody knows who is right.
    pub(crate) fn are_undecided(&mut self, members: usize) -> bool {
        self.same.len() + self.others.len() == members && !std::mem::replace(&mut self.undecided, true)
    }

    /// Takes an answer; whether somebody has come to something else.
    pub(crate) fn hear(&mut self, member: u64, to: u64, same: bool) -> bool {
        if to == self.to && !self.same.contains(&member) && !self.others.contains(&member) {
            if same { self.same.push(member) } else { self.others.push(member) }
        }
        !self.others.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use coffer_engine::types::KeyValue;

    fn batch(revisions: std::ops::RangeInclusive<i64>, value: &'static [u8]) -> EventBatch {
        let event = |mod_revision| Event {
            kind: EventKind::Put,
            kv: KeyValue { key: "k".into(), value: value.into(), mod_revision, ..KeyValue::default() }.into(),
            prev_kv: None,
        };
        EventBatch { revision: *revisions.end(), events: revisions.map(event).collect() }
    }

    #[test]
    fn members_that_started_at_different_times_agree_on_what_both_applied() {
        let (mut old, mut young) = (Digest::new(1), Digest::new(5));
        old.take(&batch(2..=5, b"v"));
        assert_eq!(old.next().map(|span| (span.from, span.to)), Some((1, 5)));
        (2..=3).for_each(|last| old.take(&batch(last * 3..=last * 3 + 2, b"v")));
        young.take(&batch(6..=9, b"v"));
        let span = old.next().unwrap();
        assert_eq!((span.from, span.to, young.agrees(span), young.may_agree(span)), (5, 11, None, true));
        young.take(&batch(10..=12, b"v"));
        assert_eq!(young.agrees(span), Some(true));
        assert_eq!(old.next(), None, "nothing has changed");
        old.take(&batch(12..=12, b"v"));
        old.take(&batch(13..=13, b"w"));
        young.take(&batch(13..=13, b"v"));
        assert_eq!(young.agrees(old.next().unwrap()), Some(false));
        assert!(!young.may_agree(Span { from: 4, to: 9, sum: 0 }));
    }

    #[test]
    fn old_sums_go() {
        let mut digest = Digest::new(0);
        digest.take(&batch(1..=20_000, b"v"));
        assert_eq!(digest.next().map(|span| (span.from, span.to)), Some((20_000 - SPAN as u64, 20_000)));
        assert_eq!(digest.sums.len(), KEPT);
    }

    #[test]
    fn one_answer_of_each_member_counts_and_none_of_an_earlier_question() {
        let mut votes = Votes::default();
        votes.begin(9);
        assert!(!votes.hear(2, 9, true) && !votes.hear(2, 9, false) && !votes.hear(3, 8, false));
        assert!(votes.hear(3, 9, false));
        assert_eq!((&votes.same, &votes.others), (&vec![2], &vec![3]));
        assert!(!votes.are_undecided(3) && votes.are_undecided(2) && !votes.are_undecided(2));
    }
}
