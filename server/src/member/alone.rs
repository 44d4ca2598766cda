//! `--force-new-cluster`: a member goes on as the only one, with its data and its ids.
//!
//! The others have not agreed to that, and may come back with a longer log. So their ids stand in the file `removed`, one a line, and
//! whoever greets with one of them is told that it was removed.

use super::directory::{DataDirectory, IMAGE_NAME, recovery_options};
use crate::config::Config;
use crate::files::{self, failed};
use coffer_engine::disk::{Disk, DiskIo, open_disk};
use coffer_engine::error::Fault;
use coffer_raftlog::adopt::adopt;
use coffer_raftlog::error::Error;
use coffer_raftlog::offline::{clock, go_on_alone};
use coffer_raftlog::recovery::RecoveryOptions;
use std::collections::BTreeSet;
use std::path::Path;

const REMOVED_NAME: &str = "removed";

/// Does it before a start.
pub(super) fn force(config: &Config, directory: &DataDirectory, ids: (u64, u64)) -> Result<(), Error> {
    let options = recovery_options(config, directory.path(), directory.wal_path(), ids);
    let mut disk = open_disk(DiskIo::Sync).map_err(failed("start reading", directory.path()))?;
    let revision = leave_the_others(disk.as_mut(), &options, config.force_new_cluster_bump)?;
    tracing::warn!(
        revision,
        "next-step" = "leave out --force-new-cluster before you add members: each start with it removes them",
        "forcing restart member: it is the only one of its cluster now"
    );
    Ok(())
}

/// Gives the revision.
pub(crate) fn leave_the_others(
    disk: &mut dyn Disk,
    options: &RecoveryOptions,
    bump: Option<i64>,
) -> Result<i64, Error> {
    let pages = &options.pages.path;
    adopt(disk, &pages.with_file_name(IMAGE_NAME), options, &mut clock())?;
    go_on_alone(disk, options, bump, &mut |others| {
        let mut ids = removed(pages)?;
        ids.extend(others.iter().map(|other| other.id));
        files::write(
            &pages.with_file_name(REMOVED_NAME),
            ids.iter().map(|id| format!("{id:x}\n")).collect::<String>(),
        )?;
        // a repair must not take their state either
        files::write(&pages.with_file_name(crate::repair::PEERS_NAME), "")
    })
}

/// Whom the member with this page file has left.
pub(crate) fn removed(pages: &Path) -> Result<BTreeSet<u64>, Fault> {
    let path = pages.with_file_name(REMOVED_NAME);
    let bytes = if path.exists() { std::fs::read(&path).map_err(failed("read", &path))? } else { Vec::new() };
    Ok(String::from_utf8_lossy(&bytes).lines().filter_map(|id| u64::from_str_radix(id, 16).ok()).collect())
}
