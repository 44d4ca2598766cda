//! One state, pieced together of several that are damaged in different places.
//!
//! No page of one member fits into another one's file, and members seldom stand at the same entry. But a revision is the same wherever
//! it is kept. So the state is made anew, as [`foreign`](super::foreign) does it, and each piece is taken from whoever can read it:
//!
//! | part | who has it |
//! |---|---|
//! | leases | who has applied just the same entries: leases have no history |
//! | the keys as of the compaction revision | who has come that far, and has not compacted further |
//! | each later revision | who has it still, and already |
//!
//! Members, users and alarms are in memory once a page file is open. All else is made of these parts.

use super::apply::Mvcc;
use super::cell::{Body, Record, lease_key, read_lease_key, read_lease_value, revision_key};
use super::foreign::{Taken, is_oldest};
use super::history::tombstone;
use super::range::Slice;
use super::view::{Seen, View};
use crate::auth::Auth;
use crate::btree;
use crate::pager::page::TreeId;
use crate::pager::root::{Cluster, Standing};
use crate::pager::{Paged, Pages, PagesMut};
use crate::types::{KeyRange, LeaseInfo, Revision, Version};
use bytes::Bytes;
use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

/// A part, from some place on. Of two places the later one is the greater.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Wanted {
    /// Leases.
    Leases {
        /// As this entry has left them.
        applied: u64,
        /// The lowest id.
        from: i64,
    },
    /// The first of [`Wanted::Keys`], looked for in all records: the way from its entry leads over several, and each member may have
    /// lost another one.
    Searched {
        /// The revision that sees it.
        at: i64,
        /// The key.
        key: Bytes,
    },
    /// One version of each key.
    Keys {
        /// The revision that sees it.
        at: i64,
        /// Whether what that very revision deletes is told.
        deletes: bool,
        /// The first key.
        from: Bytes,
    },
    /// All changes.
    History {
        /// The last revision.
        up_to: i64,
        /// The first one.
        from: Revision,
    },
}

impl Wanted {
    /// The same by a slower way, if there is one.
    pub fn last_resort(&self) -> Option<Wanted> {
        let Wanted::Keys { at, deletes: true, from } = self else { return None };
        Some(Wanted::Searched { at: *at, key: from.clone() })
    }
}

impl fmt::Display for Wanted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Wanted::Leases { from: i64::MIN, .. } => write!(f, "leases from the first on"),
            Wanted::Leases { from, .. } => write!(f, "leases from {from:x} on"),
            Wanted::Keys { from, .. } | Wanted::Searched { key: from, .. } => {
                write!(f, "keys from \"{}\" on", from.escape_ascii())
            }
            Wanted::History { from, .. } => {
                write!(f, "changes from revision {} on", from.main)
            }
        }
    }
}

/// The beginning of what was wanted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Piece {
    /// By id, without their keys.
    pub leases: Vec<LeaseInfo>,
    /// By key, or by revision.
    pub versions: Vec<Version>,
    /// What is left of that part.
    pub rest: Option<Wanted>,
}

impl Piece {
    /// Whether less is left than was wanted.
    pub fn helps(&self, wanted: &Wanted) -> bool {
        self.rest.as_ref().is_none_or(|rest| rest > wanted)
    }
}

fn behind(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

impl<'p, P: Pages> View<'p, P> {
    /// What is wanted, until the slice is used up or damage is met. Nothing, if this state does not have it.
    pub fn piece(&self, wanted: &Wanted, mut slice: Slice) -> Piece {
        let (mut piece, mut rest) = (Piece::default(), wanted.clone());
        let mut has_room = |version: Option<Version>| {
            let bytes = version.as_ref().map_or(0, |version| version.kv.key.len() + version.kv.value.len());
            piece.versions.extend(version);
            slice = Slice { keys: slice.keys.saturating_sub(1), bytes: slice.bytes.saturating_sub(bytes) };
            slice.keys > 0 && slice.bytes > 0
        };
        let Standing { applied: own, compacted, revision, .. } = *self.standing;
        let is_all = match &mut rest {
            Wanted::Leases { applied, from } if *applied == own => self.leases_from(from, |lease| {
                piece.leases.push(lease);
                has_room(None)
            }),
            Wanted::Keys { at, deletes, from } if (compacted..=revision).contains(at) => {
                self.keys_from(from, *at, *deletes, has_room)
            }
            Wanted::History { up_to, from } if from.main > compacted => {
                self.changes_from(from, *up_to, has_room)
            }
            Wanted::Searched { at, key } if compacted <= *at => {
                if let Some(version) = self.search(key, *at) {
                    has_room(version.filter(|version| !version.tombstone || version.revision.main == *at));
                    rest = Wanted::Keys { at: *at, deletes: true, from: behind(key) };
                }
                Ok(false)
            }
            _ => Ok(false),
        };
        let rest = match is_all {
            Ok(is_all) => (!is_all).then_some(rest),
            Err(_) => self.up_to_damage(&rest).max(Some(rest)),
        };
        Piece { rest, ..piece }
    }

    /// Goes on from behind the last entry to where the damaged leaf begins: another member may have lost just the one before it.
    fn up_to_damage(&self, rest: &Wanted) -> Option<Wanted> {
        let end = |tree, from: &[u8]| btree::empty_up_to(self.pages, tree, self.tree(tree), from).ok();
        // a separator may be shorter than the keys
        let of_fixed = |tree, from: &[u8]| Some([end(tree, from)??, vec![0; from.len()]].concat());
        Some(match *rest {
            Wanted::Leases { applied, from } => Wanted::Leases {
                applied,
                from: read_lease_key(&of_fixed(TreeId::Leases, &lease_key(from))?[..8]).ok()?,
            },
            Wanted::Keys { at, deletes, ref from } => {
                let ends = [end(TreeId::Keys, from)?, end(TreeId::Deleted, from)?];
                Wanted::Keys { at, deletes, from: ends.into_iter().flatten().min()?.into() }
            }
            Wanted::History { up_to, from } => {
                let end =
                    u128::from_be_bytes(*of_fixed(TreeId::Revisions, &revision_key(from))?.first_chunk()?);
                Wanted::History { up_to, from: Revision { main: (end >> 64) as i64, sub: end as i64 } }
            }
            Wanted::Searched { .. } => return None,
        })
    }

    /// Like the next two, it moves `from` on as it reads, and says whether it has come to the end.
    fn leases_from(&self, from: &mut i64, mut take: impl FnMut(LeaseInfo) -> bool) -> Paged<bool> {
        let mut leases = self.cursor(TreeId::Leases);
        leases.seek(&lease_key(*from))?;
        while let Some((key, value)) = leases.next()? {
            let id = self.read(TreeId::Leases, read_lease_key(&key))?;
            let (granted_ttl, deadline_ms) = self.read(TreeId::Leases, read_lease_value(value))?;
            *from = id.saturating_add(1);
            if !take(LeaseInfo { id, granted_ttl, deadline_ms, keys: Vec::new() }) {
                return Ok(id == i64::MAX);
            }
        }
        Ok(true)
    }

    fn keys_from(
        &self,
        from: &mut Bytes,
        at: i64,
        deletes: bool,
        mut take: impl FnMut(Option<Version>) -> bool,
    ) -> Paged<bool> {
        let range = KeyRange::new(from.clone(), "\0");
        let mut keys = self.walk(&range, deletes || at < self.current)?;
        while let Some((key, newest)) = keys.next()? {
            let counts = |seen: &Seen<'_>| seen.body.is_some() || deletes && seen.revision.main == at;
            let version = self.at(&newest, at).and_then(|seen| {
                seen.filter(counts).map(|seen| self.version(&key, seen.revision, seen.body)).transpose()
            });
            *from = if version.is_ok() { behind(&key) } else { Bytes::copy_from_slice(&key) };
            if !take(version?) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn changes_from(
        &self,
        from: &mut Revision,
        up_to: i64,
        mut take: impl FnMut(Option<Version>) -> bool,
    ) -> Paged<bool> {
        let mut records = self.cursor(TreeId::Revisions);
        records.seek(&revision_key(*from))?;
        while let Some((at, value)) = records.next()? {
            let record = self.read(TreeId::Revisions, Record::read(&at, value))?;
            if record.revision.main > up_to {
                break;
            }
            *from = record.revision;
            let version = self.change(&record)?;
            from.sub = from.sub.saturating_add(1);
            if !take(Some(version)) {
                return Ok(false);
            }
        }
        Ok(self.current >= up_to)
    }

    /// The version of a key that a revision sees, or that there is none, if a record that can be read tells it.
    fn search(&self, key: &[u8], at: i64) -> Option<Option<Version>> {
        let (tree, mut from) = (TreeId::Revisions, Bytes::new());
        let tells = |record: Record<'p>| {
            self.record_key(&record).ok().filter(|own| **own == *key)?;
            if record.revision.main <= at {
                // compaction has left only that one
                return self.change(&record).ok().filter(|_| self.standing.compaction_done == at).map(Some);
            }
            let seen = record
                .previous
                .is_none_or(|previous| previous.main <= at)
                .then(|| self.just_before(&record))?
                .ok()?;
            seen.map(|seen| self.version(key, seen.revision, seen.body)).transpose().ok()
        };
        loop {
            let mut last = Cow::from(btree::first_readable(self.pages, tree, self.tree(tree)?, None, &from)?);
            let mut records = self.cursor(tree);
            records.seek(&last).ok()?;
            while let Ok(Some((place, value))) = records.next() {
                if let Some(told) = Record::read(&place, value).ok().and_then(tells) {
                    return Some(told);
                }
                last = last.max(place);
            }
            from = behind(&last);
        }
    }

    fn change(&self, record: &Record<'p>) -> Paged<Version> {
        self.version(&self.record_key(record)?, record.revision, (!record.tombstone).then_some(record.body))
    }

    /// Without a body it is a tombstone.
    pub(super) fn version(&self, key: &[u8], revision: Revision, body: Option<Body<'_>>) -> Paged<Version> {
        let kv = match &body {
            Some(body) => self.key_value(key, body)?,
            None => tombstone(Bytes::copy_from_slice(key), revision.main),
        };
        Ok(Version { revision, kv: Arc::new(kv), tombstone: body.is_none() })
    }

    /// Where leases, or the newest keys, can be read again behind damage that `wanted` begins with; `None` if nowhere.
    pub fn behind_damage(&self, wanted: &Wanted) -> Option<Wanted> {
        let next = |tree, from: &[u8]| btree::first_readable(self.pages, tree, self.tree(tree)?, None, from);
        match *wanted {
            Wanted::Leases { applied, from } => {
                let next = next(TreeId::Leases, &lease_key(from.checked_add(1)?))?;
                Some(Wanted::Leases { applied, from: read_lease_key(&next).ok()? })
            }
            Wanted::Keys { at, deletes, ref from } => {
                let next = next(TreeId::Keys, from)?;
                // the key is there, its value is not
                Some(Wanted::Keys {
                    at,
                    deletes,
                    from: if *from == next { behind(from) } else { next.into() },
                })
            }
            Wanted::Searched { .. } | Wanted::History { .. } => None,
        }
    }

    /// From where on history can be read to its end: the last change of a key in there is its newest version.
    pub fn whole_history(&self) -> Wanted {
        let mut from = Revision { main: self.current + 1, sub: 0 };
        let mut records = self.cursor(TreeId::Revisions);
        let is_placed = records.seek_last_below(None).is_ok();
        while is_placed
            && let Ok(Some((at, value))) = records.prev()
            && let Ok(record) = Record::read(&at, value)
            && record.revision.main > self.standing.compacted
            && self.change(&record).is_ok()
        {
            from = record.revision;
        }
        Wanted::History { up_to: self.current, from }
    }
}

/// A state in the making.
#[derive(Debug)]
pub struct Piecing {
    standing: Standing,
    cluster: Arc<Cluster>,
    /// The parts that are left, the next one last.
    wanted: Vec<Wanted>,
    taken: Taken,
}

impl Piecing {
    /// Begins to make the state `like` in a store that is new. Without `history` it is compacted up to its current revision.
    ///
    /// # Errors
    /// Why there can be no such store.
    pub fn begin(
        like: &View<'_, impl Pages>,
        history: bool,
        into: &mut Mvcc<impl PagesMut>,
    ) -> Result<Piecing, String> {
        let standing @ Standing { applied, compacted, revision, .. } = *like.standing;
        into.begin_taking(if history { compacted } else { revision })?;
        let at = if history { compacted.max(1) } else { revision };
        let wanted = [
            (at < revision)
                .then_some(Wanted::History { up_to: revision, from: Revision { main: at + 1, sub: 0 } }),
            (at > 1).then_some(Wanted::Keys { at, deletes: history, from: Bytes::new() }),
            Some(Wanted::Leases { applied, from: i64::MIN }),
        ];
        let wanted = wanted.into_iter().flatten().collect();
        Ok(Piecing { standing, cluster: Arc::clone(like.cluster), wanted, taken: Taken::default() })
    }

    /// What it needs next.
    pub fn wanted(&self) -> Option<&Wanted> {
        self.wanted.last()
    }

    /// Takes in a piece of that. At the end, without history, newer versions of any key may follow.
    ///
    /// # Errors
    /// Outside the fault met, inside why it does not fit to what has come.
    pub fn take(&mut self, piece: Piece, into: &mut Mvcc<impl PagesMut>) -> Paged<Result<(), String>> {
        for lease in &piece.leases {
            into.put_lease(lease.id, lease.granted_ttl, lease.deadline_ms)?;
        }
        let compacted = into.standing.compacted;
        for version in &piece.versions {
            if is_oldest(version, compacted)
                && let Err(odd) = into.take_oldest(version, &mut self.taken)?
            {
                return Ok(Err(odd));
            }
            if version.revision.main > compacted
                && let Err(odd) = into.take_version(version, &mut self.taken)?
            {
                return Ok(Err(odd));
            }
        }
        self.wanted.pop();
        self.wanted.extend(piece.rest);
        Ok(Ok(()))
    }

    /// Ends it. Gives the leases that keys name and that have not come: they are made anew, and do not end.
    ///
    /// # Errors
    /// The fault met.
    pub fn end(self, into: &mut Mvcc<impl PagesMut>) -> Paged<Vec<i64>> {
        into.take_place(self.standing.applied, self.standing.applied_term);
        into.standing.clock_ms = self.standing.clock_ms;
        into.set_cluster(Cluster::clone(&self.cluster))?;
        into.end_taking(Auth::clone(&self.cluster.auth))
    }
}
