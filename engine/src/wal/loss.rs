//! What a log held once and holds no more: a note beside the segments, for as long as that matters.
//!
//! A member of several may go on with such a log, because others have what is missing. Until it has all of that again it must
//! remember that it may have acknowledged it.
//!
//! ```text
//! file owed, one block, little-endian
//!   0  magic "coffrOWE"      16  owner, 16 bytes        40  term of the last entry
//!   8  CRC of 12..56         32  1 known, 2 unknown     48  its index
//!  12  format number 1
//! ```

use super::Wal;
use super::blocking::{SharedDisk, unexpected};
use super::checksum::{crc, get_u32, get_u64, matches, put_u32, put_u64};
use super::mending::rest_path;
use super::opening::create_part;
use crate::disk::{BLOCK_BYTES, Completion, Disk, Done, IoBuf, Op, Token};
use crate::error::Fault;
use std::io;
use std::path::{Path, PathBuf};

const MAGIC: [u8; 8] = *b"coffrOWE";
const FORMAT_NUMBER: u32 = 1;
const CHECKED: std::ops::Range<usize> = 12..56;
const KNOWN: u64 = 1;
const UNKNOWN: u64 = 2;

/// What is missing at the end of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// All behind its last entry, up to one of this term and index.
    Entries {
        /// The term of the last one.
        term: u64,
        /// Its index.
        index: u64,
    },
    /// Nobody knows how much; the newest term and vote may be gone, too.
    Unknown,
}

/// How far the removing of a note has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Forgetting {
    Not,
    Wanted,
    RemovingRest(Token),
    RemovedRest,
    Removing(Token),
    Removed,
    Syncing(Token),
}

/// The note's file, which an operator may remove to go on without what is missing.
pub fn note_path(dir: &Path) -> PathBuf {
    dir.join("owed")
}

impl Loss {
    /// What is missing where both are.
    pub(super) fn and(self, other: Loss) -> Loss {
        match (self, other) {
            (Loss::Entries { term, index }, Loss::Entries { term: other_term, index: other_index }) => {
                let (term, index) = (term, index).max((other_term, other_index));
                Loss::Entries { term, index }
            }
            _ => Loss::Unknown,
        }
    }

    fn encode(self, owner: &[u8; 16], block: &mut [u8]) {
        let (kind, term, index) = match self {
            Loss::Entries { term, index } => (KNOWN, term, index),
            Loss::Unknown => (UNKNOWN, 0, 0),
        };
        block.fill(0);
        block[..8].copy_from_slice(&MAGIC);
        put_u32(block, 12, FORMAT_NUMBER);
        block[16..32].copy_from_slice(owner);
        put_u64(block, 32, kind);
        put_u64(block, 40, term);
        put_u64(block, 48, index);
        let checksum = crc(0, &block[CHECKED]);
        put_u32(block, 8, checksum);
    }

    /// A damaged note says that something was missing, and no more.
    fn decode(owner: &[u8; 16], block: &[u8]) -> Loss {
        let whole = block.len() >= CHECKED.end
            && block[..8] == MAGIC
            && get_u32(block, 12) == FORMAT_NUMBER
            && block[16..32] == *owner
            && matches(get_u32(block, 8), crc(0, &block[CHECKED]));
        match get_u64(block, 32) {
            KNOWN if whole => Loss::Entries { term: get_u64(block, 40), index: get_u64(block, 48) },
            _ => Loss::Unknown,
        }
    }
}

/// The note that lies beside a log, if one does.
pub(super) fn read(disk: &mut SharedDisk<'_>, dir: &Path, owner: &[u8; 16]) -> Result<Option<Loss>, Fault> {
    let path = note_path(dir);
    let file = match disk.run(Op::Open { path: path.clone(), create: false, cached: false }).1 {
        Ok(Done::Opened(file, _)) => file,
        Ok(other) => return Err(unexpected("open", &path, &other)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(Fault::Io { operation: "open", path, offset: 0, source }),
    };
    let (buf, read) = disk.run(Op::Read { file, offset: 0, buf: IoBuf::zeroed(BLOCK_BYTES) });
    disk.run_named("close", &path, Op::Close { file })?;
    let bytes = match read {
        Ok(Done::Read(bytes)) => bytes,
        _ => 0,
    };
    let block = buf.as_ref().map_or(&[][..], IoBuf::as_slice);
    Ok(Some(Loss::decode(owner, &block[..bytes.min(block.len())])))
}

/// Writes the note, durably, in place of one that is there.
pub(super) fn write(
    disk: &mut SharedDisk<'_>,
    dir: &Path,
    owner: &[u8; 16],
    loss: Loss,
) -> Result<(), Fault> {
    let (part, path) = (dir.join("owed.tmp"), note_path(dir));
    let file = create_part(disk, &part)?;
    let mut buf = IoBuf::zeroed(BLOCK_BYTES);
    loss.encode(owner, buf.as_mut_slice());
    disk.run_named("write", &part, Op::Write { file, offset: 0, buf })?;
    disk.run_named("sync", &part, Op::Sync { file })?;
    disk.run_named("close", &part, Op::Close { file })?;
    disk.run_named("rename", &part, Op::Rename { from: part.clone(), to: path })?;
    disk.run_named("sync", dir, Op::SyncDir { dir: dir.to_path_buf() }).map(drop)
}

impl Wal {
    /// What this log is known to have held, and lacks.
    pub fn loss(&self) -> Option<Loss> {
        self.loss
    }

    /// Notes that something is missing, durably. To be called before the first [`Wal::step`], with nothing else under way on the
    /// disk.
    ///
    /// # Errors
    /// The note could not be written.
    pub fn note_loss(&mut self, disk: &mut dyn Disk, loss: Loss) -> Result<(), Fault> {
        write(&mut SharedDisk::new(disk), &self.options.dir, &self.options.owner, loss)?;
        self.loss = Some(loss);
        Ok(())
    }

    /// The log has all again that was missing, durably: the note goes, and when that is durable, too, [`Wal::loss`] tells of it no
    /// more.
    pub fn made_good(&mut self) {
        if self.loss.is_some() && self.forgetting == Forgetting::Not {
            self.forgetting = Forgetting::Wanted;
        }
    }

    /// Starts the next operation that removes the note.
    pub(super) fn forget_loss(&mut self, disk: &mut dyn Disk) {
        let dir = &self.options.dir;
        match self.forgetting {
            Forgetting::Wanted => {
                self.forgetting = Forgetting::RemovingRest(disk.submit(Op::Remove { path: rest_path(dir) }));
            }
            Forgetting::RemovedRest => {
                self.forgetting = Forgetting::Removing(disk.submit(Op::Remove { path: note_path(dir) }));
            }
            Forgetting::Removed => {
                self.forgetting = Forgetting::Syncing(disk.submit(Op::SyncDir { dir: dir.clone() }));
            }
            _ => {}
        }
    }

    /// Takes a completion; gives it back if it belongs to something else. A note that stays is read again by the next opening, and
    /// harms nobody but where others are missing then.
    pub(super) fn complete_forgetting(&mut self, completion: Completion) -> Option<Completion> {
        match self.forgetting {
            Forgetting::RemovingRest(token) if token == completion.token => {
                self.forgetting = Forgetting::RemovedRest;
            }
            Forgetting::Removing(token) if token == completion.token => self.forgetting = Forgetting::Removed,
            Forgetting::Syncing(token) if token == completion.token => {
                (self.forgetting, self.loss) = (Forgetting::Not, None);
            }
            _ => return Some(completion),
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_reads_back_and_a_damaged_one_says_that_something_is_missing() {
        let owner = *b"cluster1 member2";
        let mut block = vec![0; BLOCK_BYTES];
        for loss in [Loss::Entries { term: 3, index: 77 }, Loss::Unknown] {
            loss.encode(&owner, &mut block);
            assert_eq!(Loss::decode(&owner, &block), loss);
            for bit in 0..CHECKED.end * 8 {
                block[bit / 8] ^= 1 << (bit % 8);
                assert_eq!(Loss::decode(&owner, &block), Loss::Unknown, "bit {bit}");
                block[bit / 8] ^= 1 << (bit % 8);
            }
        }
        assert_eq!(Loss::decode(&owner, &[]), Loss::Unknown);
    }
}
