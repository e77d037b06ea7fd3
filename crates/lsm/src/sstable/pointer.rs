//! Value log pointers, and a table's summary of the value logs that it references.
//!
//! # Format
//! ```text
//! pointer      value log's number | offset of the block | its length     (varints)
//!              | lower half of the block's checksum u32                   (not in those of earlier builds)
//! references   for each value log, ascending: its number | bytes pointed to   (varints)
//! ```

use super::format::{BLOCK_HEADER_LEN, BlockHandle};
use crate::files::FileNumber;
use crate::key::Kind;
use crate::util::varint;

/// The location of a value in a value log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pointer {
    pub(crate) log: FileNumber,
    pub(crate) block: BlockHandle,
    /// Distinguishes the block from a valid block at the same location in another store's log.
    pub(crate) check: Option<u32>,
}

impl Pointer {
    /// The longest encoding: two varints of 64 bits, one of 32 bits, and the check.
    pub(crate) const ENCODED_LEN_MAX: usize = 10 + 10 + 5 + 4;

    pub(crate) fn encode_to(self, out: &mut Vec<u8>) {
        for number in [self.log.get(), self.block.offset, self.block.len.into()] {
            varint::put(out, number);
        }
        out.extend(self.check.into_iter().flat_map(u32::to_le_bytes));
    }

    /// The pointer of an entry, if it has one.
    pub(crate) fn of(kind: Kind, stored: &[u8]) -> Option<Self> {
        kind.is_separated()
            .then(|| Self::decode(kind.split(stored).1))?
    }

    /// Decodes a pointer. Returns `None` unless `bytes` is exactly one pointer.
    #[inline]
    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let log = FileNumber::new(varint::take(&mut bytes)?);
        let offset = varint::take(&mut bytes)?;
        let len = u32::try_from(varint::take(&mut bytes)?).ok()?;
        let block = BlockHandle { offset, len };
        let check = match bytes {
            [] => None,
            check => Some(u32::from_le_bytes(check.try_into().ok()?)),
        };
        (len as usize >= BLOCK_HEADER_LEN).then_some(Self { log, block, check })
    }
}

/// The referenced bytes of each value log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct References {
    /// Sorted by file number. No entry has 0 bytes.
    logs: Vec<(FileNumber, u64)>,
    len: u64,
}

impl References {
    pub(crate) fn add(&mut self, log: FileNumber, len: u64) {
        match self.find(log) {
            Ok(at) => self.logs[at].1 += len,
            Err(at) => self.logs.insert(at, (log, len)),
        }
        self.len += len;
    }

    /// The total referenced bytes.
    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    pub(crate) fn contains(&self, log: FileNumber) -> bool {
        self.find(log).is_ok()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (FileNumber, u64)> {
        self.logs.iter().copied()
    }

    pub(crate) fn logs(&self) -> impl Iterator<Item = FileNumber> {
        self.iter().map(|(log, _)| log)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for (log, len) in self.iter() {
            varint::put(&mut out, log.get());
            varint::put(&mut out, len);
        }
        out
    }

    /// Decodes references. Returns `None` if the bytes are invalid.
    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let mut references = Self::default();
        while !bytes.is_empty() {
            let log = FileNumber::new(varint::take(&mut bytes)?);
            let len = varint::take(&mut bytes)?;
            let ascends = references.logs.last().is_none_or(|(last, _)| *last < log);
            if !ascends || len == 0 || references.len.checked_add(len).is_none() {
                return None;
            }
            references.add(log, len);
        }
        Some(references)
    }

    fn find(&self, log: FileNumber) -> Result<usize, usize> {
        self.logs.binary_search_by_key(&log, |(log, _)| *log)
    }
}

impl FromIterator<(FileNumber, u64)> for References {
    fn from_iter<I: IntoIterator<Item = (FileNumber, u64)>>(logs: I) -> Self {
        let mut references = Self::default();
        for (log, len) in logs {
            references.add(log, len);
        }
        references
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pointer_decodes_with_a_complete_checksum_or_with_none() {
        let bytes = [7, 0, 30, 1, 2, 0, 0, 0];
        let check = |len| Pointer::decode(&bytes[..len]).map(|pointer| pointer.check);
        assert_eq!(check(3), Some(None));
        assert_eq!(check(7), Some(Some(0x201)));
        assert_eq!([2, 4, 6, 8].map(check), [None; 4]);
    }
}
