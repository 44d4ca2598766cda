//! The data directory: made, checked, locked.
//!
//! ```text
//! <data-dir>/        0700
//!   lock             held as long as a process uses the directory
//!   pages            the page file
//!   image            at times: another member's state, which the next start takes in place of the page file
//!   wal/             0700, the log's segments (or wherever --wal-dir says; then with a lock of its own)
//! ```
//!
//! Rules kept here: one process at a time, told by the system's lock and so never stale after a crash; none while etcd
//! could start there, too (`moving`).

use super::advice::io_step;
use crate::config::Config;
use crate::etcd::directory as etcd;
use coffer_engine::store::StoreOptions;
use coffer_engine::wal::WalOptions;
use coffer_raftlog::recovery::{RecoveryOptions, owner};
use std::fmt;
use std::fs::{DirBuilder, File, OpenOptions, TryLockError};
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

/// Name of the page file in a data directory.
pub const PAGE_FILE_NAME: &str = "pages";
/// Name of the log's directory in a data directory.
pub const WAL_DIR_NAME: &str = "wal";
/// Name of the file that is locked.
pub(crate) const LOCK_NAME: &str = "lock";
/// Name of another member's image that is to take the page file's place.
pub(crate) const IMAGE_NAME: &str = "image";

/// Why a directory cannot be used.
#[derive(Debug)]
pub enum Refusal {
    /// It holds etcd's data.
    Etcd(PathBuf),
    /// Another process uses it.
    InUse(PathBuf),
    /// The system refused something.
    Io {
        /// What was tried.
        operation: &'static str,
        /// On what.
        path: PathBuf,
        /// What it said.
        source: io::Error,
    },
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::Etcd(path) => write!(
                f,
                "{} holds the data of an etcd member, which have to be imported first",
                path.display()
            ),
            Refusal::InUse(path) => {
                write!(
                    f,
                    "data directory {} is in use by another process: stop that one first, or name another place with \
                     --data-dir",
                    path.display()
                )
            }
            Refusal::Io { operation, path, source } => {
                write!(f, "cannot {operation} {}: {source}", path.display())?;
                io_step(source).map_or(Ok(()), |step| write!(f, "; {step}"))
            }
        }
    }
}

impl std::error::Error for Refusal {}

/// A directory that is this process's own.
#[derive(Debug)]
pub struct DataDirectory {
    path: PathBuf,
    wal: PathBuf,
    fresh: bool,
    /// The locks live as long as the files are open: of the directory, and of a log that lies elsewhere.
    _locks: Vec<File>,
}

impl DataDirectory {
    /// Makes what is missing, refuses what is not coffer's, locks the rest.
    ///
    /// # Errors
    /// See [`Refusal`].
    pub fn open(config: &Config) -> Result<DataDirectory, Refusal> {
        let path = config.data_dir.clone();
        if holds_etcd(&path) {
            return Err(Refusal::Etcd(path));
        }
        let wal = wal_of(config);
        make(&path)?;
        let mut locks = vec![lock(&path)?];
        make(&wal)?;
        // Two data directories may name one log, and two members that write it lose what either acknowledged.
        if config.wal_dir.is_some() && !is_same(&path, &wal) {
            locks.push(lock(&wal)?);
        }
        let fresh = !coffer_engine::wal::is_begun(&wal);
        Ok(DataDirectory { path, wal, fresh, _locks: locks })
    }

    /// Whether there is no log yet, so that the flags say who the member is.
    pub fn is_missing(config: &Config) -> bool {
        !holds_etcd(&config.data_dir) && !coffer_engine::wal::is_begun(&wal_of(config))
    }

    /// The directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether no member has ever run on it.
    pub fn is_fresh(&self) -> bool {
        self.fresh
    }

    /// The page file.
    pub fn page_file(&self) -> PathBuf {
        self.path.join(PAGE_FILE_NAME)
    }

    /// Where another member's image is put.
    pub fn image(&self) -> PathBuf {
        self.path.join(IMAGE_NAME)
    }

    /// Where the log's segments lie.
    pub fn wal_path(&self) -> &Path {
        &self.wal
    }
}

/// How the files of a member are opened while it does not run.
pub(crate) fn recovery_options(
    config: &Config,
    data_dir: &Path,
    wal_dir: &Path,
    (cluster_id, member_id): (u64, u64),
) -> RecoveryOptions {
    let mark = owner(cluster_id, member_id);
    let wal = WalOptions {
        segment_bytes_min: config.wal_segment_bytes_min,
        segment_bytes_max: config.wal_segment_bytes_max,
        ..WalOptions::new(wal_dir.to_owned(), mark, RandomState::new().hash_one(member_id))
    };
    let pages = StoreOptions::new(data_dir.join(PAGE_FILE_NAME), mark);
    RecoveryOptions { wal, pages, cluster_id, member_id, bootstrap: Vec::new(), keep_bytes: 0 }
}

/// Where the log lies.
pub(crate) fn wal_of(config: &Config) -> PathBuf {
    config.wal_dir.clone().unwrap_or_else(|| config.data_dir.join(WAL_DIR_NAME))
}

/// Whether both are names of one directory.
pub fn is_same(left: &Path, right: &Path) -> bool {
    let found = |path: &Path| std::fs::canonicalize(path).ok();
    found(left).is_some_and(|left| Some(left) == found(right))
}

fn holds_etcd(path: &Path) -> bool {
    etcd::is_one(&path.join(etcd::MEMBER_NAME))
}

/// Makes a directory, and those above it, for this user alone. One that is there keeps its mode, as with etcd.
pub(crate) fn make(path: &Path) -> Result<(), Refusal> {
    let io = |operation| {
        let path = path.to_owned();
        move |source| Refusal::Io { operation, path, source }
    };
    // A directory that is not in its parent after a power cut would take the log with it: sync all that get a new name.
    let absolute = std::path::absolute(path).map_err(io("find"))?;
    let there = absolute.ancestors().position(Path::is_dir).unwrap_or(0);
    DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(io("create directory"))?;
    for parent in absolute.ancestors().skip(1).take(there.max(1)) {
        File::open(parent).and_then(|parent| parent.sync_all()).map_err(io("sync the parent of"))?;
    }
    Ok(())
}

fn lock(directory: &Path) -> Result<File, Refusal> {
    let path = directory.join(LOCK_NAME);
    let file = OpenOptions::new().create(true).append(true).mode(0o600).open(&path);
    let file = file.map_err(|source| Refusal::Io { operation: "open", path: path.clone(), source })?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(Refusal::InUse(directory.to_owned())),
        Err(TryLockError::Error(source)) => Err(Refusal::Io { operation: "lock", path, source }),
    }
}
