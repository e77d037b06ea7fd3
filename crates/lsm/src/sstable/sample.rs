//! Samples the entries of a table in proportion to the disk space that they occupy.
//!
//! An entry occupies its share of the table file, plus the value that it points to. The index shows
//! where the bytes of the file are, so most tables need one block per sample. It does not show
//! which keys have large values. A table that consists mainly of such values is therefore scanned,
//! which reads its keys and pointers but no value log.

use std::sync::Arc;

use ringwood_env::UnixMillis;

use super::format::HEADER_LEN;
use super::pointer::Pointer;
use super::reader::TableReader;
use crate::cursor::{BlockRead, Cursor, ReadTier};
use crate::error::Result;
use crate::key::{InternalKey, Kind, SeqNo, split_deadline};

/// A table up to this size is scanned, because it has too few blocks to sample them.
const SCANNED_LEN_MAX: u64 = 1 << 20;
/// A larger table is scanned if it points to at least its own size divided by this.
const REFERENCED_PARTS: u64 = 4;

const READ: BlockRead = BlockRead {
    tier: ReadTier::Disk,
    fill_cache: false,
    read_ahead: 0,
};

/// An entry of a table, without its value.
#[derive(Clone, Debug)]
pub(crate) struct SampledEntry {
    pub(crate) user: Vec<u8>,
    pub(crate) seq: SeqNo,
    pub(crate) is_tombstone: bool,
    pub(crate) deadline: Option<UnixMillis>,
}

impl TableReader {
    /// Returns the entries at `positions`, which are ascending offsets into the table's
    /// [weight](super::TableMeta::weight). A table with only range tombstones returns none.
    pub(crate) fn sample(self: &Arc<Self>, positions: &[u64]) -> Result<Vec<SampledEntry>> {
        let meta = &self.properties().meta;
        let has_large_values = meta.references.len() >= meta.len / REFERENCED_PARTS;
        if meta.len <= SCANNED_LEN_MAX || has_large_values || meta.entries == 0 {
            return self.sample_by_scan(positions);
        }
        let data_len = self.properties().data_len;
        let at = |position: &u64| self.entry_at(scale(*position, data_len, meta.weight()));
        positions
            .iter()
            .map(at)
            .filter_map(Result::transpose)
            .collect()
    }

    /// The entry that is stored `offset` bytes into the data blocks.
    fn entry_at(self: &Arc<Self>, offset: u64) -> Result<Option<SampledEntry>> {
        let offset = HEADER_LEN as u64 + offset;
        let Some((user, block_end)) = self.block_at(offset)? else {
            return Ok(None);
        };
        // Walk back from the end of the block, assuming that it is compressed like the whole table.
        let mut left = scale(
            block_end - offset,
            self.inline_len(),
            self.properties().data_len,
        );
        let (mut entries, mut found) = (self.cursor(READ), None);
        entries.seek_back(InternalKey::seek_to(&user, SeqNo::ZERO))?;
        while entries.valid() {
            found = Some(SampledEntry::at(&entries));
            left = left.saturating_sub((entries.key().user.len() + entries.value().len()) as u64);
            if left == 0 {
                break;
            }
            entries.prev()?;
        }
        Ok(found)
    }

    fn sample_by_scan(self: &Arc<Self>, positions: &[u64]) -> Result<Vec<SampledEntry>> {
        let meta = &self.properties().meta;
        let inline_len = self.inline_len();
        let (mut entries, mut sample) = (self.cursor(READ), Vec::new());
        let (mut inline, mut referenced) = (0, 0);
        entries.seek_to_first()?;
        while entries.valid() && sample.len() < positions.len() {
            let (key, stored) = (entries.key(), entries.value());
            inline += (key.user.len() + stored.len()) as u64;
            referenced += Pointer::of(key.kind(), stored).map_or(0, |one| u64::from(one.block.len));
            let end = scale(inline, meta.len, inline_len).saturating_add(referenced);
            while positions.get(sample.len()).is_some_and(|next| *next < end) {
                sample.push(SampledEntry::at(&entries));
            }
            entries.next()?;
        }
        Ok(sample)
    }

    /// The uncompressed size of the keys, values and pointers in the file itself.
    fn inline_len(&self) -> u64 {
        let meta = &self.properties().meta;
        let raw_len = meta.raw_key_len.saturating_add(meta.raw_value_len);
        raw_len.saturating_sub(meta.references.len())
    }

    /// The data block at a file offset: the user key of its index separator, and its end.
    fn block_at(&self, offset: u64) -> Result<Option<(Vec<u8>, u64)>> {
        let mut candidates = 0..self.top.len();
        while !candidates.is_empty() {
            let middle = candidates.start.midpoint(candidates.end);
            let block = self.partition(middle, READ)?;
            let index = self.index(&block, middle)?;
            match (0..index.len()).find(|&at| offset < index.handle(at).end()) {
                None => candidates.start = middle + 1,
                Some(_) if offset < index.base() => candidates.end = middle,
                Some(at) => return Ok(Some((index.separator(at).0, index.handle(at).end()))),
            }
        }
        Ok(None)
    }
}

impl SampledEntry {
    fn at(cursor: &impl Cursor) -> Self {
        let key = cursor.key();
        let (expiry, _) = key.kind().split(cursor.value());
        Self {
            user: key.user.to_vec(),
            seq: key.seq(),
            is_tombstone: key.kind() == Kind::Delete,
            deadline: split_deadline(expiry).map(|(deadline, _)| deadline),
        }
    }
}

/// `value * numerator / denominator`, without overflow.
fn scale(value: u64, numerator: u64, denominator: u64) -> u64 {
    let scaled = u128::from(value) * u128::from(numerator) / u128::from(denominator.max(1));
    u64::try_from(scaled).unwrap_or(u64::MAX)
}
