//! Appends commit groups to the write-ahead log.
//!
//! A *synced* group is written with direct I/O and is durable when the write returns. A *buffered*
//! group goes to the page cache, and its segment is *dirty* until it is synced. A synced group that
//! follows buffered ones also goes to the page cache, and then all dirty segments are synced,
//! oldest first.
//!
//! A buffered write that reaches a new page overwrites whole pages, padding with zeros in steps of
//! [`PREFILL_LEN`]. Otherwise the kernel would read each page of a recycled segment from disk
//! before modifying it, which takes 14 µs instead of 0.8 µs for a 1 KiB put.
//!
//! The writer has no thread of its own; the commit leader uses it. Other threads can sync
//! concurrently through [`Dirty`].
//!
//! On a copy-on-write file system, such as btrfs or ZFS, even an overwrite can run out of space. The
//! writer then repeats it with the space of the disk reserve. If that fails too and the frame is
//! incomplete, the writer refuses the group and *abandons* the segment (`wal-9`).
//!
//! *Durability on return*: a group written with [`Durability::Synced`], and everything before it,
//! survives a power failure. A group written with [`Durability::Buffered`] survives a crash of the
//! process. After an error neither holds for that group. Any error other than a refusal makes the
//! writer reject further writes.

use std::sync::Arc;

use ringwood_env::DiskFile;

use super::format::{
    FIRST_FRAME, FRAME_HEADER_LEN, FrameHeader, LogPosition, PAGE_LEN, RESERVED_LEN, checksum,
    payload_hash, to_usize,
};
use super::frame::Frame;
use super::segment::Segment;
use crate::error::{Error, Result};
use crate::files::FileNumber;
use crate::key::SeqNo;
use crate::options::Durability;
use crate::space::reserve::Reserve;

/// Bytes zero-filled at once when buffered frames reach new pages. A larger step gains nothing, and
/// a smaller one costs up to 0.3 µs per frame.
const PREFILL_LEN: u64 = 16 << 10;

/// The counters of a writer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogStatistics {
    /// Direct writes and file syncs.
    pub(crate) syncs: u64,
    /// All bytes, padding included.
    pub(crate) bytes_written: u64,
    /// Zeros written to fill pages, some of which later frames overwrite.
    pub(crate) padding_bytes: u64,
}

/// Appends groups at the end of the log.
#[derive(Debug)]
pub(crate) struct LogWriter {
    /// `None` if there has been no disk space for a first segment.
    segment: Option<Segment>,
    /// The segment's number. Without a segment, an unused number that recovery does not read.
    number: FileNumber,
    /// The offset of the next frame. It is page-aligned unless the last frame was buffered.
    offset: u64,
    /// The end of the pages that were already written in full through the page cache.
    filled: u64,
    /// Whether the segment has unsynced bytes in the page cache.
    dirty: bool,
    /// Earlier segments with unsynced bytes, oldest first.
    dirty_before: Vec<Segment>,
    /// Whether this segment contains a synced group.
    is_waited_for: bool,
    /// The end of the last frame known to be durable.
    durable: LogPosition,
    /// The end of the last frame. Without one, a position before the first segment.
    end: LogPosition,
    reserve: Option<Arc<Reserve>>,
    next_seq: SeqNo,
    last_time_ms: u64,
    state: State,
    statistics: LogStatistics,
}

#[derive(Clone, Debug)]
enum State {
    Open,
    /// The disk had no space for a frame. Nothing more is written to this segment.
    Abandoned,
    Closed,
    /// A write or sync has failed, so the state on disk is unknown.
    Failed(Arc<Error>),
}

/// A snapshot of the dirty segments.
///
/// Syncing them does not need the writer, and leaves it little to sync later. The writer learns of
/// a failure through the disk's latch (`latch-3`).
pub(crate) struct Dirty {
    segments: Vec<Segment>,
}

impl Dirty {
    /// ORDER: oldest first, because a frame is useless without the frames before it.
    pub(crate) fn sync(&self) -> Result<()> {
        self.segments.iter().try_for_each(|segment| {
            segment
                .cached
                .sync()
                .map_err(|error| Error::io("sync", &segment.path, error))
        })
    }
}

impl LogWriter {
    /// Continues the log in the empty `segment`. `after` is the end of the recovered log, or `None`
    /// for a new log. `next_seq` is the sequence number of the next entry.
    pub(crate) fn new(segment: Segment, after: Option<LogPosition>, next_seq: SeqNo) -> Self {
        let mut writer = Self::without_segment(segment.number(), after, next_seq);
        writer.segment = Some(segment);
        writer
    }

    /// Like [`new`](Self::new), when there is no space for a segment yet. No frame
    /// [fits](Self::fits) until the log [rotates](Self::rotate) to a segment numbered above
    /// `number`.
    pub(crate) fn without_segment(
        number: FileNumber,
        after: Option<LogPosition>,
        next_seq: SeqNo,
    ) -> Self {
        let start = LogPosition::start_of(number);
        let before = LogPosition::start_of(FileNumber::new(number.get().saturating_sub(1)));
        Self {
            segment: None,
            number,
            offset: FIRST_FRAME,
            filled: FIRST_FRAME,
            dirty: false,
            dirty_before: Vec::new(),

            is_waited_for: false,
            durable: after.unwrap_or(start),
            end: after.unwrap_or(before),
            reserve: None,
            next_seq,
            last_time_ms: 0,
            state: State::Open,
            statistics: LogStatistics::default(),
        }
    }

    /// Lets the writer release `reserve` if the disk has no space for a frame.
    pub(crate) fn with_reserve(mut self, reserve: Arc<Reserve>) -> Self {
        self.reserve = Some(reserve);
        self
    }

    /// Whether the frame fits in the current segment. An empty segment holds
    /// [`payload_len_max`](super::format::payload_len_max) bytes, including the tag if it is
    /// encrypted.
    pub(crate) fn fits(&self, frame: &Frame) -> bool {
        self.segment.as_ref().is_some_and(|segment| {
            let len = FRAME_HEADER_LEN + segment.stored_len(frame.payload_len());
            let end = (self.offset + len as u64).next_multiple_of(PAGE_LEN as u64);
            end + RESERVED_LEN <= segment.len() && !self.is_abandoned()
        })
    }

    /// Whether there is a segment to write to.
    pub(crate) fn has_begun(&self) -> bool {
        self.segment.is_some()
    }

    /// Whether the segment is full enough that the next one should be prepared.
    pub(crate) fn needs_successor(&self) -> bool {
        let segment = self.segment.as_ref();
        segment.is_some_and(|segment| self.offset >= segment.len() / 4)
    }

    /// Prepares the current segment for a successor. If the segment is abandoned, this returns the
    /// position at which the manifest must seal the log. The log is then durable up to there.
    ///
    /// An empty segment gets a marker. Recovery would otherwise take it for the end of the log, or
    /// for a hole if other segments follow.
    ///
    /// # Errors
    /// See [`write`](Self::write).
    pub(crate) fn finish_segment(&mut self) -> Result<Option<LogPosition>> {
        if self.has_begun() && self.offset == FIRST_FRAME || self.is_abandoned() {
            self.sync_with_marker(false)?;
        }
        Ok(self.is_abandoned().then_some(self.end))
    }

    /// [Finishes](Self::finish_segment) the current segment, and switches to `next`, an empty segment
    /// with a higher number.
    ///
    /// # Errors
    /// See [`write`](Self::write).
    pub(crate) fn rotate(&mut self, next: Segment) -> Result<()> {
        if self.finish_segment()?.is_some() {
            self.state = State::Open;
        }
        assert!(next.number() > self.number, "wal-1: segment numbers ascend");
        self.number = next.number();
        let previous = self.segment.replace(next);
        if self.dirty {
            self.dirty_before.extend(previous);
        }
        self.dirty = false;
        self.is_waited_for = false;
        self.offset = FIRST_FRAME;
        self.filled = FIRST_FRAME;
        Ok(())
    }

    /// Appends a group. `first_seq` must directly follow the last entry of the previous group.
    ///
    /// # Errors
    /// After [`Error::Io`], the group may or may not be in the log, and the writer rejects further
    /// writes. After [`Error::Failed`] or [`Error::Closed`], nothing was written. After
    /// [`Error::DiskFull`], the group is not in the log, and no frame fits until the next rotation.
    ///
    /// # Panics
    /// If the frame is empty, does not [fit](Self::fits), or leaves a gap in the sequence numbers.
    pub(crate) fn write(
        &mut self,
        frame: &mut Frame,
        first_seq: SeqNo,
        durability: Durability,
        time_ms: u64,
    ) -> Result<()> {
        assert!(!frame.is_empty(), "a group has an entry");
        assert!(self.fits(frame), "a frame never crosses a segment");
        assert_eq!(first_seq, self.next_seq, "wal-2: the log has no gaps");
        self.last_time_ms = time_ms;
        self.is_waited_for |= durability == Durability::Synced;
        self.append(frame, durability, false)
    }

    /// Makes everything written so far durable.
    ///
    /// # Errors
    /// See [`write`](Self::write).
    pub(crate) fn sync(&mut self) -> Result<()> {
        self.check_open()?;
        if !self.is_dirty() {
            return Ok(());
        }
        // The marker moves the log to a new page (wal-4). The watermark of the next frame then
        // covers everything up to here.
        self.sync_with_marker(false)
    }

    /// Syncs the log and appends an end marker, which shows the next recovery that nothing is
    /// missing.
    ///
    /// # Errors
    /// See [`write`](Self::write).
    pub(crate) fn close(&mut self, time_ms: u64) -> Result<()> {
        // ORDER: the end marker claims that the last frame is durable, so sync first.
        self.sync()?;
        if self.has_begun() {
            self.last_time_ms = time_ms;
            self.sync_with_marker(true)?;
        }
        self.state = State::Closed;
        Ok(())
    }

    /// Stops tracking the dirty segments below `number`, whose contents are durable in tables.
    pub(crate) fn release_below(&mut self, number: FileNumber) {
        self.dirty_before
            .retain(|segment| segment.number() >= number);
    }

    /// The position of the next frame.
    pub(crate) fn position(&self) -> LogPosition {
        LogPosition {
            log: self.number,
            offset: self.offset,
        }
    }

    /// The end of the last frame, which is in an earlier segment if the current one is empty.
    pub(crate) fn end(&self) -> LogPosition {
        self.end
    }

    /// The number of the current segment.
    pub(crate) fn number(&self) -> FileNumber {
        self.number
    }

    /// The sequence number of the next entry.
    pub(crate) fn next_seq(&self) -> SeqNo {
        self.next_seq
    }

    /// Whether any written bytes are unsynced.
    pub(crate) fn is_dirty(&self) -> bool {
        self.dirty || !self.dirty_before.is_empty()
    }

    /// The segments that are dirty now.
    pub(crate) fn dirty(&self) -> Dirty {
        let present = self.segment.iter().filter(|_| self.dirty);
        Dirty {
            segments: self.dirty_before.iter().chain(present).cloned().collect(),
        }
    }

    /// The strongest durability that a group in the current segment has requested.
    pub(crate) fn durability(&self) -> Durability {
        match self.is_waited_for {
            true => Durability::Synced,
            false => Durability::Buffered,
        }
    }

    pub(crate) fn statistics(&self) -> LogStatistics {
        self.statistics
    }

    fn is_abandoned(&self) -> bool {
        matches!(self.state, State::Abandoned)
    }

    /// Syncs the log, and appends a marker if the disk has space for it. An abandoned segment needs
    /// none, because its last page is never rewritten (`wal-4`).
    fn sync_with_marker(&mut self, end: bool) -> Result<()> {
        if !self.is_abandoned() {
            match self.append(&mut Frame::new(), Durability::Synced, end) {
                Err(Error::DiskFull { .. }) => {}
                appended => return appended,
            }
        }
        self.sync_dirty().inspect_err(|error| self.stop(error))
    }

    fn stop(&mut self, error: &Error) {
        self.state = match error {
            Error::DiskFull { .. } => State::Abandoned,
            _ => State::Failed(Arc::new(error.clone())),
        };
    }

    fn check_open(&self) -> Result<()> {
        match &self.state {
            State::Open | State::Abandoned => Ok(()),
            State::Closed => Err(Error::Closed),
            State::Failed(cause) => Err(Error::Failed {
                cause: Arc::clone(cause),
            }),
        }
    }

    fn append(&mut self, frame: &mut Frame, durability: Durability, end: bool) -> Result<()> {
        self.check_open()?;
        debug_assert!(
            !self.is_abandoned(),
            "wal-9: no frame replaces a refused one"
        );
        let (header, frame) = self.encode(frame, durability, end);
        let appended = match durability {
            Durability::Synced if !self.is_dirty() => self.write_durably(frame, &header),
            Durability::Synced => self
                .write_to_cache(frame, &header)
                .and_then(|()| self.sync_dirty()),
            Durability::Buffered => self.write_to_cache(frame, &header),
        };
        appended.inspect_err(|error| self.stop(error))?;
        self.offset = header.next_offset(self.offset);
        self.end = self.position();
        self.next_seq = header.next_seq();
        if durability == Durability::Synced {
            debug_assert!(
                !self.is_dirty(),
                "wal-3: a watermark covers only synced bytes"
            );
            debug_assert!(
                self.offset.is_multiple_of(PAGE_LEN as u64),
                "wal-4: a synced frame is padded to the end of its page"
            );
            self.durable = self.position();
        }
        Ok(())
    }

    fn segment(&self) -> &Segment {
        let segment = self.segment.as_ref();
        segment.expect("nothing fits into a log that has not begun")
    }

    /// Returns the header and the payload to write, which is encrypted if the segment is.
    fn encode<'f>(
        &self,
        frame: &'f mut Frame,
        durability: Durability,
        end: bool,
    ) -> (FrameHeader, &'f mut Frame) {
        let segment = self.segment();
        let stored_len = segment.stored_len(frame.payload_len());
        let mut header = FrameHeader {
            payload_checksum: 0,
            payload_hash: 0,
            payload_len: u32::try_from(stored_len).expect("at most a segment's length"),
            log: self.number,
            first_seq: self.next_seq,
            count: frame.count(),
            time_ms: self.last_time_ms,
            durable: self.durable,
            page_aligned: durability == Durability::Synced,
            end,
        };
        let stored = match &segment.sealer {
            Some(sealer) => frame.encrypted(|payload| {
                sealer.seal(self.offset, &header.without_checksums(), payload)
            }),
            None => frame,
        };
        header.payload_checksum = checksum(segment.header.salt, stored.payload());
        header.payload_hash = payload_hash(segment.header.salt, stored.payload());
        (header, stored)
    }

    /// Writes a frame to new pages. It is durable on return.
    fn write_durably(&mut self, frame: &mut Frame, header: &FrameHeader) -> Result<()> {
        assert!(
            self.offset.is_multiple_of(PAGE_LEN as u64),
            "wal-4: a direct write starts a new page"
        );
        debug_assert!(
            !self.is_dirty(),
            "wal-5: no direct write follows unsynced buffered writes"
        );
        let end = header.next_offset(self.offset);
        let segment = self.segment();
        let bytes = frame.sealed(header, segment.header.salt, to_usize(end - self.offset));
        let file = segment.direct.as_ref().unwrap_or(&segment.cached);
        self.write_frame(&**file, bytes, header)?;
        if segment.direct.is_none() {
            file.sync()
                .map_err(|error| Error::io("write", &segment.path, error))?;
        }
        // The direct write has evicted these pages from the page cache.
        self.filled = end;
        self.statistics.syncs += 1;
        self.count_written(header, end);
        Ok(())
    }

    fn write_to_cache(&mut self, frame: &mut Frame, header: &FrameHeader) -> Result<()> {
        let next = header.next_offset(self.offset);
        let end = if next <= self.filled {
            next
        } else if header.page_aligned {
            self.filled = next;
            next
        } else {
            self.filled = next.next_multiple_of(PREFILL_LEN).min(self.segment().len());
            self.filled
        };
        // INVARIANT wal-5: from here on, the page cache has bytes that the disk lacks.
        self.dirty = true;
        let segment = self.segment();
        let bytes = frame.sealed(header, segment.header.salt, to_usize(end - self.offset));
        self.write_frame(&*segment.cached, bytes, header)?;
        self.count_written(header, end);
        Ok(())
    }

    /// Writes a frame with its padding. Returns [`Error::DiskFull`] only if recovery cannot replay it.
    #[inline]
    fn write_frame(&self, file: &dyn DiskFile, bytes: &[u8], header: &FrameHeader) -> Result<()> {
        while let Err(error) = file.write_at(bytes, self.offset) {
            let error = Error::io("write", &self.segment().path, error);
            if !error.is_disk_full() {
                return Err(error);
            }
            // INVARIANT reserve-1. A retry has the same bytes, so it may use the same nonce.
            if !self.reserve.as_deref().is_some_and(Reserve::release_half) {
                return self.resolve_short_write(&bytes[..to_usize(header.frame_len())], error);
            }
        }
        Ok(())
    }

    /// Reads a frame back after its write has run out of space, to find out whether it is in the log.
    #[cold]
    fn resolve_short_write(&self, frame: &[u8], error: Error) -> Result<()> {
        let segment = self.segment();
        let mut stored = vec![0; frame.len()];
        if segment.cached.read_at(&mut stored, self.offset).ok() != Some(frame.len()) {
            return Err(error);
        }
        match frame.iter().zip(&stored).filter(|(a, b)| a != b).count() {
            // A write to the page cache lacks only its padding.
            0 if self.dirty => Ok(()),
            // A direct write may have failed in its sync, and recovery corrects one byte (`wal-7`).
            0 | 1 => Err(error),
            _ => Err(Error::DiskFull {
                path: segment.path.clone(),
            }),
        }
    }

    fn sync_dirty(&mut self) -> Result<()> {
        let dirty = self.dirty();
        dirty.sync()?;
        self.statistics.syncs += dirty.segments.len() as u64;
        self.dirty_before.clear();
        self.dirty = false;
        Ok(())
    }

    fn count_written(&mut self, header: &FrameHeader, end: u64) {
        let written = end - self.offset;
        self.statistics.bytes_written += written;
        self.statistics.padding_bytes +=
            written - (FRAME_HEADER_LEN as u64 + u64::from(header.payload_len));
    }
}
