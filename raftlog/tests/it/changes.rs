//! What holds while members or leaders change, one rule a test, in a cluster whose faults are chosen.

use crate::support::{put, to};
use coffer_engine::command::{Command, Member, MemberChange};
use coffer_raftlog::proposal::{Busy, Outcome, Request};
use coffer_raftlog::sim::cluster::{Cluster, ClusterOptions, Crash};

const SECOND: u64 = 1_000_000;

/// Three members that have elected a leader over a good network.
fn at_rest(seed: u64) -> (Cluster, u64) {
    let mut cluster = Cluster::new(ClusterOptions::new(seed, 3)).unwrap();
    cluster.network().heal();
    cluster.run_until(10 * SECOND).unwrap();
    let leader = cluster.leader().unwrap();
    (cluster, leader)
}

fn change(cluster: &mut Cluster, member: u64, change: MemberChange, slot: u32) {
    cluster.submit(member, Request::ChangeMembers { asked: None, change, reply_to: to(slot) });
}

/// The answer to a request, if it comes within a second.
fn answer(cluster: &mut Cluster, slot: u32) -> Option<Outcome> {
    cluster.run_until(cluster.now() + SECOND).unwrap();
    cluster.take_answers().into_iter().find(|answer| answer.to.slot == slot).map(|answer| answer.outcome)
}

#[test]
fn a_new_leader_changes_no_members_before_an_entry_of_its_own_is_committed() {
    for seed in 0..5 {
        let (mut cluster, old) = at_rest(seed);
        (1..=3).filter(|&id| id != old).for_each(|id| cluster.network().set_cut(old, id, true));
        let new = loop {
            cluster.run_until(cluster.now() + 20).unwrap();
            match cluster.leader() {
                Some(new) if new != old => break new,
                _ => {}
            }
        };
        // nobody hears of its first entry
        (1..=3).filter(|&id| id != new).for_each(|id| cluster.network().set_cut(new, id, true));
        change(&mut cluster, new, MemberChange::Remove { id: old }, 1);
        cluster.run_until(cluster.now() + 100_000).unwrap();
        let answers = cluster.take_answers();
        let refused =
            answers.iter().any(|answer| matches!(answer.outcome, Outcome::Failed(Busy::TooManyRequests)));
        assert!(refused, "seed {seed}: {answers:?}");
    }
}

#[test]
fn a_learner_that_has_not_caught_up_is_not_promoted() {
    [0, 30].into_iter().for_each(is_not_promoted_after);
}

fn is_not_promoted_after(puts: u32) {
    let (mut cluster, leader) = at_rest(1);
    for slot in 1..=puts {
        cluster.submit(leader, Request::Propose { command: put("k", "v"), reply_to: to(slot) });
        cluster.run_until(cluster.now() + 5_000).unwrap();
    }
    // its machine is there, and nobody starts it
    let id = cluster.add_machine();
    let learner = Member { id, is_learner: true, ..Member::default() };
    change(&mut cluster, leader, MemberChange::Add(learner), 100);
    assert!(matches!(answer(&mut cluster, 100), Some(Outcome::Members(Ok(())))));
    // by way of a follower, too
    for (slot, member) in [(101, leader), (102, leader % 3 + 1)] {
        change(&mut cluster, member, MemberChange::Promote { id }, slot);
        let answered = answer(&mut cluster, slot);
        assert!(matches!(answered, Some(Outcome::Failed(Busy::NotReady))), "{answered:?}");
    }
}

#[test]
fn of_a_lease_what_remains_goes_on_under_the_next_leader() {
    for seed in 0..5 {
        let (mut cluster, leader) = at_rest(seed);
        let command = Command::LeaseGrant { id: 5, ttl: 8 };
        cluster.submit(leader, Request::Propose { command, reply_to: to(1) });
        // nothing is written meanwhile that tells the others of the time
        cluster.run_until(cluster.now() + 7 * SECOND).unwrap();
        cluster.crash(leader, Crash::Kill);
        let other = leader % 3 + 1;
        let is_there =
            |cluster: &Cluster| cluster.core(other).unwrap().reader().lease(5, false).unwrap().is_some();
        assert!(is_there(&cluster));
        // an election, the second that remains, and what holders are given on top
        cluster.run_until(cluster.now() + 5 * SECOND).unwrap();
        assert!(!is_there(&cluster), "seed {seed}: its time began anew");
    }
}
