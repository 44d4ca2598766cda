//! The core thread: the only place here with a thread, a clock and chance.
//!
//! ```text
//!  serving threads ── submit ──> bounded queue ──┐
//!                     (waker)                    v
//!       Disk::wait ──> completions ──> core: complete, request, step ──> board, then posts to the mailboxes
//!            ^                                   │
//!            └────────── until when? ────────────┘
//! ```
//!
//! It owns the disk (an io_uring belongs to the thread that made it), waits for completions and wakeups in one call,
//! and hands both to the [`Core`]. While a write is out requests gather in the queue and nobody wakes it for them
//! before enough wait for a second write.
//!
//! With nothing to do it sleeps without a timeout: a member alone needs no ticks. Messages of other members wait in a queue of
//! their own, and each wakes it.
//!
//! How it ends: asked to ([`Running::stop`]), or by a fault or a panic below. In this order: the door is closed
//! (`closed`), all who wait are answered, what is still in the queue is answered; after a stop the log gets its final
//! mark, after a fault `on_stop` is told. A request pushed after the door was closed is answered by whoever pushed it.

use crate::adopt;
use crate::board::Board;
use crate::core::{Core, CoreOptions, LOG_BYTES_MAX, Output, ROUND_BYTES_MAX};
use crate::driver::DriverOptions;
use crate::error::Error;
use crate::figures::Figures;
use crate::meter::{ApplyTimes, Stopwatch};
use crate::notices::Notices;
use crate::options::{Options, WalIo};
use crate::proposal::{Busy, Mailbox, Outcome, Post, Request, request_bytes};
use crate::recovery::{self, RecoveryOptions, Replayed};
use crate::tokens::Tokens;
use crate::transport::{NUMBER_MAX, Transport};
use crate::warm;
use bytes::Bytes;
use coffer_engine::Micros;
use coffer_engine::disk::{self, Completion, Disk, DiskIo, Waker};
use coffer_engine::error::Fault;
use coffer_engine::store::{StoreOptions, StoreReader};
use coffer_engine::wal::WalOptions;
use crossbeam::queue::ArrayQueue;
use parking_lot::Mutex;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime};

/// Requests that wait to be proposed: two rounds of more clients than a member serves well.
const QUEUE_REQUESTS_MAX: usize = 8_192;
/// Bytes that wait to be proposed, so that large values cannot fill the memory.
const QUEUE_BYTES_MAX: u64 = 512 << 20;
/// How long a clean stop may take before the final mark is given up, in microseconds.
const CLOSE_US_MAX: Micros = 3_000_000;
/// Weight of applied entries that are kept in memory for followers who are a little late.
const KEEP_BYTES: u64 = 32 << 20;
/// Bytes of log that are kept on disk for followers who have fallen behind.
const KEEP_LOG_BYTES: u64 = 512 << 20;
/// Messages of other members that wait; what comes on top is lost, which raft bears.
const INBOX_MAX: usize = 8_192;

/// In place of a member's id.
const ANYBODY: u64 = u64::MAX;

/// What peers tell.
enum Inbound {
    /// A message.
    Frame(Bytes),
    /// That member's process is gone.
    Unreachable(u64),
    /// This member was removed.
    Removed,
    /// Which members hold the same at a revision, and which do not.
    Judged { revision: u64, same: Vec<u64>, others: Vec<u64> },
}

/// What the core thread shares with everybody else.
pub(crate) struct Shared {
    inbox: ArrayQueue<Inbound>,
    queue: ArrayQueue<Request>,
    queued_bytes: AtomicU64,
    /// The core thread is to be woken once so many bytes are queued.
    wake_above: AtomicU64,
    stopping: AtomicBool,
    closed: AtomicBool,
    /// Whether a linearizable read may look at once.
    reads_at_once: AtomicBool,
    checkpoint_wanted: AtomicBool,
    /// Who is to lead in place of this member: 0 nobody, [`ANYBODY`] whoever can.
    next_leader: AtomicU64,
    /// The member whose image this one needs, 0 for none.
    pub(crate) image_wanted: AtomicU64,
    /// Defragmentations asked for, and done.
    defragments: [AtomicU64; 2],
    /// The damage that the scrub met last.
    pub(crate) damage: Mutex<Option<String>>,
    mailboxes: Vec<Arc<dyn Mailbox>>,
    waker: Waker,
    origin: Instant,
    /// The same moment for people.
    pub(crate) begun_at: SystemTime,
    pub(crate) board: Board,
    pub(crate) apply_times: Arc<ApplyTimes>,
    pub(crate) tokens: Arc<Tokens>,
    pub(crate) reader: StoreReader,
    pub(crate) io_description: String,
    pub(crate) replayed: Replayed,
}

impl Shared {
    /// Microseconds since the core thread began.
    pub(crate) fn now(&self) -> Micros {
        since(self.origin)
    }

    /// Whether reads may look at the published state.
    ///
    /// # Errors
    /// [`Busy::Stopped`].
    pub(crate) fn reads_at_once(&self) -> Result<bool, Busy> {
        let at_once = self.reads_at_once.load(Ordering::Acquire);
        if self.stopping.load(Ordering::Acquire) { Err(Busy::Stopped) } else { Ok(at_once) }
    }

    /// Queues a request.
    pub(crate) fn submit(&self, request: Request) -> Result<(), Busy> {
        if self.stopping.load(Ordering::Acquire) {
            return Err(Busy::Stopped);
        }
        let bytes = request_bytes(&request);
        let queued = self.queued_bytes.fetch_add(bytes, Ordering::SeqCst) + bytes;
        let too_many = queued > QUEUE_BYTES_MAX && queued > bytes;
        if too_many || self.queue.push(request).is_err() {
            self.queued_bytes.fetch_sub(bytes, Ordering::SeqCst);
            return Err(Busy::TooManyRequests);
        }
        if self.closed.load(Ordering::SeqCst) {
            // the core thread may have looked into the queue for the last time before this push
            self.refuse_queued();
        } else if queued >= self.wake_above.load(Ordering::SeqCst) {
            self.waker.wake();
        }
        Ok(())
    }

    /// Takes a message from another member.
    pub(crate) fn deliver(&self, frame: Bytes) {
        if self.inbox.push(Inbound::Frame(frame)).is_ok() {
            self.waker.wake();
        }
    }

    /// Another member's process is gone.
    pub(crate) fn unreachable(&self, member: u64) {
        if self.inbox.push(Inbound::Unreachable(member)).is_ok() {
            self.waker.wake();
        }
    }

    /// This member was removed from its cluster.
    pub(crate) fn removed(&self) {
        if self.inbox.push(Inbound::Removed).is_ok() {
            self.waker.wake();
        }
    }

    /// Others were asked for what they hold.
    pub(crate) fn judge(&self, revision: u64, same: Vec<u64>, others: Vec<u64>) {
        if self.inbox.push(Inbound::Judged { revision, same, others }).is_ok() {
            self.waker.wake();
        }
    }

    /// Asks the core thread for a checkpoint.
    pub(crate) fn request_checkpoint(&self) {
        if !self.checkpoint_wanted.swap(true, Ordering::SeqCst) {
            self.waker.wake();
        }
    }

    /// Asks the core thread to hand over.
    pub(crate) fn hand_over(&self, to: Option<u64>) {
        self.next_leader.store(to.unwrap_or(ANYBODY), Ordering::SeqCst);
        self.waker.wake();
    }

    /// Asks the core thread to defragment; gives the request's number.
    pub(crate) fn request_defragment(&self) -> u64 {
        let number = self.defragments[0].fetch_add(1, Ordering::SeqCst) + 1;
        self.waker.wake();
        number
    }

    pub(crate) fn defragments_done(&self) -> u64 {
        self.defragments[1].load(Ordering::SeqCst)
    }

    fn take(&self) -> Option<(Request, u64)> {
        let request = self.queue.pop()?;
        let bytes = request_bytes(&request);
        self.queued_bytes.fetch_sub(bytes, Ordering::SeqCst);
        Some((request, bytes))
    }

    /// No read looks at once and no request is taken from here on.
    fn close(&self) {
        self.reads_at_once.store(false, Ordering::Release);
        self.stopping.store(true, Ordering::SeqCst);
        self.closed.store(true, Ordering::SeqCst);
    }

    /// Answers what is left in the queue.
    fn refuse_queued(&self) {
        while let Some((request, _)) = self.take() {
            let to = request.reply_to();
            let answers = vec![(to, Outcome::Failed(Busy::Stopped))];
            self.post(to.mailbox, Post { answers, events: None });
        }
    }

    fn post(&self, mailbox: u16, post: Post) {
        if let Some(mailbox) = self.mailboxes.get(usize::from(mailbox)) {
            mailbox.post(post);
        }
    }

    fn post_all(&self, posts: &mut Vec<Post>) {
        for (mailbox, post) in (0..).zip(posts.drain(..)) {
            if !post.answers.is_empty() || post.events.is_some() {
                self.post(mailbox, post);
            }
        }
    }

    fn publish(&self, core: &Core) {
        self.board.write(&Figures {
            status: core.status(),
            lease_clock: core.lease_clock(),
            wal: core.wal().stats().clone(),
            pages: core.page_stats(),
            checkpoint_us_buckets: *core.checkpoint_us_buckets(),
            compactions: *core.compactions(),
        });
        self.reads_at_once.store(core.reads_at_once(), Ordering::Release);
        self.image_wanted.store(core.image_wanted().unwrap_or(0), Ordering::Relaxed);
    }
}

fn micros(duration: Duration) -> Micros {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

fn since(origin: Instant) -> Micros {
    micros(origin.elapsed())
}

/// A core thread that runs.
pub(crate) struct Running {
    shared: Arc<Shared>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Running {
    pub(crate) fn shared(&self) -> &Shared {
        &self.shared
    }

    /// Asks the thread to end and waits until it has.
    pub(crate) fn stop(&self) {
        self.shared.stopping.store(true, Ordering::SeqCst);
        self.shared.waker.wake();
        let thread = self.thread.lock().take();
        // `on_stop` runs on the core thread: if it stops the node there is nothing to wait for
        if let Some(thread) = thread.filter(|thread| thread.thread().id() != std::thread::current().id()) {
            // a panic of the thread was caught and told inside it
            let _ = thread.join();
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.shared.stopping.store(true, Ordering::SeqCst);
        self.shared.waker.wake();
    }
}

/// Starts the core thread; returns once the log is open and everything known committed is applied.
pub(crate) fn start(
    options: Options,
    mailboxes: Vec<Arc<dyn Mailbox>>,
    transport: Box<dyn Transport>,
    on_stop: Box<dyn FnOnce(Error) + Send>,
) -> Result<Running, Error> {
    let (started, wait) = mpsc::sync_channel(1);
    let pages = options.pages.clone();
    let thread = std::thread::Builder::new()
        .name("coffer-core".into())
        .spawn(move || match Shell::open(&options, mailboxes, transport) {
            Ok(shell) => {
                let told = started.send(Ok(Arc::clone(&shell.shared)));
                drop(started);
                if told.is_ok() {
                    shell.run(on_stop);
                }
            }
            Err(error) => drop(started.send(Err(error))),
        })
        .map_err(|error| {
            Error::Unusable(format!(
                "no thread could be started: {error}; let the process have more of them (ulimit -u)"
            ))
        })?;
    match wait.recv() {
        Ok(started) => {
            let shared = started?;
            let running = Arc::downgrade(&shared);
            let ended = move || running.upgrade().is_none_or(|shared| shared.closed.load(Ordering::SeqCst));
            // without it all goes on, only slower
            let _ = std::thread::Builder::new()
                .name("coffer-warm".into())
                .spawn(move || warm::read(&pages, &ended));
            Ok(Running { shared, thread: Mutex::new(Some(thread)) })
        }
        Err(_) => {
            Err(Error::Unusable("the core thread ended while it started; the lines before say why".into()))
        }
    }
}

/// Why the loop ended.
enum End {
    Asked,
    Fault(Error),
}

struct Shell {
    disk: Box<dyn Disk>,
    core: Core,
    shared: Arc<Shared>,
    transport: Box<dyn Transport>,
    /// The number of the last request to defragment that was handed on.
    defragments_taken: u64,
    notices: Notices,
}

impl Shell {
    #[allow(clippy::disallowed_methods, reason = "the shell is where the clock comes from")]
    fn open(
        options: &Options,
        mailboxes: Vec<Arc<dyn Mailbox>>,
        mut transport: Box<dyn Transport>,
    ) -> Result<Shell, Error> {
        let (origin, begun_at) = (Instant::now(), SystemTime::now());
        let choice = match options.wal_io {
            WalIo::Auto => DiskIo::Auto,
            WalIo::Uring => DiskIo::Uring,
            WalIo::Sync => DiskIo::Sync,
        };
        let mut disk = disk::open_disk(choice).map_err(|source| {
            Error::Unusable(match options.wal_io {
                WalIo::Uring => format!(
                    "the kernel refuses an io_uring, which --wal-io=uring asks for: {source}; --wal-io=auto takes plain calls \
                     instead"
                ),
                WalIo::Auto | WalIo::Sync => format!(
                    "no eventfd can be made: {source}; let the process open more files (ulimit -n)"
                ),
            })
        })?;
        if let Some(refusal) = disk.refusal() {
            tracing::warn!(error = %refusal, "the kernel refuses an io_uring: plain calls take its place, which cost more time");
        }
        let wal = wal_options(options);
        let second_write_bytes = wal.second_write_bytes;
        let recovery = RecoveryOptions {
            wal,
            pages: StoreOptions {
                dirty_bytes: options.dirty_bytes,
                snapshot_entries: options.snapshot_entries,
                scrub_bytes_per_s: options.scrub_bytes_per_s,
                ..StoreOptions::new(
                    options.pages.clone(),
                    recovery::owner(options.cluster_id, options.member_id),
                )
            },
            cluster_id: options.cluster_id,
            member_id: options.member_id,
            bootstrap: options.bootstrap.clone(),
            keep_bytes: KEEP_BYTES,
        };
        adopt::adopt(disk.as_mut(), &options.image, &recovery, &mut || since(origin))?;
        let recovered = recovery::recover(disk.as_mut(), &recovery, &mut || since(origin))?;
        let replayed = recovered.replayed;
        let core_options = CoreOptions {
            driver: DriverOptions {
                member_id: options.member_id,
                cluster_id: options.cluster_id,
                election_ticks: options.election_ticks.max(2),
                seed: options.seed,
                log_bytes_max: LOG_BYTES_MAX,
                pre_vote: options.pre_vote,
                first_election_early: options.first_election_early,
                lease_reads: options.lease_reads,
            },
            heartbeat_us: micros(options.heartbeat).max(1_000),
            mailboxes: mailboxes.len(),
            second_write_bytes,
            dirty_bytes: options.dirty_bytes,
            catchup_entries: options.catchup_entries,
            // numbers on the wire are below that
            keep_bytes: KEEP_BYTES,
            // whoever says after how many entries the log may go wants it to go
            keep_log_bytes: if options.snapshot_entries.is_some() { 0 } else { KEEP_LOG_BYTES },
            boot: draw() % NUMBER_MAX,
            patience_us: micros(options.leader_patience),
            auto_promote: options.auto_promote,
        };
        let mut core = Core::new(recovered, core_options, since(origin))?;
        let apply_times = Arc::new(ApplyTimes::default());
        let tokens = Arc::new(Tokens::new(core.reader().auth().enabled, options.token_ttl));
        let stopwatch =
            Stopwatch::new(Arc::clone(&apply_times), options.warn_apply_after, Arc::clone(&tokens));
        core.set_meter(Box::new(stopwatch));
        transport.set_members(&core.reader().members());
        let shared = Arc::new(Shared {
            inbox: ArrayQueue::new(INBOX_MAX),
            queue: ArrayQueue::new(QUEUE_REQUESTS_MAX),
            queued_bytes: AtomicU64::new(0),
            wake_above: AtomicU64::new(0),
            stopping: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            reads_at_once: AtomicBool::new(false),
            checkpoint_wanted: AtomicBool::new(false),
            next_leader: AtomicU64::new(0),
            image_wanted: AtomicU64::new(0),
            defragments: Default::default(),
            damage: Mutex::new(None),
            mailboxes,
            waker: disk.waker(),
            origin,
            begun_at,
            board: Board::new(),
            apply_times,
            tokens,
            reader: core.reader(),
            io_description: disk.describe(),
            replayed,
        });
        shared.publish(&core);
        let notices = Notices::begin(&options.wal_dir, &options.pages, options.member_id, &core);
        Ok(Shell { disk, core, shared, transport, defragments_taken: 0, notices })
    }

    fn run(mut self, on_stop: Box<dyn FnOnce(Error) + Send>) {
        let end = catch_unwind(AssertUnwindSafe(|| self.serve())).unwrap_or_else(|_| {
            End::Fault(Error::Unusable(
                "the core thread panicked; the line before says where: start it again, and report that line"
                    .into(),
            ))
        });
        self.shared.close();
        let mut out = Output::default();
        // after a panic the state may be in halves: if answering panics too, the requests time out above
        let _ = catch_unwind(AssertUnwindSafe(|| self.core.stop(&mut out)));
        self.shared.post_all(&mut out.posts);
        self.shared.refuse_queued();
        match end {
            End::Asked => {
                if let Err(error) = self.close_log() {
                    tracing::error!(%error, "the log was not closed cleanly");
                }
            }
            // whoever is told says it, too
            End::Fault(error) => on_stop(error),
        }
    }

    fn serve(&mut self) -> End {
        let mut out = Output::default();
        let mut completions = Vec::new();
        loop {
            let now = self.shared.now();
            self.disk.poll(&mut completions);
            self.complete(&mut completions, now);
            if self.shared.stopping.load(Ordering::SeqCst) {
                return End::Asked;
            }
            if let Err(error) = self.take_inbox(now) {
                return End::Fault(error);
            }
            self.take_requests(now);
            self.take_wishes();
            let stepped = self.core.step(self.disk.as_mut(), now, &mut out);
            out.messages.drain(..).for_each(|envelope| self.transport.send(envelope));
            if std::mem::take(&mut out.members_changed) {
                self.transport.set_members(&self.core.reader().members());
            }
            self.tell_damage(&mut out.damage);
            self.tell_defragments();
            self.notices.look(&self.core, self.shared.apply_times.take_alarms(), now);
            // the board first: whoever has an answer finds the state that it tells of
            match &stepped {
                Ok(_) => self.shared.publish(&self.core),
                // whoever hears that this member stops finds the door closed
                Err(_) => self.shared.close(),
            }
            self.shared.post_all(&mut out.posts);
            match stepped {
                Err(error) => return End::Fault(error),
                Ok(next) if next.at_once => {}
                Ok(next) => self.sleep(next.at),
            }
        }
    }

    fn complete(&mut self, completions: &mut Vec<Completion>, now: Micros) {
        for completion in completions.drain(..) {
            self.core.complete(completion, now);
        }
    }

    fn take_inbox(&mut self, now: Micros) -> Result<(), Error> {
        // no more than there can be: others may fill it while it is emptied
        for _ in 0..INBOX_MAX {
            match self.shared.inbox.pop() {
                // why one is refused was noted and counted
                Some(Inbound::Frame(frame)) => drop(self.core.receive(frame)),
                Some(Inbound::Unreachable(member)) => self.core.unreachable(member, now),
                Some(Inbound::Removed) => return Err(Error::Removed),
                Some(Inbound::Judged { revision, same, others }) => self.core.judge(revision, &same, &others),
                None => break,
            }
        }
        Ok(())
    }

    /// Wishes that nobody waits for in the queue.
    fn take_wishes(&mut self) {
        if self.shared.checkpoint_wanted.swap(false, Ordering::SeqCst) {
            self.core.request_checkpoint();
        }
        match self.shared.next_leader.swap(0, Ordering::SeqCst) {
            0 => {}
            ANYBODY => self.core.hand_over(None),
            member => self.core.hand_over(Some(member)),
        }
        let asked = self.shared.defragments[0].load(Ordering::SeqCst);
        if asked > self.defragments_taken {
            self.defragments_taken = asked;
            self.core.request_defragment();
        }
    }

    /// After a step: what was asked for before it has begun, or there was nothing to do.
    fn tell_defragments(&self) {
        let done = &self.shared.defragments[1];
        if done.load(Ordering::Relaxed) < self.defragments_taken && !self.core.is_moving() {
            done.store(self.defragments_taken, Ordering::SeqCst);
        }
    }

    fn tell_damage(&self, damage: &mut Vec<Fault>) {
        for fault in damage.drain(..) {
            tracing::error!(
                %fault,
                "next-step" = "requests that need the page fail, all others go on: one of several members takes the state of \
                               another one; stop a member alone when it suits, and run 'coffer check' on its data directory",
                "the scrub of the page file met damage"
            );
            *self.shared.damage.lock() = Some(fault.to_string());
        }
    }

    fn take_requests(&mut self, now: Micros) {
        let takes = self.core.takes_requests(self.shared.queued_bytes.load(Ordering::SeqCst), now);
        let mut round_bytes = if takes { 0 } else { ROUND_BYTES_MAX };
        while round_bytes < ROUND_BYTES_MAX {
            let Some((request, bytes)) = self.shared.take() else { break };
            round_bytes += bytes;
            self.core.request(request);
        }
        self.core.leave_waiting(self.shared.queue.len());
    }

    /// Sleeps until something completes, enough is queued, or `at`.
    fn sleep(&mut self, at: Option<Micros>) {
        let now = self.shared.now();
        let any = self.core.takes_requests(0, now);
        let wake_above = if any { 0 } else { self.core.second_write_bytes() };
        self.shared.wake_above.store(wake_above, Ordering::SeqCst);
        // whoever pushed before it could see that has woken nobody
        let queued = self.shared.queued_bytes.load(Ordering::SeqCst);
        if queued > 0 && self.core.takes_requests(queued, now) {
            return;
        }
        self.disk.wait(at.map(|at| at.saturating_sub(now)));
    }

    fn close_log(&mut self) -> Result<(), Error> {
        let begun = self.shared.now();
        let mut completions = Vec::new();
        self.core.close();
        loop {
            let now = self.shared.now();
            if self.core.step_close(self.disk.as_mut(), now)? {
                return Ok(());
            }
            if now - begun > CLOSE_US_MAX {
                return Err(Error::Unusable(
                    "the disk did not end the log in time; nothing is lost, the next start reads it again"
                        .into(),
                ));
            }
            self.disk.wait(Some(CLOSE_US_MAX / 10));
            self.disk.poll(&mut completions);
            self.complete(&mut completions, now);
        }
    }
}

fn wal_options(options: &Options) -> WalOptions {
    let owner = recovery::owner(options.cluster_id, options.member_id);
    WalOptions {
        segment_bytes_min: options.segment_bytes.0,
        segment_bytes_max: options.segment_bytes.1,
        entry_bytes_max: options.entry_bytes_max,
        ..WalOptions::new(options.wal_dir.clone(), owner, draw())
    }
}

/// A number nobody can foresee.
#[allow(clippy::disallowed_types, reason = "the shell is where chance comes from; the system seeds this")]
fn draw() -> u64 {
    use std::hash::{BuildHasher, Hasher};
    std::hash::RandomState::new().build_hasher().finish()
}
