//! Reads the direct values to which the write-ahead log points, for recovery, verification, repair
//! and change feeds. `store::direct` writes them.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use ringwood_env::Disk;

use crate::batch::{BatchEntry, BatchReader, KeyspaceNumber};
use crate::cursor::ReadTier;
use crate::error::{Corruption, CorruptionKind, Result};
use crate::files::{FileNumber, value_log_path};
use crate::key::SeqNo;
use crate::manifest::State;
use crate::sstable::{Pointer, ValueLogReader};

/// Resolves the pointers of frames that were logged before its creation.
pub(crate) struct DirectReader<'a> {
    disk: &'a dyn Disk,
    directory: &'a Path,
    open: Option<(FileNumber, ValueLogReader)>,
    /// The value logs that were read, with their keyspaces.
    used: BTreeMap<FileNumber, KeyspaceNumber>,
}

impl<'a> DirectReader<'a> {
    pub(crate) fn new(disk: &'a dyn Disk, directory: &'a Path) -> Self {
        Self {
            disk,
            directory,
            open: None,
            used: BTreeMap::new(),
        }
    }

    /// Returns a frame's payload with values in place of the pointers of unflushed changes. The
    /// other pointers stay, because their files may be gone. A malformed payload is returned as it is.
    pub(crate) fn resolve<'p>(
        &mut self,
        state: &State,
        payload: &'p [u8],
        first_seq: SeqNo,
    ) -> Result<Cow<'p, [u8]>> {
        let entries = BatchReader::new(payload);
        if !entries.clone().flatten().any(|one| one.kind.is_separated()) {
            return Ok(payload.into());
        }
        let mut resolved = Vec::new();
        for (index, entry) in (0..).zip(entries) {
            let Ok(entry) = entry else {
                return Ok(payload.into());
            };
            match state.is_unflushed(entry.keyspace, first_seq.plus(index)) {
                true => (entry.with_value(entry.kind.inline(), &self.value(entry)?))
                    .encode_to(&mut resolved),
                false => entry.encode_to(&mut resolved),
            }
        }
        Ok(resolved.into())
    }

    /// Returns the stored form that the value of `entry` has without a pointer.
    pub(crate) fn value<'e>(&mut self, entry: BatchEntry<'e>) -> Result<Cow<'e, [u8]>> {
        if !entry.kind.is_separated() {
            return Ok(entry.value.into());
        }
        let invalid = || Corruption::new(self.directory, 0, CorruptionKind::Encoding);
        let pointer = Pointer::of(entry.kind, entry.value).ok_or_else(invalid)?;
        self.open.take_if(|(number, _)| *number != pointer.log);
        let (_, log) = match &mut self.open {
            Some(open) => open,
            none => {
                let path = value_log_path(self.directory, pointer.log);
                let log = ValueLogReader::open(self.disk, &path, pointer.log)?;
                none.insert((pointer.log, log))
            }
        };
        let block = Arc::new(log.read(ReadTier::Disk, pointer)?.unpack()?);
        let value = block.into_value().expect("it is from a value log");
        self.used.insert(pointer.log, entry.keyspace);
        let (deadline, _) = entry.kind.split(entry.value);
        Ok([deadline, &value].concat().into())
    }

    /// Returns the value logs that were read since the last call, with their keyspaces.
    pub(crate) fn take_used(&mut self) -> BTreeMap<FileNumber, KeyspaceNumber> {
        std::mem::take(&mut self.used)
    }
}
