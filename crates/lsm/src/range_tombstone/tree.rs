//! A persistent (copy-on-write) B-tree of range tombstone fragments.
//!
//! An update copies only the path to the changed leaves. Readers keep their version of the tree,
//! and the writer copies little.
//!
//! # Invariants
//! - `fragments-1`: all leaves have the same depth and are non-empty, and an inner node stores the first
//!   start key of each child.

use std::ops::Range;
use std::sync::Arc;

use super::Fragment;
use crate::key::SeqNo;
use crate::util::bytes::compare;

/// The maximum number of fragments in a leaf, or of children in an inner node.
const WIDTH_MAX: usize = 32;
/// A node is also full at this many key bytes, because an update copies it.
const KEYS_LEN_MAX: usize = 16 << 10;

/// Ordered fragments, packed into three allocations.
#[derive(Clone, Debug, Default)]
pub(super) struct Run {
    keys: Vec<u8>,
    seqs: Vec<SeqNo>,
    ends: Vec<Ends>,
}

/// The end offsets of a fragment's parts: its two keys in `keys`, and its numbers in `seqs`.
#[derive(Clone, Copy, Debug)]
struct Ends {
    start: usize,
    end: usize,
    seqs: usize,
}

impl Run {
    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    pub(super) fn get(&self, at: usize) -> Fragment<'_> {
        let (key, seq) = match at.checked_sub(1) {
            Some(before) => (self.ends[before].end, self.ends[before].seqs),
            None => (0, 0),
        };
        let ends = self.ends[at];
        Fragment {
            start: &self.keys[key..ends.start],
            end: &self.keys[ends.start..ends.end],
            seqs: &self.seqs[seq..ends.seqs],
        }
    }

    pub(super) fn iter(&self, range: Range<usize>) -> impl Iterator<Item = Fragment<'_>> {
        range.map(|at| self.get(at))
    }

    /// The number of fragments that start at or before `key`.
    #[inline]
    pub(super) fn first_behind(&self, key: &[u8]) -> usize {
        partition(self.len(), |at| compare(self.get(at).start, key).is_le())
    }

    fn push(&mut self, fragment: Fragment<'_>) {
        self.keys.extend_from_slice(fragment.start);
        let start = self.keys.len();
        self.keys.extend_from_slice(fragment.end);
        self.seqs.extend_from_slice(fragment.seqs);
        self.ends.push(Ends {
            start,
            end: self.keys.len(),
            seqs: self.seqs.len(),
        });
    }

    /// Appends a fragment unless it is empty, merging it with the previous one if possible.
    /// INVARIANT range-3.
    pub(super) fn append(&mut self, start: &[u8], end: &[u8], seqs: &[SeqNo]) {
        if start >= end {
            return;
        }
        debug_assert!(
            !seqs.is_empty() && seqs.is_sorted_by(|newer, older| newer > older),
            "range-2: a fragment has sequence numbers, in descending order"
        );
        if let Some(last) = self.len().checked_sub(1) {
            let before = self.get(last);
            debug_assert!(before.end <= start, "range-1: fragments do not overlap");
            if before.end == start && before.seqs == seqs {
                self.keys.truncate(self.ends[last].start);
                self.keys.extend_from_slice(end);
                self.ends[last].end = self.keys.len();
                return;
            }
        }
        self.push(Fragment { start, end, seqs });
    }

    fn memory_used(&self) -> usize {
        self.keys.capacity()
            + self.seqs.capacity() * size_of::<SeqNo>()
            + self.ends.capacity() * size_of::<Ends>()
    }

    fn shrink(mut self) -> Self {
        self.keys.shrink_to_fit();
        self.seqs.shrink_to_fit();
        self.ends.shrink_to_fit();
        self
    }
}

/// Binary search: the first index in `0..len` for which `is_before` is false.
#[inline]
fn partition(len: usize, is_before: impl Fn(usize) -> bool) -> usize {
    let (mut begin, mut end) = (0, len);
    while begin < end {
        let middle = begin.midpoint(end);
        if is_before(middle) {
            begin = middle + 1;
        } else {
            end = middle;
        }
    }
    begin
}

#[derive(Debug)]
pub(super) enum Node {
    Leaf(Run),
    Inner(Inner),
}

#[derive(Debug)]
pub(super) struct Inner {
    /// The first start key of each child, concatenated.
    keys: Vec<u8>,
    /// The end offset of each key in `keys`.
    ends: Vec<usize>,
    children: Vec<Arc<Node>>,
    /// The memory of this subtree, in bytes.
    memory_used: usize,
}

impl Inner {
    fn of(children: Vec<Arc<Node>>) -> Self {
        debug_assert!(
            children.is_sorted_by(|left, right| left.first_start() < right.first_start()),
            "fragments-1: the first keys of the children ascend"
        );
        let len = children.iter().map(|child| child.first_start().len()).sum();
        let mut keys = Vec::with_capacity(len);
        let mut ends = Vec::with_capacity(children.len());
        for child in &children {
            keys.extend_from_slice(child.first_start());
            ends.push(keys.len());
        }
        let below: usize = children.iter().map(|child| child.memory_used()).sum();
        let each = size_of::<usize>() + size_of::<Arc<Node>>();
        Self {
            memory_used: below + NODE_LEN + len + each * children.len(),
            keys,
            ends,
            children,
        }
    }

    fn key(&self, at: usize) -> &[u8] {
        let begin = at.checked_sub(1).map_or(0, |before| self.ends[before]);
        &self.keys[begin..self.ends[at]]
    }

    /// The last child that begins at or before `key`, or the first.
    #[inline]
    fn child_of(&self, key: &[u8]) -> usize {
        let behind = partition(self.children.len(), |at| compare(self.key(at), key).is_le());
        behind.saturating_sub(1)
    }
}

/// The size of a node, including the counters of its [`Arc`].
const NODE_LEN: usize = size_of::<Node>() + 2 * size_of::<usize>();

impl Node {
    fn first_start(&self) -> &[u8] {
        match self {
            Self::Leaf(run) => run.get(0).start,
            Self::Inner(inner) => inner.key(0),
        }
    }

    /// The memory of this subtree, in bytes.
    pub(super) fn memory_used(&self) -> usize {
        match self {
            Self::Leaf(run) => NODE_LEN + run.memory_used(),
            Self::Inner(inner) => inner.memory_used,
        }
    }

    fn width(&self) -> usize {
        match self {
            Self::Leaf(run) => run.len(),
            Self::Inner(inner) => inner.children.len(),
        }
    }

    fn keys_len(&self) -> usize {
        match self {
            Self::Leaf(run) => run.keys.len(),
            Self::Inner(inner) => inner.keys.len(),
        }
    }

    /// The leaf that would contain `key`.
    pub(super) fn locate<'a>(self: &'a Arc<Self>, key: &[u8]) -> Leaf<'a> {
        let mut node = self;
        let mut is_first = true;
        let mut next = None;
        loop {
            match &**node {
                Self::Leaf(run) => {
                    return Leaf {
                        node,
                        run,
                        is_first,
                        next,
                    };
                }
                Self::Inner(inner) => {
                    let at = inner.child_of(key);
                    if at + 1 < inner.children.len() {
                        next = Some(inner.key(at + 1));
                    }
                    is_first &= at == 0;
                    node = &inner.children[at];
                }
            }
        }
    }

    /// Replaces the fragments that start in `first..=last` with `new`. Returns the nodes, of this
    /// node's depth, that replace this one.
    pub(super) fn splice(&self, first: &[u8], last: &[u8], new: &Run) -> Vec<Arc<Self>> {
        match self {
            Self::Leaf(run) => {
                let left = partition(run.len(), |at| compare(run.get(at).start, first).is_lt());
                let right = run.first_behind(last);
                let fragments = run
                    .iter(0..left)
                    .chain(new.iter(0..new.len()))
                    .chain(run.iter(right..run.len()));
                leaves(fragments, left + new.len() + run.len() - right)
            }
            Self::Inner(inner) => {
                let (left, right) = (inner.child_of(first), inner.child_of(last));
                let mut children = inner.children[..left].to_vec();
                children.extend(inner.children[left].splice(first, last, new));
                if left < right {
                    children.extend(inner.children[right].splice(first, last, &Run::default()));
                }
                children.extend_from_slice(&inner.children[right + 1..]);
                parents(join_small(children))
            }
        }
    }
}

/// The result of locating a key.
pub(super) struct Leaf<'a> {
    pub(super) node: &'a Arc<Node>,
    pub(super) run: &'a Run,
    pub(super) is_first: bool,
    /// The start of the next leaf.
    pub(super) next: Option<&'a [u8]>,
}

/// Builds a tree from ordered fragments.
pub(super) fn tree(run: &Run) -> Option<Arc<Node>> {
    root_over(leaves(run.iter(0..run.len()), run.len()))
}

/// Builds a root above nodes of equal depth.
pub(super) fn root_over(mut nodes: Vec<Arc<Node>>) -> Option<Arc<Node>> {
    while nodes.len() > 1 {
        nodes = parents(nodes);
    }
    let mut root = nodes.pop()?;
    while let Node::Inner(inner) = &*root
        && let [only] = &inner.children[..]
    {
        root = Arc::clone(only);
    }
    Some(root)
}

/// The node width that distributes `count` items evenly.
fn width_of_each(count: usize) -> usize {
    count.div_ceil(count.div_ceil(WIDTH_MAX).max(1))
}

fn leaves<'a>(fragments: impl Iterator<Item = Fragment<'a>>, count: usize) -> Vec<Arc<Node>> {
    let width = width_of_each(count);
    let mut made = Vec::new();
    let mut run = Run::default();
    let mut finish = |run: &mut Run| {
        made.push(Arc::new(Node::Leaf(std::mem::take(run).shrink())));
    };
    for fragment in fragments {
        run.push(fragment);
        if run.len() >= width || run.keys.len() >= KEYS_LEN_MAX {
            finish(&mut run);
        }
    }
    if run.len() > 0 {
        finish(&mut run);
    }
    made
}

fn parents(children: Vec<Arc<Node>>) -> Vec<Arc<Node>> {
    let width = width_of_each(children.len());
    let mut made = Vec::new();
    let mut below: Vec<Arc<Node>> = Vec::new();
    let mut keys_len = 0;
    for child in children {
        // A parent needs at least two children, or the tree would grow forever.
        if below.len() >= width.max(2) || (below.len() >= 2 && keys_len >= KEYS_LEN_MAX) {
            made.push(Arc::new(Node::Inner(Inner::of(std::mem::take(&mut below)))));
            keys_len = 0;
        }
        keys_len += child.first_start().len();
        below.push(child);
    }
    if !below.is_empty() {
        made.push(Arc::new(Node::Inner(Inner::of(below))));
    }
    made
}

/// Merges small neighbouring nodes.
fn join_small(nodes: Vec<Arc<Node>>) -> Vec<Arc<Node>> {
    let mut joined: Vec<Arc<Node>> = Vec::with_capacity(nodes.len());
    for node in nodes {
        if let Some(last) = joined.last_mut()
            && last.width() + node.width() <= WIDTH_MAX / 2
            && last.keys_len() + node.keys_len() <= KEYS_LEN_MAX
        {
            *last = Arc::new(concat(last, &node));
        } else {
            joined.push(node);
        }
    }
    joined
}

fn concat(left: &Node, right: &Node) -> Node {
    match (left, right) {
        (Node::Leaf(left), Node::Leaf(right)) => {
            let mut run = left.clone();
            right.iter(0..right.len()).for_each(|f| run.push(f));
            Node::Leaf(run.shrink())
        }
        (Node::Inner(left), Node::Inner(right)) => {
            let children = left.children.iter().chain(&right.children);
            Node::Inner(Inner::of(children.cloned().collect()))
        }
        _ => unreachable!("fragments-1: neighbours are equally deep"),
    }
}

/// The fragments of a tree, in order.
#[derive(Debug, Default)]
pub(crate) struct Fragments<'a> {
    /// The remaining children of each inner node on the current path.
    above: Vec<std::slice::Iter<'a, Arc<Node>>>,
    /// The leaf, and the next fragment in it.
    leaf: Option<(&'a Run, usize)>,
}

impl<'a> Fragments<'a> {
    /// Starts at the last fragment that begins at or before `key`, or at the first fragment.
    pub(super) fn from(root: Option<&'a Arc<Node>>, key: &[u8]) -> Self {
        let mut way = Self::default();
        let mut next = root;
        while let Some(node) = next {
            next = way.enter(node, |inner| inner.child_of(key));
        }
        if let Some((run, at)) = &mut way.leaf {
            *at = run.first_behind(key).saturating_sub(1);
        }
        way
    }

    /// Descends into `node`. Returns the child to continue with, if it is an inner node.
    fn enter(&mut self, node: &'a Node, choose: impl Fn(&Inner) -> usize) -> Option<&'a Arc<Node>> {
        match node {
            Node::Leaf(run) => {
                self.leaf = Some((run, 0));
                None
            }
            Node::Inner(inner) => {
                let mut children = inner.children[choose(inner)..].iter();
                let child = children.next();
                self.above.push(children);
                child
            }
        }
    }

    fn next_leaf(&mut self) -> Option<()> {
        self.leaf = None;
        loop {
            match self.above.last_mut()?.next() {
                None => {
                    self.above.pop();
                }
                Some(child) => {
                    let mut next = Some(child);
                    while let Some(node) = next {
                        next = self.enter(node, |_| 0);
                    }
                    return Some(());
                }
            }
        }
    }
}

impl<'a> Iterator for Fragments<'a> {
    type Item = Fragment<'a>;

    fn next(&mut self) -> Option<Fragment<'a>> {
        let (run, at) = match self.leaf {
            Some((run, at)) if at < run.len() => (run, at),
            _ => {
                self.next_leaf()?;
                self.leaf?
            }
        };
        self.leaf = Some((run, at + 1));
        Some(run.get(at))
    }
}

#[cfg(test)]
impl Node {
    /// Asserts `fragments-1` and returns the depth.
    pub(super) fn check(&self) -> usize {
        match self {
            Self::Leaf(run) => {
                assert!(run.len() > 0, "fragments-1");
                0
            }
            Self::Inner(inner) => {
                let depths: Vec<_> = inner.children.iter().map(|child| child.check()).collect();
                assert!(
                    depths.iter().all(|depth| *depth == depths[0]),
                    "fragments-1"
                );
                for (at, child) in inner.children.iter().enumerate() {
                    assert_eq!(inner.key(at), child.first_start(), "fragments-1");
                }
                depths[0] + 1
            }
        }
    }
}
