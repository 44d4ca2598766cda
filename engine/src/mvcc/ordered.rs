//! All visible versions in the order of their revisions, as another store of this kind keeps them.
//!
//! From the compaction revision on that is the order of the records. A version below it may have no record any more, and is found by
//! its key. These are listed and sorted first: 32 bytes of memory each, however long key and value are.

use super::cell::{Body, Entry, Grave, Record, revision_key};
use super::view::{Newest, Seen, View};
use crate::btree;
use crate::pager::page::TreeId;
use crate::pager::{Paged, Pages};
use crate::types::{KeyValue, Revision};
use bytes::Bytes;

/// Their leaves are anywhere in the file: each is asked for so many versions before it is read.
const AHEAD: usize = 128;

/// A version below the compaction revision: its key is the one of that rank in that tree.
struct Old {
    revision: Revision,
    rank: u64,
    tree: TreeId,
    bytes: u32,
}

/// Goes through the versions of one state; every call must be given that same one.
pub struct Ordered {
    old: std::vec::IntoIter<Old>,
    /// The record to go on with after them.
    next: Revision,
}

impl Ordered {
    /// Begins, and tells `plan` of all that will come: revision, whether it is a tombstone, and the bytes of its wire form. No long
    /// value is read for that.
    ///
    /// # Errors
    /// The fault met.
    pub fn begin<P: Pages>(
        view: &View<'_, P>,
        plan: &mut dyn FnMut(Revision, bool, usize),
    ) -> Paged<Ordered> {
        let compacted = view.standing.compacted;
        let mut old = Vec::new();
        for tree in [TreeId::Keys, TreeId::Deleted].into_iter().filter(|_| compacted > 0) {
            let (mut keys, mut rank) = (view.cursor(tree), 0);
            while let Some((key, value)) = keys.next()? {
                if let Some((revision, body)) = view.below_compaction(tree, value)? {
                    old.push(Old { revision, rank, tree, bytes: wire_bytes(&key, &body) as u32 });
                }
                rank += 1;
            }
        }
        old.sort_unstable_by_key(|old| old.revision);
        old.iter().for_each(|old| plan(old.revision, false, old.bytes as usize));
        let next = Revision { main: compacted.max(0), sub: 0 };
        view.visible_records(next, |record, key| {
            let bytes = if record.tombstone { field_bytes(key.len()) } else { wire_bytes(key, &record.body) };
            plan(record.revision, record.tombstone, bytes);
            Ok(true)
        })?;
        Ok(Ordered { old: old.into_iter(), next })
    }

    /// Gives the next versions to `take`, until that wants no more; `false` at the end. A tombstone has nothing but its key.
    ///
    /// # Errors
    /// The fault met.
    pub fn step<P: Pages>(
        &mut self,
        view: &View<'_, P>,
        take: &mut dyn FnMut(Revision, bool, &KeyValue) -> bool,
    ) -> Paged<bool> {
        while let Some(Old { revision, rank, tree, .. }) = self.old.next() {
            if let Some(later) = self.old.as_slice().get(AHEAD) {
                btree::nth_ahead(view.pages, later.tree, view.tree(later.tree), later.rank);
            }
            let miscounted = || view.fault(tree, "as many entries as its branches count", "another number");
            let (key, value) = btree::nth(view.pages, tree, view.tree(tree), rank)?.ok_or_else(miscounted)?;
            let found = view.below_compaction(tree, value)?.filter(|found| found.0 == revision);
            if !take(revision, false, &view.key_value(&key, &found.ok_or_else(miscounted)?.1)?) {
                return Ok(true);
            }
        }
        view.visible_records(self.next, |record, key| {
            let kv = match record.tombstone {
                true => KeyValue { key: Bytes::copy_from_slice(key), ..KeyValue::default() },
                false => view.key_value(key, &record.body)?,
            };
            self.next = Revision { sub: record.revision.sub.saturating_add(1), ..record.revision };
            Ok(take(record.revision, record.tombstone, &kv))
        })
    }
}

impl<'p, P: Pages> View<'p, P> {
    /// The version that is left below the compaction revision of the key that has this entry or grave.
    fn below_compaction(&self, tree: TreeId, value: &'p [u8]) -> Paged<Option<(Revision, Body<'p>)>> {
        let newest = match tree {
            TreeId::Keys => Newest::Live(self.read(tree, Entry::read(value))?),
            _ => Newest::Dead(self.read(tree, Grave::read(value))?),
        };
        let compacted = self.standing.compacted;
        let seen = self.at(&newest, compacted)?.filter(|seen| seen.revision.main < compacted);
        Ok(seen.and_then(|Seen { revision, body }| Some((revision, body?))))
    }

    /// Visits records with their keys until `visit` wants no more; `false` at the end.
    fn visible_records(
        &self,
        from: Revision,
        mut visit: impl FnMut(&Record<'p>, &[u8]) -> Paged<bool>,
    ) -> Paged<bool> {
        let mut records = self.cursor(TreeId::Revisions);
        records.seek(&revision_key(from))?;
        while let Some((at, value)) = records.next()? {
            let record = self.read(TreeId::Revisions, Record::read(&at, value))?;
            let key = self.record_key(&record)?;
            if self.is_visible(&record, &key)? && !visit(&record, &key)? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// A body is the wire form without the key, and without a value that stands in a run.
fn wire_bytes(key: &[u8], body: &Body<'_>) -> usize {
    field_bytes(key.len()) + body.bytes.len() + body.run.map_or(0, |run| field_bytes(run.bytes as usize))
}

/// Tag, length and content; an empty field is left out.
fn field_bytes(content: usize) -> usize {
    content.checked_ilog2().map_or(0, |bits| 2 + bits as usize / 7 + content)
}
