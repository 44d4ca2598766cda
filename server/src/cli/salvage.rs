//! `coffer snapshot salvage`: a backup of all that can still be read in damaged data directories.

use super::args::{Arguments, Command};
use super::export::Found;
use super::import::FROM_WAL_DIR;
use super::part_file::PartFile;
use super::status::open_disk;
use super::{BAD_ARGUMENTS, Failure, Outcome};
use crate::moving::Moved;
use crate::progress::Progress;
use crate::repair::pieces;
use crate::repair::piecing::{Lost, Pieced, Scratch, image_of, piece_together};
use aws_lc_rs::digest::{Context, SHA256};
use coffer_engine::mvcc::pieces::Wanted;
use coffer_engine::store::{StoreOptions, StoreReader};
use coffer_raftlog::offline::{Stopped, clock, make_durable};
use std::path::Path;
use std::process::ExitCode;

/// Exit code of a backup that was written, and lacks something.
const LACKS: u8 = 3;

pub(super) static COMMAND: Command = Command {
    usage: "coffer snapshot salvage <filename> <data-dir> [<data-dir of another member> ...] [flags]",
    about: "Stores what can still be read in damaged data directories, and names the rest (exit code 3)",
    flags: &[&FROM_WAL_DIR],
    also: &[],
    variables: None,
};

/// Runs it.
pub(super) fn run(arguments: &Arguments) -> Outcome {
    let [file, first, others @ ..] = &arguments.words[..] else {
        return Err(Failure::new(BAD_ARGUMENTS, format!("it is called so: {}", COMMAND.usage)));
    };
    if Path::new(file).exists() {
        return Err(Failure::of(format!("{file} exists: the first argument names the backup to be made")));
    }
    super::log_to_stderr()?;
    let mut found = vec![Found::at(Path::new(first), arguments.path("from-wal-dir"))?];
    for other in others {
        found.push(Found::at(Path::new(other), None)?);
    }
    if found.iter().any(|other| other.pages.owner[..8] != found[0].pages.owner[..8]) {
        return Err(Failure::of("these directories are of different clusters"));
    }
    let (mut disk, mut left) = (open_disk()?, Vec::new());
    for member in &found {
        let read = Stopped::read_up_to_damage(disk.as_mut(), &member.pages, &member.wal);
        left.push(
            read.map_err(|error| Failure::of(format!("{error}; nothing can be had of this directory")))?
                .store,
        );
    }
    let left: Vec<StoreReader> = left.iter().map(|store| store.reader()).collect();
    let lacks = salvage(Path::new(file), &found[0], &left).map_err(Failure::of)?;
    Ok(ExitCode::from(if lacks { LACKS } else { 0 }))
}

/// Makes the state of the first, and applies the rest of its log. Whether something is missing.
fn salvage(file: &Path, first: &Found, left: &[StoreReader]) -> Moved<bool> {
    let mut out = PartFile::create(file)?;
    let (scratch, working) =
        (Scratch(file.with_added_extension("pages.part")), Progress::begin_endless("salvaging"));
    let pages = StoreOptions::new(scratch.0.clone(), first.pages.owner);
    let others = |wanted: &Wanted| {
        left[1..].iter().map(|other| pieces::of(other, wanted)).find(|piece| piece.helps(wanted))
    };
    let mut lines = Vec::new();
    let Pieced { store, lost, endless } = match piece_together(&left[0], &others, true, pages.clone()) {
        Err(error) if error.is::<Lost>() => {
            lines.push("Lost: old revisions. The newest version of each key is kept.".to_owned());
            piece_together(&left[0], &others, false, pages.clone())?
        }
        pieced => pieced?,
    };
    let missing = left[0].sizes().keys.saturating_sub(store.reader().sizes().keys);
    lines.extend(lost.iter().map(|gap| format!("Damaged: {gap}")));
    lines.extend(endless.iter().map(|id| format!("Lost: lease {id:x}. Its keys stay until it is revoked.")));
    lines.extend((missing > 0).then(|| format!("Lost: {missing} keys there.")));
    drop(store);

    let mut disk = open_disk().map_err(|failure| failure.text)?;
    let mut made = Stopped::read_behind_copy(disk.as_mut(), &pages, &first.wal)?;
    while made.try_next()?.is_some() {}
    let revision = made.store.reader().position().revision;
    lines.extend(
        first
            .doubt()
            .or(made.damage)
            .map(|damage| format!("Writes after revision {revision} may be lost: {damage}")),
    );
    if left.iter().any(|other| other.position().applied > made.store.applied()) {
        lines.push("Another of these members has later writes: name that one first.".to_owned());
    }
    make_durable(disk.as_mut(), &mut made.store, &mut clock())?;
    let mut sum = Context::new(&SHA256);
    image_of(&made.store, &mut |bytes| {
        sum.update(bytes);
        Ok(out.write(bytes)?)
    })?;
    out.write(sum.finish().as_ref())?;
    out.finish()?;
    drop(working);
    let lacks = !lines.is_empty();
    lines.push(format!(
        "Snapshot saved at {}: revision {revision}, {} keys\n",
        file.display(),
        made.store.reader().sizes().keys
    ));
    super::print(&lines.join("\n"));
    Ok(lacks)
}
