//! Lock and Election. As with etcd, their errors have their usual words and the code Unknown.

use super::header::header;
use super::identity::By;
use super::line::{Caller, first_of};
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::kv_server::Kv as _;
use crate::proto::mvccpb::event::EventType;
use crate::proto::mvccpb::{Event, KeyValue};
use crate::proto::v3electionpb::election_server::Election;
use crate::proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderRequest, LeaderResponse, ProclaimRequest, ProclaimResponse,
    ResignRequest, ResignResponse,
};
use crate::proto::v3lockpb::lock_server::Lock;
use crate::proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use crate::serving::Serving;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use std::sync::Arc;
use tonic::{Request, Response, Status};

pub(super) const NOT_LEADER: &str = "election: not leader";
const NO_KEY: &str = "\"leader\" field must be provided";

/// Both services on one serving thread.
pub(crate) struct LockService {
    pub(crate) serving: Arc<Serving>,
}

type Answer<T> = Result<Response<T>, Status>;

impl LockService {
    async fn answer<Q, A, F>(&self, request: Request<Q>, make: impl FnOnce(Caller, Q) -> F) -> Answer<A>
    where
        F: Future<Output = Result<A, Status>>,
    {
        let made = async {
            make(Caller::of(&self.serving, By::of(request.extensions()))?, request.into_inner()).await
        };
        made.await.map(Response::new).map_err(|status| Status::unknown(status.message()))
    }
}

#[tonic::async_trait]
impl Lock for LockService {
    async fn lock(&self, request: Request<LockRequest>) -> Answer<LockResponse> {
        self.answer(request, |caller, LockRequest { name, lease }| async move {
            let (place, header) = caller
                .wait(name, lease, None)
                .await?
                .ok_or_else(|| Status::unknown("mutex: session is expired"))?;
            Ok(LockResponse { header, key: place.key })
        })
        .await
    }

    async fn unlock(&self, request: Request<UnlockRequest>) -> Answer<UnlockResponse> {
        self.answer(request, |caller, UnlockRequest { key }| async move {
            let deleted = caller
                .kv
                .delete_range(caller.asks(pb::DeleteRangeRequest { key, ..Default::default() }))
                .await?;
            Ok(UnlockResponse { header: deleted.into_inner().header })
        })
        .await
    }
}

#[tonic::async_trait]
impl Election for LockService {
    type ObserveStream = BoxStream<'static, Result<LeaderResponse, Status>>;

    async fn campaign(&self, request: Request<CampaignRequest>) -> Answer<CampaignResponse> {
        self.answer(request, |caller, CampaignRequest { name, lease, value }| async move {
            let (place, header) =
                caller.wait(name, lease, Some(value)).await?.ok_or_else(|| Status::unknown(NOT_LEADER))?;
            Ok(CampaignResponse { header, leader: Some(place) })
        })
        .await
    }

    async fn proclaim(&self, request: Request<ProclaimRequest>) -> Answer<ProclaimResponse> {
        self.answer(request, |caller, ProclaimRequest { leader, value }| async move {
            let mut place = leader.ok_or_else(|| Status::unknown(NO_KEY))?;
            place.lease = caller.lease(place.lease).await?;
            let pb::TxnResponse { header, succeeded, .. } = caller.set(&place, value).await?;
            if succeeded { Ok(ProclaimResponse { header }) } else { Err(Status::unknown(NOT_LEADER)) }
        })
        .await
    }

    async fn leader(&self, request: Request<LeaderRequest>) -> Answer<LeaderResponse> {
        self.answer(request, |caller, LeaderRequest { name }| async move {
            let mut first = caller.range(first_of(&name)).await?;
            let kv = first.kvs.pop().ok_or_else(|| Status::unknown("election: no leader"))?;
            Ok(LeaderResponse { header: first.header, kv: Some(kv) })
        })
        .await
    }

    async fn observe(&self, request: Request<LeaderRequest>) -> Answer<Self::ObserveStream> {
        self.answer(request, |caller, LeaderRequest { name }| async move {
            let observer = Observer { caller, name, leader: None, changes: stream::empty().boxed() };
            Ok(stream::try_unfold(observer, |mut observer| async move {
                Ok(Some((observer.next().await?, observer)))
            })
            .boxed())
        })
        .await
    }

    async fn resign(&self, request: Request<ResignRequest>) -> Answer<ResignResponse> {
        self.answer(request, |caller, ResignRequest { leader }| async move {
            let place = leader.ok_or_else(|| Status::unknown(NO_KEY))?;
            Ok(ResignResponse { header: caller.leave(&place).await?.header })
        })
        .await
    }
}

struct Observer {
    caller: Caller,
    name: Bytes,
    leader: Option<KeyValue>,
    /// Of the whole line.
    changes: BoxStream<'static, Result<Event, Status>>,
}

impl Observer {
    /// The next leader, or the next value of this one.
    async fn next(&mut self) -> Result<LeaderResponse, Status> {
        let key = |kv: &Option<KeyValue>| kv.as_ref().map(|kv| kv.key.clone());
        loop {
            let (header, kv) = match self.changes.try_next().await? {
                Some(change) if self.leader.is_some() && key(&change.kv) != key(&self.leader) => continue,
                Some(change) if change.r#type() == EventType::Put => (
                    header(
                        &self.caller.kv.serving.shared,
                        change.kv.as_ref().map_or(0, |kv| kv.mod_revision),
                    ),
                    change.kv,
                ),
                _ => {
                    let line = first_of(&self.name);
                    let mut first = self.caller.range(line.clone()).await?;
                    let line = pb::WatchCreateRequest {
                        key: line.key,
                        range_end: line.range_end,
                        ..Default::default()
                    };
                    self.changes = self.caller.changes(&first, line);
                    (first.header, first.kvs.pop())
                }
            };
            if std::mem::replace(&mut self.leader, kv.clone()) != kv && kv.is_some() {
                return Ok(LeaderResponse { header, kv });
            }
        }
    }
}
