//! The containers in which RDB packs small collections into one string.
//!
//! ```text
//! intset    width u32 | count u32 | integers
//! ziplist   size u32 | tail u32 | count u16 | (size of the previous entry, tag, data)... | 0xff
//! listpack  size u32 | count u16 | (tag, data, size of both in groups of 7 bits)... | 0xff
//! ```
//! A count of 65,535 in 16 bits means that the count is unknown.

use bytes::Bytes;

const END: u8 = 0xff;

#[derive(Clone, Copy, Debug)]
pub(super) enum Container {
    IntSet,
    Ziplist,
    Listpack,
}

/// Reads the entries of a container. Every method returns `None` if the container is malformed.
pub(super) struct Packed {
    container: Container,
    rest: Bytes,
    /// The size of the integers of an intset, in bytes.
    width: usize,
    /// The number of entries that the header still promises.
    left: Option<usize>,
}

/// Builds a listpack.
#[derive(Debug, Default)]
pub(super) struct Listpack {
    entries: Vec<u8>,
    count: usize,
    /// Whether a trailer whose groups are all ones starts with a further group, as older servers expect.
    pub(super) pads_trailers: bool,
    /// Whether an entry has a size for which that matters.
    pub(super) has_full_trailer: bool,
}

impl Packed {
    pub(super) fn open(container: Container, rest: Bytes) -> Option<Self> {
        let len = rest.len();
        let mut packed = Self {
            container,
            rest,
            width: 0,
            left: None,
        };
        let first = packed.unsigned(4)?;
        if let Container::IntSet = container {
            (packed.width, packed.left) = (first, Some(packed.unsigned(4)?));
            return [2, 4, 8].contains(&first).then_some(packed);
        }
        if let Container::Ziplist = container {
            packed.take(4)?;
        }
        packed.left = Some(packed.unsigned(2)?).filter(|&count| count != 0xffff);
        let entries_len = packed.rest.strip_suffix(&[END])?.len();
        packed.rest.truncate(entries_len);
        (first == len).then_some(packed)
    }

    pub(super) fn has_more(&self) -> bool {
        !self.rest.is_empty() || self.left > Some(0)
    }

    /// Reads an entry. An integer becomes decimal text.
    pub(super) fn entry(&mut self) -> Option<Bytes> {
        if let Some(left) = &mut self.left {
            *left = left.checked_sub(1)?;
        }
        match self.container {
            Container::IntSet => self.signed(self.width),
            Container::Ziplist => self.ziplist_entry(),
            Container::Listpack => self.listpack_entry(),
        }
    }

    pub(super) fn number<T: std::str::FromStr>(&mut self) -> Option<T> {
        str::from_utf8(&self.entry()?).ok()?.parse().ok()
    }

    fn ziplist_entry(&mut self) -> Option<Bytes> {
        if self.unsigned(1)? == 0xfe {
            self.take(4)?;
        }
        let len = match self.unsigned(1)? {
            tag @ ..0x40 => tag,
            tag @ 0x40..0x80 => (tag & 0x3f) << 8 | self.unsigned(1)?,
            0x80 => u32::from_be_bytes(*self.take(4)?.first_chunk()?) as usize,
            0xfe => return self.signed(1),
            0xc0 => return self.signed(2),
            0xf0 => return self.signed(3),
            0xd0 => return self.signed(4),
            0xe0 => return self.signed(8),
            tag @ 0xf1..0xfe => return Some((tag - 0xf1).to_string().into()),
            _ => return None,
        };
        self.take(len)
    }

    fn listpack_entry(&mut self) -> Option<Bytes> {
        let before = self.rest.len();
        let entry = match self.unsigned(1)? {
            tag @ ..0x80 => tag.to_string().into(),
            tag @ 0x80..0xc0 => self.take(tag & 0x3f)?,
            tag @ 0xc0..0xe0 => {
                let bits = i16::try_from((tag & 0x1f) << 8 | self.unsigned(1)?).ok()?;
                (bits << 3 >> 3).to_string().into()
            }
            tag @ 0xe0..0xf0 => self
                .unsigned(1)
                .and_then(|low| self.take((tag & 0x0f) << 8 | low))?,
            0xf0 => self.unsigned(4).and_then(|len| self.take(len))?,
            tag @ 0xf1..=0xf4 => self.signed([2, 3, 4, 8][tag - 0xf1])?,
            _ => return None,
        };
        // Some releases start the trailer of a few sizes with a group of zeros.
        let padding = usize::from(self.rest.first() == Some(&0));
        self.take(padding + trailer_len(before - self.rest.len()))?;
        Some(entry)
    }

    fn take(&mut self, len: usize) -> Option<Bytes> {
        (len <= self.rest.len()).then(|| self.rest.split_to(len))
    }

    fn unsigned(&mut self, width: usize) -> Option<usize> {
        Some(
            self.take(width)?
                .iter()
                .rfold(0, |high, &byte| high << 8 | usize::from(byte)),
        )
    }

    fn signed(&mut self, width: usize) -> Option<Bytes> {
        let mut word = [0; 8];
        word[8 - width..].copy_from_slice(&self.take(width)?);
        Some(
            (i64::from_le_bytes(word) >> (64 - 8 * width))
                .to_string()
                .into(),
        )
    }
}

// Each cast follows a check of the range, and a node of a stream is far smaller than 4 GiB.
#[allow(clippy::cast_possible_truncation)]
impl Listpack {
    /// Appends a number, which a reader takes as signed.
    pub(super) fn number(&mut self, number: u64) {
        match number {
            ..0x80 => self.push(&[number as u8], &[]),
            0x80..0x8000 => self.push(&[0xf1], &number.to_le_bytes()[..2]),
            _ => self.push(&[0xf4], &number.to_le_bytes()),
        }
    }

    pub(super) fn string(&mut self, text: &[u8]) {
        let [a, b, c, d] = (text.len() as u32).to_le_bytes();
        match text.len() {
            ..0x40 => self.push(&[0x80 | a], text),
            0x40..0x1000 => self.push(&[0xe0 | b, a], text),
            _ => self.push(&[0xf0, a, b, c, d], text),
        }
    }

    pub(super) fn finish(self) -> Vec<u8> {
        let size = (self.entries.len() as u32 + 7).to_le_bytes();
        let count = u16::try_from(self.count).unwrap_or(u16::MAX).to_le_bytes();
        [&size[..], &count, &self.entries, &[END]].concat()
    }

    fn push(&mut self, tag: &[u8], data: &[u8]) {
        self.entries.extend_from_slice(tag);
        self.entries.extend_from_slice(data);
        let len = tag.len() + data.len();
        let is_full = len > 127 && trailer_len(len + 1) > trailer_len(len);
        self.has_full_trailer |= is_full;
        let groups = trailer_len(len) + usize::from(is_full && self.pads_trailers);
        for group in (0..groups).rev() {
            let continues = u8::from(group + 1 < groups) << 7;
            self.entries
                .push(continues | (len >> (7 * group) & 127) as u8);
        }
        self.count += 1;
    }
}

/// Returns the number of groups of 7 bits in the size of an entry, which is at least 1.
const fn trailer_len(len: usize) -> usize {
    len.ilog2() as usize / 7 + 1
}
