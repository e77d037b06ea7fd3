//! Full verification of one table: checksums, key order, and the consistency of its index, filter
//! and properties.

use std::sync::Arc;

use super::block::{Block, BlockCursor, DataBlock};
use super::filter::{Filter, filter_hash};
use super::format::{BLOCK_HEADER_LEN, BlockHandle, BlockHeader, BlockKind, HEADER_LEN, check_of};
use super::index::IndexBlock;
use super::properties::TableProperties;
use super::reader::TableReader;
use super::tombstones::parse_tombstones;
use crate::cursor::ReadTier;
use crate::error::{CorruptionKind, Result};
use crate::key::InternalKey;
use crate::range_tombstone::RangeTombstone;

impl TableReader {
    /// Reads every block from the file and verifies it.
    ///
    /// Checks all checksums, the order of the entries, that the index, the hash indexes and the
    /// filter find every entry, that the blocks cover the whole file, and that the properties
    /// match.
    ///
    /// # Errors
    /// The first corruption found, or an I/O error.
    pub(crate) fn verify(&self) -> Result<()> {
        self.file.header()?;
        let filter = if self.footer.filter.is_empty() {
            None
        } else {
            Some(self.read_filter()?)
        };
        let mut walk = Walk {
            table: self,
            filter,
            cursor: BlockCursor::default(),
            last: None,
            seen: self.properties().emptied(),
        };
        let mut data_end = HEADER_LEN as u64;
        for number in 0..self.top.len() {
            data_end = walk.partition(number, data_end)?;
        }
        if data_end != self.footer.partitions.offset {
            return Err(self.file.malformed(data_end));
        }
        let tombstones = self.read_tombstones()?;
        let Walk { mut seen, last, .. } = walk;
        let last = last
            .as_ref()
            .and_then(|(user, trailer)| InternalKey::from_parts(user, *trailer));
        seen.finish(last, &tombstones);
        seen.data_len = data_end - HEADER_LEN as u64;
        if self.properties().meta.expiry_histogram.is_empty() {
            seen.meta.expiry_histogram = crate::sstable::ExpiryHistogram::default(); // older tables have none
        }
        if seen == *self.properties() {
            Ok(())
        } else {
            Err(self.file.malformed(self.footer.properties.offset))
        }
    }

    /// Fails unless the blocks add up to the fingerprint. An interrupted copy over this file could
    /// leave valid blocks of another store in front of this table's properties.
    pub(crate) fn verify_fingerprint(&self) -> Result<()> {
        let Some(fingerprint) = self.properties().meta.fingerprint else {
            return Ok(());
        };
        let (mut offset, mut sum) = (HEADER_LEN as u64, 0);
        while offset < self.footer.properties.offset {
            let bytes = self.file.read(offset, BLOCK_HEADER_LEN)?;
            let bytes = bytes.first_chunk().expect("so many were read");
            let header = BlockHeader::parse(bytes, self.file.number, offset)
                .map_err(|kind| self.file.corrupt(offset, kind))?;
            sum += u64::from(check_of(bytes));
            offset += header.block_len() as u64;
        }
        match sum == fingerprint {
            true => Ok(()),
            false => Err(self.file.corrupt(0, CorruptionKind::Foreign)),
        }
    }

    fn read_tombstones(&self) -> Result<Vec<RangeTombstone>> {
        let at = self.footer.tombstones;
        if at.is_empty() {
            return Ok(Vec::new());
        }
        let payload = self.file.block(at, BlockKind::RangeTombstones)?;
        parse_tombstones(payload.bytes()).map_err(|_| self.file.malformed(at.offset))
    }
}

struct Walk<'t> {
    table: &'t TableReader,
    filter: Option<Filter>,
    cursor: BlockCursor,
    /// User key and trailer of the last entry.
    last: Option<(Vec<u8>, u64)>,
    seen: TableProperties,
}

impl Walk<'_> {
    /// Verifies a partition and its blocks, which must start at `start`. Returns the end of the
    /// last block.
    fn partition(&mut self, number: usize, start: u64) -> Result<u64> {
        let at = self.table.top.handle(number);
        let partition = self.table.read_partition(ReadTier::Disk, at)?;
        if partition.base() != start {
            return Err(self.table.file.malformed(at.offset));
        }
        for entry in 0..partition.len() {
            self.block(&partition, entry)?;
        }
        if partition.separator(partition.len() - 1) != self.table.top.separator(number) {
            return Err(self.table.file.malformed(at.offset));
        }
        self.seen.index_partitions += 1;
        Ok(partition.end())
    }

    fn block(&mut self, partition: &IndexBlock, entry: usize) -> Result<()> {
        let handle = partition.handle(entry);
        let payload = self.table.file.block(handle, BlockKind::Data)?;
        let block =
            DataBlock::parse(payload).map_err(|_| self.table.file.malformed(handle.offset))?;
        let block = Arc::new(Block::Data(block));
        let mut cursor = std::mem::take(&mut self.cursor);
        cursor.set_block(Arc::clone(&block));
        let mut moved = cursor.seek_to_first();
        while moved.is_ok() && cursor.valid() {
            self.entry(&cursor, &block, handle, partition, entry)?;
            moved = cursor.next();
        }
        moved.map_err(|_| self.table.file.malformed(handle.offset))?;
        self.cursor = cursor;
        self.seen.data_blocks += 1;
        Ok(())
    }

    fn entry(
        &mut self,
        cursor: &BlockCursor,
        block: &Block,
        handle: BlockHandle,
        partition: &IndexBlock,
        entry: usize,
    ) -> Result<()> {
        let key = cursor.key();
        let (user, trailer) = (key.user, key.trailer());
        let is_in_order = self.last.as_ref().is_none_or(|(last, last_trailer)| {
            (&last[..], u64::MAX - last_trailer) < (user, u64::MAX - trailer)
        });
        if !is_in_order {
            return Err(self
                .table
                .file
                .corrupt(handle.offset, CorruptionKind::Order));
        }
        if partition.search(key) != entry {
            return Err(self.table.file.malformed(handle.offset));
        }
        let hash = filter_hash(user);
        let found = block
            .data()
            .and_then(|data| data.get(key, hash).ok().flatten());
        if found.is_none_or(|found| found.trailer != trailer || found.value != cursor.value_range())
        {
            return Err(self.table.file.malformed(handle.offset));
        }
        if self
            .filter
            .as_ref()
            .is_some_and(|filter| !filter.may_contain(hash))
        {
            return Err(self.table.file.malformed(self.table.footer.filter.offset));
        }
        let is_new_user = self.last.as_ref().is_none_or(|(last, _)| last != user);
        self.seen.filter_keys += u64::from(is_new_user && self.filter.is_some());
        self.seen
            .count(key, cursor.value())
            .map_err(|_| self.table.file.malformed(handle.offset))?;
        let (last, last_trailer) = self.last.get_or_insert_default();
        last.clear();
        last.extend_from_slice(user);
        *last_trailer = trailer;
        Ok(())
    }
}
