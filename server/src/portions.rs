//! Members compare what they hold, all the time. Changes the core compares as they are made; this finds what was wrong before that,
//! or has changed by itself. `users` does so for users and roles.
//!
//! ```text
//! leader: keys from K on, as they are at its revision ── revision, from, to ──> others: the same keys at the same revision
//!    └─ a second later the next ones; a pause once all was compared and nothing has changed since
//! ```
//! Whoever has something else than most is told to stop, and takes their state ([`coffer_raftlog::node::Node::judge`]). One that is
//! behind, away, or has compacted the revision is asked about the next keys again.

pub(crate) mod users;

use crate::fetching::refusal;
use crate::member::unavailable;
use crate::metrics::Count;
use crate::peers::{HttpAnswer, Request, ask};
use crate::serving::{Serving, Shared};
use bytes::Bytes;
use coffer_engine::command::{Member, RangeRequest};
use coffer_engine::error::ReadError;
use coffer_engine::mvcc::KeyRange;
use coffer_engine::store::StoreReader;
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Where a member tells the hash of some keys on its peer port.
pub(crate) const TARGET: &str = "/members/portion";
/// Between two portions, and how long hashing one may take: half a hundredth of a core.
const EVERY: Duration = Duration::from_secs(1);
const HASH_FOR: Duration = Duration::from_millis(5);
/// After so long all is compared again although nothing has changed.
const AGAIN: Duration = Duration::from_secs(3600);
/// Keys read at once: values may be large.
const PAGE: i64 = 16;
/// No leader asks for what takes so long, unless the disk is slow: then these keys are left out this time.
const ANSWER_FOR: Duration = Duration::from_secs(10);
/// A portion ends at no longer key: its ends travel in a line of a request.
const END_BYTES_MAX: usize = 512;
/// How often a member is asked that has not come to the revision, and the pause between.
const TRIES: u32 = 10;
const PAUSE: Duration = Duration::from_millis(100);

/// Before all keys, and behind them.
const ALL: &[u8] = &[0];

/// Keys that another member wants hashed: from one on, up to another one, at a revision.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Asked {
    revision: i64,
    from: Bytes,
    to: Bytes,
}

impl Asked {
    pub(crate) fn read(request: &Request) -> Option<Asked> {
        let revision = request.query("revision")?.parse().ok()?;
        Some(Asked { revision, from: bytes(request.query("from")?)?, to: bytes(request.query("to")?)? })
    }

    fn target(&self) -> String {
        format!("{TARGET}?revision={}&from={}&to={}", self.revision, hex(&self.from), hex(&self.to))
    }
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

pub(crate) fn bytes(hex: &str) -> Option<Bytes> {
    let pairs = hex.as_bytes().chunks(2);
    pairs
        .map(|pair| {
            u8::from_str_radix(std::str::from_utf8(pair).ok().filter(|pair| pair.len() == 2)?, 16).ok()
        })
        .collect()
}

/// The hash of a portion, its keys, and the key where it ends, which is [`ALL`] behind the last one.
struct Hashed {
    hash: u32,
    keys: u64,
    to: Bytes,
}

/// Hashes the keys that are there at the revision, until it is `enough`.
fn hash(reader: &StoreReader, asked: &Asked, enough: &dyn Fn() -> bool) -> Result<Hashed, ReadError> {
    let (mut crc, mut keys, mut from, mut wire) =
        (crc32fast::Hasher::new(), 0, asked.from.clone(), Vec::new());
    loop {
        let range = KeyRange::new(from.clone(), asked.to.clone());
        let request =
            RangeRequest { range, limit: PAGE, revision: asked.revision, ..RangeRequest::default() };
        let page = reader.range_uncounted(&request)?;
        for kv in &page.kvs {
            wire.clear();
            kv.encode(&mut wire);
            crc.update(&wire);
        }
        keys += page.kvs.len() as u64;
        let Some(last) = page.kvs.last().filter(|_| page.more) else {
            return Ok(Hashed { hash: crc.finalize(), keys, to: asked.to.clone() });
        };
        // the first key that comes after it
        from = [&last.key, &[0][..]].concat().into();
        if enough() && from.len() <= END_BYTES_MAX {
            return Ok(Hashed { hash: crc.finalize(), keys, to: from });
        }
    }
}

/// Answers another member.
pub(crate) async fn answer(serving: Arc<Serving>, asked: Asked) -> HttpAnswer {
    let shared = Arc::clone(&serving.shared);
    // no more at once than other hashes, whoever asks
    let Ok(place) = Arc::clone(&shared.hashes).acquire_owned().await else {
        return unavailable("this member stops");
    };
    let hashed = tokio::task::spawn_blocking(move || {
        let (_place, begun) = (place, Instant::now());
        let hashed = hash(shared.reader(), &asked, &|| begun.elapsed() >= ANSWER_FOR);
        hashed.map(|hashed| (hashed.to == asked.to).then_some(hashed.hash))
    });
    match hashed.await {
        Ok(Ok(Some(hash))) => HttpAnswer::text("200 OK", "text/plain; charset=utf-8", hash.to_string()),
        Ok(Ok(None)) => unavailable("these keys take too long to read"),
        Ok(Err(error)) => unavailable(&error.to_string()),
        Err(error) => unavailable(&error.to_string()),
    }
}

fn told_by(shared: &Shared, member: &Member, target: &str) -> Result<String, String> {
    let mut error = "it has no peer URL".to_owned();
    for _ in 0..TRIES {
        for url in &member.peer_urls {
            match ask(url, shared.papers.caller.as_ref(), target, "") {
                Ok(answer) if answer.status == 200 => return answer.text(64),
                // one of an earlier version
                Ok(answer) if answer.status == 404 => return Err(refusal(answer)),
                Ok(answer) => error = refusal(answer),
                Err(said) => error = said,
            }
        }
        std::thread::sleep(PAUSE);
    }
    Err(error)
}

/// What each of the others tells; who does not is left out.
async fn ask_all(
    shared: &Arc<Shared>,
    others: Vec<Member>,
    target: &str,
) -> Result<Vec<(u64, String)>, String> {
    let answers = others.into_iter().map(|member| {
        let (shared, target) = (Arc::clone(shared), target.to_owned());
        (member.id, tokio::task::spawn_blocking(move || told_by(&shared, &member, &target)))
    });
    let mut told = Vec::new();
    for (member, answer) in answers.collect::<Vec<_>>() {
        match answer.await.map_err(|error| error.to_string())? {
            Ok(answer) => told.push((member, answer)),
            Err(error) => {
                tracing::debug!("remote-peer-id" = %format!("{member:x}"), error, "a member did not say what it holds")
            }
        }
    }
    Ok(told)
}

fn ids(members: &[u64]) -> Vec<String> {
    members.iter().map(|member| format!("{member:x}")).collect()
}

/// Has the core find out whose data are right.
fn settle(shared: &Shared, revision: i64, same: Vec<u64>, differ: Vec<u64>) {
    shared.node.judge(u64::try_from(revision).unwrap_or(0), same, differ);
}

/// Compares as long as the member runs, whenever it leads.
pub async fn run(serving: Arc<Serving>) {
    let shared = &serving.shared;
    let mut from = Bytes::from_static(ALL);
    // the revision at which the last turn through all keys began, and when it was over
    let (mut turn, mut over): (i64, Option<Instant>) = (0, None);
    // the revision at which users and roles were alike everywhere, and when
    let mut users: Option<(u64, Instant)> = None;
    while !shared.is_stopping() {
        tokio::time::sleep(EVERY).await;
        let others: Vec<Member> =
            shared.reader().members().into_iter().filter(|member| member.id != shared.member_id).collect();
        if shared.node.status().leader != shared.member_id || others.is_empty() {
            (from, over, users) = (Bytes::from_static(ALL), None, None);
            continue;
        }
        let changed = shared.reader().auth().revision;
        if users.is_none_or(|(at, since)| at != changed || since.elapsed() >= AGAIN) {
            match users::compare(shared, others.clone()).await {
                Ok(true) => users = Some((changed, Instant::now())),
                Ok(false) => {}
                Err(error) => {
                    tracing::debug!(error, "users and roles were not compared with those of other members")
                }
            }
        }
        let revision = shared.reader().position().revision;
        if from == ALL {
            if revision == turn && over.is_some_and(|over| over.elapsed() < AGAIN) {
                continue;
            }
            turn = revision;
        }
        match compare(shared, others, Asked { revision, from: from.clone(), to: Bytes::from_static(ALL) })
            .await
        {
            Ok(to) => {
                from = to;
                over = (from == ALL).then(Instant::now);
            }
            Err(error) => tracing::debug!(error, "some keys were not compared with those of other members"),
        }
    }
}

/// Compares some keys from `asked.from` on; gives the one to go on with.
async fn compare(shared: &Arc<Shared>, others: Vec<Member>, asked: Asked) -> Result<Bytes, String> {
    let hashing = Arc::clone(shared);
    let hashed = tokio::task::spawn_blocking(move || {
        let begun = Instant::now();
        let hashed = hash(hashing.reader(), &asked, &|| begun.elapsed() >= HASH_FOR);
        hashed.map(|hashed| (Asked { to: hashed.to.clone(), ..asked }, hashed))
    });
    let hashed = hashed.await.map_err(|error| error.to_string())?;
    let (asked, hashed) = hashed.map_err(|error| error.to_string())?;
    let (mut same, mut differ) = (Vec::new(), Vec::new());
    for (member, told) in ask_all(shared, others, &asked.target()).await? {
        match told.parse::<u32>() {
            Ok(told) if told == hashed.hash => same.push(member),
            Ok(_) => differ.push(member),
            Err(_) => tracing::debug!(told, "another member's answer is no hash"),
        }
    }
    if !same.is_empty() || !differ.is_empty() {
        shared.metrics.add(Count::KeysCompared, hashed.keys);
    }
    if !differ.is_empty() {
        tracing::error!(
            from = %asked.from.escape_ascii(),
            to = %asked.to.escape_ascii(),
            revision = asked.revision,
            members = ?ids(&differ),
            "members hold other data than this one between these two keys"
        );
        settle(shared, asked.revision, same, differ);
    }
    Ok(hashed.to)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_key_travels_in_a_request() {
        let every: Vec<u8> = (0..=u8::MAX).collect();
        for key in [&every[..], ALL, b"/registry/pods/\xf0\x9f\x98\x80", b""] {
            assert_eq!(bytes(&hex(key)).as_deref(), Some(key));
        }
        for wrong in ["0", "0g", "é", "00 1"] {
            assert_eq!(bytes(wrong), None, "{wrong:?}");
        }
    }
}
