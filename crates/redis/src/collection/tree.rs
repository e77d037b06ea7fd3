//! A counted B+tree whose nodes are rows.
//!
//! Each branch stores the number of entries below each child, so an entry can be found by its key
//! and by its rank in logarithmic time. All changes are made by rank. A list uses empty keys, and
//! never searches by key. Nodes are read on demand, and changed in memory until they are saved.
//!
//! # Invariants
//!
//! - `tree-1`: all leaves have the same depth, and only the root can be empty.
//! - `tree-2`: a tree owns exactly the rows that its root reaches.

use std::mem;
use std::ops::{ControlFlow, Range};

use super::node::{Branch, Entry, Node, SIZE_MAX};
use super::rows::{Pages, Rows};

#[derive(Debug)]
pub(super) struct Tree {
    pub(super) root: Node,
}

/// Receives the entries of a range, until it breaks.
pub(super) type Visitor<'a, R> =
    dyn FnMut(&mut Pages<R>, &Entry) -> Result<ControlFlow<()>, <R as Rows>::Error> + 'a;

impl Tree {
    /// Returns the number of keys below `key`, and the entry with that key if there is one.
    pub(super) fn find<R: Rows>(
        &mut self,
        pages: &mut Pages<R>,
        key: &[u8],
    ) -> Result<(u64, Option<Entry>), R::Error> {
        let (mut node, mut rank) = (&mut self.root, 0);
        loop {
            match node {
                Node::Leaf(entries) => {
                    let at = entries.rank(key);
                    let entry =
                        (at < entries.len() && entries.key(at) == key).then(|| entries.entry(at));
                    return Ok((rank + at as u64, entry));
                }
                Node::Branch(branch) => {
                    let at = branch.links().search(key);
                    rank += branch.links().lens().take(at).sum::<u64>();
                    node = pages.load(branch, at)?;
                }
            }
        }
    }

    /// Visits the entries with `ranks`, in ascending or descending order.
    pub(super) fn visit<R: Rows>(
        &mut self,
        pages: &mut Pages<R>,
        ranks: Range<u64>,
        reverse: bool,
        visitor: &mut Visitor<'_, R>,
    ) -> Result<(), R::Error> {
        visit(&mut self.root, pages, ranks, reverse, visitor).map(drop)
    }

    /// Inserts `entry` at `rank`, or replaces the entry there. The keys must stay in order.
    pub(super) fn put<R: Rows>(
        &mut self,
        pages: &mut Pages<R>,
        rank: u64,
        entry: Entry,
        replaces: bool,
    ) -> Result<(), R::Error> {
        put(&mut self.root, pages, rank, entry, replaces)?;
        if let Some((key, upper)) = self.root.split() {
            let mut root = pages.parent_of(mem::replace(&mut self.root, Node::EMPTY));
            root.adopt(1, &key, pages.allocate(), upper);
            self.root = Node::Branch(root);
        }
        Ok(())
    }

    /// Removes the entries with `ranks`.
    pub(super) fn remove<R: Rows>(
        &mut self,
        pages: &mut Pages<R>,
        ranks: Range<u64>,
    ) -> Result<(), R::Error> {
        remove(&mut self.root, pages, ranks)?;
        while let Node::Branch(branch) = &mut self.root {
            self.root = match branch.links().count() {
                0 => Node::EMPTY,
                1 => pages.detach(branch, 0)?,
                _ => break,
            };
        }
        Ok(())
    }
}

fn visit<R: Rows>(
    node: &mut Node,
    pages: &mut Pages<R>,
    ranks: Range<u64>,
    reverse: bool,
    visitor: &mut Visitor<'_, R>,
) -> Result<ControlFlow<()>, R::Error> {
    match node {
        Node::Leaf(entries) => {
            let indexes = indexes(&ranks, entries.len());
            for at in directed(indexes, reverse) {
                if visitor(pages, &entries.entry(at))?.is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
        }
        Node::Branch(branch) => {
            let parts = parts(branch, &ranks);
            for part in directed(0..parts.len(), reverse) {
                let (at, ranks) = parts[part].clone();
                let node = pages.load(branch, at)?;
                if visit(node, pages, ranks, reverse, visitor)?.is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
        }
    }
    Ok(ControlFlow::Continue(()))
}

/// Returns whether the row of `node` has changed. A replacement usually changes no branch.
fn put<R: Rows>(
    node: &mut Node,
    pages: &mut Pages<R>,
    mut rank: u64,
    entry: Entry,
    replaces: bool,
) -> Result<bool, R::Error> {
    let branch = match node {
        Node::Branch(branch) => branch,
        Node::Leaf(entries) => {
            let replaced = indexes(&(rank..rank + u64::from(replaces)), entries.len());
            if !replaced.is_empty() && entries.has_inline(replaced.start, &entry) {
                return Ok(false);
            }
            entries
                .rows(replaced.clone())
                .try_for_each(|row| pages.release(row))?;
            entries.splice(replaced, Some(&entry));
            return Ok(true);
        }
    };
    let (links, mut at) = (branch.links(), 0);
    for len in links.lens().take(links.count() - 1) {
        // A new entry between two children goes to the side of the separating key that it belongs to.
        if rank < len || rank == len && !replaces && *links.get(at + 1).key > entry.key[..] {
            break;
        }
        rank -= len;
        at += 1;
    }
    let node = pages.load(branch, at)?;
    if !put(node, pages, rank, entry, replaces)? {
        return Ok(false);
    }
    let upper = node.split();
    let len = node.len();
    let has_changed = branch.mark_changed(at, len) || upper.is_some();
    if let Some((key, upper)) = upper {
        branch.adopt(at + 1, &key, pages.allocate(), upper);
    }
    Ok(has_changed)
}

fn remove<R: Rows>(
    node: &mut Node,
    pages: &mut Pages<R>,
    ranks: Range<u64>,
) -> Result<(), R::Error> {
    let branch = match node {
        Node::Branch(branch) => branch,
        Node::Leaf(entries) => {
            let removed = indexes(&ranks, entries.len());
            entries
                .rows(removed.clone())
                .try_for_each(|row| pages.release(row))?;
            entries.splice(removed, None);
            return Ok(());
        }
    };
    // From the last child to the first, so that a removal does not move the remaining parts.
    let parts = parts(branch, &ranks);
    for (at, ranks) in parts.iter().rev().cloned() {
        let node = pages.load(branch, at)?;
        remove(node, pages, ranks)?;
        let len = node.len();
        branch.mark_changed(at, len);
        if len == 0 {
            pages.detach(branch, at)?;
        }
    }
    match parts.first() {
        Some(&(at, _)) => merge_if_small(branch, pages, at),
        None => Ok(()),
    }
}

/// Merges the child `at` with a neighbour if it is less than a quarter full and both fit into one
/// node.
fn merge_if_small<R: Rows>(
    branch: &mut Branch,
    pages: &mut Pages<R>,
    at: usize,
) -> Result<(), R::Error> {
    if branch.links().count() < 2
        || branch
            .loaded(at)
            .is_none_or(|node| node.size() >= SIZE_MAX / 4)
    {
        return Ok(());
    }
    let upper_at = at.max(1);
    if pages.load(branch, upper_at - 1)?.size() + pages.load(branch, upper_at)?.size() > SIZE_MAX {
        return Ok(());
    }
    let key = branch.links().get(upper_at).key.to_vec();
    let upper = pages.detach(branch, upper_at)?;
    let lower = pages.load(branch, upper_at - 1)?;
    lower.merge(&key, upper);
    let len = lower.len();
    branch.mark_changed(upper_at - 1, len);
    Ok(())
}

/// Returns the children that hold some of `ranks`, each with those ranks relative to its start.
fn parts(branch: &Branch, ranks: &Range<u64>) -> Vec<(usize, Range<u64>)> {
    let mut start = 0;
    let parts = branch.links().lens().enumerate().filter_map(|(at, len)| {
        let relative = |rank: u64| rank.saturating_sub(start).min(len);
        let part = relative(ranks.start)..relative(ranks.end);
        start += len;
        (!part.is_empty()).then_some((at, part))
    });
    parts.collect()
}

/// Limits `ranks` to the indexes of a leaf with `len` entries.
fn indexes(ranks: &Range<u64>, len: usize) -> Range<usize> {
    let index = |rank| usize::try_from(rank).map_or(len, |index| index.min(len));
    index(ranks.start)..index(ranks.end.max(ranks.start))
}

fn directed(indexes: Range<usize>, reverse: bool) -> impl Iterator<Item = usize> {
    let Range { start, end } = indexes;
    indexes.map(move |at| if reverse { start + end - 1 - at } else { at })
}
