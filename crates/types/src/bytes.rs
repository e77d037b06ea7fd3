//! A reader and a writer for little-endian binary encodings, and fast hexadecimal formatting.
//!
//! Peer messages and stored metadata are encoded with these types. [`Reader`] is safe on untrusted
//! input: it returns a value or `None` for any bytes, and rejects a length or count that exceeds
//! the remaining input.
//!
//! ```
//! use ringwood_types::bytes::{Reader, Writer};
//!
//! let mut writer = Writer::new();
//! writer.u16(7);
//! writer.bytes(b"key");
//! let written = writer.into_vec();
//!
//! let mut reader = Reader(&written);
//! assert_eq!(reader.u16(), Some(7));
//! assert_eq!(reader.bytes(), Some(&b"key"[..]));
//! assert!(reader.is_empty());
//! ```

use alloc::vec::Vec;

use bytes::Bytes;

/// The unread part of the input. Every method returns `None` if the input is too short.
#[derive(Clone, Copy, Debug)]
pub struct Reader<'a>(pub &'a [u8]);

impl<'a> Reader<'a> {
    /// Reads `len` bytes.
    #[inline]
    pub fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(len)?;
        self.0 = rest;
        Some(taken)
    }

    /// Reads `N` bytes.
    pub fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (taken, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*taken)
    }

    /// Reads a byte.
    #[inline]
    pub fn u8(&mut self) -> Option<u8> {
        self.array().map(u8::from_le_bytes)
    }

    /// Reads a little-endian `u16`.
    #[inline]
    pub fn u16(&mut self) -> Option<u16> {
        self.array().map(u16::from_le_bytes)
    }

    /// Reads a little-endian `u32`.
    #[inline]
    pub fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_le_bytes)
    }

    /// Reads a little-endian `u64`.
    #[inline]
    pub fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }

    /// Reads a little-endian `u128`.
    pub fn u128(&mut self) -> Option<u128> {
        self.array().map(u128::from_le_bytes)
    }

    /// Reads an unsigned LEB128 number: seven bits per byte, lowest first, with bit 7 set on all
    /// bytes but the last. Accepts only the shortest encoding.
    #[inline]
    pub fn varint(&mut self) -> Option<u64> {
        if let [byte @ ..0x80, ref rest @ ..] = *self.0 {
            self.0 = rest;
            return Some(byte.into());
        }
        self.long_varint()
    }

    fn long_varint(&mut self) -> Option<u64> {
        const LEN_MAX: usize = 10;
        let (input, mut number) = (self.0, 0);
        for index in 0..LEN_MAX {
            let Some(&byte) = input.get(index) else { break };
            number |= u64::from(byte & 0x7f) << (7 * index);
            if byte < 0x80 {
                self.0 = &input[index + 1..];
                // The tenth byte has room for one bit.
                return (byte != 0 && (index < LEN_MAX - 1 || byte == 1)).then_some(number);
            }
        }
        self.0 = &input[input.len().min(LEN_MAX)..];
        None
    }

    /// Reads a byte that must be 0 or 1.
    #[inline]
    pub fn bool(&mut self) -> Option<bool> {
        match self.u8()? {
            0 => Some(false),
            1 => Some(true),
            _ => None,
        }
    }

    /// Reads a `u32` count of items that take at least `len_min` bytes each. Rejects a count that
    /// the remaining input cannot hold.
    #[inline]
    pub fn count(&mut self, len_min: usize) -> Option<usize> {
        let count = usize::try_from(self.u32()?).ok()?;
        (count <= self.0.len() / len_min.max(1)).then_some(count)
    }

    /// Like [`count`](Self::count), for a count that is encoded as a varint.
    pub fn short_count(&mut self, len_min: usize) -> Option<usize> {
        let count = usize::try_from(self.varint()?).ok()?;
        (count <= self.0.len() / len_min.max(1)).then_some(count)
    }

    /// Reads bytes that are prefixed with their `u32` length.
    #[inline]
    pub fn bytes(&mut self) -> Option<&'a [u8]> {
        let len = usize::try_from(self.u32()?).ok()?;
        self.take(len)
    }

    /// Reads UTF-8 text that is prefixed with its `u32` length.
    pub fn str(&mut self) -> Option<&'a str> {
        str::from_utf8(self.bytes()?).ok()
    }

    /// Returns whether all input has been read.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// An output buffer.
#[derive(Clone, Debug, Default)]
pub struct Writer(Vec<u8>);

impl Writer {
    /// Creates an empty buffer.
    #[must_use]
    pub const fn new() -> Self {
        Self(Vec::new())
    }

    /// Makes room for at least `len` more bytes.
    #[inline]
    pub fn reserve(&mut self, len: usize) {
        self.0.reserve(len);
    }

    /// Writes bytes without a length prefix.
    #[inline]
    pub fn put(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    /// Writes a byte.
    #[inline]
    pub fn u8(&mut self, byte: u8) {
        self.0.push(byte);
    }

    /// Writes a little-endian `u16`.
    #[inline]
    pub fn u16(&mut self, number: u16) {
        self.put(&number.to_le_bytes());
    }

    /// Writes a little-endian `u32`.
    #[inline]
    pub fn u32(&mut self, number: u32) {
        self.put(&number.to_le_bytes());
    }

    /// Writes a little-endian `u64`.
    #[inline]
    pub fn u64(&mut self, number: u64) {
        self.put(&number.to_le_bytes());
    }

    /// Writes a little-endian `u128`.
    pub fn u128(&mut self, number: u128) {
        self.put(&number.to_le_bytes());
    }

    /// Writes an unsigned LEB128 number.
    #[inline]
    pub fn varint(&mut self, number: u64) {
        match u8::try_from(number) {
            Ok(byte @ ..0x80) => self.u8(byte),
            _ => self.long_varint(number),
        }
    }

    #[allow(clippy::cast_possible_truncation)] // seven bits of it
    fn long_varint(&mut self, mut number: u64) {
        if number < 1 << 14 {
            return self.put(&[number as u8 | 0x80, (number >> 7) as u8]);
        }
        while number >= 0x80 {
            self.u8(number as u8 | 0x80);
            number >>= 7;
        }
        self.u8(number as u8);
    }

    /// Writes a byte that is 0 or 1.
    #[inline]
    pub fn bool(&mut self, yes: bool) {
        self.u8(u8::from(yes));
    }

    /// Writes a count as a `u32`.
    ///
    /// # Panics
    /// If the count is 2^32 or more. No message or record is that large.
    #[inline]
    pub fn count(&mut self, count: usize) {
        self.u32(u32::try_from(count).expect("a piece has fewer than 2^32 items"));
    }

    /// Writes bytes, prefixed with their `u32` length.
    ///
    /// # Panics
    /// As [`count`](Self::count).
    #[inline]
    pub fn bytes(&mut self, bytes: &[u8]) {
        self.count(bytes.len());
        self.put(bytes);
    }

    /// Like [`bytes`](Self::bytes), for the bytes that `write` appends.
    ///
    /// # Panics
    /// As [`count`](Self::count).
    pub fn nested(&mut self, write: impl FnOnce(&mut Self)) {
        let prefix = self.len();
        self.u32(0);
        let start = self.len();
        write(self);
        let len = u32::try_from(self.len() - start).expect("a piece has fewer than 2^32 bytes");
        self.0[prefix..start].copy_from_slice(&len.to_le_bytes());
    }

    /// Writes text, prefixed with its `u32` length.
    ///
    /// # Panics
    /// As [`count`](Self::count).
    pub fn str(&mut self, text: &str) {
        self.bytes(text.as_bytes());
    }

    /// Returns the number of bytes written.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether nothing has been written.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the bytes written so far.
    #[must_use]
    #[inline]
    pub fn as_slice(&self) -> &[u8] {
        &self.0
    }

    /// Removes all bytes, and keeps the memory.
    #[inline]
    pub fn clear(&mut self) {
        self.0.clear();
    }

    /// Returns the written bytes.
    #[must_use]
    pub fn into_vec(self) -> Vec<u8> {
        self.0
    }
}

/// Copies `bytes`. A short copy shares one allocation with its reference count, whereas
/// [`Bytes::copy_from_slice`] allocates again for the first clone.
#[must_use]
#[inline]
pub fn shared_copy(bytes: &[u8]) -> Bytes {
    let mut short = [0_u8; 48];
    let Some(start) = short.get_mut(..bytes.len()) else {
        return Bytes::copy_from_slice(bytes);
    };
    start.copy_from_slice(bytes);
    let mut copy = Bytes::from_owner(short);
    copy.truncate(bytes.len());
    copy
}

/// Formats a number as sixteen hexadecimal digits. It avoids `core::fmt` because every response
/// needs a few of these.
#[must_use]
pub const fn hexadecimal(number: u64) -> [u8; 16] {
    #[allow(clippy::cast_possible_truncation)] // the halves of it
    let (high, low) = (digits((number >> 32) as u32), digits(number as u32));
    let mut text = [0; 16];
    let mut at = 0;
    while at < 8 {
        (text[at], text[at + 8]) = (high[at], low[at]);
        at += 1;
    }
    text
}

/// Computes eight digits in parallel, one per byte of a `u64`.
const fn digits(number: u32) -> [u8; 8] {
    let mut word = number as u64;
    word = (word | word << 16) & 0x0000_ffff_0000_ffff;
    word = (word | word << 8) & 0x00ff_00ff_00ff_00ff;
    word = (word | word << 4) & 0x0f0f_0f0f_0f0f_0f0f;
    // Adding 6 carries into the upper nibble exactly for the digits `a` to `f`.
    let letters = ((word + 0x0606_0606_0606_0606) >> 4) & 0x0101_0101_0101_0101;
    (word + 0x3030_3030_3030_3030 + letters * (b'a' - b'0' - 10) as u64).to_be_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::format;

    proptest! {
        #[test]
        fn digits_are_those_of_the_formatter(number: u64) {
            let expected = format!("{number:016x}");
            prop_assert_eq!(&hexadecimal(number)[..], expected.as_bytes());
        }

        #[test]
        fn fields_are_read_back(
            a: u8, b: u16, c: u32, d: u64, e: u128, yes: bool, bytes: Vec<u8>, text: std::string::String,
        ) {
            let mut writer = Writer::new();
            assert!(writer.is_empty());
            writer.u8(a);
            writer.u16(b);
            writer.u32(c);
            writer.u64(d);
            writer.u128(e);
            writer.bool(yes);
            writer.bytes(&bytes);
            writer.str(&text);
            prop_assert_eq!(writer.len(), 1 + 2 + 4 + 8 + 16 + 1 + 4 + bytes.len() + 4 + text.len());
            let written = writer.into_vec();
            let mut reader = Reader(&written);
            prop_assert_eq!(reader.u8(), Some(a));
            prop_assert_eq!(reader.u16(), Some(b));
            prop_assert_eq!(reader.u32(), Some(c));
            prop_assert_eq!(reader.u64(), Some(d));
            prop_assert_eq!(reader.u128(), Some(e));
            prop_assert_eq!(reader.bool(), Some(yes));
            prop_assert_eq!(reader.bytes(), Some(&bytes[..]));
            prop_assert!(!reader.is_empty());
            prop_assert_eq!(reader.str(), Some(&text[..]));
            prop_assert!(reader.is_empty());
        }

        #[test]
        fn a_varint_is_read_back(number: u64, shift in 0..64u32) {
            let mut writer = Writer::new();
            writer.varint(number >> shift);
            let written = writer.into_vec();
            prop_assert_eq!(Reader(&written).varint(), Some(number >> shift));
            prop_assert_eq!(Reader(&written[1..]).varint().is_none(), written.len() == 1);
            prop_assert_eq!(Reader(&written[..written.len() - 1]).varint(), None);
        }

        #[test]
        fn a_varint_has_one_encoding(bytes in prop::collection::vec(any::<u8>(), 0..12)) {
            let mut reader = Reader(&bytes);
            if let Some(number) = reader.varint() {
                let mut writer = Writer::new();
                writer.varint(number);
                prop_assert_eq!(writer.into_vec(), &bytes[..bytes.len() - reader.0.len()]);
            }
        }
    }

    #[test]
    fn a_varint_ends_with_the_largest_number() {
        let mut largest = [0xff; 10];
        largest[9] = 1;
        assert_eq!(Reader(&largest).varint(), Some(u64::MAX));
        largest[9] = 3;
        assert_eq!(Reader(&largest).varint(), None);
        assert_eq!(Reader(&[0x80, 0]).varint(), None);
        assert_eq!(Reader(&[0xff; 11]).varint(), None);
    }

    #[test]
    fn length_beyond_the_input_is_rejected() {
        let claims = [9, 0, 0, 0, 1, 2, 3, 4, 5, 6, 7, 8];
        assert_eq!(Reader(&claims).bytes(), None);
        assert_eq!(Reader(&claims).count(1), None);
        let claims = [4, 0, 0, 0, 1, 2, 3, 4, 5, 6, 7, 8];
        assert_eq!(Reader(&claims).count(3), None);
        assert_eq!(Reader(&claims).count(2), Some(4));
        assert_eq!(Reader(&claims).count(0), Some(4));
        assert_eq!(Reader(&[2]).bool(), None);
        assert_eq!(Reader(&[1, 0, 0, 0, 0xff]).str(), None);
    }
}
