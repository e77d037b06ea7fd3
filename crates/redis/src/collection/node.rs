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
use std::ops::Deref;

use bytes::Bytes;
use ringwood_wire::{Reader, Writer};

pub(super) use super::leaf::{Entry, RowId, Value};
use super::leaf::{Leaf, read_number, write_number};

/// A node above this size, in bytes, is split. Every change of a node logs the whole node.
pub(super) const SIZE_MAX: usize = 1024;

/// The maximum number of entries in a tree. It keeps sums of counts far from an overflow.
pub(super) const LEN_MAX: u64 = 1 << 48;

/// The maximum height of a node. It bounds the recursion through damaged rows.
const HEIGHT_MAX: u8 = 48;

/// The longest separator that needs no memory of its own, in bytes.
const SHORT_LEN: usize = 22;

#[derive(Debug)]
pub(super) enum Node {
    Leaf(Leaf),
    /// A height of at least 1, and at least one child.
    Branch(u8, Vec<Child>),
}

/// The key of a child. Most are short, and a copy costs less than a shared reference to the row.
#[derive(Debug)]
pub(super) enum Separator {
    Short(u8, [u8; SHORT_LEN]),
    Long(Box<[u8]>),
}

#[derive(Debug)]
pub(super) struct Child {
    /// Above all keys of the previous children, and not above any key of this one. Searches
    /// ignore the key of a first child.
    pub(super) key: Separator,
    pub(super) row: RowId,
    pub(super) len: u64,
    /// The content of the row, once it has been read.
    pub(super) node: Option<Box<Node>>,
    /// Whether `node` differs from the row.
    pub(super) is_dirty: bool,
}

impl Node {
    pub(super) const EMPTY: Self = Self::Leaf(Leaf::new());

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
            Self::Leaf(entries) => entries.sizes().sum(),
            Self::Branch(_, children) => children.iter().map(Child::size).sum(),
        }
    }

    /// Returns the memory that the node and the elements read from it need beside its row, in bytes.
    pub(super) fn memory(&self) -> usize {
        match self {
            Self::Leaf(entries) => entries.len() * size_of::<Entry>(),
            Self::Branch(_, children) => size_of_val(&children[..]),
        }
    }

    /// If the node is too large, removes its upper half, and returns it with its separating key.
    pub(super) fn split(&mut self) -> Option<(Separator, Self)> {
        let size = Some(self.size()).filter(|&size| size > SIZE_MAX)?;
        match self {
            Self::Leaf(entries) if entries.len() >= 2 => {
                // Split by size, so that a large entry is soon alone in its leaf.
                let mut lower = 0;
                let middle = entries.sizes().position(|entry| {
                    lower += entry;
                    lower > size / 2
                });
                let upper = entries.split_off(middle?.max(1));
                Some((Separator::between(entries, &upper), Self::Leaf(upper)))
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
    pub(super) fn merge(&mut self, key: Separator, upper: Self) {
        match (self, upper) {
            (Self::Leaf(entries), Self::Leaf(upper)) => entries.append(&upper),
            (Self::Branch(_, children), Self::Branch(_, mut upper)) => {
                upper[0].key = key;
                children.extend(upper);
            }
            _ => unreachable!("the height of a child is checked when it is read"),
        }
    }

    pub(super) fn encode(&self, to: &mut Writer) {
        to.reserve(self.size() + 8);
        to.u8(self.height());
        match self {
            Self::Leaf(entries) => entries.encode(to),
            Self::Branch(_, children) => {
                to.varint(children.len() as u64);
                for child in children {
                    to.varint(child.key.len() as u64);
                    to.put(&child.key);
                    write_number(to, child.row);
                    write_number(to, child.len);
                }
            }
        }
    }

    /// Reads a node that is not empty. `from` reads a part of `row`, whose memory the node shares.
    pub(super) fn decode(row: &Bytes, from: &mut Reader<'_>) -> Option<Self> {
        let height = from.u8().filter(|&height| height <= HEIGHT_MAX)?;
        let count = from.short_count(2).filter(|n| (1..=SIZE_MAX).contains(n))?;
        if height == 0 {
            return Leaf::decode(row, from, count).map(Self::Leaf);
        }
        let mut children = Vec::with_capacity(count + 1);
        for _ in 0..count {
            children.push(Child {
                key: Separator::read(from)?,
                row: read_number(from)?,
                len: read_number(from).filter(|len| (1..=LEN_MAX).contains(len))?,
                node: None,
                is_dirty: false,
            });
        }
        Some(Self::Branch(height, children))
    }
}

impl Separator {
    /// Returns the shortest key that separates two leaves, neither of which is empty.
    pub(super) fn between(lower: &Leaf, upper: &Leaf) -> Self {
        let (before, after) = (lower.key(lower.len() - 1), upper.key(0));
        let shared = before.iter().zip(after).take_while(|(a, b)| a == b).count();
        Self::new(&after[..after.len().min(shared + 1)])
    }

    /// Reads a key after its length. A copy of fixed size needs no call, and its excess is ignored.
    #[inline]
    fn read(from: &mut Reader<'_>) -> Option<Self> {
        let len = usize::try_from(read_number(from)?).ok()?;
        let rest = from.0;
        let key = from.take(len)?;
        Some(match (u8::try_from(len), rest.first_chunk::<SHORT_LEN>()) {
            (Ok(short_len), Some(bytes)) if len <= SHORT_LEN => Self::Short(short_len, *bytes),
            _ => Self::new(key),
        })
    }

    fn new(key: &[u8]) -> Self {
        match u8::try_from(key.len()) {
            Ok(0) => Self::default(),
            Ok(len) if key.len() <= SHORT_LEN => {
                let mut short = [0; SHORT_LEN];
                short[..key.len()].copy_from_slice(key);
                Self::Short(len, short)
            }
            _ => Self::Long(key.into()),
        }
    }
}

impl Default for Separator {
    fn default() -> Self {
        Self::Short(0, [0; SHORT_LEN])
    }
}

impl Deref for Separator {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Self::Short(len, short) => &short[..usize::from(*len)],
            Self::Long(long) => long,
        }
    }
}

impl Child {
    /// Returns the bytes that the child counts towards the size of its parent.
    pub(super) fn size(&self) -> usize {
        self.key.len() + 12
    }

    /// Creates the link to a node that is not stored yet.
    pub(super) fn new(key: Separator, row: RowId, node: Node) -> Self {
        Self {
            key,
            row,
            len: node.len(),
            node: Some(Box::new(node)),
            is_dirty: true,
        }
    }
}
