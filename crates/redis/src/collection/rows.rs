//! [`Rows`]: the access of a collection to its stored rows.
//!
//! A *long* value is divided among rows with consecutive numbers. Its entry names the first of them, and
//! has their count in the bits from 48 on.

use std::ops::Range;

use bytes::Bytes;
use ringwood_wire::{Reader, Writer};

use super::node::{Child, Node, RowId, Value};

/// A value above this size, in bytes, gets a row of its own, so that changes of its neighbours do
/// not copy it.
const INLINE_LEN_MAX: usize = 128;
/// A value above this size is long, and each of its rows has `PIECE_LEN` bytes.
const WHOLE_LEN_MAX: usize = 1 << 20;
const PIECE_LEN: usize = 256 << 10;
const COUNT_SHIFT: u32 = 48;

/// The element rows of one collection.
pub trait Rows {
    /// The reason why an access failed.
    type Error: From<Damaged>;

    /// Reads a row.
    ///
    /// # Errors
    /// If the storage fails.
    fn get(&mut self, key: &[u8]) -> Result<Option<Bytes>, Self::Error>;

    /// Sets a row, or deletes it if `value` is `None`.
    ///
    /// # Errors
    /// If the storage fails or is full.
    fn set(&mut self, key: &[u8], value: Option<Bytes>) -> Result<(), Self::Error>;

    /// Returns whether a long value may be divided among several rows.
    fn may_divide(&self) -> bool {
        false
    }

    /// Reports that a decoded node stays in memory until the collection is dropped.
    ///
    /// # Errors
    /// If the caller allows no more memory.
    fn reserve(&mut self, _bytes: usize) -> Result<(), Self::Error> {
        Ok(())
    }
}

/// The rows of a collection of which only the head is at hand.
pub(super) struct NoRows;

impl Rows for NoRows {
    type Error = Damaged;

    fn get(&mut self, _: &[u8]) -> Result<Option<Bytes>, Damaged> {
        Err(Damaged)
    }

    fn set(&mut self, _: &[u8], _: Option<Bytes>) -> Result<(), Damaged> {
        Err(Damaged)
    }
}

/// The stored form of a collection is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the head or a row of the collection is missing or malformed")]
pub struct Damaged;

/// Reads and writes the nodes and values of a collection, and numbers new rows.
#[derive(Debug)]
pub(super) struct Pages<R> {
    pub(super) rows: R,
    pub(super) next_row: RowId,
}

impl<R: Rows> Pages<R> {
    /// Returns the node of a child of a branch with `height`, and keeps it in memory.
    pub(super) fn load<'c>(
        &mut self,
        child: &'c mut Child,
        height: u8,
    ) -> Result<&'c mut Node, R::Error> {
        let node = match child.node.take() {
            Some(node) => node,
            None => Box::new(self.take(child, height)?),
        };
        Ok(&mut **child.node.insert(node))
    }

    /// Like [`load`](Self::load), and passes the node to the caller.
    pub(super) fn take(&mut self, child: &mut Child, height: u8) -> Result<Node, R::Error> {
        if let Some(node) = child.node.take() {
            return Ok(*node);
        }
        let row = self.get(child.row)?;
        let mut from = Reader(&row);
        let node = Node::decode(&row, &mut from).filter(|node| {
            from.is_empty() && node.height() + 1 == height && node.len() == child.len
        });
        let node = node.ok_or(Damaged)?;
        self.rows.reserve(node.memory())?;
        Ok(node)
    }

    /// Writes the changed nodes below `node`.
    pub(super) fn save(&mut self, node: &mut Node) -> Result<(), R::Error> {
        let Node::Branch(_, children) = node else {
            return Ok(());
        };
        for child in children {
            let Some(node) = &mut child.node else {
                continue;
            };
            self.save(node)?;
            if std::mem::take(&mut child.is_dirty) {
                let mut row = Writer::new();
                node.encode(&mut row);
                self.set(child.row, Some(row.into_vec().into()))?;
            }
        }
        Ok(())
    }

    /// Writes the rows below the stored `node` to `to`, under the same numbers.
    pub(super) fn copy(&mut self, node: &mut Node, to: &mut R) -> Result<(), R::Error> {
        match node {
            Node::Leaf(entries) => {
                for row in entries.rows(0..entries.len()).flat_map(pieces) {
                    to.set(&row.to_be_bytes(), Some(self.get(row)?))?;
                }
            }
            Node::Branch(height, children) => {
                for child in children {
                    let (mut node, mut row) = (self.take(child, *height)?, Writer::new());
                    node.encode(&mut row);
                    to.set(&child.row.to_be_bytes(), Some(row.into_vec().into()))?;
                    self.copy(&mut node, to)?;
                }
            }
        }
        Ok(())
    }

    pub(super) fn value(&mut self, value: &Value) -> Result<Bytes, R::Error> {
        match value {
            Value::Inline(value) => Ok(value.clone()),
            Value::Row(row) if row >> COUNT_SHIFT > 0 => self.join(pieces(*row)),
            Value::Row(row) => self.get(*row),
        }
    }

    pub(super) fn store(&mut self, value: Bytes) -> Result<Value, R::Error> {
        if value.len() <= INLINE_LEN_MAX {
            return Ok(Value::Inline(value));
        }
        if value.len() > WHOLE_LEN_MAX && self.rows.may_divide() {
            return self.divide(&value);
        }
        let row = self.allocate();
        self.set(row, Some(value))?;
        Ok(Value::Row(row))
    }

    /// Deletes the rows of the value that an entry names with `row`.
    pub(super) fn release(&mut self, row: RowId) -> Result<(), R::Error> {
        pieces(row).try_for_each(|row| self.set(row, None))
    }

    pub(super) const fn allocate(&mut self) -> RowId {
        self.next_row += 1;
        self.next_row - 1
    }

    pub(super) fn set(&mut self, row: RowId, value: Option<Bytes>) -> Result<(), R::Error> {
        self.rows.set(&row.to_be_bytes(), value)
    }

    #[cold]
    fn divide(&mut self, value: &Bytes) -> Result<Value, R::Error> {
        let first = self.next_row;
        for piece in value.chunks(PIECE_LEN) {
            let row = self.allocate();
            self.set(row, Some(value.slice_ref(piece)))?;
        }
        Ok(Value::Row(first | (self.next_row - first) << COUNT_SHIFT))
    }

    #[cold]
    fn join(&mut self, rows: Range<RowId>) -> Result<Bytes, R::Error> {
        let mut value = Vec::new();
        for row in rows {
            value.extend_from_slice(&self.get(row)?);
        }
        Ok(value.into())
    }

    fn get(&mut self, row: RowId) -> Result<Bytes, R::Error> {
        Ok(self.rows.get(&row.to_be_bytes())?.ok_or(Damaged)?)
    }
}

/// Returns the rows of the value that an entry names with `row`.
fn pieces(row: RowId) -> Range<RowId> {
    let first = row % (1 << COUNT_SHIFT);
    first..first + (row >> COUNT_SHIFT).max(1)
}
