//! A member of several whose page file is damaged or lost repairs it from the others, without anybody's help.

use crate::binary::{Process, SIGKILL, SIGTERM};
use crate::check_cli::told;
use crate::cluster::{Cluster, POLL, put_in_the_end};
use crate::damage::metric;
use crate::support::{Client, keys, put, range, run, soon};
use crate::users::Manager;
use coffer_engine::disk::{DiskIo, open_disk};
use coffer_engine::wal::{LogEntry, NewBatch, Wal, WalOptions, owner_of};
use coffer_server::proto::authpb;
use coffer_server::proto::etcdserverpb as pb;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use tonic::Code;

/// A checkpoint after every few entries, and nobody who finds damage but those who need the page.
const FLAGS: [&str; 2] = ["--snapshot-count=20", "--scrub-bytes-per-second=0"];
const TOOK: &str = "took the image of another member in place of the page file";
const KEYS: usize = 600;

fn key(number: usize) -> String {
    format!("key/{number:04}")
}

/// Three members with values that fill a page three at a time.
async fn filled() -> Cluster {
    let cluster = Cluster::started(3, &FLAGS);
    let mut client = cluster.client(cluster.leader().await).await;
    for number in 0..KEYS {
        client.put(&key(number), &format!("value-{number:04}-{}", "v".repeat(1_000))).await;
    }
    cluster
}

/// Flips a bit in every copy of a key's value; whether there was one.
fn wound(pages: &Path, number: usize) -> bool {
    let whole = std::fs::read(pages).unwrap();
    let text = format!("value-{number:04}-");
    let places: Vec<usize> =
        (0..whole.len()).filter(|&at| whole[at..].starts_with(text.as_bytes())).collect();
    let file = File::options().write(true).open(pages).unwrap();
    places.iter().for_each(|&at| file.write_all_at(&[whole[at + 3] ^ 1], at as u64 + 3).unwrap());
    file.sync_all().unwrap();
    !places.is_empty()
}

async fn stale(client: &mut Client, key: &str) -> Result<i64, Code> {
    let request = pb::RangeRequest { serializable: true, ..range(key, "") };
    client.kv.range(request).await.map(|found| found.into_inner().count).map_err(|status| status.code())
}

#[test]
fn a_page_file_that_does_not_open_is_replaced_at_the_start() {
    run(async {
        let mut cluster = filled().await;
        let old: Vec<Vec<u8>> =
            (0..3).map(|member| std::fs::read(cluster.page_file(member)).unwrap()).collect();
        type Wound = fn(&Path, &[u8]);
        let wounds: [(&str, Wound); 4] = [
            ("lost", |pages, _| std::fs::remove_file(pages).unwrap()),
            ("cut short", |pages, _| {
                File::options().write(true).open(pages).unwrap().set_len(100_000).unwrap()
            }),
            ("an old copy", |pages, old| std::fs::write(pages, old).unwrap()),
            ("overwritten", |pages, _| {
                File::options().write(true).open(pages).unwrap().write_all_at(&[0x5a; 40_000], 0).unwrap();
            }),
        ];
        for (round, (name, wound)) in wounds.into_iter().enumerate() {
            let member = (cluster.leader().await + round) % 3;
            cluster.end(member, if round == 1 { SIGKILL } else { SIGTERM });
            wound(&cluster.page_file(member), &old[member]);
            let mut client = cluster.client(cluster.leader().await).await;
            put_in_the_end(&mut client, name, "while it was away").await;
            cluster.start_one(member, &FLAGS);
            cluster.gets(member, name).await;
            assert_eq!(metric(&cluster.endpoint(member), "coffer_repairs_total"), 1);
            cluster.compare().await;
        }
    });
}

/// Zeroes the sector of a member's log in which a value begins.
fn wound_log(cluster: &Cluster, member: usize, value: &str) {
    let found = cluster.log(member).into_iter().find_map(|path| {
        let bytes = std::fs::read(&path).unwrap();
        let at = (0..bytes.len()).find(|&at| bytes[at..].starts_with(value.as_bytes()))?;
        Some((path, at / 512 * 512))
    });
    let (path, at) = found.expect("the log has it");
    File::options().write(true).open(path).unwrap().write_all_at(&[0; 512], at as u64).unwrap();
}

/// Waits until a member's log has all again.
async fn is_whole_again(cluster: &Cluster, member: usize) {
    soon(async {
        while metric(&cluster.endpoint(member), "coffer_log_lacks_entries") != 0 {
            tokio::time::sleep(POLL).await;
        }
    })
    .await;
}

#[test]
fn a_damaged_or_lost_log_is_had_back_from_the_others() {
    run(async {
        let mut cluster = Cluster::start(3);
        type Wound = fn(&Cluster, usize);
        let wounds: [(&str, Wound); 3] = [
            ("a-zeroed-sector", |cluster, member| wound_log(cluster, member, "a-zeroed-sector-0050")),
            ("a-lost-header", |cluster, member| {
                let first = cluster.log(member).into_iter().min().unwrap();
                File::options().write(true).open(first).unwrap().write_all_at(&[0; 512], 0).unwrap();
            }),
            ("a-lost-log", |cluster, member| {
                cluster.log(member).iter().for_each(|file| std::fs::remove_file(file).unwrap());
            }),
        ];
        for (round, (name, wound)) in wounds.into_iter().enumerate() {
            let member = (cluster.leader().await + round) % 3;
            let mut client = cluster.client(member).await;
            for number in 0..100 {
                client.put(&format!("{name}-{number:04}"), &format!("{name}-{number:04}")).await;
            }
            cluster.end(member, if round == 0 { SIGKILL } else { SIGTERM });
            wound(&cluster, member);
            let mut client = cluster.client(cluster.leader().await).await;
            put_in_the_end(&mut client, name, "while it was away").await;
            cluster.start_one(member, &[]);
            cluster.gets(member, name).await;
            is_whole_again(&cluster, member).await;
            assert_eq!(metric(&cluster.endpoint(member), "coffer_repairs_total"), 1, "{name}");
            cluster.compare().await;
        }
    });
}

#[test]
fn what_one_member_lost_is_not_overlooked_while_the_other_that_has_it_is_away() {
    run(async {
        let mut cluster = Cluster::start(3);
        let leader = cluster.leader().await;
        let [hurt, late] = [1, 2].map(|next| (leader + next) % 3);
        cluster.end(late, SIGTERM);
        let mut client = cluster.client(leader).await;
        for number in 0..200 {
            client.put(&format!("key/{number:04}"), &format!("value-{number:04}")).await;
        }
        cluster.end(hurt, SIGTERM);
        cluster.end(leader, SIGTERM);
        wound_log(&cluster, hurt, "value-0100");
        cluster.start_missing_but(leader, &[]);
        let all = || range("key/", "key0");
        for member in [hurt, late] {
            let mut client = cluster.client(member).await;
            assert_eq!(
                client.kv.range(all()).await.map_err(|status| status.code()).err(),
                Some(Code::Unavailable)
            );
        }
        assert_eq!(metric(&cluster.endpoint(hurt), "coffer_log_lacks_entries"), 1);
        cluster.start_one(leader, &[]);
        cluster.leader().await;
        let mut client = cluster.client(hurt).await;
        assert_eq!(client.range(all()).await.count, 200);
        is_whole_again(&cluster, hurt).await;
        cluster.compare().await;
    });
}

#[test]
fn a_member_that_lost_all_its_data_is_filled_again_and_does_not_vote_as_if_it_remembered() {
    run(async {
        let mut cluster = Cluster::start(3);
        let leader = cluster.leader().await;
        let [lost, late] = [1, 2].map(|next| (leader + next) % 3);
        cluster.client(lost).await.put("k", "v").await;
        cluster.end(lost, SIGKILL);
        cluster.lose_data(lost);
        cluster.end(late, SIGTERM);
        // two of three run, and one of them knows nothing of what it promised
        cluster.start_one(lost, &[]);
        let mut client = cluster.client(lost).await;
        let refused = client.kv.put(put("k", "w")).await.unwrap_err();
        assert!(matches!(refused.code(), Code::Unavailable | Code::DeadlineExceeded), "{refused}");
        cluster.start_one(late, &[]);
        cluster.leader().await;
        put_in_the_end(&mut client, "k", "w").await;
        is_whole_again(&cluster, lost).await;
        cluster.compare().await;
    });
}

#[test]
fn damage_that_is_met_while_a_member_runs_is_repaired_when_all_others_answer() {
    run(async {
        let mut cluster = filled().await;
        let member = (cluster.leader().await + 1) % 3;
        cluster.end(member, SIGTERM);
        assert!(wound(&cluster.page_file(member), 300));
        cluster.start_one(member, &FLAGS);
        let mut client = cluster.client(member).await;
        assert_eq!(stale(&mut client, &key(300)).await, Err(Code::DataLoss));
        assert_eq!(stale(&mut client, &key(1)).await, Ok(1), "all other requests go on");
        cluster.hears(member, TOOK);
        cluster.gets(member, &key(300)).await;
        cluster.compare().await;
    });
}

#[test]
fn a_member_that_cannot_apply_an_entry_for_damage_starts_again_with_a_whole_page_file() {
    run(async {
        let mut cluster = filled().await;
        let leader = cluster.leader().await;
        let member = (leader + 1) % 3;
        cluster.end(member, SIGTERM);
        assert!(wound(&cluster.page_file(member), 300));
        cluster.start_one(member, &FLAGS);
        let mut client = cluster.client(leader).await;
        client.kv.put(put(&key(300), "another")).await.unwrap();
        cluster.hears(member, TOOK);
        soon(async {
            let mut back = cluster.lasting_client(member);
            while stale(&mut back, &key(300)).await != Ok(1) {
                tokio::time::sleep(POLL).await;
            }
        })
        .await;
        cluster.leader().await;
        cluster.compare().await;
    });
}

/// All three stand still, with everything in their page files and the first half of the keys below the compaction revision.
async fn at_rest() -> (Cluster, u32) {
    let mut cluster = filled().await;
    let mut client = cluster.client(cluster.leader().await).await;
    client.lease.lease_grant(pb::LeaseGrantRequest { id: 7, ttl: 9_000 }).await.unwrap();
    client.kv.put(pb::PutRequest { lease: 7, ..put("leased", "v") }).await.unwrap();
    client.compact(KEYS as i64 / 2).await.unwrap();
    client.put("last", "v").await;
    for member in 0..3 {
        cluster.gets(member, "last").await;
        cluster.client(member).await.maintenance.snapshot(pb::SnapshotRequest {}).await.unwrap();
    }
    let hash = hash_at_rest(&mut client).await.unwrap();
    (0..3).for_each(|member| cluster.end(member, SIGKILL));
    (cluster, hash)
}

async fn hash_at_rest(client: &mut Client) -> Option<u32> {
    let request = pb::HashKvRequest { revision: KEYS as i64 + 3 };
    client.maintenance.hash_kv(request).await.ok().map(|told| told.into_inner().hash)
}

/// Whoever is asked for the hash meets its damage.
async fn all_have_again(cluster: &Cluster, hash: u32) {
    for member in 0..3 {
        let mut client = cluster.lasting_client(member);
        soon(async {
            while hash_at_rest(&mut client).await != Some(hash) {
                tokio::time::sleep(POLL).await;
            }
        })
        .await;
    }
    let mut client = cluster.client(cluster.leader().await).await;
    let lease = client
        .lease
        .lease_time_to_live(pb::LeaseTimeToLiveRequest { id: 7, keys: true })
        .await
        .unwrap()
        .into_inner();
    assert_eq!((lease.granted_ttl, lease.keys), (9_000, vec!["leased".into()]));
    cluster.compare().await;
}

fn wound_each_differently(cluster: &Cluster) {
    for (member, keys) in [[50, 100, 400], [100, 150, 450], [150, 400, 450]].into_iter().enumerate() {
        assert!(keys.into_iter().all(|key| wound(&cluster.page_file(member), key)));
    }
}

#[test]
fn members_that_are_all_damaged_piece_their_state_together() {
    run(async {
        let (mut cluster, hash) = at_rest().await;
        wound_each_differently(&cluster);
        cluster.start_missing(&FLAGS);
        all_have_again(&cluster, hash).await;
    });
}

#[test]
fn also_when_none_of_them_runs() {
    run(async {
        let (mut cluster, hash) = at_rest().await;
        wound_each_differently(&cluster);
        (0..3).for_each(|member| {
            std::fs::write(cluster.page_file(member).with_file_name("damaged"), "met").unwrap()
        });
        cluster.start_missing(&FLAGS);
        all_have_again(&cluster, hash).await;
    });
}

#[test]
fn two_that_are_damaged_do_not_wait_for_a_third_that_waits_for_them() {
    run(async {
        let (mut cluster, hash) = at_rest().await;
        assert!(wound(&cluster.page_file(0), 100) && wound(&cluster.page_file(1), 400));
        std::fs::remove_file(cluster.page_file(2)).unwrap();
        cluster.start_missing(&FLAGS);
        all_have_again(&cluster, hash).await;
    });
}

#[test]
fn the_state_of_one_that_is_not_as_far_is_brought_there_by_the_log() {
    run(async {
        let mut cluster = filled().await;
        let leader = cluster.leader().await;
        let [late, gone] = [1, 2].map(|next| (leader + next) % 3);
        cluster.gets(late, &key(KEYS - 1)).await;
        cluster.end(late, SIGTERM);
        let mut client = cluster.client(leader).await;
        client.put("later", "v").await;
        client.maintenance.snapshot(pb::SnapshotRequest {}).await.unwrap();
        client.put("names the checkpoint", "v").await;
        cluster.end(gone, SIGKILL);
        cluster.end(leader, SIGKILL);
        std::fs::remove_file(cluster.page_file(leader)).unwrap();
        cluster.start_missing_but(gone, &FLAGS);
        cluster.gets(late, "names the checkpoint").await;
        cluster.leader().await;
        cluster.compare().await;
    });
}

#[test]
fn what_no_member_has_is_named_and_all_else_is_salvaged() {
    run(async {
        let (cluster, hash) = at_rest().await;
        wound_each_differently(&cluster);
        let [a, b, c] =
            [0, 1, 2].map(|member| cluster.page_file(member).parent().unwrap().display().to_string());
        let salvaged = async |directories: &[&str]| {
            let place = tempfile::tempdir().unwrap();
            let (code, out, err) =
                told(place.path(), &[&["snapshot", "salvage", "left.db"], directories].concat());
            assert_eq!(place.path().read_dir().unwrap().count(), 1, "{out}{err}");
            assert_eq!(
                told(place.path(), &["snapshot", "restore", "left.db", "--data-dir=default.coffer"]).0,
                0
            );
            let process = Process::start(place.path(), &[]);
            let mut client = Client::connect(&process.endpoint).await;
            (code, out, keys(&client.range(range("key/", "key0")).await), hash_at_rest(&mut client).await)
        };
        let (code, out, _, found) = salvaged(&[&a, &b, &c]).await;
        assert_eq!((code, found), (0, Some(hash)), "{out}");

        let (code, out, left, _) = salvaged(&[&a, &b]).await;
        let lost: Vec<usize> = (0..KEYS).filter(|number| !left.contains(&key(*number))).collect();
        assert!(code == 3 && lost.contains(&100) && lost.len() <= 3, "{out}{lost:?}");
        let [_, from, _, behind, count] = out.split('"').collect::<Vec<_>>()[..] else { panic!("{out}") };
        assert_eq!(Vec::from_iter((0..KEYS).filter(|number| (from..behind).contains(&&*key(*number)))), lost);
        assert!(count.contains(&format!("Lost: {} keys", lost.len())), "{out}");
    });
}

/// Has a member's log say of one change that it was another key's, as a fault of memory could have it.
fn alter_log(cluster: &Cluster, member: usize, key: &str) {
    let directory = cluster.log(member)[0].parent().unwrap().to_path_buf();
    let owner = owner_of(&directory).unwrap().unwrap();
    let mut disk = open_disk(DiskIo::Sync).unwrap();
    let mut entries: Vec<LogEntry> = Vec::new();
    let options = WalOptions::new(directory, owner, 1);
    let (mut wal, opened) = Wal::open(disk.as_mut(), options, 0, &mut |batch| {
        entries.extend(batch.entries);
        Ok(())
    })
    .unwrap();
    let place = |data: &[u8]| data.windows(key.len()).position(|window| window == key.as_bytes());
    let first = entries.iter().position(|entry| place(&entry.data).is_some()).unwrap();
    let mut altered = entries.split_off(first);
    let mut data = altered[0].data.to_vec();
    let at = place(&data).unwrap();
    data[at] ^= 1;
    altered[0].data = data.into();
    wal.append(NewBatch { hard_state: opened.hard_state, entries: altered });
    wal.close();
    let mut completions = Vec::new();
    while !wal.closed() {
        wal.step(disk.as_mut(), 0).unwrap();
        disk.wait(Some(1_000));
        disk.poll(&mut completions);
        completions.drain(..).for_each(|completion| assert!(wal.complete(completion, 0).is_none()));
    }
}

/// One member's log has another change than it had, right checksums and all; it is found as soon as it is touched again, or when its
/// turn comes.
fn is_found_to_differ(touched: bool) {
    run(async {
        let mut cluster = Cluster::start(3);
        let leader = cluster.leader().await;
        let member = (leader + 1) % 3;
        let mut client = cluster.client(leader).await;
        client.put("once-altered", "1").await;
        cluster.gets(member, "once-altered").await;
        cluster.end(member, SIGKILL);
        alter_log(&cluster, member, "once-altered");
        cluster.start_one(member, &[]);
        if touched {
            // its version is another one there
            client.put("once-altered", "2").await;
        }
        cluster.hears(member, "up to revision");
        cluster.hears(member, TOOK);
        cluster.gets(member, "once-altered").await;
        cluster.leader().await;
        cluster.compare().await;
    });
}

#[test]
fn a_member_whose_data_are_not_those_of_the_others_is_found_and_takes_theirs() {
    is_found_to_differ(true);
}

#[test]
fn so_is_one_whose_data_nobody_touches() {
    is_found_to_differ(false);
}

#[test]
fn so_is_one_that_knows_another_user() {
    run(async {
        let mut cluster = Cluster::start(3);
        let leader = cluster.leader().await;
        let member = (leader + 1) % 3;
        let name = "once-altered";
        let add = || pb::AuthUserAddRequest {
            name: name.to_owned(),
            options: Some(authpb::UserAddOptions { no_password: true }),
            ..pb::AuthUserAddRequest::default()
        };
        Manager::new(&cluster.client(leader).await).auth.user_add(add()).await.unwrap();
        cluster.client(member).await.put("k", "v").await;
        cluster.end(member, SIGKILL);
        alter_log(&cluster, member, name);
        cluster.start_one(member, &[]);
        cluster.hears(member, TOOK);
        cluster.gets(member, "k").await;
        let users = pb::AuthUserListRequest::default();
        let mut there = Manager::new(&cluster.client(member).await);
        assert_eq!(there.auth.user_list(users).await.unwrap().into_inner().users, [name]);
    });
}

#[test]
fn data_that_differed_are_not_served_while_nobody_gives_others() {
    run(async {
        let mut cluster = Cluster::start(3);
        let mut client = cluster.client(cluster.leader().await).await;
        client.put("k", "v").await;
        (0..3).for_each(|member| cluster.end(member, SIGTERM));
        // as it stands when the member has stopped for that
        std::fs::write(cluster.page_file(0).with_file_name("strayed"), "its data differ").unwrap();
        cluster.starts_and_says(0, &[], "no other member gave its state");
        cluster.start_missing_but(0, &[]);
        cluster.start_one(0, &[]);
        cluster.gets(0, "k").await;
        assert_eq!(metric(&cluster.endpoint(0), "coffer_repairs_total"), 1);
        cluster.compare().await;
    });
}
