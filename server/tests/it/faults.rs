//! Three real members that are killed, paused, stopped and cut off from one another while clients write and read by all of them:
//! what the clients saw can have happened in one order, and in the end all members have the same.
//!
//! `COFFER_FAULT_SECONDS` makes it long; scripts/long.sh sets it. `COFFER_FAULT_SEED` repeats the faults of a run, though not its
//! timing, and `COFFER_FAULT_KINDS=Deaf,Mute` makes these alone.

mod alone;
mod checker;
mod clients;
mod leases;
mod network;
mod rot;
mod watchers;

use crate::binary::{SIGKILL, SIGTERM};
use crate::cluster::{Cluster, POLL};
use crate::kill::setting;
use crate::support::{Client, put, run, soon};
use clients::{Chance, Latest, Noted, Notes};
use coffer_server::proto::etcdserverpb as pb;
use network::{Network, Way};
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

const MEMBERS: usize = 3;
const CLIENTS_A_MEMBER: usize = 4;
/// Of leases.
const HOLDERS_A_MEMBER: usize = 4;
/// How long the cluster may take to serve by every member again. It takes a second or two; a busy machine takes longer.
const RECOVERY: Duration = Duration::from_secs(60);
const IMAGE_TAKEN: &str = "took the image of another member";
/// What is worth a line.
const SLOW: Duration = Duration::from_secs(2);
/// Faults last longer than elections, and checkpoints are written and the log is cut all the time.
const FLAGS: [&str; 5] = [
    "--heartbeat-interval=50",
    "--election-timeout=500",
    "--snapshot-count=200",
    "--snapshot-catchup-entries=10",
    "--wal-segment-bytes-max=4194304",
];

/// What all clients share.
#[derive(Default)]
pub(crate) struct Shared {
    ops: AtomicU64,
    latest: Latest,
    moments: AtomicU64,
    watched: watchers::Progress,
    over: AtomicBool,
}

impl Shared {
    /// Of two moments the later one is greater, whoever took them.
    fn moment(&self) -> u64 {
        self.moments.fetch_add(1, Ordering::SeqCst) + 1
    }

    fn is_over(&self) -> bool {
        self.over.load(Ordering::Relaxed)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    Kill,
    KillAll,
    Pause,
    Stop,
    /// Nothing passes between one member and the others.
    CutOff,
    /// It hears the others, who do not hear it.
    Mute,
    /// They hear it, and it does not hear them.
    Deaf,
    /// It is cut off, but the others are told that nobody is there, as if its process were gone: they elect at once, while it still
    /// leads for all that it knows.
    Disowned,
    /// Two members do not reach each other; the third one reaches both.
    CutPair,
    /// A block of its log or page file is damaged, while it is down or runs.
    Rot,
}

const FAULTS: [Fault; 9] = [
    Fault::Kill,
    Fault::CutOff,
    Fault::Pause,
    Fault::Disowned,
    Fault::Mute,
    Fault::Stop,
    Fault::Deaf,
    Fault::KillAll,
    Fault::CutPair,
];

/// Who makes the faults, and mends them.
struct Havoc<'a> {
    cluster: Cluster,
    network: &'a Network,
    ids: Vec<u64>,
    clients: Vec<Client>,
    chance: Chance,
    made: BTreeMap<Fault, u64>,
    /// Images that members took of one another.
    images: usize,
    rot: rot::Rot,
}

impl Havoc<'_> {
    /// A member; every other time the one that leads, if that can be told.
    async fn victim(&mut self) -> usize {
        let any = self.chance.below(MEMBERS as u64) as usize;
        if self.chance.below(2) == 0 {
            return any;
        }
        let mut client = self.clients[any].clone();
        let asked = client.maintenance.status(pb::StatusRequest {});
        let leader = match tokio::time::timeout(Duration::from_millis(200), asked).await {
            Ok(Ok(status)) => status.into_inner().leader,
            _ => 0,
        };
        self.ids.iter().position(|id| *id == leader).unwrap_or(any)
    }

    fn begin(&mut self, fault: Fault, victim: usize) {
        *self.made.entry(fault).or_default() += 1;
        match fault {
            Fault::Kill => self.end_process(victim, SIGKILL),
            Fault::KillAll => {
                let running: Vec<usize> = self.cluster.running().collect();
                running.into_iter().for_each(|member| self.end_process(member, SIGKILL));
            }
            Fault::Stop => self.end_process(victim, SIGTERM),
            Fault::Pause => self.cluster.signal(victim, Signal::STOP),
            Fault::CutOff => self.network.cut(ways(&self.ids, victim, true, true)),
            Fault::Mute => self.network.cut(ways(&self.ids, victim, true, false)),
            Fault::Deaf => self.network.cut(ways(&self.ids, victim, false, true)),
            Fault::Disowned => {
                self.network.cut(ways(&self.ids, victim, true, false));
                self.network.refuse(victim, true);
            }
            Fault::CutPair => {
                let (one, other) = (self.ids[victim], self.ids[(victim + 1) % MEMBERS]);
                self.network.cut([(one, other), (other, one)]);
            }
            Fault::Rot => {
                if self.chance.below(2) == 0 {
                    self.network.refuse(victim, true);
                    self.cluster.kill(victim);
                }
                self.damage(victim);
            }
        }
    }

    fn end_process(&mut self, member: usize, signal: i32) {
        // others find nobody there, as they would without a network of ours in between
        self.network.refuse(member, true);
        self.images += self.cluster.said(member, IMAGE_TAKEN);
        self.cluster.end(member, signal);
    }

    /// Mends all faults there are.
    fn mend(&mut self) {
        self.network.heal(self.chance.below(2) == 0);
        for member in 0..MEMBERS {
            if self.cluster.runs(member) {
                self.cluster.signal(member, Signal::CONT);
            }
        }
        (0..MEMBERS).for_each(|member| self.network.refuse(member, false));
        self.cluster.start_missing(&FLAGS);
    }

    async fn wait(&mut self, most_ms: u64) {
        tokio::time::sleep(Duration::from_millis(self.chance.below(most_ms))).await;
    }

    /// One fault, sometimes two at a time, mended after a while.
    async fn strike(&mut self, fault: Fault) {
        let victim = self.victim().await;
        self.begin(fault, victim);
        if fault != Fault::Rot && self.chance.below(4) == 0 {
            self.wait(300).await;
            let other = (victim + 1 + self.chance.below(2) as usize) % MEMBERS;
            let kinds = wanted();
            let second = kinds[self.chance.below(kinds.len() as u64) as usize];
            if self.cluster.runs(other) {
                self.begin(second, other);
            }
        }
        // some last longer than a member lets requests wait for a leader
        let most_ms = if self.chance.below(12) == 0 { 10_000 } else { 2_500 };
        self.wait(most_ms).await;
        self.mend();
    }

    /// Waits until every member takes a write again.
    async fn recover(&mut self, after: Option<Fault>) {
        let begun = Instant::now();
        for (member, client) in self.clients.iter_mut().enumerate() {
            let comes_back = async {
                while client.kv.put(put("recovered", "")).await.is_err() {
                    tokio::time::sleep(POLL).await;
                }
            };
            let came_back = tokio::time::timeout(RECOVERY, comes_back).await;
            assert!(
                came_back.is_ok(),
                "member {member} does not serve again; faults so far: {:?}",
                self.made
            );
        }
        if begun.elapsed() > SLOW {
            println!("faults: all members served again {:?} after {after:?}", begun.elapsed());
        }
    }
}

/// The ways from a member to the others, and from them to it.
fn ways(ids: &[u64], member: usize, from: bool, to: bool) -> Vec<Way> {
    let own = ids[member];
    let others = || ids.iter().copied().filter(|id| *id != own);
    let out = others().filter(|_| from).map(|other| (own, other));
    out.chain(others().filter(|_| to).map(|other| (other, own))).collect()
}

#[test]
fn what_clients_saw_fits_one_order_whatever_befalls_the_members() {
    wreak(wanted(), setting("COFFER_FAULT_SECONDS", 30));
}

#[test]
fn what_clients_saw_fits_one_order_whatever_is_damaged() {
    wreak(vec![Fault::Rot], setting("COFFER_ROT_SECONDS", 15));
}

fn wreak(kinds: Vec<Fault>, seconds: u64) {
    let length = Duration::from_secs(seconds);
    let seed = setting("COFFER_FAULT_SEED", RandomState::new().hash_one(0) >> 32);
    println!("faults: COFFER_FAULT_SEED={seed}");
    let (cluster, network) = start(&FLAGS);
    let network = &network;
    run(async {
        let mut clients = Vec::new();
        let mut ids = Vec::new();
        cluster.leader().await;
        for member in 0..MEMBERS {
            let mut client = cluster.lasting_client(member);
            ids.push(crate::cluster::status(&mut client).await.header.unwrap().member_id);
            clients.push(client);
        }
        let shared = Arc::new(Shared::default());
        let mut chance = Chance(seed);
        let mut own_chance = || Chance(chance.below(u64::MAX));
        let (mut working, mut holding, mut watching) = (Vec::new(), Vec::new(), Vec::new());
        for member in 0..MEMBERS {
            for _ in 0..CLIENTS_A_MEMBER {
                let client = cluster.lasting_client(member);
                working.push(tokio::spawn(clients::work(client, Arc::clone(&shared), own_chance())));
            }
            for _ in 0..HOLDERS_A_MEMBER {
                let clients = [member, (member + 1) % MEMBERS].map(|each| cluster.lasting_client(each));
                holding.push(tokio::spawn(leases::hold(clients.into(), Arc::clone(&shared), own_chance())));
            }
            let watcher = watchers::follow(cluster.lasting_client(member), Arc::clone(&shared), member);
            watching.push(tokio::spawn(watcher));
        }
        let compacting = tokio::spawn(watchers::compact(clients.clone(), Arc::clone(&shared), own_chance()));

        let made = BTreeMap::new();
        let mut havoc = Havoc {
            cluster,
            network,
            ids,
            clients,
            chance: own_chance(),
            made,
            images: 0,
            rot: rot::Rot::default(),
        };
        let begun = Instant::now();
        for fault in kinds.into_iter().cycle() {
            if begun.elapsed() >= length {
                break;
            }
            havoc.strike(fault).await;
            if fault == Fault::Rot {
                havoc.heal().await;
            }
            if havoc.chance.below(2) == 0 {
                havoc.recover(Some(fault)).await;
                havoc.wait(500).await;
            }
        }
        havoc.recover(None).await;
        shared.over.store(true, Ordering::Relaxed);

        let mut notes = Vec::new();
        for client in working {
            notes.push(client.await.unwrap());
        }
        let compactions = compacting.await.unwrap();
        let mut held = leases::Held::default();
        for holder in holding {
            held.add(holder.await.unwrap());
        }
        for client in &havoc.clients {
            notes.push(clients::read_all(client.clone(), &shared).await);
        }
        havoc.clients[0].put(watchers::LAST, "").await;
        let mut watched = Vec::new();
        for watcher in watching {
            watched.push(soon(watcher).await.unwrap());
        }
        havoc.cluster.compare().await;
        let images =
            havoc.images + (0..MEMBERS).map(|each| havoc.cluster.said(each, IMAGE_TAKEN)).sum::<usize>();
        println!("faults: took {:?}; {images} images taken", begun.elapsed());
        println!("faults: damaged {} times, met {} times", havoc.rot.made, havoc.rot.met);
        println!("faults: {:?}; leases: {held:?}; {compactions} compactions", havoc.made);
        judge(&notes, &watched);
    });
}

/// The kinds of faults to be made.
fn wanted() -> Vec<Fault> {
    let named = std::env::var("COFFER_FAULT_KINDS");
    let is_named = |fault: &Fault| {
        named.as_ref().is_ok_and(|names| names.split(',').any(|name| name == format!("{fault:?}")))
    };
    FAULTS.into_iter().filter(|fault| named.is_err() || is_named(fault)).collect()
}

/// Members that find one another through a network of ours.
fn start(flags: &[&str]) -> (Cluster, Network) {
    loop {
        let mut cluster = Cluster::planned(MEMBERS);
        let network = Network::before(&cluster.peer_addresses());
        cluster.advertise(network.addresses());
        if cluster.start_all(flags) {
            return (cluster, network);
        }
    }
}

fn judge(notes: &[Notes], watched: &[Vec<watchers::Seen>]) {
    let began = Instant::now();
    let mut errors: BTreeMap<&str, u64> = BTreeMap::new();
    for (error, count) in notes.iter().flat_map(|notes| &notes.errors) {
        *errors.entry(error).or_default() += count;
    }
    let all: Vec<Noted> = notes.iter().flat_map(|notes| notes.ops.iter().copied()).collect();
    let refused: u64 = notes.iter().map(|notes| notes.refused).sum();
    let unknown = all.iter().filter(|noted| noted.op.end == checker::NEVER).count();
    revisions_rise(&all);
    watchers::judge(watched, &all);
    let mut keys: BTreeMap<u64, Vec<checker::Op>> = BTreeMap::new();
    all.iter().for_each(|noted| keys.entry(noted.key).or_default().push(noted.op));
    for (key, ops) in &keys {
        if let Err(misfit) = checker::judge(ops) {
            panic!("no order explains what clients saw of key {key}: {misfit:#?}");
        }
    }
    println!(
        "faults: {} operations answered, {unknown} with an unknown end, {refused} refused; {} keys, each judged: \
         linearizable; judged in {:?}\nerrors: {errors:#?}",
        all.len() - unknown,
        keys.len(),
        began.elapsed()
    );
}

/// Over all keys: an answer's revision is no lower than any that was told before the request, and higher if it wrote. What was
/// written at one revision is found with that one.
fn revisions_rise(all: &[Noted]) {
    let written = |noted: &&Noted| noted.op.end != checker::NEVER && noted.op.leaves.is_some();
    let mut at: BTreeMap<u64, i64> = BTreeMap::new();
    for noted in all.iter().filter(written) {
        if let Some(Some(value)) = noted.op.leaves {
            at.insert(value, noted.revision);
        }
    }
    for noted in all {
        if let Some((value, revision)) = noted.found {
            assert_eq!(
                *at.entry(value).or_insert(revision),
                revision,
                "value {value} was written once: {noted:?}"
            );
        }
    }
    let mut answered: Vec<&Noted> = all.iter().filter(|noted| noted.op.end != checker::NEVER).collect();
    answered.sort_by_key(|noted| noted.op.end);
    let mut asked = answered.clone();
    asked.sort_by_key(|noted| noted.op.begin);
    let mut told = answered.into_iter().peekable();
    let mut highest = 0;
    for noted in asked {
        while let Some(earlier) = told.next_if(|earlier| earlier.op.end < noted.op.begin) {
            highest = highest.max(earlier.revision);
        }
        let least = highest + i64::from(noted.op.leaves.is_some());
        assert!(noted.revision >= least, "revision {highest} was told before this: {noted:?}");
    }
}
