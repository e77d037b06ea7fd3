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

use super::node::{Child, Entry, Node, SIZE_MAX, Separator};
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
                Node::Branch(height, children) => {
                    let at = children[1..].partition_point(|child| child.key[..] <= *key);
                    rank += children[..at].iter().map(|child| child.len).sum::<u64>();
                    node = pages.load(&mut children[at], *height)?;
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
            let height = upper.height() + 1;
            let lower = mem::replace(&mut self.root, Node::EMPTY);
            let halves = [(Separator::default(), lower), (key, upper)];
            let children = halves.map(|(key, node)| Child::new(key, pages.allocate(), node));
            self.root = Node::Branch(height, children.into());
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
        while let Node::Branch(height, children) = &mut self.root {
            self.root = match &mut children[..] {
                [] => Node::EMPTY,
                [only] => {
                    let node = pages.take(only, *height)?;
                    pages.release(only.row)?;
                    node
                }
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
        Node::Branch(height, children) => {
            let parts = parts(children, &ranks);
            for part in directed(0..parts.len(), reverse) {
                let (at, ranks) = parts[part].clone();
                let node = pages.load(&mut children[at], *height)?;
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
    let (height, children) = match node {
        Node::Branch(height, children) => (*height, children),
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
    let mut at = 0;
    // A new entry between two children goes to the side of the separating key that it belongs to.
    while let Some(next) = children.get(at + 1)
        && rank >= children[at].len
        && (replaces || rank > children[at].len || next.key[..] <= entry.key[..])
    {
        rank -= children[at].len;
        at += 1;
    }
    let child = &mut children[at];
    let node = pages.load(child, height)?;
    if !put(node, pages, rank, entry, replaces)? {
        return Ok(false);
    }
    let upper = node.split();
    let len = node.len();
    let has_changed = upper.is_some() || len != child.len;
    (child.len, child.is_dirty) = (len, true);
    if let Some((key, upper)) = upper {
        children.insert(at + 1, Child::new(key, pages.allocate(), upper));
    }
    Ok(has_changed)
}

fn remove<R: Rows>(
    node: &mut Node,
    pages: &mut Pages<R>,
    ranks: Range<u64>,
) -> Result<(), R::Error> {
    let (height, children) = match node {
        Node::Branch(height, children) => (*height, children),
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
    let parts = parts(children, &ranks);
    for (at, ranks) in parts.iter().rev().cloned() {
        let child = &mut children[at];
        let node = pages.load(child, height)?;
        remove(node, pages, ranks)?;
        (child.len, child.is_dirty) = (node.len(), true);
        if child.len == 0 {
            pages.release(children.remove(at).row)?;
        }
    }
    match parts.first() {
        Some(&(at, _)) => merge_if_small(children, pages, height, at),
        None => Ok(()),
    }
}

/// Merges the child `at` with a neighbour if it is less than a quarter full and both fit into one
/// node.
fn merge_if_small<R: Rows>(
    children: &mut Vec<Child>,
    pages: &mut Pages<R>,
    height: u8,
    at: usize,
) -> Result<(), R::Error> {
    let changed = children.get(at).and_then(|child| child.node.as_deref());
    if children.len() < 2 || changed.is_none_or(|node| node.size() >= SIZE_MAX / 4) {
        return Ok(());
    }
    let upper_at = at.max(1);
    let mut size = 0;
    for child in &mut children[upper_at - 1..=upper_at] {
        size += pages.load(child, height)?.size();
    }
    if size > SIZE_MAX {
        return Ok(());
    }
    let mut upper = children.remove(upper_at);
    let upper_node = pages.take(&mut upper, height)?;
    let lower = &mut children[upper_at - 1];
    pages.load(lower, height)?.merge(upper.key, upper_node);
    (lower.len, lower.is_dirty) = (lower.len + upper.len, true);
    pages.release(upper.row)
}

/// Returns the children that hold some of `ranks`, each with those ranks relative to its start.
fn parts(children: &[Child], ranks: &Range<u64>) -> Vec<(usize, Range<u64>)> {
    let mut start = 0;
    let parts = children.iter().enumerate().filter_map(|(at, child)| {
        let relative = |rank: u64| rank.saturating_sub(start).min(child.len);
        let part = relative(ranks.start)..relative(ranks.end);
        start += child.len;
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
