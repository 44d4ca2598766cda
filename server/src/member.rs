//! A member from its configuration: directory, log, serving threads, listeners; and the way back.
//!
//! Start:
//! 0. data of etcd in the directory are imported (`moving`);
//! 1. where there are no data yet, the flags of a first start are checked (`first`);
//! 2. addresses are bound, and the data directory is made, checked and locked ([`directory`]): one that is not there yet only
//!    after the binding, so that a taken port leaves nothing behind;
//!    One that joins a running cluster asks its members who it is, and takes their state (`join`); so does one that they know to have
//!    served, and that has lost its data (`lost`);
//! 3. the other members are listened to and called, the log is opened and replayed, the core thread runs; what an earlier first
//!    start left unfinished goes before;
//! 4. serving threads run, each with its mailbox, hub and doors;
//! 5. the member tells the cluster its name and client URLs, if they differ from what the cluster knows; one of several members
//!    waits for that only for a while, and goes on telling beside the rest;
//! 6. connections are accepted: "ready to serve client requests".
//!
//! Stop, in reverse:
//! 0. a leader lets another member lead, for an election timeout at most;
//! 1. listeners close;
//! 2. streams end with "server stopped", connections are told to go and finish what they are at;
//! 3. after a bound the rest is cut, and reads that still block a thread are left behind;
//! 4. the log writes its final mark and the core thread ends, and with it the connections to other members;
//! 5. the lock is given up.

pub mod advice;
pub(crate) mod alone;
pub mod directory;
mod discovery;
pub(crate) mod first;
pub mod identity;
mod image;
mod inbox;
pub(crate) mod join;
mod lost;
mod peering;
mod probe;
mod threads;

pub(crate) use inbox::unavailable;

use crate::accept::{self, Listener};
use crate::audit::Audit;
use crate::comparing;
use crate::config::{AutoCompaction, Config};
use crate::logins::Logins;
use crate::metrics::Metrics;
use crate::owners_door::OwnersDoor;
use crate::passwords::Passwords;
use crate::peers::{self, Inbox, PeerOptions};
use crate::propose::{Publish, propose};
use crate::rpc::status::Error as RpcError;
use crate::rpc::{HASHES_MAX, SnapshotPlaces};
use crate::serving::{Mailbox, Serving, Shared};
use crate::tls::Papers;
use advice::Place;
use coffer_engine::pager::offline::stored_owner;
use coffer_raftlog::error::Error as LogError;
use coffer_raftlog::node::{Node, Options};
use coffer_raftlog::proposal;
use coffer_raftlog::{recovery, unbegun};
use directory::DataDirectory;
use first::First;
use inbox::ToNode;
use parking_lot::Mutex;
use peering::PeerDoor;
use std::fmt;
use std::hash::{BuildHasher as _, RandomState};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::mpsc::RecvTimeoutError;
use std::sync::{Arc, OnceLock, mpsc};
use std::time::{Duration, Instant};
use threads::Threads;
use tokio::sync::{Semaphore, watch};

/// Added to the largest request to get the largest entry of the log: our encoding and etcd's differ a little.
const ENTRY_OVERHEAD_BYTES: u64 = 512 * 1024;
/// From this value of `--snapshot-count` on (etcd's default) only bytes and time begin checkpoints: at full speed it would
/// mean several a second.
const SNAPSHOT_COUNT_EFFECTIVE_BELOW: u64 = 10_000;
/// Part of a request's time that it may wait for a leader.
const LEADER_PATIENCE: f64 = 0.95;
/// How often it is looked whether another member has taken over.
const HAND_OVER_POLL: Duration = Duration::from_millis(2);
/// How often a member that joins looks whether it votes.
const SEATED_POLL: Duration = Duration::from_millis(10);
/// Pause between two attempts to tell the cluster who this is.
const PUBLISH_PAUSE: Duration = Duration::from_millis(50);

/// Why a member did not start.
#[derive(Debug)]
pub enum StartError {
    /// The data directory.
    Directory(directory::Refusal),
    /// An address could not be bound: which, and why.
    Listen(String),
    /// There are no data yet, and a first member cannot be made of these flags.
    FirstStart(String),
    /// etcd's data were not imported.
    Import(String),
    /// The log, and where it lies.
    Log(Box<LogError>, Place),
    /// There is no log, but the page file of a member that had one.
    LogMissing {
        /// Where it should be.
        wal_dir: PathBuf,
        /// The page file.
        pages: PathBuf,
    },
    /// A thread or runtime could not be made.
    Thread(std::io::Error),
    /// A certificate, a key, or what else TLS needs.
    Tls(String),
    /// The audit log.
    Audit(String),
    /// Another member has other data.
    Differs(u64),
    /// It could not go on before it served; the reason was told to whoever asked to be called.
    Stopped,
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StartError::Directory(refusal) => refusal.fmt(f),
            StartError::Listen(text)
            | StartError::FirstStart(text)
            | StartError::Import(text)
            | StartError::Tls(text)
            | StartError::Audit(text) => f.write_str(text),
            StartError::Log(error, place) => f.write_str(&place.advise(error)),
            StartError::LogMissing { wal_dir, pages } => write!(
                f,
                "the log is missing: {} holds none, and {} holds the data of a member that had one; put it back, name its \
                 place with --wal-dir, or restore a backup (coffer snapshot restore)",
                wal_dir.display(),
                pages.display()
            ),
            StartError::Differs(other) => write!(
                f,
                "the data differ from those of member {other:x}: find out which members are alike (etcdctl endpoint hashkv \
                 --cluster), and replace the other; the line before tells both hashes (--feature-gates=InitialCorruptCheck)"
            ),
            StartError::Thread(error) => {
                write!(
                    f,
                    "no thread could be started: {error}; let the process have more of them (ulimit -u)"
                )
            }
            StartError::Stopped => {
                f.write_str("the member stopped while it started; the lines before say why")
            }
        }
    }
}

impl std::error::Error for StartError {}

/// Called when the member cannot go on, with the reason.
pub type OnFault = Box<dyn FnOnce(LogError) + Send>;

/// Calls whoever asked to be called of the first fault, whichever thread meets it.
struct Faults(Mutex<Option<OnFault>>);

impl Faults {
    fn tell(&self, error: LogError) {
        let first = self.0.lock().take();
        if let Some(on_fault) = first {
            on_fault(error);
        }
    }
}

/// A running member.
pub struct Member {
    shared: Arc<Shared>,
    threads: Threads,
    addresses: Vec<SocketAddr>,
    _directory: DataDirectory,
}

impl Member {
    /// Starts a member and returns once it serves. `on_fault` is called, from the thread that met it, when it
    /// cannot go on.
    ///
    /// # Errors
    /// See [`StartError`]; nothing is left running.
    pub fn start(config: Config, on_fault: OnFault) -> Result<Member, StartError> {
        crate::moving::starting::before_start(&config).map_err(StartError::Import)?;
        let open = || DataDirectory::open(&config).map_err(StartError::Directory);
        if DataDirectory::is_missing(&config) {
            First::of(&config).map_err(StartError::FirstStart)?;
        }
        // a socket may be asked for in the data directory
        let is_needed = accept::needs_a_directory(&config) || Papers::need_a_directory(&config);
        let early = if config.data_dir.exists() || is_needed { Some(open()?) } else { None };
        let papers = Papers::open(&config).map_err(StartError::Tls)?;
        let door = PeerDoor::open(&config, papers.peers.as_ref()).map_err(StartError::Listen)?;
        let listeners = accept::bind(&config, papers.clients.as_ref()).map_err(StartError::Listen)?;
        let directory = early.map_or_else(open, Ok)?;
        let said = if directory.is_fresh() {
            "Initialize and start etcd server"
        } else {
            "server has already been initialized"
        };
        tracing::info!(name = %config.name, "data-dir" = %config.data_dir.display(), "{said}");
        let addresses = listeners.iter().filter_map(|listener| listener.address).collect();
        let faults = Arc::new(Faults(Mutex::new(Some(on_fault))));
        let (shared, servings, inbox) = start_log(config, &directory, door, papers, Arc::clone(&faults))?;
        let threads = Threads::start(&shared, servings, &faults).map_err(|error| {
            shared.node.stop();
            StartError::Thread(error)
        })?;
        if let Some(tasks) = threads.first() {
            // it was not set before
            let _ = inbox.tasks.set(tasks);
        }
        let mut member = Member { shared, threads, addresses, _directory: directory };
        // one that lacks too much cannot be told that it is known
        member.threads.run_on_first(crate::catch_up::run);
        if !member.publish() {
            member.stop();
            return Err(StartError::Stopped);
        }
        if let Some(other) = member.differs_from() {
            member.stop();
            return Err(StartError::Differs(other));
        }
        member.threads.run_on_first(crate::repair::run);
        member.threads.run_on_first(crate::portions::run);
        member.threads.run_on_first(crate::oidc::run);
        member.let_the_owner_in();
        if let Some(interval) = comparing::interval(&member.shared.config) {
            member.threads.run_on_first(move |serving| comparing::run(serving, interval));
        }
        member.compact_automatically();
        member.serve(listeners)?;
        Ok(member)
    }

    /// Where it listens, in the order of the configuration.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// What its serving threads share.
    pub fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    /// Tells the cluster this member's name and client URLs, unless it knows them. One of several members waits only for a while
    /// until that is done: it can serve what needs no agreement. `false` when the member stops.
    fn publish(&self) -> bool {
        let (done, published) = mpsc::channel();
        self.threads.run_on_first(|serving| async move {
            // Whoever started the member may be gone by now.
            let _ = done.send(publish(&serving).await && is_seated(&serving.shared).await);
        });
        // An error says that the thread is gone, which a fault may have caused; it is told by `on_fault`.
        if self.shared.reader().members().len() <= 1 {
            return published.recv().unwrap_or(false);
        }
        match published.recv_timeout(self.shared.config.cluster_ready_timeout) {
            Ok(published) => published,
            Err(RecvTimeoutError::Disconnected) => false,
            Err(RecvTimeoutError::Timeout) => {
                tracing::warn!(
                    waited = ?self.shared.config.cluster_ready_timeout,
                    "timed out waiting for the ready notification; what needs agreement has to wait for other members"
                );
                true
            }
        }
    }

    /// A member whose data are not this one's, if that is to be looked at before it serves.
    fn differs_from(&self) -> Option<u64> {
        if !self.shared.config.gate("InitialCorruptCheck") || self.shared.reader().members().len() < 2 {
            return None;
        }
        let (done, compared) = mpsc::channel();
        self.threads.run_on_first(|serving| async move {
            // whoever started the member may be gone by now
            let _ = done.send(comparing::others_that_differ(&serving).await);
        });
        compared.recv().ok()?.first().copied()
    }

    /// Whoever owns the data can give root a password.
    fn let_the_owner_in(&self) {
        match OwnersDoor::open(&self.shared.config.data_dir) {
            Ok(door) => self.threads.run_on_first(|serving| door.serve(serving)),
            Err(error) => tracing::warn!(error = %error, "coffer auth recover will not reach this member"),
        }
    }

    fn compact_automatically(&self) {
        if let Some(mode) = self.shared.config.auto_compaction {
            let mode_name = match mode {
                AutoCompaction::Periodic(_) => "periodic",
                AutoCompaction::Revision(_) => "revision",
            };
            tracing::info!(mode = mode_name, "automatic compaction is on");
            self.threads.run_on_first(move |serving| crate::compactor::run(serving, mode));
        }
    }

    fn serve(&mut self, listeners: Vec<Listener>) -> Result<(), StartError> {
        tracing::info!("ready to serve client requests");
        for listener in &listeners {
            let (address, (plain, secured)) = (described(listener), listener.serves());
            if plain {
                tracing::info!(
                    traffic = "grpc+http",
                    address,
                    "serving client traffic insecurely; this is strongly discouraged!"
                );
            }
            if secured {
                tracing::info!(traffic = "grpc+http", address, "serving client traffic securely");
            }
        }
        self.threads.accept(listeners, self.shared.config.client_connections_max).map_err(StartError::Thread)
    }

    /// Lets another member lead if this one does, and waits until one does.
    fn hand_over(&self) {
        let Shared { node, member_id, config, .. } = &*self.shared;
        if node.status().leader != *member_id || node.reader().members().len() < 2 {
            return;
        }
        node.hand_over(None);
        let began = Instant::now();
        while [0, *member_id].contains(&node.status().leader) && began.elapsed() < config.election_timeout {
            std::thread::sleep(HAND_OVER_POLL);
        }
    }

    /// Stops the member; see the head of this file.
    pub fn stop(mut self) {
        self.hand_over();
        self.shared.stop.send_replace(true);
        // A fifth of the time is the log's.
        self.threads.stop(self.shared.config.shutdown_timeout * 4 / 5);
        self.shared.node.stop();
        self.shared.peers.lock().stop();
    }
}

/// Where a listener listens, for the log: the port is the real one.
fn described(listener: &Listener) -> String {
    listener.address.map_or_else(|| listener.url.host.clone(), |address| address.to_string())
}

/// What all threads share, each thread's own part, and where other members' messages go.
type Started = (Arc<Shared>, Vec<Arc<Serving>>, Arc<ToNode>);

fn start_log(
    config: Config,
    directory: &DataDirectory,
    door: PeerDoor,
    papers: Papers,
    faults: Arc<Faults>,
) -> Result<Started, StartError> {
    let place = Place::of(&config);
    let of_log = |error| StartError::Log(Box::new(error), place.clone());
    unbegun::clear(&directory.page_file(), directory.wal_path()).map_err(of_log)?;
    // Once there is a log it says who this is; the flags of the first start count no more, as with etcd.
    let written = recovery::identity_of(directory.wal_path()).map_err(of_log)?;
    let written = written.or_else(|| crate::repair::identity_without_log(&config, &directory.page_file()));
    if let Some(ids) = written.filter(|_| config.force_new_cluster) {
        alone::force(&config, directory, ids).map_err(of_log)?;
    }
    let left = alone::removed(&directory.page_file()).map_err(|fault| of_log(fault.into()))?;
    let (cluster_id, own, members) = match written {
        Some((cluster_id, own)) => (cluster_id, own, First::members_of(&config)),
        None if config.joins => {
            let config = discovery::find(&config).map_err(StartError::FirstStart)?;
            let (cluster_id, own) = join::join(&config, papers.caller.as_ref(), &directory.image())
                .map_err(StartError::FirstStart)?;
            (cluster_id, own, Vec::new())
        }
        None => {
            let config = discovery::find(&config).map_err(StartError::FirstStart)?;
            let first = First::of(&config).map_err(StartError::FirstStart)?;
            let caller = papers.caller.as_ref();
            match lost::known_at(&first, caller) {
                None => (first.cluster_id, first.member_id, first.members),
                Some(url) => {
                    tracing::warn!(
                        says = url,
                        "this member has served before, and its data are lost: it takes the state of another one"
                    );
                    let refusal = |said: String| lost::refusal(first.member_id, &url, &said);
                    let joined = join::join(&config, caller, &directory.image());
                    let (cluster_id, own) = joined.map_err(|said| StartError::FirstStart(refusal(said)))?;
                    crate::repair::count();
                    (cluster_id, own, Vec::new())
                }
            }
        }
    };
    let boxes: Vec<Arc<Mailbox>> = (0..config.serving_threads.max(1))
        .map(|number| {
            Arc::new(Mailbox::new(u16::try_from(number).unwrap_or(u16::MAX), config.requests_in_flight_max))
        })
        .collect();
    let options = Options {
        pages: directory.page_file(),
        image: directory.image(),
        wal_dir: directory.wal_path().to_owned(),
        member_id: own,
        cluster_id,
        bootstrap: members,
        heartbeat: config.heartbeat_interval,
        election_ticks: config.election_ticks(),
        auto_promote: config.auto_promote,
        pre_vote: config.pre_vote,
        first_election_early: config.first_election_early,
        lease_reads: config.lease_reads,
        seed: RandomState::new().hash_one(own),
        wal_io: config.wal_io,
        segment_bytes: (config.wal_segment_bytes_min, config.wal_segment_bytes_max),
        entry_bytes_max: (config.max_request_bytes as u64).saturating_add(ENTRY_OVERHEAD_BYTES),
        dirty_bytes: config.dirty_bytes,
        scrub_bytes_per_s: config.scrub_bytes_per_s,
        warn_apply_after: config.warning_apply_duration,
        snapshot_entries: Some(config.snapshot_count).filter(|count| *count < SNAPSHOT_COUNT_EFFECTIVE_BELOW),
        catchup_entries: config.snapshot_catchup_entries,
        token_ttl: config.auth_token_ttl,
        // so much less that its answer comes before the request's own time is up
        leader_patience: config.request_timeout().mul_f64(LEADER_PATIENCE),
    };
    let metrics = Arc::new(Metrics::new(&config));
    let open = |options| Audit::open(options, Arc::clone(&metrics)).map(Arc::new);
    let audit = config.audit.as_ref().map(open).transpose().map_err(StartError::Audit)?;
    let logins = Logins::new().map_err(StartError::Tls)?;
    let PeerDoor { listeners, refused } = door;
    let boot = RandomState::new().hash_one(own);
    let versions = config.peer_versions.clone();
    let caller = papers.caller.clone();
    let peer_options = PeerOptions { versions, caller, ..PeerOptions::new(cluster_id, own, boot) };
    let (transport, mut peers) = peers::start(peer_options, listeners).map_err(StartError::Thread)?;
    let began = Instant::now();
    let posted = boxes.iter().map(|each| Arc::clone(each) as Arc<dyn proposal::Mailbox>).collect();
    let node = Node::start_with_peers(
        options,
        posted,
        Box::new(transport),
        Box::new(move |error| faults.tell(error)),
    )
    .map_err(|error| not_opened(error, directory, (cluster_id, own), place))?;
    if let Some(why) = refused {
        if node.reader().members().len() > 1 {
            node.stop();
            return Err(StartError::Listen(why));
        }
        tracing::warn!(error = %why, "other members could not reach this one; it is alone, and goes on");
    }
    if node.replayed().log_mended {
        crate::repair::count();
    }
    let inbox = Arc::new(ToNode { node: node.clone(), left, tasks: OnceLock::new() });
    if let Err(error) = peers.deliver(Arc::clone(&inbox) as Arc<dyn Inbox>) {
        node.stop();
        return Err(StartError::Thread(error));
    }
    tracing::info!(
        "local-member-id" = %format_args!("{own:x}"),
        "cluster-id" = %format_args!("{cluster_id:x}"),
        "wal-io" = %node.wal_io_description(),
        revision = node.reader().position().revision,
        "entries-replayed" = node.replayed().entries,
        "bytes-replayed" = node.replayed().bytes,
        "pages-read" = node.replayed().pages,
        took = ?began.elapsed(),
        "opened page file and log"
    );
    let shared = Arc::new(Shared {
        metrics,
        passwords: Passwords::new(config.bcrypt_cost),
        request_bytes_max: config.max_request_bytes,
        request_timeout: config.request_timeout(),
        node,
        peers: Mutex::new(peers),
        config,
        member_id: own,
        cluster_id,
        stop: watch::Sender::new(false),
        began,
        snapshots: SnapshotPlaces::default(),
        hashes: Arc::new(Semaphore::new(HASHES_MAX)),
        recent_hashes: Mutex::default(),
        raising: tokio::sync::Mutex::default(),
        damage: Mutex::new(None),
        undelivered: Arc::default(),
        papers,
        logins,
        audit,
    });
    let servings = boxes.into_iter().map(|each| Arc::new(Serving::new(Arc::clone(&shared), each))).collect();
    Ok((shared, servings, inbox))
}

/// Why the log was not opened. Where there is none, whatever does not fit in the page file comes from that.
fn not_opened(
    error: LogError,
    directory: &DataDirectory,
    (cluster, member): (u64, u64),
    place: Place,
) -> StartError {
    let pages = directory.page_file();
    let is_anothers = || {
        let owner = stored_owner(&pages).ok().flatten();
        owner.is_some_and(|owner| owner != recovery::owner(cluster, member))
    };
    if directory.is_fresh() && (matches!(error, LogError::EntriesMissing { .. }) || is_anothers()) {
        return StartError::LogMissing { wal_dir: directory.wal_path().to_owned(), pages };
    }
    StartError::Log(Box::new(error), place)
}

/// A voter that has just joined counts once it has caught up. It serves then, so that whoever waits for it can let another one go.
async fn is_seated(shared: &Shared) -> bool {
    let waits = || {
        let reader = shared.reader();
        let votes = reader.voters().contains(&shared.member_id);
        !votes && reader.members().iter().any(|member| member.id == shared.member_id && !member.is_learner)
    };
    while waits() {
        if shared.is_stopping() {
            return false;
        }
        tokio::time::sleep(SEATED_POLL).await;
    }
    true
}

/// Whether the cluster knows this member's name and client URLs now; `false`: the member stops.
async fn publish(serving: &Serving) -> bool {
    let shared = &serving.shared;
    let wanted = Publish {
        id: shared.member_id,
        name: shared.config.name.clone(),
        client_urls: shared.config.client_urls(),
    };
    loop {
        // Until an entry of this term is applied the members are not known for sure.
        let read = crate::read::linearizable(serving).await;
        let known = shared.reader().members().into_iter().any(|member| {
            member.id == wanted.id && member.name == wanted.name && member.client_urls == wanted.client_urls
        });
        if read.is_ok() && known {
            return true;
        }
        let told = match read {
            Ok(()) => propose(serving, wanted.clone(), 0).await,
            Err(error) => Err(error),
        };
        match told {
            Ok(_) => break,
            Err(RpcError::Stopped) => return false,
            Err(error) => {
                tracing::warn!(error = %error, "failed to publish local member to cluster through raft");
                tokio::time::sleep(PUBLISH_PAUSE).await;
            }
        }
        if shared.is_stopping() {
            return false;
        }
    }
    tracing::info!(
        "local-member-id" = %format_args!("{:x}", shared.member_id),
        "cluster-id" = %format_args!("{:x}", shared.cluster_id),
        "publish-timeout" = ?shared.request_timeout,
        "published local member to cluster through raft"
    );
    true
}

/// Told to connections and threads that must end.
type Stop = watch::Sender<bool>;

#[cfg(test)]
pub(crate) mod testing {
    //! A member for tests of what needs a serving thread.

    use super::*;
    use crate::config::{Start, load};
    use std::path::Path;

    /// Starts one that listens on a port of its own.
    pub(crate) fn member(directory: &Path, flags: &[&str]) -> Member {
        let data = format!("--data-dir={}", directory.display());
        let listen =
            ["--listen-client-urls=http://127.0.0.1:0", "--advertise-client-urls=http://127.0.0.1:0"];
        let args = [&data[..]].into_iter().chain(listen).chain(flags.iter().copied()).map(str::to_owned);
        let Ok(Start::Run(config)) = load(args, Vec::new()) else { panic!("bad flags") };
        Member::start(*config, Box::new(|error| panic!("the member met a fault: {error}"))).unwrap()
    }

    /// Runs a test on a serving thread.
    pub(crate) fn on_a_member<F>(test: impl FnOnce(Arc<Serving>) -> F + Send + 'static)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let directory = tempfile::tempdir().unwrap();
        let member = member(&directory.path().join("data"), &[]);
        let (done, passed) = mpsc::channel();
        member.threads.run_on_first(|serving| async move {
            test(serving).await;
            done.send(()).unwrap();
        });
        passed.recv().expect("the test passes");
        member.stop();
    }

    #[test]
    fn a_read_that_blocks_a_thread_does_not_hold_up_stopping() {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path().join("data");
        let member = member(&data, &["--shutdown-timeout=1s"]);
        let (begin, begun) = mpsc::channel();
        member.threads.run_on_first(|_| async move {
            tokio::task::spawn_blocking(move || {
                begin.send(()).unwrap();
                std::thread::sleep(Duration::from_secs(60));
            });
        });
        begun.recv().unwrap();
        let began = Instant::now();
        member.stop();
        assert!(began.elapsed() < Duration::from_secs(20));
        self::member(&data, &[]).stop();
    }
}
