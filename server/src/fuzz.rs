//! The road of a request without its sockets, for a fuzzer: bytes are decoded, checked, converted, applied to a store in
//! memory, and the answer is encoded. No input may make any of it panic.
//!
//! ```text
//! input = message*      message = method (1 byte) length (2 bytes, little endian) protobuf (length bytes, or what is left)
//! ```
//!
//! The first words of etcd's own checks are kept: what `rpc::check` refuses goes no further, as on the wire.

use crate::etcd::building::build;
use crate::etcd::members::Members;
use crate::etcd::{Database, requests, wal};
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::watch_request::RequestUnion;
use crate::proto::{authpb, mvccpb};
use crate::rpc::{check, identity, wire};
use crate::watch_hub::{Create, Hub, Key, Limits};
use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use coffer_engine::command::{Command, Reply, Stamped};
use coffer_engine::error::Fault;
use coffer_engine::mvcc::foreign::Taken;
use coffer_engine::mvcc::{KeyRange, Mvcc, rules};
use coffer_engine::pager::Pager;
use coffer_engine::store::{Store, StoreReader};
use http::HeaderValue;
use prost::Message;

/// Messages looked at in one input: enough for one to build on another, few enough to be quick.
const MESSAGES_MAX: usize = 64;
/// etcd's budget of operations.
const TXN_OPS_MAX: usize = 128;
/// Messages taken from the watch stream after each request.
const TAKES: usize = 4;

/// One store, one watch stream, and what is said to them.
struct Stand {
    store: Store,
    reader: StoreReader,
    hub: Hub,
    stream: Key,
    index: u64,
}

/// Runs an input.
pub fn grpc_request(mut input: &[u8]) {
    let store = Store::new();
    let reader = store.reader();
    let mut hub = Hub::new(Limits { stream_messages_max: 8, ..Limits::default() }, wire::encode_event, 1);
    let stream = hub.open(0, 1_000);
    let mut stand = Stand { store, reader, hub, stream, index: 0 };
    for _ in 0..MESSAGES_MAX {
        let Some((head, rest)) = input.split_first_chunk::<3>() else { return };
        let length = usize::from(u16::from_le_bytes([head[1], head[2]])).min(rest.len());
        let (message, rest) = rest.split_at(length);
        stand.request(head[0], Bytes::copy_from_slice(message));
        input = rest;
    }
}

/// What a request shows of who asks, and what the keys of an issuer make of it: `keys, line feed, header`.
pub fn credentials(input: &[u8]) {
    let end = input.iter().position(|byte| *byte == b'\n').unwrap_or(input.len());
    let (keys, shown) = input.split_at(end);
    if let Ok(shown) = HeaderValue::from_bytes(shown.get(1..).unwrap_or_default()) {
        // a set of keys that is none has no users
        let _ = identity::look_at(keys, &shown);
    }
}

/// A byte that chooses a route of the JSON gateway, and a body. How many requests are in it.
///
/// # Panics
/// An object does not end where serde_json says.
pub fn gateway_json(input: &[u8]) -> usize {
    use crate::gateway::{json, objects::Objects, routes::ROUTES};
    let Some((route, body)) = input.split_first() else { return 0 };
    let (mut objects, mut requests) = (Objects::new(usize::MAX), 0);
    objects.add(body);
    let mut values = serde_json::Deserializer::from_slice(body).into_iter::<serde_json::Value>();
    loop {
        let found = objects.next().ok().flatten();
        if let Some(Ok(value @ serde_json::Value::Object(_))) = values.next() {
            assert_eq!(found.as_ref().and_then(|found| serde_json::from_slice(found).ok()), Some(value));
        }
        match found.map(|found| json::request(ROUTES[usize::from(*route) % ROUTES.len()].1, &found)) {
            Some(Ok(_)) => requests += 1,
            _ => return requests,
        }
    }
}

/// A database of etcd: what is taken in of it breaks no rule of the store. How many versions that were, if it was whole.
///
/// # Panics
/// A rule is broken.
pub fn etcd_database(input: &[u8]) -> Option<u64> {
    take_in(input).ok()
}

fn take_in(input: &[u8]) -> Result<u64, String> {
    let text = |fault: Fault| fault.to_string();
    let boxed = |fault: Box<Fault>| fault.to_string();
    let database = Database::of_bytes(input.to_vec()).map_err(text)?;
    database.summary(&mut |_| {}).map_err(text)?;
    let _ = (database.members(), database.alarms(), database.applied(), database.revision());
    let (mut mvcc, mut taken) = (Mvcc::new(Pager::in_memory()), Taken::default());
    mvcc.begin_taking(database.compacted().map_err(text)?)?;
    for lease in database.leases().map_err(text)? {
        mvcc.take_lease(lease.id, lease.ttl).map_err(boxed)??;
    }
    let mut versions = database.versions_behind(taken.last).map_err(text)?;
    let mut all = Vec::new();
    while let Some(version) = versions.next().map_err(text)? {
        all.push(version);
    }
    mvcc.take_all(&all, &mut taken).map_err(boxed)??;
    mvcc.end_taking(database.auth().map_err(text)?).map_err(boxed)?;
    let checked = rules::check(&mvcc.view()).map_err(boxed)?;
    assert!(checked.is_ok(), "{:?}", checked.err());
    Ok(taken.versions)
}

/// Inputs of [`etcd_database`]: a history that was compacted, with leases and users.
pub fn etcd_database_seeds() -> Vec<Vec<u8>> {
    let revision =
        |main: u64, sub: u64, mark: &[u8]| [&main.to_be_bytes()[..], b"_", &sub.to_be_bytes(), mark].concat();
    let kv = |key: &'static str, since, main, version, lease| {
        let key = Bytes::from_static(key.as_bytes());
        let value = Bytes::from_static(b"value");
        let (create_revision, mod_revision) = (since, main);
        mvccpb::KeyValue { key, create_revision, mod_revision, version, value, lease }.encode_to_vec()
    };
    let grave = |key: &'static str| {
        mvccpb::KeyValue { key: Bytes::from_static(key.as_bytes()), ..mvccpb::KeyValue::default() }
            .encode_to_vec()
    };
    let keys = vec![
        (revision(3, 0, b""), kv("a", 2, 3, 2, 7)),
        (revision(4, 0, b""), kv("b", 4, 4, 1, 0)),
        (revision(5, 0, b"t"), grave("c")),
        (revision(5, 1, b""), kv("d", 2, 5, 3, 0)),
        (revision(6, 0, b""), kv("a", 2, 6, 3, 7)),
        (revision(6, 1, b"t"), grave("b")),
        (revision(7, 0, b""), kv("b", 7, 7, 1, 0)),
    ];
    let user = authpb::User {
        name: Bytes::from_static(b"ann"),
        password: Bytes::from_static(b"hash"),
        roles: vec!["r".to_owned()],
        options: None,
    };
    let allowed = authpb::Permission { key: Bytes::from_static(b"a"), ..authpb::Permission::default() };
    let role = authpb::Role { name: Bytes::from_static(b"r"), key_permission: vec![allowed] };
    let one = |key: &[u8], value: Vec<u8>| vec![(key.to_vec(), value)];
    let auth =
        vec![(b"authEnabled".to_vec(), vec![1]), (b"authRevision".to_vec(), 9_u64.to_be_bytes().to_vec())];
    let lease = crate::etcd::Lease { id: 7, ttl: 60 }.encode_to_vec();
    vec![
        build(&[
            ("key", keys),
            ("meta", one(b"scheduledCompactRev", revision(5, 0, b""))),
            ("lease", one(&7_u64.to_be_bytes(), lease)),
            ("auth", auth),
            ("authUsers", one(b"ann", user.encode_to_vec())),
            ("authRoles", one(b"r", role.encode_to_vec())),
        ]),
        build(&[("key", Vec::new()), ("meta", Vec::new())]),
    ]
}

/// Any bytes as a file of etcd's log, whose entries are applied, and as its file of members. Gives the revision that they lead to.
///
/// # Panics
/// The store breaks one of its rules after that.
pub fn etcd_log(input: &[u8]) -> Option<i64> {
    let mut members = Members::of_snap(input).unwrap_or_default();
    let mut log = wal::Log::default();
    log.read("memory".as_ref(), &Bytes::copy_from_slice(input), true, 0).ok()?;
    let mut mvcc = Mvcc::new(Pager::in_memory());
    for (index, entry) in (1..).zip(log.entries) {
        if entry.is_of_members {
            members.change(&entry.data, &|_| true)?;
        }
        requests::apply(&mut mvcc, &wal::Entry { index, ..entry }, true).ok()?.then_some(())?;
    }
    let checked = rules::check(&mvcc.view()).ok()?;
    assert!(checked.is_ok(), "{:?}", checked.err());
    Some(mvcc.position().revision)
}

/// Inputs of [`credentials`]: a token with its key, a login, a token of a member.
///
/// # Panics
/// Never: its key is one.
pub fn credential_seeds() -> Vec<Vec<u8>> {
    let key = Ed25519KeyPair::from_seed_unchecked(&[7; 32]).expect("32 bytes are a seed");
    let text = |bytes: &[u8]| URL_SAFE_NO_PAD.encode(bytes);
    let head = r#"{"alg":"EdDSA","kid":"1"}"#;
    let claims = r#"{"iss":"https://issuer","aud":"coffer","sub":"ann","exp":99999999999}"#;
    let signed = format!("{}.{}", text(head.as_bytes()), text(claims.as_bytes()));
    let token = format!("{signed}.{}", text(key.sign(signed.as_bytes()).as_ref()));
    let public = text(key.public_key().as_ref());
    let keys = format!(r#"{{"keys":[{{"kty":"OKP","crv":"Ed25519","kid":"1","x":"{public}"}}]}}"#);
    [format!("{keys}\nBearer {token}"), "\nBasic YW5uOmE=".to_owned(), "\nabcdefghijklmnop.7".to_owned()]
        .map(String::into_bytes)
        .into()
}

fn decode<T: Message + Default>(bytes: Bytes) -> Option<T> {
    T::decode(bytes).ok()
}

impl Stand {
    /// One request; `None` where it goes no further.
    fn request(&mut self, method: u8, bytes: Bytes) -> Option<()> {
        match method % 10 {
            0 => self.range(decode(bytes)?),
            1 => {
                let request: pb::PutRequest = decode(bytes)?;
                check::put(&request).ok()?;
                self.apply(Command::Put(wire::put(request)));
            }
            2 => {
                let request: pb::DeleteRangeRequest = decode(bytes)?;
                check::delete_range(&request).ok()?;
                self.apply(Command::DeleteRange(wire::delete_range(request)));
            }
            3 => return self.txn(decode(bytes)?),
            4 => {
                let request: pb::CompactionRequest = decode(bytes)?;
                self.apply(Command::Compact { revision: request.revision });
                while self.store.compact_step(100).is_ok_and(|more| more) {}
            }
            5 => {
                let request: pb::LeaseGrantRequest = decode(bytes)?;
                self.apply(Command::LeaseGrant { id: request.id.max(1), ttl: request.ttl.max(2) });
            }
            6 => {
                let request: pb::LeaseRevokeRequest = decode(bytes)?;
                self.apply(Command::LeaseRevoke { id: request.id });
            }
            7 => {
                let request: pb::LeaseKeepAliveRequest = decode(bytes)?;
                self.apply(Command::LeaseRenew { ids: vec![request.id] });
                let _ = self.reader.lease(request.id, true);
            }
            8 => self.watch(decode(bytes)?),
            _ => {
                let request: pb::AlarmRequest = decode(bytes)?;
                let request = wire::alarm(request)?;
                self.apply(Command::Alarm(request));
            }
        }
        self.hub.step(u64::from(method), 100, &self.reader);
        for _ in 0..TAKES {
            self.hub.take(self.stream);
        }
        Some(())
    }

    fn range(&self, request: pb::RangeRequest) {
        if check::range(&request).is_err() {
            return;
        }
        if let Ok(reply) = self.reader.range(&wire::range(request)) {
            wire::range_reply(reply, None).encode_to_vec();
        }
    }

    fn txn(&mut self, request: pb::TxnRequest) -> Option<()> {
        check::txn(&request, TXN_OPS_MAX).ok()?;
        let request = wire::txn(request).ok()?;
        if request.is_read_only() {
            let (_, reply) = self.reader.read_txn(&request).ok()?;
            wire::txn_reply(reply, None).encode_to_vec();
        } else {
            self.apply(Command::Txn(request));
        }
        Some(())
    }

    fn watch(&mut self, request: pb::WatchRequest) {
        match request.request_union {
            Some(RequestUnion::CreateRequest(request)) => {
                let create = Create {
                    range: KeyRange { key: request.key, range_end: request.range_end },
                    start_revision: request.start_revision,
                    watch_id: request.watch_id,
                    prev_kv: request.prev_kv,
                    fragment: request.fragment,
                    progress_notify: request.progress_notify,
                    ..Create::default()
                };
                self.hub.create(self.stream, create, 0, &self.reader);
            }
            Some(RequestUnion::CancelRequest(request)) => {
                self.hub.cancel(self.stream, request.watch_id, &self.reader);
            }
            Some(RequestUnion::ProgressRequest(_)) => self.hub.request_progress(self.stream),
            None => {}
        }
    }

    fn apply(&mut self, command: Command) {
        self.index += 1;
        let mut tx = self.store.begin();
        let stamped = Stamped { clock_ms: self.index, command };
        let applied = tx.apply(self.index, 1, &stamped).expect("a store in memory reads no disk");
        if let Some(events) = tx.publish().events {
            self.hub.publish(&events);
        }
        match applied.outcome {
            Ok(Reply::Put(reply)) => drop(wire::put_reply(&reply, None).encode_to_vec()),
            Ok(Reply::DeleteRange(reply)) => drop(wire::delete_range_reply(&reply, None).encode_to_vec()),
            Ok(Reply::Txn(reply)) => drop(wire::txn_reply(reply, None).encode_to_vec()),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn framed(messages: &[(u8, Vec<u8>)]) -> Vec<u8> {
        let mut input = Vec::new();
        for (method, message) in messages {
            input.push(*method);
            input.extend(u16::try_from(message.len()).unwrap().to_le_bytes());
            input.extend(message);
        }
        input
    }

    #[test]
    fn a_session_of_every_kind_of_request_runs_through() {
        let key = || Bytes::from_static(b"k");
        let put = pb::PutRequest { key: key(), value: key(), lease: 5, ..Default::default() };
        let op = pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put.clone())) };
        let create = pb::WatchCreateRequest { key: key(), start_revision: 1, ..Default::default() };
        let watch = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        grpc_request(&framed(&[
            (8, watch.encode_to_vec()),
            (5, pb::LeaseGrantRequest { id: 5, ttl: 60 }.encode_to_vec()),
            (1, put.encode_to_vec()),
            (3, pb::TxnRequest { success: vec![op], ..Default::default() }.encode_to_vec()),
            (0, pb::RangeRequest { key: key(), ..Default::default() }.encode_to_vec()),
            (7, pb::LeaseKeepAliveRequest { id: 5 }.encode_to_vec()),
            (4, pb::CompactionRequest { revision: 2, physical: false }.encode_to_vec()),
            (2, pb::DeleteRangeRequest { key: key(), ..Default::default() }.encode_to_vec()),
            (6, pb::LeaseRevokeRequest { id: 5 }.encode_to_vec()),
            (9, pb::AlarmRequest { action: 1, member_id: 1, alarm: 1 }.encode_to_vec()),
        ]));
    }

    #[test]
    fn the_seeds_of_credentials_are_read() {
        let seeds = credential_seeds();
        seeds.iter().for_each(|seed| credentials(seed));
        let (keys, shown) = std::str::from_utf8(&seeds[0]).unwrap().split_once('\n').unwrap();
        let by = identity::look_at(keys.as_bytes(), &shown.parse().unwrap()).unwrap();
        assert_eq!(by, identity::By::Known("oidc:ann".into()));
    }

    proptest! {
        #[test]
        fn no_bytes_make_the_road_of_a_request_panic(
            messages in prop::collection::vec((any::<u8>(), prop::collection::vec(any::<u8>(), 0..60)), 0..20),
        ) {
            grpc_request(&framed(&messages));
        }

        #[test]
        fn no_numbers_in_a_range_or_watch_make_it_panic(
            key in prop::collection::vec(any::<u8>(), 0..3), end in prop::collection::vec(any::<u8>(), 0..3),
            numbers in prop::collection::vec(any::<i64>(), 7), enums in any::<(i32, i32)>(), flags in any::<(bool, bool)>(),
        ) {
            let (key, range_end) = (Bytes::from(key), Bytes::from(end));
            let put = pb::PutRequest { key: Bytes::from_static(b"k"), ..Default::default() };
            let range = pb::RangeRequest {
                key: key.clone(), range_end: range_end.clone(), limit: numbers[0], revision: numbers[1],
                sort_order: enums.0, sort_target: enums.1, keys_only: flags.0, count_only: flags.1,
                min_mod_revision: numbers[2], max_mod_revision: numbers[3],
                min_create_revision: numbers[4], max_create_revision: numbers[5], ..Default::default()
            };
            let create = pb::WatchCreateRequest {
                key, range_end, start_revision: numbers[6], watch_id: numbers[0], fragment: flags.0, ..Default::default()
            };
            let watch = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
            let compact = pb::CompactionRequest { revision: numbers[1], physical: true };
            let grant = pb::LeaseGrantRequest { id: numbers[2], ttl: numbers[3] };
            grpc_request(&framed(&[
                (1, put.encode_to_vec()), (8, watch.encode_to_vec()), (0, range.encode_to_vec()),
                (4, compact.encode_to_vec()), (5, grant.encode_to_vec()), (1, put.encode_to_vec()), (0, range.encode_to_vec()),
            ]));
        }
    }
}
