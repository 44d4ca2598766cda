//! A damaged log at a start. What is missing in it may be in the page file; else one of several members goes on without it, and
//! remembers that ([`crate::debt`]). One that is alone has nobody to have it back from, and does not start.

use crate::error::Error;
use crate::recovery::RecoveryOptions;
use coffer_engine::disk::Disk;
use coffer_engine::error::Fault;
use coffer_engine::store::{Durable, Store};
use coffer_engine::wal::{Checkpoint, Loss, Wal};

/// EIO.
const IO_ERROR: i32 = 5;

/// Whether an error is about what the log holds, and not about another file.
fn is_of_log(options: &RecoveryOptions, error: &Error) -> bool {
    match error {
        Error::Fault(Fault::Corrupt { path, .. }) => path.starts_with(&options.wal.dir),
        Error::Fault(Fault::Io { path, source, .. }) => {
            path.starts_with(&options.wal.dir) && source.raw_os_error() == Some(IO_ERROR)
        }
        Error::EntriesMissing { .. } => true,
        _ => false,
    }
}

/// Mends the log because of `error`; whether it can be opened then. What the page file holds is in `pages`.
///
/// # Errors
/// The disk.
pub(crate) fn mend(
    disk: &mut dyn Disk,
    options: &RecoveryOptions,
    pages: Durable,
    may_lose: bool,
    error: &Error,
) -> Result<bool, Error> {
    if !is_of_log(options, error) {
        return Ok(false);
    }
    let pages = Checkpoint { tx: pages.tx, applied: pages.applied, term: pages.applied_term };
    let Some(mended) = Wal::mend(disk, options.wal.clone(), pages, may_lose)? else { return Ok(false) };
    tell(error, mended.last, mended.loss);
    Ok(true)
}

/// Whether others have what this member lacks: those that vote. A learner may lack what was acknowledged.
pub(crate) fn has_others(options: &RecoveryOptions, store: &Store) -> bool {
    let conf = store.conf_state();
    let mut voters = conf.voters.iter().chain(&conf.voters_outgoing).copied().collect::<Vec<_>>();
    if voters.is_empty() {
        voters = options.bootstrap.iter().map(|member| member.id).collect();
    }
    voters.into_iter().any(|voter| voter != options.member_id)
}

/// Says what became of a log, and why.
pub(crate) fn tell(damage: &dyn std::fmt::Display, last: u64, loss: Option<Loss>) {
    let lacks = match loss {
        None => {
            return tracing::warn!(
                %damage,
                "the log was damaged where the page file has all: it was mended, and nothing is lost; look into the disk"
            );
        }
        Some(Loss::Entries { index, .. }) => format!("entries {} to {index}", last + 1),
        Some(Loss::Unknown) => format!("what came after entry {last}, and maybe its term and vote"),
    };
    tracing::warn!(
        %damage,
        lacks,
        "the log is damaged and was mended: until this member has what it lacks from the others, it helps nobody to lead who lacks it, \
         too"
    );
}
