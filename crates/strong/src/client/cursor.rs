//! The opaque texts that clients carry between requests: cursors of watches and scans, and range
//! tokens.
//!
//! # Format
//! base64url without padding of
//! ```text
//! kind u8 | namespace u32 | shard count u32 | body | checksum u32      (little-endian)
//! ```
//! The kind also serves as the format version. The shard count is the initial one. A shard id names the
//! same keys for ever (`spans-2`), so a split changes no text.
//!
//! The checksum detects a truncated or mistyped text. There is no signature. A forged cursor stays
//! within the range of its request, and the service authorizes the range of a range token.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use ringwood_types::NamespaceId;
use ringwood_wire::{Encoded, Reader, Writer, encoded_fields};
use xxhash_rust::xxh3::xxh3_64;

use crate::model::{Condition, Error, KeyRange, Moment, RangeState, Revision, Scan, ShardId};

use super::layout::Layout;

/// The namespace that a text was issued for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Origin {
    namespace: NamespaceId,
    shards: u32,
}

encoded_fields!(Origin { namespace, shards });

impl Origin {
    const fn of(layout: &Layout) -> Self {
        Self {
            namespace: layout.namespace,
            shards: layout.sharding.initial_count(),
        }
    }

    fn check(self, layout: &Layout, noun: &str) -> Result<(), Error> {
        match self == Self::of(layout) {
            true => Ok(()),
            false => Err(Error::bad_cursor(format!(
                "the {noun} belongs to another namespace, or to a deleted one of the same name; start again without it"
            ))),
        }
    }
}

/// The position of a watch: one revision for each shard that it reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchCursor {
    origin: Origin,
    revisions: Vec<(ShardId, Revision)>,
}

encoded_fields!(WatchCursor { origin, revisions });

impl WatchCursor {
    /// Returns the position after the given revision of each shard.
    #[must_use]
    pub fn new(layout: &Layout, revisions: impl IntoIterator<Item = (ShardId, Revision)>) -> Self {
        Self {
            origin: Origin::of(layout),
            revisions: revisions.into_iter().collect(),
        }
    }

    /// Returns the position after the revision `after` of the shard that had all keys in `range` then.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the keys spanned several shards, and [`Error::HistoryCompacted`] if their shard
    /// has merged since.
    pub fn after_revision(
        layout: &Layout,
        range: &KeyRange,
        after: Revision,
    ) -> Result<Self, Error> {
        let sharding = &layout.sharding;
        let shard = sharding
            .owner_at(range, after)
            .ok_or_else(Error::revision_across_shards)?;
        match sharding.filled_at(shard) {
            Some(floor) if after < floor && sharding.merge_of(shard).is_some() => {
                Err(Error::HistoryCompacted { floor })
            }
            filled => Ok(Self::new(
                layout,
                [(shard, after.max(filled.unwrap_or_default()))],
            )),
        }
    }

    /// Returns whether a watch at this position has delivered every event up to `target`, which is a
    /// position for the same keys.
    #[must_use]
    pub fn has_reached(&self, target: &Self, layout: &Layout) -> bool {
        // The revisions of a shard exceed those of all earlier owners of its keys.
        let may_share_keys = |a: ShardId, b: ShardId| {
            let spans = layout.sharding.span(a).zip(layout.sharding.span(b));
            spans.is_none_or(|(a, b)| a.overlaps(&b))
        };
        target
            .revisions
            .iter()
            .all(|&(shard, wanted)| match self.get(shard) {
                Some(reached) => reached >= wanted,
                None => self
                    .revisions
                    .iter()
                    .all(|&(other, reached)| reached >= wanted || !may_share_keys(shard, other)),
            })
    }

    /// Returns the namespace that issued the cursor.
    #[must_use]
    pub const fn namespace(&self) -> NamespaceId {
        self.origin.namespace
    }

    /// Returns the shards with their revisions.
    #[must_use]
    pub fn revisions(&self) -> &[(ShardId, Revision)] {
        &self.revisions
    }

    /// Returns the revisions in order, if the cursor has exactly the shards of `layout`.
    pub(super) fn of_all(&self, layout: &Layout) -> Option<Vec<Revision>> {
        let shards = self.revisions.iter().map(|&(shard, _)| shard);
        let is_whole = self.origin == Origin::of(layout) && shards.eq(layout.sharding.shards());
        is_whole.then(|| {
            self.revisions
                .iter()
                .map(|&(_, revision)| revision)
                .collect()
        })
    }

    /// Returns the revision of `shard`, if the cursor has one.
    pub(super) fn get(&self, shard: ShardId) -> Option<Revision> {
        let found = self.revisions.iter().find(|&&(one, _)| one == shard);
        found.map(|&(_, revision)| revision)
    }

    /// Like [`get`](Self::get), for a shard that the cursor must have.
    pub(super) fn require(&self, layout: &Layout, shard: ShardId) -> Result<Revision, Error> {
        self.origin.check(layout, "cursor")?;
        self.get(shard).ok_or_else(for_other_keys)
    }

    /// Returns the shards of the cursor that cover `range`, with their revisions. They may be retired.
    pub(super) fn select(
        &self,
        layout: &Layout,
        range: &KeyRange,
    ) -> Result<BTreeMap<ShardId, Revision>, Error> {
        self.origin.check(layout, "cursor")?;
        let sharding = &layout.sharding;
        let matters = |shard: &ShardId| sharding.knows(*shard) && sharding.overlaps(*shard, range);
        let listed = self.revisions.iter().filter(|(shard, _)| matters(shard));
        let mut selected = BTreeMap::from_iter(listed.copied());
        let mut descendants = BTreeSet::new();
        let mut pending =
            Vec::from_iter(selected.keys().filter_map(|&one| sharding.successors(one)));
        while let Some(children) = pending.pop() {
            for child in children.into_iter().filter(matters) {
                // If a forged cursor lists a shard and its ancestor, only the ancestor counts.
                selected.remove(&child);
                if descendants.insert(child) {
                    pending.extend(sharding.successors(child));
                }
            }
        }
        let merges = descendants.iter().filter_map(|&one| sharding.merge_of(one));
        let parents = merges.flat_map(|merge| merge.parents.map(ShardId::new));
        let is_covered = (parents.filter(matters).chain(sharding.of_range(range)))
            .all(|shard| selected.contains_key(&shard) || descendants.contains(&shard));
        is_covered.then_some(selected).ok_or_else(for_other_keys)
    }

    /// See [`Layout::unknown_revision`].
    pub(super) fn unknown_revision(&self, layout: &Layout) -> Option<Revision> {
        let mut revisions = self.revisions.iter();
        let (_, revision) = revisions.find(|&&(shard, _)| !layout.sharding.knows(shard))?;
        (self.origin == Origin::of(layout)).then_some(*revision)
    }
}

fn for_other_keys() -> Error {
    Error::bad_cursor(
        "the cursor was issued for other keys; use the key or prefix of the first request",
    )
}

/// The position at which a page of a scan ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanCursor {
    /// The revisions of the first page.
    pub(super) start: WatchCursor,
    /// Whether the shards have pinned snapshots at those revisions.
    pub(super) is_pinned: bool,
    /// The hash of the scan's range and direction.
    scan: u64,
    /// The last key that the page covers.
    pub(super) last: Bytes,
    /// Set if the scan reads the past. The encoding ends before this field otherwise.
    at: Option<Moment>,
}

impl Encoded for ScanCursor {
    fn write(&self, to: &mut Writer) {
        self.start.write(to);
        (self.is_pinned, self.scan).write(to);
        self.last.write(to);
        if let Some(at) = self.at {
            at.write(to);
        }
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        Some(Self {
            start: Encoded::read(from)?,
            is_pinned: Encoded::read(from)?,
            scan: Encoded::read(from)?,
            last: Encoded::read(from)?,
            at: if from.is_empty() {
                None
            } else {
                Some(Encoded::read(from)?)
            },
        })
    }
}

impl ScanCursor {
    /// Returns the moment of a scan of the past.
    #[must_use]
    pub const fn moment(&self) -> Option<Moment> {
        self.at
    }

    pub(super) fn at(self, at: Option<Moment>) -> Self {
        Self { at, ..self }
    }

    /// Returns whether the scan reads a snapshot.
    #[must_use]
    pub const fn is_pinned(&self) -> bool {
        self.is_pinned
    }

    pub(super) fn new(scan: &Scan, start: WatchCursor, is_pinned: bool, last: Bytes) -> Self {
        Self {
            start,
            is_pinned,
            scan: hash(scan),
            last,
            at: None,
        }
    }

    pub(super) fn check(&self, layout: &Layout, scan: &Scan) -> Result<(), Error> {
        self.start.origin.check(layout, "cursor")?;
        match self.scan == hash(scan) {
            true => Ok(()),
            false => Err(Error::bad_cursor(
                "the cursor belongs to another range or direction; use the same parameters as in the first request of the scan",
            )),
        }
    }
}

fn hash(scan: &Scan) -> u64 {
    xxh3_64(&(scan.range.clone(), scan.reverse).to_vec())
}

/// A summary of the keys that one page of a scan returned. A transaction uses it to require that
/// none of them has changed and that no key has appeared between them.
///
/// A token never covers several pages: a later page could hide the change of an earlier one behind
/// a newer revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeToken {
    origin: Origin,
    range: KeyRange,
    states: Vec<(ShardId, RangeState)>,
}

encoded_fields!(RangeToken {
    origin,
    range,
    states
});

impl RangeToken {
    pub(super) fn new(
        layout: &Layout,
        range: KeyRange,
        states: Vec<(ShardId, RangeState)>,
    ) -> Self {
        Self {
            origin: Origin::of(layout),
            range,
            states,
        }
    }

    /// Returns the keys that the token covers.
    #[must_use]
    pub const fn range(&self) -> &KeyRange {
        &self.range
    }

    /// Returns the token's conditions, one for each shard that the scan read.
    ///
    /// # Errors
    /// [`Error::BadCursor`] if the token belongs to another namespace.
    pub fn conditions(&self, layout: &Layout) -> Result<Vec<Condition>, Error> {
        self.origin.check(layout, "range token")?;
        let conditions = self.states.iter().map(|&(shard, state)| Condition::Range {
            shard,
            range: self.range.clone(),
            state,
        });
        Ok(conditions.collect())
    }
}

/// Implements the text form of each type, with its kind byte and its name in messages.
macro_rules! texts {
    ($($name:ident: $kind:literal, $noun:literal;)*) => {$(
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&encode($kind, self))
            }
        }

        impl FromStr for $name {
            type Err = Error;

            fn from_str(text: &str) -> Result<Self, Error> {
                decode($kind, text).ok_or_else(|| Error::bad_cursor(concat!(
                    "the text is not a ", $noun, "; pass it exactly as a response returned it"
                )))
            }
        }
    )*};
}

texts! {
    WatchCursor: 0x10, "watch cursor";
    ScanCursor: 0x20, "scan cursor of a strong namespace";
    RangeToken: 0x30, "range token";
}

/// Parses arbitrary bytes, completed with a valid checksum, as each kind of text.
///
/// # Panics
/// If an accepted text does not encode to the same text.
#[doc(hidden)]
pub fn fuzz_cursors(bytes: &[u8]) {
    fn round_trip<T: FromStr + fmt::Display>(text: &str) {
        if let Ok(value) = text.parse::<T>() {
            assert_eq!(value.to_string(), text);
        }
    }
    let text = seal(bytes.to_vec());
    round_trip::<WatchCursor>(&text);
    round_trip::<ScanCursor>(&text);
    round_trip::<RangeToken>(&text);
}

fn encode(kind: u8, value: &impl Encoded) -> String {
    let mut writer = Writer::new();
    writer.u8(kind);
    value.write(&mut writer);
    seal(writer.into_vec())
}

fn seal(mut bytes: Vec<u8>) -> String {
    bytes.extend(checksum(&bytes));
    URL_SAFE_NO_PAD.encode(bytes)
}

fn decode<T: Encoded>(kind: u8, text: &str) -> Option<T> {
    let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
    let (content, found) = bytes.split_last_chunk()?;
    let mut reader = Reader(content);
    if *found != checksum(content) || reader.u8()? != kind {
        return None;
    }
    T::decode(reader.0).ok()
}

fn checksum(content: &[u8]) -> [u8; 4] {
    let [a, b, c, d, ..] = xxh3_64(content).to_le_bytes();
    [a, b, c, d]
}
