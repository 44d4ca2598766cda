//! Makes a page file of an etcd database and the entries behind it.
//!
//! ```text
//! leases > oldest versions, by key > history, by revision > compared > users, alarms, the database's place in the log > entries
//! ```
//! Each durable root says how far it has come. So with the same page file and the same source it goes on where it was ended.

use super::Moved;
use crate::etcd::sorting::Sorting;
use crate::etcd::wal::Entry;
use crate::etcd::{Database, requests};
use crate::files;
use crate::member::directory::make;
use crate::progress::Progress;
use coffer_engine::Micros;
use coffer_engine::disk::Disk;
use coffer_engine::error::Fault;
use coffer_engine::logged_store::opening::keep_writing;
use coffer_engine::mvcc::foreign::{Taken, is_oldest};
use coffer_engine::mvcc::{Mvcc, Revision};
use coffer_engine::pager::{Paged, Pager};
use coffer_engine::store::{Store, StoreOptions};
use coffer_engine::types::Version;
use coffer_raftlog::offline::{clock, make_durable};
use std::path::Path;
use std::time::{Duration, Instant};

/// Pages that may wait in memory to be written.
pub(crate) const DIRTY_BYTES_MAX: u64 = 128 << 20;
/// Versions, and bytes of them, that are taken in before pages are written.
const BATCH_VERSIONS: usize = 1_000;
const BATCH_BYTES: u64 = 4 << 20;
/// Memory for sorting keys.
const SORTING_BYTES: usize = 128 << 20;
/// As the number of oldest versions that were taken in.
const ALL: u64 = u64::MAX;
/// Between two lines of the log that say how far it is.
const TELL_EVERY: Duration = Duration::from_secs(10);

/// Takes in everything, makes sure that it is there, and makes it durable.
pub(crate) fn take(
    disk: &mut dyn Disk,
    database: &Database,
    entries: &[Entry],
    pages: StoreOptions,
) -> Moved<Store> {
    let sorting = pages.path.with_file_name("sorting");
    let (store, opened) = Store::open(disk, StoreOptions { dirty_bytes: DIRTY_BYTES_MAX, ..pages }, 0)?;
    let mut taking = Taking { disk, store, database, clock: &mut clock() };
    if opened.tx == 0 {
        taking.begin()?;
    }
    taking.store.set_replaying(true);
    if let Some(mut taken) = taking.store.fill(|mvcc| mvcc.taken())? {
        if taken.oldest > 0 || sorting.exists() {
            tracing::info!("the import goes on where it was ended");
        }
        if taken.oldest != ALL {
            taking.oldest(&mut taken, &sorting)?;
        }
        files::remove(&sorting)?;
        taking.history(&mut taken)?;
        taking.end(&taken)?;
    }
    taking.entries(entries)?;
    Ok(taking.store)
}

/// Lets a store that is being filled write pages, and waits while too many are in memory.
pub(crate) fn write_some(
    store: &mut Store,
    disk: &mut dyn Disk,
    clock: &mut dyn FnMut() -> Micros,
) -> Moved<()> {
    keep_writing(store, disk, DIRTY_BYTES_MAX, 0, clock)?;
    store.no_room().map_or(Ok(()), |full| Err(full.into()))
}

fn weight(version: &Version) -> u64 {
    (version.kv.key.len() + version.kv.value.len()) as u64
}

struct Taking<'a> {
    disk: &'a mut dyn Disk,
    store: Store,
    database: &'a Database,
    clock: &'a mut dyn FnMut() -> Micros,
}

impl Taking<'_> {
    fn begin(&mut self) -> Moved<()> {
        let database = self.database;
        self.store.fill(|mvcc| {
            mvcc.begin_taking(database.compacted()?).map_err(|odd| database.damaged(&odd))?;
            for lease in database.leases()? {
                mvcc.take_lease(lease.id, lease.ttl)?.map_err(|odd| database.damaged(&odd))?;
            }
            Ok(mvcc.note_taken(&Taken::default())?)
        })
    }

    fn oldest(&mut self, taken: &mut Taken, dir: &Path) -> Moved<()> {
        make(dir)?;
        let mut sorting = Sorting::open(dir, SORTING_BYTES)?;
        let (database, compacted) = (self.database, self.database.compacted()?);
        let progress = Progress::begin("reading etcd's database");
        let (mut versions, mut read) = (database.versions_behind(sorting.last)?, 0);
        while let Some(version) = versions.next()? {
            read += weight(&version);
            progress.set(read, database.bytes());
            if is_oldest(&version, compacted) {
                sorting.add(&version)?;
            }
        }
        drop(progress);
        let mut sorted = sorting.end()?;
        (0..taken.oldest).try_for_each(|_| sorted.next().map(drop))?;
        self.pass("importing keys", taken, &mut || sorted.next(), Mvcc::take_oldest)?;
        taken.oldest = ALL;
        self.store.fill(|mvcc| mvcc.note_taken(taken))?;
        Ok(make_durable(self.disk, &mut self.store, self.clock)?)
    }

    fn history(&mut self, taken: &mut Taken) -> Moved<()> {
        let compacted = Revision { main: self.database.compacted()?, sub: i64::MAX };
        let mut versions = self.database.versions_behind(taken.last.max(compacted))?;
        self.pass("importing history", taken, &mut || versions.next(), Mvcc::take_version)?;
        Ok(make_durable(self.disk, &mut self.store, self.clock)?)
    }

    fn pass(
        &mut self,
        what: &'static str,
        taken: &mut Taken,
        next: &mut dyn FnMut() -> Result<Option<Version>, Fault>,
        take: impl Fn(&mut Mvcc<Pager>, &Version, &mut Taken) -> Paged<Result<(), String>>,
    ) -> Moved<()> {
        let (database, progress) = (self.database, Progress::begin(what));
        let (mut read, mut told, mut is_more) = (0, Instant::now(), true);
        while is_more {
            let begun = read;
            self.store.fill(|mvcc| -> Moved<()> {
                for _ in 0..BATCH_VERSIONS {
                    let Some(version) = next()? else {
                        is_more = false;
                        break;
                    };
                    take(mvcc, &version, taken)?.map_err(|odd| database.damaged(&odd))?;
                    read += weight(&version);
                    if read - begun > BATCH_BYTES {
                        break;
                    }
                }
                Ok(mvcc.note_taken(taken)?)
            })?;
            self.write()?;
            progress.set(read, database.bytes());
            if progress.is_hidden() && told.elapsed() >= TELL_EVERY {
                told = Instant::now();
                tracing::info!(bytes = read, "of-at-most" = database.bytes(), "{what}");
            }
        }
        Ok(())
    }

    fn end(&mut self, taken: &Taken) -> Moved<()> {
        let (database, reader) = (self.database, self.store.reader());
        let working = Progress::begin_endless("comparing");
        let (found, revision) = (reader.hash_kv(0)?, database.revision()?);
        drop(working);
        if (found.hash, found.current_revision) != (taken.hash, revision) {
            let (hash, at, wanted) = (found.hash, found.current_revision, taken.hash);
            return Err(format!("what was written has hash {hash:x} at revision {at}, etcd's database {wanted:x} at {revision}: try again, on another disk").into());
        }
        let (keys, hash) = (reader.sizes().keys, format!("{:x}", found.hash));
        tracing::info!(
            keys,
            versions = taken.versions,
            revision,
            hash,
            "compared with etcd's database: all revisions are the same"
        );
        let made = self.store.fill(|mvcc| -> Moved<_> {
            let (term, applied) = database.applied()?;
            mvcc.take_place(applied, term);
            database.alarms()?.into_iter().try_for_each(|alarm| mvcc.take_alarm(alarm))?;
            Ok(mvcc.end_taking(database.auth()?)?)
        })?;
        if !made.is_empty() {
            let leases: Vec<String> = made.iter().map(|id| format!("{id:x}")).collect();
            tracing::warn!(
                ?leases,
                "keys name leases that are gone: they do not end in etcd, and do not here; revoke these leases to delete the keys"
            );
        }
        Ok(())
    }

    fn entries(&mut self, entries: &[Entry]) -> Moved<()> {
        let (applied, exact) = (self.store.applied(), self.database.applied()?.0 > 0);
        self.store.set_replaying(true);
        for entry in entries.iter().filter(|entry| entry.index > applied) {
            if !self.store.fill(|mvcc| requests::apply(mvcc, entry, exact))? {
                let text = "is no request that coffer knows: start etcd once more, and stop it in order";
                return Err(format!("entry {} of etcd's log {text}", entry.index).into());
            }
            if entry.index.is_multiple_of(100) {
                self.write()?;
            }
        }
        Ok(make_durable(self.disk, &mut self.store, self.clock)?)
    }

    fn write(&mut self) -> Moved<()> {
        write_some(&mut self.store, self.disk, self.clock)
    }
}
