//! Makes one revision of the source on the target, by one request.
//!
//! A revision may delete more keys than a txn may have operations. Then a lease has ended, or ranges were deleted, and the target,
//! which is what the source was before, tells which.

use super::leases;
use super::side::{Side, Stop, soon};
use crate::proto::etcdserverpb as pb;
use crate::proto::mvccpb::{Event, KeyValue, event::EventType};
use crate::rpc::wire;
use bytes::Bytes;
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use std::collections::BTreeSet;
use tonic::{Code, Status};

/// The default of `--max-txn-ops`, and what keys may weigh so that a request is well below the default of `--max-request-bytes`.
const OPS_MAX: usize = 128;
const KEY_BYTES_MAX: usize = 64 << 10;

/// A version, and whether its key is deleted.
type Change = (KeyValue, bool);

pub(super) fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

/// `events` are those of one revision, which must be the target's next one.
pub(super) async fn repeat(
    source: &Side,
    target: &Side,
    events: &[Event],
    revision: i64,
) -> Result<(), Stop> {
    let change = |event: &Event| Some((event.kv.clone()?, event.r#type() == EventType::Delete));
    let changes: Vec<Change> = events.iter().filter_map(change).collect();
    let Some((first, _)) = changes.first().filter(|(first, _)| first.mod_revision == revision) else {
        return Err(Stop::apart(&format!("the source has not told of revision {revision}")));
    };
    let is_small = changes.len() <= OPS_MAX
        && changes.iter().map(|(kv, _)| kv.key.len()).sum::<usize>() <= KEY_BYTES_MAX;
    let header = if !is_small && let Some(id) = ended_lease(target, &changes).await? {
        soon(target.leases().lease_revoke(pb::LeaseRevokeRequest { id })).await?.header
    } else {
        let success = if is_small {
            changes.iter().map(single).collect()
        } else {
            with_ranges(target, &changes).await?
        };
        // a request that was given up, and comes late, is not done twice
        let not_yet = pb::Compare {
            key: first.key.clone(),
            result: CompareResult::Less.into(),
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(revision)),
            range_end: Bytes::new(),
        };
        let txn = pb::TxnRequest { compare: vec![not_yet], success, failure: Vec::new() };
        let answer = match soon(target.kv().txn(txn.clone())).await {
            Err(status) if status.code() == Code::NotFound => {
                for id in
                    changes.iter().map(|(kv, _)| kv.lease).filter(|id| *id != 0).collect::<BTreeSet<_>>()
                {
                    leases::grant(source, target, id).await?;
                }
                soon(target.kv().txn(txn)).await?
            }
            answer => answer?,
        };
        answer.header
    };
    match header.unwrap_or_default().revision {
        made if made == revision => Ok(()),
        made => Err(Stop::apart(&format!(
            "revision {revision} became {made} on the target: somebody has written there, or a lease has ended"
        ))),
    }
}

fn single((kv, deletes): &Change) -> pb::RequestOp {
    wire::change(kv.clone(), *deletes)
}

/// The lease that has just the keys that are deleted.
async fn ended_lease(target: &Side, changes: &[Change]) -> Result<Option<i64>, Status> {
    if !changes.iter().all(|(_, deletes)| *deletes) {
        return Ok(None);
    }
    let first =
        target.range(pb::RangeRequest { key: changes[0].0.key.clone(), ..Default::default() }).await?;
    let Some(id) = first.kvs.first().map(|kv| kv.lease).filter(|id| *id != 0) else { return Ok(None) };
    let mut keys = target.lease(id, true).await?.keys;
    keys.sort();
    Ok(keys.iter().eq(changes.iter().map(|(kv, _)| &kv.key)).then_some(id))
}

/// Deletes of keys that follow one another become one operation.
async fn with_ranges(target: &Side, changes: &[Change]) -> Result<Vec<pb::RequestOp>, Status> {
    let put: BTreeSet<&Bytes> =
        changes.iter().filter(|(_, deletes)| !deletes).map(|(kv, _)| &kv.key).collect();
    let mut ops = Vec::new();
    for mut run in changes.chunk_by(|a, b| a.1 && b.1 && a.0.key < b.0.key) {
        while let [first, ..] = run {
            let key = &first.0.key;
            let end = |count: usize| Bytes::from([&run[count - 1].0.key[..], &[0]].concat());
            // the most of them between which there is no other key
            let (mut sure, mut most) = (1, run.len());
            while sure < most {
                let count = (sure + most).div_ceil(2);
                let range_end = end(count);
                let has_put = put.range::<Bytes, _>(key..&range_end).next().is_some();
                let counting =
                    pb::RangeRequest { key: key.clone(), range_end, count_only: true, ..Default::default() };
                if !has_put && target.range(counting).await?.count == count as i64 {
                    sure = count;
                } else {
                    most = count - 1;
                }
            }
            let mut op = single(first);
            if let Some(pb::request_op::Request::RequestDeleteRange(delete)) = &mut op.request {
                delete.range_end = end(sure);
            }
            ops.push(op);
            run = &run[sure..];
        }
    }
    Ok(ops)
}
