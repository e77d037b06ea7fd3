//! Salvages every intact frame of a corrupt log, including frames after a hole.
//!
//! Recovery rejects such frames (`wal-2`), but a repair keeps them. The salvage reports the missing
//! byte ranges, and derives the number of lost changes from the sequence numbers on both sides.

use std::ops::Range;
use std::path::PathBuf;

use ringwood_env::Disk;

use super::format::{FIRST_FRAME, FRAME_ALIGNMENT};
use super::reader::RecoveredFrame;
use super::segment_reader::{LiveSegment, SegmentReader};
use crate::error::{Corruption, CorruptionKind, Error, Result};
use crate::key::SeqNo;

/// A larger gap in sequence numbers was skipped by crash recovery; no log holds this many changes.
const GAP_MAX: u64 = 1 << 31;

/// A range of the log that could not be salvaged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LostFrames {
    pub(crate) file: PathBuf,
    /// Empty if the file is missing or entirely unreadable.
    pub(crate) bytes: Range<u64>,
    pub(crate) kind: CorruptionKind,
    /// The number of changes lost here and in directly following holes, if known.
    pub(crate) entries: Option<u64>,
}

/// The damage found in a log.
#[derive(Debug, Default)]
pub(crate) struct Salvaged {
    pub(crate) lost: Vec<LostFrames>,
    /// Single-byte errors that were corrected without loss.
    pub(crate) corrected: Vec<Corruption>,
}

/// Passes every intact frame of the ordered `segments` to `replay`, and returns the damage found.
/// Unreadable parts count as holes.
///
/// # Errors
/// [`Error::UnsupportedFormat`], a [missing permission or descriptor](Error::is_refusal), or an
/// error of `replay`.
pub(crate) fn salvage(
    disk: &dyn Disk,
    segments: &[LiveSegment],
    replay: &mut dyn FnMut(RecoveredFrame<'_>) -> Result<()>,
) -> Result<Salvaged> {
    let mut salvage = Salvage {
        next_seq: None,
        holes: Vec::new(),
        found: Salvaged::default(),
    };
    for segment in segments {
        match SegmentReader::open_cut(disk, segment) {
            Ok(mut reader) => salvage.segment(&mut reader, segment.end, replay)?,
            Err(Error::Corruption(damage)) => salvage.miss(damage.file, 0..0, damage.kind),
            Err(error) if error.is_refusal() => return Err(error),
            Err(Error::Io { path, .. }) => salvage.miss(path, 0..0, CorruptionKind::Unreadable),
            Err(error) => return Err(error),
        }
    }
    let is_certain = |hole: &LostFrames| hole.kind != CorruptionKind::MissingRecord;
    salvage.holes.retain(is_certain);
    salvage.found.lost.append(&mut salvage.holes);
    Ok(salvage.found)
}

struct Salvage {
    next_seq: Option<SeqNo>,
    /// The holes since the last frame. They count as lost unless the next frame shows that nothing
    /// is missing.
    holes: Vec<LostFrames>,
    found: Salvaged,
}

impl Salvage {
    fn segment(
        &mut self,
        reader: &mut SegmentReader<'_>,
        sealed_end: Option<u64>,
        replay: &mut dyn FnMut(RecoveredFrame<'_>) -> Result<()>,
    ) -> Result<()> {
        let file = reader.path;
        let mut at = FIRST_FRAME;
        let mut hole = None;
        while let Some(found) = find_frame(reader, at, self.next_seq) {
            if found > at {
                self.miss(file.to_owned(), at..found, CorruptionKind::Checksum);
            }
            // The frame was intact a moment ago. If the disk now returns other bytes, treat the
            // rest as a hole.
            let Ok(Some((header, payload))) = reader.frame(found) else {
                hole = Some(found);
                break;
            };
            self.resolve(header.first_seq);
            self.next_seq = Some(header.next_seq());
            if let Some(group) = RecoveredFrame::new(&header, payload, file, found) {
                replay(group)?;
            }
            at = header.next_offset(found);
            self.found.corrected.extend(reader.corrected(found));
        }
        let (start, limit) = (hole.unwrap_or(at), reader.limit);
        let falls_short = sealed_end.is_some_and(|end| start < end);
        if let Some(cut) = reader.cut_at() {
            // The truncated part may have held frames.
            self.miss(
                file.to_owned(),
                start.min(cut)..cut,
                CorruptionKind::Truncated,
            );
        } else if falls_short || hole.is_some() || has_pieces(reader, start) {
            self.miss(file.to_owned(), start..limit, CorruptionKind::Checksum);
        } else {
            // There is no evidence of lost frames here, unless the next frame skips numbers.
            self.suspect(file.to_owned(), start..start);
        }
        Ok(())
    }

    fn miss(&mut self, file: PathBuf, bytes: Range<u64>, kind: CorruptionKind) {
        self.holes.push(LostFrames {
            file,
            bytes,
            kind,
            entries: None,
        });
    }

    fn suspect(&mut self, file: PathBuf, bytes: Range<u64>) {
        self.miss(file, bytes, CorruptionKind::MissingRecord);
    }

    /// Decides which pending holes are losses, given that the next frame starts at `seq`.
    fn resolve(&mut self, seq: SeqNo) {
        let missing = self
            .next_seq
            .map(|expected| seq.get().saturating_sub(expected.get()));
        let is_suspicion = |hole: &LostFrames| hole.kind == CorruptionKind::MissingRecord;
        match missing {
            // The log continues without a gap.
            Some(0) => self.holes.clear(),
            // Crash recovery skipped these numbers, so the gap is not evidence of a loss.
            Some(GAP_MAX..) | None => self.holes.retain(|hole| !is_suspicion(hole)),
            Some(entries) => {
                if self.holes.iter().any(|hole| !is_suspicion(hole)) {
                    self.holes.retain(|hole| !is_suspicion(hole));
                }
                if let Some(first) = self.holes.first_mut() {
                    first.entries = Some(entries);
                }
            }
        }
        self.found.lost.append(&mut self.holes);
    }
}

/// The offset of the next intact frame that is not older than the previous one.
fn find_frame(reader: &mut SegmentReader<'_>, from: u64, next_seq: Option<SeqNo>) -> Option<u64> {
    let mut at = from;
    loop {
        if let Ok(Some((header, _))) = reader.frame(at)
            && next_seq.is_none_or(|next| header.first_seq >= next)
        {
            return Some(at);
        }
        let behind = at + FRAME_ALIGNMENT as u64;
        (at, _) = reader.find_header(behind).ok()??;
    }
}

/// Whether there is a frame fragment at or after `from`.
fn has_pieces(reader: &mut SegmentReader<'_>, from: u64) -> bool {
    let damaged = reader.is_damaged_at(from);
    !matches!(damaged, Ok(false)) || !matches!(reader.find_header(from), Ok(None))
}

impl LostFrames {
    pub(crate) fn to_corruption(&self) -> Corruption {
        Corruption::new(&self.file, self.bytes.start, self.kind)
    }
}
