//! [`Leaf`]: the entries of a leaf node, which stay in their stored form.
//!
//! A command usually needs one of a leaf's dozens of entries. Reading a leaf therefore only finds the
//! ends of its entries, and a change copies the others as one block. `node` describes the format.

use std::ops::Range;

use bytes::Bytes;
use ringwood_wire::{Reader, Writer};

/// The number of a row within its collection.
pub(super) type RowId = u64;

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) key: Bytes,
    pub(super) value: Value,
}

#[derive(Clone, Debug)]
pub(super) enum Value<B = Bytes> {
    Inline(B),
    Row(RowId),
}

#[derive(Debug)]
pub(super) struct Leaf {
    /// Well-formed entries.
    bytes: Bytes,
    spans: Vec<Span>,
}

#[derive(Clone, Copy, Debug)]
struct Span {
    /// The position after the entry.
    end: usize,
    /// The bytes that the entry counts towards the size of its node.
    size: usize,
}

/// Builds a leaf from entries in their order.
#[derive(Debug, Default)]
pub(super) struct LeafBuilder {
    bytes: Writer,
    spans: Vec<Span>,
}

impl Leaf {
    pub(super) const fn new() -> Self {
        Self {
            bytes: Bytes::new(),
            spans: Vec::new(),
        }
    }

    /// Reads `count` entries. `from` reads a part of `row`, whose memory the leaf shares.
    pub(super) fn decode(row: &Bytes, from: &mut Reader<'_>, count: usize) -> Option<Self> {
        let (all, mut spans) = (from.0, Vec::with_capacity(count));
        for _ in 0..count {
            let (key, value) = read_entry(from)?;
            let (end, size) = (all.len() - from.0.len(), entry_size(key.len(), &value));
            spans.push(Span { end, size });
        }
        let bytes = row.slice_ref(&all[..all.len() - from.0.len()]);
        Some(Self { bytes, spans })
    }

    pub(super) fn encode(&self, to: &mut Writer) {
        to.varint(self.len() as u64);
        to.put(&self.bytes);
    }

    pub(super) const fn len(&self) -> usize {
        self.spans.len()
    }

    /// Returns the approximate size of each entry, in bytes.
    pub(super) fn sizes(&self) -> impl Iterator<Item = usize> {
        self.spans.iter().map(|span| span.size)
    }

    pub(super) fn key(&self, at: usize) -> &[u8] {
        self.parse(self.start(at)).0
    }

    pub(super) fn entry(&self, at: usize) -> Entry {
        let (key, value) = self.parse(self.start(at));
        Entry {
            key: self.bytes.slice_ref(key),
            value: match value {
                Value::Inline(value) => Value::Inline(self.bytes.slice_ref(value)),
                Value::Row(row) => Value::Row(row),
            },
        }
    }

    /// Returns whether the entry `at` has the key and the inline value of `entry`.
    pub(super) fn has_inline(&self, at: usize, entry: &Entry) -> bool {
        match (self.parse(self.start(at)), &entry.value) {
            ((key, Value::Inline(old)), Value::Inline(new)) => *new == *old && entry.key == *key,
            _ => false,
        }
    }

    /// Returns the rows that hold the values of the entries in `range`.
    pub(super) fn rows(&self, range: Range<usize>) -> impl Iterator<Item = RowId> {
        range.filter_map(|at| match self.parse(self.start(at)).1 {
            Value::Inline(_) => None,
            Value::Row(row) => Some(row),
        })
    }

    /// Returns the number of keys below `key`.
    pub(super) fn rank(&self, key: &[u8]) -> usize {
        match self.spans.split_last() {
            // Each further entry starts at the end of the one before.
            Some((_, before)) if self.key(0) < key => {
                1 + before.partition_point(|span| self.parse(span.end).0 < key)
            }
            _ => 0,
        }
    }

    /// Replaces the entries in `range` with `entry`, or removes them.
    pub(super) fn splice(&mut self, range: Range<usize>, entry: Option<&Entry>) {
        let mut new = LeafBuilder::default();
        let added = entry.map_or(0, |entry| entry_size(entry.key.len(), &entry.value));
        new.reserve(self.len() + 1, self.bytes.len() + added);
        new.extend(self, 0..range.start);
        if let Some(entry) = entry {
            new.push(&[], &entry.key, &entry.value);
        }
        new.extend(self, range.end..self.len());
        *self = new.finish();
    }

    /// Removes the entries from `at` on, and returns them.
    pub(super) fn split_off(&mut self, at: usize) -> Self {
        let mut upper = LeafBuilder::default();
        upper.extend(self, at..self.len());
        self.bytes.truncate(self.start(at));
        self.spans.truncate(at);
        upper.finish()
    }

    pub(super) fn append(&mut self, upper: &Self) {
        let mut new = LeafBuilder::default();
        new.extend(self, 0..self.len());
        new.extend(upper, 0..upper.len());
        *self = new.finish();
    }

    fn start(&self, at: usize) -> usize {
        at.checked_sub(1).map_or(0, |before| self.spans[before].end)
    }

    fn parse(&self, start: usize) -> (&[u8], Value<&[u8]>) {
        read_entry(&mut Reader(&self.bytes[start..]))
            .expect("the entries were checked when they were read")
    }
}

impl LeafBuilder {
    pub(super) fn reserve(&mut self, entries: usize, bytes: usize) {
        self.spans.reserve(entries);
        self.bytes.reserve(bytes);
    }

    /// Adds the entry whose key consists of `prefix` and `rest`.
    pub(super) fn push(&mut self, prefix: &[u8], rest: &[u8], value: &Value<impl AsRef<[u8]>>) {
        let (to, key_len) = (&mut self.bytes, prefix.len() + rest.len());
        to.varint(key_len as u64);
        to.put(prefix);
        to.put(rest);
        match value {
            Value::Inline(value) => {
                to.varint(2 * value.as_ref().len() as u64);
                to.put(value.as_ref());
            }
            Value::Row(row) => to.varint(2 * row + 1),
        }
        let (end, size) = (to.len(), entry_size(key_len, value));
        self.spans.push(Span { end, size });
    }

    pub(super) fn finish(self) -> Leaf {
        Leaf {
            bytes: self.bytes.into_vec().into(),
            spans: self.spans,
        }
    }

    fn extend(&mut self, leaf: &Leaf, range: Range<usize>) {
        let (from, to) = (leaf.start(range.start), self.bytes.len());
        self.bytes.put(&leaf.bytes[from..leaf.start(range.end)]);
        let moved = |span: &Span| Span {
            end: span.end - from + to,
            ..*span
        };
        self.spans.extend(leaf.spans[range].iter().map(moved));
    }
}

/// Returns the bytes that an entry counts towards the size of its node.
pub(super) fn entry_size(key_len: usize, value: &Value<impl AsRef<[u8]>>) -> usize {
    let value_len = match value {
        Value::Inline(value) => value.as_ref().len(),
        // Counted high, so that a leaf refers to a few dozen rows at most.
        Value::Row(_) => 16,
    };
    key_len + value_len + 4
}

/// Reads a key after its length.
#[inline]
pub(super) fn read_key<'a>(from: &mut Reader<'a>) -> Option<&'a [u8]> {
    let len = read_number(from)?;
    from.take(usize::try_from(len).ok()?)
}

/// Reads a varint. Nearly all have one or two bytes, and need no call.
#[inline]
pub(super) fn read_number(from: &mut Reader<'_>) -> Option<u64> {
    match *from.0 {
        [0..0x80, ..] => from.u8().map(u64::from),
        [low, high @ 1..0x80, ..] => from
            .take(2)
            .map(|_| u64::from(low & 0x7f) + 0x80 * u64::from(high)),
        _ => from.varint(),
    }
}

/// Writes a varint, without a call if it has one or two bytes.
#[inline]
pub(super) fn write_number(to: &mut Writer, number: u64) {
    match number {
        0x80..0x4000 => to.put(&[
            number.to_le_bytes()[0] | 0x80,
            (number >> 7).to_le_bytes()[0],
        ]),
        _ => to.varint(number),
    }
}

#[inline]
fn read_entry<'a>(from: &mut Reader<'a>) -> Option<(&'a [u8], Value<&'a [u8]>)> {
    let key = read_key(from)?;
    let value = match read_number(from)? {
        even if even % 2 == 0 => Value::Inline(from.take(usize::try_from(even / 2).ok()?)?),
        odd => Value::Row(odd / 2),
    };
    Some((key, value))
}
