//! `coffer snapshot save`: asks a member for an image and stores it.
//!
//! The image is written to `FILE.part`, checked against the SHA-256 that ends it, synced, and only then named `FILE`: a
//! file of that name is whole.

use super::args::{ArgumentKind, Arguments, Command, Flag};
use super::calling::{Calling, HOW_TO_CALL};
use super::part_file::PartFile;
use super::{FAILED, Failure, INTERRUPTED, Outcome, one_word};
use crate::progress::Progress;
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use crate::rpc::SNAPSHOT_FORMAT;
use std::path::Path;
use std::process::ExitCode;
use tonic::metadata::MetadataValue;

pub(super) static COMMAND: Command = Command {
    usage: "coffer snapshot save <filename> [flags]",
    about: "Stores a member's snapshot to a given file",
    flags: &[&ENDPOINTS, &FORMAT, &DIAL_TIMEOUT, &COMMAND_TIMEOUT],
    also: &HOW_TO_CALL,
    variables: Some("ETCDCTL_"),
};

static ENDPOINTS: Flag =
    Flag::new("endpoints", ArgumentKind::Text, "127.0.0.1:2379", "the member's gRPC endpoint");
static FORMAT: Flag = Flag::new(
    "format",
    ArgumentKind::Text,
    "coffer",
    "coffer: its own pages, the fastest; etcd: what etcdutl restores, too",
);
pub(super) static DIAL_TIMEOUT: Flag =
    Flag::new("dial-timeout", ArgumentKind::Duration, "2s", "dial timeout for client connections");
static COMMAND_TIMEOUT: Flag =
    Flag::new("command-timeout", ArgumentKind::Duration, "0s", "timeout of the whole command; 0: none");

/// Runs it.
pub(super) fn run(arguments: &Arguments) -> Outcome {
    let file = one_word(arguments, "snapshot save expects one argument <filename>")?;
    let endpoint = one_endpoint(arguments.text("endpoints"))?;
    let format = ["coffer", "etcd"].into_iter().find(|format| *format == arguments.text("format"));
    let format = format.ok_or_else(|| Failure::new(FAILED, "--format is coffer or etcd"))?;
    let calling = Calling::new(arguments)?;
    let url = calling.url(endpoint)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::new(FAILED, error.to_string()))?;
    let limit = Some(arguments.duration("command-timeout")).filter(|limit| !limit.is_zero());
    let saved = runtime.block_on(async {
        let progress = Progress::begin("saving");
        let mut tell = |done, total| progress.set(done, total);
        let save = save(&calling, &url, format, Path::new(file), &mut tell);
        match limit {
            Some(limit) => tokio::time::timeout(limit, save)
                .await
                .unwrap_or_else(|_| Err(interrupted("context deadline exceeded"))),
            None => save.await,
        }
    });
    let version = saved?;
    println!("Snapshot saved at {file}");
    if !version.is_empty() {
        println!("Server version {version}");
    }
    Ok(ExitCode::SUCCESS)
}

fn interrupted(text: impl Into<String>) -> Failure {
    Failure::new(INTERRUPTED, text)
}

fn one_endpoint(endpoints: &str) -> Result<&str, Failure> {
    let endpoints: Vec<&str> = endpoints.split(',').map(str::trim).filter(|each| !each.is_empty()).collect();
    match endpoints[..] {
        [endpoint] => Ok(endpoint),
        _ => Err(interrupted(format!(
            "snapshot must be requested to one selected node, not multiple [{}]",
            endpoints.join(" ")
        ))),
    }
}

/// Saves what the member sends; the version it told. `progress` is told how many bytes are there, and of how many.
async fn save(
    calling: &Calling,
    url: &str,
    format: &'static str,
    path: &Path,
    progress: &mut (dyn FnMut(u64, u64) + Send),
) -> Result<String, Failure> {
    let channel = calling.connect(url).await.map_err(interrupted)?;
    let mut client = MaintenanceClient::new(channel).max_decoding_message_size(usize::MAX);
    let refused = |status: tonic::Status| interrupted(calling.status_text(&status));
    let mut request = tonic::Request::new(pb::SnapshotRequest {});
    request.metadata_mut().insert(SNAPSHOT_FORMAT, MetadataValue::from_static(format));
    let mut stream = client.snapshot(request).await.map_err(refused)?.into_inner();
    let mut part = PartFile::create(path).map_err(interrupted)?;
    let mut version = String::new();
    while let Some(response) = stream.message().await.map_err(refused)? {
        part.write(&response.blob).map_err(interrupted)?;
        progress(part.bytes(), part.bytes().saturating_add(response.remaining_bytes));
        version = response.version;
    }
    part.finish().map_err(interrupted)?;
    Ok(version)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_is_asked_of_one_member() {
        assert_eq!(one_endpoint(" http://a:1, "), Ok("http://a:1"));
        let refused = one_endpoint("a:1,b:2").unwrap_err();
        assert_eq!(refused.text, "snapshot must be requested to one selected node, not multiple [a:1 b:2]");
    }
}
