//! Makes a small database as bbolt makes it, for tests and fuzzers: one level of branches at the most.

const PAGE_BYTES: usize = 1024;
/// Bytes of keys, values and elements that a leaf takes.
const LEAF_BYTES: usize = PAGE_BYTES - 16;
const BRANCH: u16 = 1;
const LEAF: u16 = 2;
const META: u16 = 4;
const FREE: u16 = 16;

/// A bucket's name, and its items by key.
pub(crate) type Named = (&'static str, Vec<(Vec<u8>, Vec<u8>)>);

#[derive(Default)]
struct Building {
    pages: Vec<u8>,
}

/// Flags, the page below if it is of a branch, key and value.
type Element<'a> = (u32, u64, &'a [u8], &'a [u8]);

/// Elements of a leaf or a branch, then the bytes they name.
fn page(id: u64, flags: u16, elements: &[Element<'_>]) -> Vec<u8> {
    let bytes = 16 + elements.iter().map(|(_, _, key, value)| 16 + key.len() + value.len()).sum::<usize>();
    let overflow = bytes.div_ceil(PAGE_BYTES) as u32 - 1;
    let mut page = id.to_le_bytes().to_vec();
    page.extend(flags.to_le_bytes());
    page.extend((elements.len() as u16).to_le_bytes());
    page.extend(overflow.to_le_bytes());
    let mut place = elements.len() * 16;
    for (flags, child, key, value) in elements {
        let (at, length) = ((place as u32).to_le_bytes(), (key.len() as u32).to_le_bytes());
        if *child == 0 {
            page.extend([flags.to_le_bytes(), at, length, (value.len() as u32).to_le_bytes()].concat());
        } else {
            page.extend([at, length].concat());
            page.extend(child.to_le_bytes());
        }
        place = place + key.len() + value.len() - 16;
    }
    elements.iter().for_each(|(_, _, key, value)| page.extend([*key, *value].concat()));
    page
}

impl Building {
    fn next(&self) -> u64 {
        (self.pages.len() / PAGE_BYTES) as u64
    }

    fn add(&mut self, page: &[u8]) {
        self.pages.extend(page);
        self.pages.resize(self.pages.len().next_multiple_of(PAGE_BYTES), 0);
    }

    /// Writes items, and gives the page of their root.
    fn tree(&mut self, items: &[(Vec<u8>, Vec<u8>)], flags: u32) -> u64 {
        let mut children = Vec::new();
        let mut left = items;
        while !left.is_empty() || children.is_empty() {
            let mut bytes = 0;
            let fits = |(key, value): &&(Vec<u8>, Vec<u8>)| {
                bytes += 16 + key.len() + value.len();
                bytes <= LEAF_BYTES
            };
            let count = left.iter().take_while(fits).count().max(1).min(left.len());
            let (some, rest) = left.split_at(count);
            let elements: Vec<_> = some.iter().map(|(key, value)| (flags, 0, &key[..], &value[..])).collect();
            let id = self.next();
            self.add(&page(id, LEAF, &elements));
            children.push((id, some.first().map_or(&[][..], |(key, _)| &key[..])));
            left = rest;
        }
        if let [(only, _)] = children[..] {
            return only;
        }
        let elements: Vec<_> = children.iter().map(|(id, key)| (0, *id, *key, &[][..])).collect();
        let id = self.next();
        self.add(&page(id, BRANCH, &elements));
        id
    }
}

/// Makes one of these buckets; those without items stand in their own value, as small ones do.
pub(crate) fn build(buckets: &[Named]) -> Vec<u8> {
    let mut building = Building::default();
    (0..2).for_each(|id| building.add(&page(id, META, &[])));
    building.add(&page(2, FREE, &[]));
    let bucket = |(name, items): &Named| {
        let mut value = vec![0; 16];
        if items.is_empty() {
            value.extend(page(0, LEAF, &[]));
        } else {
            value[..8].copy_from_slice(&building.tree(items, 0).to_le_bytes());
        }
        (name.as_bytes().to_vec(), value)
    };
    let mut named: Vec<_> = buckets.iter().map(bucket).collect();
    named.sort();
    let root = building.tree(&named, 1);
    for tx in 0..2_u64 {
        let numbers = [0xed0c_daed_u32, 2, PAGE_BYTES as u32, 0].map(u32::to_le_bytes).concat();
        let places = [root, 0, 2, building.next(), tx].map(u64::to_le_bytes).concat();
        let mut meta = [numbers, places].concat();
        meta.extend(super::bolt::fnv(&meta).to_le_bytes());
        let begin = tx as usize * PAGE_BYTES + 16;
        building.pages[begin..begin + meta.len()].copy_from_slice(&meta);
    }
    building.pages
}
