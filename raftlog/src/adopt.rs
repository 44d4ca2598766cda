//! A member that lacks more of the log than anybody still has, or whose page file is damaged or lost, takes an image of another one
//! in place of that file.
//!
//! The image lies in the data directory, whole, when the member starts, its pages where a page file has them:
//! 1. the log is read: term and vote, its last entry, its newest checkpoint;
//! 2. a page file is made of these pages, as of a later transaction than any that the log names;
//! 3. the log names it as its checkpoint: from here on the old page file is refused;
//! 4. it gets the old one's name, and what is left of the image goes.
//!
//! Ended anywhere, the next start begins with 1 again. An image whose last entry the log has is a checkpoint like any other: what
//! comes after it in the log is applied again. One that is ahead of the log takes the place of all entries. So does one whose last
//! entry is of a later term than a longer log's: what goes on there was never agreed on, and it goes, because the image's last entry
//! is written as the log's. A damaged log is mended before, and what it lacks is noted; so it is for a member that has served and
//! has no log at all any more. An image older than the log's newest checkpoint is of no use and goes. Term and vote stay in the log all
//! the time: a member never votes twice.

use crate::error::Error;
use crate::mending;
use crate::recovery::RecoveryOptions;
use bytes::Bytes;
use coffer_engine::Micros;
use coffer_engine::command::Member;
use coffer_engine::disk::Disk;
use coffer_engine::error::Fault;
use coffer_engine::snapshot::{Arrived, remove_left};
use coffer_engine::store::Durable;
use coffer_engine::wal::{LogEntry, Loss, NewBatch, Opened, Wal};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

/// Takes the image at `image`, if there is one and it is ahead; whether it did.
///
/// # Errors
/// A fault of disk or log. An image that is damaged, or of another cluster, is removed and no error.
pub fn adopt(
    disk: &mut dyn Disk,
    image: &Path,
    options: &RecoveryOptions,
    clock: &mut dyn FnMut() -> Micros,
) -> Result<bool, Error> {
    if !image.exists() {
        return Ok(false);
    }
    // one that is none is told of below
    let standing = Arrived::open(image).map(|image| image.head().standing).unwrap_or_default();
    let applied = standing.applied;
    let mut open = |disk: &mut dyn Disk| -> Result<(Wal, Opened, Log), Error> {
        let mut log = Log::default();
        let (wal, opened) = Wal::open(disk, options.wal.clone(), clock(), &mut |batch| {
            log.take(&batch.entries, applied);
            Ok(())
        })?;
        Ok((wal, opened, log))
    };
    let (mut wal, opened, log) = match open(disk) {
        Err(error) => {
            let pages = Durable { tx: 0, applied, applied_term: standing.applied_term };
            let may_lose =
                members(disk, image).any(|member| member.id != options.member_id && !member.is_learner);
            if !mending::mend(disk, options, pages, may_lose, &error)? {
                return Err(error);
            }
            open(disk)?
        }
        opened => opened?,
    };
    // one that has told where clients find it has served before
    let mut members = members(disk, image);
    if opened.fresh && members.any(|member| member.id == options.member_id && !member.client_urls.is_empty())
    {
        wal.note_loss(disk, Loss::Unknown)?;
    }
    let made = match page_file(image, options, &log, &opened) {
        Ok(made) => made,
        Err(Fault::Io { operation, path, offset, source }) => {
            return Err(Fault::Io { operation, path, offset, source }.into());
        }
        Err(fault) => {
            tracing::warn!(%fault, "the image of another member cannot be used and is removed");
            None
        }
    };
    let Some(Made { path: next, tx, applied, term, goes_on }) = made else {
        remove(image)?;
        return Ok(false);
    };
    wal.set_checkpoint(tx, applied);
    let mut hard_state = opened.hard_state;
    if hard_state.term < term {
        // it never voted in a term that it did not know
        (hard_state.term, hard_state.vote) = (term, 0);
    }
    // what it held is in the image
    let stands_for = LogEntry::new(applied, term, Bytes::new());
    let entries = if applied <= log.last.1 && !goes_on { vec![stands_for] } else { Vec::new() };
    wal.append(NewBatch { hard_state, entries });
    close(disk, &mut wal, clock)?;
    let pages = &options.pages.path;
    std::fs::rename(&next, pages).map_err(failed("name", pages))?;
    sync_directory(pages)?;
    remove(image)?;
    tracing::info!(applied, file = %pages.display(), "took the image of another member in place of the page file");
    Ok(true)
}

/// The members that an image knows.
fn members(disk: &mut dyn Disk, image: &Path) -> impl Iterator<Item = Member> + use<> {
    let cluster = Arrived::open(image).and_then(|image| image.cluster(disk)).unwrap_or_default();
    cluster.members.into_values()
}

/// What the log holds.
#[derive(Default)]
struct Log {
    /// The index of its first entry.
    first: Option<u64>,
    /// Term and index of its last entry.
    last: (u64, u64),
    /// The term of the entry that is the image's last.
    there: Option<u64>,
}

impl Log {
    fn take(&mut self, entries: &[LogEntry], applied: u64) {
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return };
        if self.first.is_none_or(|before| first.index < before) || first.index > self.last.1 + 1 {
            // what comes after an image: nothing before it counts
            (self.first, self.there) = (Some(first.index), None);
        }
        self.last = (last.term, last.index);
        if first.index <= applied {
            self.there = entries.iter().find(|entry| entry.index == applied).map(|entry| entry.term);
        }
    }

    /// Whether it has the image's last entry, or begins right behind it.
    fn goes_on_behind(&self, applied: u64, term: u64) -> bool {
        self.there.map_or(self.first == Some(applied + 1), |there| there == term)
    }
}

/// The page file made of the image.
struct Made {
    path: PathBuf,
    tx: u64,
    /// Its last entry, and that one's term.
    applied: u64,
    term: u64,
    /// Whether the log goes on behind it.
    goes_on: bool,
}

/// Makes the page file, if the image is of use.
fn page_file(
    image: &Path,
    options: &RecoveryOptions,
    log: &Log,
    opened: &Opened,
) -> Result<Option<Made>, Fault> {
    let image = Arrived::open(image)?;
    let (tx_named, applied_named) = opened.checkpoint;
    let (applied, term) = (image.head().standing.applied, image.head().standing.applied_term);
    let last = log.last;
    let goes_on = log.goes_on_behind(applied, term);
    // the log may name it already and hold nothing behind it, while the file has not got its name
    let is_named = applied == applied_named && last.1 <= applied;
    let is_ahead = applied > applied_named && (applied > last.1 || term > last.0);
    if !(image.has_pages() && applied >= applied_named && (goes_on || is_named || is_ahead))
        || image.head().owner[..8] != options.cluster_id.to_be_bytes()
    {
        return Ok(None);
    }
    let tx = image.head().tx.max(tx_named) + 1;
    let path = image.complete(options.pages.owner, tx)?;
    Ok(Some(Made { path, tx, applied, term, goes_on }))
}

fn failed(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Fault {
    let path = path.to_path_buf();
    move |source| Fault::Io { operation, path, offset: 0, source }
}

fn remove(path: &Path) -> Result<(), Fault> {
    std::fs::remove_file(path).map_err(failed("remove", path))?;
    remove_left(path);
    sync_directory(path)
}

fn sync_directory(file: &Path) -> Result<(), Fault> {
    let directory = file.parent().unwrap_or(Path::new("/"));
    File::open(directory).and_then(|directory| directory.sync_all()).map_err(failed("sync", directory))
}

/// Waits until all of the log is durable and nothing of it is under way: who opens it next finds it at rest.
pub(crate) fn close(
    disk: &mut dyn Disk,
    wal: &mut Wal,
    clock: &mut dyn FnMut() -> Micros,
) -> Result<(), Fault> {
    wal.close();
    let mut completions = Vec::new();
    loop {
        let now = clock();
        wal.step(disk, now)?;
        if wal.closed() {
            return Ok(());
        }
        if let Some(full) = wal.no_room() {
            return Err(full);
        }
        disk.wait(wal.wakeup().map(|at| at.saturating_sub(now)));
        disk.poll(&mut completions);
        for completion in completions.drain(..) {
            // nothing but the log has anything under way
            let _ = wal.complete(completion, clock());
        }
    }
}
