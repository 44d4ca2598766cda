//! The line in which those stand who want a lock, or to be elected. Each has the key `name/lease`; the one that was created first has
//! its turn. etcd's clients build the same of plain keys, so both kinds of callers exclude each other.

use super::identity::By;
use super::kv::KvService;
use super::lease::LeaseService;
use super::watch;
use crate::proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use crate::proto::etcdserverpb::lease_server::Lease as _;
use crate::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::etcdserverpb::response_op::Response as Done;
use crate::proto::etcdserverpb::watch_create_request::FilterType;
use crate::proto::v3electionpb::LeaderKey;
use crate::proto::{etcdserverpb as pb, mvccpb};
use crate::serving::Serving;
use bytes::Bytes;
use futures_util::TryStreamExt as _;
use futures_util::stream::BoxStream;
use std::sync::Arc;
use tonic::{Request, Status};

/// Of the lease for somebody who brings none.
const TTL_SECONDS: i64 = 60;

/// Somebody who asks.
#[derive(Clone)]
pub(super) struct Caller {
    pub(super) kv: KvService,
    by: By,
}

/// A place in a line. Whoever is dropped while he waits leaves it.
struct Place {
    key: LeaderKey,
    waits: Option<Caller>,
}

impl Drop for Place {
    fn drop(&mut self) {
        let key = self.key.clone();
        if let (Some(caller), Ok(runtime)) = (self.waits.take(), tokio::runtime::Handle::try_current()) {
            // if this fails, the key goes with its lease
            runtime.spawn(async move { drop(caller.leave(&key).await) });
        }
    }
}

/// Asks for the first of a line.
pub(super) fn first_of(name: &[u8]) -> pb::RangeRequest {
    pb::RangeRequest {
        key: [name, b"/"].concat().into(),
        range_end: [name, b"0"].concat().into(),
        limit: 1,
        sort_target: SortTarget::Create.into(),
        sort_order: SortOrder::Ascend.into(),
        ..Default::default()
    }
}

fn read(place: &LeaderKey) -> pb::RangeRequest {
    pb::RangeRequest { key: place.key.clone(), ..Default::default() }
}

fn put(place: &LeaderKey, value: Bytes) -> Op {
    Op::RequestPut(pb::PutRequest { key: place.key.clone(), value, lease: place.lease, ..Default::default() })
}

fn found(txn: &pb::TxnResponse, number: usize) -> Option<&mvccpb::KeyValue> {
    let Some(Done::ResponseRange(range)) = &txn.responses.get(number)?.response else { return None };
    range.kvs.first()
}

impl Caller {
    /// He is known by his name from now on: he may wait for longer than his token lives.
    pub(super) fn of(serving: &Arc<Serving>, by: By) -> Result<Caller, Status> {
        by.may(&serving.shared, &coffer_engine::auth::Access::User)?;
        let by = by.asked(&serving.shared)?.map_or(by, |asked| By::Known(asked.user.into()));
        Ok(Caller { kv: KvService { serving: Arc::clone(serving) }, by })
    }

    pub(super) fn asks<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.extensions_mut().insert(self.by.clone());
        request
    }

    pub(super) async fn range(&self, request: pb::RangeRequest) -> Result<pb::RangeResponse, Status> {
        self.kv.answer_range(&self.by, request).await
    }

    /// Changes after a read. They end where the watcher does, as by a compaction: then it is time to read again.
    pub(super) fn changes(
        &self,
        after: &pb::RangeResponse,
        of: pb::WatchCreateRequest,
    ) -> BoxStream<'static, Result<mvccpb::Event, Status>> {
        let start_revision = after.header.unwrap_or_default().revision + 1;
        watch::events(&self.kv.serving, self.by.clone(), pb::WatchCreateRequest { start_revision, ..of })
    }

    /// Does one thing if the key is the one that was created at `rev`, else the other.
    async fn if_holds(
        &self,
        place: &LeaderKey,
        then: Vec<Op>,
        or_else: Vec<Op>,
    ) -> Result<pb::TxnResponse, Status> {
        let compare = vec![pb::Compare {
            key: place.key.clone(),
            target: CompareTarget::Create.into(),
            target_union: Some(TargetUnion::CreateRevision(place.rev)),
            ..Default::default()
        }];
        let [success, failure] = [then, or_else]
            .map(|ops| ops.into_iter().map(|op| pb::RequestOp { request: Some(op) }).collect());
        self.kv.answer_txn(&self.by, pb::TxnRequest { compare, success, failure }).await
    }

    pub(super) async fn set(&self, place: &LeaderKey, value: Bytes) -> Result<pb::TxnResponse, Status> {
        self.if_holds(place, vec![put(place, value)], Vec::new()).await
    }

    pub(super) async fn leave(&self, place: &LeaderKey) -> Result<pb::TxnResponse, Status> {
        let delete = pb::DeleteRangeRequest { key: place.key.clone(), ..Default::default() };
        self.if_holds(place, vec![Op::RequestDeleteRange(delete)], Vec::new()).await
    }

    /// That lease, or a new one for 0.
    pub(super) async fn lease(&self, id: i64) -> Result<i64, Status> {
        if id != 0 {
            return Ok(id);
        }
        let leases = LeaseService { serving: Arc::clone(&self.kv.serving) };
        Ok(leases
            .lease_grant(self.asks(pb::LeaseGrantRequest { id, ttl: TTL_SECONDS }))
            .await?
            .into_inner()
            .id)
    }

    /// Stands in a line until it is his turn. `None` if his key has gone by then.
    pub(super) async fn wait(
        &self,
        name: Bytes,
        lease: i64,
        value: Option<Bytes>,
    ) -> Result<Option<(LeaderKey, Option<pb::ResponseHeader>)>, Status> {
        // by itself: whoever gives up meanwhile has a place to be left
        let entering = tokio::spawn(self.clone().enter(name, lease, value));
        let (mut place, entered) = entering.await.map_err(|_| super::status::Error::Stopped.status())??;
        let LeaderKey { ref name, rev, .. } = place.key;
        let (mut header, mut holds) = (entered.header, true);
        if found(&entered, 1).is_some_and(|first| first.create_revision != rev) {
            // this member has applied the key, and nobody gets before it later
            let sort_order = SortOrder::Descend.into();
            let ahead = pb::RangeRequest {
                max_create_revision: rev - 1,
                sort_order,
                serializable: true,
                ..first_of(name)
            };
            loop {
                let seen = self.range(ahead.clone()).await?;
                let Some(next) = seen.kvs.first() else { break };
                let gone = pb::WatchCreateRequest {
                    key: next.key.clone(),
                    filters: vec![FilterType::Noput.into()],
                    ..Default::default()
                };
                self.changes(&seen, gone).try_next().await?;
            }
            let own = self.range(read(&place.key)).await?;
            (header, holds) = (own.header, own.kvs.first().is_some_and(|own| own.create_revision == rev));
        }
        place.waits = None;
        Ok(holds.then(|| (place.key.clone(), header)))
    }

    async fn enter(
        self,
        name: Bytes,
        lease: i64,
        value: Option<Bytes>,
    ) -> Result<(Place, pb::TxnResponse), Status> {
        let lease = self.lease(lease).await?;
        let end = format!("/{}{:x}", if lease < 0 { "-" } else { "" }, lease.unsigned_abs());
        let first = Op::RequestRange(first_of(&name));
        let mut key = LeaderKey { key: [&name, end.as_bytes()].concat().into(), name, rev: 0, lease };
        let anew = vec![put(&key, value.clone().unwrap_or_default()), first.clone()];
        let entered = self.if_holds(&key, anew, vec![Op::RequestRange(read(&key)), first]).await?;
        let before = found(&entered, 0);
        key.rev = before.map_or(entered.header.unwrap_or_default().revision, |own| own.create_revision);
        // who has his turn already, and asks again, does not lose it
        let place = Place { key, waits: (before != found(&entered, 1)).then(|| self.clone()) };
        if let Some(value) = value.filter(|value| before.is_some_and(|own| own.value != *value))
            && !self.set(&place.key, value).await?.succeeded
        {
            return Err(Status::unknown(super::locks::NOT_LEADER));
        }
        Ok((place, entered))
    }
}
