//! Clients that put, compare, delete, read and hold leases at any member, and remember what they were told.

use super::cluster::{Answer, Cluster};
use super::holders::{Holders, Wish};
use super::judge::{Asked, Compared, Fate, VALUE_BYTES, What, writer_of};
use super::tally::{Did, Tally};
use crate::proposal::{Busy, Outcome, ReplyTo, Request};
use coffer_engine::Micros;
use coffer_engine::command::{
    Applied, Command, DeleteRangeRequest, PutRequest, RangeRequest, Reply, TxnOp, TxnRequest,
};
use coffer_engine::disk::sim::rng::Rng;
use coffer_engine::error::{ReadError, Refusal};
use coffer_engine::mvcc::KeyRange;
use std::collections::BTreeMap;

/// Keys that the clients write.
const KEYS: u64 = 64;
/// One request in so many gives up old versions.
const COMPACT_ONE_IN: u64 = 150;
/// A key is read at an old revision beside one request in so many.
const LOOK_BACK_ONE_IN: u64 = 4;
/// How long a client waits for an answer before it gives up, in simulated time.
const PATIENCE_US: Micros = 2_000_000;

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
    /// The newest revision in the answer to a command, and in any answer.
    newest: i64,
    told: i64,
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
            told: 0,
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
        self.asked.push(Asked { what, newest: self.told, elsewhere, fate: Fate::Unknown, answered: 0 });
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
        if look_at(cluster, member, &key, revision)?.is_some() {
            tally.note(Did::OldRead);
        }
        Ok(())
    }

    fn think(&mut self, number: u32, reply_to: ReplyTo) -> (What, Request) {
        let propose = |command| Request::Propose { command, reply_to };
        let draw = if self.habits.only_puts { self.rng.below(80) } else { self.rng.below(120) };
        if draw < 20 {
            let key = format!("key-{}", u64::from(number) % KEYS);
            return (What::Read { key, found: None }, Request::Read { reply_to });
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
                    (
                        What::Put { key: Holders::key(id) },
                        propose(Command::Put(put(&Holders::key(id), value, id))),
                    )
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
        (What::Put { key: key.clone() }, propose(Command::Put(put(&key, value, 0))))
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
        let made = self.asked.len();
        let Asked { what, newest, elsewhere, fate, answered } = &mut self.asked[number as usize];
        *answered = made;
        if *fate != Fate::Unknown {
            return Err(format!("request {number} was answered twice"));
        }
        let member = answer.member;
        let (did, revision, held) = match (&answer.outcome, &*what) {
            (Outcome::ReadIndex(_), What::Read { key, .. }) => {
                let found = look_at(cluster, member, key, answer.revision)?;
                *what = What::Read { key: key.clone(), found };
                *fate = Fate::Done { revision: answer.revision, held: true };
                self.told = self.told.max(answer.revision);
                tally.note(Did::Read);
                return self.check_time(answer);
            }
            (&Outcome::Renewed { ttl }, &What::Renew { id }) => {
                self.holders.told(id, ttl, answer.at).map_err(|wrong| format!("member {member}: {wrong}"))?;
                (Did::Renewal, *newest, true)
            }
            (Outcome::Applied(Applied { revision, outcome: Ok(reply) }), what) => {
                let (did, held) = match (reply, what) {
                    (Reply::Put(_), What::Put { .. }) => (Did::Put, true),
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
        if what.writes(held)
            && let What::Txn { key, .. } | What::Delete { key } = &*what
        {
            self.written.insert(key.clone(), revision);
        }
        if *elsewhere {
            tally.note(Did::Forwarded);
        }
        tally.note(did);
        *fate = Fate::Done { revision, held };
        self.newest = self.newest.max(revision);
        self.told = self.told.max(revision);
        self.acknowledged += 1;
        self.check_time(answer)
    }

    /// At once, so that the story of the run ends there.
    fn check_time(&self, answer: &Answer) -> Result<(), String> {
        let number = answer.to.slot as usize;
        self.asked[number].check_time(number).map_err(|wrong| format!("member {}: {wrong}", answer.member))
    }

    /// All requests so far, by their numbers.
    pub(super) fn asked(&self) -> &[Asked] {
        &self.asked
    }
}

/// Compares a key at a member, at a revision, with what it was then; who wrote it, if the member could tell.
fn look_at(
    cluster: &Cluster,
    member: u64,
    key: &str,
    revision: i64,
) -> Result<Option<Option<usize>>, String> {
    let Some(core) = cluster.core(member) else { return Ok(None) };
    let (reader, range) = (core.reader(), KeyRange::single(key.to_owned()));
    let found = match reader.range(&RangeRequest { range, revision, ..RangeRequest::default() }) {
        Ok(found) => found,
        Err(ReadError::Refused(Refusal::Compacted)) if reader.position().compacted > revision => {
            return Ok(None);
        }
        Err(ReadError::Refused(Refusal::FutureRevision)) if reader.position().revision < revision => {
            return Ok(None);
        }
        Err(ReadError::Fault(_)) if cluster.errs(member) => return Ok(None),
        Err(error) => {
            return Err(format!("member {member} does not tell of {key} at revision {revision}: {error}"));
        }
    };
    let was = cluster.history().at(key.as_bytes(), revision);
    if found.kvs.first() == was.map(|kv| &**kv) {
        return Ok(Some(found.kvs.first().and_then(|kv| writer_of(&kv.value))));
    }
    Err(format!("{key} at revision {revision} is {:?} at member {member}, and was {was:?}", found.kvs))
}
