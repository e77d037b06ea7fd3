//! The two steps of a large value's upload that involve its shard: the early check of its conditions,
//! and the transaction that stores its manifest.

use std::sync::Arc;

use ringwood_node::large::Sealed;
use ringwood_node::{Namespace, Put};
use ringwood_strong::model::{Check, LeaseId, OpResult, Operation, Transaction};

use super::writes::{check_write_level, sole_result};
use super::{Committed, Strong, StrongWrite};
use crate::context::RequestContext;
use crate::error::{Result, ServiceError};

/// The lease of a put, and the checks that its key must pass.
type Conditions<'a> = (Option<LeaseId>, &'a [Check]);

impl Strong<'_> {
    /// Fails if the put would fail in the present state of its key and its lease.
    ///
    /// An upload counts once towards the rate limit. If the check has been charged, the returned
    /// handle of the namespace is therefore exempt from that limit.
    pub(in crate::data) async fn check_upload(
        self,
        context: &RequestContext<'_>,
        put: &Put,
        (lease, checks): Conditions<'_>,
        write: &StrongWrite,
    ) -> Result<Arc<Namespace>> {
        check_write_level(&self.backend.node, write.options.consistency.write)?;
        Self::put_operation(self.namespace, put.clone(), lease)?;
        let mut namespace = Arc::clone(self.namespace);
        // The first attempt of a retry may have changed the key, and the retry must get its result.
        if write.idempotency_key.is_some() {
            return Ok(namespace);
        }
        let exempt = || Arc::new(self.namespace.without_rate_limit());
        if let Some(lease) = lease {
            self.lease(context, lease, false).await?;
            namespace = exempt();
        }
        if !checks.is_empty() {
            let get = Operation::Get {
                key: put.key.clone(),
            };
            let strong = Strong::new(self.backend, self.waiters, &namespace)?;
            (strong.write(context, get, checks, StrongWrite::default())).await?;
            namespace = exempt();
        }
        Ok(namespace)
    }

    /// Stores the manifest of `sealed`. The value of `put` must be a digest of the content.
    ///
    /// Each attempt has another manifest. A retry is therefore recognized by the fingerprint of `put`.
    pub(in crate::data) async fn commit_upload(
        self,
        context: &RequestContext<'_>,
        sealed: &Sealed,
        put: Put,
        (lease, checks): Conditions<'_>,
        mut write: StrongWrite,
    ) -> Result<Committed<OpResult>> {
        let key = put.key.clone();
        let with_checks = |transaction: Transaction| {
            let add = |all: Transaction, check: &Check| all.when(key.clone(), check.clone());
            checks.iter().fold(transaction, add)
        };
        let stand_in = Self::put_operation(self.namespace, put, lease)?;
        let Operation::Put { put } = &stand_in else {
            return Err(ServiceError::unexpected_reply());
        };
        let mut transaction = sealed.transaction(put.expiry, lease);
        let own_conditions = transaction.conditions.len();
        transaction = with_checks(transaction);
        if let Some(key) = write.idempotency_key.take() {
            let stand_in = with_checks(Transaction::of(stand_in));
            transaction.idempotency = stand_in.with_idempotency_key(key).idempotency;
        }
        let mut verdict = self.commit(context, transaction, write).await?;
        let own_conditions = u32::try_from(own_conditions).unwrap_or(u32::MAX);
        verdict.failed = (verdict.failed).map(|index| index.saturating_sub(own_conditions));
        sole_result(verdict, checks)
    }
}
