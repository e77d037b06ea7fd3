//! [`RowKey`]: the key of a row in an overlay.
//!
//! A search of an overlay makes dozens of comparisons, and a call of `memcmp` for each would be most of
//! its cost. A key therefore also holds its first bytes as a number, which decides most comparisons.

use std::cmp::Ordering;
use std::ops::Deref;

/// A key of up to this many bytes needs no allocation.
const INLINE_LEN_MAX: usize = 46;

/// A byte string, ordered like its bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RowKey {
    /// The first 16 bytes, padded with zeros, as a big-endian number.
    head: u128,
    content: Content,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Content {
    Inline(u8, [u8; INLINE_LEN_MAX]),
    Boxed(Box<[u8]>),
}

impl RowKey {
    #[inline]
    pub(super) fn new(key: &[u8]) -> Self {
        let (mut start, len) = ([0; INLINE_LEN_MAX], key.len().min(INLINE_LEN_MAX));
        start[..len].copy_from_slice(&key[..len]);
        let head = u128::from_be_bytes(*start.first_chunk().expect("the array is long enough"));
        let content = match u8::try_from(len) {
            Ok(short) if len == key.len() => Content::Inline(short, start),
            _ => Content::Boxed(key.into()),
        };
        Self { head, content }
    }
}

impl Deref for RowKey {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match &self.content {
            Content::Inline(len, bytes) => &bytes[..usize::from(*len)],
            Content::Boxed(bytes) => bytes,
        }
    }
}

impl Ord for RowKey {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        // A search passes over smaller keys, so this case comes first.
        if self.head > other.head {
            return Ordering::Greater;
        }
        (self.head.cmp(&other.head)).then_with(|| self[..].cmp(&other[..]))
    }
}

impl PartialOrd for RowKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_ordered_like_their_bytes() {
        let mut keys = vec![Vec::new()];
        for len in [0, 1, 14, 15, 16, 44, 45, 46, 300] {
            for (fill, last) in [(0, 0), (0, 255), (7, 0), (7, 7), (255, 1)] {
                keys.push([vec![fill; len], vec![last]].concat());
            }
        }
        for a in &keys {
            assert_eq!(RowKey::new(a)[..], a[..]);
            for b in &keys {
                assert_eq!(RowKey::new(a).cmp(&RowKey::new(b)), a.cmp(b));
            }
        }
    }
}
