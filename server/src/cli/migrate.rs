//! `coffer migrate`: keeps one running cluster in step with another, through their client ports. Either may be etcd or coffer.
//!
//! ```text
//! the target is what the source was at some revision: compared > each later revision is one txn > Ctrl-C > compared
//! ```
//! The target's own revision says how far it has come, so nothing is remembered: after any error it connects and looks again.

mod comparing;
mod leases;
mod repeating;
mod side;

use super::args::{ArgumentKind, Arguments, Command, Flag};
use super::calling::HOW_TO_CALL;
use super::save::DIAL_TIMEOUT;
use super::{BAD_ARGUMENTS, FAILED, Failure, INTERRUPTED, Outcome};
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::watch_client::WatchClient;
use futures_util::{StreamExt as _, future, stream};
use side::{ALL, Cluster, Side, Stop, soon};
use std::cell::Cell;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use tokio::signal::unix::{SignalKind, signal};

/// Between two looks at how far the source is, and two attempts to connect.
const LOOK_EVERY: Duration = Duration::from_millis(250);
const TELL_EVERY: Duration = Duration::from_secs(10);
/// The source must not have changed for so long when clients are told to switch.
const QUIET: Duration = Duration::from_secs(1);

pub(super) static COMMAND: Command = Command {
    usage: "coffer migrate --from <endpoints> --to <endpoints> [flags]",
    about: "Keeps one running cluster in step with another, revision for revision, and says when clients can switch.\n\
            The target is restored from a snapshot of the source; it may be empty if the source was never compacted.\n\
            Stop the writers, then press Ctrl-C: it compares the two, and exits with 0 if they are the same.",
    flags: &[
        &Flag::new("from", ArgumentKind::Text, "", "endpoints of the cluster that clients use now"),
        &Flag::new("to", ArgumentKind::Text, "", "endpoints of the cluster that they are to use"),
        &Flag::new(
            "once",
            ArgumentKind::Bool,
            "false",
            "end without Ctrl-C, as soon as the source is at rest",
        ),
        &Flag::new("wait", ArgumentKind::Duration, "1m", "how long a cluster may be out of reach"),
        &DIAL_TIMEOUT,
        &Flag::new("to-cacert", ArgumentKind::Text, "", "--cacert for the target, if it differs"),
        &Flag::new("to-cert", ArgumentKind::Text, "", "--cert for the target, if it differs"),
        &Flag::new("to-key", ArgumentKind::Text, "", "--key for the target, if it differs"),
        &Flag::new("to-user", ArgumentKind::Text, "", "--user for the target, if it differs"),
        &Flag::new("to-password", ArgumentKind::Text, "", "--password for the target, if it differs"),
    ],
    also: &HOW_TO_CALL,
    variables: Some("ETCDCTL_"),
};

/// Runs it.
pub(super) fn run(arguments: &Arguments) -> Outcome {
    if !arguments.words.is_empty() {
        return Err(Failure::new(
            BAD_ARGUMENTS,
            "migrate takes flags alone; several endpoints are separated by commas",
        ));
    }
    let (source, target) = (Cluster::new(arguments, "from", "")?, Cluster::new(arguments, "to", "to-")?);
    if source.urls.iter().any(|url| target.urls.contains(url)) {
        return Err(Failure::new(BAD_ARGUMENTS, "--from and --to name the same member"));
    }
    let ends = Cell::new(arguments.boolean("once"));
    let mut migration =
        Migration { source, target, ends: &ends, is_compared: false, went_on: Instant::now() };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(Failure::of)?;
    runtime.block_on(async {
        tokio::select! {
            biased;
            outcome = hear_signals(&ends) => outcome,
            outcome = migration.run(arguments.duration("wait")) => outcome,
        }
    })
}

/// The first one asks for the end, the second one is the end.
async fn hear_signals(ends: &Cell<bool>) -> Outcome {
    let mut interrupt = signal(SignalKind::interrupt()).map_err(Failure::of)?;
    let mut terminate = signal(SignalKind::terminate()).map_err(Failure::of)?;
    loop {
        let is_polite = tokio::select! { _ = interrupt.recv() => true, _ = terminate.recv() => false };
        if ends.replace(true) || !is_polite {
            return Err(Failure::new(
                INTERRUPTED,
                "ended before the last comparison; started again, it goes on",
            ));
        }
        println!("Waiting until nobody writes to the source. Ctrl-C once more gives up.");
    }
}

struct Migration<'a> {
    source: Cluster,
    target: Cluster,
    ends: &'a Cell<bool>,
    /// Whether the target is known to be what the source once was.
    is_compared: bool,
    /// When all was well last.
    went_on: Instant,
}

impl Migration<'_> {
    async fn run(&mut self, patience: Duration) -> Outcome {
        let mut said = String::new();
        loop {
            match self.connected().await {
                Ok(()) => return Ok(ExitCode::SUCCESS),
                Err(Stop::ForNow(why)) if self.went_on.elapsed() < patience => {
                    if why != said {
                        eprintln!("{why}; trying again");
                    }
                    said = why;
                    tokio::time::sleep(LOOK_EVERY).await;
                }
                Err(Stop::ForNow(why) | Stop::ForGood(why)) => return Err(Failure::new(FAILED, why)),
            }
        }
    }

    async fn connected(&mut self) -> Result<(), Stop> {
        let target = self.target.connect().await?;
        // also while the source is out of reach
        tokio::select! {
            outcome = leases::keep_alive(&target) => outcome,
            outcome = async {
                let source = self.source.connect().await?;
                self.follow(&source, &target).await
            } => outcome,
        }
    }

    async fn follow(&mut self, source: &Side, target: &Side) -> Result<(), Stop> {
        let mut at = target.revision().await?;
        if !self.is_compared {
            let keys = comparing::keys(source, target, at).await?;
            println!("Compared: both have the same {keys} keys at revision {at}.");
            if !comparing::have_same_users(source, target).await? {
                eprintln!("Users or roles differ, and are not copied: make them the same before the end.");
            }
            self.is_compared = true;
        }
        // from the revision that is there: etcd may have dropped the deletes of the one that it has compacted
        let watch =
            pb::WatchCreateRequest { key: ALL, range_end: ALL, start_revision: at, ..Default::default() };
        let watch =
            pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(watch)) };
        let mut client = WatchClient::new(source.channel()).max_decoding_message_size(usize::MAX);
        let mut changes =
            soon(client.watch(stream::once(future::ready(watch)).chain(stream::pending()))).await?;
        let (mut changed, mut looked, mut told) = (Instant::now(), Instant::now(), None::<(Instant, bool)>);
        let mut newest = source.revision().await?;
        loop {
            if let Ok(message) = tokio::time::timeout(LOOK_EVERY, changes.message()).await {
                let mut message =
                    message?.ok_or_else(|| Stop::ForNow("the source has ended the watch".to_owned()))?;
                match message.canceled {
                    true if message.compact_revision > 0 => return Err(Stop::compacted()),
                    true => return Err(Stop::ForNow(message.cancel_reason)),
                    false => message.events.retain(|event| repeating::revision_of(event) > at),
                }
                for events in
                    message.events.chunk_by(|a, b| repeating::revision_of(a) == repeating::revision_of(b))
                {
                    repeating::repeat(source, target, events, at + 1).await?;
                    (at, changed, self.went_on) = (at + 1, Instant::now(), Instant::now());
                }
            }
            if looked.elapsed() < LOOK_EVERY {
                continue;
            }
            let is_in_step = at >= newest;
            (newest, looked) = (source.revision().await?, Instant::now());
            self.went_on = looked;
            if told.is_none_or(|(when, was)| when.elapsed() >= TELL_EVERY || (is_in_step && !was)) {
                told = Some((looked, is_in_step));
                leases::make_alike(source, target).await?;
                match is_in_step {
                    true if self.ends.get() => println!("In step at revision {at}."),
                    true => {
                        println!("In step at revision {at}. To switch: stop the writers, then press Ctrl-C.")
                    }
                    false => println!("At revision {at}, {} behind.", newest - at),
                }
            }
            if self.ends.get()
                && at >= newest
                && changed.elapsed() >= QUIET
                && is_over(source, target, at).await?
            {
                return Ok(());
            }
        }
    }
}

/// The last comparison; `false` if the source has changed meanwhile.
async fn is_over(source: &Side, target: &Side, at: i64) -> Result<bool, Stop> {
    leases::make_alike(source, target).await?;
    let keys = comparing::keys(source, target, at).await?;
    if target.revision().await? != at {
        return Err(Stop::apart(&format!("the target has changed by itself after revision {at}")));
    }
    if !comparing::have_same_users(source, target).await? {
        return Err(Stop::ForGood(
            "the keys are the same, users or roles are not: make them so, and run this again".to_owned(),
        ));
    }
    let is_over = source.revision().await? == at;
    if is_over {
        println!("Compared: both have the same {keys} keys at revision {at}. Switch the clients now.");
    }
    Ok(is_over)
}
