//! The first start of a member that was added to a running cluster: it learns from the others who it is, and takes their state.
//!
//! ```text
//! peers of --initial-cluster > an image, as a backup is fetched > this member is in it
//! ```
//! The others know a member by its peer URLs; its id has the time of its adding in it, so that it cannot work it out itself. What
//! the start does with the image: `raftlog/src/adopt.rs`.

use crate::config::{Config, Url};
use crate::fetching::{self, Pace};
use crate::peers::ask;
use crate::tls::Caller;
use coffer_engine::disk::{DiskIo, open_disk};
use coffer_engine::snapshot::Arrived;
use std::path::Path;
use std::time::{Duration, Instant};

/// How long the others are asked before the start is given up: whoever was asked to add this member may know it before they do.
const PATIENCE: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(500);
/// A list of members is no longer than that.
const LIST_BYTES_MAX: u64 = 1 << 20;

/// Fetches the cluster's state to `image`; gives the cluster's id and this member's.
///
/// # Errors
/// What the operator has to do, or what the others said last.
pub(super) fn join(config: &Config, caller: Option<&Caller>, image: &Path) -> Result<(u64, u64), String> {
    let initial = config.initial_cluster.as_ref().map_err(String::clone)?;
    let others: Vec<&Url> = initial
        .iter()
        .filter(|member| member.name != config.name)
        .flat_map(|member| &member.peer_urls)
        .collect();
    if others.is_empty() {
        return Err(
            "--initial-cluster-state=existing: --initial-cluster must name the members that are there, too"
                .into(),
        );
    }
    let own: Vec<&str> = config.initial_advertise_peer_urls.iter().map(|url| url.text.as_str()).collect();
    let until = Instant::now() + PATIENCE;
    loop {
        let mut said = String::new();
        for other in &others {
            // the state may be large, and whoever was not added has no use for it
            let tried = is_listed(&other.text, caller, &own)
                .and_then(|()| fetching::fetch(&other.text, caller, image, Pace::Gently, &|| true))
                .and_then(|_| identity(image, &own));
            match tried {
                Ok(identity) => return Ok(identity),
                Err(error) => said = format!("{}: {error}", other.text),
            }
        }
        if Instant::now() >= until {
            return Err(format!("the cluster could not be joined: {said}"));
        }
        std::thread::sleep(PAUSE);
    }
}

/// Whether a member knows one that is found at `own`.
fn is_listed(url: &str, caller: Option<&Caller>, own: &[&str]) -> Result<(), String> {
    let listed = ask(url, caller, "/members", "")?.text(LIST_BYTES_MAX)?;
    let listed: serde_json::Value = serde_json::from_str(listed.trim())
        .map_err(|_| "what answers there is no member of a cluster".to_owned())?;
    let is_own = |member: &serde_json::Value| {
        let urls = member["peerURLs"].as_array();
        own.iter().all(|url| urls.is_some_and(|urls| urls.iter().any(|other| other == url)))
    };
    if listed.as_array().is_some_and(|members| members.iter().any(is_own)) {
        Ok(())
    } else {
        Err(not_added(own))
    }
}

fn not_added(own: &[&str]) -> String {
    let urls = own.join(",");
    format!(
        "no member of the cluster is found at {urls}; add it first: coffer member add NAME --peer-urls={urls}"
    )
}

/// The cluster that an image was taken of, and who in it is found at `own`.
fn identity(image: &Path, own: &[&str]) -> Result<(u64, u64), String> {
    let mut disk = open_disk(DiskIo::Sync).map_err(|error| error.to_string())?;
    let cluster = Arrived::open(image).and_then(|image| image.cluster(disk.as_mut()));
    let cluster = cluster.map_err(|fault| fault.to_string())?;
    let is_own = |urls: &[String]| own.iter().all(|url| urls.iter().any(|other| other == url));
    let member = cluster.members.values().find(|member| is_own(&member.peer_urls));
    let member = member.ok_or_else(|| not_added(own))?;
    Ok((cluster.cluster_id, member.id))
}
