//! The target's leases. None may end by itself: that would make a revision that the source does not have.

use super::side::{Side, Stop, soon};
use crate::proto::etcdserverpb as pb;
use futures_util::{StreamExt as _, stream};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use tonic::{Code, Status};

/// Well within the shortest time that a lease can have.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// Of a lease that has ended on the source already: its keys are deleted by revisions that are still to come.
const STAND_IN_SECONDS: i64 = 60;

async fn all(side: &Side) -> Result<BTreeSet<i64>, Status> {
    Ok(soon(side.leases().lease_leases(pb::LeaseLeasesRequest {}))
        .await?
        .leases
        .iter()
        .map(|lease| lease.id)
        .collect())
}

/// Renews each lease after a quarter of its time; ends only by an error.
pub(super) async fn keep_alive(target: &Side) -> Result<(), Stop> {
    let mut due = BTreeMap::<i64, Instant>::new();
    loop {
        let now = Instant::now();
        due.retain(|_, at| *at > now);
        let ids = all(target).await?.into_iter().filter(|id| !due.contains_key(id));
        let asked: Vec<_> = ids.map(|id| pb::LeaseKeepAliveRequest { id }).collect();
        if let count @ 1.. = asked.len() {
            let answers =
                soon(target.leases().lease_keep_alive(stream::iter(asked).chain(stream::pending()))).await?;
            let mut answers = answers.take(count);
            while let Some(lease) = answers.next().await.transpose()? {
                due.insert(lease.id, now + Duration::from_secs(lease.ttl.clamp(0, 3_600) as u64) / 4);
            }
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Gives the target a lease of the source, unless it has it.
pub(super) async fn grant(source: &Side, target: &Side, id: i64) -> Result<(), Status> {
    let ttl =
        Some(source.lease(id, false).await?.granted_ttl).filter(|ttl| *ttl > 0).unwrap_or(STAND_IN_SECONDS);
    match soon(target.leases().lease_grant(pb::LeaseGrantRequest { id, ttl })).await {
        Err(status) if status.code() != Code::FailedPrecondition => Err(status),
        _ => Ok(()),
    }
}

/// Leases without keys come and go without a revision.
pub(super) async fn make_alike(source: &Side, target: &Side) -> Result<(), Status> {
    let (wanted, there) = (all(source).await?, all(target).await?);
    for &id in wanted.difference(&there) {
        grant(source, target, id).await?;
    }
    for &id in there.difference(&wanted) {
        if target.lease(id, true).await?.keys.is_empty() {
            soon(target.leases().lease_revoke(pb::LeaseRevokeRequest { id })).await?;
        }
    }
    Ok(())
}
