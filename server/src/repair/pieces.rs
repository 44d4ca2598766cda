//! Pieces of a member's state, as another one asks for them on the peer port: protobuf, the question in hex, the answer with its CRC.

use crate::etcd;
use crate::fetching::refusal;
use crate::member::unavailable;
use crate::peers::{Body, HttpAnswer, Request, ask};
use crate::portions::{bytes, hex};
use crate::tls::Caller;
use bytes::Bytes;
use coffer_engine::mvcc::pieces::{Piece, Wanted};
use coffer_engine::mvcc::range::Slice;
use coffer_engine::mvcc::{Revision, View};
use coffer_engine::store::StoreReader;
use coffer_engine::types::{LeaseInfo, Version};
use prost::Message;
use std::io::Read as _;

pub(crate) const TARGET: &str = "/piece";
const SLICE: Slice = Slice { keys: 4_000, bytes: 2 << 20 };
/// Of a key in a question. A longer one is cut, and what comes before it is passed over.
const KEY_BYTES_MAX: usize = 3_000;

/// A [`Wanted`]: its kind, and its numbers in their order.
#[derive(Clone, PartialEq, Message)]
struct Place {
    #[prost(sint64, repeated, tag = 1)]
    numbers: Vec<i64>,
    #[prost(bytes = "bytes", tag = 2)]
    key: Bytes,
}

impl Place {
    fn of(wanted: &Wanted) -> Place {
        let (numbers, key) = match *wanted {
            Wanted::Leases { applied, from } => (vec![0, applied.cast_signed(), from], Bytes::new()),
            Wanted::Keys { at, deletes, ref from } => (vec![1, at, deletes.into()], from.clone()),
            Wanted::History { up_to, from } => (vec![2, up_to, from.main, from.sub], Bytes::new()),
            Wanted::Searched { at, ref key } => (vec![3, at], key.clone()),
        };
        Place { numbers, key }
    }

    fn wanted(self) -> Option<Wanted> {
        match self.numbers[..] {
            [0, applied, from] => Some(Wanted::Leases { applied: applied.cast_unsigned(), from }),
            [1, at, deletes] => Some(Wanted::Keys { at, deletes: deletes != 0, from: self.key }),
            [2, up_to, main @ (0..), sub @ (0..)] => {
                Some(Wanted::History { up_to, from: Revision { main, sub } })
            }
            [3, at] => Some(Wanted::Searched { at, key: self.key }),
            _ => None,
        }
    }
}

#[derive(Clone, PartialEq, Message)]
struct Given {
    /// Id, time to live and deadline of each.
    #[prost(sint64, repeated, tag = 1)]
    leases: Vec<i64>,
    #[prost(bytes = "bytes", repeated, tag = 2)]
    versions: Vec<Bytes>,
    #[prost(message, optional, tag = 3)]
    rest: Option<Place>,
}

fn encode(piece: &Piece) -> Vec<u8> {
    let lease = |lease: &LeaseInfo| [lease.id, lease.granted_ttl, lease.deadline_ms.cast_signed()];
    let version = |version: &Version| {
        let mut bytes = Vec::new();
        etcd::put_version(version, &mut bytes);
        bytes.into()
    };
    let given = Given {
        leases: piece.leases.iter().flat_map(lease).collect(),
        versions: piece.versions.iter().map(version).collect(),
        rest: piece.rest.as_ref().map(Place::of),
    };
    let mut bytes = given.encode_to_vec();
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    bytes
}

fn decode(bytes: &[u8]) -> Option<Piece> {
    let (bytes, _) =
        bytes.split_last_chunk().filter(|(bytes, crc)| crc32fast::hash(bytes).to_le_bytes() == **crc)?;
    let Given { leases, versions, rest } = Given::decode(bytes).ok()?;
    let lease = |&[id, granted_ttl, deadline]: &[i64; 3]| LeaseInfo {
        id,
        granted_ttl,
        deadline_ms: deadline.cast_unsigned(),
        keys: Vec::new(),
    };
    Some(Piece {
        leases: leases.as_chunks().0.iter().map(lease).collect(),
        versions: versions.iter().map(etcd::read_version).collect::<Option<_>>()?,
        rest: rest.map_or(Some(None), |rest| rest.wanted().map(Some))?,
    })
}

/// Of a store in this process.
pub(crate) fn of(store: &StoreReader, wanted: &Wanted) -> Piece {
    let pinned = store.pin_published();
    View::of(&pinned, pinned.root()).piece(wanted, SLICE)
}

/// Answers another member.
pub(crate) fn answer(store: &StoreReader, request: &Request) -> HttpAnswer {
    if request.query("cluster") != Some(&format!("{:x}", store.cluster_id())) {
        return unavailable("this member is of another cluster");
    }
    let Some(wanted) = request.query("wanted").and_then(|text| Place::decode(bytes(text)?).ok()?.wanted())
    else {
        return HttpAnswer::text("400 Bad Request", "text/plain; charset=utf-8", "no such piece\n");
    };
    let bytes = encode(&of(store, &wanted));
    let body = Body::Pieces(bytes.len() as u64, Box::new(std::iter::once(Ok(bytes.into()))));
    HttpAnswer { status: "200 OK", content_type: "application/octet-stream", headers: String::new(), body }
}

/// Of the member at a peer URL.
pub(super) fn fetch(
    url: &str,
    caller: Option<&Caller>,
    cluster: u64,
    wanted: &Wanted,
) -> Result<Piece, String> {
    let mut place = Place::of(wanted);
    let from = place.key.clone();
    place.key.truncate(KEY_BYTES_MAX);
    let mut answer = ask(
        url,
        caller,
        &format!("{TARGET}?cluster={cluster:x}&wanted={}", hex(&place.encode_to_vec())),
        "",
    )?;
    if answer.status != 200 {
        return Err(refusal(answer));
    }
    let mut bytes = Vec::new();
    answer.read_to_end(&mut bytes).map_err(|error| error.to_string())?;
    let mut piece = decode(&bytes).ok_or("what came is not what a member sends")?;
    piece.versions.retain(|version| version.kv.key >= from);
    if matches!(&piece.rest, Some(Wanted::Keys { from: next, .. }) if *next < from) {
        piece.rest = Some(wanted.clone());
    }
    Ok(piece)
}

#[cfg(test)]
mod tests {
    use super::*;
    use coffer_engine::mvcc::KeyValue;

    #[test]
    fn a_piece_comes_as_it_was_sent_or_not_at_all() {
        let revision = Revision { main: 7, sub: 1 };
        let kv = KeyValue { key: "k".into(), mod_revision: 7, ..KeyValue::default() };
        for rest in [
            None,
            Some(Wanted::Searched { at: 3, key: "k".into() }),
            Some(Wanted::Leases { applied: u64::MAX, from: i64::MIN }),
            Some(Wanted::Keys { at: 3, deletes: true, from: "k\0".into() }),
            Some(Wanted::History { up_to: 9, from: revision }),
        ] {
            let leases = vec![LeaseInfo { id: -1, granted_ttl: 5, deadline_ms: u64::MAX, keys: Vec::new() }];
            let piece = Piece {
                leases,
                versions: vec![Version { revision, kv: kv.clone().into(), tombstone: true }],
                rest,
            };
            let sent = encode(&piece);
            assert_eq!(decode(&sent), Some(piece));
            for at in 0..sent.len() {
                let mut other = sent.clone();
                other[at] ^= 4;
                assert_eq!(decode(&other), None);
            }
        }
    }
}
