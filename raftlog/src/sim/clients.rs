//! Clients that put, compare, delete, read and hold leases at any member, and remember what they were told.
//!
//! Each command's number stands in the values that it writes. So the history that the members have in the end says what became
//! of every command, and a model that goes through it says whether each answer was right.

use super::cluster::{Answer, Cluster};
use super::holders::{Holders, Wish};
use super::tally::{Did, Tally};
use crate::proposal::{Busy, Outcome, ReplyTo, Request};
use coffer_engine::Micros;
use coffer_engine::command::{
    Applied, Command, Compare, CompareResult, CompareTarget, DeleteRangeRequest, PutRequest, RangeRequest,
    Reply, TxnOp, TxnRequest,
};
use coffer_engine::disk::sim::rng::Rng;
use coffer_engine::error::{ReadError, Refusal};
use coffer_engine::mvcc::{Event, KeyRange};
use coffer_engine::types::EventKind;
use std::collections::BTreeMap;

/// Keys that the clients write.
const KEYS: u64 = 64;
/// One request in so many gives up old versions.
const COMPACT_ONE_IN: u64 = 150;
/// A key is read at an old revision beside one request in so many.
const LOOK_BACK_ONE_IN: u64 = 4;
/// How long a client waits for an answer before it gives up, in simulated time.
const PATIENCE_US: Micros = 2_000_000;
/// Bytes of a value before what fills it up: the number, and which branch of a txn wrote it.
const VALUE_BYTES: usize = 5;

#[derive(Clone, Debug, PartialEq, Eq)]
enum What {
    Read,
    Put,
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
enum Compared {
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

    fn compare(self, key: &str) -> Compare {
        let (result, target) = match self {
            Compared::Absent => (CompareResult::Equal, CompareTarget::Version(0)),
            Compared::Present => (CompareResult::Greater, CompareTarget::CreateRevision(0)),
            Compared::ModRevision(revision) => (CompareResult::Equal, CompareTarget::ModRevision(revision)),
        };
        Compare { range: KeyRange::single(key.to_owned()), result, target }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Unknown,
    /// It is certain that it was not done.
    Refused,
    /// Done at that revision; whether the comparison held, or the key was there.
    Done {
        revision: i64,
        held: bool,
    },
}

#[derive(Debug)]
struct Asked {
    what: What,
    /// The newest revision that anybody had been told of.
    newest: i64,
    elsewhere: bool,
    fate: Fate,
}

/// What clients do, and how much of it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Habits {
    /// Requests under way at most.
    pub(super) clients: usize,
    /// Nothing but puts and reads.
    pub(super) only_puts: bool,
    /// Disks may lack room.
    pub(super) fills: bool,
}

/// All clients.
pub(super) struct Clients {
    habits: Habits,
    rng: Rng,
    asked: Vec<Asked>,
    /// Requests under way: number -> when sent.
    waiting: BTreeMap<u32, Micros>,
    newest: i64,
    /// Where keys were written last, as far as anybody was told.
    written: BTreeMap<String, i64>,
    pub(super) holders: Holders,
    pub(super) acknowledged: usize,
    pub(super) unknown: usize,
}

fn value(number: u32, branch: u8, rng: &mut Rng) -> Vec<u8> {
    let padding = if rng.once_in(50) { 6_000 } else { rng.below(200) };
    let mut value = number.to_le_bytes().to_vec();
    value.push(branch);
    value.resize(VALUE_BYTES + padding as usize, b'.');
    value
}

fn put(key: &str, value: Vec<u8>, lease: i64) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: value.into(), lease, ..PutRequest::default() }
}

impl Clients {
    pub(super) fn new(habits: Habits, seed: u64, drift_ppm: u64) -> Clients {
        Clients {
            habits,
            rng: Rng::new(seed),
            asked: Vec::new(),
            waiting: BTreeMap::new(),
            newest: 0,
            written: BTreeMap::new(),
            holders: Holders::new(drift_ppm),
            acknowledged: 0,
            unknown: 0,
        }
    }

    /// One of them asks one of the members for something, unless all wait.
    pub(super) fn ask(&mut self, cluster: &mut Cluster, members: &[u64]) {
        let now = cluster.now();
        // the first number was sent first
        while let Some(first) = self.waiting.first_entry().filter(|first| first.get() + PATIENCE_US <= now) {
            first.remove();
            self.unknown += 1;
        }
        if self.waiting.len() >= self.habits.clients {
            return;
        }
        let leader = cluster.leader();
        let member = match leader {
            Some(leader) if self.rng.once_in(2) => leader,
            _ => members[self.rng.below(members.len() as u64) as usize],
        };
        let number = self.asked.len() as u32;
        let reply_to = ReplyTo { mailbox: 0, slot: number, generation: 0 };
        let (what, request) = if !self.habits.only_puts && self.newest > 2 && self.rng.once_in(COMPACT_ONE_IN)
        {
            let revision = self.rng.between(self.newest as u64 / 2, self.newest as u64) as i64;
            (What::Compact, Request::Propose { command: Command::Compact { revision }, reply_to })
        } else {
            self.think(number, reply_to)
        };
        let elsewhere = leader != Some(member);
        self.asked.push(Asked { what, newest: self.newest, elsewhere, fate: Fate::Unknown });
        self.waiting.insert(number, now);
        cluster.submit(member, request);
    }

    /// Reads a key at a member as it was at some revision, now and then.
    ///
    /// # Errors
    /// It was not so.
    pub(super) fn look_back(
        &mut self,
        cluster: &Cluster,
        members: &[u64],
        tally: &mut Tally,
    ) -> Result<(), String> {
        if self.habits.only_puts || self.newest < 2 || !self.rng.once_in(LOOK_BACK_ONE_IN) {
            return Ok(());
        }
        let member = members[self.rng.below(members.len() as u64) as usize];
        let key = format!("key-{}", self.rng.below(KEYS));
        let revision = self.rng.between(1, self.newest as u64) as i64;
        if look_at(cluster, member, &key, revision)? {
            tally.note(Did::OldRead);
        }
        Ok(())
    }

    fn think(&mut self, number: u32, reply_to: ReplyTo) -> (What, Request) {
        let propose = |command| Request::Propose { command, reply_to };
        let draw = if self.habits.only_puts { self.rng.below(80) } else { self.rng.below(120) };
        if draw < 20 {
            return (What::Read, Request::Read { reply_to });
        }
        if draw >= 105
            && let Some(wish) = self.holders.wish(&mut self.rng)
        {
            return match wish {
                Wish::Grant { id, ttl } => {
                    (What::Grant { id, ttl }, propose(Command::LeaseGrant { id, ttl }))
                }
                Wish::Key { id } => {
                    let value = value(number, 2, &mut self.rng);
                    (What::Put, propose(Command::Put(put(&Holders::key(id), value, id))))
                }
                Wish::Renew { id } => (What::Renew { id }, Request::Renew { id, reply_to }),
                Wish::Revoke { id } => (What::Revoke { id }, propose(Command::LeaseRevoke { id })),
            };
        }
        let key = format!("key-{}", self.rng.below(KEYS));
        if (80..97).contains(&draw) {
            return self.txn(number, key, reply_to);
        }
        if (97..105).contains(&draw) {
            let range = KeyRange::single(key.clone());
            let delete = DeleteRangeRequest { range, prev_kv: false };
            return (What::Delete { key }, propose(Command::DeleteRange(delete)));
        }
        let value = value(number, 2, &mut self.rng);
        (What::Put, propose(Command::Put(put(&key, value, 0))))
    }

    fn txn(&mut self, number: u32, key: String, reply_to: ReplyTo) -> (What, Request) {
        let compared = match (self.written.get(&key), self.rng.below(4)) {
            (Some(&revision), 0..=1) => Compared::ModRevision(revision),
            (_, 2) => Compared::Absent,
            _ => Compared::Present,
        };
        let else_writes = self.rng.once_in(2);
        let mut write = |branch| TxnOp::Put(put(&key, value(number, branch, &mut self.rng), 0));
        let success = vec![write(1)];
        let failure = if else_writes { vec![write(0)] } else { Vec::new() };
        let txn = TxnRequest { compares: vec![compared.compare(&key)], success, failure };
        let request = Request::Propose { command: Command::Txn(txn), reply_to };
        (What::Txn { key, compare: compared, else_writes }, request)
    }

    /// Takes an answer.
    ///
    /// # Errors
    /// It cannot be right.
    pub(super) fn hear(
        &mut self,
        answer: &Answer,
        cluster: &Cluster,
        tally: &mut Tally,
    ) -> Result<(), String> {
        let number = answer.to.slot;
        self.waiting.remove(&number);
        let Asked { what, newest, elsewhere, fate } = &mut self.asked[number as usize];
        if *fate != Fate::Unknown {
            return Err(format!("request {number} was answered twice"));
        }
        let member = answer.member;
        let (did, revision, held) = match (&answer.outcome, &*what) {
            (Outcome::ReadIndex(_), What::Read) => {
                if answer.revision < *newest {
                    return Err(format!(
                        "read {number} on member {member} sees revision {}, {newest} was acknowledged before it",
                        answer.revision
                    ));
                }
                *fate = Fate::Done { revision: answer.revision, held: true };
                look_at(cluster, member, &format!("key-{}", u64::from(number) % KEYS), answer.revision)?;
                tally.note(Did::Read);
                return Ok(());
            }
            (&Outcome::Renewed { ttl }, &What::Renew { id }) => {
                self.holders.told(id, ttl, answer.at).map_err(|wrong| format!("member {member}: {wrong}"))?;
                (Did::Renewal, *newest, true)
            }
            (Outcome::Applied(Applied { revision, outcome: Ok(reply) }), what) => {
                let (did, held) = match (reply, what) {
                    (Reply::Put(_), What::Put) => (Did::Put, true),
                    (Reply::Txn(reply), What::Txn { .. }) if reply.succeeded => (Did::TxnHeld, true),
                    (Reply::Txn(_), What::Txn { .. }) => (Did::TxnFailed, false),
                    (Reply::DeleteRange(reply), What::Delete { .. }) => (Did::Delete, reply.deleted > 0),
                    (Reply::LeaseGrant { .. }, &What::Grant { id, ttl }) => {
                        self.holders.told(id, ttl, answer.at)?;
                        (Did::Grant, false)
                    }
                    (Reply::LeaseRevoke, What::Revoke { .. }) => (Did::Revoke, false),
                    (Reply::Compact, What::Compact) => (Did::Compaction, false),
                    _ => return Err(format!("request {number} ({what:?}) was answered {reply:?}")),
                };
                (did, *revision, held)
            }
            (Outcome::Applied(Applied { outcome: Err(Refusal::LeaseNotFound), .. }), _) => {
                // its end was seen, or will be
                *fate = Fate::Refused;
                return Ok(());
            }
            (Outcome::Applied(Applied { outcome: Err(Refusal::Compacted), .. }), What::Compact) => {
                *fate = Fate::Refused;
                return Ok(());
            }
            (Outcome::Failed(Busy::NoSpace), _) if self.habits.fills => {
                *fate = Fate::Refused;
                return Ok(());
            }
            // for want of a leader nothing is proposed
            (Outcome::Failed(Busy::NoLeader), _) => {
                *fate = Fate::Refused;
                self.unknown += 1;
                return Ok(());
            }
            (Outcome::Failed(Busy::LeaderChanged | Busy::TooLate | Busy::Stopped), _) => {
                // a second answer would be one too many all the same
                self.unknown += 1;
                return Ok(());
            }
            (other, _) => return Err(format!("request {number} ({what:?}) was answered {other:?}")),
        };
        let writes = match what {
            What::Put | What::Delete { .. } => held,
            What::Txn { else_writes, .. } => held || *else_writes,
            _ => false,
        };
        if revision < *newest + i64::from(writes) {
            return Err(format!(
                "request {number} ({what:?}) on member {member} was done at revision {revision}, {newest} was acknowledged before it"
            ));
        }
        if writes && let What::Txn { key, .. } | What::Delete { key } = &*what {
            self.written.insert(key.clone(), revision);
        }
        if *elsewhere {
            tally.note(Did::Forwarded);
        }
        tally.note(did);
        *fate = Fate::Done { revision, held };
        self.newest = self.newest.max(revision);
        self.acknowledged += 1;
        Ok(())
    }

    /// Goes through the history that the members have in the end: every command that was acknowledged is in it once, where that
    /// was said, none that was refused is, and each did what it had to by the state that it found.
    ///
    /// # Errors
    /// The first command that was not treated so.
    pub(super) fn hold_against(&self, history: &[Event]) -> Result<(), String> {
        let mut answers: BTreeMap<i64, Vec<usize>> = BTreeMap::new();
        for (number, asked) in self.asked.iter().enumerate() {
            if let Fate::Done { revision, .. } = asked.fate {
                answers.entry(revision).or_default().push(number);
            }
        }
        let mut model = Model { clients: self, written: BTreeMap::new(), places: BTreeMap::new() };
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
}

/// Compares a key at a member, at a revision, with what it was then; whether the member could tell.
fn look_at(cluster: &Cluster, member: u64, key: &str, revision: i64) -> Result<bool, String> {
    let Some(core) = cluster.core(member) else { return Ok(false) };
    let (reader, range) = (core.reader(), KeyRange::single(key.to_owned()));
    let found = match reader.range(&RangeRequest { range, revision, ..RangeRequest::default() }) {
        Ok(found) => found,
        Err(ReadError::Refused(Refusal::Compacted)) if reader.position().compacted > revision => {
            return Ok(false);
        }
        Err(ReadError::Refused(Refusal::FutureRevision)) if reader.position().revision < revision => {
            return Ok(false);
        }
        Err(ReadError::Fault(_)) if cluster.errs(member) => return Ok(false),
        Err(error) => {
            return Err(format!("member {member} does not tell of {key} at revision {revision}: {error}"));
        }
    };
    let was = cluster.history().at(key.as_bytes(), revision);
    if found.kvs.first() == was.map(|kv| &**kv) {
        return Ok(true);
    }
    Err(format!("{key} at revision {revision} is {:?} at member {member}, and was {was:?}", found.kvs))
}

/// The keys as the history makes them.
struct Model<'c> {
    clients: &'c Clients,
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
            let Some(asked) = self.clients.asked.get(number) else {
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
        let asked = &self.clients.asked[number];
        let Fate::Done { held, .. } = asked.fate else { return Ok(()) };
        let written = |key: &String| self.written.get(key.as_bytes()).copied().unwrap_or(0);
        let right = match &asked.what {
            What::Put => self.places.get(&number) == Some(&revision),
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
