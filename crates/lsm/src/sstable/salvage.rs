//! Salvages the intact entries of a corrupt table.
//!
//! This needs neither the footer nor the index, because blocks are contiguous and each header has
//! its own check. After an invalid header, the scan tries each following offset until it finds a
//! valid one. False matches are negligible: the check is seeded with the location, and the payload
//! has its own checksum. The bytes in between are lost.

use std::borrow::Cow;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use ringwood_env::{Disk, DiskFile};

use super::block::{Block, BlockCursor, DataBlock};
use super::file::TableFile;
use super::format::{BLOCK_HEADER_LEN, BlockHeader, BlockKind, FOOTER_LEN, HEADER_LEN};
use super::properties::TableProperties;
use super::tombstones::parse_tombstones;
use crate::encryption::altered_page;
use crate::error::Result;
use crate::files::FileNumber;
use crate::key::InternalKey;
use crate::range_tombstone::RangeTombstone;

const WINDOW_LEN: usize = 1 << 20;
/// The read size after a larger read has failed, which limits the loss from one bad sector.
const PIECE_LEN: usize = 4 << 10;

/// The results of a salvage, apart from the entries.
#[derive(Debug, Default)]
pub(crate) struct Salvaged {
    pub(crate) entries: u64,
    pub(crate) range_tombstones: Vec<RangeTombstone>,
    /// The table's properties, if they were intact.
    pub(crate) properties: Option<TableProperties>,
    /// In file order.
    pub(crate) lost: Vec<LostBytes>,
}

/// A byte range that could not be salvaged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LostBytes {
    pub(crate) bytes: Range<u64>,
    /// The block's kind, if its header is intact. Only entries and range tombstones are real
    /// losses; other blocks are rebuilt with the table.
    pub(crate) kind: Option<BlockKind>,
    /// The user keys of the neighbouring entries, which bound the lost keys inclusively. `None` if
    /// there is no entry on that side.
    pub(crate) after: Option<Vec<u8>>,
    pub(crate) before: Option<Vec<u8>>,
}

/// Passes each intact entry of table `number` to `entry`, in order. Unreadable parts count as lost.
///
/// # Errors
/// If the file cannot be opened, or `entry` fails.
pub(crate) fn salvage(
    disk: &dyn Disk,
    path: &Path,
    number: FileNumber,
    entry: &mut dyn FnMut(InternalKey<'_>, &[u8]) -> Result<()>,
) -> Result<Salvaged> {
    salvage_file(&TableFile::open(disk, path, number)?, entry)
}

pub(super) fn salvage_file(
    file: &TableFile,
    entry: &mut dyn FnMut(InternalKey<'_>, &[u8]) -> Result<()>,
) -> Result<Salvaged> {
    let mut salvage = Salvage {
        window: Window {
            file,
            offset: 0,
            bytes: Vec::new(),
        },
        found: Salvaged::default(),
        last_user: None,
        entry,
    };
    salvage.run()?;
    Ok(salvage.found)
}

struct Salvage<'a> {
    window: Window<'a>,
    found: Salvaged,
    last_user: Option<Vec<u8>>,
    entry: &'a mut dyn FnMut(InternalKey<'_>, &[u8]) -> Result<()>,
}

impl Salvage<'_> {
    fn run(&mut self) -> Result<()> {
        let file = self.window.file;
        if file.header().is_err() {
            self.lose(0..file.len.min(HEADER_LEN as u64), None);
        }
        let mut at = HEADER_LEN as u64;
        while at < file.len {
            at = match self.window.header(at) {
                Some(header) => self.block(at, header)?,
                None if self.is_footer(at) => file.len,
                None => {
                    let next = self.next_header(at);
                    self.lose(at..next, None);
                    next
                }
            };
        }
        Ok(())
    }

    /// Salvages the block at `at`, whose header is valid. Returns the offset of the next block.
    fn block(&mut self, at: u64, header: BlockHeader) -> Result<u64> {
        let end = at + header.block_len() as u64;
        let block = self.window.bytes(at, header.block_len());
        let payload = block.and_then(|block| {
            self.window
                .file
                .unpack(Cow::Owned(block), at, header.kind)
                .ok()
        });
        let saved = match (payload, header.kind) {
            (None, _) => false,
            (Some(payload), BlockKind::Data) => match DataBlock::parse(payload) {
                Ok(block) => self.entries(block)?,
                Err(_) => false,
            },
            (Some(payload), BlockKind::RangeTombstones) => {
                match parse_tombstones(payload.bytes()) {
                    Ok(tombstones) => {
                        self.found.range_tombstones.extend(tombstones);
                        true
                    }
                    Err(_) => false,
                }
            }
            (Some(payload), BlockKind::Properties) => {
                let len = self.window.file.len;
                self.found.properties = TableProperties::parse(payload.bytes(), len).ok();
                self.found.properties.is_some()
            }
            (Some(_), BlockKind::Index | BlockKind::Filter) => true,
            (Some(_), BlockKind::Value) => false,
        };
        if !saved {
            self.lose(at..end, Some(header.kind));
        }
        Ok(end)
    }

    /// Passes the block's entries to the callback. Returns `false` if the block is malformed.
    fn entries(&mut self, block: DataBlock) -> Result<bool> {
        let mut cursor = BlockCursor::default();
        cursor.set_block(Arc::new(Block::Data(block)));
        let mut moved = cursor.seek_to_first();
        while moved.is_ok() && cursor.valid() {
            let key = cursor.key();
            (self.entry)(key, cursor.value())?;
            self.found.entries += 1;
            for lost in self
                .found
                .lost
                .iter_mut()
                .rev()
                .take_while(|lost| lost.before.is_none())
            {
                lost.before = Some(key.user.to_vec());
            }
            let last = self.last_user.get_or_insert_default();
            last.clear();
            last.extend_from_slice(key.user);
            moved = cursor.next();
        }
        Ok(moved.is_ok())
    }

    fn lose(&mut self, bytes: Range<u64>, kind: Option<BlockKind>) {
        self.found.lost.push(LostBytes {
            bytes,
            kind,
            after: self.last_user.clone(),
            before: None,
        });
    }

    fn is_footer(&mut self, at: u64) -> bool {
        at + FOOTER_LEN as u64 == self.window.file.len
            && self
                .window
                .bytes(at, FOOTER_LEN)
                .is_some_and(|bytes| self.window.file.footer(&bytes).is_ok())
    }

    /// The next offset after `at` at which a block or the footer starts, or the end of the file.
    fn next_header(&mut self, at: u64) -> u64 {
        let len = self.window.file.len;
        (at + 1..len)
            .find(|&at| self.window.header(at).is_some() || self.is_footer(at))
            .unwrap_or(len)
    }
}

/// A sliding window over the file.
struct Window<'a> {
    file: &'a TableFile,
    offset: u64,
    bytes: Vec<u8>,
}

impl Window<'_> {
    /// The header at `at`, if it is valid and its block ends within the file.
    fn header(&mut self, at: u64) -> Option<BlockHeader> {
        let (file, number) = (self.file.len, self.file.number);
        let bytes = self.part(at, BLOCK_HEADER_LEN)?;
        let header = BlockHeader::parse(bytes.first_chunk()?, number, at).ok()?;
        (at + header.block_len() as u64 <= file).then_some(header)
    }

    fn bytes(&mut self, at: u64, len: usize) -> Option<Vec<u8>> {
        self.part(at, len).map(<[u8]>::to_vec)
    }

    fn part(&mut self, at: u64, len: usize) -> Option<&[u8]> {
        if at
            .checked_add(len as u64)
            .is_none_or(|end| end > self.file.len)
        {
            return None;
        }
        let here = at
            .checked_sub(self.offset)
            .and_then(|start| usize::try_from(start).ok());
        let start = match here.filter(|start| start + len <= self.bytes.len()) {
            Some(start) => start,
            None => {
                self.fill(at, len);
                0
            }
        };
        self.bytes.get(start..start + len)
    }

    /// Reads at least `len` bytes at `at`. Unreadable parts become zeros, which fail every
    /// checksum.
    fn fill(&mut self, at: u64, len: usize) {
        let rest = usize::try_from(self.file.len - at).unwrap_or(usize::MAX);
        let len = len.max(WINDOW_LEN).min(rest);
        self.offset = at;
        self.bytes.clear();
        self.bytes.resize(len, 0);
        if self.file.file.read_at(&mut self.bytes, at).is_err() {
            for (i, piece) in self.bytes.chunks_mut(PIECE_LEN).enumerate() {
                read_piece(&*self.file.file, piece, at + (i * PIECE_LEN) as u64);
            }
        }
    }
}

/// Fills `piece` from the offset `at`, with zeros for the parts that cannot be read.
fn read_piece(file: &dyn DiskFile, piece: &mut [u8], at: u64) {
    piece.fill(0);
    let Err(error) = file.read_at(piece, at) else {
        return;
    };
    piece.fill(0);
    // Only this page of an encrypted file is lost.
    if let Some(page) = altered_page(&error) {
        let len = piece.len();
        let place = |offset: u64| {
            usize::try_from(offset.saturating_sub(at))
                .unwrap_or(len)
                .min(len)
        };
        read_piece(file, &mut piece[..place(page.start)], at);
        read_piece(file, &mut piece[place(page.end)..], page.end);
    }
}
