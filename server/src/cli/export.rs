//! `coffer export`: makes a data directory of etcd of one that no member is using.

use super::args::{Arguments, Command};
use super::import::{FORCE_NEW_CLUSTER, FROM_WAL_DIR};
use super::restore::{DATA_DIR, WAL_DIR};
use super::staging::{Places, Staging};
use super::status::{failed, open_disk};
use super::{BAD_ARGUMENTS, FAILED, Failure, Outcome, check, one_word};
use crate::etcd::directory::MEMBER_NAME;
use crate::etcd::wal::Owner;
use crate::member::alone;
use crate::member::directory::{PAGE_FILE_NAME, WAL_DIR_NAME};
use crate::moving::export::export;
use crate::repair::STRAYED_NAME;
use coffer_engine::pager::offline::stored_owner;
use coffer_engine::store::StoreOptions;
use coffer_engine::wal::{WalOptions, is_begun, owner_of};
use coffer_raftlog::error::Error;
use coffer_raftlog::offline::Stopped;
use std::path::Path;
use std::process::ExitCode;

pub(super) static COMMAND: Command = Command {
    usage: "coffer export <data-dir> --data-dir {output dir} [flags]",
    about: "Makes a data directory that etcd starts on, as the same member, of one that no member is using.\n\
            With --force-new-cluster a damaged log is taken as far as it is whole.",
    flags: &[&DATA_DIR, &WAL_DIR, &FROM_WAL_DIR, &FORCE_NEW_CLUSTER],
    also: &[],
    variables: None,
};

/// Runs it.
pub(super) fn run(arguments: &Arguments) -> Outcome {
    let from =
        Path::new(one_word(arguments, "export requires exactly one argument, coffer's data directory")?);
    let to = arguments
        .path("data-dir")
        .ok_or_else(|| Failure::new(BAD_ARGUMENTS, "--data-dir must name the directory to be made"))?;
    let places = Places::of(to, arguments.path("wal-dir"))?;
    let _lock = check::lock(from).map_err(|failure| Failure { code: FAILED, ..failure })?;
    let pages = from.join(PAGE_FILE_NAME);
    let log = arguments.path("from-wal-dir").map_or_else(|| from.join(WAL_DIR_NAME), Path::to_owned);
    let mark = owner_of(&log).map_err(failed)?.or_else(|| stored_owner(&pages).ok().flatten());
    let mark = mark.ok_or_else(|| {
        Failure::new(FAILED, format!("{} has neither a page file nor a log of coffer", from.display()))
    })?;
    super::log_to_stderr()?;
    let (mut disk, removed) = (open_disk()?, alone::removed(&pages).map_err(failed)?);
    let stopped =
        Stopped::read(disk.as_mut(), &StoreOptions::new(pages, mark), &WalOptions::new(log.clone(), mark, 0));
    let mut stopped = stopped.map_err(Failure::of)?;
    if !is_begun(&log) {
        stopped.damage = Some(Error::Unusable(format!(
            "there is no log in {}; --from-wal-dir names its place",
            log.display()
        )));
    } else if from.join(STRAYED_NAME).exists() {
        stopped.damage = Some(Error::Unusable("this member's data are not those of most members".to_owned()));
    }
    let staging = Staging::begin(&places)?;
    let member = staging.data_dir.join(MEMBER_NAME);
    let wal_dir = arguments.path("wal-dir").map_or_else(|| member.join("wal"), |_| staging.wal_dir.clone());
    let ids = u128::from_be_bytes(mark);
    let owner = Owner { cluster: (ids >> 64) as u64, member: ids as u64 };
    let alone = arguments.boolean("force-new-cluster");
    let bytes = export(&mut stopped, (owner, removed), alone, &member, &wal_dir).map_err(Failure::of)?;
    staging.finish(&places)?;
    let reader = stopped.store.reader();
    println!(
        "Exported member {:x} to {}: revision {}, {} keys",
        owner.member,
        to.display(),
        reader.position().revision,
        reader.sizes().keys
    );
    println!("The database has {bytes} bytes: etcd's --quota-backend-bytes must be more.");
    if reader.members().len() > 1 {
        println!("Once etcd has started there, coffer must not run on {} again.", from.display());
    }
    Ok(ExitCode::SUCCESS)
}
