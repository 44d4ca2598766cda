//! Damage on several members at once: each has lost something, and together they have all.

use crate::support::{long, put, to};
use coffer_engine::command::{Member, MemberChange};
use coffer_engine::disk::sim::rng::Rng;
use coffer_raftlog::proposal::Request;
use coffer_raftlog::sim::cluster::{Cluster, ClusterOptions, Crash};
use std::ops::Range;
use std::path::PathBuf;

const SECOND: u64 = 1_000_000;
const PUTS: usize = 90;

fn value(number: usize) -> String {
    format!("value-{number:03}-{}", "x".repeat(number % 7 * 100))
}

/// Three members over a good network, and who leads them.
fn started(seed: u64) -> (Cluster, u64) {
    let mut cluster = Cluster::new(ClusterOptions::new(seed, 3)).unwrap();
    cluster.network().heal();
    cluster.run_until(10 * SECOND).unwrap();
    let leader = cluster.leader().unwrap();
    (cluster, leader)
}

/// Puts keys, each in a write of its own.
fn fill(cluster: &mut Cluster, leader: u64, numbers: Range<usize>) {
    for number in numbers {
        let command = put(&format!("k{number:03}"), &value(number));
        cluster.submit(leader, Request::Propose { command, reply_to: to(number as u32 + 1) });
        cluster.run_until(cluster.now() + 5_000).unwrap();
    }
}

/// Such members with all keys, that were ended.
fn ended(seed: u64) -> Cluster {
    let (mut cluster, leader) = started(seed);
    fill(&mut cluster, leader, 0..PUTS);
    cluster.run_until(cluster.now() + SECOND).unwrap();
    assert_eq!(cluster.take_answers().len(), PUTS);
    (1..=3).for_each(|id| cluster.stop(id).unwrap());
    cluster
}

/// Zeroes the sector of a member's log in which this value begins.
fn wound(cluster: &Cluster, member: u64, number: usize) {
    let disk = cluster.disk(member);
    let text = format!("value-{number:03}-");
    let logs = disk.files().into_iter().filter(|file| file.starts_with("/wal"));
    let found: Option<(PathBuf, usize)> = logs.into_iter().find_map(|path| {
        let bytes = disk.read_file(&path)?;
        let at = (0..bytes.len()).find(|&at| bytes[at..].starts_with(text.as_bytes()))?;
        Some((path, at))
    });
    // it may have been zeroed before
    if let Some((path, at)) = found {
        disk.zero_sector(&path, at as u64 / 512 * 512);
    }
}

fn has_all(cluster: &Cluster, member: u64) -> bool {
    let reader = cluster.core(member).unwrap().reader();
    reader.position().revision == PUTS as i64 + 1
}

#[test]
fn what_each_of_several_members_has_lost_is_put_together_again() {
    for seed in 0..if long() { 1_000 } else { 20 } {
        let mut cluster = ended(seed);
        // none of them on two members
        let mut rng = Rng::new(seed);
        for member in 1..=3 {
            let third = |rng: &mut Rng| 3 * rng.below(PUTS as u64 / 3) as usize + member as usize - 1;
            (0..rng.between(1, 3)).for_each(|_| wound(&cluster, member, third(&mut rng)));
        }
        (1..=3).for_each(|member| _ = cluster.start(member).unwrap());
        cluster.run_until(cluster.now() + 20 * SECOND).unwrap();
        assert!(cluster.leader().is_some(), "seed {seed}: nobody leads");
        assert!((1..=3).all(|member| has_all(&cluster, member)), "seed {seed}");
        assert!((1..=3).all(|member| !cluster.core(member).unwrap().status().lacks_entries), "seed {seed}");
        (1..=3).for_each(|member| cluster.check_store(member).unwrap());
    }
}

#[test]
fn what_one_member_has_lost_comes_back_from_the_leader_that_counted_on_it() {
    let (mut cluster, leader) = started(1);
    fill(&mut cluster, leader, 0..PUTS);
    let hurt = leader % 3 + 1;
    cluster.crash(hurt, Crash::PowerCut);
    wound(&cluster, hurt, 30);
    cluster.start(hurt).unwrap();
    assert!(cluster.core(hurt).unwrap().status().lacks_entries);
    cluster.run_until(cluster.now() + 2 * SECOND).unwrap();
    assert_eq!(cluster.leader(), Some(leader));
    assert!(has_all(&cluster, hurt) && !cluster.core(hurt).unwrap().status().lacks_entries);
}

/// A learner need not have what was acknowledged: nobody can say that nothing is lost.
#[test]
fn an_only_voter_does_not_go_on_without_what_its_log_has_lost() {
    let mut cluster = Cluster::new(ClusterOptions::new(1, 1)).unwrap();
    cluster.run_until(SECOND).unwrap();
    let id = cluster.add_machine();
    let change = MemberChange::Add(Member { id, is_learner: true, ..Member::default() });
    cluster.submit(1, Request::ChangeMembers { asked: None, change, reply_to: to(1_000) });
    cluster.run_until(2 * SECOND).unwrap();
    // the page file has the learner
    cluster.core_mut(1).unwrap().request_checkpoint();
    cluster.run_until(4 * SECOND).unwrap();
    assert!(cluster.core(1).unwrap().reader().durable_applied() > 1);
    fill(&mut cluster, 1, 0..PUTS);
    cluster.stop(1).unwrap();
    wound(&cluster, 1, 50);
    let error = cluster.start(1).unwrap_err().to_string();
    assert!(error.contains("/wal/"), "{error}");
}

/// Sectors of a member's log that hold something.
fn used_sectors(cluster: &Cluster, member: u64) -> Vec<(PathBuf, u64)> {
    let disk = cluster.disk(member);
    let logs = disk.files().into_iter().filter(|file| file.starts_with("/wal"));
    let used = logs.flat_map(|path| {
        let bytes = disk.read_file(&path).unwrap();
        let used = |(_, sector): &(usize, &[u8])| !sector.starts_with(b"coffer: unused. ");
        let places = bytes.chunks(512).enumerate().filter(used).map(|(at, _)| at as u64 * 512);
        places.map(|at| (path.clone(), at)).collect::<Vec<_>>()
    });
    used.collect()
}

/// What takes acknowledged writes from three members of etcd 3.4: one was away, another one's log loses a sector, and these two start.
#[test]
fn a_zeroed_sector_of_one_member_loses_nothing() {
    let positions = if long() { 1_000 } else { 40 };
    let mut waited = 0;
    for position in 0..positions {
        let (mut cluster, leader) = started(position);
        let [hurt, late] = [1, 2].map(|next| (leader + next - 1) % 3 + 1);
        fill(&mut cluster, leader, 0..PUTS / 2);
        cluster.crash(late, Crash::Kill);
        fill(&mut cluster, leader, PUTS / 2..PUTS);
        // it crashes as soon as the last one is answered, or a while later
        let mut answered = 0;
        while answered < PUTS {
            cluster.run_until(cluster.now() + 100).unwrap();
            answered += cluster.take_answers().len();
        }
        cluster.run_until(cluster.now() + position % 3 * 2_000).unwrap();
        for member in [hurt, leader] {
            cluster.crash(member, if position % 2 == 0 { Crash::Kill } else { Crash::PowerCut });
        }
        let sectors = used_sectors(&cluster, hurt);
        let (path, at) = &sectors[position as usize * sectors.len() / positions as usize];
        cluster.disk(hurt).zero_sector(path, *at);
        for member in [hurt, late] {
            cluster.start(member).unwrap();
        }
        cluster.run_until(cluster.now() + 5 * SECOND).unwrap();
        match cluster.leader() {
            Some(new) => assert!(has_all(&cluster, new), "{path:?} at {at}: {new} leads without all"),
            None => waited += 1,
        }
        cluster.start(leader).unwrap();
        cluster.run_until(cluster.now() + 10 * SECOND).unwrap();
        let all: Vec<_> = (1..=3).map(|member| cluster.core(member).map(|core| core.status())).collect();
        assert!(
            (1..=3).all(|member| has_all(&cluster, member)),
            "{path:?} at {at}: {hurt} of {all:?} {:?}",
            cluster.faults()
        );
    }
    println!("{positions} positions, in {waited} two members waited for the third");
}

#[test]
fn what_all_members_have_lost_stops_them_until_somebody_says_to_go_on() {
    let mut cluster = ended(1);
    (1..=3).for_each(|member| wound(&cluster, member, 50));
    (1..=3).for_each(|member| _ = cluster.start(member).unwrap());
    cluster.run_until(cluster.now() + 20 * SECOND).unwrap();
    assert_eq!(cluster.leader(), None);
    assert!((1..=3).all(|member| cluster.core(member).unwrap().status().lacks_entries));
    // the notes are removed: what is left is all there is
    for member in 1..=3 {
        cluster.stop(member).unwrap();
        cluster.disk(member).remove_file(&PathBuf::from("/wal/owed"));
    }
    cluster.checker().give_up_what_was_applied();
    (1..=3).for_each(|member| _ = cluster.start(member).unwrap());
    cluster.run_until(cluster.now() + 20 * SECOND).unwrap();
    assert!(cluster.leader().is_some());
    let revisions = (1..=3).map(|member| cluster.core(member).unwrap().reader().position().revision);
    assert_eq!(revisions.collect::<Vec<_>>(), [51; 3]);
}

#[test]
fn a_member_that_comes_to_other_data_than_most_stops_whoever_leads() {
    for leads in [false, true] {
        let (mut cluster, leader) = started(1);
        fill(&mut cluster, leader, 0..10);
        let stray = if leads { leader } else { leader % 3 + 1 };
        cluster.core_mut(stray).unwrap().stray();
        fill(&mut cluster, leader, 10..12);
        cluster.run_until(cluster.now() + SECOND).unwrap();
        let faults: Vec<_> =
            cluster.faults().iter().map(|(member, error)| (*member, error.to_string())).collect();
        assert!(
            matches!(&faults[..], [(member, said)] if *member == stray && said.contains("revision 1")),
            "{faults:?}"
        );
        cluster.run_until(cluster.now() + 5 * SECOND).unwrap();
        let leader = cluster.leader().unwrap();
        fill(&mut cluster, leader, 12..PUTS);
        cluster.run_until(cluster.now() + SECOND).unwrap();
        assert!(has_all(&cluster, leader) && cluster.faults().len() == 1);
    }
}
