//! Whether what clients were told is linearizable, in one pass: the revisions in the answers give the order.
//!
//! Each command's number stands in the values that it writes. So the history that the members have in the end says what became
//! of every command, also of those that were never answered, and a model that goes through it says whether each answer was right.

#![allow(missing_docs, reason = "kinds of requests and their fields are what their names say")]

use coffer_engine::command::{Compare, CompareResult, CompareTarget};
use coffer_engine::mvcc::{Event, KeyRange};
use coffer_engine::types::EventKind;
use std::collections::BTreeMap;

/// Bytes of a value before what fills it up: the number, and which branch of a txn wrote it.
pub(super) const VALUE_BYTES: usize = 5;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum What {
    /// `found`: the command whose value it saw, if any; nothing where the member could not be asked any more.
    Read {
        key: String,
        found: Option<Option<usize>>,
    },
    Put {
        key: String,
    },
    /// Of key `key`: writes if it holds, and else if `else_writes`.
    Txn {
        key: String,
        compare: Compared,
        else_writes: bool,
    },
    Delete {
        key: String,
    },
    Grant {
        id: i64,
        ttl: i64,
    },
    Renew {
        id: i64,
    },
    Revoke {
        id: i64,
    },
    Compact,
}

/// What a txn compares of its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compared {
    Absent,
    Present,
    ModRevision(i64),
}

impl Compared {
    /// Whether it holds for a key last written at that revision, 0 for one that is not there.
    fn holds(self, written: i64) -> bool {
        match self {
            Compared::Absent => written == 0,
            Compared::Present => written != 0,
            Compared::ModRevision(revision) => written == revision,
        }
    }

    pub(super) fn compare(self, key: &str) -> Compare {
        let (result, target) = match self {
            Compared::Absent => (CompareResult::Equal, CompareTarget::Version(0)),
            Compared::Present => (CompareResult::Greater, CompareTarget::CreateRevision(0)),
            Compared::ModRevision(revision) => (CompareResult::Equal, CompareTarget::ModRevision(revision)),
        };
        Compare { range: KeyRange::single(key.to_owned()), result, target }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    Unknown,
    /// It is certain that it was not done.
    Refused,
    /// Done at that revision; whether the comparison held, or the key was there.
    Done {
        revision: i64,
        held: bool,
    },
}

/// A request, and what came of it.
#[derive(Clone, Debug)]
pub struct Asked {
    pub what: What,
    /// The newest revision that anybody had been told of.
    pub newest: i64,
    /// Whether it went to another member than the leader.
    pub elsewhere: bool,
    pub fate: Fate,
    /// How many requests had been made when its answer came.
    pub answered: usize,
}

impl Asked {
    /// That it was not done before something that had been answered when it was asked for.
    pub(super) fn check_time(&self, number: usize) -> Result<(), String> {
        let Asked { what, newest, fate: Fate::Done { revision, held }, .. } = self else { return Ok(()) };
        if *revision >= newest + i64::from(what.writes(*held)) {
            return Ok(());
        }
        Err(format!(
            "request {number} ({what:?}) was done at revision {revision}, {newest} was told before it"
        ))
    }
}

impl What {
    pub(super) fn writes(&self, held: bool) -> bool {
        match self {
            What::Put { .. } | What::Delete { .. } => held,
            What::Txn { else_writes, .. } => held || *else_writes,
            _ => false,
        }
    }
}

/// The number of the command that wrote a value.
pub fn writer_of(value: &[u8]) -> Option<usize> {
    value.first_chunk().map(|number| u32::from_le_bytes(*number) as usize)
}

/// Goes through the history that the members have in the end: every command that was acknowledged is in it once, where that
/// was said, none that was refused is, and each did what it had to by the state that it found.
///
/// # Errors
/// The first command that was not treated so.
pub fn judge(all: &[Asked], history: &[Event]) -> Result<(), String> {
    let mut answers: BTreeMap<i64, Vec<usize>> = BTreeMap::new();
    for (number, asked) in all.iter().enumerate() {
        asked.check_time(number)?;
        if let Fate::Done { revision, .. } = asked.fate {
            answers.entry(revision).or_default().push(number);
        }
    }
    let mut model = Model { all, written: BTreeMap::new(), places: BTreeMap::new() };
    let mut to_come = history;
    // answers that changed nothing may name revisions before the first event
    let last = history.last().map_or(1, |event| event.kv.mod_revision);
    for revision in 1..=last {
        let count = to_come.iter().take_while(|event| event.kv.mod_revision == revision).count();
        let (events, rest) = to_come.split_at(count);
        to_come = rest;
        model.write(events)?;
        for &number in answers.remove(&revision).iter().flatten() {
            model.check(number, revision, events)?;
        }
    }
    match answers.last_key_value() {
        Some((revision, numbers)) if *revision > last => {
            Err(format!("request {} was done at revision {revision}, the last is {last}", numbers[0]))
        }
        _ => Ok(()),
    }
}

/// The keys as the history makes them.
struct Model<'c> {
    all: &'c [Asked],
    /// When each key that is there was written.
    written: BTreeMap<Vec<u8>, i64>,
    /// At which revision each command stands.
    places: BTreeMap<usize, i64>,
}

impl Model<'_> {
    /// Takes one revision's events.
    fn write(&mut self, events: &[Event]) -> Result<(), String> {
        for event in events {
            let (key, revision) = (event.kv.key.to_vec(), event.kv.mod_revision);
            if event.kind == EventKind::Delete {
                if self.written.remove(&key).is_none() {
                    return Err(format!("revision {revision} deletes what is not there"));
                }
                continue;
            }
            let Some(head) = event.kv.value.first_chunk::<VALUE_BYTES>() else {
                return Err(format!("revision {revision} has a value that nobody wrote"));
            };
            let number = u32::from_le_bytes([head[0], head[1], head[2], head[3]]) as usize;
            let Some(asked) = self.all.get(number) else {
                return Err(format!("revision {revision} has a value that nobody wrote"));
            };
            if let Some(before) = self.places.insert(number, revision) {
                return Err(format!(
                    "command {number} was applied twice, in revisions {before} and {revision}"
                ));
            }
            if asked.fate == Fate::Refused {
                return Err(format!("command {number} was refused and is there, in revision {revision}"));
            }
            if matches!(asked.fate, Fate::Done { held, .. } if !asked.what.writes(held)) {
                return Err(format!(
                    "command {number} was told that it wrote nothing, and is in revision {revision}"
                ));
            }
            let was = self.written.insert(key, revision).unwrap_or(0);
            if let What::Txn { compare, .. } = &asked.what
                && compare.holds(was) != (head[4] == 1)
            {
                return Err(format!(
                    "txn {number} in revision {revision} compared {compare:?}, the key was written in {was}, and it took branch {}",
                    head[4]
                ));
            }
        }
        Ok(())
    }

    /// Whether what was told of a command is so; the revision told is the newest one in the model.
    fn check(&self, number: usize, revision: i64, events: &[Event]) -> Result<(), String> {
        let asked = &self.all[number];
        let Fate::Done { held, .. } = asked.fate else { return Ok(()) };
        let written = |key: &String| self.written.get(key.as_bytes()).copied().unwrap_or(0);
        let right = match &asked.what {
            What::Read { key, found: Some(None) } => written(key) == 0,
            What::Read { key, found: Some(Some(writer)) } => self.places.get(writer) == Some(&written(key)),
            What::Put { .. } => self.places.get(&number) == Some(&revision),
            What::Txn { else_writes, .. } if held || *else_writes => {
                let place = events.iter().find(|_| self.places.get(&number) == Some(&revision));
                place.is_some_and(|event| (event.kv.value.get(4) == Some(&1)) == held)
            }
            What::Txn { key, compare, .. } => !compare.holds(written(key)),
            What::Delete { key } if held => {
                events.iter().any(|event| event.kind == EventKind::Delete && event.kv.key == key.as_bytes())
            }
            What::Delete { key } => written(key) == 0,
            _ => true,
        };
        if right {
            return Ok(());
        }
        let place = self.places.get(&number);
        Err(format!(
            "command {number} ({:?}, {held}) was told revision {revision}, and is at {place:?}",
            asked.what
        ))
    }
}
