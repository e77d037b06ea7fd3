//! [`KeyRows`]: sorted rows of the keys table, [`packed`] for a load.
//!
//! The rows are pairs of byte strings, as in the chunks of a snapshot. Their keys lack the slot and the table.

use bytes::Bytes;
use ringwood_wire::{Reader, Writer, packed};

use super::rows::record_header;
use crate::model::Record;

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

    /// Removes the rows, and returns them compressed.
    pub fn pack(&mut self) -> Bytes {
        let rows = packed::pack(self.rows.as_slice());
        self.rows.clear();
        rows
    }

    /// Calls `store` with each row of `packed` and its key, to which it adds `prefix`. Returns `None` if the rows
    /// are damaged.
    pub fn unpack<E>(
        packed: &Bytes,
        prefix: &[u8],
        mut store: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Option<Result<(), E>> {
        let rows = packed::unpack(packed)?;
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
