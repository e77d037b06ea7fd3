//! Reads a log segment while the log is being written, for the change feed.

use std::io::ErrorKind;

use ringwood_env::Disk;

use super::format::FrameHeader;
use super::segment_reader::{LiveSegment, SegmentReader, open};
use crate::encryption::data_keys_of;
use crate::error::{Error, Result};

/// A reader of one segment, up to its `end` if that is set.
pub(crate) struct Tail<'a>(SegmentReader<'a>);

impl<'a> Tail<'a> {
    pub(crate) fn open(disk: &dyn Disk, segment: &'a LiveSegment) -> Result<Self> {
        let file = open(disk, &segment.path)?;
        // INVARIANT wal-5: disable read-ahead, so that pages awaiting direct writes stay out of the
        // cache.
        file.will_read_at_random();
        SegmentReader::new(file, data_keys_of(disk).as_ref(), segment, Vec::new()).map(Self)
    }

    /// Syncs the bytes that a previous process left in a segment.
    pub(crate) fn sync(disk: &dyn Disk, segment: &LiveSegment) -> Result<()> {
        match open(disk, &segment.path)?.sync() {
            // A read-only file system has nothing to sync.
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::ReadOnlyFilesystem | ErrorKind::InvalidInput
                ) =>
            {
                Ok(())
            }
            synced => synced.map_err(|error| Error::io("sync", &segment.path, error)),
        }
    }

    /// The header and payload of the intact frame at `offset`, if there is one.
    pub(crate) fn frame(&mut self, offset: u64) -> Result<Option<(FrameHeader, &[u8])>> {
        self.0.frame(offset)
    }
}
