//! Lock and Election.

use crate::cluster::{Cluster, POLL};
use crate::support::{Client, TestMember, bytes, keys, range, refusal, run, soon};
use crate::users::{CHEAP, Manager, with};
use coffer_server::proto::authpb::permission::Type;
use coffer_server::proto::etcdserverpb as pb;
use coffer_server::proto::v3electionpb::election_client::ElectionClient;
use coffer_server::proto::v3electionpb::{CampaignRequest, LeaderRequest, ProclaimRequest, ResignRequest};
use coffer_server::proto::v3lockpb::lock_client::LockClient;
use coffer_server::proto::v3lockpb::{LockRequest, UnlockRequest};
use tonic::Code;

async fn grant(client: &mut Client, ids: &[i64]) {
    for &id in ids {
        client.lease.lease_grant(pb::LeaseGrantRequest { id, ttl: 900 }).await.unwrap();
    }
}

pub(crate) async fn line_becomes(client: &mut Client, wanted: &[&str]) {
    soon(async {
        while keys(&client.range(range("l/", "l0")).await) != wanted {
            tokio::time::sleep(POLL).await;
        }
    })
    .await;
}

#[test]
fn callers_of_all_members_have_a_lock_one_at_a_time() {
    let cluster = Cluster::started(3, &["--election-timeout=3000"]);
    run(async {
        cluster.leader().await;
        let mut callers = tokio::task::JoinSet::new();
        for lease in 1..=9 {
            let mut client = cluster.client(lease as usize % 3).await;
            callers.spawn(async move {
                grant(&mut client, &[lease]).await;
                let mut locks = LockClient::new(client.channel.clone());
                for _ in 0..10 {
                    let key =
                        locks.lock(LockRequest { name: bytes("l"), lease }).await.unwrap().into_inner().key;
                    let count = client.get("count").await.unwrap_or_default();
                    client.put("count", &(count + "i")).await;
                    locks.unlock(UnlockRequest { key }).await.unwrap();
                }
            });
        }
        soon(callers.join_all()).await;
        assert_eq!(cluster.client(0).await.get("count").await.unwrap().len(), 90);
    });
}

#[test]
fn who_gives_up_leaves_the_line_and_who_lost_his_lease_gets_no_lock() {
    let member = TestMember::start(&[]);
    run(async {
        let mut client = member.client().await;
        grant(&mut client, &[-26, 2, 3]).await;
        let locks = LockClient::new(client.channel.clone());
        let lock = |lease| {
            let mut locks = locks.clone();
            tokio::spawn(async move { locks.lock(LockRequest { name: bytes("l"), lease }).await })
        };
        for _ in 0..2 {
            assert_eq!(soon(lock(-26)).await.unwrap().unwrap().into_inner().key, "l/-1a");
        }
        let (impatient, unlucky) = (lock(2), lock(3));
        line_becomes(&mut client, &["l/-1a", "l/2", "l/3"]).await;
        impatient.abort();
        line_becomes(&mut client, &["l/-1a", "l/3"]).await;
        for id in [3, -26] {
            client.lease.lease_revoke(pb::LeaseRevokeRequest { id }).await.unwrap();
        }
        assert_eq!(
            refusal(soon(unlucky).await.unwrap()),
            (Code::Unknown, "mutex: session is expired".into())
        );
        assert_eq!(
            refusal(lock(3).await.unwrap()),
            (Code::Unknown, "etcdserver: requested lease not found".into())
        );
    });
}

#[test]
fn an_observer_sees_each_leader_and_what_it_proclaims() {
    let member = TestMember::start(&[]);
    run(async {
        let mut client = member.client().await;
        grant(&mut client, &[1, 2]).await;
        let mut election = ElectionClient::new(client.channel.clone());
        let which = || LeaderRequest { name: bytes("l") };
        let stand = |lease, value| CampaignRequest { name: bytes("l"), lease, value: bytes(value) };
        assert_eq!(refusal(election.leader(which()).await).1, "election: no leader");
        let mut observed = election.observe(which()).await.unwrap().into_inner();
        let mut next = async || soon(observed.message()).await.unwrap().unwrap().kv.unwrap().value;
        let leader = election.campaign(stand(2, "a")).await.unwrap().into_inner().leader;
        assert_eq!(next().await, "a");
        let mut other = election.clone();
        let second = tokio::spawn(async move { other.campaign(stand(1, "d")).await });
        line_becomes(&mut client, &["l/1", "l/2"]).await;
        let proclaim = ProclaimRequest { leader: leader.clone(), value: bytes("b") };
        election.proclaim(proclaim.clone()).await.unwrap();
        assert_eq!(election.campaign(stand(2, "c")).await.unwrap().into_inner().leader, leader);
        election.resign(ResignRequest { leader }).await.unwrap();
        assert_eq!(soon(second).await.unwrap().unwrap().into_inner().leader.unwrap().key, "l/1");
        assert_eq!([next().await, next().await, next().await], ["b", "c", "d"]);
        assert_eq!(refusal(election.proclaim(proclaim).await).1, "election: not leader");
    });
}

#[test]
fn a_line_is_for_those_who_may_have_its_keys() {
    let member = TestMember::start(&[CHEAP]);
    run(async {
        let client = member.client().await;
        let (mut locks, mut election) =
            (LockClient::new(client.channel.clone()), ElectionClient::new(client.channel.clone()));
        let lock = |name| LockRequest { name: bytes(name), lease: 0 };
        let others = CampaignRequest { name: bytes("m"), ..Default::default() };
        let leader = election.campaign(others.clone()).await.unwrap().into_inner().leader;
        let mut manager = Manager::new(&client);
        manager.add_role("r", &[("l/", "l0", Type::Readwrite)]).await;
        manager.add_user("ann", "a", "r").await;
        manager.enable().await;
        let ann = &manager.token_of("ann", "a").await.unwrap();
        locks.lock(with(ann, lock("l"))).await.unwrap();
        assert_eq!(refusal(locks.lock(lock("l")).await).1, "etcdserver: user name is empty");
        let which = || with(ann, LeaderRequest { name: bytes("m") });
        for (_, text) in [
            refusal(locks.lock(with(ann, lock("m"))).await),
            refusal(locks.unlock(with(ann, UnlockRequest { key: leader.clone().unwrap().key })).await),
            refusal(election.campaign(with(ann, others)).await),
            refusal(election.leader(which()).await),
            refusal(election.observe(which()).await.unwrap().into_inner().message().await),
            refusal(
                election
                    .proclaim(with(ann, ProclaimRequest { leader: leader.clone(), value: bytes("v") }))
                    .await,
            ),
            refusal(election.resign(with(ann, ResignRequest { leader })).await),
        ] {
            assert_eq!(text, "etcdserver: permission denied");
        }
    });
}
