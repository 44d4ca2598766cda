//! The data directory of an etcd member, opened for reading alone.
//!
//! ```text
//! member/snap/db               the database, which names the last entry applied to it
//! member/snap/INDEX.snap.db    the leader's database, where etcd ended before that got its name
//! member/snap/TERM-INDEX.snap  the members at a snapshot
//! member/wal/                  the log, unless --wal-dir names another place
//! ```

use super::Database;
use super::members::{Members, snap_name};
use super::wal::{self, Entry, Log, Owner};
use crate::files::failed;
use coffer_engine::command::Member;
use coffer_engine::error::Fault;
use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::Errno;
use std::fs::{File, TryLockError};
use std::path::Path;

/// What etcd has in a data directory.
pub(crate) const MEMBER_NAME: &str = "member";

/// Whether `member` is etcd's directory.
pub(crate) fn is_one(member: &Path) -> bool {
    member.join("wal").exists() || member.join("snap").exists()
}

/// All that a member has. etcd does not start as long as this is held.
pub(crate) struct Directory {
    pub(crate) database: Database,
    pub(crate) owner: Owner,
    /// The entries behind the database, committed or not.
    pub(crate) entries: Vec<Entry>,
    /// Term and index of the last entry.
    pub(crate) last: (u64, u64),
    /// The last entry that is known to be committed.
    pub(crate) commit: u64,
    /// After all entries.
    pub(crate) members: Vec<Member>,
    _lock: File,
}

impl Directory {
    /// Opens the database and reads the log.
    ///
    /// # Errors
    /// etcd runs, or something is damaged or missing.
    pub(crate) fn open(member: &Path, wal_dir: Option<&Path>) -> Result<Directory, Fault> {
        let (snap, wal_dir) =
            (member.join("snap"), wal_dir.map_or_else(|| member.join("wal"), Path::to_owned));
        let unusable = |reason: &str| Fault::Unusable { path: wal_dir.clone(), reason: reason.to_owned() };
        let files = if wal_dir.exists() { wal::files(&wal_dir)? } else { Vec::new() };
        let newest = files.last().ok_or_else(|| {
            unusable("etcd's log is not here: name its place, or take the database without it (coffer import DIR/member/snap/db --data-dir NEW)")
        })?;
        let lock = lock(&snap.join("db"), newest)?;
        let mut database = Database::open(&snap.join("db"))?;
        let (mut log, (_, applied)) = (Log::default(), database.applied()?);
        for path in &files {
            log.read(
                path,
                &std::fs::read(path).map_err(failed("read", path))?.into(),
                path == newest,
                applied,
            )?;
        }
        if let Some((file, offset)) = &log.torn {
            tracing::warn!(file = %file.display(), offset, "etcd's log ends in an unfinished write, which is left out");
        }
        let snapshot = log.snapshot();
        let received = snap.join(format!("{:016x}.snap.db", snapshot.index));
        if snapshot.index > applied && received.exists() {
            database = Database::open(&received)?;
        }
        let (term, applied) = database.applied()?;
        // what a leader's database has taken the place of
        let is_replaced = |entry: &Entry| entry.index >= snapshot.index && entry.term < snapshot.term;
        log.entries.retain(|entry| {
            !is_replaced(entry) && (entry.index <= applied.max(log.state.commit) || entry.term >= term)
        });
        let members = members(&database, &log, &snap)?;
        let mut entries = log.entries;
        entries.retain(|entry| entry.index > applied);
        let whole =
            entries.iter().zip(applied + 1..).take_while(|(entry, index)| entry.index == *index).count();
        let index = applied + whole as u64;
        if whole < entries.len() || index < log.state.commit {
            return Err(unusable(&format!(
                "entry {} is neither in etcd's log nor in its database",
                index + 1
            )));
        }
        let owner = log.owner.filter(|owner| members.iter().any(|member| member.id == owner.member));
        let owner = owner
            .ok_or_else(|| unusable("it is the log of a member that was removed, or had not joined yet"))?;
        let last = (log.last.0.max(term).max(snapshot.term).max(1), index);
        Ok(Directory {
            database,
            owner,
            entries,
            last,
            commit: log.state.commit.max(applied),
            members,
            _lock: lock,
        })
    }
}

/// etcd locks its database, but for a moment of a defragmentation, and the newest file of its log.
fn lock(database: &Path, log: &Path) -> Result<File, Fault> {
    let file = File::open(database).map_err(failed("open", database))?;
    let log = File::open(log).map_err(failed("open", log))?;
    match (file.try_lock_shared(), fcntl_lock(&log, FlockOperation::NonBlockingLockShared)) {
        (Err(TryLockError::WouldBlock), _) | (_, Err(Errno::AGAIN | Errno::ACCESS)) => {
            let reason = "it is locked, in use by a running etcd: stop that first".to_owned();
            Err(Fault::Unusable { path: database.to_owned(), reason })
        }
        (Err(TryLockError::Error(error)), _) => Err(failed("lock", database)(error)),
        (Ok(()), _) => Ok(file),
    }
}

fn members(database: &Database, log: &Log, snap: &Path) -> Result<Vec<Member>, Fault> {
    let (stored, (_, applied), snapshot) = (database.members()?, database.applied()?, log.snapshot());
    let path = snap.join(snap_name(&snapshot));
    let (mut members, at) = if database.names_its_version()? || (snapshot.index > 0 && !path.exists()) {
        (stored.clone(), applied)
    } else if snapshot.index == 0 {
        (Members::default(), 0)
    } else {
        let members = Members::of_snap(&std::fs::read(&path).map_err(failed("read", &path))?);
        let (expected, found) = ("etcd's members, with their checksum".to_owned(), "other bytes".to_owned());
        (members.ok_or(Fault::Corrupt { path, offset: 0, expected, found })?, snapshot.index)
    };
    for entry in log.entries.iter().filter(|entry| entry.is_of_members && entry.index > at) {
        let may_learn =
            |id| entry.index > applied || stored.there.contains_key(&id) || stored.removed.contains(&id);
        members.change(&entry.data, &may_learn).ok_or_else(|| Fault::Unusable {
            path: snap.with_file_name(""),
            reason: format!("entry {} of etcd's log is no change of members that coffer knows", entry.index),
        })?;
    }
    let named = |member: Member| match stored.there.get(&member.id) {
        Some(told) => Member { name: told.name.clone(), client_urls: told.client_urls.clone(), ..member },
        None => member,
    };
    Ok(members.there.into_values().map(named).collect())
}
