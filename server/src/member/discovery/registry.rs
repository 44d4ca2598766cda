//! etcd's v3 discovery. Another cluster holds, below `/_etcd/registry/TOKEN/`, the number of members in `_config/size` and each one's
//! `name=url` in `members/ID`. Those that came first are the cluster.

use crate::calling::{Calling, Reach};
use crate::config::Config;
use crate::member::identity::member_id;
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::kv_client::KvClient;
use std::time::Duration;
use tonic::{Response, Status};

const LOOK_EVERY: Duration = Duration::from_millis(250);
const PAUSE: Duration = Duration::from_secs(2);

/// Waits for as long as it takes.
pub(super) fn members(
    config: &Config,
    endpoints: &[String],
    reach: &Reach,
    timeout: Duration,
) -> Result<String, String> {
    let calling = Calling::of(reach, &endpoints.join(","))?;
    let urls: Result<Vec<String>, _> = endpoints.iter().map(|endpoint| calling.url_of(endpoint)).collect();
    let mut urls = urls.map_err(|error| format!("--discovery-endpoints: {error}"))?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| error.to_string())?;
    let registry = Registry { calling, timeout };
    loop {
        match runtime.block_on(registry.ask(config, &urls[0])) {
            Ok(answer) => return answer,
            Err(error) => tracing::warn!(url = urls[0], error, "retry connecting to discovery service"),
        }
        urls.rotate_left(1);
        std::thread::sleep(PAUSE);
    }
}

struct Registry {
    calling: Calling,
    timeout: Duration,
}

impl Registry {
    async fn in_time<T>(&self, what: impl Future<Output = T>) -> Result<T, String> {
        tokio::time::timeout(self.timeout, what)
            .await
            .map_err(|_| "no answer within --discovery-request-timeout".to_owned())
    }

    async fn answer<T>(&self, call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, String> {
        self.in_time(call)
            .await?
            .map(Response::into_inner)
            .map_err(|status| self.calling.status_text(&status))
    }

    /// Outside what may pass, inside what the registry says.
    async fn ask(&self, config: &Config, url: &str) -> Result<Result<String, String>, String> {
        let mut kv = KvClient::new(self.in_time(self.calling.connect(url)).await??);
        let token = &config.initial_cluster_token;
        let key = |end: &str| format!("/_etcd/registry/{}/{end}", token.trim_matches('/'));
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();

        let size_key = key("_config/size");
        let size = self
            .answer(kv.range(pb::RangeRequest { key: size_key.clone().into(), ..Default::default() }))
            .await?;
        let size: usize = match size.kvs.first().map(|size| text(&size.value).parse()) {
            Some(Ok(size @ 1..)) => size,
            Some(_) => {
                return Ok(Err(format!(
                    "discovery: size key is bad: {size_key} must hold the number of members"
                )));
            }
            None => {
                return Ok(Err(format!(
                    "discovery: size key not found: put the number of members into {size_key}"
                )));
            }
        };
        let urls: Vec<String> =
            config.initial_advertise_peer_urls.iter().map(|url| url.text.clone()).collect();
        let own = pb::PutRequest {
            key: key(&format!("members/{:x}", member_id(&urls, token))).into(),
            value: urls
                .iter()
                .map(|url| format!("{}={url}", config.name))
                .collect::<Vec<_>>()
                .join(",")
                .into(),
            ..Default::default()
        };
        let all = pb::RangeRequest {
            key: key("members/").into(),
            range_end: key("members0").into(),
            ..Default::default()
        };
        let mut told = 0;
        loop {
            let mut members = self.answer(kv.range(all.clone())).await?.kvs;
            members.retain(|member| member.value.contains(&b'='));
            members.sort_by_key(|member| member.create_revision);
            members.truncate(size);
            let listed = members.iter().map(|member| text(&member.value)).collect::<Vec<_>>().join(",");
            let entry = members.iter().find(|member| member.key == own.key);
            if members.len() == size {
                return Ok(if entry.is_some() {
                    Ok(listed)
                } else {
                    Err(format!("discovery: cluster is full: {listed}"))
                });
            }
            if entry.is_none_or(|entry| entry.value != own.value) {
                self.answer(kv.put(own.clone())).await?;
            } else if std::mem::replace(&mut told, members.len()) != told {
                tracing::info!(size, found = listed, "waiting for peers from discovery service");
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }
}
