//! Reads etcd's database file. bbolt has made it: a copy-on-write file of pages, in which buckets hold sorted keys with their values.
//!
//! ```text
//! page      id:u64 flags:u16 count:u16 overflow:u32 | elements of 16 bytes | keys and values
//! meta      of pages 0 and 1: magic, version, page size | root bucket | free pages | end | transaction | FNV-64a
//! branch    an element a child: place and length of its first key, its page
//! leaf      an element a key: flags, place and length of key and value; the value of a bucket is its root, or itself where it is small
//! ```
//! Numbers are little-endian. Pages have no checksums, only the metas do: so everything is looked at before it is believed, and keys must
//! rise, which also ends a walk in circles.

use bytes::{Buf as _, Bytes};
use coffer_engine::error::Fault;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

pub(super) const MAGIC: u32 = 0xed0c_daed;
pub(super) const VERSION: u32 = 2;
pub(super) const PAGE_HEADER_BYTES: usize = 16;
pub(super) const ELEMENT_BYTES: usize = 16;
/// Bytes of a meta before its checksum.
const META_BYTES: usize = 56;
pub(super) const BRANCH: u16 = 1;
pub(super) const LEAF: u16 = 2;
/// Flag of an element: its value is a bucket.
pub(super) const BUCKET: u32 = 1;
/// A bucket's value: the page of its root, 0 if that follows; a number.
pub(super) const BUCKET_HEADER_BYTES: usize = 16;
/// Page sizes there can be, as powers of two.
const PAGE_BYTES: std::ops::RangeInclusive<u32> = 10..=25;
/// Pages from a root to a leaf: each has two children and more.
const DEPTH_MAX: usize = 48;

/// Reads so many bytes from a place of the file.
type Read = Box<dyn Fn(&mut [u8], u64) -> io::Result<()>>;

/// An open file.
pub(crate) struct Bolt {
    pub(super) path: PathBuf,
    read: Read,
    page_bytes: u64,
    /// Pages that are or were in use.
    end: u64,
    root: u64,
    /// Rises with each change.
    pub(super) tx: u64,
}

/// Where a bucket's keys begin.
#[derive(Clone, Debug)]
pub(crate) enum Bucket {
    /// On a page.
    At(u64),
    /// In the bucket's value, at this place of the file.
    Inline(Bytes, u64),
}

/// A key and its value.
#[derive(Clone, Debug)]
pub(crate) struct Item {
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
    is_bucket: bool,
    /// Of the value in the file.
    offset: u64,
}

/// What a meta says.
struct Meta {
    page_bytes: u64,
    root: u64,
    end: u64,
    tx: u64,
}

/// Whether a file is one of bbolt, by its beginning.
pub(crate) fn is_one(path: &Path) -> bool {
    let mut begin = [0; PAGE_HEADER_BYTES + 4];
    let read = File::open(path).and_then(|file| file.read_exact_at(&mut begin, 0));
    read.is_ok() && begin[PAGE_HEADER_BYTES..] == MAGIC.to_le_bytes()
}

impl Bolt {
    /// Opens one.
    ///
    /// # Errors
    /// It cannot be read, or is damaged.
    pub(crate) fn open(path: &Path) -> Result<Bolt, Fault> {
        let failed = |operation, source| Fault::Io { operation, path: path.to_owned(), offset: 0, source };
        let file = File::open(path).map_err(|error| failed("open", error))?;
        let length = file.metadata().map_err(|error| failed("look at", error))?.len();
        Bolt::of(path, length, Box::new(move |bytes, offset| file.read_exact_at(bytes, offset)))
    }

    /// The same of bytes in memory.
    #[cfg(any(test, feature = "fuzz"))]
    pub(crate) fn of_bytes(bytes: Vec<u8>) -> Result<Bolt, Fault> {
        let length = bytes.len() as u64;
        let read = move |into: &mut [u8], offset: u64| {
            let begin = usize::try_from(offset).unwrap_or(usize::MAX);
            let there = bytes.get(begin..).and_then(|bytes| bytes.get(..into.len()));
            into.copy_from_slice(there.ok_or(io::ErrorKind::UnexpectedEof)?);
            Ok(())
        };
        Bolt::of(Path::new("memory"), length, Box::new(read))
    }

    fn of(path: &Path, length: u64, read: Read) -> Result<Bolt, Fault> {
        let meta = |offset| {
            let mut bytes = [0; PAGE_HEADER_BYTES + META_BYTES + 8];
            read(&mut bytes, offset).ok()?;
            Meta::read(&bytes[PAGE_HEADER_BYTES..])
        };
        // where the first one is damaged nobody knows the size of a page
        let of_size = |bytes| meta(bytes).filter(|meta| meta.page_bytes == bytes);
        let first = meta(0);
        let second = match &first {
            Some(first) => of_size(first.page_bytes),
            None => PAGE_BYTES.map(|bits| 1 << bits).find_map(of_size),
        };
        let newest = [first, second].into_iter().flatten().max_by_key(|meta| meta.tx);
        let corrupt = |expected, found| Fault::Corrupt { path: path.to_owned(), offset: 0, expected, found };
        let Some(Meta { page_bytes, root, end, tx }) = newest else {
            return Err(corrupt("etcd's database".to_owned(), "no whole beginning of one".to_owned()));
        };
        if length / page_bytes < end {
            let expected = format!("{end} pages of {page_bytes} bytes");
            return Err(corrupt(expected, format!("a file of {length} bytes: was it cut short?")));
        }
        Ok(Bolt { path: path.to_owned(), read, page_bytes, end, root, tx })
    }

    /// Bytes of all pages, without what stands behind them.
    pub(crate) fn bytes(&self) -> u64 {
        self.end * self.page_bytes
    }

    /// The buckets, by name.
    pub(crate) fn buckets(&self) -> Cursor<'_> {
        self.walk(Bucket::At(self.root))
    }

    /// The bucket of that name; `None` if there is none.
    ///
    /// # Errors
    /// The fault met.
    pub(crate) fn bucket(&self, name: &[u8]) -> Result<Option<Bucket>, Fault> {
        let mut buckets = self.buckets();
        while let Some(item) = buckets.next()? {
            if item.key == name {
                return self.bucket_of(&item).map(Some);
            }
        }
        Ok(None)
    }

    /// The bucket that an item of [`Bolt::buckets`] is.
    ///
    /// # Errors
    /// It is none.
    pub(crate) fn bucket_of(&self, item: &Item) -> Result<Bucket, Fault> {
        let mut value = item.value.clone();
        if !item.is_bucket || value.len() < BUCKET_HEADER_BYTES {
            return Err(self.corrupt(item.offset, "a bucket", "a plain value"));
        }
        Ok(match value.get_u64_le() {
            0 => Bucket::Inline(
                item.value.slice(BUCKET_HEADER_BYTES..),
                item.offset + BUCKET_HEADER_BYTES as u64,
            ),
            root => Bucket::At(root),
        })
    }

    /// Goes through a bucket.
    pub(crate) fn walk(&self, bucket: Bucket) -> Cursor<'_> {
        Cursor { bolt: self, begin: Some(bucket), pages: Vec::new(), last: None, from: Vec::new() }
    }

    /// An item's value is not what it should be.
    pub(crate) fn odd(&self, item: &Item, expected: &str) -> Fault {
        self.corrupt(item.offset, expected, "other bytes")
    }

    fn corrupt(&self, offset: u64, expected: &str, found: &str) -> Fault {
        Fault::Corrupt {
            path: self.path.clone(),
            offset,
            expected: expected.to_owned(),
            found: found.to_owned(),
        }
    }

    fn read_at(&self, bytes: &mut [u8], offset: u64) -> Result<(), Fault> {
        (self.read)(bytes, offset).map_err(|source| Fault::Io {
            operation: "read",
            path: self.path.clone(),
            offset,
            source,
        })
    }

    /// Reads a page with what overflows from it.
    fn page(&self, id: u64) -> Result<Page, Fault> {
        let offset = id.saturating_mul(self.page_bytes);
        if !(2..self.end).contains(&id) {
            return Err(self.corrupt(offset, "a page of the file", &format!("page {id} of {}", self.end)));
        }
        let mut header = [0; PAGE_HEADER_BYTES];
        self.read_at(&mut header, offset)?;
        let (said, overflow) = ((&header[..]).get_u64_le(), (&header[12..]).get_u32_le());
        if said != id || u64::from(overflow) >= self.end - id {
            return Err(self.corrupt(
                offset,
                &format!("page {id}"),
                &format!("page {said}, and {overflow} more"),
            ));
        }
        let bytes = usize::try_from((u64::from(overflow) + 1) * self.page_bytes);
        let mut bytes =
            vec![0; bytes.map_err(|_| self.corrupt(offset, "a page", "more than fits into memory"))?];
        self.read_at(&mut bytes, offset)?;
        Page::new(bytes.into(), offset)
            .ok_or_else(|| self.corrupt(offset, "a branch or a leaf", "another page"))
    }
}

impl Meta {
    fn read(bytes: &[u8]) -> Option<Meta> {
        let (mut fields, mut sum) = (bytes.get(..META_BYTES)?, bytes.get(META_BYTES..)?);
        let is_whole = fnv(fields) == sum.get_u64_le() || cfg!(fuzzing);
        if !is_whole || fields.get_u32_le() != MAGIC || fields.get_u32_le() != VERSION {
            return None;
        }
        let page_bytes = u64::from(fields.get_u32_le());
        let _flags = fields.get_u32_le();
        let root = fields.get_u64_le();
        let (_number, _free) = (fields.get_u64_le(), fields.get_u64_le());
        let (end, tx) = (fields.get_u64_le(), fields.get_u64_le());
        let is_sound = page_bytes.is_power_of_two() && PAGE_BYTES.contains(&page_bytes.ilog2());
        (is_sound && end.checked_mul(page_bytes).is_some()).then_some(Meta { page_bytes, root, end, tx })
    }
}

/// FNV-1a with 64 bits.
pub(super) fn fnv(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3))
}

/// A branch or a leaf.
struct Page {
    bytes: Bytes,
    offset: u64,
    is_leaf: bool,
    count: usize,
    next: usize,
}

impl Page {
    fn new(bytes: Bytes, offset: u64) -> Option<Page> {
        let mut fields = bytes.get(8..PAGE_HEADER_BYTES)?;
        let (flags, count) = (fields.get_u16_le(), usize::from(fields.get_u16_le()));
        let is_whole = bytes.len() >= PAGE_HEADER_BYTES + count * ELEMENT_BYTES;
        let is_leaf = flags == LEAF;
        // the first key stands right behind the elements: else their count is wrong
        let place =
            bytes.get(PAGE_HEADER_BYTES + if is_leaf { 4 } else { 0 }..).and_then(<[u8]>::first_chunk);
        let is_counted = count == 0
            || place.is_some_and(|place| u32::from_le_bytes(*place) as usize == count * ELEMENT_BYTES);
        (is_whole && is_counted && (is_leaf || flags == BRANCH)).then_some(Page {
            bytes,
            offset,
            is_leaf,
            count,
            next: 0,
        })
    }

    /// The bytes that an element names: so many, so far behind its own beginning.
    fn slice(&self, element: usize, place: u64, length: u32) -> Option<Bytes> {
        let begin = usize::try_from(element as u64 + place).ok()?;
        let end = begin.checked_add(usize::try_from(length).ok()?)?;
        (end <= self.bytes.len()).then(|| self.bytes.slice(begin..end))
    }

    fn first_key(&self) -> Option<Bytes> {
        if self.is_leaf { self.item(0).map(|item| item.key) } else { self.child(0).map(|child| child.0) }
    }

    /// A child of a branch, with its first key.
    fn child(&self, number: usize) -> Option<(Bytes, u64)> {
        let begin = PAGE_HEADER_BYTES + number * ELEMENT_BYTES;
        let mut element = self.bytes.get(begin..begin + ELEMENT_BYTES)?;
        let (place, length, page) = (element.get_u32_le(), element.get_u32_le(), element.get_u64_le());
        Some((self.slice(begin, place.into(), length)?, page))
    }

    /// An item of a leaf.
    fn item(&self, number: usize) -> Option<Item> {
        let begin = PAGE_HEADER_BYTES + number * ELEMENT_BYTES;
        let mut element = self.bytes.get(begin..begin + ELEMENT_BYTES)?;
        let (flags, place) = (element.get_u32_le(), u64::from(element.get_u32_le()));
        let (key, value) = (element.get_u32_le(), element.get_u32_le());
        let behind = place + u64::from(key);
        Some(Item {
            key: self.slice(begin, place, key)?,
            value: self.slice(begin, behind, value)?,
            is_bucket: flags & BUCKET != 0,
            offset: self.offset + begin as u64 + behind,
        })
    }
}

/// Goes through the items of a bucket in the order of their keys.
pub(crate) struct Cursor<'a> {
    bolt: &'a Bolt,
    begin: Option<Bucket>,
    /// From the root to where it is.
    pages: Vec<Page>,
    last: Option<Bytes>,
    from: Vec<u8>,
}

impl Cursor<'_> {
    /// Begins with the leaf in which `key` would stand.
    pub(crate) fn near(self, key: Vec<u8>) -> Self {
        Cursor { from: key, ..self }
    }

    /// The next item, `None` at the end.
    ///
    /// # Errors
    /// The fault met.
    pub(crate) fn next(&mut self) -> Result<Option<Item>, Fault> {
        match self.begin.take() {
            None => {}
            Some(Bucket::At(root)) => self.pages.push(self.bolt.page(root)?),
            Some(Bucket::Inline(bytes, offset)) => {
                let page = Page::new(bytes, offset).filter(|page| page.is_leaf);
                self.pages
                    .push(page.ok_or_else(|| self.bolt.corrupt(offset, "a small bucket", "other bytes"))?);
            }
        }
        while let Some(page) = self.pages.last_mut() {
            if page.next == page.count {
                self.pages.pop();
                continue;
            }
            let (bolt, offset) = (self.bolt, page.offset);
            let corrupt = |expected| bolt.corrupt(offset, expected, "other bytes");
            if page.is_leaf {
                let item =
                    page.item(page.next).ok_or_else(|| corrupt("keys and values within their page"))?;
                page.next += 1;
                if self.last.as_ref().is_some_and(|last| *last >= item.key) {
                    return Err(corrupt("keys that rise"));
                }
                self.last = Some(item.key.clone());
                return Ok(Some(item));
            }
            let (first, child) = page.child(page.next).ok_or_else(|| corrupt("keys within their page"))?;
            page.next += 1;
            let is_passed = |(next, _): (Bytes, u64)| next <= self.from;
            if self.last.is_none()
                && !self.from.is_empty()
                && page.next < page.count
                && page.child(page.next).is_some_and(is_passed)
            {
                continue;
            }
            if self.pages.len() == DEPTH_MAX {
                return Err(corrupt("a tree with an end"));
            }
            let child = self.bolt.page(child)?;
            if child.count == 0 {
                return Err(self.bolt.corrupt(child.offset, "a page that holds something", "an empty one"));
            }
            // a page that was freed, or never written, may look whole
            if child.first_key().is_none_or(|key| key < first)
                || self.last.as_ref().is_some_and(|last| *last >= first)
            {
                return Err(self.bolt.corrupt(child.offset, "the keys that its parent names", "others"));
            }
            self.pages.push(child);
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::super::building::build;
    use super::*;

    type Items = Vec<(Vec<u8>, Vec<u8>)>;

    fn items(count: u32, bytes: usize) -> Items {
        let item = |number: u32| (format!("key{number:05}").into_bytes(), vec![number as u8; bytes]);
        (0..count).map(item).collect()
    }

    fn all(bolt: &Bolt, name: &str) -> Result<Option<Items>, Fault> {
        let Some(bucket) = bolt.bucket(name.as_bytes())? else { return Ok(None) };
        let (mut walk, mut all) = (bolt.walk(bucket), Vec::new());
        while let Some(item) = walk.next()? {
            all.push((item.key.to_vec(), item.value.to_vec()));
        }
        Ok(Some(all))
    }

    fn database() -> Vec<u8> {
        build(&[
            ("many", items(500, 9)),
            ("large", items(5, 3_000)),
            ("none", Vec::new()),
            ("one", items(1, 0)),
        ])
    }

    #[test]
    fn buckets_of_all_forms_are_read() {
        let bolt = Bolt::of_bytes(database()).unwrap();
        assert_eq!(bolt.bytes(), database().len() as u64);
        for (name, expected) in
            [("many", items(500, 9)), ("large", items(5, 3_000)), ("none", Vec::new()), ("one", items(1, 0))]
        {
            assert_eq!(all(&bolt, name).unwrap(), Some(expected), "{name}");
        }
        assert_eq!(all(&bolt, "another").unwrap(), None);
    }

    #[test]
    fn a_walk_begins_near_any_key_of_a_tree_of_any_size() {
        for count in (1..200).chain([5_000]) {
            let items = items(count, 230);
            let bolt = Bolt::of_bytes(build(&[("some", items.clone())])).unwrap();
            assert_eq!(all(&bolt, "some").unwrap().as_ref(), Some(&items));
            for (key, _) in items.iter().step_by(7) {
                let mut walk = bolt.walk(bolt.bucket(b"some").unwrap().unwrap()).near(key.clone());
                assert!((0..8).any(|_| walk.next().unwrap().unwrap().key == *key), "{key:?} of {count}");
            }
        }
    }

    #[test]
    fn the_other_beginning_serves_where_one_is_damaged() {
        let whole = database();
        for places in [&[20][..], &[1024 + 20], &[20, 1024 + 20]] {
            let mut damaged = whole.clone();
            places.iter().for_each(|&place: &usize| damaged[place] ^= 1);
            let read = Bolt::of_bytes(damaged).and_then(|bolt| all(&bolt, "one"));
            assert_eq!(read.is_ok(), places.len() == 1, "{places:?}");
        }
    }

    #[test]
    fn whatever_is_damaged_reading_ends_without_a_panic() {
        let whole = database();
        for place in 0..whole.len() {
            let mut damaged = whole.clone();
            damaged[place] ^= 1 << (place % 8);
            let Ok(bolt) = Bolt::of_bytes(damaged) else { continue };
            for name in ["many", "large", "none", "one"] {
                // a value may be another one: a snapshot has a checksum for that
                let _ = all(&bolt, name);
            }
        }
        for length in (0..whole.len()).step_by(97) {
            let cut = Bolt::of_bytes(whole[..length].to_vec());
            assert!(cut.is_err(), "cut at {length} of {}", whole.len());
        }
    }
}
