//! Leases and locks in a strong namespace.
//!
//! A lease belongs to one shard, and so do its keys. A lock is a key that was created under a lease.
//! The revision that created the key is the lock's fencing token.
//!
//! All clients of a namespace share its request quota, so the quota must neither end a lease nor keep
//! a lock held. Keep-alives are exempt. A release is exempt if a read finds something to release,
//! which bounds the exempt writes by the charged ones.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ringwood_api::error::{Code, Outcome};
use ringwood_node::{Namespace, NodeError};
use ringwood_strong::client::{LockRequest, Request, Response};
use ringwood_strong::model::{
    Check, Lease, LeaseId, NewLease, OpResult, Operation, Revision, limits,
};

use super::Strong;
use super::writes::{Committed, StrongWrite};
use crate::context::RequestContext;
use crate::error::{Result, ServiceError};

/// The longest time that one request may wait for a lock.
pub const LOCK_WAIT_MAX: Duration = Duration::from_secs(60);

/// Selects the shard of a new lease.
#[derive(Clone, Debug)]
pub enum LeaseTarget {
    /// The only shard of the namespace.
    OnlyShard,
    /// The shard of this key.
    Key(Bytes),
    /// The shard of this id, which the lease gets.
    Id(LeaseId),
}

/// A lease and its timer.
#[derive(Clone, Copy, Debug)]
pub struct LeaseState {
    /// The lease.
    pub lease: Lease,
    /// The milliseconds until the lease ends, unless it is kept alive.
    pub remaining_ms: u64,
}

impl<'a> Strong<'a> {
    /// Grants a lease that ends `ttl_seconds` after its latest keep-alive.
    ///
    /// # Errors
    /// `TTL_INVALID`, `LEASE_EXISTS`, `LEASE_LIMIT_REACHED`, `PARAMETER_INVALID` if `target` names
    /// none of several shards, or the errors of [`Strong::transact`].
    pub async fn grant(
        self,
        context: &RequestContext<'_>,
        target: LeaseTarget,
        ttl_seconds: i64,
        write: StrongWrite,
    ) -> Result<Committed<LeaseState>> {
        let limit = limits::LEASE_SECONDS_MAX;
        let ttl_seconds = u32::try_from(ttl_seconds).ok();
        let ttl_seconds = ttl_seconds.filter(|seconds| (1..=limit).contains(seconds));
        let ttl_seconds = ttl_seconds.ok_or_else(|| {
            let detail = format!("the ttl of a lease must be from 1 to {limit} whole seconds");
            ServiceError::new(Code::TtlInvalid, detail)
        })?;
        let lease = self.place_lease(target)?;
        let grant = Operation::Grant { lease, ttl_seconds };
        let done = self.write(context, grant, &[], write).await?;
        let OpResult::Granted { lease } = done.result else {
            return Err(ServiceError::unexpected_write_reply());
        };
        let remaining_ms = u64::from(lease.ttl_seconds) * 1000;
        Ok(done.with(LeaseState {
            lease,
            remaining_ms,
        }))
    }

    /// Returns the state of a lease. With `keep_alive`, it first restarts the lease's timer.
    ///
    /// # Errors
    /// `LEASE_NOT_FOUND`, or the error of an unavailable shard.
    pub async fn lease(
        self,
        context: &RequestContext<'_>,
        lease: LeaseId,
        keep_alive: bool,
    ) -> Result<LeaseState> {
        let request = Request::Lease { lease, keep_alive };
        let exempt = self.exempt_namespace().filter(|_| keep_alive);
        match self
            .through(exempt.as_ref())
            .call(request, &context.deadline)
            .await?
        {
            Response::Lease {
                lease,
                remaining_ms,
            } => Ok(LeaseState {
                lease,
                remaining_ms,
            }),
            _ => Err(ServiceError::unexpected_reply()),
        }
    }

    /// Lists up to `limit` leases of one shard, and returns them with the cursor of the next page.
    ///
    /// # Errors
    /// Fails if the limit or the cursor is invalid, or if the shard is unavailable.
    pub async fn leases(
        self,
        context: &RequestContext<'_>,
        limit: usize,
        cursor: Option<&str>,
    ) -> Result<(Vec<LeaseState>, Option<String>)> {
        let limit_max = self.node().page_entries_max();
        if !(1..=limit_max).contains(&limit) {
            return Err(NodeError::InvalidLimit { limit, limit_max }.into());
        }
        let from = cursor.unwrap_or("0").parse().map_err(|_| {
            ServiceError::new(
                Code::CursorInvalid,
                "the cursor is not from a list of leases",
            )
        })?;
        let limit = limit.try_into().unwrap_or(u16::MAX);
        let response = self.call(Request::Leases { from, limit }, &context.deadline);
        let Response::Leases(page) = response.await? else {
            return Err(ServiceError::unexpected_reply());
        };
        let state = |(lease, remaining_ms)| LeaseState {
            lease,
            remaining_ms,
        };
        let leases = page.leases.into_iter().map(state).collect();
        Ok((leases, page.next.map(|id| id.to_string())))
    }

    /// Ends a lease, and returns the number of keys that were deleted with it.
    ///
    /// # Errors
    /// `LEASE_NOT_FOUND`, or the errors of [`Strong::transact`].
    pub async fn revoke(
        self,
        context: &RequestContext<'_>,
        lease: LeaseId,
        write: StrongWrite,
    ) -> Result<Committed<u64>> {
        let mut exempt = self.exempt_namespace();
        if exempt.is_some() {
            let state = self.through(exempt.as_ref()).lease(context, lease, false);
            if !is_held(state.await)? {
                exempt = None;
            }
        }
        let (strong, revoke) = (self.through(exempt.as_ref()), Operation::Revoke { lease });
        let done = strong.write(context, revoke, &[], write).await?;
        match done.result {
            OpResult::Deleted { keys } => Ok(done.with(keys)),
            _ => Err(ServiceError::unexpected_write_reply()),
        }
    }

    /// Acquires a lock and returns its fencing token. The holder's lease gets the same token again,
    /// so a retry is always safe.
    ///
    /// # Errors
    /// `LOCK_HELD` if the wait ends first, `LEASE_NOT_FOUND`, `LEASE_OF_OTHER_SHARD`, or the errors
    /// of [`Strong::transact`].
    pub async fn lock(self, context: &RequestContext<'_>, lock: LockRequest) -> Result<Revision> {
        if lock.wait > LOCK_WAIT_MAX {
            let detail = format!(
                "a request may wait at most {} ms for a lock; repeat it to wait longer",
                LOCK_WAIT_MAX.as_millis()
            );
            return Err(ServiceError::new(Code::ParameterInvalid, detail));
        }
        let deadline = context.deadline.extended(lock.wait);
        let attempts = self.call(Request::Lock(lock), &deadline);
        let response = self.waiters.unless_stopping(attempts).await;
        let response = response.map_err(|stopping| stopping.with_outcome(Outcome::Unknown))??;
        let Response::Verdict(verdict) = response else {
            return Err(ServiceError::unexpected_write_reply());
        };
        match verdict.results[..] {
            [OpResult::Locked { token }] => Ok(token),
            [OpResult::Busy { token }] => {
                let detail = format!(
                    "the lock is held with the token {token}; wait and try again, or delete the key \
                     if it is an ordinary one without a lease"
                );
                Err(ServiceError::new(Code::LockHeld, detail))
            }
            _ => Err(ServiceError::unexpected_write_reply()),
        }
    }

    /// Releases the lock that is held with `token`. The lease continues.
    ///
    /// # Errors
    /// `PRECONDITION_FAILED` if the lock is free or has another token, or the errors of
    /// [`Strong::transact`].
    pub async fn unlock(
        self,
        context: &RequestContext<'_>,
        key: Bytes,
        token: Revision,
        write: StrongWrite,
    ) -> Result<Committed<()>> {
        // A missing key passes the check of the token 0.
        let checks = [Check::token(token), Check::Exists { exists: true }];
        let mut exempt = self.exempt_namespace();
        if exempt.is_some() {
            let (strong, get) = (
                self.through(exempt.as_ref()),
                Operation::Get { key: key.clone() },
            );
            let checked = strong.write(context, get, &checks, StrongWrite::default());
            if !is_held(checked.await)? {
                exempt = None;
            }
        }
        let (strong, delete) = (self.through(exempt.as_ref()), Operation::Delete { key });
        Ok(strong
            .write(context, delete, &checks, write)
            .await?
            .with(()))
    }

    /// Returns a handle of the namespace without its request quota, if it has such a quota.
    pub(super) fn exempt_namespace(self) -> Option<Arc<Namespace>> {
        let quota = self.namespace.policy().requests_per_second;
        quota.map(|_| Arc::new(self.namespace.without_rate_limit()))
    }

    /// Returns the operations that use the handle `exempt`, if there is one.
    pub(super) fn through(self, exempt: Option<&'a Arc<Namespace>>) -> Self {
        let namespace = exempt.unwrap_or(self.namespace);
        Self { namespace, ..self }
    }

    /// Returns the id or the position that `target` selects.
    pub(crate) fn place_lease(self, target: LeaseTarget) -> Result<NewLease> {
        let sharding = self.layout().sharding;
        match target {
            LeaseTarget::Id(id) => Ok(NewLease::Chosen { id }),
            LeaseTarget::Key(key) => Ok(NewLease::At {
                position: sharding.position(&key),
            }),
            // The validation of the request explains that key ranges have no leases.
            LeaseTarget::OnlyShard
                if sharding.is_ranged() || sharding.count() == 1 && !sharding.is_splittable() =>
            {
                Ok(NewLease::At { position: 0 })
            }
            LeaseTarget::OnlyShard => {
                let detail = format!(
                    "namespace {:?} can have several shards, and a lease belongs to one; set for_key \
                     to a key that the lease is meant for",
                    self.namespace.name()
                );
                Err(ServiceError::new(Code::ParameterInvalid, detail).with_parameter("for_key"))
            }
        }
    }
}

/// Interprets the read that precedes a release. After a permanent error, the release still runs,
/// because it may be a retry with a recorded result.
fn is_held<T>(read: Result<T>) -> Result<bool> {
    match read {
        Err(error) if error.code().retryable() => Err(error.with_outcome(Outcome::NotApplied)),
        read => Ok(read.is_ok()),
    }
}
