//! [`Input`]: reads the lengths and strings of RDB, and keeps the checksum.
//!
//! ```text
//! length  00xxxxxx | 01xxxxxx xxxxxxxx | 0x80 u32 | 0x81 u64            (big-endian)
//! string  length and bytes | 0xc0 i8 | 0xc1 i16 | 0xc2 i32              (little-endian)
//!         | 0xc3, the compressed length, the length and LZF data
//! ```

use std::io::{ErrorKind, Read};

use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest};

use super::Error;

/// A string grows by this many bytes at a time, so that a damaged length allocates little.
const STEP_LEN: usize = 64 << 10;
/// Twice the default limit of Redis on a string.
const STRING_LEN_MAX: usize = 1 << 30;

pub(super) struct Input<'a> {
    reader: &'a mut dyn Read,
    pub(super) checksum: Digest,
    pub(super) offset: u64,
    /// The bytes to which compressed strings may still expand.
    budget: u64,
}

impl<'a> Input<'a> {
    pub(super) fn new(reader: &'a mut dyn Read, budget: u64) -> Self {
        Self {
            reader,
            checksum: Digest::new(CrcAlgorithm::Crc64Redis),
            offset: 0,
            budget,
        }
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        let mut bytes = [0; N];
        self.fill(&mut bytes)?;
        Ok(bytes)
    }

    /// Reads a Unix time in milliseconds. Returns `None` if it is negative.
    pub(super) fn time(&mut self) -> Result<Option<u64>, Error> {
        Ok(i64::from_le_bytes(self.array()?).try_into().ok())
    }

    pub(super) fn length(&mut self) -> Result<u64, Error> {
        let [first] = self.array()?;
        self.length_from(first)
    }

    pub(super) fn string(&mut self) -> Result<Bytes, Error> {
        Ok(match self.array::<1>()? {
            [0xc0] => i8::from_le_bytes(self.array()?).to_string().into(),
            [0xc1] => i16::from_le_bytes(self.array()?).to_string().into(),
            [0xc2] => i32::from_le_bytes(self.array()?).to_string().into(),
            [0xc3] => {
                let (compressed_len, len) = (self.length()?, self.length()?);
                let size = self.string_len(len)?;
                self.budget = self.budget.checked_sub(len).ok_or(Error::TooLarge)?;
                let bytes = decompress(&self.bytes(compressed_len)?, size);
                self.valid(bytes, "compressed string")?.into()
            }
            [first] => {
                let len = self.length_from(first)?;
                self.bytes(len)?.into()
            }
        })
    }

    /// Reports the structure `name` as damaged if it could not be `parsed`.
    pub(super) fn valid<T>(&self, parsed: Option<T>, name: &'static str) -> Result<T, Error> {
        parsed.ok_or(Error::Damaged(name, self.offset))
    }

    /// Checks that the input has ended.
    pub(super) fn finish(mut self) -> Result<(), Error> {
        match self.array::<1>() {
            Err(Error::Truncated(_)) => Ok(()),
            read => read.and(self.valid(None, "trailing data")),
        }
    }

    fn length_from(&mut self, first: u8) -> Result<u64, Error> {
        Ok(match first {
            ..0x40 => first.into(),
            0x40..0x80 => u16::from_be_bytes([first & 0x3f, self.array::<1>()?[0]]).into(),
            0x80 => u32::from_be_bytes(self.array()?).into(),
            0x81 => u64::from_be_bytes(self.array()?),
            _ => return self.valid(None, "length"),
        })
    }

    fn string_len(&self, len: u64) -> Result<usize, Error> {
        let len = usize::try_from(len)
            .ok()
            .filter(|&len| len <= STRING_LEN_MAX);
        self.valid(len, "string length (above 1 GiB)")
    }

    fn bytes(&mut self, len: u64) -> Result<Vec<u8>, Error> {
        let (len, mut bytes) = (self.string_len(len)?, Vec::new());
        for start in (0..len).step_by(STEP_LEN) {
            bytes.resize(len.min(start + STEP_LEN), 0);
            self.fill(&mut bytes[start..])?;
        }
        Ok(bytes)
    }

    fn fill(&mut self, bytes: &mut [u8]) -> Result<(), Error> {
        let mut filled = 0;
        while filled < bytes.len() {
            match self.reader.read(&mut bytes[filled..]) {
                Ok(0) => return Err(Error::Truncated(self.offset + filled as u64)),
                Ok(len) => filled += len,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error.into()),
            }
        }
        self.checksum.update(bytes);
        self.offset += bytes.len() as u64;
        Ok(())
    }
}

/// Expands LZF data to exactly `len` bytes. The top three bits of a control byte are 0 for literal
/// bytes, and otherwise give the length of a copy of earlier output.
fn decompress(mut data: &[u8], len: usize) -> Option<Vec<u8>> {
    let mut out = Vec::new();
    let next = |data: &mut &[u8]| data.split_off_first().copied().map(usize::from);
    while out.len() <= len
        && let Some(control) = next(&mut data)
    {
        let count = match control >> 5 {
            0 => {
                out.extend_from_slice(data.split_off(..=control)?);
                continue;
            }
            7 => 9 + next(&mut data)?,
            short => 2 + short,
        };
        let start = out
            .len()
            .checked_sub((control & 31) * 256 + next(&mut data)? + 1)?;
        // The copy may overlap its own output.
        (start..start + count).for_each(|at| out.push(out[at]));
    }
    (out.len() == len).then_some(out)
}
