//! Reads the frames of one log segment, verifying their checksums, correcting single-byte
//! errors and decrypting their payloads.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ringwood_env::encryption::Opener;
use ringwood_env::{Disk, DiskFile, OpenMode};

use super::cipher;
use super::crc_correct::{self, CorrectedHeader};
use super::format::{
    self, FIRST_FRAME, FRAME_ALIGNMENT, FRAME_HEADER_LEN, FrameHeader, NO_HASH, PAGE_LEN,
    SegmentHeader, SegmentHeaderFault, checksum, payload_hash, to_usize,
};
use crate::encryption::{DataKeys, data_keys_of};
use crate::error::{Corruption, CorruptionKind, Error, Result};
use crate::files::FileNumber;

/// Bytes per read, unless a single frame is larger.
pub(super) const READ_LEN: usize = 1 << 20;

/// A segment that the manifest lists.
#[derive(Clone, Debug)]
pub(crate) struct LiveSegment {
    pub(crate) number: FileNumber,
    pub(crate) path: PathBuf,
    /// The sealed end, if any. All frames before it must be present, and anything after it is
    /// ignored.
    pub(crate) end: Option<u64>,
}

/// Reads one segment through a sliding window.
#[derive(Debug)]
pub(super) struct SegmentReader<'a> {
    file: Arc<dyn DiskFile>,
    pub(super) path: &'a Path,
    header: SegmentHeader,
    /// The end of the readable range: the sealed end or the end of the file.
    pub(super) limit: u64,
    window: Vec<u8>,
    window_start: u64,
    /// The offset of each corrected frame, mapped to the offset of its corrected byte.
    corrected: BTreeMap<u64, u64>,
    /// `None` in a plain segment.
    opener: Option<Opener>,
    /// The last payload that was decrypted. The window keeps the ciphertext, which recovery may
    /// write back.
    decrypted: Vec<u8>,
}

impl<'a> SegmentReader<'a> {
    /// Opens a segment and checks its header. `window` is a buffer to reuse.
    pub(super) fn open(disk: &dyn Disk, segment: &'a LiveSegment, window: Vec<u8>) -> Result<Self> {
        let file = open(disk, &segment.path)?;
        Self::new(file, data_keys_of(disk).as_ref(), segment, window)
    }

    /// Like [`SegmentReader::open`], but accepts a truncated segment.
    pub(super) fn open_cut(disk: &dyn Disk, segment: &'a LiveSegment) -> Result<Self> {
        let (file, keys) = (open(disk, &segment.path)?, data_keys_of(disk));
        let (mut reader, len) = Self::begin(file, keys.as_ref(), segment, Vec::new())?;
        reader.limit = reader.limit.min(len);
        Ok(reader)
    }

    /// The file's size, if it is smaller than its header states.
    pub(super) fn cut_at(&self) -> Option<u64> {
        let len = self.file.len().unwrap_or(0);
        (len < self.header.len).then_some(len)
    }

    pub(super) fn new(
        file: Arc<dyn DiskFile>,
        keys: Option<&DataKeys>,
        segment: &'a LiveSegment,
        window: Vec<u8>,
    ) -> Result<Self> {
        let (reader, len) = Self::begin(file, keys, segment, window)?;
        if len < reader.header.len {
            return Err(Corruption::new(reader.path, len, CorruptionKind::Truncated).into());
        }
        Ok(reader)
    }

    /// Returns a reader and the file's size.
    fn begin(
        file: Arc<dyn DiskFile>,
        keys: Option<&DataKeys>,
        segment: &'a LiveSegment,
        mut window: Vec<u8>,
    ) -> Result<(Self, u64)> {
        let path = &segment.path;
        let corrupt = |offset, kind| Err(Corruption::new(path, offset, kind).into());
        let mut page = [0; PAGE_LEN];
        let (read, len) = file
            .read_at(&mut page, 0)
            .and_then(|read| Ok((read, file.len()?)))
            .map_err(|error| Error::io("read", path, error))?;
        if read < PAGE_LEN {
            return corrupt(read as u64, CorruptionKind::Truncated);
        }
        let header = match SegmentHeader::decode(&page) {
            Ok(header) if header.number == segment.number => header,
            Ok(_) => return corrupt(0, CorruptionKind::Encoding),
            Err(SegmentHeaderFault::Magic) => return corrupt(0, CorruptionKind::Magic),
            Err(SegmentHeaderFault::Checksum) => return corrupt(0, CorruptionKind::Checksum),
            Err(SegmentHeaderFault::Version(found)) => {
                return Err(Error::UnsupportedFormat {
                    path: path.clone(),
                    found,
                    supported: format::VERSION,
                });
            }
        };
        let opener =
            cipher::opener(keys, &header).map_err(|kind| Corruption::new(path, 0, kind))?;
        window.clear();
        let reader = Self {
            file,
            path,
            header,
            limit: segment.end.unwrap_or(header.len).min(header.len),
            window,
            window_start: FIRST_FRAME,
            corrected: BTreeMap::new(),
            opener,
            decrypted: Vec::new(),
        };
        Ok((reader, len))
    }

    pub(super) fn number(&self) -> FileNumber {
        self.header.number
    }

    /// Returns the buffer for reuse.
    pub(super) fn into_window(self) -> Vec<u8> {
        self.window
    }

    /// The header and the batches of the intact frame at `offset`, if there is one.
    pub(super) fn frame(&mut self, offset: u64) -> Result<Option<(FrameHeader, &[u8])>> {
        let Some((header, _)) = self.frame_bytes(offset)? else {
            return Ok(None);
        };
        let start = to_usize(offset - self.window_start) + FRAME_HEADER_LEN;
        let payload = &self.window[start..][..to_usize(header.payload_len.into())];
        let Some(opener) = &self.opener else {
            return Ok(Some((header, payload)));
        };
        payload.clone_into(&mut self.decrypted);
        match opener.open(offset, &header.without_checksums(), &mut self.decrypted) {
            Ok(batches) => Ok(Some((header, batches))),
            Err(_) => {
                Err(Corruption::new(self.path, offset, CorruptionKind::Authentication).into())
            }
        }
    }

    /// Like `frame`, but returns the stored bytes, including the header. INVARIANT wal-7: a
    /// corrected frame counts as intact.
    pub(super) fn frame_bytes(&mut self, offset: u64) -> Result<Option<(FrameHeader, &[u8])>> {
        let intact = match self.intact(offset)? {
            None => self.correct(offset)?,
            intact => intact,
        };
        Ok(intact.map(|header| (header, self.loaded_frame(offset, &header))))
    }

    /// The correction applied to the frame that was read at `offset`, if any.
    pub(super) fn corrected(&self, offset: u64) -> Option<Corruption> {
        let at = self.corrected.get(&offset)?;
        Some(Corruption::new(self.path, *at, CorruptionKind::ChangedByte))
    }

    /// Loads the frame at `offset` and returns its header, if it is intact without correction.
    fn intact(&mut self, offset: u64) -> Result<Option<FrameHeader>> {
        let Some(header) = self.header_at(offset)? else {
            return Ok(None);
        };
        let is_intact = self.load_frame(offset, &header)? && {
            let payload = &self.loaded_frame(offset, &header)[FRAME_HEADER_LEN..];
            let salt = self.header.salt;
            let is_hash_right = || {
                header.payload_hash == NO_HASH || header.payload_hash == payload_hash(salt, payload)
            };
            checksum(salt, payload) == header.payload_checksum && is_hash_right()
        };
        Ok(is_intact.then_some(header))
    }

    /// Corrects the frame at `offset` in the window, if changing one byte makes it valid.
    fn correct(&mut self, offset: u64) -> Result<Option<FrameHeader>> {
        let SegmentHeader { number, salt, .. } = self.header;
        let Some(bytes) = self.header_bytes(offset)?.copied() else {
            return Ok(None);
        };
        let corrected = match FrameHeader::decode(&bytes, number, salt) {
            Some(header) => self.correct_payload(offset, header)?,
            None => self.correct_header(offset, bytes)?,
        };
        Ok(corrected.map(|(header, at)| {
            self.corrected.insert(offset, offset + at as u64);
            header
        }))
    }

    fn correct_payload(
        &mut self,
        offset: u64,
        header: FrameHeader,
    ) -> Result<Option<(FrameHeader, usize)>> {
        if !self.load_frame(offset, &header)? {
            return Ok(None);
        }
        let salt = self.header.salt;
        let start = to_usize(offset - self.window_start) + FRAME_HEADER_LEN;
        let payload = &mut self.window[start..][..to_usize(header.payload_len.into())];
        let at = crc_correct::payload(payload, &header, salt);
        Ok(at.map(|at| (header, FRAME_HEADER_LEN + at)))
    }

    fn correct_header(
        &mut self,
        offset: u64,
        bytes: [u8; FRAME_HEADER_LEN],
    ) -> Result<Option<(FrameHeader, usize)>> {
        let SegmentHeader { number, salt, .. } = self.header;
        for CorrectedHeader { header, bytes, at } in crc_correct::headers(bytes, number, salt) {
            if !self.load_frame(offset, &header)? {
                continue;
            }
            let payload = &self.loaded_frame(offset, &header)[FRAME_HEADER_LEN..];
            if checksum(salt, payload) == header.payload_checksum
                && payload_hash(salt, payload) == header.payload_hash
            {
                let start = to_usize(offset - self.window_start);
                self.window[start..][..FRAME_HEADER_LEN].copy_from_slice(&bytes);
                return Ok(Some((header, at)));
            }
        }
        Ok(None)
    }

    /// The first valid frame header at or after `offset`, regardless of its payload.
    pub(super) fn find_header(&mut self, offset: u64) -> Result<Option<(u64, FrameHeader)>> {
        const NUMBER_AT: usize = 8 / FRAME_ALIGNMENT;
        let number = self.header.number.get().to_le_bytes();
        let mut at = offset.next_multiple_of(FRAME_ALIGNMENT as u64);
        while at + FRAME_HEADER_LEN as u64 <= self.limit {
            self.load(at, FRAME_HEADER_LEN as u64)?;
            let words = self.loaded(at).as_chunks::<FRAME_ALIGNMENT>().0.iter();
            let skip = words.len() - NUMBER_AT;
            match words.skip(NUMBER_AT).position(|word| *word == number) {
                None => at += (skip * FRAME_ALIGNMENT) as u64,
                Some(skip) => {
                    at += (skip * FRAME_ALIGNMENT) as u64;
                    if let Some(header) = self.header_at(at)? {
                        return Ok(Some((at, header)));
                    }
                    at += FRAME_ALIGNMENT as u64;
                }
            }
        }
        Ok(None)
    }

    /// Whether `offset` holds the corrupt remains of a frame of this segment.
    pub(super) fn is_damaged_at(&mut self, offset: u64) -> Result<bool> {
        let SegmentHeader { number, salt, .. } = self.header;
        let bytes = self.header_bytes(offset)?;
        let was_frame = bytes.is_some_and(|bytes| format::was_header(bytes, number, salt));
        Ok(was_frame && self.frame(offset)?.is_none())
    }

    fn header_at(&mut self, offset: u64) -> Result<Option<FrameHeader>> {
        let SegmentHeader { number, salt, .. } = self.header;
        let bytes = self.header_bytes(offset)?;
        Ok(bytes.and_then(|bytes| FrameHeader::decode(bytes, number, salt)))
    }

    fn header_bytes(&mut self, offset: u64) -> Result<Option<&[u8; FRAME_HEADER_LEN]>> {
        if offset + FRAME_HEADER_LEN as u64 > self.limit {
            return Ok(None);
        }
        self.load(offset, FRAME_HEADER_LEN as u64)?;
        Ok(self.loaded(offset).first_chunk())
    }

    /// Loads the frame of `header`. Returns `false` if it extends beyond the limit.
    fn load_frame(&mut self, offset: u64, header: &FrameHeader) -> Result<bool> {
        let len = header.frame_len();
        let fits = offset + len <= self.limit;
        if fits {
            self.load(offset, len)?;
        }
        Ok(fits)
    }

    fn loaded_frame(&self, offset: u64, header: &FrameHeader) -> &[u8] {
        &self.loaded(offset)[..to_usize(header.frame_len())]
    }

    /// The window's bytes from `offset` on.
    fn loaded(&self, offset: u64) -> &[u8] {
        &self.window[to_usize(offset - self.window_start)..]
    }

    /// Moves the window to cover `len` bytes at `offset`, which must end within the limit.
    fn load(&mut self, offset: u64, len: u64) -> Result<()> {
        let window_end = self.window_start + self.window.len() as u64;
        if offset >= self.window_start && offset + len <= window_end {
            return Ok(());
        }
        let kept = if (self.window_start..window_end).contains(&offset) {
            self.window.drain(..to_usize(offset - self.window_start));
            self.window.len()
        } else {
            0
        };
        self.window_start = offset;
        let wanted = to_usize(len.max(READ_LEN as u64).min(self.limit - offset));
        self.window.resize(wanted, 0);
        let read = self
            .file
            .read_at(&mut self.window[kept..], offset + kept as u64)
            .map_err(|error| Error::io("read", self.path, error))?;
        if kept + read < wanted {
            let end = offset + (kept + read) as u64;
            return Err(Corruption::new(self.path, end, CorruptionKind::Truncated).into());
        }
        Ok(())
    }
}

pub(super) fn open(disk: &dyn Disk, path: &Path) -> Result<Arc<dyn DiskFile>> {
    disk.open(path, OpenMode::Read)
        .map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => Corruption::new(path, 0, CorruptionKind::MissingFile).into(),
            _ => Error::io("open", path, error),
        })
}

/// Returns whether the segment at `path` has an intact header that shows it to be encrypted.
pub(crate) fn is_encrypted(disk: &dyn Disk, path: &Path) -> bool {
    let mut page = [0; PAGE_LEN];
    let read = disk
        .open(path, OpenMode::Read)
        .and_then(|file| file.read_at(&mut page, 0));
    read.is_ok() && SegmentHeader::decode(&page).is_ok_and(|header| header.seal.is_some())
}
