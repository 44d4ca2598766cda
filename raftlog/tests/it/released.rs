//! What released versions stored, on a simulated disk: this version goes on with it, whenever it crashes in its first runs.

use crate::support::{long, put, to};
use coffer_engine::command::RangeRequest;
use coffer_engine::disk::Disk as _;
use coffer_engine::disk::sim::SimDisk;
use coffer_engine::disk::sim::rng::Rng;
use coffer_engine::mvcc::KeyRange;
use coffer_engine::store::StoreOptions;
use coffer_engine::types::KeyValue;
use coffer_engine::wal::WalOptions;
use coffer_raftlog::core::{Core, CoreOptions, LOG_BYTES_MAX, Output};
use coffer_raftlog::driver::DriverOptions;
use coffer_raftlog::proposal::{Outcome, Request};
use coffer_raftlog::recovery::{self, RecoveryOptions, owner, recover};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// Puts of one run.
const PUTS: u32 = 30;
/// Runs that crash.
const CRASHES: u32 = 3;

/// A member that is there already.
struct Member {
    ids: (u64, u64),
    disk: SimDisk,
    starts: u64,
}

/// The data directory of each release, as `server/tests/released` keeps it.
fn released() -> Vec<Member> {
    let all = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../server/tests/released")).unwrap();
    let read = |release: PathBuf| {
        let packed = std::fs::File::open(release.join("data.tar.gz")).unwrap();
        let room = tempfile::tempdir().unwrap();
        tar::Archive::new(flate2::read::GzDecoder::new(packed)).unpack(room.path()).unwrap();
        let data = room.path().join("d");
        let disk = SimDisk::new(1);
        disk.write_file(Path::new("/pages"), std::fs::read(data.join("pages")).unwrap());
        for file in std::fs::read_dir(data.join("wal")).unwrap() {
            let file = file.unwrap();
            disk.write_file(&Path::new("/wal").join(file.file_name()), std::fs::read(file.path()).unwrap());
        }
        let ids = recovery::identity_of(&data.join("wal")).unwrap().unwrap();
        Member { ids, disk, starts: 0 }
    };
    all.map(|release| read(release.unwrap().path())).collect()
}

impl Member {
    fn start(&mut self) -> Core {
        self.starts += 1;
        let (cluster_id, member_id) = self.ids;
        let owner = owner(cluster_id, member_id);
        let wal = WalOptions::new("/wal".into(), owner, self.starts);
        let pages = StoreOptions { snapshot_entries: Some(10), ..StoreOptions::new("/pages".into(), owner) };
        let options = CoreOptions {
            driver: DriverOptions {
                member_id,
                cluster_id,
                election_ticks: 10,
                seed: 1,
                log_bytes_max: LOG_BYTES_MAX,
                pre_vote: true,
                first_election_early: false,
                lease_reads: false,
            },
            heartbeat_us: 100_000,
            mailboxes: 1,
            second_write_bytes: wal.second_write_bytes,
            dirty_bytes: pages.dirty_bytes,
            catchup_entries: 5_000,
            keep_bytes: 0,
            keep_log_bytes: 0,
            boot: self.starts,
            patience_us: 7_000_000,
            auto_promote: false,
        };
        let recovery =
            RecoveryOptions { wal, pages, cluster_id, member_id, bootstrap: Vec::new(), keep_bytes: 0 };
        let clock = self.disk.clone();
        let recovered = recover(&mut self.disk, &recovery, &mut || clock.now()).unwrap();
        Core::new(recovered, options, self.disk.now()).unwrap()
    }

    /// Lets it run for so long; gives the numbers of the requests that were carried out.
    fn run(&mut self, core: &mut Core, us: u64) -> Vec<u32> {
        let (until, mut out, mut completions) = (self.disk.now() + us, Output::default(), Vec::new());
        while self.disk.now() < until {
            let now = self.disk.now();
            self.disk.poll(&mut completions);
            completions.drain(..).for_each(|completion| core.complete(completion, now));
            let next = core.step(&mut self.disk, now, &mut out).unwrap();
            if !next.at_once && next.at.is_none_or(|at| at > now) {
                let then = [next.at, self.disk.next_due()].into_iter().flatten().min();
                self.disk.set_now(then.unwrap_or(until).clamp(now, until));
            }
        }
        let answers = out.posts.into_iter().flat_map(|post| post.answers);
        let done = answers.filter(|(_, outcome)| matches!(outcome, Outcome::Applied(_)));
        done.map(|(to, _)| to.slot).collect()
    }
}

fn all_at(core: &Core, revision: i64) -> Vec<KeyValue> {
    let all = RangeRequest { range: KeyRange::all(), revision, ..RangeRequest::default() };
    core.reader().range(&all).unwrap().kvs
}

#[test]
fn what_a_released_version_stored_survives_crashes_in_the_first_runs_of_this_one() {
    for release in released() {
        let of = |seed| Member { ids: release.ids, disk: release.disk.fork(seed), starts: 0 };
        let mut first = of(0);
        let core = first.start();
        let revision = core.reader().position().revision;
        let stored = all_at(&core, revision);
        assert!(stored.len() > 100);
        let mut acknowledged = 0;
        for seed in 0..if long() { 1_000 } else { 30 } {
            let (mut member, mut rng) = (of(seed), Rng::new(seed));
            let mut done = BTreeSet::new();
            for life in 0..=CRASHES {
                let mut core = member.start();
                let last = life == CRASHES;
                for number in life * PUTS..(life + 1) * PUTS {
                    let command = put(&format!("/new/{number}"), "x");
                    core.request(Request::Propose { command, reply_to: to(number) });
                    done.extend(member.run(&mut core, if last { 10_000 } else { rng.below(400) }));
                }
                assert_eq!(all_at(&core, revision), stored, "seed {seed}");
                let new = core
                    .reader()
                    .range(&RangeRequest { range: KeyRange::prefix("/new/"), ..RangeRequest::default() });
                let new: BTreeSet<_> = new.unwrap().kvs.iter().map(|kv| kv.key.clone()).collect();
                let lost = done.iter().find(|number| !new.contains(format!("/new/{number}").as_bytes()));
                assert_eq!(lost, None, "seed {seed}: a put that was acknowledged is gone");
                drop(core);
                if rng.once_in(2) { member.disk.kill() } else { member.disk.power_cut() }
            }
            acknowledged += done.len();
        }
        println!("{acknowledged} puts acknowledged");
        assert!(acknowledged > 30 * PUTS as usize);
    }
}
