//! `coffer snapshot restore`: makes a data directory of an image.
//!
//! ```text
//! checksum > every page, all trees > page file of the new owner > begun anew > log with the first entry > named
//! ```
//! Of an etcd database `moving::taking` makes the page file. Where it is made, and when it gets its name: `staging`. Whose it is, is computed as
//! a member computes it that is started with the same flags, by the same code.

use super::args::{ArgumentKind, Arguments, Command, Flag};
use super::staging::{Places, Staging};
use super::status::{check, check_checksum, failed, has_checksum, hash, open_disk};
use super::{BAD_ARGUMENTS, FAILED, Failure, Outcome, one_word};
use crate::config::{self, Config, Start};
use crate::etcd::{Database, bolt};
use crate::member::directory::{PAGE_FILE_NAME, recovery_options};
use crate::member::first::First;
use crate::moving::taking;
use crate::progress::Progress;
use coffer_engine::disk::Disk;
use coffer_engine::mvcc::REVISION_MAX;
use coffer_engine::snapshot::Image;
use coffer_engine::store::{Store, StoreOptions};
use coffer_engine::wal::{HardState, NewBatch};
use coffer_raftlog::offline::{clock, make_durable};
use coffer_raftlog::recovery::{self, Recovered, RecoveryOptions};
use std::path::Path;
use std::process::ExitCode;

/// What the first entry of a log, which is committed as it is made, leaves.
const FIRST_HARD_STATE: HardState = HardState { term: 1, vote: 0, commit: 1 };

pub(super) static COMMAND: Command = Command {
    usage: "coffer snapshot restore <filename> --data-dir {output dir} [options] [flags]",
    about: "Restores a member's snapshot to a data directory",
    flags: &FLAGS,
    also: &[],
    variables: None,
};

pub(super) static FLAGS: [&Flag; 10] = [
    &DATA_DIR,
    &WAL_DIR,
    &INITIAL_CLUSTER,
    &INITIAL_CLUSTER_TOKEN,
    &PEER_URLS,
    &NAME,
    &SKIP_HASH_CHECK,
    &MAP_SIZE,
    &BUMP_REVISION,
    &MARK_COMPACTED,
];

pub(super) static DATA_DIR: Flag =
    Flag::new("data-dir", ArgumentKind::Text, "", "Path to the output data directory");
pub(super) static WAL_DIR: Flag =
    Flag::new("wal-dir", ArgumentKind::Text, "", "Path to the WAL directory (use --data-dir if none given)");
static INITIAL_CLUSTER: Flag = Flag::new(
    "initial-cluster",
    ArgumentKind::Text,
    "default=http://localhost:2380",
    "Initial cluster configuration for restore bootstrap",
);
static INITIAL_CLUSTER_TOKEN: Flag = Flag::new(
    "initial-cluster-token",
    ArgumentKind::Text,
    "etcd-cluster",
    "Initial cluster token for the cluster during restore bootstrap",
);
static PEER_URLS: Flag = Flag::new(
    "initial-advertise-peer-urls",
    ArgumentKind::Text,
    "http://localhost:2380",
    "List of this member's peer URLs to advertise to the rest of the cluster",
);
static NAME: Flag = Flag::new("name", ArgumentKind::Text, "default", "Human-readable name for this member");
static SKIP_HASH_CHECK: Flag = Flag::new(
    "skip-hash-check",
    ArgumentKind::Bool,
    "false",
    "Ignore snapshot integrity hash value (the checksums within are checked all the same)",
);
static MAP_SIZE: Flag = Flag::new(
    "initial-memory-map-size",
    ArgumentKind::Unsigned,
    "0",
    "Has no effect: coffer maps a file as it grows",
);
static BUMP_REVISION: Flag = Flag::new(
    "bump-revision",
    ArgumentKind::Unsigned,
    "0",
    "How much to increase the latest revision after restore",
);
static MARK_COMPACTED: Flag = Flag::new(
    "mark-compacted",
    ArgumentKind::Bool,
    "false",
    "Mark the latest revision after restore as the point of scheduled compaction (required if --bump-revision > 0, \
     disallowed otherwise)",
);

/// Runs it.
pub(super) fn run(arguments: &Arguments) -> Outcome {
    let file = Path::new(one_word(arguments, "snapshot restore requires exactly one argument")?);
    restore(arguments, file, true)
}

/// Restores a file. A database that was copied from etcd's directory has no checksum.
pub(super) fn restore(arguments: &Arguments, file: &Path, needs_checksum: bool) -> Outcome {
    let bump = bump(arguments)?;
    let config = config_of(arguments)?;
    let owner = First::of(&config).map_err(|text| Failure::new(FAILED, text))?;
    let places = Places::of(&config.data_dir, config.wal_dir.as_deref())?;
    super::log_to_stderr()?;
    let say = |what: &str| {
        tracing::info!(
            path = %file.display(),
            "wal-dir" = %places.wal_dir.display(),
            "data-dir" = %places.data_dir.display(),
            "{what}"
        );
    };
    say("restoring snapshot");
    let mut disk = open_disk()?;
    let check_whole = |has_checksum| match (arguments.boolean("skip-hash-check"), has_checksum) {
        (true, _) => Ok(()),
        (false, true) => check_checksum(file),
        (false, false) if !needs_checksum => Ok(()),
        (false, false) => Err(Failure::new(FAILED, "snapshot missing hash but --skip-hash-check=false")),
    };
    if bolt::is_one(file) {
        check_whole(has_checksum(file)?)?;
        let database = Database::open(file).map_err(failed)?;
        let staging = Staging::begin(&places)?;
        let store =
            taking::take(disk.as_mut(), &database, &[], page_file(&staging, &owner)).map_err(Failure::of)?;
        begin_anew(disk.as_mut(), store, bump)?;
        begin_log(disk.as_mut(), &staging, &config, owner)?;
        staging.finish(&places)?;
        say("restored etcd's snapshot");
        return Ok(ExitCode::SUCCESS);
    }
    let image = Image::open(disk.as_mut(), file).map_err(failed)?;
    check_bump(&image, bump)?;
    check_whole(image.has_checksum())?;
    check(&image)?;
    let staging = Staging::begin(&places)?;
    let store = make_page_file(disk.as_mut(), &image, page_file(&staging, &owner))?;
    begin_anew(disk.as_mut(), store, bump)?;
    begin_log(disk.as_mut(), &staging, &config, owner)?;
    staging.finish(&places)?;
    say("restored snapshot");
    Ok(ExitCode::SUCCESS)
}

/// By how much the revision rises, if it does.
pub(super) fn bump(arguments: &Arguments) -> Result<Option<i64>, Failure> {
    let by = arguments.unsigned("bump-revision");
    if (by > 0) != arguments.boolean("mark-compacted") {
        return Err(Failure::new(BAD_ARGUMENTS, "--mark-compacted required if --revision-bump > 0"));
    }
    let by = i64::try_from(by).map_err(|_| {
        Failure::new(BAD_ARGUMENTS, format!("--bump-revision {by} is more than revisions can be"))
    })?;
    Ok((by > 0).then_some(by))
}

/// That the revisions after the bump leave room for many more.
fn check_bump(image: &Image, bump: Option<i64>) -> Result<(), Failure> {
    let (before, by) = (image.head().standing.revision, bump.unwrap_or(0));
    if bump.is_none() || before.checked_add(by).is_some_and(|revision| revision <= REVISION_MAX) {
        return Ok(());
    }
    let text = format!(
        "--bump-revision {by}: the snapshot's revision is {before}, and a bump may lead to {REVISION_MAX} at most"
    );
    Err(Failure::new(BAD_ARGUMENTS, text))
}

/// What a member started with these flags would make of them.
pub(super) fn config_of(arguments: &Arguments) -> Result<Config, Failure> {
    let names = ["name", "initial-cluster", "initial-cluster-token", "initial-advertise-peer-urls"];
    let mut flags: Vec<String> =
        names.iter().map(|name| format!("--{name}={}", arguments.text(name))).collect();
    for name in ["data-dir", "wal-dir"] {
        let given = arguments.text(name);
        flags.extend((!given.is_empty()).then(|| format!("--{name}={given}")));
    }
    // https URLs need no certificate here: nothing is listened to, so none is made
    flags.push("--peer-auto-tls".to_owned());
    match config::load(flags, Vec::new()) {
        Ok(Start::Run(config)) => Ok(*config),
        Ok(Start::Print(_)) => Err(Failure::new(FAILED, "nothing to restore")),
        Err(failure) => Err(Failure::new(FAILED, failure.text)),
    }
}

/// The page file to be made.
fn page_file(staging: &Staging, owner: &First) -> StoreOptions {
    StoreOptions::new(staging.data_dir.join(PAGE_FILE_NAME), owner.mark())
}

/// Writes the page file, and makes sure that it still has every version that the image has.
fn make_page_file(disk: &mut dyn Disk, image: &Image, pages: StoreOptions) -> Result<Store, Failure> {
    let progress = Progress::begin("restoring");
    let mut tell = |done, total| progress.set(done, total);
    image.write_page_file(&pages.path, pages.owner, &mut tell).map_err(failed)?;
    drop(progress);
    let (store, _) = Store::open(disk, pages, 0).map_err(failed)?;
    let wanted = hash(image, image.root()).map_err(failed)?;
    compare(&store, wanted.hash, wanted.current_revision)?;
    Ok(store)
}

/// Whether a store has what it was made of.
fn compare(store: &Store, hash_wanted: u32, revision: i64) -> Result<(), Failure> {
    let pinned = store.reader().pin_published();
    let restored = hash(&pinned, pinned.root()).map_err(failed)?;
    if (restored.hash, restored.current_revision) == (hash_wanted, revision) {
        return Ok(());
    }
    let text = format!(
        "the restored store has hash {:x} at revision {}, the snapshot {hash_wanted:x} at {revision}: restore it again, onto another disk",
        restored.hash, restored.current_revision
    );
    Err(Failure::new(FAILED, text))
}

/// Lets the state begin anew.
fn begin_anew(disk: &mut dyn Disk, mut store: Store, bump: Option<i64>) -> Result<(), Failure> {
    let before = store.reader().position().revision;
    let begun = store.begin_anew(bump).map_err(|fault| failed(*fault))?;
    begun.map_err(|refusal| Failure::new(FAILED, format!("--bump-revision: {refusal}")))?;
    if let Some(by) = bump {
        let revision = before + by;
        tracing::info!(
            "latest-revision" = before,
            "bump-amount" = by,
            "new-latest-revision" = revision,
            "bumping latest revision"
        );
        tracing::info!(revision, "marking revision compacted");
    }
    make_durable(disk, &mut store, &mut clock()).map_err(failed)
}

/// Begins the log: its first entry names the new cluster.
fn begin_log(disk: &mut dyn Disk, staging: &Staging, config: &Config, owner: First) -> Result<(), Failure> {
    let options =
        recovery_options(config, &staging.data_dir, &staging.wal_dir, (owner.cluster_id, owner.member_id));
    let options = RecoveryOptions { bootstrap: owner.members, ..options };
    let recovered = recovery::recover(disk, &options, &mut clock());
    let Recovered { mut wal, store, .. } =
        recovered.map_err(|error| Failure::new(FAILED, error.to_string()))?;
    // a log that names the page file's root is refused without it
    let durable = store.durable();
    wal.set_checkpoint(durable.tx, durable.applied);
    let sequence = wal.append(NewBatch { hard_state: FIRST_HARD_STATE, entries: Vec::new() });
    let mut clock = clock();
    let mut completions = Vec::new();
    while wal.durable() < sequence {
        wal.step(disk, clock()).map_err(failed)?;
        if let Some(full) = wal.no_room() {
            return Err(failed(full));
        }
        disk.wait(Some(10_000));
        disk.poll(&mut completions);
        for completion in completions.drain(..) {
            // nothing but the log has anything under way
            let _ = wal.complete(completion, clock());
        }
    }
    Ok(())
}
