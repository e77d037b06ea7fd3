//! Recognizes the manifest of a large value among the results of a read.

use std::sync::Arc;

use ringwood_node::Entry;
use ringwood_node::large::{Manifest, is_manifest};
use ringwood_strong::model::{Record, Revision};

/// A large value, or a chunked Redis string, that a read has found. Pass it to [`Download::new`](super::Download::new)
/// to get its bytes.
#[derive(Clone, Debug)]
pub struct LargeValue {
    /// `None` if the read has omitted the manifest, as a scan for keys does, or if it is damaged.
    pub(super) source: Option<Source>,
}

/// The place of the bytes of a large value.
#[derive(Clone, Debug)]
pub(super) enum Source {
    Chunks(Arc<Manifest>),
    /// The rows of a Redis string, for as long as its key has `revision`.
    String {
        len: u64,
        revision: Revision,
    },
}

impl LargeValue {
    /// Returns the large value that `entry` stands for, or `None` if it holds its value itself.
    #[inline]
    #[must_use]
    pub fn of_entry(entry: &Entry) -> Option<Self> {
        Self::of(entry.content_type(), entry.value())
    }

    /// Like [`LargeValue::of_entry`], for a strong namespace.
    #[inline]
    #[must_use]
    pub fn of_record(record: &Record) -> Option<Self> {
        if let Some(header) = record.chunked() {
            let (len, revision) = (header.len as u64, record.revision);
            let source = Some(Source::String { len, revision });
            return Some(Self { source });
        }
        Self::of(record.content_type.as_deref(), &record.value)
    }

    /// Returns the size in bytes, or 0 if it is not known.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.source.as_ref().map_or(0, Source::size)
    }

    /// Returns the media type that the writer supplied.
    #[must_use]
    pub fn content_type(&self) -> Option<&str> {
        self.source.as_ref()?.content_type()
    }

    /// Like [`LargeValue::of_entry`], for a stored content type and value.
    #[inline]
    #[must_use]
    pub fn of(content_type: Option<&str>, value: &[u8]) -> Option<Self> {
        // INVARIANT large-value-1: the content type alone decides, so a damaged manifest is hidden too.
        is_manifest(content_type).then(|| Self {
            source: Manifest::of(content_type, value)
                .ok()
                .flatten()
                .map(|one| Source::Chunks(Arc::new(one))),
        })
    }
}

impl Source {
    pub(super) fn size(&self) -> u64 {
        match self {
            Self::Chunks(manifest) => manifest.len,
            Self::String { len, .. } => *len,
        }
    }

    pub(super) fn content_type(&self) -> Option<&str> {
        match self {
            Self::Chunks(manifest) => manifest.content_type.as_deref(),
            Self::String { .. } => None,
        }
    }
}
