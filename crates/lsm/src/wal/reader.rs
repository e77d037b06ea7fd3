//! Replays the write-ahead log, and distinguishes a torn tail from corruption.
//!
//! Frames are read in order until one is missing. The data after that point decides the result:
//!
//! - No frame of this log follows: the log ends here.
//! - Frames or parts of frames follow, but no watermark covers the missing bytes. This is a *torn
//!   tail* of unsynced writes. It is reported and not replayed (`wal-2`).
//! - A later frame has a watermark beyond the hole. This is [`Corruption`] (`wal-3`).
//!
//! A frame with a single wrong byte is corrected first (`wal-7`).
//!
//! The replayed frames may exist only in the page cache. A caller that relies on them must use
//! [`recover`](fn@super::recover).

use std::ops::Range;
use std::path::{Path, PathBuf};
#[cfg(any(fuzzing, test))]
use std::sync::Arc;

use ringwood_env::Disk;
#[cfg(any(fuzzing, test))]
use ringwood_env::DiskFile;

use super::format::{FIRST_FRAME, FRAME_HEADER_LEN, FrameHeader, LogPosition};
use super::segment_reader::{LiveSegment, SegmentReader};
use crate::error::{Corruption, CorruptionKind, Error, Result};
use crate::files::FileNumber;
use crate::key::SeqNo;

/// A commit group read from the log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RecoveredFrame<'a> {
    pub(crate) first_seq: SeqNo,
    /// Entries in the payload; at least 1.
    pub(crate) count: u32,
    pub(crate) time_ms: u64,
    /// The concatenated batches.
    pub(crate) payload: &'a [u8],
    pub(crate) file: &'a Path,
    /// The position of the frame.
    pub(crate) position: LogPosition,
    /// The size of the frame in the file.
    len: u64,
}

impl<'a> RecoveredFrame<'a> {
    /// The position of the end of the frame.
    pub(crate) fn end(&self) -> LogPosition {
        LogPosition {
            offset: self.position.offset + self.len,
            ..self.position
        }
    }

    /// The group in the frame at `offset`, or `None` if the frame is a marker.
    pub(super) fn new(
        header: &FrameHeader,
        payload: &'a [u8],
        file: &'a Path,
        offset: u64,
    ) -> Option<Self> {
        (header.count > 0).then_some(Self {
            first_seq: header.first_seq,
            count: header.count,
            time_ms: header.time_ms,
            payload,
            file,
            position: LogPosition {
                log: header.log,
                offset,
            },
            len: header.frame_len(),
        })
    }
}

/// The incomplete data after the last intact frame, which recovery skips.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TornTail {
    pub(crate) file: PathBuf,
    pub(crate) offset: u64,
    /// Bytes from `offset` to the end of the last frame fragment, in this segment and later ones.
    pub(crate) skipped_bytes: u64,
}

/// The result of a replay.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Recovered {
    /// The end of the last frame, or the start of the first segment if there are no frames. `None`
    /// if there are no segments.
    pub(crate) end: Option<LogPosition>,
    pub(crate) torn: Option<TornTail>,
    /// Whether the log was closed cleanly, so that nothing can be missing.
    pub(crate) clean_close: bool,
    /// The single-byte errors that were corrected (`wal-7`).
    pub(crate) corrected: Vec<Corruption>,
    /// The last frame's timestamp, or 0 if there are no frames.
    pub(crate) last_time_ms: u64,
    /// The sequence number after the last entry, or `None` if there are no frames.
    pub(crate) next_seq: Option<SeqNo>,
}

/// Passes each group in the ordered `segments` to `replay`. Writes nothing, so the groups may exist
/// only in the page cache.
///
/// # Errors
/// [`Error::Corruption`] if durable bytes are missing or corrupt. The groups replayed until then
/// are a prefix of the writes, which only a repair may use. Also [`Error::UnsupportedFormat`],
/// [`Error::Io`] and any error of `replay`.
pub(crate) fn read_log(
    disk: &dyn Disk,
    segments: &[LiveSegment],
    replay: &mut dyn FnMut(RecoveredFrame<'_>) -> Result<()>,
) -> Result<Recovered> {
    Ok(replay_all(disk, segments, replay)?.finish())
}

/// Like [`read_log`], but returns the full state of the replay.
pub(super) fn replay_all(
    disk: &dyn Disk,
    segments: &[LiveSegment],
    replay: &mut dyn FnMut(RecoveredFrame<'_>) -> Result<()>,
) -> Result<Recovery> {
    let mut recovery = Recovery::new(segments);
    let mut window = Vec::new();
    for segment in segments {
        let mut reader = SegmentReader::open(disk, segment, window)?;
        recovery.segment(&mut reader, segment.end, replay)?;
        window = reader.into_window();
    }
    Ok(recovery)
}

/// Whether a segment contains a frame. A file that is not a valid segment contains none.
///
/// # Errors
/// [`Error::Io`].
pub(crate) fn holds_frames(disk: &dyn Disk, segment: &LiveSegment) -> Result<bool> {
    match SegmentReader::open(disk, segment, Vec::new()) {
        Ok(mut reader) => Ok(reader.frame(FIRST_FRAME)?.is_some()),
        Err(Error::Corruption(_) | Error::UnsupportedFormat { .. }) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Like [`read_log`], for one segment that is already open.
#[cfg(any(fuzzing, test))]
pub(super) fn replay_file(
    file: Arc<dyn DiskFile>,
    segment: &LiveSegment,
    replay: &mut dyn FnMut(RecoveredFrame<'_>) -> Result<()>,
) -> Result<Recovered> {
    let mut recovery = Recovery::new(std::slice::from_ref(segment));
    let mut reader = SegmentReader::new(file, None, segment, Vec::new())?;
    recovery.segment(&mut reader, segment.end, replay)?;
    Ok(recovery.finish())
}

/// The state of a replay.
pub(super) struct Recovery {
    state: Recovered,
    /// The highest watermark of the accepted frames. The log is certainly durable up to it.
    durable: Option<LogPosition>,
    /// The end of the accepted frames in each segment.
    accepted: Vec<LogPosition>,
    /// The accepted frames that needed a correction.
    corrected: Vec<CorrectedFrame>,
    /// The positions at which reading stopped since the last accepted frame. Any hole is at one of
    /// them.
    stops: Vec<Stop>,
    /// Whether the last segment ended at its seal. The next segment may then skip sequence numbers,
    /// because the open that sealed the log knew of used numbers from the manifest.
    is_sealed: bool,
    /// Whether a segment follows that seal, which means that the log was reopened. A cleanly closed
    /// log is sealed too, but nothing follows it.
    is_reopened: bool,
}

struct CorrectedFrame {
    log: FileNumber,
    bytes: Range<u64>,
    damage: Corruption,
}

struct Stop {
    file: PathBuf,
    offset: u64,
    /// Whether a corrupt frame of this segment is at this offset.
    damaged: bool,
    /// Whether a frame header of this segment is at or after this offset.
    followed: bool,
    /// Bytes up to the end of the last frame fragment.
    skipped_bytes: u64,
}

impl Recovery {
    fn new(segments: &[LiveSegment]) -> Self {
        let first = segments.first();
        Self {
            state: Recovered {
                end: first.map(|segment| LogPosition::start_of(segment.number)),
                ..Recovered::default()
            },
            durable: None,
            accepted: Vec::new(),
            corrected: Vec::new(),
            stops: Vec::new(),
            is_sealed: false,
            is_reopened: false,
        }
    }

    fn segment(
        &mut self,
        reader: &mut SegmentReader<'_>,
        sealed_end: Option<u64>,
        replay: &mut dyn FnMut(RecoveredFrame<'_>) -> Result<()>,
    ) -> Result<()> {
        self.is_reopened = self.is_sealed;
        let offset = self.accept_frames(reader, replay)?;
        self.accepted.push(LogPosition {
            log: reader.number(),
            offset,
        });
        match sealed_end {
            Some(end) if end == offset => {
                self.is_sealed = true;
                self.is_reopened = false;
                Ok(())
            }
            // An earlier recovery made everything up to the seal durable, so frames are missing.
            Some(_) => {
                self.stop(reader, offset)?;
                Err(self.missing_record())
            }
            None if self.was_closed_at(reader, offset) => Ok(()),
            None => self.scan_remainder(reader, offset),
        }
    }

    /// Replays the frames that continue the log. Returns the offset of the first that does not.
    fn accept_frames(
        &mut self,
        reader: &mut SegmentReader<'_>,
        replay: &mut dyn FnMut(RecoveredFrame<'_>) -> Result<()>,
    ) -> Result<u64> {
        let file = reader.path;
        let mut offset = FIRST_FRAME;
        while let Some((header, payload)) = reader.frame(offset)? {
            if !self.is_continued_by(&header) {
                break;
            }
            if let Some(group) = RecoveredFrame::new(&header, payload, file, offset) {
                replay(group)?;
            }
            let end = header.next_offset(offset);
            if let Some(damage) = reader.corrected(offset) {
                self.corrected.push(CorrectedFrame {
                    log: header.log,
                    bytes: offset..end,
                    damage,
                });
            }
            offset = end;
            self.stops.clear();
            self.is_sealed = false;
            self.durable = self.durable.max(Some(header.durable));
            self.state = Recovered {
                end: Some(LogPosition {
                    log: header.log,
                    offset,
                }),
                torn: None,
                corrected: Vec::new(),
                clean_close: header.end,
                last_time_ms: header.time_ms,
                next_seq: Some(header.next_seq()),
            };
        }
        Ok(offset)
    }

    /// INVARIANT wal-2: no frame is accepted after a gap. The very first frame, or the first after
    /// a seal, may skip numbers. It must be in the very next segment, because the writer never
    /// leaves a segment empty.
    fn is_continued_by(&self, header: &FrameHeader) -> bool {
        match self.state.next_seq {
            Some(seq) if self.is_sealed && self.stops.is_empty() => header.first_seq >= seq,
            Some(seq) => header.first_seq == seq,
            None => self.stops.is_empty(),
        }
    }

    /// Scans the rest of the segment after the accepted frames.
    fn scan_remainder(&mut self, reader: &mut SegmentReader<'_>, from: u64) -> Result<()> {
        let accepted = self.state.end.expect("there is a segment");
        let durable = self.stop(reader, from)?;
        // INVARIANT wal-3: a hole below a watermark is corruption.
        if durable.is_some_and(|durable| durable > accepted) {
            return Err(self.missing_record());
        }
        Ok(())
    }

    /// Records that reading stopped at `from`, and returns the highest watermark found after it.
    fn stop(&mut self, reader: &mut SegmentReader<'_>, from: u64) -> Result<Option<LogPosition>> {
        let damaged = reader.is_damaged_at(from)?;
        let mut end = from + if damaged { FRAME_HEADER_LEN as u64 } else { 0 };
        let mut durable = None;
        let mut offset = from;
        while let Some((at, header)) = reader.find_header(offset)? {
            durable = durable.max(Some(header.durable));
            offset = header.next_offset(at);
            end = offset.min(reader.limit);
        }
        self.stops.push(Stop {
            file: reader.path.to_owned(),
            offset: from,
            damaged,
            followed: durable.is_some(),
            skipped_bytes: end - from,
        });
        Ok(durable)
    }

    /// Reports the missing record at its most likely position: the first stop with a fragment of
    /// it.
    fn missing_record(&self) -> Error {
        let damaged = self.stops.iter().find(|stop| stop.damaged);
        let kind = match damaged {
            Some(_) => CorruptionKind::Checksum,
            None => CorruptionKind::MissingRecord,
        };
        let stop = damaged.unwrap_or(&self.stops[0]);
        Corruption::new(&stop.file, stop.offset, kind).into()
    }

    fn was_closed_at(&self, reader: &SegmentReader<'_>, offset: u64) -> bool {
        let here = LogPosition {
            log: reader.number(),
            offset,
        };
        self.state.clean_close && self.state.end == Some(here)
    }

    /// For each segment, the accepted bytes that no watermark covers.
    pub(super) fn doubtful(&self) -> impl Iterator<Item = Range<u64>> {
        self.accepted.iter().map(|end| {
            let start = LogPosition::start_of(end.log);
            let from = self.durable.map_or(start, |durable| durable.max(start));
            if from < *end {
                from.offset..end.offset
            } else {
                0..0
            }
        })
    }

    /// The byte ranges of the corrected frames in segment `log`.
    pub(super) fn corrected_in(&self, log: FileNumber) -> impl Iterator<Item = Range<u64>> {
        let corrected = self.corrected.iter().filter(move |frame| frame.log == log);
        corrected.map(|frame| frame.bytes.clone())
    }

    pub(super) fn finish(mut self) -> Recovered {
        // If the log was reopened after a clean close, all writes after the seal may have been
        // lost.
        self.state.clean_close &= !(self.is_sealed && self.is_reopened);
        let damaged = self.stops.iter().find(|stop| stop.damaged);
        let has_hole = self.stops.iter().any(|stop| stop.followed);
        let torn = damaged.or_else(|| has_hole.then(|| &self.stops[0]));
        self.state.torn = torn.map(|stop| TornTail {
            file: stop.file.clone(),
            offset: stop.offset,
            skipped_bytes: self.stops.iter().map(|stop| stop.skipped_bytes).sum(),
        });
        self.state.corrected = self
            .corrected
            .into_iter()
            .map(|frame| frame.damage)
            .collect();
        self.state
    }
}
