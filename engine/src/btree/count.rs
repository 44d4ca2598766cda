//! How many entries lie in a range, from the counts that branches keep: O(log n).

use super::cursor::Entry;
use super::longkey;
use super::node::{Node, OrFault, open};
use super::search::{child_of, place};
use crate::pager::page::{ChildRef, PageId, TreeId};
use crate::pager::{Paged, Pages};
use std::ops::Bound;

/// Entries of a whole tree.
pub fn total(root: Option<&ChildRef>) -> u64 {
    root.map_or(0, |root| root.count)
}

/// Entries from `from` to `to`; 0 if no key can lie between.
///
/// # Errors
/// A page or run could not be had, or is damaged.
pub fn count(
    pages: &impl Pages,
    tree: TreeId,
    root: Option<&ChildRef>,
    from: Bound<&[u8]>,
    to: Bound<&[u8]>,
) -> Paged<u64> {
    let below = |bound| match bound {
        Bound::Included(key) => rank(pages, tree, root, key, false),
        Bound::Excluded(key) => rank(pages, tree, root, key, true),
        Bound::Unbounded => Ok(0),
    };
    let before = below(from)?;
    let until = match to {
        Bound::Included(key) => rank(pages, tree, root, key, true)?,
        Bound::Excluded(key) => rank(pages, tree, root, key, false)?,
        Bound::Unbounded => total(root),
    };
    Ok(until.saturating_sub(before))
}

/// Entries below `key`; with `inclusive` the one at `key` too.
///
/// # Errors
/// As [`count`].
pub fn rank(
    pages: &impl Pages,
    tree: TreeId,
    root: Option<&ChildRef>,
    key: &[u8],
    inclusive: bool,
) -> Paged<u64> {
    let Some(root) = root else { return Ok(0) };
    let mut below = 0u64;
    let mut at = *root;
    let mut node = open(pages, tree, &at, None)?;
    while !node.is_leaf() {
        let entry = child_of(pages, tree, at.id, &node, key)?;
        below = below.wrapping_add(before(pages, &at, &node, entry)?);
        let child = node.child(entry).or_fault(pages, at.id)?;
        node = open(pages, tree, &child, Some(node.level()))?;
        at = child;
    }
    let here = match place(pages, tree, at.id, &node, key)? {
        Ok(entry) => entry + usize::from(inclusive),
        Err(entry) => entry,
    };
    Ok(below.wrapping_add(here as u64))
}

/// The entry that has `rank` others below it.
///
/// # Errors
/// As [`count`].
pub fn nth<'p>(
    pages: &'p impl Pages,
    tree: TreeId,
    root: Option<&ChildRef>,
    rank: u64,
) -> Paged<Option<Entry<'p>>> {
    let Some(root) = root else { return Ok(None) };
    let (at, rank) = leaf_of(pages, tree, *root, rank)?;
    let node = open(pages, tree, &at, Some(1))?;
    if rank >= node.entries() as u64 {
        return Ok(None);
    }
    let (key, value) = node.entry(rank as usize).or_fault(pages, at.id)?;
    Ok(Some((longkey::whole(pages, tree, at.id, key)?, value)))
}

/// Begins to bring the leaf of that entry into memory. A fault is met again, and told, by whoever reads it.
pub fn nth_ahead(pages: &impl Pages, tree: TreeId, root: Option<&ChildRef>, rank: u64) {
    if let Some(Ok((leaf, _))) = root.map(|root| leaf_of(pages, tree, *root, rank)) {
        pages.read_ahead(&leaf);
    }
}

/// The leaf with the entry of a rank, and its rank in there.
fn leaf_of(pages: &impl Pages, tree: TreeId, mut at: ChildRef, mut rank: u64) -> Paged<(ChildRef, u64)> {
    let mut above = None;
    while above != Some(1) {
        let node = open(pages, tree, &at, above)?;
        if node.is_leaf() {
            break;
        }
        let mut entry = 0;
        while entry + 1 < node.entries()
            && let Some(rest) = rank.checked_sub(node.count(entry).or_fault(pages, at.id)?)
        {
            (entry, rank) = (entry + 1, rest);
        }
        (at, above) = (node.child(entry).or_fault(pages, at.id)?, Some(node.level()));
    }
    Ok((at, rank))
}

/// Entries below the children before `entry`, summed from the side that is shorter.
fn before(pages: &impl Pages, at: &ChildRef, node: &Node<'_>, entry: usize) -> Paged<u64> {
    if entry <= node.entries() / 2 {
        return sum(pages, at.id, node, 0..entry);
    }
    Ok(at.count.wrapping_sub(sum(pages, at.id, node, entry..node.entries())?))
}

fn sum(pages: &impl Pages, at: PageId, node: &Node<'_>, entries: std::ops::Range<usize>) -> Paged<u64> {
    let mut sum = 0u64;
    for entry in entries {
        sum = sum.wrapping_add(node.count(entry).or_fault(pages, at)?);
    }
    Ok(sum)
}
