//! `coffer migrate` between two members of coffer; `scripts/moving.sh` has etcd on either side.

use crate::check_cli::told;
use crate::support::{TestMember, bytes, put, run};
use coffer_server::proto::etcdserverpb as pb;

fn migrate(from: &TestMember, to: &TestMember) -> (i32, String) {
    let [source, target] = [from, to].map(|member| member.addresses()[0].to_string());
    let (code, out, err) = told(from.directory(), &["migrate", "--once", "--from", &source, "--to", &target]);
    (code, out + &err)
}

#[test]
fn each_revision_is_repeated_however_many_keys_it_deletes() {
    let [source, target] = [(); 2].map(|()| TestMember::start(&[]));
    run(async {
        let mut client = source.client().await;
        for id in [7, 8] {
            client.lease.lease_grant(pb::LeaseGrantRequest { id, ttl: 600 }).await.unwrap();
        }
        for key in 0..800 {
            client
                .kv
                .put(pb::PutRequest { lease: 7 * (key % 2), ..put(&format!("{key:03}"), "v") })
                .await
                .unwrap();
        }
        client.lease.lease_revoke(pb::LeaseRevokeRequest { id: 7 }).await.unwrap();
        let delete = |key, end| {
            pb::request_op::Request::RequestDeleteRange(pb::DeleteRangeRequest {
                key: bytes(key),
                range_end: bytes(end),
                prev_kv: false,
            })
        };
        let ops = [
            delete("0", "301"),
            delete("302", "5"),
            delete("6", "7"),
            pb::request_op::Request::RequestPut(put("301", "v")),
        ];
        let success = ops.map(|op| pb::RequestOp { request: Some(op) }).into();
        client.txn(pb::TxnRequest { success, ..Default::default() }).await.unwrap();
    });
    let (code, said) = migrate(&source, &target);
    assert!(code == 0 && said.contains("101 keys at revision 803. Switch"), "{said}");
    let [here, there] = [&source, &target].map(|member| member.shared().reader().state().unwrap());
    assert_eq!(here.versions, there.versions);
    assert_eq!(
        there.leases.iter().map(|lease| (lease.id, lease.granted_ttl)).collect::<Vec<_>>(),
        [(8, 600)]
    );
}

#[test]
fn a_target_that_cannot_follow_is_not_written_to() {
    let [source, target] = [(); 2].map(|()| TestMember::start(&[]));
    let refused = |from, to, words| {
        let (code, said) = migrate(from, to);
        assert!(code == 1 && said.contains(words), "{said}");
    };
    run(async {
        target.client().await.put("a", "other").await;
        let mut client = source.client().await;
        client.put("a", "1").await;
        client.put("a", "2").await;
        refused(&source, &target, "differ in key \"a\"");
        refused(&target, &source, "ahead of the source");
        client.compact(3).await.unwrap();
        refused(&source, &target, "has compacted");
    });
    assert_eq!([&source, &target].map(|member| member.shared().reader().position().revision), [3, 2]);
}
