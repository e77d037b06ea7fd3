//! Reads a segment frame by frame while the log is written.

use ringwood_env::Disk;

use super::format::FrameHeader;
use super::segment_reader::{LiveSegment, SegmentReader, open};
use crate::error::Result;

/// A segment, up to its `end` where that is given.
pub(crate) struct Tail<'a>(SegmentReader<'a>);

impl<'a> Tail<'a> {
    pub(crate) fn open(disk: &dyn Disk, segment: &'a LiveSegment) -> Result<Self> {
        let file = open(disk, &segment.path)?;
        // INVARIANT wal-5: pages that direct writes are still to come to stay out of the cache.
        file.will_read_at_random();
        SegmentReader::new(file, segment, Vec::new()).map(Self)
    }

    /// The whole frame that stands at `offset`, if one does, with its payload.
    pub(crate) fn frame(&mut self, offset: u64) -> Result<Option<(FrameHeader, &[u8])>> {
        self.0.frame(offset)
    }
}
