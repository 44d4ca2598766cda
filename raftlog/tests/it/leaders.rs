//! Who leads three members, and how it changes: leases whose holders are not cheated, disks that stand still, handing over.

use crate::support::{long, put, to};
use coffer_engine::command::{Command, RangeRequest};
use coffer_engine::disk::sim::rng::Rng;
use coffer_engine::mvcc::KeyRange;
use coffer_raftlog::proposal::{Outcome, Request};
use coffer_raftlog::sim::cluster::{Cluster, ClusterOptions, Crash};
use coffer_raftlog::sim::network::NetworkOptions;

const SECOND: u64 = 1_000_000;
const LEASE: i64 = 5;

/// What happened in one life.
#[derive(Debug, Default)]
struct Life {
    renewals: u64,
    crashes: u64,
    leaders: u64,
    ended: u64,
}

struct Holder {
    seed: u64,
    cluster: Cluster,
    ttl: i64,
    /// Until when it may rely on the lease.
    until: u64,
    asked: u32,
    life: Life,
}

impl Holder {
    fn new(seed: u64, ttl: i64) -> Holder {
        let options = ClusterOptions { heartbeat_us: 50_000, ..ClusterOptions::new(seed, 3) };
        let cluster = Cluster::new(options).unwrap();
        Holder { seed, cluster, ttl, until: 0, asked: 0, life: Life::default() }
    }

    fn there(&self) -> bool {
        // it is gone once one member has ended it
        (1..=3).filter_map(|id| self.cluster.core(id)).all(|core| {
            let unknown = core.status().applied < 3;
            unknown || core.reader().lease(LEASE, false).unwrap().is_some()
        })
    }

    /// Lets time pass and takes the answers; whether the lease is still there.
    fn run(&mut self, us: u64) -> bool {
        self.cluster.run_until(self.cluster.now() + us).unwrap();
        let there = self.there();
        for answer in self.cluster.take_answers() {
            let ttl = match answer.outcome {
                Outcome::Renewed { ttl } => ttl,
                Outcome::Applied(applied) if applied.outcome.is_ok() => self.ttl,
                _ => 0,
            };
            if ttl > 0 {
                assert!(there, "seed {}: member {} answers after its end", self.seed, answer.member);
                self.until = self.until.max(answer.at + ttl as u64 * SECOND);
                self.life.renewals += 1;
            }
        }
        let now = self.cluster.now();
        assert!(there || now >= self.until, "seed {}: it ended {} us early", self.seed, self.until - now);
        there
    }

    fn ask(&mut self, member: u64, request: impl FnOnce(coffer_raftlog::proposal::ReplyTo) -> Request) {
        self.asked += 1;
        self.cluster.submit(member, request(to(self.asked)));
    }
}

fn one_life(seed: u64) -> Life {
    let mut rng = Rng::new(seed ^ 0x1ea5e);
    let mut holder = Holder::new(seed, rng.between(1, 4) as i64);
    let ttl = holder.ttl;
    let grant = Command::LeaseGrant { id: LEASE, ttl };
    let member = rng.between(1, 3);
    holder.ask(member, |reply_to| Request::Propose { command: grant, reply_to });
    while holder.until == 0 && holder.cluster.now() < 20 * SECOND {
        holder.cluster.run_until(holder.cluster.now() + 10_000).unwrap();
        for answer in holder.cluster.take_answers() {
            match answer.outcome {
                Outcome::Applied(_) => holder.until = answer.at + ttl as u64 * SECOND,
                // nobody holds it
                _ => return holder.life,
            }
        }
    }
    let (mut down, mut cuts) = (Vec::new(), Vec::new());
    for _ in 0..2_000 {
        if !holder.run(20_000) {
            break;
        }
        let member = rng.between(1, 3);
        match rng.below(120) {
            0..=7 => holder.ask(member, |reply_to| Request::Renew { id: LEASE, reply_to }),
            8 if down.is_empty() => {
                holder.cluster.crash(member, if rng.once_in(2) { Crash::PowerCut } else { Crash::Kill });
                holder.life.crashes += 1;
                down.push(member);
            }
            9..=12 => {
                for member in down.drain(..) {
                    // opening the log would take minutes
                    holder.cluster.disk(member).set_latency(50, 300);
                    holder.cluster.start(member).unwrap();
                }
            }
            13 => {
                let slow = if rng.once_in(2) { 2_500_000 } else { 300 };
                holder.cluster.disk(member).set_latency(50, slow);
            }
            14 | 15 => {
                let other = member % 3 + 1;
                holder.cluster.network().set_cut(member, other, true);
                cuts.push((member, other));
            }
            16..=18 => {
                for (a, b) in cuts.drain(..) {
                    holder.cluster.network().set_cut(a, b, false);
                }
            }
            _ => {}
        }
    }
    // nobody renews it any more
    holder.cluster.network().heal();
    (1..=3).for_each(|member| holder.cluster.disk(member).set_latency(50, 300));
    for member in down {
        holder.cluster.start(member).unwrap();
    }
    let end = holder.cluster.now() + 60 * SECOND;
    while holder.run(100_000) {
        let states =
            || (1..=3).map(|id| holder.cluster.core(id).map(|core| core.status())).collect::<Vec<_>>();
        assert!(holder.cluster.now() < end, "seed {seed}: it does not end: {:?}", states());
    }
    holder.life.ended = 1;
    holder.life.leaders = holder.cluster.checker().leaders() as u64;
    holder.life
}

#[test]
fn a_lease_outlives_the_time_its_holder_saw_whoever_leads_and_whoever_is_asked() {
    let only = std::env::var("COFFER_SEED").ok().and_then(|seed| seed.parse::<u64>().ok());
    let seeds = if long() { 1_000 } else { 60 };
    let mut all = Life::default();
    for seed in only.map_or(0..seeds, |seed| seed..seed + 1) {
        let life = one_life(seed);
        all.renewals += life.renewals;
        all.crashes += life.crashes;
        all.leaders += life.leaders;
        all.ended += life.ended;
    }
    println!("{seeds} seeds: {all:?}");
    let enough =
        all.renewals > 10 * seeds && all.crashes > seeds && all.leaders > 2 * seeds && all.ended > seeds / 2;
    assert!(only.is_some() || enough, "{all:?}");
}

#[test]
fn every_member_shows_the_leaders_lease_clock() {
    let mut holder = Holder::new(7, 60);
    let grant = Command::LeaseGrant { id: LEASE, ttl: 60 };
    holder.ask(1, |reply_to| Request::Propose { command: grant, reply_to });
    // nothing is written for ten seconds: no stamp tells followers of the time
    holder.cluster.run_until(12 * SECOND).unwrap();
    let clock = |member| holder.cluster.core(member).unwrap().lease_clock().now_ms(holder.cluster.now());
    let clocks = [1, 2, 3].map(clock);
    let (first, last) = (clocks.iter().min().unwrap(), clocks.iter().max().unwrap());
    assert!(*first > 8_000 && last - first < 200, "{clocks:?}");
}

#[test]
fn a_leader_that_was_answers_no_renewal_late() {
    let mut shown = 0;
    for seed in 0..100 {
        shown += u64::from(late_answer(seed));
    }
    println!("{shown} of 100 leaders had one to answer");
    assert!(shown > 0);
}

/// A renewal reaches the followers, which then hear no more of their leader, nor it of them; they elect another one, and all is
/// mended. Whether it came to that.
fn late_answer(seed: u64) -> bool {
    let mut holder = Holder::new(seed, 10);
    holder.cluster.network().heal();
    holder.run(5 * SECOND);
    let Some(old) = holder.cluster.leader() else { return false };
    let grant = Command::LeaseGrant { id: LEASE, ttl: 10 };
    holder.ask(old, |reply_to| Request::Propose { command: grant, reply_to });
    holder.cluster.run_until(holder.cluster.now() + SECOND).unwrap();
    let granted = holder.cluster.take_answers().first().map(|answer| answer.at);
    let Some(granted) = granted else { return false };
    holder.until = granted + 10 * SECOND;
    let last = |holder: &Holder, id| holder.cluster.core(id).map_or(0, |core| core.status().last);
    let before = last(&holder, old);
    holder.ask(old, |reply_to| Request::Renew { id: LEASE, reply_to });
    let others: Vec<u64> = (1..=3).filter(|id| *id != old).collect();
    while others.iter().any(|&id| last(&holder, id) <= before) {
        holder.cluster.run_until(holder.cluster.now() + 20).unwrap();
    }
    others.iter().for_each(|&id| holder.cluster.network().set_cut(old, id, true));
    holder.run(5 * SECOND);
    let shown = holder.life.renewals == 0;
    others.iter().for_each(|&id| holder.cluster.network().set_cut(old, id, false));
    while holder.run(100_000) {}
    shown
}

#[test]
fn a_leader_whose_disk_stands_still_hands_over() {
    for seed in 0..10 {
        let mut cluster = Cluster::new(ClusterOptions::new(seed, 3)).unwrap();
        cluster.network().heal();
        cluster.run_until(10 * SECOND).unwrap();
        let old = cluster.leader().unwrap();
        cluster.disk(old).set_latency(3_600 * SECOND, 3_600 * SECOND);
        let other = old % 3 + 1;
        let put = |slot: u32| Request::Propose { command: put("k", &slot.to_string()), reply_to: to(slot) };
        cluster.submit(old, put(1));
        cluster.run_until(15 * SECOND).unwrap();
        let new = cluster.leader().unwrap();
        assert_ne!(new, old, "seed {seed}");
        cluster.submit(other, put(2));
        cluster.run_until(16 * SECOND).unwrap();
        let answers = cluster.take_answers();
        let done = |slot| {
            let of_slot = |answer: &&coffer_raftlog::sim::cluster::Answer| answer.to.slot == slot;
            answers.iter().find(of_slot).map(|answer| matches!(answer.outcome, Outcome::Applied(_)))
        };
        assert_eq!(done(2), Some(true), "seed {seed}: {answers:?}");
    }
}

#[test]
fn a_leader_that_is_asked_to_hands_over_without_a_lost_request() {
    for seed in 0..10 {
        let mut cluster = Cluster::new(ClusterOptions::new(seed, 3)).unwrap();
        cluster.network().heal();
        cluster.run_until(10 * SECOND).unwrap();
        let old = cluster.leader().unwrap();
        let next = old % 3 + 1;
        cluster.core_mut(old).unwrap().hand_over(Some(next));
        for slot in 1..=30 {
            let command = put("k", &slot.to_string());
            cluster.submit(u64::from(slot % 3) + 1, Request::Propose { command, reply_to: to(slot) });
            cluster.run_until(cluster.now() + 1_000).unwrap();
        }
        cluster.run_until(cluster.now() + SECOND / 2).unwrap();
        assert_eq!(cluster.leader(), Some(next), "seed {seed}");
        let answers = cluster.take_answers();
        let done = answers.iter().filter(|answer| matches!(answer.outcome, Outcome::Applied(_))).count();
        assert_eq!((answers.len(), done), (30, 30), "seed {seed}: {answers:?}");
    }
}

#[test]
fn a_leader_hands_over_to_one_that_is_there() {
    for seed in 0..10 {
        let mut cluster = Cluster::new(ClusterOptions::new(seed, 5)).unwrap();
        cluster.network().heal();
        cluster.run_until(10 * SECOND).unwrap();
        let old = cluster.leader().unwrap();
        let gone = if old == 5 { 4 } else { 5 };
        cluster.crash(gone, Crash::Kill);
        let now = cluster.now();
        let core = cluster.core_mut(old).unwrap();
        core.unreachable(gone, now);
        core.hand_over(None);
        cluster.run_until(cluster.now() + SECOND / 4).unwrap();
        assert!(cluster.leader().is_some_and(|new| new != old), "seed {seed}");
    }
}

#[test]
fn a_leader_that_is_killed_is_replaced_long_before_the_timeout() {
    let mut gaps = Vec::new();
    for seed in 0..40 {
        let mut cluster = Cluster::new(ClusterOptions::new(seed, 3)).unwrap();
        cluster.network().heal();
        cluster.run_until(10 * SECOND).unwrap();
        let old = cluster.leader().unwrap();
        let killed = cluster.now();
        cluster.crash(old, Crash::Kill);
        while cluster.leader().is_none() {
            cluster.run_until(cluster.now() + 1_000).unwrap();
        }
        gaps.push(cluster.now() - killed);
    }
    gaps.sort_unstable();
    println!("half of them within {} us, the longest {} us", gaps[20], gaps[39]);
    assert!(gaps[20] < 200_000, "{gaps:?}");
}

#[test]
fn a_leader_that_is_cut_off_answers_reads_only_while_nobody_else_can_lead() {
    for seed in 0..10 {
        let options =
            ClusterOptions { heartbeat_us: 50_000, lease_reads: true, ..ClusterOptions::new(seed, 3) };
        let mut cluster = Cluster::new(options).unwrap();
        while cluster.leader().is_none() || cluster.now() < 3 * SECOND {
            cluster.run_until(cluster.now() + 10_000).unwrap();
        }
        let leader = cluster.leader().unwrap();
        let others: Vec<u64> = (1..=3).filter(|&id| id != leader).collect();
        others.iter().for_each(|&other| cluster.network().set_cut(leader, other, true));
        let (mut slot, mut answered) = (0, 0);
        while cluster.leader() == Some(leader) || cluster.leader().is_none() {
            slot += 1;
            cluster.submit(leader, Request::Read { reply_to: to(slot) });
            cluster.run_until(cluster.now() + 5_000).unwrap();
            let leads = |id: &u64| cluster.core(*id).unwrap().driver().standing().leads;
            let replaced = others.iter().any(leads);
            let reads = cluster.take_answers().into_iter();
            let alone = reads.filter(|answer| matches!(answer.outcome, Outcome::ReadIndex(_))).count();
            assert!(!replaced || alone == 0, "seed {seed}: it answers although another one leads");
            answered += alone;
        }
        assert!(answered > 20, "seed {seed}: {answered} reads without the others");
    }
}

/// A leader that starts anew does not know what it took before, and must not say that it took nothing.
#[test]
fn a_command_of_which_a_second_copy_comes_after_its_leader_has_started_anew_is_done_once() {
    let mut survived = 0;
    for seed in 0..if long() { 2_000 } else { 60 } {
        let options = ClusterOptions::new(seed, 3);
        let network = NetworkOptions { double_one_in: 1, ..options.network };
        let mut cluster = Cluster::new(ClusterOptions { network, ..options }).unwrap();
        cluster.run_until(10 * SECOND).unwrap();
        let leader = cluster.leader().unwrap();
        for number in 0..40 {
            let command = put(&format!("k{number}"), "once");
            cluster.submit(leader % 3 + 1, Request::Propose { command, reply_to: to(number) });
            cluster.run_until(cluster.now() + 100).unwrap();
        }
        cluster.crash(leader, Crash::Kill);
        cluster.start(leader).unwrap();
        cluster.run_until(cluster.now() + 20 * SECOND).unwrap();
        let reader = cluster.core(leader).unwrap().reader();
        let found =
            reader.range(&RangeRequest { range: KeyRange::all(), ..RangeRequest::default() }).unwrap();
        let twice: Vec<_> = found.kvs.iter().filter(|kv| kv.version != 1).map(|kv| &kv.key).collect();
        assert!(twice.is_empty(), "seed {seed}: {twice:?} were put twice");
        survived += found.kvs.len();
    }
    assert!(survived > 1_000, "{survived}");
}
