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
use std::fs::File;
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

/// The files of a member that does not run, and cannot while this lives.
pub(super) struct Found {
    pub(super) pages: StoreOptions,
    pub(super) wal: WalOptions,
    _lock: Option<File>,
}

impl Found {
    pub(super) fn at(from: &Path, log: Option<&Path>) -> Result<Found, Failure> {
        let _lock = check::lock(from).map_err(|failure| Failure { code: FAILED, ..failure })?;
        let pages = from.join(PAGE_FILE_NAME);
        let log = log.map_or_else(|| from.join(WAL_DIR_NAME), Path::to_owned);
        let mark = owner_of(&log).map_err(failed)?.or_else(|| stored_owner(&pages).ok().flatten());
        let mark = mark.ok_or_else(|| {
            Failure::new(FAILED, format!("{} has neither a page file nor a log of coffer", from.display()))
        })?;
        Ok(Found { pages: StoreOptions::new(pages, mark), wal: WalOptions::new(log, mark, 0), _lock })
    }

    /// Why they may not be all that was acknowledged, though they are whole.
    pub(super) fn doubt(&self) -> Option<Error> {
        let log = &self.wal.dir;
        if !is_begun(log) {
            return Some(Error::Unusable(format!(
                "there is no log in {}; --from-wal-dir names its place",
                log.display()
            )));
        }
        let has_strayed = self.pages.path.with_file_name(STRAYED_NAME).exists();
        has_strayed.then(|| Error::Unusable("this member's data are not those of most members".to_owned()))
    }
}

/// Runs it.
pub(super) fn run(arguments: &Arguments) -> Outcome {
    let from =
        Path::new(one_word(arguments, "export requires exactly one argument, coffer's data directory")?);
    let to = arguments
        .path("data-dir")
        .ok_or_else(|| Failure::new(BAD_ARGUMENTS, "--data-dir must name the directory to be made"))?;
    let places = Places::of(to, arguments.path("wal-dir"))?;
    let found = Found::at(from, arguments.path("from-wal-dir"))?;
    super::log_to_stderr()?;
    let (mut disk, removed) = (open_disk()?, alone::removed(&found.pages.path).map_err(failed)?);
    let mut stopped = Stopped::read(disk.as_mut(), &found.pages, &found.wal).map_err(Failure::of)?;
    stopped.damage = found.doubt().or(stopped.damage);
    let staging = Staging::begin(&places)?;
    let member = staging.data_dir.join(MEMBER_NAME);
    let wal_dir = arguments.path("wal-dir").map_or_else(|| member.join("wal"), |_| staging.wal_dir.clone());
    let ids = u128::from_be_bytes(found.pages.owner);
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
