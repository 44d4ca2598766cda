//! Snapshots of etcd are restored.
//!
//! `formats/etcd-3.7.3.db.gz` is what `etcdctl snapshot save` got of etcd 3.7.3 after: key1 to key5, key1 again, key2 deleted, a lease of
//! 600 s with `leased`, `big` with 3,000 bytes, a txn that put key3 and key6 and deleted key4 at revision 13, a compaction to 10, key2 and
//! key1 once more. Its users are root and ann, who may read what begins with `key`.

use crate::check_cli::told;
use crate::support::{TestMember, range, run, text, watch};
use crate::users::Manager;
use coffer_server::proto::etcdserverpb as pb;
use flate2::read::GzDecoder;
use std::io::Read as _;
use std::path::Path;
use tonic::Code;

const LEASE: i64 = 0x390d_a2a9_63c4_0c0c;

fn snapshot() -> Vec<u8> {
    let mut bytes = Vec::new();
    GzDecoder::new(&include_bytes!("../formats/etcd-3.7.3.db.gz")[..]).read_to_end(&mut bytes).unwrap();
    bytes
}

fn restore(directory: &Path, more: &[&str]) -> (i32, String) {
    let arguments = [&["snapshot", "restore", "etcd.db", "--data-dir=data"][..], more].concat();
    let (code, _, said) = told(directory, &arguments);
    (code, said)
}

#[test]
fn keys_history_leases_and_users_are_there_and_go_on() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("etcd.db"), snapshot()).unwrap();
    let (code, status, _) = told(directory.path(), &["snapshot", "status", "etcd.db", "-w", "json"]);
    let etcds = r#"{"hash":3868218917,"revision":15,"totalKey":7,"totalSize":28672,"version":"3.7.0"}"#;
    assert_eq!((code, status.trim()), (0, etcds));
    let (code, said) = restore(directory.path(), &[]);
    assert_eq!(code, 0, "{said}");
    let (code, report, _) = told(directory.path(), &["check", "data"]);
    assert_eq!(code, 0, "{report}");
    let member = TestMember::start_on(&directory.path().join("data"), &[]).unwrap();
    run(async {
        let mut client = member.client().await;
        let keys = |response: pb::RangeResponse| -> Vec<(String, i64, i64, i64)> {
            let fields = |kv: &coffer_server::proto::mvccpb::KeyValue| {
                (text(&kv.key), kv.create_revision, kv.mod_revision, kv.version)
            };
            response.kvs.iter().map(fields).collect()
        };
        let now = client.range(range("\0", "\0")).await;
        assert_eq!((text(&now.kvs[1].value), now.kvs[6].lease), ("and again".to_owned(), LEASE));
        let of = |key: &str, created, changed, version| (key.to_owned(), created, changed, version);
        let others = [of("key5", 8, 8, 1), of("key6", 13, 13, 1), of("leased", 11, 11, 1)];
        let first = [of("big", 12, 12, 1), of("key1", 4, 15, 3), of("key2", 14, 14, 1), of("key3", 6, 13, 2)];
        assert_eq!(keys(now), [&first[..], &others].concat());
        let then = client.range(pb::RangeRequest { revision: 10, ..range("\0", "\0") }).await;
        let first = [of("key1", 4, 9, 2), of("key3", 6, 6, 1), of("key4", 7, 7, 1), of("key5", 8, 8, 1)];
        assert_eq!(keys(then), first);
        let before = client.kv.range(pb::RangeRequest { revision: 9, ..range("\0", "\0") }).await;
        assert_eq!(before.unwrap_err().code(), Code::OutOfRange);
        let mut watching = client.watcher().await;
        watching.create(pb::WatchCreateRequest { start_revision: 10, ..watch("\0", "\0") }).await;
        assert_eq!(watching.events(8).await.len(), 8, "from the delete at 10 on");
        let mut users = Manager::new(&client);
        let all = users.auth.user_list(pb::AuthUserListRequest {}).await.unwrap().into_inner().users;
        assert_eq!(all, ["ann", "root"]);
        users.auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
        assert!(users.token_of("ann", "a").await.is_ok() && users.token_of("ann", "r").await.is_err());
    });
}

#[test]
fn what_is_damaged_is_refused_and_leaves_nothing() {
    let whole = snapshot();
    let mut damaged = whole.clone();
    damaged[9_000] ^= 1;
    let of_nobody = [&whole[..16], &[0; 4], &whole[20..]].concat();
    let cases: [(&str, Vec<u8>, &[&str], &str); 5] = [
        ("a bit", damaged, &[], "expected sha256"),
        ("no checksum", whole[..28_672].to_vec(), &[], "snapshot missing hash"),
        ("cut short", whole[..20_480].to_vec(), &["--skip-hash-check"], "was it cut short?"),
        (
            "a page too few",
            [&whole[..16_384], &[0; 4_096], &whole[20_480..]].concat(),
            &["--skip-hash-check"],
            "offset 16384",
        ),
        ("another file", of_nobody, &["--skip-hash-check"], "etcd.db"),
    ];
    for (name, bytes, flags, expected) in cases {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("etcd.db"), bytes).unwrap();
        let (code, said) = restore(directory.path(), flags);
        assert_eq!(code, 1, "{name}: {said}");
        assert!(said.contains(expected), "{name}: {said}");
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1, "{name}");
    }
}

#[test]
fn members_with_https_urls_are_restored_without_their_certificates() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("etcd.db"), snapshot()).unwrap();
    let flags = [
        "--initial-cluster=default=https://127.0.0.1:2380",
        "--initial-advertise-peer-urls=https://127.0.0.1:2380",
    ];
    let (code, said) = restore(directory.path(), &flags);
    assert_eq!(code, 0, "{said}");
    assert_eq!(std::fs::read_dir(directory.path().join("data")).unwrap().count(), 2, "page file and log");
}
