//! Runs a batch over several shards, with no atomicity between the shards.
//!
//! The batch is divided into *parts*, one transaction for each shard. Each shard records the batch's
//! idempotency key with the results of its part, so a retry runs only the parts that have not run. The
//! shards may change between two attempts:
//!
//! - After a split, both children have the record of their parent, with the results of both halves. The
//!   batch selects each child's results from it.
//! - After a merge, several parts belong to one shard. They must go there as one transaction, or the
//!   second part would get the recorded results of the first. None of them has written yet, because a
//!   shard with an idempotency record does not merge.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use crate::commit::spans_shards;
use crate::model::{
    Error, Limit, OpResult, Operation, ShardId, Sharding, Transaction, Verdict, limits,
};
use crate::shard::{ShardRequest, ShardResponse};

use super::layout::Layout;
use super::request::Response;
use super::{Call, Outcome};

#[derive(Debug)]
pub(super) struct Batch {
    pub(super) layout: Layout,
    transaction: Transaction,
    /// The positions of the operations in each unanswered part, in order.
    parts: BTreeMap<ShardId, Vec<usize>>,
    /// The positions of the operations that must be sent again.
    moved: Vec<usize>,
    /// The result of the batch. The outcome of an operation is unknown until its shard answers.
    verdict: Verdict,
    /// The size of the values in `verdict`.
    results_len: usize,
}

impl Batch {
    /// Returns whether `transaction` is a batch over several shards. An operation that may run on several
    /// shards needs two-phase commit, since its one result could not describe a partial failure.
    #[inline]
    pub(super) fn applies_to(transaction: &Transaction, sharding: &Sharding) -> bool {
        let has_one_shard = |operation: &Operation| match operation.range() {
            Some(range) if sharding.is_ranged() => sharding.is_one_group(range),
            _ => operation.shard(sharding).is_some(),
        };
        transaction.independent
            && transaction.conditions.is_empty()
            && transaction.otherwise.is_empty()
            && spans_shards(transaction, sharding)
            && transaction.then.iter().all(has_one_shard)
    }

    pub(super) fn start(transaction: Transaction, layout: &Layout, calls: &mut Vec<Call>) -> Self {
        let operations = transaction.then.len();
        let mut batch = Self {
            layout: layout.clone(),
            transaction,
            parts: BTreeMap::new(),
            moved: Vec::new(),
            verdict: Verdict {
                replayed: true,
                ..failed(Error::OutcomeUnknown, operations)
            },
            results_len: 0,
        };
        batch.send((0..operations).collect(), calls);
        batch
    }

    pub(super) fn on_response(
        &mut self,
        shard: ShardId,
        result: Result<ShardResponse, Error>,
        calls: &mut Vec<Call>,
    ) -> Option<Outcome> {
        let part = self.parts.remove(&shard)?;
        let verdict = match result {
            Ok(ShardResponse::Verdict { verdict }) => self.select(shard, &part, verdict),
            Ok(_) => None,
            Err(Error::Moved) => {
                self.moved.extend(part);
                self.send_moved(calls);
                return None;
            }
            Err(error) => Some(failed(error, part.len())),
        };
        // The shard may have applied a part whose response does not match.
        let mut verdict = verdict.unwrap_or_else(|| failed(Error::OutcomeUnknown, part.len()));
        self.limit_values(&mut verdict);
        self.verdict.replayed &= verdict.replayed;
        for (position, result) in part.into_iter().zip(verdict.results) {
            self.verdict.results[position] = result;
        }
        if !self.moved.is_empty() {
            self.send_moved(calls);
        }
        self.parts
            .is_empty()
            .then(|| Ok(Response::Verdict(mem::take(&mut self.verdict))))
    }

    /// Sends the moved operations again, except to shards that an unanswered part may still move to.
    #[cold]
    fn send_moved(&mut self, calls: &mut Vec<Call>) {
        let moved = mem::take(&mut self.moved);
        let awaited =
            BTreeSet::from_iter(self.parts.values().flatten().map(|&at| self.shard_of(at)));
        let (waiting, mut ready): (Vec<_>, Vec<_>) = moved
            .into_iter()
            .partition(|&at| awaited.contains(&self.shard_of(at)));
        if self.transaction.idempotency.is_some() {
            let shards = BTreeSet::from_iter(ready.iter().map(|&at| self.shard_of(at)));
            let all = 0..self.transaction.then.len();
            ready = all
                .filter(|&at| shards.contains(&self.shard_of(at)))
                .collect();
        }
        ready.sort_unstable();
        self.moved = waiting;
        self.send(ready, calls);
    }

    /// Sends the operations at `positions` to their shards.
    fn send(&mut self, positions: Vec<usize>, calls: &mut Vec<Call>) {
        let mut parts = BTreeMap::<ShardId, Vec<usize>>::new();
        for position in positions {
            parts
                .entry(self.shard_of(position))
                .or_default()
                .push(position);
        }
        calls.extend(parts.iter().map(|(&shard, part)| {
            let transaction = Transaction {
                then: part
                    .iter()
                    .map(|&at| self.transaction.then[at].clone())
                    .collect(),
                independent: true,
                idempotency: self.transaction.idempotency.clone(),
                term: self.transaction.term,
                ..Transaction::default()
            };
            let request = ShardRequest::Transact { transaction };
            Call { shard, request }
        }));
        self.parts.append(&mut parts);
    }

    /// Reduces `verdict` to the results of `part`. It may be the record of any ancestor of `shard`. Their
    /// parts are nested, so the number of results identifies the operations.
    fn select(&self, shard: ShardId, part: &[usize], mut verdict: Verdict) -> Option<Verdict> {
        if verdict.results.len() == part.len() {
            return Some(verdict);
        }
        let sharding = &self.layout.sharding;
        let part_of = |ancestor| {
            let descends = |&at: &usize| sharding.descends_from(self.shard_of(at), ancestor);
            Vec::from_iter((0..self.transaction.then.len()).filter(descends))
        };
        let mut recorded = sharding
            .lineage(shard)
            .map(part_of)
            .find(|one| one.len() == verdict.results.len())?
            .into_iter();
        verdict.results.retain(|_| {
            recorded
                .next()
                .is_some_and(|at| part.binary_search(&at).is_ok())
        });
        Some(verdict)
    }

    fn shard_of(&self, position: usize) -> ShardId {
        self.transaction.then[position]
            .shard(&self.layout.sharding)
            .unwrap_or_default()
    }

    /// Fails the gets whose values would take the whole batch beyond the limit of one shard.
    fn limit_values(&mut self, verdict: &mut Verdict) {
        for result in &mut verdict.results {
            let len = result.value_len();
            if len > 0 && self.results_len > 0 && self.results_len + len > limits::RESULTS_LEN_MAX {
                let error = Limit::ResultsLen.into();
                *result = OpResult::Failed { error };
            } else {
                self.results_len += len;
            }
        }
    }
}

fn failed(error: Error, operations: usize) -> Verdict {
    Verdict {
        results: vec![OpResult::Failed { error }; operations],
        ..Verdict::default()
    }
}
