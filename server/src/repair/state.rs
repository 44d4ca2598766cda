//! A member that does not run comes by a whole state, and puts it where its next start finds it. It tries, again and again:
//!
//! 1. the image of another member. One that is older than the log's checkpoint is brought there with the log's entries;
//! 2. its own state, pieced together of what it and the others can read.
//!
//! The others may be doing the same. So once the first has failed it answers on its peer port.

use super::pieces;
use super::piecing::{Lost, Scratch, image_of, piece_together};
use crate::accept;
use crate::config::Config;
use crate::fetching::{self, Pace};
use crate::files;
use crate::member::directory::{DataDirectory, recovery_options};
use crate::member::unavailable;
use crate::moving::Moved;
use crate::peers::{self, HttpAnswer, Inbox, PeerOptions, Request};
use crate::tls::Papers;
use bytes::Bytes;
use coffer_engine::disk::{DiskIo, open_disk};
use coffer_engine::mvcc::pieces::{Piece, Wanted};
use coffer_engine::snapshot::{Arrived, Arriving};
use coffer_engine::store::{Store, StoreOptions, StoreReader};
use coffer_engine::wal::Wal;
use coffer_raftlog::error::Error;
use coffer_raftlog::offline::{Stopped, clock, make_durable};
use coffer_raftlog::recovery::{RecoveryOptions, identity_of};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Header of a member that says: I cannot start before one of you is whole, so do not wait for me.
pub(super) const STUCK: &str = "coffer-stuck";
/// A page file in the making.
pub(super) const SCRATCH_NAME: &str = "pages.repair";
/// How long the others are asked, and how long where the member cannot start at all.
const PATIENCE: Duration = Duration::from_secs(15);
const PATIENCE_IF_STUCK: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(500);

/// What the member's own data are.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Own {
    /// It would start with them.
    Damaged,
    /// It does not.
    Unusable,
    /// They are not those of most members: nobody gets anything of them.
    Wrong,
}

/// Returns when an image lies in the data directory, or with what was wrong last.
pub(super) fn take(config: &Config, others: &[String], own: Own) -> Moved<()> {
    let directory = DataDirectory::open(config)?;
    let ids = identity_of(directory.wal_path()).ok().flatten();
    let ids = ids.or_else(|| super::identity_without_log(config, &directory.page_file())).unwrap_or_default();
    let files = recovery_options(config, directory.path(), directory.wal_path(), ids);
    let mut disk = open_disk(DiskIo::Sync)?;
    // a damaged log is mended when the image is taken
    let needed =
        Wal::read(disk.as_mut(), files.wal.clone(), &mut |_| Ok(())).map_or(0, |log| log.checkpoint.1);
    let taking = Taking { papers: Papers::open(config)?, directory, files, others, needed };
    let until = Instant::now() + if own == Own::Unusable { PATIENCE_IF_STUCK } else { PATIENCE };
    let Err(mut error) = taking.fetch() else { return Ok(()) };

    let left = (own != Own::Wrong)
        .then(|| Stopped::read_up_to_damage(disk.as_mut(), &taking.files.pages, &taking.files.wal));
    let left = left.and_then(Result::ok);
    // its own state must not stand in for entries that its log has lost
    let fits_the_log = left.as_ref().is_some_and(|left| {
        left.store.reader().position().applied >= needed.max(1)
            && !matches!(left.damage, Some(Error::EntriesMissing { .. }))
    });
    let left = left.map(|left| left.store);
    let desk = Arc::new(Desk { left: left.as_ref().map(Store::reader), is_stuck: AtomicBool::new(false) });
    let listeners = accept::bind_peers(config, taking.papers.peers.as_ref())?;
    let (_transport, mut peers) = peers::start(PeerOptions::new(ids.0, ids.1, 0), listeners)?;
    peers.deliver(Arc::clone(&desk) as Arc<dyn Inbox>)?;
    loop {
        if let Some(left) = desk.left.as_ref().filter(|_| fits_the_log) {
            match taking.piece_together(left) {
                Ok(()) => return Ok(()),
                Err(lost) if lost.is::<Lost>() => {
                    error = format!("no member that answers can read the {lost}").into()
                }
                Err(other) => error = other,
            }
        }
        if Instant::now() >= until {
            return Err(error);
        }
        desk.is_stuck.store(own != Own::Damaged, Ordering::Relaxed);
        std::thread::sleep(PAUSE);
        desk.is_stuck.store(false, Ordering::Relaxed);
        let Err(next) = taking.fetch() else { return Ok(()) };
        error = next;
    }
}

struct Taking<'a> {
    papers: Papers,
    directory: DataDirectory,
    files: RecoveryOptions,
    others: &'a [String],
    /// The entry that a page file must have applied for the log to go on behind it.
    needed: u64,
}

impl Taking<'_> {
    fn fetch(&self) -> Moved<()> {
        let mut said = "no other member is known".to_owned();
        for from in self.others {
            match self.fetch_from(from) {
                Ok(()) => return Ok(()),
                Err(error) => said = format!("{from}: {error}"),
            }
        }
        Err(said.into())
    }

    fn fetch_from(&self, from: &str) -> Moved<()> {
        let (began, path) = (Instant::now(), self.directory.image());
        let bytes = fetching::fetch(from, self.papers.caller.as_ref(), &path, Pace::Quickly, &|| true)?;
        tracing::info!(from, bytes, took = ?began.elapsed(), "fetched the state of another member");
        let image = Arrived::open(&path)?;
        let applied = image.head().standing.applied;
        if applied >= self.needed {
            return Ok(());
        }
        let (_scratch, pages) = self.scratch();
        files::remove(&path)?;
        files::rename(&image.complete(pages.owner, image.head().tx + 1)?, &pages.path)?;
        if image.head().owner[..8] != pages.owner[..8] {
            return Err("it is of another cluster".into());
        }
        let mut disk = open_disk(DiskIo::Sync)?;
        let mut older = Stopped::read(disk.as_mut(), &pages, &self.files.wal)?;
        // a log with a gap was not read to its end, and what it has before the gap may have been replaced
        let is_read = older.hard_state.term > 0;
        while older.store.applied() < self.needed {
            if !is_read || older.try_next()?.is_none() {
                return Err(format!("it has applied entry {applied}, and {} is needed", self.needed).into());
            }
        }
        make_durable(disk.as_mut(), &mut older.store, &mut clock())?;
        self.put(&older.store)
    }

    fn piece_together(&self, left: &StoreReader) -> Moved<()> {
        let (began, (_scratch, pages)) = (Instant::now(), self.scratch());
        self.put(&piece_together(left, &|wanted| self.piece(wanted), true, pages)?.store)?;
        tracing::info!(took = ?began.elapsed(), "no member has a whole page file: pieced one together of what each can read");
        Ok(())
    }

    /// One that does not answer may be starting again just now.
    fn piece(&self, wanted: &Wanted) -> Option<Piece> {
        let (began, mut silent) = (Instant::now(), Vec::from_iter(self.others));
        while !silent.is_empty() && began.elapsed() < PATIENCE {
            for url in std::mem::take(&mut silent) {
                match pieces::fetch(url, self.papers.caller.as_ref(), self.files.cluster_id, wanted) {
                    Ok(piece) if piece.helps(wanted) => return Some(piece),
                    Ok(_) => {}
                    Err(_) => silent.push(url),
                }
            }
            if !silent.is_empty() {
                std::thread::sleep(PAUSE);
            }
        }
        None
    }

    fn scratch(&self) -> (Scratch, StoreOptions) {
        let path = self.directory.path().join(SCRATCH_NAME);
        (Scratch(path.clone()), StoreOptions { path, ..self.files.pages.clone() })
    }

    fn put(&self, store: &Store) -> Moved<()> {
        let mut image = Arriving::new(&self.directory.image());
        image_of(store, &mut |bytes| Ok(image.write(bytes)?))?;
        Ok(image.finish()?)
    }
}

/// Answers on the peer port meanwhile.
struct Desk {
    left: Option<StoreReader>,
    is_stuck: AtomicBool,
}

impl Inbox for Desk {
    fn frame(&self, _: Bytes) {}

    fn unreachable(&self, _: u64) {}

    fn request(&self, request: &Request) -> HttpAnswer {
        if let Some(left) = self.left.as_ref().filter(|_| request.target.starts_with(pieces::TARGET)) {
            return pieces::answer(left, request);
        }
        let mut answer = unavailable("this member repairs its page file");
        if self.is_stuck.load(Ordering::Relaxed) {
            answer.headers = format!("{STUCK}: yes\r\n");
        }
        answer
    }
}
