//! Replays the log and makes the replayed frames durable (`wal-6`).
//!
//! A sync alone is not enough. If a sync of the previous process failed, the kernel has marked the
//! unsaved pages clean and still serves them from the cache, so the next sync succeeds without
//! writing them. Such pages cannot be detected. Every byte that no watermark covers is therefore
//! rewritten unchanged and then synced.

use std::io;
use std::ops::Range;

use ringwood_env::{Disk, DiskFile, OpenMode};

use super::format::to_usize;
use super::reader::{Recovered, RecoveredFrame, read_log, replay_all};
use super::segment_reader::{LiveSegment, SegmentReader};
use crate::error::{Corruption, CorruptionKind, Error, Result};
use crate::injected_bugs::{Plant, is_planted};
use crate::util::scoped_thread::spawn_scoped;

/// Bytes per write, unless a single frame is larger.
const WRITE_LEN: usize = 1 << 20;

/// Like [`read_log`], but the replayed groups are durable on return.
///
/// # Errors
/// See [`read_log`].
pub(crate) fn recover(
    disk: &dyn Disk,
    segments: &[LiveSegment],
    replay: &mut dyn FnMut(RecoveredFrame<'_>) -> Result<()>,
) -> Result<Recovered> {
    let recovery = replay_all(disk, segments, replay)?;
    // INVARIANT wal-6. This also applies after a clean close, because writing the end marker may
    // have failed.
    for (segment, doubtful) in segments.iter().zip(recovery.doubtful()) {
        // An earlier recovery has already made a sealed segment durable.
        let doubtful = Some(doubtful).filter(|range| segment.end.is_none() && !range.is_empty());
        let is_left_out = |frame: &Range<u64>| match &doubtful {
            Some(range) => !range.contains(&frame.start),
            None => true,
        };
        // INVARIANT wal-7: rewrite corrected frames, because a second wrong byte would be
        // uncorrectable.
        let corrected: Vec<_> = recovery
            .corrected_in(segment.number)
            .filter(is_left_out)
            .collect();
        for range in corrected.into_iter().chain(doubtful) {
            rewrite(disk, segment, range)?;
        }
    }
    Ok(recovery.finish())
}

/// Like [`recover`], but faster on two cores: a second thread reads the log and makes it durable
/// while this thread replays it.
///
/// # Errors
/// See [`recover`]. Also [`Error::Io`] if the two threads read different data. The log may have
/// been rewritten and corrected even if `replay` failed.
pub(crate) fn recover_in_parallel(
    disk: &dyn Disk,
    segments: &[LiveSegment],
    replay: &mut dyn FnMut(RecoveredFrame<'_>) -> Result<()>,
) -> Result<Recovered> {
    std::thread::scope(|scope| {
        let secure = || recover(disk, segments, &mut |_| Ok(()));
        let Some(secured) = spawn_scoped(scope, "ringwood-open", secure) else {
            return recover(disk, segments, replay);
        };
        let replayed = read_log(disk, segments, replay);
        // ORDER: as in `recover`, report corruption in preference to a write error.
        let (replayed, secured) = (replayed?, secured()?);
        // INVARIANT wal-6: unsaved pages may have been evicted from the cache between the two
        // reads.
        match secured.end.min(replayed.end) {
            Some(end) if secured.end != replayed.end => {
                let segment = segments.iter().find(|segment| segment.number == end.log);
                let path = &segment.expect("it was read").path;
                let changed = io::Error::other(
                    "the file changed while it was being read; open the store again",
                );
                Err(Error::io("read", path, changed))
            }
            // Only that thread saw every byte before its correction.
            _ => Ok(secured),
        }
    })
}

/// Rewrites and syncs the whole frames in `range`, with any corrections applied.
///
/// # Errors
/// [`Error::Io`], or [`Error::Corruption`] if a frame has become unreadable. The segment's logical
/// contents are unchanged.
fn rewrite(disk: &dyn Disk, segment: &LiveSegment, range: Range<u64>) -> Result<()> {
    let path = &segment.path;
    let file = disk
        .open(path, OpenMode::Write)
        .map_err(|error| Error::io("open", path, error))?;
    if !is_planted(Plant::ReplayedNotRewritten) {
        let mut reader = SegmentReader::open(disk, segment, Vec::new())?;
        copy_frames(&mut reader, &*file, range)?;
    }
    file.sync().map_err(|error| Error::io("sync", path, error))
}

/// Rewrites the frames of `range` in place. Each is verified again, in case the disk now returns
/// different bytes.
fn copy_frames(reader: &mut SegmentReader<'_>, to: &dyn DiskFile, range: Range<u64>) -> Result<()> {
    let path = reader.path;
    let (mut at, mut start, mut bytes) = (range.start, range.start, Vec::new());
    while at < range.end {
        let Some((header, frame)) = reader.frame_bytes(at)? else {
            return Err(Corruption::new(path, at, CorruptionKind::Checksum).into());
        };
        bytes.extend_from_slice(frame);
        at = header.next_offset(at);
        bytes.resize(to_usize(at - start), 0);
        if bytes.len() >= WRITE_LEN || at >= range.end {
            to.write_at(&bytes, start)
                .map_err(|error| Error::io("write", path, error))?;
            bytes.clear();
            start = at;
        }
    }
    Ok(())
}
