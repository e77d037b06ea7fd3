//! Creates, sizes and recycles the segment files of the write-ahead log.
//!
//! Syncing an overwrite of existing blocks is fast, because it needs no allocation and no journal
//! commit. A new segment is therefore filled with zeros, and an obsolete segment is reused with a
//! new number and salt.
//!
//! With only buffered writes, both measures would cause needless I/O. A new segment is then only
//! preallocated, and an obsolete one is deleted, usually before the kernel has written it.
//!
//! The size adapts to the write rate. The first segment has [`FIRST_LEN`] bytes. Each later one is
//! sized to last for [`TARGET_LIFETIME`] at the rate of its predecessor, up to the configured
//! maximum. Zero-filling doubles the bytes written, so an obsolete segment of a similar size is
//! preferred to a new one of the exact size.
//!
//! *Durability on return*: a prepared [`Segment`] is on disk under its final name, with its header.
//! An incomplete file never has that name.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::io;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use ringwood_env::encryption::{Sealer, TAG_LEN};
use ringwood_env::{Disk, DiskFile, OpenMode, Random};

use super::cipher::new_header;
use super::format::{
    FIRST_FRAME, FRAME_HEADER_LEN, LogPosition, PAGE_LEN, RESERVED_LEN, SegmentHeader, to_usize,
};
use crate::error::{Error, Result};
use crate::files::{FileNumber, SYNCED_EVERY, log_path, write_back};
use crate::key::SeqNo;
use crate::options::Durability;

/// The size of a store's first segment, and the minimum size unless the configured maximum is
/// smaller.
pub(crate) const FIRST_LEN: u64 = crate::files::SEGMENT_LEN_MIN;
/// The time that a segment should last. Shorter costs more syncs for preparation; longer costs
/// space.
const TARGET_LIFETIME: Duration = Duration::from_secs(4);
/// The maximum factor by which the target size changes from one segment to the next.
const GROWTH_MAX: u64 = 4;
/// The next segment is at least the total live size divided by this, which bounds the number of
/// segments.
const SHARE_OF_LIVE: u64 = 16;
/// An obsolete segment is recycled if its size is within this factor of the target size.
const RECYCLED_WITHIN: u64 = 4;
/// After this long in one segment, the store is at rest. It releases the space kept for a higher
/// write rate, and may release its live segments too.
const REST_AFTER: Duration = Duration::from_secs(30);

/// The size of the smallest segment that holds a payload of `payload_len` bytes.
pub(crate) fn segment_len_for(payload_len: usize) -> u64 {
    let frame = (FRAME_HEADER_LEN + payload_len).next_multiple_of(PAGE_LEN);
    FIRST_FRAME + frame as u64 + RESERVED_LEN
}

/// A segment ready to be written.
#[derive(Clone, Debug)]
pub(crate) struct Segment {
    pub(super) header: SegmentHeader,
    pub(super) path: PathBuf,
    /// The handle for buffered I/O.
    pub(super) cached: Arc<dyn DiskFile>,
    /// The handle for direct, synchronous I/O, or `None` if the file system does not support it.
    pub(super) direct: Option<Arc<dyn DiskFile>>,
    /// `None` in a plain segment.
    pub(super) sealer: Option<Arc<Sealer>>,
}

impl Segment {
    /// Creates a zeroed segment of `len` bytes, optimised for groups of the given durability.
    ///
    /// # Errors
    /// [`Error::Io`]. At most a temporary file is left behind.
    pub(crate) fn prepare(
        disk: &dyn Disk,
        directory: &Path,
        number: FileNumber,
        len: u64,
        salt: u32,
        durability: Durability,
    ) -> Result<Self> {
        let path = log_path(directory, number);
        let temporary = path.with_extension("log.tmp");
        match disk.remove_file(&temporary) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(Error::io("remove", &temporary, error));
            }
            _ => {}
        }
        let file = disk
            .open(&temporary, OpenMode::CreateNew)
            .map_err(|error| Error::io("create", &temporary, error))?;
        let (header, sealer) = new_header(disk, number, len, salt);
        fill(&*file, &header, durability).map_err(|error| Error::io("write", &temporary, error))?;
        Self::publish(disk, directory, header, sealer, &temporary)
    }

    /// Reuses the obsolete segment `old` of `len` bytes as segment `number`. Recovery must not need
    /// its frames.
    ///
    /// # Errors
    /// [`Error::Io`]. The file remains under one of its two names.
    pub(crate) fn recycle(
        disk: &dyn Disk,
        directory: &Path,
        old: FileNumber,
        number: FileNumber,
        len: u64,
        salt: u32,
    ) -> Result<Self> {
        let old_path = log_path(directory, old);
        let (header, sealer) = new_header(disk, number, len, salt);
        let file = disk
            .open(&old_path, OpenMode::Write)
            .map_err(|error| Error::io("open", &old_path, error))?;
        // ORDER: write the header before the rename, so that a file never has a new name with an
        // old header.
        file.write_at(&header.to_page(), 0)
            .and_then(|()| file.sync())
            .map_err(|error| Error::io("write", &old_path, error))?;
        // Drop cached pages. Read-ahead caches large folios, in which small writes cost four times
        // as much as in pages that the writes themselves bring in.
        file.will_not_need(0, len);
        Self::publish(disk, directory, header, sealer, &old_path)
    }

    /// Renames the finished file `from` to its final name and opens it.
    fn publish(
        disk: &dyn Disk,
        directory: &Path,
        header: SegmentHeader,
        sealer: Option<Arc<Sealer>>,
        from: &Path,
    ) -> Result<Self> {
        let path = log_path(directory, header.number);
        disk.rename(from, &path)
            .map_err(|error| Error::io("rename", from, error))?;
        disk.sync_dir(directory)
            .map_err(|error| Error::io("sync", directory, error))?;
        let cached = disk
            .open(&path, OpenMode::Write)
            .map_err(|error| Error::io("open", &path, error))?;
        let direct = match disk.open(&path, OpenMode::DirectSync) {
            Ok(file) => Some(file),
            Err(error) if error.kind() == io::ErrorKind::Unsupported => None,
            Err(error) => return Err(Error::io("open", &path, error)),
        };
        Ok(Self {
            header,
            path,
            cached,
            direct,
            sealer,
        })
    }

    pub(crate) fn number(&self) -> FileNumber {
        self.header.number
    }

    pub(crate) fn len(&self) -> u64 {
        self.header.len
    }

    /// The size of the payload that this segment stores for `payload_len` bytes of batches.
    pub(super) fn stored_len(&self, payload_len: usize) -> usize {
        payload_len + self.sealer.as_ref().map_or(0, |_| TAG_LEN)
    }
}

/// Initialises a new segment and syncs it.
fn fill(file: &dyn DiskFile, header: &SegmentHeader, durability: Durability) -> io::Result<()> {
    match (durability == Durability::Buffered).then(|| file.allocate(header.len)) {
        Some(Ok(())) => {}
        Some(Err(error)) if error.kind() != io::ErrorKind::Unsupported => return Err(error),
        _ => write_zeros(file, header.len)?,
    }
    file.write_at(&header.to_page(), 0)?;
    file.sync()?;
    file.will_not_need(0, header.len);
    Ok(())
}

fn write_zeros(file: &dyn DiskFile, len: u64) -> io::Result<()> {
    const CHUNK_LEN: usize = 1 << 20;
    // Never written. The lock only moves the array to the zero-initialised section, where it takes
    // no space in the executable or in memory.
    static ZEROS: RwLock<[u8; CHUNK_LEN]> = RwLock::new([0; CHUNK_LEN]);
    let zeros = ZEROS.read().unwrap_or_else(PoisonError::into_inner);
    (0..len).step_by(zeros.len()).try_for_each(|offset| {
        if offset > 0 && offset.is_multiple_of(SYNCED_EVERY) {
            file.sync()?;
        }
        let end = len.min(offset + CHUNK_LEN as u64);
        file.write_at(&zeros[..to_usize(end - offset)], offset)?;
        write_back(file, offset..end)
    })
}

/// Tracks the live segments, the obsolete ones kept for recycling, and one prepared spare.
///
/// Preparing a segment is slow. The caller takes a [`Preparation`], runs it without holding the
/// pool, and returns the result. The caller also deletes the files that the pool rejects.
pub(crate) struct SegmentPool {
    disk: Arc<dyn Disk>,
    random: Arc<dyn Random>,
    directory: PathBuf,
    len_max: u64,
    /// The target size of the next segment.
    len: u64,
    /// The monotonic time at which the current segment was started.
    begun_at: Duration,
    /// The durability that future groups are expected to request.
    durability: Durability,
    /// The limit on the total size of `obsolete`.
    kept_len_max: u64,
    obsolete: VecDeque<(FileNumber, u64)>,
    /// Segments below this number are not recycled.
    recycled_from: FileNumber,
    /// The size of every segment that may be live.
    lens: BTreeMap<FileNumber, u64>,
    ends: BTreeMap<FileNumber, u64>,
    /// The last sequence number of each segment that was completed since the store was opened.
    last_seqs: BTreeMap<FileNumber, SeqNo>,
    spare: Option<Segment>,
    preparing: bool,
}

impl SegmentPool {
    /// Creates a pool of segments of at most `len_max` bytes that keeps up to `kept_len_max` bytes
    /// of obsolete ones.
    pub(crate) fn new(
        disk: Arc<dyn Disk>,
        random: Arc<dyn Random>,
        directory: &Path,
        len_max: u64,
        kept_len_max: u64,
    ) -> Self {
        Self {
            disk,
            random,
            directory: directory.to_owned(),
            len_max,
            len: FIRST_LEN.min(len_max),
            begun_at: Duration::ZERO,
            durability: Durability::Synced,
            kept_len_max,
            obsolete: VecDeque::new(),
            recycled_from: FileNumber::default(),
            lens: BTreeMap::new(),
            ends: BTreeMap::new(),
            last_seqs: BTreeMap::new(),
            spare: None,
            preparing: false,
        }
    }

    /// Offers an obsolete segment for recycling. If this returns `false`, the caller must delete
    /// it. The manifest must have durably released the segment.
    #[must_use]
    pub(crate) fn retire(&mut self, number: FileNumber, len: u64) -> bool {
        self.forget(number);
        let keep = self.durability == Durability::Synced
            && self.recyclable_lens().contains(&len)
            // Recovery may have found a truncated file.
            && len.is_multiple_of(PAGE_LEN as u64)
            && number >= self.recycled_from
            && self.obsolete_len() + len <= self.kept_len_max;
        if keep {
            self.obsolete.push_back((number, len));
        }
        keep
    }

    /// The sizes of the segments that are worth recycling at the current write rate.
    fn recyclable_lens(&self) -> RangeInclusive<u64> {
        let least = (self.len / RECYCLED_WITHIN).max(FIRST_LEN.min(self.len_max));
        least..=(self.len * RECYCLED_WITHIN).min(self.len_max)
    }

    fn obsolete_len(&self) -> u64 {
        self.obsolete.iter().map(|(_, len)| len).sum()
    }

    /// Stops recycling all existing segments, which are those below `next`. A recycled file keeps
    /// old bytes, and these must not outlive their data key. The caller deletes the result.
    #[must_use]
    pub(crate) fn stop_recycling_below(&mut self, next: FileNumber) -> Vec<FileNumber> {
        self.recycled_from = next;
        self.obsolete.drain(..).map(|(number, _)| number).collect()
    }

    /// Records the size of a segment that is live or about to be.
    pub(crate) fn note(&mut self, number: FileNumber, len: u64) {
        self.lens.insert(number, len);
    }

    /// The size of a live segment, or 0 if it is unknown.
    pub(crate) fn len_of(&self, number: FileNumber) -> u64 {
        self.lens.get(&number).copied().unwrap_or(0)
    }

    /// The total size of the segments that are live or about to be.
    pub(crate) fn live_len(&self) -> u64 {
        self.lens.values().sum()
    }

    /// Records the end of a live segment's frames.
    pub(crate) fn note_end(&mut self, end: LogPosition) {
        self.ends.insert(end.log, end.offset);
    }

    /// The end of a segment's frames, or `None` if it is empty or still being written.
    pub(crate) fn end_of(&self, number: FileNumber) -> Option<u64> {
        self.ends.get(&number).copied()
    }

    /// Records the last sequence number of a completed segment.
    pub(crate) fn note_last_seq(&mut self, number: FileNumber, last: SeqNo) {
        self.last_seqs.insert(number, last);
    }

    /// The last recorded sequence number in the segments below `number`.
    pub(crate) fn last_seq_below(&self, number: FileNumber) -> Option<SeqNo> {
        self.last_seqs
            .range(..number)
            .next_back()
            .map(|(_, last)| *last)
    }

    /// Stops tracking a segment that has become obsolete.
    pub(crate) fn forget(&mut self, number: FileNumber) {
        self.lens.remove(&number);
        self.ends.remove(&number);
        self.last_seqs.remove(&number);
    }

    /// Sets the durability that future groups are expected to request.
    pub(crate) fn expect(&mut self, durability: Durability) {
        self.durability = durability;
    }

    /// The total size of the live segments and of those kept for recycling.
    pub(crate) fn bytes(&self) -> u64 {
        self.live_len() + self.obsolete_len()
    }

    /// Records that a new segment was started at the monotonic time `now`. The time that it took to
    /// fill `previous` determines the size of later segments.
    pub(crate) fn begun(&mut self, previous: Option<FileNumber>, now: Duration) {
        if let Some(previous) = previous {
            let lasted = now.saturating_sub(self.begun_at).as_nanos().max(1);
            let wanted = u128::from(self.len_of(previous)) * TARGET_LIFETIME.as_nanos() / lasted;

            let wanted = u64::try_from(wanted)
                .unwrap_or(u64::MAX)
                .clamp(self.len / GROWTH_MAX, self.len * GROWTH_MAX)
                .max(self.live_len() / SHARE_OF_LIVE);
            // Use powers of two, with hysteresis for rates near a step.
            if !(self.len..=self.len + self.len / 3).contains(&wanted) {
                self.len = wanted
                    .clamp(FIRST_LEN, self.len_max.max(FIRST_LEN))
                    .next_power_of_two()
                    .min(self.len_max);
            }
        }
        self.begun_at = now;
    }

    /// Whether the log has grown so slowly that [`shrink`](Self::shrink) would do no harm.
    pub(crate) fn is_idle(&self, now: Duration) -> bool {
        self.can_shrink() && self.is_at_rest(now)
    }

    /// Whether writes have stopped, or have slowed to a trickle.
    pub(crate) fn is_at_rest(&self, now: Duration) -> bool {
        now.saturating_sub(self.begun_at) >= REST_AFTER
    }

    /// Whether [`shrink`](Self::shrink) would change anything.
    pub(crate) fn can_shrink(&self) -> bool {
        !self.preparing && (self.has_obsolete() || self.len > FIRST_LEN.min(self.len_max))
    }

    /// Removes the obsolete segments whose size is far from the target. The caller deletes them.
    #[must_use]
    pub(crate) fn misfits(&mut self) -> Vec<FileNumber> {
        let lens = self.recyclable_lens();
        let misfits = self
            .obsolete
            .iter()
            .filter(|(_, kept)| !lens.contains(kept));
        let misfits = misfits.map(|(number, _)| *number).collect();
        self.obsolete.retain(|(_, kept)| lens.contains(kept));
        misfits
    }

    /// Removes all obsolete segments and resets the segment size. The caller deletes them.
    #[must_use]
    pub(crate) fn shrink(&mut self) -> Vec<FileNumber> {
        self.len = FIRST_LEN.min(self.len_max);
        let obsolete = std::mem::take(&mut self.obsolete);
        obsolete.into_iter().map(|(number, _)| number).collect()
    }

    /// Whether any segments are kept for recycling.
    pub(crate) fn has_obsolete(&self) -> bool {
        !self.obsolete.is_empty()
    }

    /// The size of the next new segment, unless a group needs more.
    pub(crate) fn next_len(&self) -> u64 {
        self.len
    }

    /// Whether the pool holds this file for later use.
    #[cfg(test)]
    pub(crate) fn holds(&self, number: FileNumber) -> bool {
        self.obsolete.iter().any(|(kept, _)| *kept == number)
            || self
                .spare
                .as_ref()
                .is_some_and(|spare| spare.number() == number)
    }

    /// Whether there is no spare and none is being prepared.
    pub(crate) fn wants_spare(&self) -> bool {
        self.spare.is_none() && !self.preparing
    }

    /// Whether there is a spare of at least `len` bytes.
    pub(crate) fn has_spare(&self, len: u64) -> bool {
        self.spare.as_ref().is_some_and(|spare| spare.len() >= len)
    }

    /// Whether a segment is being prepared.
    pub(crate) fn is_preparing(&self) -> bool {
        self.preparing
    }

    /// Starts preparing segment `number` with at least `len_least` bytes, recycling an obsolete one
    /// if it fits. Every preparation must end with [`put_spare`](Self::put_spare) or
    /// [`end_preparation`](Self::end_preparation).
    pub(crate) fn begin(&mut self, number: FileNumber, len_least: u64) -> Preparation {
        self.preparing = true;
        let fits = |(_, kept): &(FileNumber, u64)| *kept >= len_least;
        let recycled = self.obsolete.iter().position(fits);
        let recycled = recycled.and_then(|at| self.obsolete.remove(at));
        let len = recycled.map_or(self.len.max(len_least), |(_, len)| len);
        let [salt @ .., _, _, _, _] = self.random.next_u64().to_le_bytes();
        Preparation {
            disk: Arc::clone(&self.disk),
            directory: self.directory.clone(),
            recycled: recycled.map(|(number, _)| number),
            number,
            len,
            salt: u32::from_le_bytes(salt),
            durability: self.durability,
        }
    }

    /// Stores a prepared segment. A previous spare that was too small is skipped. It is listed in
    /// the manifest, so it is released with its neighbours.
    pub(crate) fn put_spare(&mut self, segment: Segment) {
        debug_assert!(
            self.lens.range(segment.number()..).next().is_none(),
            "wal-1: a new segment has a higher number than all live ones"
        );
        self.preparing = false;
        self.note(segment.number(), segment.len());
        self.spare = Some(segment);
    }

    /// Ends a preparation without a spare, so that another can start.
    pub(crate) fn end_preparation(&mut self) {
        self.preparing = false;
    }

    /// Takes the spare segment, if there is one.
    pub(crate) fn take_spare(&mut self) -> Option<Segment> {
        self.spare.take()
    }
}

impl fmt::Debug for SegmentPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SegmentPool")
            .field("obsolete", &self.obsolete)
            .field("spare", &self.spare.as_ref().map(Segment::number))
            .field("preparing", &self.preparing)
            .finish_non_exhaustive()
    }
}

/// A pending creation or recycling of a segment.
#[derive(Debug)]
pub(crate) struct Preparation {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    recycled: Option<FileNumber>,
    number: FileNumber,
    len: u64,
    salt: u32,
    durability: Durability,
}

impl Preparation {
    /// The number the segment will have.
    pub(crate) fn number(&self) -> FileNumber {
        self.number
    }

    /// Creates or recycles the segment.
    ///
    /// # Errors
    /// See [`Segment::prepare`] and [`Segment::recycle`]. A segment that could not be recycled
    /// stays on disk and is not offered again.
    pub(crate) fn run(self) -> Result<Segment> {
        let (disk, directory) = (&*self.disk, &self.directory);
        match self.recycled {
            Some(old) => Segment::recycle(disk, directory, old, self.number, self.len, self.salt),
            None => Segment::prepare(
                disk,
                directory,
                self.number,
                self.len,
                self.salt,
                self.durability,
            ),
        }
    }
}
