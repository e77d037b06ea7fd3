//! [`Eviction`]: chooses the keys that a cache deletes when it exceeds its quota.
//!
//! A shard has no index by age, because every write would pay for it. Instead, a hand passes over the
//! keys in order and then starts again. It deletes a key whose latest write lies in the older half of
//! the revisions between the oldest key and the present. Each lap therefore deletes at least the
//! oldest key, unless that key has been written again.

use bytes::Bytes;
use ringwood_wire::encoded_fields;

use crate::model::Revision;

/// The goal and the position of the eviction in one shard. Losing the position is harmless.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Eviction {
    /// Keys are deleted only while the shard has more than this many bytes.
    pub bytes_max: u64,
    /// The key at which the hand continues.
    pub(crate) from: Bytes,
    /// The revision of the oldest key that has survived the previous lap or was seen in this one.
    oldest: Option<Revision>,
    /// The revision of the oldest key that has survived this lap.
    oldest_kept: Option<Revision>,
}

encoded_fields!(Eviction {
    bytes_max,
    from,
    oldest,
    oldest_kept
});

impl Eviction {
    /// Returns whether the hand knows of any key that it may delete.
    #[must_use]
    pub const fn has_candidates(&self) -> bool {
        self.oldest.is_some()
    }

    /// Notes a key that was last written at `revision`, before the hand passes it.
    pub(crate) fn observe(&mut self, revision: Revision) {
        self.oldest = Some(self.oldest.map_or(revision, |oldest| oldest.min(revision)));
    }

    /// Passes a key, and returns whether to delete it. `last` is the shard's latest revision.
    pub(crate) fn pass(&mut self, revision: Revision, last: Revision) -> bool {
        let is_old = revision.get() <= self.oldest.unwrap_or(revision).get().midpoint(last.get());
        if !is_old {
            self.oldest_kept = Some(self.oldest_kept.map_or(revision, |kept| kept.min(revision)));
        }
        is_old
    }

    /// Moves the hand to the key `next`, or starts a new lap.
    pub(crate) fn advance(&mut self, next: Option<Bytes>) {
        if next.is_none() {
            self.oldest = self.oldest_kept.take();
        }
        self.from = next.unwrap_or_default();
    }
}
