//! etcd's log: read, and begun.
//!
//! ```text
//! file     SEQUENCE-INDEX.wal: frames, then zeros
//! frame    length:u64, its top byte 0x80 + the bytes of padding | record | padding to a multiple of 8
//! record   kind, CRC-32C of the data of all records so far, data
//! ```
//! The last file may end in a write that was not finished. etcd takes any sector of zeros for that, and drops what follows. Here it is
//! damage if something follows that was written after a later sync.

use bytes::Bytes;
use coffer_engine::error::Fault;
use prost::Message;
use std::path::{Path, PathBuf};

const OWNER: i64 = 1;
const ENTRY: i64 = 2;
const STATE: i64 = 3;
const CRC: i64 = 4;
const SNAPSHOT: i64 = 5;
const LENGTH_BYTES: usize = 8;
const SECTOR_BYTES: usize = 512;
/// No frame with a state is longer.
const STATE_BYTES_MAX: usize = 64;
/// Indexes and terms stay far below what the page file can count.
pub(super) const NUMBER_MAX: u64 = 1 << 60;

#[derive(Clone, PartialEq, Message)]
struct Record {
    #[prost(int64, required, tag = "1")]
    kind: i64,
    #[prost(uint32, required, tag = "2")]
    crc: u32,
    #[prost(bytes = "bytes", tag = "3")]
    data: Bytes,
}

/// Whose log it is.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct Owner {
    #[prost(uint64, tag = "1")]
    pub(crate) member: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) cluster: u64,
}

/// An entry of raft's.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Entry {
    /// Every kind but the first changes the members.
    #[prost(bool, tag = "1")]
    pub(crate) is_of_members: bool,
    #[prost(uint64, tag = "2")]
    pub(crate) term: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) data: Bytes,
}

/// What raft has promised.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct State {
    #[prost(uint64, tag = "1")]
    pub(crate) term: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) vote: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) commit: u64,
}

/// The log up to this entry is not needed.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Snapshot {
    #[prost(uint64, required, tag = "1")]
    pub(crate) index: u64,
    #[prost(uint64, required, tag = "2")]
    pub(crate) term: u64,
    #[prost(message, optional, tag = "3")]
    pub(crate) conf: Option<Conf>,
}

/// Who votes.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Conf {
    #[prost(uint64, repeated, packed = "false", tag = "1")]
    pub(crate) voters: Vec<u64>,
    #[prost(uint64, repeated, packed = "false", tag = "2")]
    pub(crate) learners: Vec<u64>,
}

/// What a log holds.
#[derive(Debug, Default)]
pub(crate) struct Log {
    pub(crate) owner: Option<Owner>,
    pub(crate) state: State,
    /// The changes of members, and all entries from the one that the database has applied last.
    pub(crate) entries: Vec<Entry>,
    /// Term and index of its last entry.
    pub(crate) last: (u64, u64),
    /// Where an unfinished write begins.
    pub(crate) torn: Option<(PathBuf, usize)>,
    snapshots: Vec<Snapshot>,
    crc: Option<u32>,
}

/// The files of a log, in their order.
///
/// # Errors
/// The directory cannot be read.
pub(crate) fn files(dir: &Path) -> Result<Vec<PathBuf>, Fault> {
    let is_one = |path: &PathBuf| {
        let numbers = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".wal")?.split_once('-'));
        numbers.is_some_and(|(sequence, index)| sequence.len() == 16 && index.len() == 16)
    };
    let names = std::fs::read_dir(dir).and_then(|names| names.map(|name| Ok(name?.path())).collect());
    let mut files: Vec<PathBuf> = names.map_err(crate::files::failed("list", dir))?;
    files.retain(is_one);
    files.sort();
    Ok(files)
}

impl Log {
    /// The newest snapshot that is known to be committed.
    pub(crate) fn snapshot(&self) -> Snapshot {
        self.snapshots
            .iter()
            .rfind(|snapshot| snapshot.index <= self.state.commit)
            .cloned()
            .unwrap_or_default()
    }

    /// Reads the next file, for a database that has `applied` the entries up to that one.
    ///
    /// # Errors
    /// Where it is damaged.
    pub(crate) fn read(
        &mut self,
        path: &Path,
        bytes: &Bytes,
        is_last: bool,
        applied: u64,
    ) -> Result<(), Fault> {
        let corrupt = |at: usize, expected: &str| Fault::Corrupt {
            path: path.to_owned(),
            offset: at as u64,
            expected: expected.to_owned(),
            found: "other bytes".to_owned(),
        };
        let mut at = 0;
        while let Some((record, end)) = record_at(bytes, at, usize::MAX) {
            let crc = match self.crc {
                None if record.kind == CRC => record.crc,
                crc => crc32c::crc32c_append(crc.unwrap_or(0), &record.data),
            };
            if crc != record.crc && !cfg!(fuzzing) {
                break;
            }
            self.crc = Some(crc);
            self.take(record, applied).ok_or_else(|| corrupt(at, "a record of this member's log"))?;
            at = end;
        }
        if at == 0 {
            return Err(corrupt(0, "a file of etcd's log that follows on the one before"));
        }
        if bytes[at..].iter().all(|byte| *byte == 0) {
            return Ok(());
        }
        if !is_last || !looks_torn(bytes, at) || self.goes_on_behind(bytes, at) {
            return Err(corrupt(at, "a record with its checksum"));
        }
        self.torn = Some((path.to_owned(), at));
        Ok(())
    }

    fn take(&mut self, Record { kind, data, .. }: Record, applied: u64) -> Option<()> {
        match kind {
            CRC if data.is_empty() => {}
            OWNER => {
                let owner = Owner::decode(data).ok()?;
                (*self.owner.get_or_insert(owner) == owner).then_some(())?;
            }
            // no checksum covers the kind: an entry must not pass for a state, nor a state for an entry
            STATE => {
                self.state = State::decode(data)
                    .ok()
                    .filter(|state| (self.state.term.max(1)..NUMBER_MAX).contains(&state.term))?
            }
            SNAPSHOT => self.snapshots.push(Snapshot::decode(data).ok().filter(|at| at.term < NUMBER_MAX)?),
            ENTRY => {
                let entry =
                    Entry::decode(data).ok().filter(|entry| entry.index.max(entry.term) < NUMBER_MAX)?;
                self.entries.truncate(self.entries.partition_point(|before| before.index < entry.index));
                self.last = (entry.term, entry.index);
                if entry.is_of_members || entry.index >= applied {
                    // a slice would keep the whole file in memory
                    self.entries.push(Entry { data: Bytes::copy_from_slice(&entry.data), ..entry });
                }
            }
            _ => return None,
        }
        Some(())
    }

    /// A state ends its write. If it commits entries that are missing here, these were synced before anything else was written.
    fn goes_on_behind(&self, bytes: &Bytes, at: usize) -> bool {
        (at..bytes.len()).step_by(LENGTH_BYTES).filter_map(|at| record_at(bytes, at, STATE_BYTES_MAX)).any(
            |(record, end)| {
                record.kind == STATE
                    && State::decode(record.data)
                        .is_ok_and(|state| state.commit > self.last.1.max(self.state.commit))
                    && record_at(bytes, end, usize::MAX).is_some()
            },
        )
    }
}

/// Bytes of the record in a frame, and where the frame ends.
fn frame_at(bytes: &[u8], at: usize) -> Option<(usize, usize)> {
    let word = u64::from_le_bytes(*bytes.get(at..)?.first_chunk()?);
    let length = usize::try_from(word << 8 >> 8).ok()?;
    let padding = if word >> 63 == 1 { (word >> 56 & 7) as usize } else { 0 };
    let end = length.checked_add(at + LENGTH_BYTES + padding)?;
    (length > 0 && end.is_multiple_of(LENGTH_BYTES) && end <= bytes.len()).then_some((length, end))
}

fn record_at(bytes: &Bytes, at: usize, bytes_max: usize) -> Option<(Record, usize)> {
    let (length, end) = frame_at(bytes, at).filter(|frame| frame.0 <= bytes_max)?;
    Some((Record::decode(bytes.slice(at + LENGTH_BYTES..at + LENGTH_BYTES + length)).ok()?, end))
}

/// Whether the file ends within a frame, or nothing was written from some place in it to the end of a sector.
fn looks_torn(bytes: &[u8], at: usize) -> bool {
    let Some((_, end)) = frame_at(bytes, at) else { return true };
    let is_blank = |from: usize| {
        bytes[from..bytes.len().min((from + 1).next_multiple_of(SECTOR_BYTES))].iter().all(|byte| *byte == 0)
    };
    is_blank(end - LENGTH_BYTES)
        || (at.next_multiple_of(SECTOR_BYTES)..end).step_by(SECTOR_BYTES).any(is_blank)
}

/// Name of a log's first file.
pub(crate) const FIRST_NAME: &str = "0000000000000000-0000000000000000.wal";

/// That file, of a member that has a snapshot and these entries behind it.
pub(crate) fn first_file(owner: Owner, snapshot: &Snapshot, entries: &[Entry], state: State) -> Vec<u8> {
    let head = [(CRC, Vec::new()), (OWNER, owner.encode_to_vec()), (SNAPSHOT, snapshot.encode_to_vec())];
    let entries = entries.iter().map(|entry| (ENTRY, entry.encode_to_vec()));
    framed(head.into_iter().chain(entries).chain([(STATE, state.encode_to_vec())]), &mut 0)
}

fn framed(records: impl Iterator<Item = (i64, Vec<u8>)>, crc: &mut u32) -> Vec<u8> {
    let mut file = Vec::new();
    for (kind, data) in records {
        *crc = crc32c::crc32c_append(*crc, &data);
        let record = Record { kind, crc: *crc, data: data.into() }.encode_to_vec();
        let padding = record.len().next_multiple_of(LENGTH_BYTES) - record.len();
        let top = if padding == 0 { 0 } else { 0x80 | padding as u64 };
        file.extend((top << 56 | record.len() as u64).to_le_bytes());
        file.extend(record);
        file.resize(file.len() + padding, 0);
    }
    file
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A file in which each entry was a write of its own, and committed the one before.
    fn file(entries: impl Iterator<Item = (u64, u64)>, crc: &mut u32) -> Vec<u8> {
        let write = |(term, index): (u64, u64)| {
            let entry = Entry { is_of_members: false, term, index, data: vec![7; 200].into() };
            [
                (ENTRY, entry.encode_to_vec()),
                (STATE, State { term, vote: u64::MAX, commit: index - 1 }.encode_to_vec()),
            ]
        };
        framed([(CRC, Vec::new())].into_iter().chain(entries.flat_map(write)), crc)
    }

    fn read(files: &[&[u8]]) -> Result<Vec<(u64, u64)>, Fault> {
        let mut log = Log::default();
        for (number, file) in files.iter().enumerate() {
            log.read(Path::new("log"), &Bytes::copy_from_slice(file), number + 1 == files.len(), 0)?;
        }
        assert!(log.entries.iter().all(|entry| entry.data == vec![7; 200]));
        Ok(log.entries.iter().map(|entry| (entry.term, entry.index)).collect())
    }

    #[test]
    fn later_entries_replace_earlier_ones_and_no_file_may_be_missing() {
        let crc = &mut 0;
        let [a, b, c] =
            [[(1, 1), (1, 2)], [(1, 3), (1, 4)], [(2, 2), (2, 3)]].map(|some| file(some.into_iter(), crc));
        assert_eq!(read(&[&a, &b, &c]).unwrap(), [(1, 1), (2, 2), (2, 3)]);
        assert_eq!(read(&[&b]).unwrap(), [(1, 3), (1, 4)]);
        read(&[&a, &c]).unwrap_err();
        read(&[&a[..a.len() - 3], &b]).unwrap_err();
    }

    #[test]
    fn an_unfinished_write_is_cut_and_damage_before_it_is_refused() {
        let whole = file((1..=30).map(|index| (1, index)), &mut 0);
        let all = read(&[&whole]).unwrap();
        for at in (SECTOR_BYTES..whole.len() - 3 * SECTOR_BYTES).step_by(SECTOR_BYTES) {
            let cut = read(&[&whole[..at]]).unwrap();
            assert!(all.starts_with(&cut) && cut.len() >= at * 30 / whole.len(), "{at}");
            let mut damaged = whole.clone();
            damaged[at..at + SECTOR_BYTES].fill(0);
            assert!(read(&[&damaged]).is_err(), "a sector at {at}");
            damaged[at..].fill(0);
            assert_eq!(read(&[&damaged]).unwrap(), cut);
        }
        for bit in 0..8 * 1_000 {
            let mut damaged = whole.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(read(&[&damaged]).ok().is_none_or(|read| read == all), "bit {bit}");
        }
    }
}
