//! The chunks of a snapshot, and their compression.

use bytes::Bytes;
use ringwood_wire::{Encoded, Reader, Writer, encoded_fields, encoded_variants, packed};

use super::Receipt;
use crate::log::{Applied, Position};

/// An upper bound on the bytes that a row occupies in a batch in addition to its key and value.
const ROW_OVERHEAD: usize = 24;

/// One message of a transfer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Chunk {
    /// Identifies the transfer.
    pub(crate) transfer: u64,
    /// Counts the chunks of the transfer from 0.
    pub(crate) number: u64,
    pub(crate) content: Content,
}

encoded_fields!(Chunk {
    transfer,
    number,
    content
});

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    /// The first chunk describes the snapshot, so that the receiver can refuse it cheaply.
    Offer { applied: Applied, floor: Position },
    /// Rows of the state.
    State { rows: Rows },
    /// Rows of the log. The last chunk is of this kind.
    Log { rows: Rows, is_last: bool },
    /// The [`packed`] rows of a `Log`, or of a `State` if `is_last` is `None`.
    Compressed { is_last: Option<bool>, block: Bytes },
}

encoded_variants!(Content {
    1 => Offer { applied, floor },
    2 => State { rows },
    3 => Log { rows, is_last },
    4 => Compressed { is_last, block },
});

/// Sorted rows in one buffer, encoded like a list of pairs. Their keys lack the slot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rows {
    count: usize,
    encoded: Bytes,
}

pub(super) struct RowsBuilder {
    count: usize,
    encoded: Writer,
}

impl Chunk {
    /// Returns the approximate size of the rows in a batch or a message, in bytes.
    pub(crate) fn size(&self) -> usize {
        self.content.size()
    }

    /// Returns the response that ends the transfer of this chunk.
    pub(crate) const fn refusal(&self) -> Receipt {
        Receipt {
            transfer: self.transfer,
            stored: None,
        }
    }
}

impl Content {
    /// Returns a last chunk without rows.
    pub(crate) fn end() -> Self {
        Self::Log {
            rows: Rows::default(),
            is_last: true,
        }
    }

    /// See [`Chunk::size`].
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::Offer { .. } => 0,
            Self::State { rows } | Self::Log { rows, .. } => {
                rows.encoded.len() + rows.count * ROW_OVERHEAD
            }
            Self::Compressed { block, .. } => block.len(),
        }
    }

    pub(super) const fn is_last(&self) -> bool {
        matches!(self, Self::Log { is_last: true, .. })
    }

    pub(super) fn compress(self) -> Self {
        let (rows, is_last) = match &self {
            Self::State { rows } => (rows, None),
            Self::Log { rows, is_last } => (rows, Some(*is_last)),
            _ => return self,
        };
        Self::Compressed {
            is_last,
            block: packed::pack(&rows.encoded),
        }
    }

    /// Returns the content as a `State` or a `Log`, or `None` if it is neither or is malformed.
    pub(super) fn expand(self) -> Option<Self> {
        match self {
            Self::Offer { .. } => None,
            Self::State { .. } | Self::Log { .. } => Some(self),
            Self::Compressed { is_last, block } => {
                let rows = Rows::of_pairs(packed::unpack(&block)?)?;
                Some(match is_last {
                    Some(is_last) => Self::Log { rows, is_last },
                    None => Self::State { rows },
                })
            }
        }
    }
}

impl Rows {
    /// Returns `None` if the last row is incomplete.
    fn of_pairs(encoded: Bytes) -> Option<Self> {
        let (mut rest, mut count) = (Reader(&encoded), 0);
        while !rest.is_empty() {
            rest.bytes().zip(rest.bytes())?;
            count += 1;
        }
        Some(Self { count, encoded })
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Calls `store` with each value and its key, to which it adds `prefix`.
    pub(super) fn store<E>(
        &self,
        prefix: &[u8],
        mut store: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let (mut rest, mut stored_key) = (Reader(&self.encoded), prefix.to_vec());
        while let Some((key, value)) = rest.bytes().zip(rest.bytes()) {
            stored_key.truncate(prefix.len());
            stored_key.extend_from_slice(key);
            store(&stored_key, value)?;
        }
        Ok(())
    }
}

impl Encoded for Rows {
    fn write(&self, to: &mut Writer) {
        to.count(self.count);
        to.put(&self.encoded);
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        let (count, start) = (from.count(2)?, from.0);
        (0..2 * count).try_for_each(|_| from.bytes().map(drop))?;
        let encoded = Bytes::copy_from_slice(&start[..start.len() - from.0.len()]);
        Some(Self { count, encoded })
    }
}

impl RowsBuilder {
    pub(super) fn with_capacity(len: usize) -> Self {
        let mut encoded = Writer::new();
        encoded.reserve(len);
        Self { count: 0, encoded }
    }

    /// Returns whether a row fits into a chunk of `len_max` bytes. The first row always fits.
    pub(super) fn fits(&self, key: &[u8], value: &[u8], len_max: usize) -> bool {
        let len = self.encoded.len() + (self.count + 1) * ROW_OVERHEAD + key.len() + value.len();
        self.count == 0 || len <= len_max
    }

    pub(super) fn push(&mut self, key: &[u8], value: &[u8]) {
        self.count += 1;
        self.encoded.bytes(key);
        self.encoded.bytes(value);
    }

    pub(super) fn finish(self) -> Rows {
        Rows {
            count: self.count,
            encoded: self.encoded.into_vec().into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows() -> Rows {
        let mut rows = RowsBuilder::with_capacity(0);
        rows.push(b"", &[7; 300]);
        rows.push(b"key", b"");
        rows.finish()
    }

    #[test]
    fn rows_have_the_encoding_that_earlier_releases_read() {
        let pairs = vec![
            (Bytes::new(), Bytes::from(vec![7; 300])),
            ("key".into(), Bytes::new()),
        ];
        assert_eq!(rows().to_vec(), Encoded::to_vec(&pairs));
        assert_eq!(Rows::decode(&rows().to_vec()).unwrap(), rows());
    }

    #[test]
    fn compressed_rows_expand_only_if_they_are_whole() {
        let log = |is_last| Content::Log {
            rows: rows(),
            is_last,
        };
        for plain in [Content::State { rows: rows() }, log(false), log(true)] {
            let compressed = plain.clone().compress();
            assert!(compressed.to_vec().len() < 100);
            assert_eq!(compressed.expand(), Some(plain));
        }
        let block = packed::pack(&rows().encoded[..100]);
        assert_eq!(
            Content::Compressed {
                is_last: None,
                block
            }
            .expand(),
            None
        );
    }
}
