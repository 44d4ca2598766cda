//! Versions, sorted by key in bounded memory: sorted stretches go to files, and are merged from there. They have their values with
//! them, so that nothing is read at random.
//!
//! ```text
//! file     MAIN.SUB, the last revision in it; it has its name once it is whole
//! version  length:u32 | CRC:u32 | what `put_version` writes
//! ```

use super::{put_version, read_version};
use crate::files::{self, failed};
use bytes::Bytes;
use coffer_engine::error::Fault;
use coffer_engine::mvcc::Revision;
use coffer_engine::types::Version;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, Read as _, Write as _};
use std::ops::Range;
use std::path::{Path, PathBuf};

const BUFFER_BYTES: usize = 256 << 10;

/// Takes versions by revision.
pub(crate) struct Sorting {
    dir: PathBuf,
    bytes_max: usize,
    /// Keys, and where their versions stand in `bytes`.
    unsorted: Vec<(Box<[u8]>, Range<usize>)>,
    bytes: Vec<u8>,
    weight: usize,
    stretches: Vec<PathBuf>,
    /// Of the last version that it has.
    pub(crate) last: Revision,
}

impl Sorting {
    /// Goes on with the stretches that are in the directory.
    pub(crate) fn open(dir: &Path, bytes_max: usize) -> Result<Sorting, Fault> {
        let (mut stretches, mut last) = (Vec::new(), Revision::default());
        for name in dir.read_dir().map_err(failed("list", dir))? {
            let name = name.map_err(failed("list", dir))?;
            if let Some((main, sub)) = name.file_name().to_string_lossy().split_once('.')
                && let (Ok(main), Ok(sub)) = (main.parse(), sub.parse())
            {
                last = last.max(Revision { main, sub });
                stretches.push(name.path());
            }
        }
        let bytes = Vec::with_capacity(bytes_max + bytes_max / 8);
        Ok(Sorting {
            dir: dir.to_owned(),
            bytes_max,
            unsorted: Vec::new(),
            bytes,
            weight: 0,
            stretches,
            last,
        })
    }

    pub(crate) fn add(&mut self, version @ Version { revision, kv, .. }: &Version) -> Result<(), Fault> {
        let begin = self.bytes.len();
        put_version(version, &mut self.bytes);
        let listed = (kv.key[..].into(), begin..self.bytes.len());
        self.weight += 2 * size_of_val(&listed) + kv.key.len() + listed.1.len();
        self.unsorted.push(listed);
        self.last = *revision;
        if self.weight < self.bytes_max { Ok(()) } else { self.end_stretch() }
    }

    fn end_stretch(&mut self) -> Result<(), Fault> {
        self.unsorted.sort_unstable_by(|a, b| (&a.0, a.1.start).cmp(&(&b.0, b.1.start)));
        let (part, path) =
            (self.dir.join("part"), self.dir.join(format!("{}.{}", self.last.main, self.last.sub)));
        let mut out = BufWriter::with_capacity(BUFFER_BYTES, files::create(&part)?);
        let written = self.unsorted.drain(..).try_for_each(|(_, place)| {
            let bytes = &self.bytes[place];
            out.write_all([bytes.len() as u32, crc32fast::hash(bytes)].map(u32::to_le_bytes).as_flattened())?;
            out.write_all(bytes)
        });
        written.and_then(|()| out.into_inner()?.sync_all()).map_err(failed("write", &part))?;
        files::rename(&part, &path)?;
        self.bytes.clear();
        self.weight = 0;
        self.stretches.push(path);
        Ok(())
    }

    /// All have come.
    pub(crate) fn end(mut self) -> Result<Sorted, Fault> {
        if !self.unsorted.is_empty() {
            self.end_stretch()?;
        }
        let mut sorted = Sorted { heads: BTreeMap::new() };
        for path in self.stretches {
            let file =
                BufReader::with_capacity(BUFFER_BYTES, File::open(&path).map_err(failed("open", &path))?);
            sorted.read_on(Box::new((file, path)))?;
        }
        Ok(sorted)
    }
}

type Stretch = Box<(BufReader<File>, PathBuf)>;

/// Gives them by key, then by revision.
pub(crate) struct Sorted {
    /// The next one of each stretch.
    heads: BTreeMap<(Bytes, Revision), (Version, Stretch)>,
}

impl Sorted {
    pub(crate) fn next(&mut self) -> Result<Option<Version>, Fault> {
        let Some((_, (version, stretch))) = self.heads.pop_first() else { return Ok(None) };
        self.read_on(stretch).map(|()| Some(version))
    }

    fn read_on(&mut self, mut stretch: Stretch) -> Result<(), Fault> {
        if let Some(version) = read(&mut stretch.0).map_err(failed("read", &stretch.1))? {
            self.heads.insert((version.kv.key.clone(), version.revision), (version, stretch));
        }
        Ok(())
    }
}

fn read(file: &mut BufReader<File>) -> io::Result<Option<Version>> {
    if file.fill_buf()?.is_empty() {
        return Ok(None);
    }
    let mut numbers = [[0; 4]; 2];
    file.read_exact(numbers.as_flattened_mut())?;
    let [length, crc] = numbers.map(u32::from_le_bytes);
    let mut bytes = Vec::with_capacity(BUFFER_BYTES.min(length as usize));
    file.take(length.into()).read_to_end(&mut bytes)?;
    let found = if crc32fast::hash(&bytes) == crc { read_version(&bytes.into()) } else { None };
    found.map(Some).ok_or_else(|| io::Error::other("it is not what was written there"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use coffer_engine::mvcc::KeyValue;

    #[test]
    fn stretches_are_merged_also_those_of_a_sorting_that_was_ended() {
        let directory = tempfile::tempdir().unwrap();
        let version = |main: i64| Version {
            revision: Revision { main, sub: 3 },
            kv: KeyValue { key: (main * 7 % 100).to_string().into(), version: main, ..KeyValue::default() }
                .into(),
            tombstone: main % 3 == 0,
        };
        let mut all: Vec<Version> = (1..1_000).map(version).collect();
        let mut ended = Sorting::open(directory.path(), 4_000).unwrap();
        all[..500].iter().for_each(|version| ended.add(version).unwrap());
        let mut sorting = Sorting::open(directory.path(), 4_000).unwrap();
        assert!((400..=500).contains(&sorting.last.main));
        all[sorting.last.main as usize..].iter().for_each(|version| sorting.add(version).unwrap());
        let mut sorted = sorting.end().unwrap();
        all.sort_by_key(|version| version.kv.key.clone());
        assert_eq!(std::iter::from_fn(|| sorted.next().unwrap()).collect::<Vec<_>>(), all);
    }
}
