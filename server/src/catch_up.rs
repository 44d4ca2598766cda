//! A member that lacks more of the log than anybody still has fetches an image of the leader, as a backup is fetched, and starts
//! again with it. What the start does with the image: `raftlog/src/adopt.rs`.

use crate::fetching::{self, Pace};
use crate::member::directory::IMAGE_NAME;
use crate::serving::{Serving, Shared};
use coffer_engine::snapshot::remove_left;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// Told when the process is to start again, with an image in its data directory.
pub static RESTART: Notify = Notify::const_new();

/// How often a member looks whether it needs an image.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Pause after an image could not be fetched.
const PAUSE: Duration = Duration::from_secs(5);

/// Looks after it as long as the member runs. One that is alone needs nobody, and may not stay alone.
pub async fn run(serving: Arc<Serving>) {
    let shared = &serving.shared;
    let left = shared.config.data_dir.join(IMAGE_NAME);
    // before the next one is fetched
    let _ = tokio::task::spawn_blocking(move || remove_left(&left)).await;
    while !shared.is_stopping() {
        tokio::time::sleep(LOOK_EVERY).await;
        let Some(leader) = shared.node.image_wanted() else { continue };
        // on a thread of its own, which may wait for the disk while this one serves
        let own = Arc::clone(shared);
        let fetched = tokio::task::spawn_blocking(move || fetch(&own, leader)).await;
        match fetched.unwrap_or_else(|error| Err(error.to_string())) {
            Ok(()) => return RESTART.notify_one(),
            Err(error) => {
                tracing::warn!(
                    from = %format_args!("{leader:x}"),
                    error,
                    "this member lacks too much of the log and could not fetch the leader's state; it tries again"
                );
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}

fn fetch(shared: &Shared, leader: u64) -> Result<(), String> {
    let members = shared.reader().members();
    let member = members.into_iter().find(|member| member.id == leader);
    let member = member.ok_or("the leader came after all that is known here")?;
    let began = Instant::now();
    let mut error = "it has no peer URL".to_owned();
    for url in &member.peer_urls {
        tracing::info!(from = %url, "this member lacks too much of the log: fetching the leader's state");
        let image = shared.config.data_dir.join(IMAGE_NAME);
        match fetching::fetch(url, shared.papers.caller.as_ref(), &image, Pace::Gently, &|| {
            !shared.is_stopping()
        }) {
            Ok(bytes) => {
                tracing::info!(bytes, took = ?began.elapsed(), "fetched the leader's state");
                return Ok(());
            }
            Err(failure) => error = failure,
        }
    }
    Err(error)
}
