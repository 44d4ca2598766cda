//! Writes a new page file with the state of a damaged one, of what that and others can still give
//! (`engine/src/mvcc/pieces.rs`).

use super::pieces;
use crate::config::ETCD_CLUSTER_VERSION;
use crate::files;
use crate::moving::Moved;
use crate::moving::taking::{DIRTY_BYTES_MAX, write_some};
use coffer_engine::disk::{DiskIo, open_disk};
use coffer_engine::mvcc::View;
use coffer_engine::mvcc::pieces::{Piece, Piecing, Wanted};
use coffer_engine::store::{Store, StoreOptions, StoreReader};
use coffer_raftlog::offline::{clock, make_durable};
use std::fmt;
use std::path::PathBuf;

const READ_BYTES: usize = 1 << 20;

/// Gives a piece that helps, if anybody else has one.
pub(crate) type Others<'a> = &'a dyn Fn(&Wanted) -> Option<Piece>;

/// What nobody could give.
#[derive(Debug)]
pub(crate) struct Lost {
    from: Wanted,
    /// Where it goes on, if it does and that is known.
    to: Option<Wanted>,
}

impl Lost {
    fn is_before(&self, key: &[u8]) -> bool {
        match (&self.from, &self.to) {
            (_, Some(Wanted::Keys { from, .. })) => **from <= *key,
            (from, _) => matches!(from, Wanted::Leases { .. }),
        }
    }

    fn is_behind(&self, key: &[u8]) -> bool {
        matches!(&self.from, Wanted::Keys { from, .. } if **from > *key)
    }
}

impl fmt::Display for Lost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.to {
            Some(Wanted::Keys { from, .. }) => write!(f, "{}, before \"{}\"", self.from, from.escape_ascii()),
            Some(Wanted::Leases { from, .. }) => write!(f, "{}, before {from:x}", self.from),
            _ => self.from.fmt(f),
        }
    }
}

impl std::error::Error for Lost {}

/// The place of a page file that is not meant to stay.
pub(crate) struct Scratch(pub(crate) PathBuf);

impl Drop for Scratch {
    fn drop(&mut self) {
        // what stays goes before the next one is made
        let _ = files::remove(&self.0);
    }
}

/// What was made.
pub(crate) struct Pieced {
    pub(crate) store: Store,
    /// In their order.
    pub(crate) lost: Vec<Lost>,
    /// Leases that were lost while keys name them: they do not end.
    pub(crate) endless: Vec<i64>,
}

/// Makes the state of `own` anew. If it is to be `whole`, the first piece that nobody has ends it with [`Lost`]. Else it is the newest
/// version of each key that somebody has.
pub(crate) fn piece_together(
    own: &StoreReader,
    others: Others<'_>,
    whole: bool,
    pages: StoreOptions,
) -> Moved<Pieced> {
    let (mut disk, clock) = (open_disk(DiskIo::Sync)?, &mut clock());
    files::remove(&pages.path)?;
    let (mut store, _) =
        Store::open(disk.as_mut(), StoreOptions { dirty_bytes: DIRTY_BYTES_MAX, ..pages }, 0)?;
    store.set_replaying(true);
    let pinned = own.pin_published();
    let view = View::of(&pinned, pinned.root());
    let mut piecing = store.fill(|mvcc| Piecing::begin(&view, whole, mvcc))?;
    let mut take = |piecing: &mut Piecing, piece| -> Moved<()> {
        store.fill(|mvcc| piecing.take(piece, mvcc))??;
        write_some(&mut store, disk.as_mut(), clock)
    };
    let at_hand = |wanted: &Wanted| Some(pieces::of(own, wanted)).filter(|piece| piece.helps(wanted));
    let anywhere = |wanted: &Wanted| at_hand(wanted).or_else(|| others(wanted));
    let mut lost = Vec::new();
    while let Some(from) = piecing.wanted().cloned() {
        let piece = match anywhere(&from).or_else(|| anywhere(&from.last_resort()?)) {
            Some(piece) => piece,
            None if whole => return Err(Lost { from, to: None }.into()),
            None => {
                let rest = view.behind_damage(&from);
                lost.push(Lost { from, to: rest.clone() });
                Piece { rest, ..Piece::default() }
            }
        };
        take(&mut piecing, piece)?;
    }
    // a key that was changed of late stands in the history, too
    let is_lost = |key: &[u8]| {
        lost.get(lost.partition_point(|gap| gap.is_before(key))).is_some_and(|gap| !gap.is_behind(key))
    };
    let mut history = (!lost.is_empty()).then(|| view.whole_history());
    while let Some(mut piece) = history.as_ref().and_then(at_hand) {
        history = piece.rest.take();
        piece.versions.retain(|version| is_lost(&version.kv.key));
        take(&mut piecing, piece)?;
    }
    let endless = store.fill(|mvcc| piecing.end(mvcc))?;
    // the meta of the damaged file still knows these
    let counts = |store: &StoreReader| (store.sizes().keys, store.sizes().leases, store.position().revision);
    let (made, due) = (counts(&store.reader()), counts(own));
    if whole && made != due {
        return Err(format!("keys, leases and revision come to {made:?}, where {due:?} are due").into());
    }
    make_durable(disk.as_mut(), &mut store, clock)?;
    Ok(Pieced { store, lost, endless })
}

/// Gives the image of a store's durable state, some bytes at a time.
pub(crate) fn image_of(store: &Store, take: &mut dyn FnMut(&[u8]) -> Moved<()>) -> Moved<()> {
    let mut image = store.reader().snapshot(ETCD_CLUSTER_VERSION)?;
    let (mut left, mut bytes) = (image.image_bytes(), Vec::new());
    while left > 0 {
        bytes.clear();
        image.read(&mut bytes, READ_BYTES)?;
        left -= bytes.len() as u64;
        take(&bytes)?;
    }
    Ok(())
}
