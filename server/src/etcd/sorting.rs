//! Places in a database, sorted by key in bounded memory: sorted stretches go to files without a name, and are merged from there.

use crate::files::failed;
use coffer_engine::error::Fault;
use coffer_engine::mvcc::Revision;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, Read as _, Seek as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;

/// Where a version stands.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    pub(super) key: Box<[u8]>,
    pub(super) revision: Revision,
    pub(super) tombstone: bool,
    pub(super) offset: u64,
    pub(super) bytes: u32,
}

/// Takes places in any order, then gives them by key and revision.
pub(crate) struct Sorting {
    /// The name that each file has for a moment.
    path: PathBuf,
    bytes_max: usize,
    unsorted: Vec<Place>,
    bytes: usize,
    stretches: Vec<BufReader<File>>,
    /// The next place of each stretch.
    heads: BinaryHeap<Reverse<(Place, usize)>>,
}

impl Sorting {
    pub(crate) fn new(path: PathBuf, bytes_max: usize) -> Sorting {
        Sorting {
            path,
            bytes_max,
            unsorted: Vec::new(),
            bytes: 0,
            stretches: Vec::new(),
            heads: BinaryHeap::new(),
        }
    }

    pub(crate) fn add(&mut self, place: Place) -> Result<(), Fault> {
        self.bytes += size_of::<Place>() + place.key.len();
        self.unsorted.push(place);
        if self.bytes < self.bytes_max {
            Ok(())
        } else {
            self.end_stretch().map_err(failed("write", &self.path))
        }
    }

    pub(crate) fn next(&mut self) -> Result<Option<Place>, Fault> {
        if !self.unsorted.is_empty() {
            self.end_stretch().map_err(failed("write", &self.path))?;
        }
        let Some(Reverse((place, stretch))) = self.heads.pop() else { return Ok(None) };
        self.read_head(stretch).map_err(failed("read", &self.path))?;
        Ok(Some(place))
    }

    fn end_stretch(&mut self) -> io::Result<()> {
        let file = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&self.path)?;
        std::fs::remove_file(&self.path)?;
        let mut out = BufWriter::new(file);
        self.unsorted.sort_unstable();
        for Place { key, revision, tombstone, offset, bytes } in std::mem::take(&mut self.unsorted) {
            let numbers = [
                key.len() as u64,
                revision.main as u64,
                revision.sub as u64,
                tombstone.into(),
                offset,
                bytes.into(),
            ];
            out.write_all(numbers.map(u64::to_le_bytes).as_flattened())?;
            out.write_all(&key)?;
        }
        self.bytes = 0;
        out.rewind()?;
        self.stretches.push(BufReader::new(out.into_inner()?));
        self.read_head(self.stretches.len() - 1)
    }

    fn read_head(&mut self, stretch: usize) -> io::Result<()> {
        let file = &mut self.stretches[stretch];
        if file.fill_buf()?.is_empty() {
            return Ok(());
        }
        let mut numbers = [[0; 8]; 6];
        file.read_exact(numbers.as_flattened_mut())?;
        let [key_bytes, main, sub, tombstone, offset, bytes] = numbers.map(u64::from_le_bytes);
        let mut key = vec![0; key_bytes as u32 as usize];
        file.read_exact(&mut key)?;
        let revision = Revision { main: main as i64, sub: sub as i64 };
        let place =
            Place { key: key.into(), revision, tombstone: tombstone == 1, offset, bytes: bytes as u32 };
        self.heads.push(Reverse((place, stretch)));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stretches_are_merged_and_leave_no_file() {
        let directory = tempfile::tempdir().unwrap();
        let place = |number: u32| Place {
            key: (number * 7 % 100).to_string().into_bytes().into(),
            revision: Revision { main: number.into(), sub: 3 },
            tombstone: number.is_multiple_of(3),
            offset: u64::from(number) << 30,
            bytes: number,
        };
        let mut all: Vec<Place> = (0..1_000).map(place).collect();
        let mut sorting = Sorting::new(directory.path().join("sorting"), 4_000);
        all.iter().for_each(|place| sorting.add(place.clone()).unwrap());
        assert!(sorting.stretches.len() > 10 && directory.path().read_dir().unwrap().count() == 0);
        all.sort();
        assert_eq!(std::iter::from_fn(|| sorting.next().unwrap()).collect::<Vec<_>>(), all);
    }
}
