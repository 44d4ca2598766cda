//! All changes that the members ever made, as the first one to make each told it. Members give up what is compacted; here it stays,
//! so that whatever one of them tells of any revision can be held against it.

use crate::driver::mix;
use bytes::Bytes;
use coffer_engine::error::ReadError;
use coffer_engine::mvcc::{Event, KeyRange};
use coffer_engine::store::StoreReader;
use coffer_engine::types::{EventKind, KeyValue};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Events that are read at once.
const PAGE: usize = 1_000;

/// The changes.
#[derive(Debug, Default)]
pub struct History {
    events: Vec<Event>,
    /// Of each revision from 2 on: how many events there were at its end, and the hash over them.
    ends: Vec<(usize, u64)>,
    /// Which of the events are a key's.
    keys: BTreeMap<Bytes, Vec<usize>>,
}

pub(super) fn chain(mut hash: u64, event: &Event) -> u64 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(&event.kv.key);
    crc.update(&event.kv.value);
    for word in [event.kv.mod_revision as u64, event.kv.version as u64, u64::from(crc.finalize())] {
        hash = mix(hash ^ word);
    }
    hash
}

impl History {
    /// The last revision that is known.
    pub fn last(&self) -> i64 {
        self.ends.len() as i64 + 1
    }

    /// All events of revision `from` and later ones.
    pub fn since(&self, from: i64) -> &[Event] {
        &self.events[self.end(from - 1).0..]
    }

    /// How many events there are up to a revision that is known, and the hash over them.
    fn end(&self, revision: i64) -> (usize, u64) {
        let place = (revision - 2).min(self.ends.len() as i64 - 1);
        usize::try_from(place).map_or((0, 0), |place| self.ends[place])
    }

    /// The hash over all events up to a revision.
    pub(super) fn chain_at(&self, revision: i64) -> u64 {
        self.end(revision).1
    }

    /// Takes what is new of events that a member tells, if they follow on what is known.
    pub(super) fn take(&mut self, events: &[Event]) {
        let known = self.last();
        let new = &events[events.partition_point(|event| event.kv.mod_revision <= known)..];
        if new.first().is_none_or(|first| first.kv.mod_revision != known + 1) {
            return;
        }
        for event in new {
            let hash = chain(self.ends.last().map_or(0, |end| end.1), event);
            self.keys.entry(event.kv.key.clone()).or_default().push(self.events.len());
            self.events.push(event.clone());
            let end = (self.events.len(), hash);
            if event.kv.mod_revision > self.last() {
                self.ends.push(end);
            } else if let Some(last) = self.ends.last_mut() {
                *last = end; // one of several in a revision
            }
        }
    }

    /// Takes what is new in a member's store: one that applied something while it started has told nobody.
    pub(super) fn read_on(&mut self, reader: &StoreReader) -> Result<(), ReadError> {
        while reader.position().revision > self.last() {
            let page = reader.history(&KeyRange::all(), self.last() + 1, PAGE)?;
            self.take(&page.events);
        }
        Ok(())
    }

    /// A key as it was at a revision; `None` if it was not there.
    pub fn at(&self, key: &[u8], revision: i64) -> Option<&Arc<KeyValue>> {
        let events = self.keys.get(key)?;
        let older = events.partition_point(|&event| self.events[event].kv.mod_revision <= revision);
        let last = &self.events[events[older.checked_sub(1)?]];
        (last.kind == EventKind::Put).then_some(&last.kv)
    }

    /// Whether the events name what each key was before; up to revision `compacted` that may be gone.
    ///
    /// # Errors
    /// One does not.
    pub fn check_before(&self, events: &[Event], compacted: i64) -> Result<(), String> {
        for event in events {
            let (key, revision) = (&event.kv.key, event.kv.mod_revision);
            let before = self.at(key, revision - 1);
            if event.prev_kv.as_ref() != before && (event.prev_kv.is_some() || revision > compacted) {
                return Err(format!(
                    "was told {:?} as what came before revision {revision}: {before:?}",
                    event.prev_kv
                ));
            }
        }
        Ok(())
    }
}
