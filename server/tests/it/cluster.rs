//! Several members as real processes: any of them serves, one may be killed, and none loses or forgets anything.

use crate::binary::{Process, SIGKILL, SIGTERM, command};
use crate::check_cli::told;
use crate::damage::{http, metric};
use crate::support::{Client, PATIENCE, put, range, refusal, run, soon, watch};
use coffer_server::proto::etcdserverpb as pb;
use rustix::process::{Signal, kill_process};
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tonic::{Code, Request};

/// What a start says that finds one of its ports taken.
const TAKEN: &str = "address already in use";
/// Between two looks at something that must come.
pub(crate) const POLL: Duration = Duration::from_millis(20);

/// Members that know each other by the ports they were given.
pub(crate) struct Cluster {
    directories: TempDir,
    /// Where members listen to each other.
    peers: Vec<String>,
    /// Where others are told to find them; the same, but for tests with something in between.
    initial: Vec<String>,
    /// Where clients find each: others fetch its state there.
    clients: Vec<String>,
    members: Vec<Option<Process>>,
}

/// Ports that were free a moment ago.
pub(crate) fn free_ports(count: usize) -> Vec<u16> {
    let bound: Vec<TcpListener> = (0..count).map(|_| TcpListener::bind("127.0.0.1:0").unwrap()).collect();
    bound.iter().map(|listener| listener.local_addr().unwrap().port()).collect()
}

fn name(member: usize) -> String {
    format!("m{member}")
}

/// A member's port is its own, so that whoever has it for a moment is waited for.
fn started(mut command: Command) -> Process {
    let begun = Instant::now();
    loop {
        match Process::try_start_by(&mut command) {
            Ok(process) => return process,
            Err(said) if said.iter().any(|line| line.contains(TAKEN)) && begun.elapsed() < PATIENCE => {
                std::thread::sleep(POLL);
            }
            Err(said) => panic!("it does not serve; it said {said:#?}"),
        }
    }
}

impl Cluster {
    /// One of so many members, none of which runs yet.
    pub(crate) fn planned(size: usize) -> Cluster {
        let mut urls = free_ports(2 * size).into_iter().map(|port| format!("http://127.0.0.1:{port}"));
        let peers: Vec<String> = urls.by_ref().take(size).collect();
        Cluster {
            directories: tempfile::tempdir().unwrap(),
            initial: peers.clone(),
            peers,
            clients: urls.collect(),
            members: (0..size).map(|_| None).collect(),
        }
    }

    /// All members, which start at the same time. Where a port was taken meanwhile everything begins anew.
    pub(crate) fn start(size: usize) -> Cluster {
        Cluster::started(size, &[])
    }

    /// The same, with these flags.
    pub(crate) fn started(size: usize, flags: &[&str]) -> Cluster {
        loop {
            let mut cluster = Cluster::planned(size);
            if cluster.start_all(flags) {
                return cluster;
            }
        }
    }

    /// The first start of all members, at the same time; `false`: a port was taken meanwhile.
    pub(crate) fn start_all(&mut self, flags: &[&str]) -> bool {
        let started: Vec<_> = std::thread::scope(|scope| {
            let starting: Vec<_> = (0..self.members.len())
                .map(|member| {
                    let mut command = self.command(member, flags);
                    scope.spawn(move || Process::try_start_by(&mut command))
                })
                .collect();
            starting.into_iter().map(|thread| thread.join().unwrap()).collect()
        });
        let taken = |said: &Vec<String>| said.iter().any(|line| line.contains(TAKEN));
        if started.iter().any(|each| each.as_ref().is_err_and(taken)) {
            return false;
        }
        self.members = started.into_iter().map(|each| Some(each.expect("it serves"))).collect();
        true
    }

    /// Where members will listen to each other.
    pub(crate) fn peer_addresses(&self) -> Vec<SocketAddr> {
        self.peers.iter().map(|url| url.strip_prefix("http://").unwrap().parse().unwrap()).collect()
    }

    /// Has members look for each other there; to be said before they start.
    pub(crate) fn advertise(&mut self, addresses: &[SocketAddr]) {
        self.initial = addresses.iter().map(|address| format!("http://{address}")).collect();
    }

    /// Has members speak TLS with each other; to be said before they start.
    pub(crate) fn secure(&mut self) {
        for url in self.peers.iter_mut().chain(&mut self.initial) {
            *url = url.replace("http:", "https:");
        }
    }

    fn command(&self, member: usize, flags: &[&str]) -> Command {
        let initial = self.initial.iter().enumerate().map(|(each, url)| format!("{}={url}", name(each)));
        let initial = initial.collect::<Vec<_>>().join(",");
        let (listens, found) = (&self.peers[member], &self.initial[member]);
        let mut command = command(self.directories.path());
        command
            .arg(format!("--name={}", name(member)))
            .arg(format!("--listen-peer-urls={listens}"))
            .arg(format!("--initial-advertise-peer-urls={found}"))
            .args(
                flags
                    .iter()
                    .all(|flag| !flag.starts_with("--discovery"))
                    .then(|| format!("--initial-cluster={initial}")),
            )
            .arg(format!("--listen-client-urls={}", self.clients[member]))
            .arg(format!("--advertise-client-urls={}", self.clients[member]))
            .args(["--serving-threads=1", "--max-txn-ops=1000"])
            .args(flags);
        command
    }

    /// Gives a member that never ran the data of a backup.
    pub(crate) fn restore(&self, member: usize, file: &Path) {
        let initial: Vec<String> =
            self.initial.iter().enumerate().map(|(each, url)| format!("{}={url}", name(each))).collect();
        let flags = [
            format!("--data-dir={}.coffer", name(member)),
            format!("--name={}", name(member)),
            format!("--initial-cluster={}", initial.join(",")),
            format!("--initial-advertise-peer-urls={}", self.initial[member]),
        ];
        let mut restore = vec!["snapshot", "restore", file.to_str().unwrap()];
        restore.extend(flags.iter().map(String::as_str));
        let (code, _, said) = told(self.directories.path(), &restore);
        assert_eq!(code, 0, "{said}");
    }

    /// Starts one that does not run.
    pub(crate) fn start_one(&mut self, member: usize, flags: &[&str]) {
        self.members[member] = Some(started(self.command(member, flags)));
    }

    /// Starts a new one with the variables that it was to be started with.
    pub(crate) fn start_with(&mut self, member: usize, variables: &[(String, String)]) {
        let mut command = command(self.directories.path());
        command
            .envs(variables.iter().map(|(name, value)| (name, value)))
            .arg(format!("--listen-peer-urls={}", self.peers[member]))
            .arg(format!("--listen-client-urls={}", self.clients[member]))
            .arg(format!("--advertise-client-urls={}", self.clients[member]))
            .args(["--serving-threads=1", "--max-txn-ops=1000"]);
        self.members[member] = Some(started(command));
    }

    /// Starts one that has to wait for something that is done meanwhile.
    pub(crate) async fn start_one_while(
        &mut self,
        member: usize,
        flags: &[&str],
        meanwhile: impl AsyncFnOnce(&mut Cluster),
    ) {
        let command = self.command(member, flags);
        let starting = std::thread::spawn(|| started(command));
        meanwhile(self).await;
        self.members[member] = Some(starting.join().unwrap());
    }

    /// Starts all that do not run, at the same time.
    pub(crate) fn start_missing(&mut self, flags: &[&str]) {
        self.start_missing_but(usize::MAX, flags);
    }

    /// The same, without one.
    pub(crate) fn start_missing_but(&mut self, but: usize, flags: &[&str]) {
        let missing = (0..self.members.len()).filter(|&member| member != but && !self.runs(member));
        let missing: Vec<usize> = missing.collect();
        let commands: Vec<Command> = missing.iter().map(|member| self.command(*member, flags)).collect();
        std::thread::scope(|scope| {
            let starting: Vec<_> =
                commands.into_iter().map(|command| scope.spawn(|| started(command))).collect();
            for (member, thread) in missing.into_iter().zip(starting) {
                self.members[member] = Some(thread.join().unwrap());
            }
        });
    }

    pub(crate) fn end(&mut self, member: usize, signal: i32) {
        let process = self.members[member].take().expect("it runs");
        assert_eq!(process.end(signal), Some(signal));
    }

    /// Kills a member, which may have ended by itself a moment ago.
    pub(crate) fn kill(&mut self, member: usize) {
        self.members[member].take().expect("it was started").end(SIGKILL);
    }

    /// Starts those again that have ended by themselves, as whoever looks after services does.
    pub(crate) fn look_after(&mut self, flags: &[&str]) {
        for member in &mut self.members {
            if member.as_mut().is_some_and(Process::has_ended) {
                *member = None;
            }
        }
        self.start_missing(flags);
    }

    /// Room for another member; its peer URL.
    pub(crate) fn plan_one_more(&mut self) -> String {
        let [mut peer, client] = [0, 1].map(|_| format!("http://127.0.0.1:{}", free_ports(1)[0]));
        if self.peers[0].starts_with("https:") {
            peer = peer.replace("http:", "https:");
        }
        self.peers.push(peer.clone());
        self.initial.push(peer.clone());
        self.clients.push(client);
        self.members.push(None);
        peer
    }

    /// Waits until a member ends by itself; its exit code.
    pub(crate) fn ended(&mut self, member: usize) -> Option<i32> {
        self.members[member].take().expect("it runs").exit_code()
    }

    /// Starts one that is to end with these words, at once or when it has heard from the others.
    pub(crate) fn starts_and_says(&self, member: usize, flags: &[&str], text: &str) {
        match Process::try_start_by(&mut self.command(member, flags)) {
            Err(said) => assert!(said.iter().any(|line| line.contains(text)), "{said:#?}"),
            Ok(mut process) => {
                process.wait_for(text);
                assert_eq!(process.exit_code(), Some(0));
            }
        }
    }

    /// Loses all data of a member that does not run.
    pub(crate) fn lose_data(&self, member: usize) {
        std::fs::remove_dir_all(self.directories.path().join(format!("{}.coffer", name(member)))).unwrap();
    }

    pub(crate) fn page_file(&self, member: usize) -> PathBuf {
        self.directories.path().join(format!("{}.coffer/pages", name(member)))
    }

    /// The files of a member's log.
    pub(crate) fn log(&self, member: usize) -> Vec<PathBuf> {
        let directory = self.directories.path().join(format!("{}.coffer/wal", name(member)));
        let files = std::fs::read_dir(directory).unwrap().map(|file| file.unwrap().path());
        files.filter(|file| file.extension().is_some_and(|extension| extension == "wal")).collect()
    }

    pub(crate) fn endpoint(&self, member: usize) -> String {
        self.members[member].as_ref().expect("it runs").endpoint.clone()
    }

    pub(crate) fn signal(&self, member: usize, signal: Signal) {
        kill_process(self.members[member].as_ref().expect("it runs").pid(), signal).unwrap();
    }

    /// The first line of its process that says this.
    pub(crate) fn hears(&mut self, member: usize, text: &str) -> String {
        self.members[member].as_mut().expect("it runs").wait_for(text)
    }

    /// How often its process has said this since it was last asked.
    pub(crate) fn said(&self, member: usize, text: &str) -> usize {
        self.members[member].as_ref().expect("it runs").said(text)
    }

    pub(crate) fn runs(&self, member: usize) -> bool {
        self.members[member].is_some()
    }

    pub(crate) fn running(&self) -> impl Iterator<Item = usize> {
        (0..self.members.len()).filter(|member| self.members[*member].is_some())
    }

    pub(crate) async fn client(&self, member: usize) -> Client {
        Client::connect(&self.endpoint(member)).await
    }

    /// One that finds the member again whenever it is back.
    pub(crate) fn lasting_client(&self, member: usize) -> Client {
        Client::lasting(&self.clients[member])
    }

    /// The leader's place among the members, once all that run agree on one of them.
    pub(crate) async fn leader(&self) -> usize {
        let mut clients = Vec::new();
        for member in self.running() {
            clients.push((member, self.client(member).await));
        }
        soon(async {
            loop {
                let mut leaders = Vec::new();
                let mut own = None;
                for (member, client) in &mut clients {
                    let status = status(client).await;
                    own = own.or((status.leader == status.header.unwrap().member_id).then_some(*member));
                    leaders.push(status.leader);
                }
                leaders.dedup();
                match (own, &leaders[..]) {
                    (Some(member), [_]) => return member,
                    _ => tokio::time::sleep(POLL).await,
                }
            }
        })
        .await
    }

    /// Waits until a member has this key, whether it starts again meanwhile or not.
    pub(crate) async fn gets(&self, member: usize, key: &str) {
        let endpoint = self.endpoint(member);
        soon(async {
            loop {
                if let Some(mut client) = Client::try_connect(&endpoint).await {
                    let stale = pb::RangeRequest { serializable: true, ..range(key, "") };
                    if client.kv.range(stale).await.is_ok_and(|found| found.into_inner().count == 1) {
                        return;
                    }
                }
                tokio::time::sleep(POLL).await;
            }
        })
        .await;
    }

    /// All members have the same in the end.
    pub(crate) async fn compare(&self) {
        let mut hashes = Vec::new();
        let mut revision = 0;
        for member in self.running() {
            let mut client = self.client(member).await;
            // what is read linearizably is applied here
            client.get("any").await;
            let request = pb::HashKvRequest { revision };
            let hash = client.maintenance.hash_kv(request).await.unwrap().into_inner();
            revision = hash.hash_revision;
            hashes.push((hash.hash, hash.hash_revision, hash.compact_revision));
        }
        assert_eq!(hashes.len(), self.running().count());
        assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
    }
}

pub(crate) async fn status(client: &mut Client) -> pb::StatusResponse {
    client.maintenance.status(pb::StatusRequest {}).await.unwrap().into_inner()
}

/// Puts until it is taken: while leadership moves a put may fail, or be there though it failed.
pub(crate) async fn put_in_the_end(client: &mut Client, key: &str, value: &str) {
    soon(async {
        while let Err(error) = client.kv.put(put(key, value)).await {
            assert_eq!(error.code(), Code::Unavailable, "{error}");
            tokio::time::sleep(POLL).await;
        }
    })
    .await;
}

#[test]
fn what_one_member_is_told_all_others_know() {
    let mut cluster = Cluster::start(3);
    run(async {
        let leader = cluster.leader().await;
        let mut clients = Vec::new();
        for member in 0..3 {
            clients.push(cluster.client(member).await);
        }
        let mut watching = Vec::new();
        for client in &mut clients {
            let mut each = client.watcher().await;
            each.create(watch("k", "l")).await;
            watching.push(each);
        }
        for writer in 0..3 {
            for round in 0..10 {
                let (key, value) = (format!("k{writer}"), format!("{round}"));
                let revision = clients[writer].put(&key, &value).await;
                for reader in &mut clients {
                    let response = reader.range(range(&key, "")).await;
                    assert_eq!(response.kvs[0].value, value.as_bytes(), "{key} read elsewhere");
                    assert!(response.header.unwrap().revision >= revision);
                }
            }
        }
        let mut told = Vec::new();
        for each in &mut watching {
            told.push(each.events(30).await);
        }
        assert!(told.iter().all(|events| *events == told[0]), "{told:#?}");
        for (member, client) in clients.iter_mut().enumerate() {
            let request = pb::MemberListRequest { linearizable: true };
            let list = client.cluster.member_list(request).await.unwrap().into_inner().members;
            let mut names: Vec<_> = list.iter().map(|each| each.name.as_str()).collect();
            names.sort_unstable();
            assert_eq!(names, ["m0", "m1", "m2"]);
            assert!(list.iter().all(|each| !each.client_ur_ls.is_empty() && each.peer_ur_ls.len() == 1));
            let endpoint = cluster.endpoint(member);
            assert_eq!(metric(&endpoint, "etcd_server_has_leader"), 1);
            assert_eq!(metric(&endpoint, "etcd_server_is_leader"), u64::from(member == leader));
            assert!(metric(&endpoint, "etcd_server_leader_changes_seen_total") >= 1);
            assert!(http(&endpoint, "/readyz").starts_with("HTTP/1.1 200"));
        }
        cluster.compare().await;
    });
    for member in 0..3 {
        cluster.end(member, SIGTERM);
    }
}

#[test]
fn a_lease_lives_and_ends_alike_whoever_is_asked() {
    let cluster = Cluster::start(3);
    run(async {
        let follower = (cluster.leader().await + 1) % 3;
        let (mut asked, mut other) =
            (cluster.client(follower).await, cluster.client((follower + 1) % 3).await);
        let grant = pb::LeaseGrantRequest { ttl: 60, id: 7 };
        assert_eq!(asked.lease.lease_grant(grant).await.unwrap().into_inner().ttl, 60);
        let with_lease = pb::PutRequest { lease: 7, ..put("k", "v") };
        other.kv.put(with_lease).await.unwrap();
        let requests = futures_util::stream::iter([pb::LeaseKeepAliveRequest { id: 7 }]);
        let mut kept = asked.lease.lease_keep_alive(requests).await.unwrap().into_inner();
        assert_eq!(kept.message().await.unwrap().unwrap().ttl, 60);
        let ask = pb::LeaseTimeToLiveRequest { id: 7, keys: true };
        let left = asked.lease.lease_time_to_live(ask).await.unwrap().into_inner();
        assert_eq!((left.granted_ttl, left.keys.len()), (60, 1));
        asked.lease.lease_revoke(pb::LeaseRevokeRequest { id: 7 }).await.unwrap();
        assert_eq!(other.get("k").await, None);
        let short = pb::LeaseGrantRequest { ttl: 1, id: 8 };
        asked.lease.lease_grant(short).await.unwrap();
        other.kv.put(pb::PutRequest { lease: 8, ..put("short", "v") }).await.unwrap();
        soon(async {
            while asked.get("short").await.is_some() {
                tokio::time::sleep(POLL).await;
            }
        })
        .await;
    });
}

#[test]
fn leadership_goes_where_it_is_told_to_and_on_when_the_leader_stops() {
    let mut cluster = Cluster::start(3);
    run(async {
        let leader = cluster.leader().await;
        let next = (leader + 1) % 3;
        let (mut old, mut new) = (cluster.client(leader).await, cluster.client(next).await);
        let target_id = status(&mut new).await.header.unwrap().member_id;
        let refused = new.maintenance.move_leader(pb::MoveLeaderRequest { target_id }).await;
        assert_eq!(refusal(refused), (Code::FailedPrecondition, "etcdserver: not leader".to_owned()));
        old.maintenance.move_leader(pb::MoveLeaderRequest { target_id }).await.unwrap();
        assert_eq!(cluster.leader().await, next);
        cluster.members[leader].as_mut().unwrap().wait_for(&format!("{target_id:x} at term"));
        old.put("k", "v").await;

        cluster.end(next, SIGTERM);
        put_in_the_end(&mut old, "k", "w").await;
        assert_ne!(cluster.leader().await, next);
        cluster.start_one(next, &[]);
        cluster.compare().await;
    });
}

#[test]
fn members_that_are_killed_come_back_and_catch_up() {
    let mut cluster = Cluster::start(3);
    run(async {
        let leader = cluster.leader().await;
        let follower = (leader + 1) % 3;
        let mut client = cluster.client(leader).await;
        client.put("before", "1").await;

        cluster.end(follower, SIGKILL);
        client.put_all((0..3_000).map(|number| format!("missed/{number:04}")), "v").await;
        cluster.start_one(follower, &[]);
        let mut back = cluster.client(follower).await;
        assert_eq!(back.range(range("missed/", "missed0")).await.count, 3_000);
        cluster.compare().await;

        let leader = cluster.leader().await;
        cluster.end(leader, SIGKILL);
        for survivor in (0..3).filter(|member| *member != leader) {
            let mut client = cluster.client(survivor).await;
            put_in_the_end(&mut client, &format!("without/{survivor}"), "v").await;
        }
        assert_ne!(cluster.leader().await, leader);
        cluster.start_one(leader, &[]);
        let mut back = cluster.client(leader).await;
        assert_eq!(back.get("before").await.as_deref(), Some("1"));
        assert_eq!(back.range(range("without/", "without0")).await.count, 2);
        back.put("from the one that came back", "v").await;
        cluster.leader().await;
        cluster.compare().await;
    });
}

#[test]
fn a_member_that_finds_no_leader_says_so_and_reads_what_it_has() {
    let mut cluster = Cluster::planned(3);
    cluster.start_one(
        0,
        &[
            "--experimental-wait-cluster-ready-timeout=100ms",
            "--heartbeat-interval=10",
            "--election-timeout=100",
        ],
    );
    run(async {
        let endpoint = cluster.endpoint(0);
        let mut client = cluster.client(0).await;
        let status = status(&mut client).await;
        assert_eq!((status.leader, &status.errors[..]), (0, &["etcdserver: no leader".to_owned()][..]));
        let stale = pb::RangeRequest { serializable: true, ..range("k", "") };
        assert_eq!(client.range(stale.clone()).await.count, 0);
        let no_leader = (Code::Unavailable, "etcdserver: no leader".to_owned());
        let mut insists = Request::new(stale);
        insists.metadata_mut().insert("hasleader", "true".parse().unwrap());
        assert_eq!(refusal(client.kv.range(insists).await), no_leader);
        let late = (Code::DeadlineExceeded, "context deadline exceeded".to_owned());
        assert_eq!(refusal(client.kv.put(put("k", "v")).await), late);
        let late = (Code::Unavailable, "etcdserver: request timed out".to_owned());
        assert_eq!(refusal(client.kv.range(range("k", "")).await), late);
        let list = client.cluster.member_list(pb::MemberListRequest { linearizable: false }).await.unwrap();
        assert_eq!(list.into_inner().members.len(), 3);
        let health = http(&endpoint, "/health");
        assert!(health.contains("503") && health.contains("RAFT NO LEADER"), "{health}");
        assert!(http(&endpoint, "/livez").starts_with("HTTP/1.1 200"));
        assert_eq!(metric(&endpoint, "etcd_server_has_leader"), 0);
    });
}

#[test]
fn a_member_alone_goes_on_without_its_peer_port() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", taken.local_addr().unwrap());
    let temporary = tempfile::tempdir().unwrap();
    let listen = format!("--listen-peer-urls={url}");
    let process = Process::start(temporary.path(), &[&listen]);
    run(async { Client::connect(&process.endpoint).await.put("k", "v").await });
    assert_eq!(process.end(SIGTERM), Some(SIGTERM));
    // one of several would be of no use to the others
    let advertise = format!("--initial-advertise-peer-urls={url}");
    let initial = format!("--initial-cluster=a={url},b=http://127.0.0.1:1");
    let flags = ["--name=a", &listen[..], &advertise[..], &initial[..]];
    let (code, said) = crate::binary::refused_start(temporary.path(), &flags);
    assert_eq!(code, Some(1));
    assert!(said.contains("--listen-peer-urls): address already in use"), "{said}");
    assert!(!temporary.path().join("a.coffer").exists(), "nothing was made");
}
