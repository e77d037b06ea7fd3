//! Data blocks: entries in order, prefix-compressed, with restart points and a hash index.
//!
//! # Format
//! ```text
//! data block  entries | restart points u32 × r | buckets u8 × b | r u32 | b u32
//! entry       shared varint | unshared varint | value length varint
//!             | last `unshared` bytes of the user key | trailer u64 | value
//! ```
//! The first `shared` bytes of a key equal those of the previous key. A restart point is the offset
//! of an entry that shares no bytes. There is one every `restart_interval` entries, or sooner for
//! large entries, so that a search touches few cache lines.
//!
//! The hash index maps a key to a bucket, using the low half of its
//! [`filter_hash`](super::filter_hash) scaled to `b`. A bucket holds the number of the only restart
//! interval with keys in that bucket, or a marker for none or several. Only blocks with 2 to 253
//! restart points have buckets.

mod builder;
mod cursor;

use std::ops::Range;
use std::sync::Arc;

pub(super) use builder::DataBlockBuilder;
pub(super) use cursor::BlockCursor;

use super::filter::Filter;
use super::format::{Malformed, u32_at};
use super::index::IndexBlock;
use super::payload::Payload;
use crate::cache::{BlockCache, CacheKey, Priority};
use crate::key::{InternalKey, TRAILER_LEN};
use crate::memory::budget::allocated_len;
use crate::util::bytes::{common_prefix, compare};

const BUCKET_EMPTY: u8 = 0xff;
const BUCKET_SEVERAL: u8 = 0xfe;
const INDEXED_RESTARTS_MAX: usize = 253;
const TAIL_LEN: usize = 8;

/// A decoded block, as stored in the block cache.
pub(crate) enum Block {
    Data(DataBlock),
    Index(IndexBlock),
    Filter(Filter),
    Value(Payload),
}

impl Block {
    /// Wraps the block in an `Arc`, and inserts it into the cache if the cache admits it.
    pub(crate) fn offer(
        mut self,
        cache: &BlockCache<Self>,
        key: CacheKey,
        priority: Priority,
    ) -> Arc<Self> {
        let charge = self.memory_used();
        if !cache.wants(charge, priority) {
            return Arc::new(self);
        }
        match &mut self {
            Self::Data(DataBlock { payload, .. }) | Self::Value(payload) => payload.keep(),
            Self::Index(block) => block.keep(),
            Self::Filter(partition) => partition.keep(),
        }
        let block = Arc::new(self);
        cache.insert(key, Arc::clone(&block), charge, priority);
        block
    }

    /// The block's total memory in bytes, including its `Arc`.
    pub(crate) fn memory_used(&self) -> usize {
        let heap = match self {
            Self::Data(block) => block.payload.memory_used(),
            Self::Index(block) => block.memory_used(),
            Self::Filter(partition) => partition.memory_used(),
            Self::Value(payload) => payload.memory_used(),
        };
        allocated_len(size_of::<Self>() + 2 * size_of::<usize>()) + heap
    }

    #[inline]
    pub(super) fn data(&self) -> Option<&DataBlock> {
        match self {
            Self::Data(block) => Some(block),
            _ => None,
        }
    }

    #[inline]
    pub(super) fn index(&self) -> Option<&IndexBlock> {
        match self {
            Self::Index(block) => Some(block),
            _ => None,
        }
    }
}

/// A parsed data block.
pub(crate) struct DataBlock {
    payload: Payload,
    entries_len: usize,
    restarts: usize,
    buckets: usize,
}

/// The locations of one entry's parts in the payload.
#[derive(Clone, Debug, Default)]
struct Entry {
    shared: usize,
    suffix: Range<usize>,
    trailer: u64,
    value: Range<usize>,
}

/// The result of a successful search in a block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Found {
    pub(super) trailer: u64,
    pub(super) value: Range<usize>,
}

/// The hash index's answer for a key.
enum Bucket {
    Nowhere,
    Interval(usize),
    Unknown,
}

impl DataBlock {
    pub(super) fn parse(payload: Payload) -> Result<Self, Malformed> {
        let bytes = payload.bytes();
        let tail = bytes.len().checked_sub(TAIL_LEN).ok_or(Malformed)?;
        let (restarts, buckets) = (
            u32_at(bytes, tail) as usize,
            u32_at(bytes, tail + 4) as usize,
        );
        let entries_len = tail
            .checked_sub(buckets)
            .and_then(|rest| rest.checked_sub(restarts.checked_mul(4)?))
            .ok_or(Malformed)?;
        if (restarts == 0) != (entries_len == 0) {
            return Err(Malformed);
        }
        Ok(Self {
            payload,
            entries_len,
            restarts,
            buckets,
        })
    }

    #[inline]
    pub(super) fn bytes(&self) -> &[u8] {
        self.payload.bytes()
    }

    /// The first entry at or after `target`, if it has the same user key. `hash` is that key's
    /// [`filter_hash`](super::filter_hash).
    #[inline]
    pub(super) fn get(
        &self,
        target: InternalKey<'_>,
        hash: u64,
    ) -> Result<Option<Found>, Malformed> {
        match self.bucket(hash) {
            Bucket::Nowhere => Ok(None),
            Bucket::Interval(restart) => {
                let end = if restart + 1 < self.restarts {
                    self.restart(restart + 1)?
                } else {
                    self.entries_len
                };
                self.find(self.restart(restart)?..end, target)
            }
            Bucket::Unknown => self.find(self.interval_of(target)?..self.entries_len, target),
        }
    }

    /// Scans entries without reconstructing their keys. It tracks the length of the prefix that the
    /// previous key, which sorts before the target, shares with the target.
    fn find(
        &self,
        entries: Range<usize>,
        target: InternalKey<'_>,
    ) -> Result<Option<Found>, Malformed> {
        let bytes = self.bytes();
        let mut common = 0;
        let mut at = entries.start;
        while at < entries.end {
            let entry = self.entry(at)?;
            at = entry.value.end;
            if entry.shared > common {
                continue; // like the previous key, it differs from the target at `common`
            }
            let rest = &target.user[entry.shared..];
            let suffix = &bytes[entry.suffix];
            let same = common_prefix(suffix, rest);
            match (suffix.get(same), rest.get(same)) {
                (None, None) if entry.trailer <= target.trailer() => {
                    return Ok(Some(Found {
                        trailer: entry.trailer,
                        value: entry.value,
                    }));
                }
                (Some(_), None) => return Ok(None),
                (Some(a), Some(b)) if a > b => return Ok(None),
                _ => common = entry.shared + same,
            }
        }
        Ok(None)
    }

    #[inline]
    fn bucket(&self, hash: u64) -> Bucket {
        if self.buckets == 0 {
            return Bucket::Unknown;
        }
        let first = self.entries_len + 4 * self.restarts;
        match self.bytes()[first + bucket_of(hash, self.buckets)] {
            BUCKET_EMPTY => Bucket::Nowhere,
            BUCKET_SEVERAL => Bucket::Unknown,
            restart => Bucket::Interval(usize::from(restart)),
        }
    }

    /// The offset of the last restart point before `target`, or of the first if there is none.
    fn interval_of(&self, target: InternalKey<'_>) -> Result<usize, Malformed> {
        let (mut low, mut high) = (0, self.restarts);
        while high - low > 1 {
            let middle = low.midpoint(high);
            let entry = self.entry(self.restart(middle)?)?;
            let user = &self.bytes()[entry.suffix];
            if compare(user, target.user)
                .then_with(|| target.trailer().cmp(&entry.trailer))
                .is_lt()
            {
                low = middle;
            } else {
                high = middle;
            }
        }
        if self.restarts == 0 {
            Ok(0)
        } else {
            self.restart(low)
        }
    }

    fn restart(&self, i: usize) -> Result<usize, Malformed> {
        if i >= self.restarts {
            return Err(Malformed);
        }
        Ok(u32_at(self.bytes(), self.entries_len + 4 * i) as usize)
    }

    /// The last restart point below offset `at`.
    fn restart_before(&self, at: usize) -> Result<usize, Malformed> {
        let (mut low, mut high) = (0, self.restarts);
        while high - low > 1 {
            let middle = low.midpoint(high);
            if self.restart(middle)? < at {
                low = middle
            } else {
                high = middle
            }
        }
        self.restart(low)
    }

    #[inline]
    fn entry(&self, at: usize) -> Result<Entry, Malformed> {
        let bytes = &self.bytes()[..self.entries_len];
        let ([shared, unshared, value_len], header_len) =
            read_header(bytes.get(at..).ok_or(Malformed)?)?;
        let suffix_start = at + header_len;
        let suffix_end = suffix_start.checked_add(unshared).ok_or(Malformed)?;
        let (trailer, _) = bytes
            .get(suffix_end..)
            .and_then(<[u8]>::split_first_chunk::<TRAILER_LEN>)
            .ok_or(Malformed)?;
        let value_start = suffix_end + TRAILER_LEN;
        let value_end = value_start.checked_add(value_len).ok_or(Malformed)?;
        if value_end > self.entries_len {
            return Err(Malformed);
        }
        Ok(Entry {
            shared,
            suffix: suffix_start..suffix_end,
            trailer: u64::from_le_bytes(*trailer),
            value: value_start..value_end,
        })
    }
}

/// Decodes the three lengths at the start of an entry. Also returns their encoded size.
#[inline]
fn read_header(bytes: &[u8]) -> Result<([usize; 3], usize), Malformed> {
    if let Some(&[a, b, c]) = bytes.first_chunk::<3>()
        && (a | b | c) < 0x80
    {
        return Ok(([a.into(), b.into(), c.into()], 3));
    }
    let mut lens = [0; 3];
    let mut at = 0;
    for len in &mut lens {
        let (value, width) = read_varint(&bytes[at..])?;
        *len = value as usize;
        at += width;
    }
    Ok((lens, at))
}

fn read_varint(bytes: &[u8]) -> Result<(u32, usize), Malformed> {
    let mut value = 0;
    for (i, &byte) in bytes.iter().take(5).enumerate() {
        value |= u64::from(byte & 0x7f) << (7 * i);
        if byte < 0x80 {
            let value = u32::try_from(value).map_err(|_| Malformed)?;
            return Ok((value, i + 1));
        }
    }
    Err(Malformed)
}

#[inline]
fn bucket_of(hash: u64, buckets: usize) -> usize {
    (((hash & 0xffff_ffff) * buckets as u64) >> 32) as usize
}

#[cfg(test)]
#[cfg(not(shuttle))]
mod tests;
