//! The records of a first copy into an empty standby, which spare the servers needless reads.
//!
//! Only the mirror writes a standby. A key that it has not written therefore has no context, and a key
//! that it has written has the acknowledged value. If the source still has the versions that were copied,
//! and the destination has exactly their keys, both sides are equal.

use std::hash::{BuildHasher, RandomState};

use anyhow::Result;
use ringwood_api::json::EntryReply;
use sha2::{Digest, Sha256};

use super::side::{Kind, Side, key_of};

/// The size of [`Written`] in words. With these 2 MiB, 6% of the keys after the first million seem
/// to be known.
const FILTER_WORDS: usize = 1 << 18;
/// The number of keys after which a comparison with a [`Trail`] notices a difference.
const MARK_INTERVAL: u64 = 1000;

/// A Bloom filter with one hash function, of the keys that have been written.
pub(super) struct Written {
    hasher: RandomState,
    words: Vec<u64>,
}

impl Written {
    pub(super) fn new() -> Self {
        Self {
            hasher: RandomState::new(),
            words: vec![0; FILTER_WORDS],
        }
    }

    /// Adds a key, and returns whether it is certainly new.
    pub(super) fn insert(&mut self, key: &[u8]) -> bool {
        let hash = self.hasher.hash_one(key);
        let index = usize::try_from((hash / 64) % FILTER_WORDS as u64).expect("the index is small");
        let bit = 1 << (hash % 64);
        let is_new = self.words[index] & bit == 0;
        self.words[index] |= bit;
        is_new
    }
}

/// The keys that a single copy has written, and their versions in the source.
pub(super) struct Receipt {
    /// The position of the source's change feed before the copy, if it has a feed.
    cursor: Option<String>,
    keys: Trail,
    versions: Trail,
}

/// A digest of a sequence, with those of its beginnings.
#[derive(Default)]
struct Trail {
    digest: Sha256,
    count: u64,
    marks: Vec<[u8; 32]>,
}

impl Receipt {
    /// Begins the receipt of a copy that has not read any key yet.
    pub(super) fn begin(source: &Side) -> Self {
        Self {
            cursor: source.peek_feed(None).ok().map(|page| page.cursor),
            keys: Trail::default(),
            versions: Trail::default(),
        }
    }

    /// Adds the next key of the `source`.
    pub(super) fn add(&mut self, source: &Side, key: &[u8], entry: &EntryReply) {
        self.keys.add(key, "");
        self.versions.add(key, &version_of(source, entry));
    }

    /// Returns whether both sides still match the receipt. It passes the number of keys that it has read
    /// on a side to `progress`.
    pub(super) fn verify(
        &self,
        source: &Side,
        destination: &Side,
        mut progress: impl FnMut(u64) -> Result<()>,
    ) -> Result<bool> {
        // An eventual namespace sends versions only with the values.
        let keys_only = source.is_strong();
        let versions = |entry: &EntryReply| version_of(source, entry);
        let is_unchanged = self.is_feed_empty(source)
            || (self.versions).matches(source, keys_only, versions, &mut progress)?;
        Ok(is_unchanged
            && (self.keys).matches(destination, true, |_| String::new(), &mut progress)?)
    }

    /// Returns whether the feed shows that the source has not changed, which spares a scan.
    fn is_feed_empty(&self, source: &Side) -> bool {
        let mut cursor = self.cursor.clone();
        while cursor.is_some() {
            match source.peek_feed(cursor) {
                Ok(page) if page.events.is_empty() && page.caught_up => return true,
                Ok(page) if page.events.is_empty() => cursor = Some(page.cursor),
                // The scan decides, or reports the error.
                _ => break,
            }
        }
        false
    }
}

impl Trail {
    fn add(&mut self, key: &[u8], detail: &str) {
        for part in [key, detail.as_bytes()] {
            self.digest.update(part.len().to_le_bytes());
            self.digest.update(part);
        }
        self.count += 1;
        if self.count.is_multiple_of(MARK_INTERVAL) {
            self.marks.push(self.digest.clone().finalize().into());
        }
    }

    fn matches(
        &self,
        side: &Side,
        keys_only: bool,
        detail: impl Fn(&EntryReply) -> String,
        progress: &mut impl FnMut(u64) -> Result<()>,
    ) -> Result<bool> {
        let mut found = Self::default();
        let mut scan = side.scan(keys_only, None);
        while let Some(page) = scan.next_page()? {
            for entry in &page {
                found.add(&key_of(entry)?, &detail(entry));
            }
            if let Some(index) = found.marks.len().checked_sub(1)
                && self.marks.get(index) != found.marks.last()
            {
                return Ok(false);
            }
            progress(found.count)?;
        }
        Ok(found.digest.finalize() == self.digest.clone().finalize())
    }
}

/// Returns a text that changes with each write of the entry's key.
fn version_of(side: &Side, entry: &EntryReply) -> String {
    if let Some(revision) = &entry.revision {
        return revision.clone();
    }
    if side.kind() == Kind::Counters {
        return format!("{:?} {:?}", entry.value, entry.expires_at);
    }
    let values = entry.values.iter().flatten().chain([entry]);
    Vec::from_iter(values.filter_map(|value| value.version.as_deref())).join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filter_never_takes_a_written_key_for_a_new_one() {
        let mut written = Written::new();
        let mut insert_all = || {
            (0..1000_u32)
                .filter(|n| written.insert(&n.to_le_bytes()))
                .count()
        };
        assert!(insert_all() > 990);
        assert_eq!(insert_all(), 0);
    }
}
