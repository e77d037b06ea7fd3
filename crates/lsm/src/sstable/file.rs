//! Checksum-verified reads of the blocks of a table or value log.

use std::borrow::Cow;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ringwood_env::{Disk, DiskFile};

use super::codec::decompress;
use super::fetch::read_without_waiting;
use super::format::{
    BLOCK_HEADER_LEN, BadFooter, BlockHandle, BlockHeader, BlockKind, Encoding, FOOTER_LEN,
    FORMAT_VERSION, Footer, HEADER_LEN, file_header,
};
use super::payload::Payload;
use crate::cursor::ReadTier;
use crate::encryption::{altered_page, open_data};
use crate::error::{Corruption, CorruptionKind, Error, Result};
use crate::files::FileNumber;
use crate::suspects::Suspects;

/// The largest block that a memory-only read takes from the page cache. Copying and decompressing a
/// larger one is too slow for a thread that must not block.
const CACHED_READ_LEN_MAX: u32 = 64 << 10;

/// An open table or value log file.
#[derive(Debug)]
pub(super) struct TableFile {
    pub(super) file: Arc<dyn DiskFile>,
    pub(super) path: PathBuf,
    pub(super) number: FileNumber,
    pub(super) len: u64,
    /// The list to which a failed read adds this file.
    pub(super) suspects: Option<Arc<Suspects>>,
}

impl TableFile {
    pub(super) fn open(disk: &dyn Disk, path: &Path, number: FileNumber) -> Result<Self> {
        let file = open_data(disk, path, number).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => Corruption::new(path, 0, CorruptionKind::MissingFile).into(),
            _ => Error::io("open", path, error),
        })?;
        let len = file.len().map_err(|error| Error::io("read", path, error))?;
        Ok(Self {
            file,
            path: path.to_owned(),
            number,
            len,
            suspects: None,
        })
    }

    pub(super) fn corrupt(&self, offset: u64, kind: CorruptionKind) -> Error {
        self.report_failure();
        Corruption::new(&self.path, offset, kind).into()
    }

    #[cold]
    fn report_failure(&self) {
        if let Some(suspects) = &self.suspects {
            suspects.add(self.number);
        }
    }

    /// The error for bytes that match their checksum but cannot be decoded.
    pub(super) fn malformed(&self, offset: u64) -> Error {
        self.corrupt(offset, CorruptionKind::Encoding)
    }

    /// Reads exactly `len` bytes at `offset`.
    pub(super) fn read(&self, offset: u64, len: usize) -> Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.read_into(&mut bytes, offset, len)?;
        Ok(bytes)
    }

    /// Like [`TableFile::read`], into a reusable buffer. The buffer is empty after a failure.
    pub(super) fn read_into(&self, bytes: &mut Vec<u8>, offset: u64, len: usize) -> Result<()> {
        if offset
            .checked_add(len as u64)
            .is_none_or(|end| end > self.len)
        {
            bytes.clear();
            return Err(self.corrupt(offset, CorruptionKind::Truncated));
        }
        bytes.resize(len, 0);
        let read = self.file.read_at(bytes, offset);
        if read.as_ref().is_ok_and(|&read| read == len) {
            return Ok(());
        }
        bytes.clear();
        self.report_failure();
        match read {
            Ok(_) => Err(self.corrupt(offset, CorruptionKind::Truncated)),
            Err(error) => Err(match altered_page(&error) {
                Some(page) => self.corrupt(page.start.max(offset), CorruptionKind::Authentication),
                None => Error::io("read", &self.path, error),
            }),
        }
    }

    /// Like [`TableFile::read_into`] for the bytes `wanted`, of which only the part `needed` must
    /// be authentic. Returns the offset of the bytes that were read.
    pub(super) fn read_ahead(
        &self,
        bytes: &mut Vec<u8>,
        wanted: Range<u64>,
        needed: Range<u64>,
    ) -> Result<u64> {
        let mut read = |range: Range<u64>| {
            let len = usize::try_from(range.end - range.start);
            let len = len.map_err(|_| self.malformed(range.start))?;
            self.read_into(bytes, range.start, len)
                .map(|()| range.start)
        };
        let has_neighbours = wanted != needed;
        match read(wanted) {
            Err(Error::Corruption(damage)) if damage.kind == CorruptionKind::Authentication => {
                read(needed)
            }
            // A bad sector must not fail the reads of its neighbours.
            Err(Error::Io { .. }) if has_neighbours => read(needed),
            outcome => outcome,
        }
    }

    /// Reads a block's bytes, if they are available in `tier`.
    pub(super) fn read_in(&self, tier: ReadTier, at: BlockHandle) -> Result<Vec<u8>> {
        self.with_bytes(tier, at, |bytes| Ok(bytes.into_owned()))
    }

    fn with_bytes<T>(
        &self,
        tier: ReadTier,
        at: BlockHandle,
        take: impl FnOnce(Cow<'_, [u8]>) -> Result<T>,
    ) -> Result<T> {
        match tier {
            ReadTier::Disk => take(self.read(at.offset, at.len as usize)?.into()),
            ReadTier::Memory if at.len > CACHED_READ_LEN_MAX => Err(Error::WouldBlock),
            ReadTier::Memory => read_without_waiting(&self.file, at.offset, at.len as usize, take)
                .unwrap_or(Err(Error::WouldBlock)),
        }
    }

    /// Reads and verifies the block at `handle`, which must be of the given kind.
    pub(super) fn block(&self, handle: BlockHandle, kind: BlockKind) -> Result<Payload> {
        self.block_in(ReadTier::Disk, handle, kind)
    }

    /// Like [`TableFile::block`], if the block is available in `tier`.
    pub(super) fn block_in(
        &self,
        tier: ReadTier,
        handle: BlockHandle,
        kind: BlockKind,
    ) -> Result<Payload> {
        self.with_bytes(tier, handle, |bytes| {
            self.unpack(bytes, handle.offset, kind)
        })
    }

    /// Verifies and decompresses a block that was read from `offset`.
    pub(super) fn unpack(
        &self,
        block: Cow<'_, [u8]>,
        offset: u64,
        kind: BlockKind,
    ) -> Result<Payload> {
        let (header, stored) = self.check(&block, offset, kind)?;
        match header.encoding {
            Encoding::Raw => Ok(Payload::behind_header(block.into_owned())),
            encoding => decompress(encoding, stored, header.raw_len)
                .map(Payload::from)
                .map_err(|_| self.malformed(offset)),
        }
    }

    /// Verifies a block that was read from `offset`. Returns its header and its stored payload.
    pub(super) fn check<'b>(
        &self,
        block: &'b [u8],
        offset: u64,
        kind: BlockKind,
    ) -> Result<(BlockHeader, &'b [u8])> {
        let (header, stored) = block
            .split_first_chunk::<BLOCK_HEADER_LEN>()
            .ok_or_else(|| self.corrupt(offset, CorruptionKind::Truncated))?;
        let header = BlockHeader::parse(header, self.number, offset)
            .map_err(|kind| self.corrupt(offset, kind))?;
        if !header.matches(stored) {
            return Err(self.corrupt(offset, CorruptionKind::Checksum));
        }
        if header.kind != kind {
            return Err(self.malformed(offset));
        }
        Ok((header, stored))
    }

    pub(super) fn header(&self) -> Result<()> {
        if self.read(0, HEADER_LEN)? == file_header(self.number) {
            Ok(())
        } else {
            Err(self.corrupt(0, CorruptionKind::Magic))
        }
    }

    /// Parses the footer from the last bytes of `tail`.
    pub(super) fn footer(&self, tail: &[u8]) -> Result<Footer> {
        let offset = self.len.saturating_sub(FOOTER_LEN as u64);
        let footer = tail
            .last_chunk::<FOOTER_LEN>()
            .ok_or_else(|| self.corrupt(offset, CorruptionKind::Truncated))?;
        Footer::parse(footer, self.number, self.len).map_err(|bad| match bad {
            BadFooter::Corrupt(kind) => self.corrupt(offset, kind),
            BadFooter::Version(found) => Error::UnsupportedFormat {
                path: self.path.clone(),
                found,
                supported: FORMAT_VERSION,
            },
        })
    }
}
