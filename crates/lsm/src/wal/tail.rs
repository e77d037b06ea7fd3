//! Reads a segment frame by frame while the log is written.

use std::io::ErrorKind;

use ringwood_env::Disk;

use super::format::FrameHeader;
use super::segment_reader::{LiveSegment, SegmentReader, open};
use crate::error::{Error, Result};

/// A segment, up to its `end` where that is given.
pub(crate) struct Tail<'a>(SegmentReader<'a>);

impl<'a> Tail<'a> {
    pub(crate) fn open(disk: &dyn Disk, segment: &'a LiveSegment) -> Result<Self> {
        let file = open(disk, &segment.path)?;
        // INVARIANT wal-5: pages that direct writes are still to come to stay out of the cache.
        file.will_read_at_random();
        SegmentReader::new(file, segment, Vec::new()).map(Self)
    }

    /// Makes durable what a process that is gone has left in a segment.
    pub(crate) fn sync(disk: &dyn Disk, segment: &LiveSegment) -> Result<()> {
        match open(disk, &segment.path)?.sync() {
            // What a file system says that never writes.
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

    /// The whole frame that stands at `offset`, if one does, with its payload.
    pub(crate) fn frame(&mut self, offset: u64) -> Result<Option<(FrameHeader, &[u8])>> {
        self.0.frame(offset)
    }
}
