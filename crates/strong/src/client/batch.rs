//! A batch over several shards: one transaction for each shard, with no atomicity between them.

use std::collections::BTreeMap;
use std::mem;

use crate::commit::{Plan, spans_shards};
use crate::model::{Error, Limit, OpResult, ShardId, Sharding, Transaction, Verdict, limits};
use crate::shard::{ShardRequest, ShardResponse};

use super::request::Response;
use super::{Call, Outcome};

#[derive(Debug)]
pub(super) struct Batch {
    plan: Plan,
    verdicts: BTreeMap<ShardId, Result<Verdict, Error>>,
    /// The size of the values in `verdicts`.
    results_len: usize,
}

impl Batch {
    /// Returns whether `transaction` is a batch over several shards. An operation that runs on all
    /// shards needs two-phase commit, since its one result could not describe a partial failure.
    pub(super) fn applies_to(transaction: &Transaction, sharding: &Sharding) -> bool {
        transaction.independent
            && transaction.conditions.is_empty()
            && spans_shards(transaction, sharding)
            && (transaction.operations()).all(|operation| operation.shard(sharding).is_some())
    }

    pub(super) fn start(
        mut transaction: Transaction,
        sharding: &Sharding,
        calls: &mut Vec<Call>,
    ) -> Result<Self, Error> {
        // Each shard records the key, so a retry runs only the parts that have not run.
        let idempotency = transaction.idempotency.take();
        let plan = Plan::new(transaction, sharding)?;
        calls.extend(plan.parts().map(|(shard, part)| {
            let transaction = Transaction {
                idempotency: idempotency.clone(),
                ..part.clone()
            };
            let request = ShardRequest::Transact { transaction };
            Call { shard, request }
        }));
        Ok(Self {
            plan,
            verdicts: BTreeMap::new(),
            results_len: 0,
        })
    }

    pub(super) fn on_response(
        &mut self,
        shard: ShardId,
        result: Result<ShardResponse, Error>,
    ) -> Option<Outcome> {
        let operations = self.plan.part(shard)?.then.len();
        let failed = |error| Verdict {
            results: vec![OpResult::Failed { error }; operations],
            ..Verdict::default()
        };
        let mut verdict = match result {
            Ok(ShardResponse::Verdict { verdict }) if verdict.results.len() == operations => {
                verdict
            }
            // The shard may have applied the part.
            Ok(_) => failed(Error::OutcomeUnknown),
            Err(error) => failed(error),
        };
        self.limit_values(&mut verdict);
        self.verdicts.insert(shard, Ok(verdict));
        if self.verdicts.len() < self.plan.parts().len() {
            return None;
        }
        let replayed = self.verdicts.values().flatten().all(|part| part.replayed);
        let merged = self.plan.merge(mem::take(&mut self.verdicts));
        Some(merged.map(|verdict| {
            Response::Verdict(Verdict {
                replayed,
                ..verdict
            })
        }))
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
