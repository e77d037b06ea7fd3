//! [`Sharding`]: the mapping from the keys and leases of one namespace to its shards.
//!
//! The keys of one *routing group* always share a shard. For example, the routing `before:/` groups
//! keys by their part before the first `/`. The interval that a shard owns is its *span*.
//!
//! With hash partitioning, a routing group has a 16-bit position on the hash ring. Until the first
//! split, the shard is the top bits of the position. Afterwards a [`ShardTable`] gives the spans.
//!
//! With range partitioning, the keys of a routing group need not be adjacent: `ann-b` sorts between
//! `ann` and `ann/1`. A key without the separator is therefore placed as if it ended with one:
//!
//! ```text
//! key     placed as   shard, with a boundary at "ann/"
//! ann     ann/        upper
//! ann-b   ann-b/      lower
//! ann/1   ann/1       upper
//! ```
//!
//! The upper shard owns `ann`, although that key sorts below its span. Such *stray* keys are few,
//! because each is a prefix of the span's start. The alternative is to forbid the boundaries that
//! create stray keys, but then all keys like `user-7/name` would have to stay in one shard.

#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::sync::Arc;

use ringwood_control::topology::{BOUNDARY_LEN_MAX, Boundary, Merge, ShardState, ShardTable, Span};
use ringwood_types::{PartitionCount, Ring, Routing};

use super::collection::routed_key;
use super::id::{LeaseId, Revision, ShardId};
use super::range::KeyRange;

/// Maps the keys and leases of one namespace to its shards, as of one view. Cloning it is cheap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sharding {
    /// `None` until the first split begins.
    table: Option<Arc<ShardTable>>,
    seed: u64,
    /// The number of serving shards.
    count: u32,
    initial: PartitionCount,
    routing: Routing,
    growth: Growth,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Growth {
    Fixed,
    ByHash,
    ByRange,
}

/// Inclusive bounds on the keys that one shard can have in a range.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Extent<'a> {
    pub(crate) low: &'a [u8],
    /// `None` continues to the last key.
    pub(crate) high: Option<&'a [u8]>,
}

impl Sharding {
    /// Creates the mapping for `shards` fixed shards, with the hash seed of the cluster's ring.
    #[must_use]
    #[inline]
    pub const fn new(shards: PartitionCount, seed: u64, routing: Routing) -> Self {
        Self {
            table: None,
            seed,
            count: shards.get(),
            initial: shards,
            routing,
            growth: Growth::Fixed,
        }
    }

    /// Lets the shards split. Range partitioning needs one initial shard, and no routing by braces.
    #[must_use]
    pub const fn splittable(mut self, is_ranged: bool) -> Self {
        self.growth = if is_ranged {
            Growth::ByRange
        } else {
            Growth::ByHash
        };
        self
    }

    /// Applies the splits of a view, unless this mapping already has later ones (`spans-3`).
    #[must_use]
    pub fn with_table(self, table: Option<Arc<ShardTable>>) -> Self {
        let spans = table.as_deref().map_or(&[][..], ShardTable::spans);
        let count = u32::try_from(spans.len()).unwrap_or(u32::MAX);
        if table.as_deref().map_or(0, ShardTable::version) < self.version() {
            return self;
        }
        let is_ranged = spans[0].0.start().is_some();
        Self {
            table,
            count,
            ..self
        }
        .splittable(is_ranged)
    }

    /// Returns whether shards may split, so that only a routing group is sure to share a shard.
    #[must_use]
    #[inline]
    pub const fn is_splittable(&self) -> bool {
        !matches!(self.growth, Growth::Fixed)
    }

    /// Returns whether the shards own ranges of keys.
    #[must_use]
    #[inline]
    pub const fn is_ranged(&self) -> bool {
        matches!(self.growth, Growth::ByRange)
    }

    /// Returns the rule that divides keys into routing groups.
    #[must_use]
    pub const fn routing(&self) -> Routing {
        self.routing
    }

    /// Returns the table, or `None` if no split has begun.
    #[must_use]
    pub fn table(&self) -> Option<&ShardTable> {
        self.table.as_deref()
    }

    /// Returns the number of serving shards. After a split, their ids are not consecutive.
    #[must_use]
    #[inline]
    pub const fn count(&self) -> u32 {
        self.count
    }

    /// Returns a number that rises with every finished split and merge.
    #[must_use]
    pub fn version(&self) -> u32 {
        self.table().map_or(self.count, ShardTable::version)
    }

    /// Returns the number of shards with which the namespace was created.
    #[must_use]
    pub const fn initial_count(&self) -> u32 {
        self.initial.get()
    }

    /// Returns the serving shards in id order.
    pub fn shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        let table = self.table.clone();
        let id = move |n| {
            table
                .as_ref()
                .map_or(n, |table| table.serving()[usize::from(n)])
        };
        (0..=u16::MAX)
            .take(self.count as usize)
            .map(id)
            .map(ShardId::new)
    }

    /// Returns the shard with the lowest span. It descends from every earlier first shard.
    #[must_use]
    pub fn first(&self) -> ShardId {
        ShardId::new(self.table().map_or(0, |table| table.spans()[0].1))
    }

    /// Returns the position of `key` on the hash ring.
    #[must_use]
    pub fn position(&self, key: &[u8]) -> u16 {
        let positions = PartitionCount::new(1 << u16::BITS).expect("a ring may have 2^16 slices");
        Ring::new(positions, self.seed)
            .partition(routed_key(key), self.routing)
            .get()
    }

    /// Returns the shard that contains `position`. With range partitioning, that is the first shard.
    #[must_use]
    pub fn at(&self, position: u16) -> ShardId {
        match self.table() {
            None => ShardId::new(position.unbounded_shr(u16::BITS - self.count.trailing_zeros())),
            Some(table) => search(
                table,
                |span| matches!(span, Span::Hash { last, .. } if *last < position),
            ),
        }
    }

    /// Returns the shard of `key`.
    #[must_use]
    #[inline]
    pub fn of_key(&self, key: &[u8]) -> ShardId {
        match self.count {
            // INVARIANT spans-4: a sole serving shard is always shard 0, so no lookup is needed.
            1 => ShardId::new(0),
            _ => self.locate(key),
        }
    }

    /// Returns the shard of `lease`.
    #[must_use]
    pub fn of_lease(&self, lease: LeaseId) -> ShardId {
        self.at(lease.position())
    }

    /// Returns the shard of all keys that start with `prefix`, if the routing gives them one.
    #[must_use]
    pub fn of_prefix(&self, prefix: &[u8]) -> Option<ShardId> {
        (self.count == 1 || self.routing.group_of_prefix(prefix).is_some())
            .then(|| self.of_key(prefix))
    }

    /// Returns the serving shards that can have keys in `range`, in id order. There is at least one.
    #[must_use]
    pub fn of_range(&self, range: &KeyRange) -> Vec<ShardId> {
        match self.count == 1 || self.is_one_group(range) {
            true => vec![self.of_key(&range.start)],
            false => self
                .shards()
                .filter(|&shard| self.extent(shard, range).is_some())
                .collect(),
        }
    }

    /// Returns whether the keys in `range` will always be on the shard of its start.
    pub(crate) fn is_one_group(&self, range: &KeyRange) -> bool {
        let end = range.end.as_deref();
        end.and_then(|end| end.strip_suffix(&[0])) == Some(&range.start[..])
            || self
                .routing
                .group_of_prefix(&range.common_prefix())
                .is_some()
            || self.is_ranged() && range.is_empty()
    }

    /// Returns whether a present or former `shard` can have keys in `range`.
    pub(crate) fn overlaps(&self, shard: ShardId, range: &KeyRange) -> bool {
        match self.is_one_group(range) {
            true => self.owns(shard, &range.start),
            false => self.extent(shard, range).is_some(),
        }
    }

    /// Returns bounds on the keys of `shard` in `range`, or `None` if its span rules out any.
    pub(crate) fn extent<'a>(&'a self, shard: ShardId, range: &'a KeyRange) -> Option<Extent<'a>> {
        let (low, high) = (&range.start[..], range.end.as_deref());
        let entry = self.table().and_then(|table| table.get(shard.get()));
        let Some(span @ Span::Range { start, end }) = entry.map(|one| &one.span) else {
            return Some(Extent { low, high });
        };
        let (low, high) = (
            low.max(&start[..]),
            high.into_iter().chain(end.as_deref()).min(),
        );
        let mut extent = high
            .is_none_or(|high| low < high)
            .then_some(Extent { low, high });
        if let Routing::Before(separator) = self.routing {
            for len in (1..start.len())
                .rev()
                .filter(|&len| start[len] <= separator)
            {
                let stray = &start[..len];
                if range.contains(stray) && self.contains(span, stray) {
                    let high = extent.map_or(Some(stray), |one| one.high);
                    extent = Some(Extent { low: stray, high });
                }
            }
        }
        extent
    }

    /// Returns the stage of `shard`, or `None` if it is unknown or the child of an aborted split.
    #[must_use]
    #[inline]
    pub fn state(&self, shard: ShardId) -> Option<ShardState> {
        match self.table() {
            Some(table) => table.get(shard.get()).map(|one| one.state),
            None => (u32::from(shard.get()) < self.count).then_some(ShardState::Serving),
        }
    }

    /// Returns whether `shard` serves or has served. Otherwise this mapping may be outdated.
    #[must_use]
    #[inline]
    pub fn knows(&self, shard: ShardId) -> bool {
        !matches!(self.state(shard), None | Some(ShardState::Filling))
    }

    /// Returns the children of `shard` if they have taken over its keys. A merge lists its child twice.
    #[must_use]
    pub fn successors(&self, shard: ShardId) -> Option<[ShardId; 2]> {
        Some(self.state(shard)?.successors()?.map(ShardId::new))
    }

    /// Returns the shards that now own the keys of `shard`, in the order of their spans.
    pub fn heirs(&self, shard: ShardId) -> impl Iterator<Item = ShardId> {
        let moved = self.table().filter(|_| self.successors(shard).is_some());
        let owners = moved.and_then(|table| Some(table.overlapping(&table.get(shard.get())?.span)));
        let itself = owners.is_none().then_some(shard);
        owners.into_iter().flatten().map(ShardId::new).chain(itself)
    }

    /// Returns the merge that has created `shard`.
    #[must_use]
    pub fn merge_of(&self, shard: ShardId) -> Option<Merge> {
        self.table()?.get(shard.get())?.merge
    }

    /// Returns whether `shard` is `ancestor`, or has come from it by splits alone.
    pub(crate) fn descends_from(&self, shard: ShardId, ancestor: ShardId) -> bool {
        self.lineage(shard).find(|&one| one <= ancestor) == Some(ancestor)
    }

    /// Returns the shard from which `shard` was split.
    #[must_use]
    pub fn parent(&self, shard: ShardId) -> Option<ShardId> {
        self.table()?.get(shard.get())?.parent.map(ShardId::new)
    }

    /// Returns `shard` and then its ancestors, up to the latest merge.
    pub fn lineage(&self, shard: ShardId) -> impl Iterator<Item = ShardId> {
        std::iter::successors(Some(shard), |&one| self.parent(one))
    }

    /// Returns the present or former shard that had all keys in `range` at its `revision`.
    pub(crate) fn owner_at(&self, range: &KeyRange, revision: Revision) -> Option<ShardId> {
        let shards = self.of_range(range);
        let has_revision = |shard: &ShardId| {
            self.sealed_at(*shard)
                .is_none_or(|sealed| revision <= sealed)
        };
        let owner = self.lineage(shards[0]).take_while(has_revision).last()?;
        shards
            .iter()
            .all(|&shard| self.descends_from(shard, owner))
            .then_some(owner)
    }

    /// Returns the revision of a child after which its events begin, once that is reported.
    #[must_use]
    pub fn filled_at(&self, child: ShardId) -> Option<Revision> {
        let index = self.table()?.get(child.get())?.filled;
        (index > 0).then_some(Revision::new(index))
    }

    /// Returns the revision of a retired shard at which its events end.
    #[must_use]
    pub fn sealed_at(&self, parent: ShardId) -> Option<Revision> {
        let index = self.table()?.get(parent.get())?.sealed;
        self.successors(parent).map(|_| Revision::new(index))
    }

    /// Returns the span of a shard at any stage.
    #[must_use]
    pub fn span(&self, shard: ShardId) -> Option<Cow<'_, Span>> {
        match self.table() {
            Some(table) => Some(Cow::Borrowed(&table.get(shard.get())?.span)),
            None if !self.knows(shard) => None,
            None if self.is_ranged() => Some(Cow::Owned(Span::all_keys())),
            None => Some(Cow::Owned(Span::slice(shard.get(), self.count))),
        }
    }

    /// Returns whether `key` belongs to the span of a shard at any stage.
    #[must_use]
    pub fn owns(&self, shard: ShardId, key: &[u8]) -> bool {
        self.span(shard)
            .is_some_and(|span| self.contains(&span, key))
    }

    /// Returns whether `position` belongs to the span of a hash shard at any stage.
    #[must_use]
    pub fn owns_position(&self, shard: ShardId, position: u16) -> bool {
        matches!(self.span(shard).as_deref(), Some(&Span::Hash { first, last }) if (first..=last).contains(&position))
    }

    /// Returns whether `key` belongs to `span`.
    #[must_use]
    pub fn contains(&self, span: &Span, key: &[u8]) -> bool {
        match span {
            &Span::Hash { first, last } => (first..=last).contains(&self.position(key)),
            Span::Range { start, end } => {
                let key = self.placement_key(key);
                **start <= *key && end.as_deref().is_none_or(|end| *key < *end)
            }
        }
    }

    /// Returns the bytes by which range partitioning places `key`. They are the same for all keys of a
    /// routing group, and every prefix of them is a safe boundary.
    #[must_use]
    pub fn placement_key<'a>(&self, key: &'a [u8]) -> Cow<'a, [u8]> {
        let key = routed_key(key);
        match self.routing {
            Routing::Before(separator) => match key.iter().position(|&byte| byte == separator) {
                Some(at @ 1..) => key[..=at].into(),
                None if !key.is_empty() => [key, &[separator]].concat().into(),
                _ => key.into(),
            },
            Routing::WholeKey | Routing::Braces => key.into(),
        }
    }

    /// Returns a boundary that divides the range of `shard` before the routing group of `key`.
    #[must_use]
    pub fn boundary_at(&self, shard: ShardId, key: &[u8]) -> Option<Boundary> {
        let key = self.placement_key(key);
        let boundary = Boundary::from(&key[..key.len().min(BOUNDARY_LEN_MAX)]);
        self.span(shard)?.divide(Some(&boundary)).map(|_| boundary)
    }

    fn locate(&self, key: &[u8]) -> ShardId {
        match self.table() {
            Some(table) if self.is_ranged() => self.locate_range(table, key),
            _ => self.at(self.position(key)),
        }
    }

    #[inline(never)]
    fn locate_range(&self, table: &ShardTable, key: &[u8]) -> ShardId {
        let key = self.placement_key(key);
        search(
            table,
            |span| matches!(span, Span::Range { end: Some(end), .. } if **end <= *key),
        )
    }
}

/// Returns the first serving shard whose span does not end too early. The last one never does.
fn search(table: &ShardTable, ends_before: impl Fn(&Span) -> bool) -> ShardId {
    let spans = table.spans();
    ShardId::new(spans[spans.partition_point(|(span, _)| ends_before(span))].1)
}
