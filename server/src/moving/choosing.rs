//! Several members have each imported their own data. They choose one, the *base*, and the others take its state.
//!
//! - A member may *follow* one whose log goes further, by term, then index, then id. It does so once, and for good.
//! - One that follows nobody becomes the base when most voters are behind it, directly or through others. It follows itself then.
//! - Before either, it makes sure that its etcd never runs again.
//!
//! Each member is behind one other at most, so there is one base. Whatever etcd acknowledged is in the log of one of those behind it,
//! and so in its own, as with a leader of raft. And the members that still run etcd are too few to acknowledge more.
//!
//! Here are the rules alone; `starting` asks the others.

use serde::{Deserialize, Serialize};

/// Where a member's offer is found on its peer port.
pub(crate) const TARGET: &str = "/import";

/// What a member has, and what it has chosen.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Offer {
    pub(crate) cluster: u64,
    pub(crate) member: u64,
    pub(crate) votes: bool,
    /// Term and index of its last entry.
    pub(crate) last: (u64, u64),
    /// An entry and a revision that it knows to be committed.
    pub(crate) commit: u64,
    pub(crate) revision: i64,
    pub(crate) follows: Option<u64>,
    /// It is a member of coffer's already, and gives its state.
    pub(crate) runs: bool,
}

impl Offer {
    fn rank(&self) -> ((u64, u64), u64) {
        (self.last, self.member)
    }

    /// Whether the state of this one can take the place of another one's data. A member that began empty, with the same flags, has
    /// the same ids.
    pub(crate) fn replaces(&self, other: &Offer) -> bool {
        self.runs && self.commit >= other.commit && self.revision >= other.revision
    }

    /// Whom this member is to follow from now on, if it is time to say so. Nobody binds himself before most voters have answered:
    /// until then etcd can have its directory back.
    pub(crate) fn choose(&self, voters: &[u64], others: &[Offer]) -> Option<u64> {
        let all: Vec<&Offer> =
            others.iter().filter(|other| other.votes && !other.runs).chain([self]).collect();
        let are_most = |which: &dyn Fn(&Offer) -> bool| {
            let counts = |id: &&u64| all.iter().any(|offer| offer.member == **id && which(offer));
            2 * voters.iter().filter(counts).count() > voters.len()
        };
        if self.follows.is_some() || !self.votes || !are_most(&|_| true) {
            return None;
        }
        let ahead = |offer: &Offer| {
            all.iter().copied().find(|next| offer.follows == Some(next.member) && next.rank() > offer.rank())
        };
        let is_behind = |offer: &Offer| {
            offer == self || std::iter::successors(ahead(offer), |next| ahead(next)).any(|next| next == self)
        };
        if are_most(&is_behind) {
            return Some(self.member);
        }
        all.iter()
            .max_by_key(|offer| offer.rank())
            .map(|best| best.member)
            .filter(|best| *best != self.member)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(3_000))]

        /// Members look at any time, and each time reach any of the others; in the end all reach all.
        #[test]
        fn there_is_one_base_and_it_has_what_most_have(
            logs in prop::collection::vec((1..3_u64, 1..4_u64), 1..8),
            looks in prop::collection::vec((0..7_usize, any::<u8>()), 0..40),
        ) {
            let offer = |(member, last)| Offer { member, last, votes: true, ..Offer::default() };
            let mut all: Vec<Offer> = (0..).zip(logs).map(offer).collect();
            let voters: Vec<u64> = all.iter().map(|offer| offer.member).collect();
            for (who, reaches) in looks.into_iter().chain((0..14).map(|who| (who, u8::MAX))) {
                let who = who % all.len();
                let is_reached = |other: &&Offer| other.member != who as u64 && reaches >> other.member & 1 == 1;
                let others: Vec<Offer> = all.iter().filter(is_reached).cloned().collect();
                if let Some(chosen) = all[who].choose(&voters, &others) {
                    prop_assert_eq!(all[who].follows.replace(chosen), None);
                    let bound = all.iter().filter(|other| other.follows.is_some() && other.last <= all[who].last);
                    prop_assert!(chosen != who as u64 || 2 * bound.count() > all.len());
                }
            }
            prop_assert_eq!(all.iter().filter(|offer| offer.follows == Some(offer.member)).count(), 1);
        }
    }

    #[test]
    fn a_learner_counts_for_nothing_and_an_empty_member_replaces_nothing() {
        let voter = Offer { member: 1, votes: true, commit: 9, revision: 5, ..Offer::default() };
        let learner = Offer { member: 2, last: (9, 9), ..Offer::default() };
        assert_eq!(voter.choose(&[1], std::slice::from_ref(&learner)), Some(1));
        assert_eq!(voter.choose(&[1, 3], std::slice::from_ref(&learner)), None);
        assert_eq!(learner.choose(&[1], std::slice::from_ref(&voter)), None);
        let running = Offer { runs: true, ..voter.clone() };
        assert!(running.replaces(&voter) && !Offer { revision: 1, ..running }.replaces(&voter));
    }
}
