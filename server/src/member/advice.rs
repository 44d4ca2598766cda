//! What an operator does next: stands behind every reason for which a member does not start, or ends.

use crate::config::Config;
use coffer_engine::error::Fault;
use coffer_raftlog::error::Error;
use std::io;
use std::path::PathBuf;

/// Where a member's files lie, as its flags say.
#[derive(Clone, Debug)]
pub struct Place {
    data_dir: PathBuf,
    wal_dir: Option<PathBuf>,
}

impl Place {
    /// Of a configuration.
    pub fn of(config: &Config) -> Place {
        Place { data_dir: config.data_dir.clone(), wal_dir: config.wal_dir.clone() }
    }

    /// An error with what to do about it.
    pub fn advise(&self, error: &Error) -> String {
        match self.next_step(error) {
            Some(step) => format!("{error}; {step}"),
            None => error.to_string(),
        }
    }

    /// What to do about damage that a member met and goes on with.
    pub(crate) fn next_step_while_it_runs(&self, has_others: bool) -> String {
        if has_others {
            return "all other requests go on; when all other members answer, this one starts again and takes the state of one of \
                    them"
                .to_owned();
        }
        format!(
            "all other requests go on: stop the member, run '{}', then restore a backup (coffer snapshot restore), or one \
             of what is left (coffer snapshot salvage)",
            self.check()
        )
    }

    /// The command that looks through the files.
    fn check(&self) -> String {
        let data_dir = self.data_dir.display();
        match &self.wal_dir {
            None => format!("coffer check {data_dir}"),
            Some(wal_dir) => format!("coffer check {data_dir} --wal-dir={}", wal_dir.display()),
        }
    }

    fn next_step(&self, error: &Error) -> Option<String> {
        let restore = "restore a backup (coffer snapshot restore)";
        Some(match error {
            Error::Fault(Fault::Corrupt { found, .. })
                if found.starts_with("no such file") || found.starts_with("an older one") =>
            {
                format!("put the right one back, or {restore}")
            }
            Error::Fault(Fault::Corrupt { .. }) | Error::EntriesMissing { .. } | Error::Damaged(_) => {
                format!("'{}' tells all that is damaged; then {restore}, or one of what is left (coffer snapshot salvage)", self.check())
            }
            Error::Fault(Fault::Io { source, .. }) => io_step(source)?.to_owned(),
            Error::Strayed { .. } => {
                "compare the members (etcdctl endpoint hashkv --cluster), and replace this one (coffer member replace)".to_owned()
            }
            Error::WrongOwner(_) => {
                "--data-dir and --wal-dir must name the directories of this member".to_owned()
            }
            // they say it themselves
            Error::Fault(Fault::Unusable { .. } | Fault::Stopped) | Error::Unusable(_) | Error::Removed => {
                return None;
            }
        })
    }
}

/// What to do about an error of the system, if that can be said.
pub(super) fn io_step(error: &io::Error) -> Option<&'static str> {
    Some(match error.kind() {
        io::ErrorKind::PermissionDenied => "let the user that coffer runs as read and write there",
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => "make room there, then start it again",
        io::ErrorKind::ReadOnlyFilesystem => "mount it for writing, or name another place with --data-dir",
        io::ErrorKind::NotADirectory | io::ErrorKind::AlreadyExists | io::ErrorKind::IsADirectory => {
            "something else stands there: move it away, or name another place with --data-dir"
        }
        io::ErrorKind::NotFound => "put it back, or name the right place with --data-dir and --wal-dir",
        _ if error.raw_os_error() == Some(TOO_MANY_FILES) => "let the process open more files (ulimit -n)",
        _ if error.raw_os_error() == Some(IO_ERROR) => {
            "the disk fails: look at the system's log (dmesg) before it is started again"
        }
        _ => return None,
    })
}

/// What to do about an address that could not be bound, behind what the system said.
pub(crate) fn listen_step(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AddrInUse => "; another process listens there: stop it, or name another port",
        io::ErrorKind::AddrNotAvailable => "; this machine has no such address: name one of its own",
        io::ErrorKind::PermissionDenied => "; this user may not listen there: name a port above 1023",
        _ => "",
    }
}

/// EMFILE.
const TOO_MANY_FILES: i32 = 24;
/// EIO.
const IO_ERROR: i32 = 5;
