//! etcd's data directories are imported, coffer's exported, and a member is forced to go on alone. `scripts/moving.sh` does the same
//! with real etcds.
//!
//! `formats/etcd-VERSION.tar.gz` is the directory of such an etcd, killed after: `old` put twice, a compaction, a restart, and then, in
//! its log alone, a lease with `leased`, `key1` to `key20`, `key2` deleted, the user root, users turned on, and `last`.

use crate::binary::{Process, SIGKILL, SIGTERM, command, refused_start};
use crate::check_cli::told;
use crate::cluster::{Cluster, POLL, put_in_the_end};
use crate::support::{Client, PATIENCE, range, run, text};
use crate::users::{Manager, with};
use coffer_engine::disk::{DiskIo, open_disk};
use coffer_engine::pager::offline::lying_file;
use coffer_server::proto::etcdserverpb as pb;
use flate2::read::GzDecoder;
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::path::Path;
use std::time::Instant;
use tempfile::TempDir;

const LOG: &str = "data/member/wal/0000000000000000-0000000000000000.wal";
const DATABASE: &str = "data/member/snap/db";
const ON_DATA: [&str; 1] = ["--data-dir=data"];

fn of_etcd(version: &str) -> TempDir {
    let file = fs::File::open(format!("{}/tests/formats/etcd-{version}.tar.gz", env!("CARGO_MANIFEST_DIR")))
        .unwrap();
    let directory = tempfile::tempdir().unwrap();
    tar::Archive::new(GzDecoder::new(file)).unpack(directory.path().join("data")).unwrap();
    directory
}

fn does(directory: &Path, arguments: &[&str]) {
    let (code, _, said) = told(directory, arguments);
    assert_eq!(code, 0, "{arguments:?}: {said}");
}

fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).unwrap();
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
}

fn has_all(directory: &Path, flags: &[&str]) {
    let process = Process::start(directory, flags);
    run(async {
        let mut client = Client::connect(&process.endpoint).await;
        let token = Manager::new(&client).token_of("root", "secret").await.unwrap();
        let all = client.kv.range(with(&token, range("\0", "\0"))).await.unwrap().into_inner();
        let header = all.header.unwrap();
        assert_eq!((header.cluster_id, header.member_id), (0xcdf8_1819_4e3a_8c32, 0x8e9e_05c5_2164_694d));
        assert_eq!((header.revision, all.count), (26, 22));
        let last: Vec<_> = all.kvs[19..]
            .iter()
            .map(|kv| (text(&kv.key), kv.mod_revision, kv.version, kv.lease != 0))
            .collect();
        assert_eq!(
            last,
            [("last".into(), 26, 1, false), ("leased".into(), 4, 1, true), ("old".into(), 3, 2, false)]
        );
    });
    process.end(SIGKILL);
}

/// Puts etcd's data in the place of coffer's.
fn export_in_place(data: &Path) {
    let old = data.with_extension("old");
    fs::rename(data, &old).unwrap();
    does(&old, &["export", ".", "--data-dir", data.to_str().unwrap()]);
    fs::remove_dir_all(old).unwrap();
}

#[test]
fn a_directory_of_each_version_starts_coffer_and_is_shut_to_etcd() {
    for version in ["3.4.3", "3.5.0", "3.7.3"] {
        let temporary = of_etcd(version);
        let directory = temporary.path();
        // an unfinished write
        edit(&directory.join(LOG), |log| log.extend([200, 0, 0, 0, 0, 0, 0, 0, 8, 2]));
        let before = fs::read(directory.join(DATABASE)).unwrap();
        does(directory, &["import", "data", "--data-dir=by-hand"]);
        does(directory, &["check", "by-hand"]);
        has_all(directory, &["--data-dir=by-hand"]);
        has_all(directory, &ON_DATA);
        has_all(directory, &ON_DATA);
        assert!(directory.join("data/member").is_file() && !directory.join("data/importing").exists());
        assert_eq!(fs::read(directory.join("data/member.etcd/snap/db")).unwrap(), before);
        does(directory, &["export", "data", "--data-dir=back", "--wal-dir=log"]);
        (0..2).for_each(|_| has_all(directory, &["--data-dir=back", "--wal-dir=log"]));
    }
}

#[test]
fn what_is_damaged_or_in_use_is_refused_by_name_and_nothing_is_left() {
    type Damage = fn(&mut Vec<u8>);
    let cases: [(&str, Damage, &str); 5] = [
        (LOG, |log| log[1_024..1_536].fill(0), ".wal, offset"),
        (LOG, |log| log[100] ^= 1, ".wal, offset"),
        (DATABASE, |database| database.truncate(9_000), "cut short"),
        (DATABASE, |database| database[8_192..].fill(0), "snap/db, offset"),
        (DATABASE, |_| {}, "running etcd"),
    ];
    for (file, damage, words) in cases {
        let temporary = of_etcd("3.7.3");
        edit(&temporary.path().join(file), damage);
        let held = fs::File::open(temporary.path().join(DATABASE)).unwrap();
        if words == "running etcd" {
            held.lock().unwrap();
        }
        let (code, said) = refused_start(temporary.path(), &ON_DATA);
        assert!(code == Some(1) && said.contains(words), "{words}: {said}");
        assert_eq!(fs::read_dir(temporary.path().join("data")).unwrap().count(), 1, "{words}");
    }
}

#[test]
fn an_import_that_is_killed_goes_on() {
    let temporary = tempfile::tempdir().unwrap();
    let directory = temporary.path();
    let hash = |process: Process| {
        let asking = async {
            Client::connect(&process.endpoint)
                .await
                .maintenance
                .hash_kv(pb::HashKvRequest { revision: 0 })
                .await
        };
        run(asking).unwrap().into_inner().hash
    };
    let process = Process::start(directory, &ON_DATA);
    run(async {
        let mut client = Client::connect(&process.endpoint).await;
        for key in 0..300 {
            client.put(&format!("k{key}"), &"v".repeat(1 << 20)).await;
        }
    });
    let expected = hash(process);
    export_in_place(&directory.join("data"));
    let (mut first, begun) = (command(directory).args(ON_DATA).spawn().unwrap(), Instant::now());
    let mut disk = open_disk(DiskIo::Sync).unwrap();
    // it runs only between two looks, however long those take
    loop {
        kill_process(Pid::from_child(&first), Signal::STOP).unwrap();
        let file = lying_file(disk.as_mut(), &directory.join("data/importing/pages"), None);
        if file.is_ok_and(|file| file.stored.root.tx > 1) || begun.elapsed() > 4 * PATIENCE {
            break;
        }
        kill_process(Pid::from_child(&first), Signal::CONT).unwrap();
        std::thread::sleep(POLL);
    }
    first.kill().unwrap();
    first.wait().unwrap();
    assert_eq!(hash(Process::start(directory, &[ON_DATA[0], "--log-outputs=stderr,said"])), expected);
    assert!(fs::read_to_string(directory.join("said")).unwrap().contains("goes on where it was ended"));
}

#[test]
fn members_that_stopped_apart_come_to_one_history() {
    let mut cluster = Cluster::start(3);
    run(async {
        put_in_the_end(&mut cluster.client(0).await, "by", "all").await;
        cluster.end(0, SIGTERM);
        put_in_the_end(&mut cluster.client(1).await, "by", "two").await;
        (1..3).for_each(|member| cluster.kill(member));
        (0..3).for_each(|member| export_in_place(cluster.page_file(member).parent().unwrap()));
        cluster.start_missing_but(2, &[]);
        put_in_the_end(&mut cluster.client(0).await, "after", "the move").await;
        cluster.start_missing(&[]);
        cluster.gets(2, "after").await;
        assert_eq!(cluster.client(0).await.get("by").await.as_deref(), Some("two"));
        cluster.compare().await;
    });
}

#[test]
fn one_of_three_is_forced_to_go_on_alone_and_the_others_stay_out() {
    for from_etcd in [false, true] {
        let mut cluster = Cluster::start(3);
        run(async {
            put_in_the_end(&mut cluster.client(0).await, "k", "kept").await;
            let before = cluster.client(0).await.range(range("k", "")).await.header.unwrap();
            cluster.end(0, SIGTERM);
            for _ in 0..20 {
                put_in_the_end(&mut cluster.client(1).await, "k", "of the others").await;
            }
            (1..3).for_each(|member| cluster.kill(member));
            if from_etcd {
                export_in_place(cluster.page_file(0).parent().unwrap());
            }
            cluster.start_one(0, &["--force-new-cluster", "--force-new-cluster-bump-amount=1000"]);
            assert_eq!(cluster.client(0).await.put("next", "").await, before.revision + 1_001);
            cluster.kill(0);
            cluster.start_one(0, &[]);
            cluster.starts_and_says(1, &[], "permanently removed");
            let mut client = cluster.client(0).await;
            assert_eq!(client.get("k").await.as_deref(), Some("kept"));
            client
                .kv
                .range(pb::RangeRequest { revision: before.revision, ..range("k", "") })
                .await
                .unwrap_err();
            let list =
                client.cluster.member_list(pb::MemberListRequest::default()).await.unwrap().into_inner();
            assert_eq!(list.members.iter().map(|member| member.id).collect::<Vec<_>>(), [before.member_id]);
            assert_eq!(list.header.unwrap().cluster_id, before.cluster_id);
        });
    }
}

#[test]
fn a_member_without_its_log_is_exported_only_by_force() {
    let temporary = of_etcd("3.7.3");
    let directory = temporary.path();
    has_all(directory, &ON_DATA);
    fs::remove_dir_all(directory.join("data/wal")).unwrap();
    let (code, _, said) = told(directory, &["export", "data", "--data-dir=back"]);
    assert!(code == 1 && said.contains("--force-new-cluster") && !directory.join("back").exists(), "{said}");
    does(directory, &["export", "data", "--data-dir=back", "--force-new-cluster"]);
    has_all(directory, &["--data-dir=back"]);
}

#[test]
fn a_forced_import_that_fails_at_its_last_step_stays_forced() {
    let mut cluster = Cluster::start(3);
    run(async {
        put_in_the_end(&mut cluster.client(0).await, "k", "kept").await;
        (0..3).for_each(|member| cluster.kill(member));
        export_in_place(cluster.page_file(0).parent().unwrap());
        let obstacle = cluster.page_file(0).with_file_name("removed.part");
        fs::create_dir(&obstacle).unwrap();
        cluster.starts_and_says(0, &["--force-new-cluster"], "goes on with the next start");
        fs::remove_dir(obstacle).unwrap();
        cluster.start_one(0, &[]);
        assert_eq!(cluster.client(0).await.get("k").await.as_deref(), Some("kept"));
    });
}

#[test]
fn without_room_nothing_is_left_half_done() {
    let temporary = of_etcd("3.7.3");
    let directory = temporary.path();
    for arguments in [["import", "data", "--data-dir=in"], ["export", "in", "--data-dir=out"]] {
        let before = directory.read_dir().unwrap().count();
        let limited = ["-c", "trap '' XFSZ; ulimit -f 16; exec \"$0\" \"$@\"", env!("CARGO_BIN_EXE_coffer")];
        let ended = std::process::Command::new("/bin/sh")
            .args(limited)
            .args(arguments)
            .current_dir(directory)
            .output()
            .unwrap();
        assert!(ended.status.code() == Some(1) && text(&ended.stderr).contains("too large"), "{ended:?}");
        assert_eq!(directory.read_dir().unwrap().count(), before);
        does(directory, &arguments);
    }
}
