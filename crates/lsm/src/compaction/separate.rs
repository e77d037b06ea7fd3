//! Key-value separation: on their way into a table, long values go to a value log and leave a pointer.
//!
//! # Invariants
//! - `values-2`: where its value stands changes nothing else of an entry: key, sequence number and deadline stay.
//!   What is kept was decided before, as for any entry, so moving values needs no rules of its own for
//!   snapshots, deletes or writers.

use super::files::TableFiles;
use super::output::NewTables;
use crate::error::Result;
use crate::files::FileNumber;
use crate::injected_bugs::{Plant, is_planted};
use crate::key::{InternalKey, Kind};
use crate::options::KeyspaceOptions;
use crate::sstable::{Pointer, References, TableWriter, ValueLogMeta, ValueLogWriter};
use crate::tables::values::{self, ValueScan};

/// Makes tables, and value logs beside them.
pub(crate) struct Separating<N> {
    files: TableFiles<N>,
    value_len_min: usize,
    /// Bytes at which a log is full.
    log_len: u64,
    /// Logs whose values move into the new ones, and what reads them.
    drained: References,
    values: ValueScan,
    log: Option<ValueLogWriter>,
    full: Vec<ValueLogMeta>,
    written: u64,
    /// What is stored of the present entry.
    entry: Vec<u8>,
}

impl<N: FnMut() -> FileNumber> Separating<N> {
    pub(crate) fn new(
        files: TableFiles<N>,
        options: &KeyspaceOptions,
        drained: References,
        values: ValueScan,
    ) -> Self {
        Self {
            files,
            value_len_min: options
                .value_log
                .map_or(usize::MAX, |log| log.value_len_min),
            log_len: options.table_len,
            drained,
            values,
            log: None,
            full: Vec::new(),
            written: 0,
            entry: Vec::new(),
        }
    }

    /// Puts a value, or the one that a pointer leads to, into a new log, if it belongs there.
    fn place(&mut self, kind: Kind, value: &[u8]) -> Result<Option<Pointer>> {
        let old = kind
            .is_separated()
            .then(|| values::decode(value))
            .transpose()?;
        let moves = match old {
            Some(old) => self.drained.contains(old.log),
            None => value.len() >= self.value_len_min,
        };
        if !moves {
            return Ok(None);
        }
        let log = match &mut self.log {
            Some(log) => log,
            none => none.insert(self.files.create_value_log()?),
        };
        let pointer = match old {
            Some(old) => self
                .values
                .with_stored(old, |value| log.add_stored(value))?,
            None => log.add(value)?,
        };
        self.written += u64::from(pointer.block.len);
        if log.len() >= self.log_len {
            self.finish_log()?;
        }
        Ok(Some(pointer))
    }

    fn finish_log(&mut self) -> Result<()> {
        self.full
            .extend(self.log.take().map(ValueLogWriter::finish).transpose()?);
        Ok(())
    }
}

impl<N: FnMut() -> FileNumber> NewTables for Separating<N> {
    type Table = TableWriter;

    fn create(&mut self) -> Result<TableWriter> {
        self.files.create()
    }

    fn add(&mut self, table: &mut TableWriter, key: InternalKey<'_>, stored: &[u8]) -> Result<()> {
        let Some(mut kind) = key.kind().separated() else {
            return table.add(key, stored);
        };
        let (mut deadline, value) = kind.split(stored);
        let Some(pointer) = self.place(key.kind(), value)? else {
            return table.add(key, stored);
        };
        if is_planted(Plant::CollectorDropsValue)
            && key.kind().is_separated()
            && table.entries() == 2
        {
            return Ok(());
        }
        if is_planted(Plant::MoveForgetsDeadline) && key.kind().is_separated() {
            (kind, deadline) = (Kind::Pointer, &[]);
        }
        // INVARIANT values-2.
        self.entry.clear();
        self.entry.extend_from_slice(deadline);
        pointer.encode_to(&mut self.entry);
        table.add(InternalKey::new(key.user, key.seq(), kind), &self.entry)
    }

    fn values_len(&self) -> u64 {
        self.written
    }

    fn finish_values(&mut self) -> Result<Vec<ValueLogMeta>> {
        self.finish_log()?;
        if !self.full.is_empty() {
            self.files.sync_names()?;
        }
        Ok(std::mem::take(&mut self.full))
    }

    fn abandon(&mut self) {
        self.log = None;
        self.files.abandon();
    }
}
