//! [`Nested`]: a transaction whose branches can contain further transactions, as in etcd.
//!
//! It runs as the only operation of a [`Transaction`](super::Transaction), in a namespace with one shard. Its
//! range reads have no size limit. The shard returns the first part of a large one, and the caller reads the
//! [rest](RangePage::next_read) from the past versions.
//!
//! # Invariants
//! - `nested-1`: all comparisons see the state before the transaction, and a step sees the earlier steps.
//! - `nested-2`: the revision of a result is at least that of every response before its request.
//! - `nested-3`: all parts of a range read show one revision.

use bytes::Bytes;
use ringwood_wire::{Encoded, Reader, Writer, encoded_fields, encoded_variants};

use super::collection::Kind;
use super::condition::Comparison;
use super::error::{Error, Limit};
use super::id::{LeaseId, Revision};
use super::limits;
use super::range::KeyRange;
use super::range_read::{RangeRead, SortBy};
use super::record::{Item, Record};
use super::validate::{validate_bounds, validate_key};

/// The tag of [`Step::Nested`] and of [`StepResult::Nested`].
const NESTED: u8 = 4;

/// Runs `then` if all comparisons hold, and `otherwise` if not.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Nested {
    /// The comparisons.
    pub compares: Vec<Compare>,
    /// The steps to run if all comparisons hold.
    pub then: Vec<Step>,
    /// The steps to run if one does not hold.
    pub otherwise: Vec<Step>,
}

/// Holds if it holds for every key in a range. A range without keys counts as one missing key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compare {
    /// The keys.
    pub range: KeyRange,
    /// How the stored field must relate to the operand.
    pub is: Comparison,
    /// The field, and the value to compare it with.
    pub operand: Operand,
}

/// The field of a [`Compare`]. All numbers of a missing key are 0.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // Each variant describes its field.
pub enum Operand {
    /// The version count.
    Version { number: i64 },
    /// The revision that created the key.
    Created { number: i64 },
    /// The revision of the latest write.
    Revision { number: i64 },
    /// The signed id of the lease, or 0 without one.
    Lease { number: i64 },
    /// The value. A missing key fails every comparison of it.
    Value { value: Bytes },
}

/// One step of a [`Nested`] transaction. A range whose start is after its end is empty.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // Each variant describes its fields.
pub enum Step {
    /// Performs `read`, which can have any limit.
    Range { read: Box<RangeRead> },
    /// Writes `key`. Without a `value` or with `keeps_lease`, the key must exist, and keeps that part.
    Put {
        key: Bytes,
        value: Option<Bytes>,
        lease: Option<LeaseId>,
        keeps_lease: bool,
        wants_previous: bool,
    },
    /// Deletes the keys in `range`.
    Delete {
        range: KeyRange,
        wants_previous: bool,
    },
    /// Runs an inner transaction.
    Nested { nested: Nested },
    /// Lists the keys of `lease`. The result is a range with empty records.
    LeaseKeys { lease: LeaseId },
    /// Creates a key with the value, lease, version and revisions of `item`. The revisions must be of an earlier
    /// generation than the shard's. Repeating the step has no effect, and its result is that of a put.
    Load { item: Box<Item> },
}

/// A comparison or a step, at any depth of a transaction.
#[derive(Clone, Copy, Debug)]
pub enum NestedPart<'a> {
    /// A comparison.
    Compare(&'a Compare),
    /// A step.
    Step(&'a Step),
}

/// The result of a [`Nested`] transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NestedResult {
    /// Whether all comparisons held.
    pub succeeded: bool,
    /// One result for each step of the branch that ran.
    pub results: Vec<StepResult>,
}

/// The result of a [`Step`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // Each variant describes its fields.
pub enum StepResult {
    /// The keys that a read has selected.
    Range { page: RangePage },
    /// The `previous` state of the key, if it existed and the step wants it.
    Put { previous: Option<Item> },
    /// The number of deleted `keys`, and their `previous` states if the step wants them.
    Delete { keys: u64, previous: Vec<Item> },
    /// The `result` of an inner transaction.
    Nested { result: NestedResult },
}

/// The result of a [`RangeRead`] for the keys that it has passed so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangePage {
    /// The selected keys.
    pub items: Vec<Item>,
    /// The number of keys, or 0 if the read does not count.
    pub count: u64,
    /// Whether the limit has excluded a key.
    pub more: bool,
    /// The keys that remain, and the revision at which to read them.
    pub rest: Option<(KeyRange, Revision)>,
}

impl Nested {
    /// Returns the transaction that runs one step unconditionally.
    #[must_use]
    pub fn of(step: Step) -> Self {
        Self {
            then: vec![step],
            ..Self::default()
        }
    }

    /// Returns the steps that run if the comparisons have this outcome.
    #[must_use]
    pub fn branch(&self, succeeded: bool) -> &[Step] {
        if succeeded {
            &self.then
        } else {
            &self.otherwise
        }
    }

    /// Returns the comparisons and the steps of all branches.
    pub fn parts(&self) -> impl Iterator<Item = NestedPart<'_>> + Clone {
        let mut parts = self.own_parts();
        let mut inner = Vec::new();
        std::iter::from_fn(move || {
            loop {
                let Some(part) = parts.next() else {
                    parts = Self::own_parts(inner.pop()?);
                    continue;
                };
                if let NestedPart::Step(Step::Nested { nested }) = part {
                    inner.push(nested);
                }
                return Some(part);
            }
        })
    }

    /// Returns whether no branch can change a key.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.then
            .iter()
            .chain(&self.otherwise)
            .all(Step::is_read_only)
    }

    /// Returns the highest number of reads and writes that can run.
    #[must_use]
    pub fn steps_max(&self) -> u64 {
        let steps = |step: &Step| match step {
            Step::Nested { nested } => nested.steps_max(),
            _ => 1,
        };
        u64::max(
            self.then.iter().map(steps).sum(),
            self.otherwise.iter().map(steps).sum(),
        )
    }

    pub(super) fn size(&self) -> usize {
        let size = |part: NestedPart<'_>| {
            let len = part.key().map_or(0, Bytes::len) + part.value().map_or(0, Bytes::len);
            64 + len + part.range().map_or(0, KeyRange::size)
        };
        self.parts().map(size).sum()
    }

    pub(super) fn validate(&self) -> Result<(), Error> {
        if !self.fits_into(limits::NESTING_MAX) {
            let why = format!(
                "a transaction can have at most {} levels",
                limits::NESTING_MAX
            );
            return Err(Error::invalid(why));
        }
        for (index, part) in self.parts().enumerate() {
            if index >= limits::OPERATIONS_MAX {
                return Err(Limit::Operations.into());
            }
            part.key().map_or(Ok(()), |key| validate_key(key))?;
            part.range().map_or(Ok(()), validate_bounds)?;
        }
        Ok(())
    }

    fn fits_into(&self, levels: usize) -> bool {
        let is_too_deep =
            |step: &Step| matches!(step, Step::Nested { nested } if !nested.fits_into(levels - 1));
        levels > 0 && !self.then.iter().chain(&self.otherwise).any(is_too_deep)
    }

    fn own_parts(&self) -> impl Iterator<Item = NestedPart<'_>> + Clone {
        let steps = self
            .then
            .iter()
            .chain(&self.otherwise)
            .map(NestedPart::Step);
        self.compares.iter().map(NestedPart::Compare).chain(steps)
    }

    fn read_within(from: &mut Reader<'_>, levels: usize) -> Option<Self> {
        let levels = levels.checked_sub(1)?;
        let inner = |from: &mut Reader<'_>| {
            Self::read_within(from, levels).map(|nested| Step::Nested { nested })
        };
        Some(Self {
            compares: Encoded::read(from)?,
            then: read_list(from, inner)?,
            otherwise: read_list(from, inner)?,
        })
    }
}

impl Compare {
    /// Returns whether the comparison holds for one key.
    pub(crate) fn holds(&self, record: Option<&Record>) -> bool {
        let (stored, given) = match &self.operand {
            Operand::Version { number } => (record.map(|one| one.version), number),
            Operand::Created { number } => (record.map(|one| one.created.get()), number),
            Operand::Revision { number } => (record.map(|one| one.revision.get()), number),
            Operand::Lease { number } => {
                (record.and_then(|one| one.lease).map(LeaseId::get), number)
            }
            Operand::Value { value } => {
                return record.is_some_and(|one| {
                    one.kind() == Kind::PLAIN && self.is.holds(&one.value, value)
                });
            }
        };
        self.is.holds(&stored.unwrap_or(0).cast_signed(), given)
    }
}

impl Step {
    /// Returns whether the step cannot change a key.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        match self {
            Self::Range { .. } | Self::LeaseKeys { .. } => true,
            Self::Nested { nested } => nested.is_read_only(),
            Self::Put { .. } | Self::Delete { .. } | Self::Load { .. } => false,
        }
    }
}

impl From<RangeRead> for Step {
    fn from(read: RangeRead) -> Self {
        Self::Range {
            read: Box::new(read),
        }
    }
}

impl<'a> NestedPart<'a> {
    /// Returns the key that a step stores.
    #[must_use]
    pub fn key(self) -> Option<&'a Bytes> {
        match self {
            Self::Step(Step::Put { key, .. }) => Some(key),
            Self::Step(Step::Load { item }) => Some(&item.key),
            _ => None,
        }
    }

    /// Returns the keys that are compared, read or deleted.
    #[must_use]
    pub fn range(self) -> Option<&'a KeyRange> {
        match self {
            Self::Compare(Compare { range, .. }) | Self::Step(Step::Delete { range, .. }) => {
                Some(range)
            }
            Self::Step(Step::Range { read }) => Some(&read.range),
            Self::Step(_) => None,
        }
    }

    /// Returns the value that is stored or compared.
    #[must_use]
    pub fn value(self) -> Option<&'a Bytes> {
        match self {
            Self::Compare(Compare {
                operand: Operand::Value { value },
                ..
            }) => Some(value),
            Self::Step(Step::Put { value, .. }) => value.as_ref(),
            Self::Step(Step::Load { item }) => Some(&item.record.value),
            _ => None,
        }
    }

    /// Returns the lease that a step uses.
    #[must_use]
    pub fn lease(self) -> Option<LeaseId> {
        match self {
            Self::Step(Step::Put { lease, .. }) => *lease,
            Self::Step(Step::LeaseKeys { lease }) => Some(*lease),
            Self::Step(Step::Load { item }) => item.record.lease,
            _ => None,
        }
    }
}

impl NestedResult {
    /// Returns whether the transaction has changed a key.
    #[must_use]
    pub fn has_written(&self) -> bool {
        self.results.iter().any(|result| match result {
            StepResult::Range { .. } => false,
            StepResult::Put { .. } => true,
            StepResult::Delete { keys, .. } => *keys > 0,
            StepResult::Nested { result } => result.has_written(),
        })
    }

    /// Returns the size of all items, in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.results.iter().map(StepResult::size).sum()
    }

    /// Calls `change` for the record of each item.
    pub fn change_records(&mut self, change: &mut dyn FnMut(&mut Record)) {
        for result in &mut self.results {
            let items = match result {
                StepResult::Range { page } => &mut page.items[..],
                StepResult::Put { previous } => previous.as_mut_slice(),
                StepResult::Delete { previous, .. } => &mut previous[..],
                StepResult::Nested { result } => {
                    result.change_records(change);
                    continue;
                }
            };
            for item in items {
                change(&mut item.record);
            }
        }
    }

    /// Adds the pages that have a rest to `pages`, each with its read in `request`.
    pub fn find_incomplete<'a>(
        &'a mut self,
        request: &'a Nested,
        pages: &mut Vec<(&'a RangeRead, &'a mut RangePage)>,
    ) {
        for pair in request.branch(self.succeeded).iter().zip(&mut self.results) {
            match pair {
                (Step::Range { read }, StepResult::Range { page }) => {
                    pages.extend(page.rest.is_some().then_some((&**read, page)));
                }
                (Step::Nested { nested }, StepResult::Nested { result }) => {
                    result.find_incomplete(nested, pages)
                }
                _ => {}
            }
        }
    }

    fn read_within(from: &mut Reader<'_>, levels: usize) -> Option<Self> {
        let levels = levels.checked_sub(1)?;
        let inner = |from: &mut Reader<'_>| {
            Self::read_within(from, levels).map(|result| StepResult::Nested { result })
        };
        Some(Self {
            succeeded: Encoded::read(from)?,
            results: read_list(from, inner)?,
        })
    }
}

impl StepResult {
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::Range { page } => page.size(),
            Self::Put { previous } => previous.as_ref().map_or(0, Item::size),
            Self::Delete { previous, .. } => previous.iter().map(Item::size).sum(),
            Self::Nested { result } => result.size(),
        }
    }
}

impl RangePage {
    /// Returns the size of the items, in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.items.iter().map(Item::size).sum()
    }

    /// INVARIANT nested-3: returns the read that continues `read`, unless the page is complete.
    #[must_use]
    pub fn next_read(&self, read: &RangeRead) -> Option<RangeRead> {
        let (range, revision) = self.rest.clone()?;
        let mut next = RangeRead {
            range,
            at: Some(revision),
            ..read.clone()
        };
        match read.sort_by {
            SortBy::Key => {
                next.limit = read
                    .limit
                    .saturating_sub(self.items.len().try_into().unwrap_or(u32::MAX))
            }
            // The order needs the values until the last part has arrived.
            SortBy::Value => next.keys_only = false,
            _ => {}
        }
        Some(next)
    }

    /// Adds the result of the [next read](Self::next_read).
    pub fn extend(&mut self, read: &RangeRead, mut next: Self) {
        self.items.append(&mut next.items);
        self.count += next.count;
        self.more |= next.more;
        self.rest = next.rest;
        if read.sort_by != SortBy::Key
            && (self.rest.is_none() || self.items.len() > read.limit as usize)
        {
            self.more |= read.select(&mut self.items);
        }
        if self.rest.is_none() {
            read.omit_values(&mut self.items);
        }
    }
}

/// Reads steps or results. `inner` reads the nested ones, and bounds the depth of the recursion.
fn read_list<T: Encoded>(
    from: &mut Reader<'_>,
    inner: impl Fn(&mut Reader<'_>) -> Option<T>,
) -> Option<Vec<T>> {
    let mut list = Vec::new();
    for _ in 0..from.count(1)? {
        if from.0.first() == Some(&NESTED) {
            from.u8()?;
            list.push(inner(from)?);
        } else {
            list.push(T::read(from)?);
        }
    }
    Some(list)
}

impl Encoded for Nested {
    fn write(&self, to: &mut Writer) {
        self.compares.write(to);
        self.then.write(to);
        self.otherwise.write(to);
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        Self::read_within(from, limits::NESTING_MAX)
    }
}

impl Encoded for NestedResult {
    fn write(&self, to: &mut Writer) {
        self.succeeded.write(to);
        self.results.write(to);
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        Self::read_within(from, limits::NESTING_MAX)
    }
}

encoded_fields!(Compare { range, is, operand });

encoded_variants!(Operand {
    1 => Version { number },
    2 => Created { number },
    3 => Revision { number },
    4 => Lease { number },
    5 => Value { value },
});

encoded_variants!(Step {
    1 => Range { read },
    2 => Put { key, value, lease, keeps_lease, wants_previous },
    3 => Delete { range, wants_previous },
    4 => Nested { nested },
    5 => LeaseKeys { lease },
    6 => Load { item },
});

encoded_variants!(StepResult {
    1 => Range { page },
    2 => Put { previous },
    3 => Delete { keys, previous },
    4 => Nested { result },
});

impl Encoded for RangePage {
    fn write(&self, to: &mut Writer) {
        // A page can have megabytes, which a growing buffer would copy several times.
        to.reserve(self.size());
        self.items.write(to);
        self.count.write(to);
        self.more.write(to);
        self.rest.write(to);
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        Some(Self {
            items: Encoded::read(from)?,
            count: Encoded::read(from)?,
            more: Encoded::read(from)?,
            rest: Encoded::read(from)?,
        })
    }
}
