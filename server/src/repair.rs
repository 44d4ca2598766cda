//! A member whose page file is damaged or lost takes the state of another one. It has its log, and with that its term, its vote and
//! all that it acknowledged, so nobody need let it in again. Where the log is damaged, too, `raftlog/src/mending.rs` sees to it.
//!
//! ```text
//! runs:    a read or the scrub meets damage > all others answer ──┐
//!          an entry to be applied meets it ───────────────────────┴> the reason goes to DATA/damaged, the process starts again
//!          its data are not those of most members ───────────────┘
//! starts:  DATA/damaged, or a page file that does not open > a whole state (`state`) > raftlog/src/adopt.rs
//! ```
//! Where the others are found stands in DATA/peers: the flags are those of the first start, and the members are in the page file.
//! A member alone has nobody to ask; damage ends it, or the requests that meet it.

pub(crate) mod pieces;
pub(crate) mod piecing;
mod state;

use crate::catch_up::RESTART;
use crate::config::Config;
use crate::files::write;
use crate::member::StartError;
use crate::member::directory::PAGE_FILE_NAME;
use crate::member::first::First;
use crate::peers::ask;
use crate::serving::{Serving, Shared};
use coffer_engine::command::Member;
use coffer_engine::error::Fault;
use coffer_engine::pager::offline::stored_owner;
use coffer_raftlog::error::Error as LogError;
use state::Own;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// File with the peer URLs of the others, one a line.
pub(crate) const PEERS_NAME: &str = "peers";
/// File that says why the next start is to take another member's state.
const NOTE_NAME: &str = "damaged";
/// File that says the same where the data are wrong, though nothing is damaged: they are not served again.
pub(crate) const STRAYED_NAME: &str = "strayed";
/// How often a member looks for damage, and for changes of the members.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// One member after the other stops for its repair: the next one looks so much later whether all others answer.
const TURN: Duration = Duration::from_secs(5);
/// Damage that is met sooner after a repair says that the disk fails: it is left to the operator for so long.
const AGAIN_AFTER: Duration = Duration::from_secs(600);
const IF_NOBODY_HAS_IT: &str =
    "start all members; to go on without what none of them has: coffer snapshot salvage";
/// EIO.
const IO_ERROR: i32 = 5;

static REPAIRS: AtomicU64 = AtomicU64::new(0);
/// When this process took another member's state first.
static REPAIRED: OnceLock<Instant> = OnceLock::new();
/// When it tried that in vain.
static TRIED: OnceLock<Instant> = OnceLock::new();

/// This process has repaired page file, log or both.
pub(crate) fn count() {
    REPAIRS.fetch_add(1, Ordering::Relaxed);
}

/// How often this process has done that.
pub(crate) fn repairs() -> u64 {
    REPAIRS.load(Ordering::Relaxed)
}

fn was_just_repaired() -> bool {
    REPAIRED.get().is_some_and(|at| at.elapsed() < AGAIN_AFTER)
}

fn urls_of_others(members: &[Member], own: u64) -> Vec<String> {
    members.iter().filter(|member| member.id != own).flat_map(|member| member.peer_urls.clone()).collect()
}

/// Looks after it as long as the member runs.
pub async fn run(serving: Arc<Serving>) {
    let shared = &serving.shared;
    let left = piecing::Scratch(shared.config.data_dir.join(state::SCRATCH_NAME));
    // of a repair that was killed
    let _ = tokio::task::spawn_blocking(move || drop(left)).await;
    let (mut written, mut met, mut told) = (written_down(&shared.config).unwrap_or_default(), None, false);
    while !shared.is_stopping() {
        tokio::time::sleep(LOOK_EVERY).await;
        let members = shared.reader().members();
        let Some(place) = members.iter().position(|member| member.id == shared.member_id) else { continue };
        let others = urls_of_others(&members, shared.member_id);
        if written != others {
            match write(&shared.config.data_dir.join(PEERS_NAME), others.join("\n")) {
                Ok(()) => written = others,
                Err(error) if !told => {
                    tracing::warn!(%error, "the addresses of the other members are not written down; this is tried again");
                    told = true;
                }
                Err(_) => {}
            }
        }
        let Some(why) = shared.damage().or_else(|| shared.node.scrub_damage()) else { continue };
        let turn = *met.get_or_insert_with(Instant::now) + TURN * u32::try_from(place).unwrap_or(0);
        let has_just_tried = TRIED.get().is_some_and(|at| at.elapsed() < AGAIN_AFTER);
        if members.len() < 2 || has_just_tried || Instant::now() < turn || was_just_repaired() {
            continue;
        }
        let asking = Arc::clone(shared);
        if tokio::task::spawn_blocking(move || all_answer(&asking, &members)).await.unwrap_or(false) {
            match write(&shared.config.data_dir.join(NOTE_NAME), why) {
                Ok(()) => return RESTART.notify_one(),
                Err(error) => tracing::warn!(%error, "the damaged page file is not repaired"),
            }
        }
    }
}

/// Whether every other member can be reached: together they go on without this one, or they wait for it to be whole.
fn all_answer(shared: &Shared, members: &[Member]) -> bool {
    let caller = shared.papers.caller.as_ref();
    let answers = |url: &String| {
        ask(url, caller, "/members", "")
            .is_ok_and(|answer| answer.status == 200 || answer.header(state::STUCK).is_some())
    };
    let mut others = members.iter().filter(|member| member.id != shared.member_id);
    others.all(|member| member.peer_urls.iter().any(answers))
}

/// Cluster and member where the log of one of several members is lost, if its flags and the page file agree on that: a page file
/// alone may have been copied here.
pub(crate) fn identity_without_log(config: &Config, pages: &Path) -> Option<(u64, u64)> {
    let owner = stored_owner(pages).ok().flatten()?;
    let first = First::of(config).ok().filter(|first| first.members.len() > 1 && first.mark() == owner)?;
    Some((first.cluster_id, first.member_id))
}

/// Whether another member's state helps: the page file is damaged, or the log in a way that it alone cannot make up for.
fn is_of_data(config: &Config, error: &LogError) -> bool {
    let path = match error {
        LogError::EntriesMissing { .. } | LogError::Strayed { .. } => return true,
        LogError::Fault(Fault::Corrupt { path, .. }) => path,
        LogError::Fault(Fault::Io { path, source, .. }) if source.raw_os_error() == Some(IO_ERROR) => path,
        _ => return false,
    };
    *path == config.data_dir.join(PAGE_FILE_NAME)
        || path.extension().is_some_and(|extension| extension == "wal")
}

/// A member cannot go on: whether it is to start again, with another one's state.
pub fn helps_after(config: &Config, error: &LogError) -> bool {
    let noted = |name| write(&config.data_dir.join(name), error.to_string()).is_ok();
    if let LogError::Strayed { .. } = error {
        // whoever starts it next must not serve these data either
        return noted(STRAYED_NAME) && !was_just_repaired();
    }
    is_of_data(config, error) && !others(config).is_empty() && noted(NOTE_NAME) && !was_just_repaired()
}

/// What to do where it does not start again by itself, because it has done so a moment ago.
pub fn next_step_after(config: &Config, error: &LogError) -> Option<String> {
    let is_left = is_of_data(config, error) && was_just_repaired() && !others(config).is_empty();
    is_left.then(|| {
        format!(
            "{error}; it is the second damage within ten minutes: look into the disk (dmesg, SMART). Started again, this member takes the \
             state of another one"
        )
    })
}

/// Before a start: takes another member's state if a note asks for that.
///
/// # Errors
/// Nobody gives it, and the data that are here must not be served.
pub fn begin(config: &Config) -> Result<(), String> {
    for (name, must) in [(STRAYED_NAME, true), (NOTE_NAME, false)] {
        let note = config.data_dir.join(name);
        let Ok(why) = std::fs::read_to_string(&note) else { continue };
        match take_state(config, &why, if must { Own::Wrong } else { Own::Damaged }) {
            Err(error) if must => {
                return Err(format!(
                    "{why}; no other member gave its state: {error}. Start the others, then this one"
                ));
            }
            Err(error) => {
                tracing::warn!(
                    error,
                    "next-step" = IF_NOBODY_HAS_IT,
                    "no other member gave its state: this one starts with its damaged page file"
                );
            }
            // should the state that came be of no use, there is none to serve in its place
            Ok(()) if must => {
                let pages = config.data_dir.join(PAGE_FILE_NAME);
                match std::fs::remove_file(&pages) {
                    Err(error) if error.kind() != io::ErrorKind::NotFound => {
                        return Err(format!("{why}; {} cannot be removed: {error}", pages.display()));
                    }
                    _ => {}
                }
            }
            Ok(()) => {}
        }
        if let Err(error) = std::fs::remove_file(&note) {
            tracing::warn!(%error, file = %note.display(), "the note stays, and the next start asks the others again");
        }
    }
    Ok(())
}

/// After a start that failed: whether another one may succeed, with the state of another member.
pub fn helps_start(config: &Config, error: &StartError) -> bool {
    let StartError::Log(error, _) = error else { return false };
    if !is_of_data(config, error) || others(config).is_empty() {
        return false;
    }
    let taken = take_state(config, &error.to_string(), Own::Unusable);
    taken
        .inspect_err(|error| {
            tracing::warn!(error, "next-step" = IF_NOBODY_HAS_IT, "no other member gave its state")
        })
        .is_ok()
}

/// Where the others were found last, as far as that was written down.
fn written_down(config: &Config) -> Option<Vec<String>> {
    let text = std::fs::read_to_string(config.data_dir.join(PEERS_NAME)).ok()?;
    Some(text.lines().map(str::to_owned).collect())
}

/// The same, or where they are by the flags.
fn others(config: &Config) -> Vec<String> {
    written_down(config).unwrap_or_else(|| {
        let members = config.initial_cluster.as_deref().unwrap_or_default();
        let others = members.iter().filter(|member| member.name != config.name);
        others.flat_map(|member| &member.peer_urls).map(|url| url.text.clone()).collect()
    })
}

/// Puts a whole state where the next start finds it.
fn take_state(config: &Config, why: &str, own: Own) -> Result<(), String> {
    let others = others(config);
    tracing::warn!(
        damage = why,
        others = others.join(","),
        "the page file is damaged: taking the state of another member in its place"
    );
    if let Err(error) = state::take(config, &others, own) {
        TRIED.get_or_init(Instant::now);
        return Err(error.to_string());
    }
    count();
    REPAIRED.get_or_init(Instant::now);
    Ok(())
}
