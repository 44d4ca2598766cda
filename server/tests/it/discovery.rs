//! Members find each other in another cluster.

use crate::binary::{Process, SIGKILL, command};
use crate::cluster::{Cluster, put_in_the_end};
use crate::support::{TestMember, run};
use crate::users::{CHEAP, Manager};

#[test]
fn three_find_each_other_a_fourth_is_too_many_and_a_restart_asks_nobody() {
    let mut registry = TestMember::start(&[CHEAP]);
    let endpoints = format!("--discovery-endpoints={}", registry.endpoint);
    let flags = ["--discovery-token=t", &endpoints, "--discovery-user=root:r"];
    let refused = || {
        let place = tempfile::tempdir().unwrap();
        let said =
            Process::try_start_by(command(place.path()).args(flags).env("ETCD_ROOT_PASSWORD", "root:r"));
        let said = said.err().unwrap().concat();
        assert!(!said.contains("root:r"), "{said}");
        said
    };
    assert!(refused().contains("size key not found"));
    let mut cluster = Cluster::planned(3);
    run(async {
        let mut client = registry.client().await;
        client.put("/_etcd/registry/t/_config/size", "3").await;
        Manager::new(&client).enable().await;
        cluster.start_missing(&flags);
        assert!(refused().contains("cluster is full"));
    });
    registry.stop();
    cluster.end(2, SIGKILL);
    cluster.start_one(2, &flags);
    run(async {
        put_in_the_end(&mut cluster.client(0).await, "k", "v").await;
        cluster.gets(2, "k").await;
    });
}
