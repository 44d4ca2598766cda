//! What comes to the peer port: messages are the node's, and the few HTTP requests that members and etcd's tools make there are
//! answered. What takes time is done by a serving thread.

use super::image;
use super::threads::Tasks;
use crate::comparing::{self, Told};
use crate::config::ETCD_CLUSTER_VERSION;
use crate::etcd::members::json_of;
use crate::moving::choosing::{self, Offer};
use crate::peers::{HttpAnswer, Inbox, Request};
use crate::portions::users;
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::maintenance_server::Maintenance as _;
use crate::repair::pieces;
use crate::rpc::MaintenanceService;
use crate::serving::Serving;
use crate::{fetching, http, portions};
use bytes::Bytes;
use coffer_engine::command::Member;
use coffer_raftlog::node::Node;
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock, mpsc};

const TEXT: &str = "text/plain; charset=utf-8";
const JSON: &str = "application/json";

/// Hands to the node what other members send.
pub(super) struct ToNode {
    pub(super) node: Node,
    /// Members that this one has left without their consent.
    pub(super) left: BTreeSet<u64>,
    /// Once there are serving threads.
    pub(super) tasks: OnceLock<Tasks>,
}

impl Inbox for ToNode {
    fn frame(&self, bytes: Bytes) {
        self.node.deliver(bytes);
    }

    fn unreachable(&self, member: u64) {
        self.node.unreachable(member);
    }

    fn applied(&self) -> u64 {
        match self.node.status().applied {
            0 => u64::MAX,
            applied => applied,
        }
    }

    /// The index first: members are then those of that entry or a later one. No id comes back once it is gone.
    fn has_removed(&self, member: u64, applied: u64) -> bool {
        (self.node.status().applied >= applied || self.left.contains(&member))
            && self.node.reader().members().iter().all(|known| known.id != member)
    }

    fn removed(&self) {
        self.node.removed();
    }

    /// What etcd tells on this port to whoever asks for versions, members and hashes; and this member's state.
    fn request(&self, request: &Request) -> HttpAnswer {
        let path = request.target.split('?').next().unwrap_or_default();
        let known = [
            "/version",
            "/members",
            comparing::TARGET,
            portions::TARGET,
            users::TARGET,
            fetching::TARGET,
            choosing::TARGET,
            pieces::TARGET,
        ];
        if !known.contains(&path) {
            return HttpAnswer::not_found();
        }
        if request.method != "GET" {
            return HttpAnswer::text("405 Method Not Allowed", TEXT, "Method Not Allowed\n");
        }
        let reader = self.node.reader();
        match path {
            "/version" => {
                let version = http::version_body((reader.cluster_id() != 0).then_some(ETCD_CLUSTER_VERSION));
                HttpAnswer::text("200 OK", JSON, version)
            }
            "/members" => HttpAnswer::text("200 OK", JSON, members_body(&reader.members())),
            pieces::TARGET => pieces::answer(reader, request),
            choosing::TARGET => {
                let (cluster, at, runs) =
                    (reader.cluster_id(), reader.position(), self.tasks.get().is_some());
                let offer =
                    Offer { cluster, commit: at.applied, revision: at.revision, runs, ..Offer::default() };
                HttpAnswer::text("200 OK", JSON, json!(offer).to_string())
            }
            comparing::TARGET => {
                let revision =
                    request.query("revision").and_then(|revision| revision.parse().ok()).unwrap_or(0);
                self.later(async move |serving| hash(serving, revision).await)
            }
            portions::TARGET => match portions::Asked::read(request) {
                Some(asked) => self.later(async move |serving| portions::answer(serving, asked).await),
                None => HttpAnswer::text("400 Bad Request", TEXT, "revision, from and to are wanted\n"),
            },
            users::TARGET => match users::asked(request) {
                Some(applied) => self.later(async move |serving| users::answer(serving, applied).await),
                None => HttpAnswer::text("400 Bad Request", TEXT, "applied is wanted\n"),
            },
            _ => {
                let asked = image::Asked::read(request);
                self.later(async move |serving| image::send(serving, asked).await)
            }
        }
    }
}

impl ToNode {
    /// Has a serving thread make the answer, and waits for it.
    fn later<F>(&self, answer: impl FnOnce(Arc<Serving>) -> F + Send + 'static) -> HttpAnswer
    where
        F: Future<Output = HttpAnswer> + Send + 'static,
    {
        let (done, answered) = mpsc::channel();
        let Some(tasks) = self.tasks.get() else { return unavailable("this member starts") };
        tasks.run(|serving| async move {
            // whoever asked may have gone
            let _ = done.send(answer(serving).await);
        });
        answered.recv().unwrap_or_else(|_| unavailable("this member stops"))
    }
}

pub(crate) fn unavailable(why: &str) -> HttpAnswer {
    HttpAnswer::text("503 Service Unavailable", TEXT, format!("{why}\n"))
}

async fn hash(serving: Arc<Serving>, revision: i64) -> HttpAnswer {
    let service = MaintenanceService { serving };
    match service.hash_kv(tonic::Request::new(pb::HashKvRequest { revision })).await {
        Err(status) => unavailable(status.message()),
        Ok(told) => {
            let pb::HashKvResponse { hash, hash_revision, compact_revision, .. } = told.into_inner();
            HttpAnswer::text(
                "200 OK",
                JSON,
                json!(Told { hash, hash_revision, compact_revision }).to_string(),
            )
        }
    }
}

fn members_body(members: &[Member]) -> String {
    format!("{}\n", members.iter().map(json_of).collect::<serde_json::Value>())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member::testing::member;
    use std::time::Duration;

    #[test]
    fn whoever_asks_before_anybody_serves_is_told_so_at_once() {
        let directory = tempfile::tempdir().unwrap();
        let member = member(&directory.path().join("data"), &[]);
        let early =
            ToNode { node: member.shared().node.clone(), left: BTreeSet::new(), tasks: OnceLock::new() };
        let (told, answer) = mpsc::channel();
        std::thread::spawn(move || {
            let request = Request::read(b"GET /members/users?applied=0 HTTP/1.1\r\n\r\n");
            told.send(early.request(&request).status).unwrap();
        });
        assert_eq!(answer.recv_timeout(Duration::from_secs(20)), Ok("503 Service Unavailable"));
        member.stop();
    }
}
