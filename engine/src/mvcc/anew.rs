//! The state of a backup becomes that of a new cluster.

use super::apply::Mvcc;
use crate::error::Refusal;
use crate::pager::root::Cluster;
use crate::pager::{COUNT_MAX, Paged, PagesMut};
use std::sync::Arc;

/// The highest revision that a bump may lead to: as many again can follow before the page file takes no more.
pub const REVISION_MAX: i64 = 1 << 61;
const _: () = assert!(REVISION_MAX as u64 <= COUNT_MAX / 2);

impl<P: PagesMut> Mvcc<P> {
    /// Makes the state that of a cluster yet to begin: keys, history, leases, users and the lease clock stay; members, who votes
    /// and alarms go; no entry is applied. With `bump`, which is above 0, the current revision rises by it and everything
    /// before is compacted, so that no client sees a revision twice.
    ///
    /// # Errors
    /// Outside the fault met; inside [`Refusal::FutureRevision`] for a revision above [`REVISION_MAX`].
    pub fn begin_anew(&mut self, bump: Option<i64>) -> Paged<Result<(), Refusal>> {
        if let Some(Err(refusal)) = bump.map(|by| self.bump(by)) {
            return Ok(Err(refusal));
        }
        self.standing.applied = 0;
        self.standing.applied_term = 0;
        let auth = Arc::clone(&self.cluster.auth);
        self.set_cluster(Cluster { auth, ..Cluster::default() }).map(Ok)
    }

    /// Raises the current revision, and compacts everything before.
    ///
    /// # Errors
    /// [`Refusal::FutureRevision`] for a revision above [`REVISION_MAX`].
    pub fn bump(&mut self, by: i64) -> Result<(), Refusal> {
        let revision = self.standing.revision.checked_add(by).filter(|revision| *revision <= REVISION_MAX);
        self.standing.revision = revision.ok_or(Refusal::FutureRevision)?;
        self.compact(self.standing.revision)
    }
}
