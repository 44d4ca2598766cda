//! Users and roles, compared with those of the others.
//!
//! ```text
//! leader: before ── its entry ──> others: theirs, once they have applied it ──> leader: after, once it has applied as much
//! ```
//! Theirs stand between what the leader had before and after. If that is the same, theirs are too; if it is not, they were changed
//! meanwhile, and only their revision is judged, which no change leaves as it was.

use super::{PAUSE, TRIES, ask_all, settle};
use crate::member::unavailable;
use crate::peers::{HttpAnswer, Request};
use crate::serving::{Serving, Shared};
use coffer_engine::command::Member;
use coffer_engine::store::StoreReader;
use std::sync::Arc;

/// Where a member tells the hash of its users and roles on its peer port.
pub(crate) const TARGET: &str = "/members/users";

/// How a member's users and roles stand, at this entry at the latest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Users {
    applied: u64,
    revision: u64,
    hash: u32,
}

impl Users {
    fn of(reader: &StoreReader) -> Users {
        let auth = reader.auth();
        // read behind them, so that they are no later than it
        let applied = reader.position().applied;
        Users { applied, revision: auth.revision, hash: crc32fast::hash(&auth.encode()) }
    }

    fn told(&self) -> String {
        format!("{} {} {}", self.applied, self.revision, self.hash)
    }

    fn read(told: &str) -> Option<Users> {
        let mut numbers = told.split(' ');
        let users = Users {
            applied: numbers.next()?.parse().ok()?,
            revision: numbers.next()?.parse().ok()?,
            hash: numbers.next()?.parse().ok()?,
        };
        numbers.next().is_none().then_some(users)
    }

    /// Whether these are another member's; `None`: they were changed meanwhile.
    fn are_between(&self, before: &Users, after: &Users) -> Option<bool> {
        if !(before.revision..=after.revision).contains(&self.revision) {
            return Some(false);
        }
        ((before.revision, before.hash) == (after.revision, after.hash)).then_some(self.hash == before.hash)
    }
}

/// The entry up to which another member wants all applied.
pub(crate) fn asked(request: &Request) -> Option<u64> {
    request.query("applied")?.parse().ok()
}

/// Answers another member.
pub(crate) async fn answer(serving: Arc<Serving>, applied: u64) -> HttpAnswer {
    let reader = serving.shared.reader();
    if reader.position().applied < applied {
        return unavailable("this member has not come so far");
    }
    HttpAnswer::text("200 OK", "text/plain; charset=utf-8", Users::of(reader).told())
}

/// Compares them; whether all members' are known.
pub(super) async fn compare(shared: &Arc<Shared>, others: Vec<Member>) -> Result<bool, String> {
    let (before, members) = (Users::of(shared.reader()), others.len());
    let told = ask_all(shared, others, &format!("{TARGET}?applied={}", before.applied)).await?;
    let told: Vec<(u64, Users)> =
        told.into_iter().filter_map(|(member, told)| Some((member, Users::read(&told)?))).collect();
    let latest = told.iter().map(|(_, theirs)| theirs.applied).max().unwrap_or(0);
    for _ in 0..TRIES {
        if shared.reader().position().applied >= latest {
            break;
        }
        tokio::time::sleep(PAUSE).await;
    }
    let after = Users::of(shared.reader());
    if after.applied < latest {
        return Ok(false);
    }
    let mut same = Vec::new();
    let mut differ = Vec::new();
    for (member, theirs) in told {
        match theirs.are_between(&before, &after) {
            Some(true) => same.push(member),
            Some(false) => differ.push(member),
            None => {}
        }
    }
    let all = same.len() + differ.len() == members;
    if !differ.is_empty() {
        tracing::error!(members = ?super::ids(&differ), "members have other users or roles than this one");
        settle(shared, shared.reader().position().revision, same, differ);
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_that_change_meanwhile_are_no_difference_but_others_are() {
        let at = |revision, hash| Users { applied: 7, revision, hash };
        let judged = |theirs: Users, before, after| theirs.are_between(&before, &after);
        assert_eq!(judged(at(3, 1), at(3, 1), at(3, 1)), Some(true));
        assert_eq!(judged(at(3, 2), at(3, 1), at(3, 1)), Some(false));
        assert_eq!(judged(at(3, 2), at(2, 1), at(4, 3)), None);
        // one has missed a change, or has had one that nobody else had
        assert_eq!(judged(at(2, 1), at(3, 1), at(3, 1)), Some(false));
        assert_eq!(judged(at(4, 1), at(3, 1), at(3, 1)), Some(false));
        assert_eq!(Users::read(&at(3, 1).told()), Some(at(3, 1)));
        for wrong in ["", "1 2", "1 2 3 4", "1 2 -3", "a b c"] {
            assert_eq!(Users::read(wrong), None, "{wrong:?}");
        }
    }
}
