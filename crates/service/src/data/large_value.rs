//! Recognizes the manifest of a large value among the results of a read.

use ringwood_node::Entry;
use ringwood_node::large::{Manifest, is_manifest};
use ringwood_strong::model::Record;

/// A large value that a read has found. Pass it to [`Download::new`](super::Download::new)
/// to get its bytes.
#[derive(Clone, Debug)]
pub struct LargeValue {
    /// `None` if the read has omitted the manifest, as a scan for keys does, or if it is damaged.
    pub(super) manifest: Option<Manifest>,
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
        Self::of(record.content_type.as_deref(), &record.value)
    }

    /// Returns the size in bytes, or 0 if it is not known.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.manifest.as_ref().map_or(0, |manifest| manifest.len)
    }

    /// Returns the media type that the writer supplied.
    #[must_use]
    pub fn content_type(&self) -> Option<&str> {
        self.manifest.as_ref()?.content_type.as_deref()
    }

    /// Like [`LargeValue::of_entry`], for a stored content type and value.
    #[inline]
    #[must_use]
    pub fn of(content_type: Option<&str>, value: &[u8]) -> Option<Self> {
        // INVARIANT stream-1: the content type alone decides, so a damaged manifest is hidden too.
        is_manifest(content_type).then(|| Self {
            manifest: Manifest::of(content_type, value).ok().flatten(),
        })
    }
}
