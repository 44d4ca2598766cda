//! One of the two clusters, and what its errors mean for a migration.

use crate::cli::args::Arguments;
use crate::cli::calling::{Called, Calling};
use crate::cli::{BAD_ARGUMENTS, Failure};
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::kv_client::KvClient;
use crate::proto::etcdserverpb::lease_client::LeaseClient;
use bytes::Bytes;
use std::time::Duration;
use tonic::{Code, Response, Status};

/// As the first key and as the end of a range: all keys.
pub(super) const ALL: Bytes = Bytes::from_static(&[0]);
const ANSWERS_WITHIN: Duration = Duration::from_secs(20);

/// Why it does not go on.
#[derive(Debug)]
pub(super) enum Stop {
    /// Another connection may help.
    ForNow(String),
    ForGood(String),
}

impl Stop {
    /// The target cannot become what the source is.
    pub(super) fn apart(why: &str) -> Stop {
        Stop::ForGood(format!(
            "{why}. Begin with a target that is restored from a new snapshot of the source (etcdctl snapshot save; coffer or etcdutl \
             snapshot restore), and let nobody else write to it"
        ))
    }

    pub(super) fn compacted() -> Stop {
        Stop::apart("the source has compacted revisions that the target lacks")
    }
}

impl From<Status> for Stop {
    fn from(status: Status) -> Stop {
        let text = status.message().to_owned();
        match status.code() {
            Code::OutOfRange if text.contains("compacted") => Stop::compacted(),
            Code::OutOfRange => Stop::apart("the target is ahead of the source"),
            Code::InvalidArgument if text.contains("too many operations") || text.contains("too large") => {
                Stop::ForGood(format!(
                    "{text}: raise the target's --max-txn-ops and --max-request-bytes, and run this again"
                ))
            }
            Code::InvalidArgument | Code::PermissionDenied if !text.contains("revision of auth store") => {
                Stop::ForGood(text)
            }
            _ => Stop::ForNow(text),
        }
    }
}

/// The answer to a request, if it comes in time.
pub(super) async fn soon<T>(request: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Status> {
    let answer = tokio::time::timeout(ANSWERS_WITHIN, request).await;
    answer.map_err(|_| Status::deadline_exceeded("a member does not answer"))?.map(Response::into_inner)
}

/// How one is reached.
pub(super) struct Cluster {
    calling: Calling,
    pub(super) urls: Vec<String>,
}

impl Cluster {
    pub(super) fn new(arguments: &Arguments, flag: &str, prefix: &str) -> Result<Cluster, Failure> {
        let calling = Calling::by(arguments, prefix, arguments.text(flag))?;
        let endpoints = arguments.text(flag).split(',').map(str::trim).filter(|each| !each.is_empty());
        let urls: Vec<String> = endpoints.map(|endpoint| calling.url(endpoint)).collect::<Result<_, _>>()?;
        if urls.is_empty() {
            return Err(Failure::new(
                BAD_ARGUMENTS,
                format!("--{flag} must name the endpoints of a cluster"),
            ));
        }
        Ok(Cluster { calling, urls })
    }

    /// Connects to the next of its members that answers.
    pub(super) async fn connect(&mut self) -> Result<Side, Stop> {
        let mut said = String::new();
        for _ in 0..self.urls.len() {
            self.urls.rotate_left(1);
            match tokio::time::timeout(ANSWERS_WITHIN, self.calling.connect(&self.urls[0])).await {
                Ok(Ok(channel)) => return Ok(Side(channel)),
                Ok(Err(why)) if why.contains("authentication failed") => {
                    return Err(Stop::ForGood(format!("{}: {why}", self.urls[0])));
                }
                Ok(Err(why)) => said = why,
                Err(_) => said = format!("{} does not answer", self.urls[0]),
            }
        }
        Err(Stop::ForNow(said))
    }
}

/// A connection to one.
pub(super) struct Side(Called);

impl Side {
    pub(super) fn channel(&self) -> Called {
        self.0.clone()
    }

    pub(super) fn kv(&self) -> KvClient<Called> {
        KvClient::new(self.channel()).max_decoding_message_size(usize::MAX)
    }

    pub(super) fn leases(&self) -> LeaseClient<Called> {
        LeaseClient::new(self.channel()).max_decoding_message_size(usize::MAX)
    }

    pub(super) async fn range(&self, request: pb::RangeRequest) -> Result<pb::RangeResponse, Status> {
        soon(self.kv().range(request)).await
    }

    pub(super) async fn revision(&self) -> Result<i64, Status> {
        let answer =
            self.range(pb::RangeRequest { key: ALL, count_only: true, ..Default::default() }).await?;
        Ok(answer.header.unwrap_or_default().revision)
    }

    pub(super) async fn lease(&self, id: i64, keys: bool) -> Result<pb::LeaseTimeToLiveResponse, Status> {
        soon(self.leases().lease_time_to_live(pb::LeaseTimeToLiveRequest { id, keys })).await
    }
}
