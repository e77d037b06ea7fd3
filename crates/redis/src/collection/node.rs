//! The nodes of a [tree](super::tree), and their stored format.
//!
//! ```text
//! node    height (1 byte) | count | count × (entry if the height is 0, otherwise child)
//! entry   key length | key | 2 × value length | value     the value is inline
//!         key length | key | 2 × row + 1                  the value has a row of its own
//! child   key length | key | row | number of entries below the child
//! ```
//!
//! All numbers but the height are varints.

use std::mem;

use bytes::Bytes;
use ringwood_wire::{Reader, Writer};

/// A node above this size, in bytes, is split. Every change of a node logs the whole node.
pub(super) const SIZE_MAX: usize = 1024;

/// The maximum number of entries in a tree. It keeps sums of counts far from an overflow.
pub(super) const LEN_MAX: u64 = 1 << 48;

/// The maximum height of a node. It bounds the recursion through damaged rows.
const HEIGHT_MAX: u8 = 48;

/// The number of a row within its collection.
pub(super) type RowId = u64;

#[derive(Debug)]
pub(super) enum Node {
    Leaf(Vec<Entry>),
    /// A height of at least 1, and at least one child.
    Branch(u8, Vec<Child>),
}

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) key: Bytes,
    pub(super) value: Value,
}

#[derive(Clone, Debug)]
pub(super) enum Value {
    Inline(Bytes),
    Row(RowId),
}

#[derive(Debug)]
pub(super) struct Child {
    /// Above all keys of the previous children, and not above any key of this one. Searches
    /// ignore the key of a first child.
    pub(super) key: Bytes,
    pub(super) row: RowId,
    pub(super) len: u64,
    /// The content of the row, once it has been read.
    pub(super) node: Option<Node>,
    /// Whether `node` differs from the row.
    pub(super) is_dirty: bool,
}

impl Node {
    pub(super) const EMPTY: Self = Self::Leaf(Vec::new());

    /// Returns the number of entries in and below the node.
    pub(super) fn len(&self) -> u64 {
        match self {
            Self::Leaf(entries) => entries.len() as u64,
            Self::Branch(_, children) => children.iter().map(|child| child.len).sum(),
        }
    }

    pub(super) const fn height(&self) -> u8 {
        match self {
            Self::Leaf(_) => 0,
            Self::Branch(height, _) => *height,
        }
    }

    /// Returns the approximate size of the encoding, in bytes.
    pub(super) fn size(&self) -> usize {
        match self {
            Self::Leaf(entries) => entries.iter().map(Entry::size).sum(),
            Self::Branch(_, children) => children.iter().map(|child| child.key.len() + 12).sum(),
        }
    }

    /// Returns the memory that the node needs in addition to its row, in bytes.
    pub(super) fn memory(&self) -> usize {
        match self {
            Self::Leaf(entries) => size_of_val(&entries[..]),
            Self::Branch(_, children) => size_of_val(&children[..]),
        }
    }

    /// If the node is too large, removes its upper half, and returns it with its separating key.
    pub(super) fn split(&mut self) -> Option<(Bytes, Self)> {
        let size = Some(self.size()).filter(|&size| size > SIZE_MAX)?;
        match self {
            Self::Leaf(entries) if entries.len() >= 2 => {
                // Split by size, so that a large entry is soon alone in its leaf.
                let mut lower = 0;
                let middle = entries.iter().position(|entry| {
                    lower += entry.size();
                    lower > size / 2
                });
                let upper = entries.split_off(middle?.max(1));
                let (before, after) = (&entries[entries.len() - 1].key, &upper[0].key);
                let shared = before.iter().zip(after).take_while(|(a, b)| a == b).count();
                let key = after.slice(..after.len().min(shared + 1));
                Some((key, Self::Leaf(upper)))
            }
            // Both halves keep two children, so the height is logarithmic even with long keys.
            Self::Branch(height, children) if children.len() >= 4 => {
                let mut upper = children.split_off(children.len() / 2);
                Some((mem::take(&mut upper[0].key), Self::Branch(*height, upper)))
            }
            _ => None,
        }
    }

    /// Reverses a [split](Self::split). `upper` has the same height.
    pub(super) fn merge(&mut self, key: Bytes, upper: Self) {
        match (self, upper) {
            (Self::Leaf(entries), Self::Leaf(upper)) => entries.extend(upper),
            (Self::Branch(_, children), Self::Branch(_, mut upper)) => {
                upper[0].key = key;
                children.extend(upper);
            }
            _ => unreachable!("the height of a child is checked when it is read"),
        }
    }

    pub(super) fn encode(&self, to: &mut Writer) {
        let key = |key: &[u8], to: &mut Writer| {
            to.varint(key.len() as u64);
            to.put(key);
        };
        to.reserve(self.size() + 8);
        to.u8(self.height());
        match self {
            Self::Leaf(entries) => {
                to.varint(entries.len() as u64);
                for entry in entries {
                    key(&entry.key, to);
                    match &entry.value {
                        Value::Inline(value) => {
                            to.varint(2 * value.len() as u64);
                            to.put(value);
                        }
                        Value::Row(row) => to.varint(2 * row + 1),
                    }
                }
            }
            Self::Branch(_, children) => {
                to.varint(children.len() as u64);
                for child in children {
                    key(&child.key, to);
                    to.varint(child.row);
                    to.varint(child.len);
                }
            }
        }
    }

    /// Reads a node that is not empty. `from` reads a part of `row`, whose memory the node shares.
    pub(super) fn decode(row: &Bytes, from: &mut Reader<'_>) -> Option<Self> {
        let take = |len: u64, from: &mut Reader<'_>| {
            Some(row.slice_ref(from.take(usize::try_from(len).ok()?)?))
        };
        let height = from.u8().filter(|&height| height <= HEIGHT_MAX)?;
        let count = from.short_count(2).filter(|n| (1..=SIZE_MAX).contains(n))?;
        if height == 0 {
            let mut entries = Vec::with_capacity(count + 1);
            for _ in 0..count {
                let key = take(from.varint()?, from)?;
                let value = match from.varint()? {
                    even if even % 2 == 0 => Value::Inline(take(even / 2, from)?),
                    odd => Value::Row(odd / 2),
                };
                entries.push(Entry { key, value });
            }
            return Some(Self::Leaf(entries));
        }
        let mut children = Vec::with_capacity(count + 1);
        for _ in 0..count {
            children.push(Child {
                key: take(from.varint()?, from)?,
                row: from.varint()?,
                len: from.varint().filter(|len| (1..=LEN_MAX).contains(len))?,
                node: None,
                is_dirty: false,
            });
        }
        Some(Self::Branch(height, children))
    }
}

impl Entry {
    fn size(&self) -> usize {
        let value_len = match &self.value {
            Value::Inline(value) => value.len(),
            // Counted high, so that a leaf refers to a few dozen rows at most.
            Value::Row(_) => 16,
        };
        self.key.len() + value_len + 4
    }
}

impl Child {
    /// Creates the link to a node that is not stored yet.
    pub(super) fn new(key: Bytes, row: RowId, node: Node) -> Self {
        Self {
            key,
            row,
            len: node.len(),
            node: Some(node),
            is_dirty: true,
        }
    }
}
