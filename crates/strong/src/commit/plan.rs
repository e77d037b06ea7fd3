//! Splits a transaction into one part for each of its shards, and merges the parts' results.
//!
//! The coordinator of a two-phase commit uses a [`Plan`] for this. It is the leader of the
//! transaction's *home shard*, which [`home_shard`] chooses.

use std::collections::BTreeMap;

use crate::model::{
    Error, Item, Limit, OpResult, Operation, RangeRead, ShardId, Sharding, Transaction, Verdict,
    limits,
};

/// Returns the shard that receives `transaction`: that of its first condition or operation.
///
/// The result depends only on the transaction, so a retry finds the record of its idempotency key.
/// After a split, the result is a child of the earlier one, and has inherited the record.
#[must_use]
pub fn home_shard(transaction: &Transaction, sharding: &Sharding) -> ShardId {
    if let Some(condition) = transaction.conditions.first() {
        return condition.shard(sharding);
    }
    let home = |operation: &Operation| match operation.range() {
        Some(range) if sharding.is_ranged() => Some(sharding.of_key(&range.start)),
        _ => operation.shard(sharding),
    };
    transaction
        .operations()
        .find_map(home)
        .unwrap_or_else(|| sharding.first())
}

/// Returns whether `transaction` involves more than its [home shard](home_shard).
#[must_use]
pub fn spans_shards(transaction: &Transaction, sharding: &Sharding) -> bool {
    sharding.count() > 1 && {
        let home = home_shard(transaction, sharding);
        shards(transaction, sharding).any(|shard| shard != Some(home))
    }
}

/// Returns the shard of each condition and operation. `None` stands for several shards.
fn shards(transaction: &Transaction, sharding: &Sharding) -> impl Iterator<Item = Option<ShardId>> {
    let conditions = transaction.conditions.iter();
    let conditions = conditions.map(|condition| Some(condition.shard(sharding)));
    conditions.chain(transaction.operations().map(|op| op.shard(sharding)))
}

/// A transaction, split by shard. The parts have no idempotency key.
#[derive(Debug)]
pub(crate) struct Plan {
    parts: BTreeMap<ShardId, Part>,
    operations: usize,
    size: usize,
}

#[derive(Debug, Default)]
struct Part {
    transaction: Transaction,
    /// The position in the whole transaction of each condition.
    conditions: Vec<u32>,
    /// The position in the whole transaction of each operation.
    operations: Vec<usize>,
}

impl Plan {
    /// Splits `transaction`. An operation without a shard of its own goes to several, and each
    /// copy counts towards the limits.
    pub(crate) fn new(transaction: Transaction, sharding: &Sharding) -> Result<Self, Error> {
        if !transaction.otherwise.is_empty() {
            return Err(Error::invalid(
                "a transaction across shards cannot have an else branch; send the alternative as a second transaction",
            ));
        }
        let size = transaction.size();
        let mut parts = BTreeMap::<ShardId, Part>::new();
        for (position, condition) in (0..).zip(transaction.conditions) {
            let part = parts.entry(condition.shard(sharding)).or_default();
            part.transaction.conditions.push(condition);
            part.conditions.push(position);
        }
        let operations = transaction.then.len();
        let (mut copies, mut copies_len) = (0, 0);
        let mut assign = |shard, position, operation: Operation| {
            copies_len += operation.size();
            if copies_len > limits::TRANSACTION_LEN_MAX {
                return Err(Limit::TransactionLen);
            }
            let part = parts.entry(shard).or_default();
            part.transaction.independent = transaction.independent;
            part.transaction.term = transaction.term;
            part.transaction.then.push(operation);
            part.operations.push(position);
            copies += 1;
            match copies > limits::OPERATIONS_MAX {
                true => Err(Limit::Operations),
                false => Ok(()),
            }
        };
        for (position, operation) in transaction.then.into_iter().enumerate() {
            match operation.shard(sharding) {
                Some(shard) => assign(shard, position, operation)?,
                None => operation
                    .shards(sharding)
                    .into_iter()
                    .try_for_each(|shard| assign(shard, position, operation.clone()))?,
            }
        }
        Ok(Self {
            parts,
            operations,
            size,
        })
    }

    /// Returns the [size](Transaction::size) of the whole transaction.
    pub(crate) const fn size(&self) -> usize {
        self.size
    }

    /// Returns the parts in the order of their shards.
    pub(crate) fn parts(&self) -> impl ExactSizeIterator<Item = (ShardId, &Transaction)> {
        let parts = self.parts.iter();
        parts.map(|(&shard, part)| (shard, &part.transaction))
    }

    pub(crate) fn part(&self, shard: ShardId) -> Option<&Transaction> {
        self.parts.get(&shard).map(|part| &part.transaction)
    }

    /// Combines the results of all parts as if one shard had evaluated the whole transaction: the
    /// first failed condition takes precedence over the error of any operation.
    pub(crate) fn merge(
        &self,
        results: BTreeMap<ShardId, Result<Verdict, Error>>,
    ) -> Result<Verdict, Error> {
        let failures = self.parts.iter().filter_map(|(shard, part)| {
            let failed = results.get(shard)?.as_ref().ok()?.failed?;
            Some(
                part.conditions
                    .get(failed as usize)
                    .ok_or_else(Error::mismatched_response),
            )
        });
        let failures: Vec<&u32> = failures.collect::<Result<_, _>>()?;
        if let Some(&failed) = failures.into_iter().min() {
            return Ok(Verdict {
                failed: Some(failed),
                ..Verdict::default()
            });
        }
        let mut merged: Vec<Option<OpResult>> = vec![None; self.operations];
        for (shard, verdict) in results {
            let positions = &self
                .parts
                .get(&shard)
                .ok_or_else(Error::mismatched_response)?
                .operations;
            for (&position, result) in positions.iter().zip(verdict?.results) {
                merged[position] = Some(combine(merged[position].take(), result));
            }
        }
        let results = merged.into_iter().collect::<Option<_>>();
        Ok(Verdict {
            results: results.ok_or_else(Error::mismatched_response)?,
            ..Verdict::default()
        })
    }
}

/// The best items that the shards have returned so far for each range read, by the position of the read.
#[derive(Debug, Default)]
pub(crate) struct RangeItems(BTreeMap<usize, (Box<RangeRead>, Vec<Item>)>);

impl RangeItems {
    /// Takes the items out of the `verdict` of `shard`, and keeps those within the limits of their reads.
    pub(crate) fn take_from(&mut self, plan: &Plan, shard: ShardId, verdict: &mut Verdict) {
        let Some(part) = plan.parts.get(&shard) else {
            return;
        };
        let operations = part.operations.iter().zip(&part.transaction.then);
        for ((&position, operation), result) in operations.zip(&mut verdict.results) {
            if let (Operation::Range { read }, OpResult::Range { items, more, .. }) =
                (operation, result)
            {
                let (_, best) = self
                    .0
                    .entry(position)
                    .or_insert_with(|| (read.clone(), Vec::new()));
                best.extend(std::mem::take(items));
                *more |= read.select(best);
            }
        }
    }

    /// Returns the size of each item, in bytes.
    pub(crate) fn sizes(&self) -> impl Iterator<Item = usize> {
        self.0.values().flat_map(|(_, items)| items).map(Item::size)
    }

    /// Puts the items into the [merged](Plan::merge) `verdict`.
    pub(crate) fn complete(self, mut verdict: Verdict) -> Verdict {
        for (position, (read, best)) in self.0 {
            if let Some(OpResult::Range { items, .. }) = verdict.results.get_mut(position) {
                *items = best;
                read.omit_values(items);
            }
        }
        verdict
    }
}

/// Adds one shard's result of an operation to the results of the shards before it.
fn combine(earlier: Option<OpResult>, next: OpResult) -> OpResult {
    match (earlier, next) {
        (Some(OpResult::Deleted { keys }), OpResult::Deleted { keys: more }) => OpResult::Deleted {
            keys: keys.saturating_add(more),
        },
        (Some(OpResult::Pinned { mut revisions }), OpResult::Pinned { revisions: more }) => {
            revisions.extend(more);
            OpResult::Pinned { revisions }
        }
        (
            Some(OpResult::Range { items, count, more }),
            OpResult::Range {
                count: other_count,
                more: other_more,
                ..
            },
        ) => OpResult::Range {
            items,
            count: count.zip(other_count).map(|(a, b)| a.saturating_add(b)),
            more: more || other_more,
        },
        (Some(failed @ OpResult::Failed { .. }), _) => failed,
        (_, next) => next,
    }
}
