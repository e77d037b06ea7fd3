//! [`ShardTable`]: the shards of a strong namespace that splits, with their ancestors.
//!
//! A split replaces a shard by two new ones, so the shards form binary trees whose roots are the
//! shards that the namespace was created with, and the children of merges. The table keeps a parent
//! after its group is gone. A shard id in a cursor or a token of any age therefore still names a span.
//!
//! # Invariants
//! - `spans-1`: the spans of the serving shards are disjoint and cover the namespace.
//! - `spans-2`: a shard id is never reused, and its span never changes. A split or a merge is identified
//!   by its children, and either finishes or is aborted.
//! - `spans-3`: the [version](ShardTable::version) of a table rises whenever its serving shards change.
//! - `spans-4`: only the initial shard 0 serves alone, so requests to a sole shard need no table.

mod merges;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::span::{BOUNDARY_LEN_MAX, Boundary, Span};

pub use merges::Merge;

/// The maximum number of ancestors of a hash shard. Each of them uses one generation.
pub const HASH_DEPTH_MAX: u16 = 12;
/// The number of ancestors that any range shard may have. Ascending keys always split the newest shard,
/// so deeper splits are allowed within a [budget](super::Groups::split_budget_used).
pub const RANGE_DEPTH_MAX: u16 = 255;
/// The size of an encoded entry without its boundaries, in bytes, rounded up.
const ENTRY_LEN: usize = 56;

/// The stage in the life of a shard. `children` own the lower half and the upper half. In a merge, both
/// are the same shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // The type describes the only field.
pub enum ShardState {
    /// The shard waits for the end of its split or merge, and serves nothing.
    Filling,
    /// The shard owns its span.
    Serving,
    /// The shard still owns its span, and its children are filling.
    Splitting { children: [u16; 2] },
    /// The shard still owns its span, and is to be replaced together with a neighbour.
    Merging { child: u16 },
    /// The children own the span. The group remains for its history and its decisions.
    Retired { children: [u16; 2] },
    /// The children own the span, and the group is gone.
    Removed { children: [u16; 2] },
}

impl ShardState {
    /// Returns whether the shard owns its span.
    #[must_use]
    pub const fn serves(self) -> bool {
        matches!(
            self,
            Self::Serving | Self::Splitting { .. } | Self::Merging { .. }
        )
    }

    /// Returns the children, whether or not the split or merge has finished.
    #[must_use]
    pub const fn children(self) -> Option<[u16; 2]> {
        match self {
            Self::Splitting { children } => Some(children),
            Self::Merging { child } => Some([child; 2]),
            _ => self.successors(),
        }
    }

    /// Returns the child of the shard's merge, whether or not that has finished.
    #[must_use]
    pub const fn merges_into(self) -> Option<u16> {
        match (self, self.successors()) {
            (Self::Merging { child }, _) => Some(child),
            (_, Some([lower, upper])) if lower == upper => Some(lower),
            _ => None,
        }
    }

    /// Returns the children if the split or merge has finished.
    #[must_use]
    pub const fn successors(self) -> Option<[u16; 2]> {
        match self {
            Self::Retired { children } | Self::Removed { children } => Some(children),
            _ => None,
        }
    }
}

/// One shard in a [`ShardTable`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardEntry {
    /// The number of the shard.
    pub id: u16,
    /// Its keys.
    pub span: Span,
    /// The shard from which it was split.
    pub parent: Option<u16>,
    /// The merge that has created it. It then has no `parent`.
    pub merge: Option<Merge>,
    /// Its stage.
    pub state: ShardState,
    /// The index in its own log at which it had all data of its parent. Its events follow this index.
    /// It is 0 for an initial shard, and until the index is reported.
    pub filled: u64,
    /// The index of its seal once that is reported, and 0 before. A retired shard has no later event.
    pub sealed: u64,
    /// The number of times that its leader has confirmed a split.
    pub confirmations: u32,
    /// The reason why its latest split or merge was aborted, until the next one begins.
    pub aborted: Option<AbortReason>,
}

/// The reason why a split or a merge was aborted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)] // The messages describe the variants.
pub enum AbortReason {
    #[error("a node lacked the disk space for the copy")]
    DiskFull,
    #[error("the handover made no progress")]
    Stalled,
    #[error("the shard was too busy for the copy to catch up")]
    TooBusy,
    #[error("a lease had keys in both halves")]
    LeaseSpansBoth,
    #[error("the shard changed its leader during the handover")]
    LeaderChanged,
    #[error("one of the shards lost its majority")]
    LossAccepted,
    #[error("the shard to merge had keys or idempotency records")]
    NotEmpty,
    #[error("an undrop has started a new generation of the shard")]
    Renewal,
}

/// The reason why a step of a split is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SplitRefusal {
    /// The shard does not exist, or is not at the stage that the step needs.
    #[error("the shard is at another stage of a split; check its current state")]
    AnotherStage,
    /// The span cannot be divided as requested.
    #[error(
        "the shard cannot be divided there: a range needs a boundary of at most {BOUNDARY_LEN_MAX} bytes inside it, and a hash shard needs two positions"
    )]
    Indivisible,
    /// The shard has too many ancestors, or the namespace has used all shard ids.
    #[error("the shard cannot split any further; copy the data into a new namespace")]
    Exhausted,
    /// The shards cannot form one range, or they are the last two.
    #[error("only adjacent range shards can merge, and another shard must remain")]
    Unmergeable,
}

/// The present and former shards of one namespace. Each abort leaves a gap of two ids.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardTable {
    entries: BTreeMap<u16, ShardEntry>,
    next_id: u16,
    /// The serving shards, in the order of their spans.
    by_span: Vec<(Span, u16)>,
    /// The serving shards, in id order.
    by_id: Vec<u16>,
    version: u32,
}

impl ShardTable {
    /// Returns the table of `count` hash shards. `count` is a power of two.
    #[must_use]
    pub fn hashed(count: u16) -> Self {
        let root = |id| ShardEntry::root(id, Span::slice(id, count.into()));
        Self::from_entries((0..count).map(root).collect(), count)
    }

    /// Returns the table of one range shard.
    #[must_use]
    pub fn ranged() -> Self {
        Self::from_entries(alloc::vec![ShardEntry::root(0, Span::all_keys())], 1)
    }

    pub(super) fn from_entries(entries: Vec<ShardEntry>, next_id: u16) -> Self {
        let mut table = Self {
            entries: entries.into_iter().map(|one| (one.id, one)).collect(),
            next_id,
            by_span: Vec::new(),
            by_id: Vec::new(),
            version: 0,
        };
        table.index();
        table
    }

    /// Returns a shard.
    #[must_use]
    pub fn get(&self, shard: u16) -> Option<&ShardEntry> {
        self.entries.get(&shard)
    }

    /// Returns all shards in id order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &ShardEntry> {
        self.entries.values()
    }

    /// Returns the serving shards in id order.
    #[must_use]
    pub fn serving(&self) -> &[u16] {
        &self.by_id
    }

    /// Returns the serving shards in the order of their spans.
    #[must_use]
    pub fn spans(&self) -> &[(Span, u16)] {
        &self.by_span
    }

    /// Returns the serving shards that overlap `span`, in the order of their spans.
    pub fn overlapping(&self, span: &Span) -> impl Iterator<Item = u16> {
        let first = self.by_span.partition_point(|(one, _)| one.precedes(span));
        let found = self.by_span[first..]
            .iter()
            .take_while(|(one, _)| one.overlaps(span));
        found.map(|&(_, id)| id)
    }

    /// INVARIANT spans-3: returns the number of shards that serve or have served.
    #[must_use]
    pub const fn version(&self) -> u32 {
        self.version
    }

    /// Returns an upper bound on the size of the table in a snapshot, in bytes.
    pub(super) fn encoded_len(&self) -> usize {
        self.iter()
            .map(|one| ENTRY_LEN + one.span.boundaries_len())
            .sum()
    }

    /// Returns, for each id, the length of the longest chain of splits and merges that leads to its shard.
    pub(super) fn depths(&self) -> Vec<u16> {
        let mut depths = alloc::vec![0u16; self.next_id.into()];
        // A parent has a lower id than its children.
        for one in self.iter() {
            let parents = one
                .merge
                .into_iter()
                .flat_map(|merge| merge.parents)
                .chain(one.parent);
            let depth = parents.map(|id| depths[usize::from(id)] + 1).max();
            depths[usize::from(one.id)] = depth.unwrap_or(0);
        }
        depths
    }

    /// Returns whether two ids are left, which a split or a merge needs.
    pub(super) const fn has_ids(&self) -> bool {
        self.next_id <= u16::MAX - 2
    }

    /// Returns the id of the next child.
    #[must_use]
    pub const fn next_id(&self) -> u16 {
        self.next_id
    }

    /// Returns whether the split or merge of `child` was aborted. An outdated table returns `false`.
    #[must_use]
    pub fn is_aborted(&self, child: u16) -> bool {
        child < self.next_id && self.get(child).is_none()
    }

    /// Returns `shard` and then its ancestors, up to the latest merge.
    pub fn lineage(&self, shard: u16) -> impl Iterator<Item = &ShardEntry> {
        core::iter::successors(self.get(shard), |one| self.get(one.parent?))
    }

    /// Gives `parent` two filling children, and returns them.
    ///
    /// # Errors
    /// The reason why the shard cannot split. The table is unchanged.
    pub fn begin(
        &mut self,
        parent: u16,
        boundary: Option<&Boundary>,
    ) -> Result<[u16; 2], SplitRefusal> {
        let entry = self
            .get(parent)
            .filter(|one| one.state == ShardState::Serving);
        let span = &entry.ok_or(SplitRefusal::AnotherStage)?.span;
        let halves = span.divide(boundary).ok_or(SplitRefusal::Indivisible)?;
        if !self.has_ids() {
            return Err(SplitRefusal::Exhausted);
        }
        let children = [self.next_id, self.next_id + 1];
        self.next_id += 2;
        for (id, span) in children.into_iter().zip(halves) {
            let child = ShardEntry {
                parent: Some(parent),
                state: ShardState::Filling,
                ..ShardEntry::root(id, span)
            };
            self.entries.insert(id, child);
        }
        self.update(parent, |one| {
            (one.state, one.aborted) = (ShardState::Splitting { children }, None)
        });
        debug_assert!(
            self.fits(parent) && children.iter().all(|&id| self.fits(id)),
            "spans-1: the children of a split cover their parent"
        );
        Ok(children)
    }

    /// Finishes the unfinished split, if any, in which `shard` takes part.
    pub fn finish(&mut self, shard: u16, sealed: u64, filled: [u64; 2]) {
        if let Some((parent, children)) = self.unfinished(shard) {
            self.update(parent, |one| {
                (one.state, one.sealed) = (ShardState::Retired { children }, sealed)
            });
            for (child, filled) in children.into_iter().zip(filled) {
                self.update(child, |one| {
                    (one.state, one.filled) = (ShardState::Serving, filled)
                });
            }
            debug_assert!(
                children.iter().all(|&id| self.fits(id)),
                "spans-1: the children of a split serve in place of their parent"
            );
            self.index();
        }
    }

    /// Finishes the unfinished split or merge in which `shard` takes part, without knowing its indexes.
    /// No copy has passed the recorded seal, and no watch continues across it.
    pub fn assume_finished(&mut self, shard: u16) {
        self.finish(shard, u64::MAX, [1, 1]);
        if let Some((parents, child)) = self.unfinished_merge(shard) {
            self.update(child, |one| one.filled = 1);
            for parent in parents {
                self.update(parent, |one| one.sealed = u64::MAX);
            }
            self.finish_merge(parents, child);
        }
    }

    /// Returns the parent and the children of the unfinished split in which `shard` takes part.
    #[must_use]
    pub fn unfinished(&self, shard: u16) -> Option<(u16, [u16; 2])> {
        self.lineage(shard).take(2).find_map(|one| match one.state {
            ShardState::Splitting { children } => Some((one.id, children)),
            _ => None,
        })
    }

    /// Aborts the unfinished split or merge in which `shard` takes part, and returns its children.
    pub(super) fn abort(&mut self, shard: u16, reason: AbortReason) -> Option<[u16; 2]> {
        let Some((parent, children)) = self.unfinished(shard) else {
            return self.abort_merge(shard, reason).map(|child| [child; 2]);
        };
        self.entries.retain(|id, _| !children.contains(id));
        self.update(parent, |one| {
            (one.state, one.aborted) = (ShardState::Serving, Some(reason))
        });
        Some(children)
    }

    pub(super) fn update(&mut self, shard: u16, change: impl FnOnce(&mut ShardEntry)) {
        self.entries.entry(shard).and_modify(change);
    }

    /// INVARIANT spans-1: the initial shards cover the namespace, and children cover their parents.
    pub(super) fn is_valid(&self) -> bool {
        let roots = || {
            self.iter()
                .filter(|one| one.parent.is_none() && one.merge.is_none())
        };
        let has_roots_of = |other: Self| {
            roots()
                .map(|one| (one.id, &one.span))
                .eq(other.iter().map(|one| (one.id, &one.span)))
        };
        let count = u16::try_from(roots().count()).unwrap_or(0);
        count.is_power_of_two()
            && (has_roots_of(Self::hashed(count)) || has_roots_of(Self::ranged()))
            && self.iter().all(|one| {
                one.id < self.next_id && self.fits_parent(one) && self.fits_children(one)
            })
    }

    /// Returns whether `shard` exists, and agrees with its parents and its children.
    fn fits(&self, shard: u16) -> bool {
        self.get(shard)
            .is_some_and(|one| self.fits_parent(one) && self.fits_children(one))
    }

    fn fits_parent(&self, entry: &ShardEntry) -> bool {
        let is_filling = entry.state == ShardState::Filling;
        if let Some(merge) = entry.merge {
            return self.fits_merge(entry, merge);
        }
        entry.parent.map_or(!is_filling, |parent| {
            self.get(parent).is_some_and(|parent| {
                parent
                    .state
                    .children()
                    .is_some_and(|ids| ids.contains(&entry.id))
                    && parent.state.serves() == is_filling
            })
        })
    }

    fn fits_children(&self, entry: &ShardEntry) -> bool {
        if let Some(child) = entry.state.merges_into() {
            let merge = self.get(child).and_then(|one| one.merge);
            return merge.is_some_and(|merge| merge.parents.contains(&entry.id));
        }
        let child = |id| self.get(id).filter(|one| one.parent == Some(entry.id));
        match entry.state.children().map(|ids| ids.map(child)) {
            None => true,
            Some([Some(lower), Some(upper)]) => {
                entry.span.divide(upper.span.start())
                    == Some([lower.span.clone(), upper.span.clone()])
            }
            Some(_) => false,
        }
    }

    fn index(&mut self) {
        debug_assert!(
            self.version == 0 || self.count_started() > self.version,
            "spans-3: the version rises when the serving shards change"
        );
        let serving = self.entries.values().filter(|one| one.state.serves());
        self.by_span = serving.map(|one| (one.span.clone(), one.id)).collect();
        self.by_id = self.by_span.iter().map(|&(_, id)| id).collect();
        self.by_span.sort_unstable();
        self.version = self.count_started();
    }

    /// Returns the number of shards that serve or have served.
    fn count_started(&self) -> u32 {
        self.iter()
            .map(|one| u32::from(one.state != ShardState::Filling))
            .sum()
    }
}

impl ShardEntry {
    const fn root(id: u16, span: Span) -> Self {
        Self {
            id,
            span,
            parent: None,
            merge: None,
            state: ShardState::Serving,
            filled: 0,
            sealed: 0,
            confirmations: 0,
            aborted: None,
        }
    }
}
