//! [`KeyRows`]: sorted rows of the keys table, packed for a load.
//!
//! ```text
//! XXH3 of the rest (8 bytes) | size of the rows (4 bytes) | LZ4 block with the rows
//! ```
//!
//! The rows are pairs of byte strings, as in the chunks of a snapshot. Their keys lack the slot and the table.

use std::mem;

use bytes::Bytes;
use ringwood_wire::{Reader, Writer};
use xxhash_rust::xxh3::xxh3_64;

use super::rows::record_header;
use crate::model::{Record, limits};

/// The rows of one [`LoadStep`](crate::model::LoadStep).
#[derive(Debug, Default)]
pub struct KeyRows {
    rows: Writer,
    /// The memory in which the headers of records are encoded.
    header: Writer,
}

impl KeyRows {
    /// Adds a key, which must follow the previous one.
    pub fn push(&mut self, key: &[u8], record: &Record) {
        let header = record_header(record, &mut self.header);
        self.rows.bytes(key);
        self.rows.count(header.len() + record.value.len());
        self.rows.put(header);
        self.rows.put(&record.value);
    }

    /// Like [`push`](Self::push), for a record in its stored form.
    pub(crate) fn push_stored(&mut self, key: &[u8], row: &[u8]) {
        self.rows.bytes(key);
        self.rows.bytes(row);
    }

    /// Removes the rows, and returns them compressed. A shard refuses more than the size of two transactions.
    pub fn pack(&mut self) -> Bytes {
        let rows = mem::take(&mut self.rows);
        let block = lz4::block::compress(rows.as_slice(), None, true).unwrap_or_default();
        [&xxh3_64(&block).to_le_bytes()[..], &block].concat().into()
    }

    /// Calls `store` with each row of `packed` and its key, to which it adds `prefix`. Returns `None` if the rows
    /// are damaged.
    pub(crate) fn unpack<E>(
        packed: &[u8],
        prefix: &[u8],
        mut store: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Option<Result<(), E>> {
        let (checksum, block) = packed.split_first_chunk()?;
        let len = u32::from_le_bytes(*block.first_chunk()?) as usize;
        if u64::from_le_bytes(*checksum) != xxh3_64(block) || len > 2 * limits::TRANSACTION_LEN_MAX
        {
            return None;
        }
        let rows = lz4::block::decompress(block, None).ok()?;
        let (mut rest, mut key) = (Reader(&rows), prefix.to_vec());
        while !rest.is_empty() {
            key.truncate(prefix.len());
            key.extend_from_slice(rest.bytes()?);
            if let Err(error) = store(&key, rest.bytes()?) {
                return Some(Err(error));
            }
        }
        Some(Ok(()))
    }
}
