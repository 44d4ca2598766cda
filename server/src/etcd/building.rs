//! Writes a database as bbolt reads it, front to back: bucket after bucket, keys rising, children before parents.
//!
//! The metas stand first and name what comes last. So whoever cannot go back builds twice: once with lengths alone, for
//! [`Building::finish`] to give the head, and once with bytes.

use super::bolt::{
    BRANCH, BUCKET, BUCKET_HEADER_BYTES, ELEMENT_BYTES, LEAF, MAGIC, PAGE_HEADER_BYTES, VERSION, fnv,
};

const META: u16 = 4;
const FREE: u16 = 16;
/// Two metas, and the list of free pages, which is empty.
const HEAD_PAGES: u64 = 3;
/// bbolt wants two children in each branch, and splits no page with fewer than twice as many.
const CHILDREN_MIN: usize = 2;

/// A bucket's name, and its items by key.
pub(crate) type Named = (&'static str, Vec<(Vec<u8>, Vec<u8>)>);

struct Element {
    key: Vec<u8>,
    value: Vec<u8>,
    /// Of the value, also while only lengths are known.
    bytes: usize,
    /// In a leaf its flags, in a branch its child.
    number: u64,
}

impl Element {
    fn weight(&self) -> usize {
        ELEMENT_BYTES + self.key.len() + self.bytes
    }
}

/// A database in the making.
pub(crate) struct Building {
    page_bytes: usize,
    /// Pages that nobody has taken yet; `None` while it only plans.
    out: Option<Vec<u8>>,
    next_page: u64,
    /// What waits for its page, and its weight: of the leaf, then of each level above.
    levels: Vec<(Vec<Element>, usize)>,
    buckets: Vec<(&'static str, Vec<u8>)>,
}

impl Building {
    /// One that only counts pages.
    pub(crate) fn plan(page_bytes: usize) -> Building {
        Building { page_bytes, out: None, next_page: HEAD_PAGES, levels: Vec::new(), buckets: Vec::new() }
    }

    /// One that writes them, behind `head`.
    pub(crate) fn behind(page_bytes: usize, head: Vec<u8>) -> Building {
        Building { out: Some(head), ..Building::plan(page_bytes) }
    }

    /// Bytes of all pages so far.
    pub(crate) fn bytes(&self) -> u64 {
        self.next_page * self.page_bytes as u64
    }

    /// Bytes that can be taken.
    pub(crate) fn ready(&self) -> usize {
        self.out.as_ref().map_or(0, Vec::len)
    }

    /// Takes so many of them at most.
    pub(crate) fn take(&mut self, bytes_max: usize) -> Vec<u8> {
        let Some(out) = &mut self.out else { return Vec::new() };
        let rest = out.split_off(bytes_max.min(out.len()));
        std::mem::replace(out, rest)
    }

    /// Adds an item to the bucket that is open.
    pub(crate) fn put(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.add(0, Element { key, bytes: value.len(), value, number: 0 });
    }

    /// The same in a plan.
    pub(crate) fn reserve(&mut self, key: Vec<u8>, bytes: usize) {
        self.add(0, Element { key, value: Vec::new(), bytes, number: 0 });
    }

    /// Adds these items, too, and ends the bucket. One without any stands in its own value.
    pub(crate) fn bucket(&mut self, (name, items): &Named) {
        items.iter().for_each(|(key, value)| self.put(key.clone(), value.clone()));
        let root = self.end_tree();
        let mut value = root.to_le_bytes().to_vec();
        value.resize(BUCKET_HEADER_BYTES, 0);
        if root == 0 {
            header(&mut value, 0, LEAF, 0, 0);
        }
        self.buckets.push((name, value));
    }

    /// Writes the list of the buckets, and gives the head of the file.
    pub(crate) fn finish(&mut self) -> Vec<u8> {
        self.buckets.sort();
        for (name, value) in std::mem::take(&mut self.buckets) {
            self.add(0, Element { key: name.into(), bytes: value.len(), value, number: BUCKET.into() });
        }
        let root = self.end_tree();
        let mut head = Vec::new();
        for tx in 0..2 {
            header(&mut head, tx, META, 0, 0);
            let numbers = [MAGIC, VERSION, self.page_bytes as u32, 0].map(u32::to_le_bytes).concat();
            let meta = [numbers, [root, 0, 2, self.next_page, tx].map(u64::to_le_bytes).concat()].concat();
            head.extend(&meta);
            head.extend(fnv(&meta).to_le_bytes());
            head.resize(head.len().next_multiple_of(self.page_bytes), 0);
        }
        header(&mut head, 2, FREE, 0, 0);
        head.resize(HEAD_PAGES as usize * self.page_bytes, 0);
        head
    }

    fn add(&mut self, level: usize, element: Element) {
        if self.levels.len() == level {
            self.levels.push((Vec::new(), PAGE_HEADER_BYTES));
        }
        let (count, weight) = (self.levels[level].0.len(), self.levels[level].1);
        let free = weight.next_multiple_of(self.page_bytes) - weight;
        // a leaf goes on in further pages rather than leave much of one empty: etcd's quota counts the file
        let may_end = count >= 2 * CHILDREN_MIN || (level == 0 && free <= weight / 8);
        if element.weight() > free && may_end {
            // the last branch of a level must not be left with one child
            self.pass_up(level, if level == 0 { count } else { count - 1 });
        }
        self.levels[level].1 += element.weight();
        self.levels[level].0.push(element);
    }

    fn pass_up(&mut self, level: usize, count: usize) {
        let key = self.levels[level].0[0].key.clone();
        let number = self.write(level, count);
        self.add(level + 1, Element { key, value: Vec::new(), bytes: 0, number });
    }

    /// The page of its root, 0 if it is empty.
    fn end_tree(&mut self) -> u64 {
        let mut level = 0;
        while level + 1 < self.levels.len() {
            self.pass_up(level, self.levels[level].0.len());
            level += 1;
        }
        let root = self.levels.last().map(|top| top.0.len()).map_or(0, |count| self.write(level, count));
        self.levels.clear();
        root
    }

    /// Makes a page of the first elements of a level.
    fn write(&mut self, level: usize, count: usize) -> u64 {
        let elements: Vec<Element> = self.levels[level].0.drain(..count).collect();
        let weight: usize = elements.iter().map(Element::weight).sum();
        self.levels[level].1 -= weight;
        let (id, pages) = (self.next_page, (PAGE_HEADER_BYTES + weight).div_ceil(self.page_bytes));
        self.next_page += pages as u64;
        let Some(out) = &mut self.out else { return id };
        let end = out.len() + pages * self.page_bytes;
        header(out, id, if level == 0 { LEAF } else { BRANCH }, count, pages - 1);
        let mut place = count * ELEMENT_BYTES;
        for Element { key, bytes, number, .. } in &elements {
            let fields = match level {
                0 => [*number as u32, place as u32, key.len() as u32, *bytes as u32],
                _ => [place as u32, key.len() as u32, *number as u32, (number >> 32) as u32],
            };
            out.extend_from_slice(fields.map(u32::to_le_bytes).as_flattened());
            place = place + key.len() + bytes - ELEMENT_BYTES;
        }
        for Element { key, value, .. } in &elements {
            out.extend_from_slice(key);
            out.extend_from_slice(value);
        }
        out.resize(end, 0);
        id
    }
}

fn header(out: &mut Vec<u8>, id: u64, flags: u16, count: usize, overflow: usize) {
    out.extend(id.to_le_bytes());
    out.extend(flags.to_le_bytes());
    out.extend((count as u16).to_le_bytes());
    out.extend((overflow as u32).to_le_bytes());
}

/// A database of these buckets, in the smallest pages there are.
#[cfg(any(test, feature = "fuzz"))]
pub(crate) fn build(buckets: &[Named]) -> Vec<u8> {
    let mut building = Building::behind(1024, Vec::new());
    buckets.iter().for_each(|bucket| building.bucket(bucket));
    [building.finish(), building.take(usize::MAX)].concat()
}
