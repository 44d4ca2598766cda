//! Makes a page file of an etcd database.

use super::progress::Progress;
use super::restore::{Clock, compare};
use super::status::failed;
use super::{FAILED, Failure};
use crate::etcd::Database;
use coffer_engine::disk::Disk;
use coffer_engine::logged_store::opening::keep_writing;
use coffer_engine::mvcc::foreign::Taken;
use coffer_engine::store::{Store, StoreOptions};

/// Pages that may wait in memory to be written.
const DIRTY_BYTES_MAX: u64 = 128 << 20;
/// Versions, and bytes of them, that are taken in before pages are written.
const BATCH_VERSIONS: usize = 1_000;
const BATCH_BYTES: usize = 4 << 20;

/// Takes in all versions, leases, users and roles, and makes sure that they are there.
pub(super) fn make(disk: &mut dyn Disk, database: &Database, pages: StoreOptions) -> Result<Store, Failure> {
    let (compacted, leases, auth) = (database.compacted(), database.leases(), database.auth());
    let (compacted, leases, auth) =
        (compacted.map_err(failed)?, leases.map_err(failed)?, auth.map_err(failed)?);
    let pages = StoreOptions { dirty_bytes: DIRTY_BYTES_MAX, ..pages };
    let (mut store, _) = Store::open(disk, pages, 0).map_err(failed)?;
    store.fill(|mvcc| -> Result<(), Failure> {
        whole(Ok(mvcc.begin_taking(compacted)))?;
        leases.iter().try_for_each(|lease| whole(mvcc.take_lease(lease.id, lease.ttl)))
    })?;
    let progress = Progress::begin("taking in etcd's keys");
    let (mut versions, mut taken, mut read) = (database.versions().map_err(failed)?, Taken::default(), 0);
    let mut clock = Clock::default().tell();
    let mut is_more = true;
    while is_more {
        let begun = read;
        is_more = store.fill(|mvcc| -> Result<bool, Failure> {
            for _ in 0..BATCH_VERSIONS {
                let Some(version) = versions.next().map_err(failed)? else { return Ok(false) };
                whole(mvcc.take_version(&version, &mut taken))?;
                read += version.kv.key.len() + version.kv.value.len();
                if read - begun > BATCH_BYTES {
                    break;
                }
            }
            Ok(true)
        })?;
        keep_writing(&mut store, disk, DIRTY_BYTES_MAX, 0, &mut clock).map_err(failed)?;
        if let Some(full) = store.no_room() {
            return Err(failed(full));
        }
        progress.set(read as u64, database.bytes());
    }
    drop(progress);
    let made = store.fill(|mvcc| mvcc.end_taking(auth)).map_err(|fault| failed(*fault))?;
    if !made.is_empty() {
        let leases: Vec<String> = made.iter().map(|id| format!("{id:x}")).collect();
        tracing::warn!(
            ?leases,
            "keys name leases that are gone: they do not end in etcd, and do not here; revoke these leases to delete the keys"
        );
    }
    let revision = store.reader().position().revision;
    compare(&store, taken.hash, revision)?;
    tracing::info!(versions = taken.versions, revision, compacted, "took in all that etcd's database holds");
    Ok(store)
}

/// What cannot be, and what could not be read or written.
fn whole(taken: Result<Result<(), String>, Box<coffer_engine::error::Fault>>) -> Result<(), Failure> {
    match taken {
        Ok(Ok(())) => Ok(()),
        Ok(Err(odd)) => {
            Err(Failure::new(FAILED, format!("the database is damaged, or none that etcd has left: {odd}")))
        }
        Err(fault) => Err(failed(*fault)),
    }
}
