//! The guarded operations that only a strong namespace has.
//!
//! A caller with a key prefix has its own idempotency keys and lease ids (see `auth::scope`).

mod etcd;
mod etcd_queues;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ringwood_api::error::{Code, Outcome};
use ringwood_api::human::exact_time;
use ringwood_env::{Random, SystemRandom};
use ringwood_node::{Namespace, Put, Scan, Ttl};
use ringwood_redis::remote::PatchWrite;
use ringwood_strong::client::{LockRequest, WatchCursor};
use ringwood_strong::model::{
    self, Expiry, KeyRange, LeaseId, OpResult, Revision, Verdict, limits,
};

use super::targets;
use crate::auth::{Extent, Extents, Operation, Role, Scope, Target};
use crate::context::RequestContext;
use crate::data::{
    CollectionPage, CollectionPart, Committed, ElementEdit, ElementRange, KeyState, LeaseState,
    LeaseTarget, PastMoment, PastPage, PastTime, Requirement, Revert, RevertStep, RowRange,
    RowsPage, Strong, StrongWrite, Versions, Watch, WatchStep,
};
use crate::error::{Result, ServiceError};
use crate::gate::{Guarded, Pass};

pub use etcd::Etcd;
pub use etcd_queues::{EtcdQueues, QueueCall, QueueCursor, QueueError, QueuePlace};

/// How many ids a scope tries for a new lease. In a shard that is full of leases, an id is taken
/// with a probability of 0.6 %.
const LEASE_ID_ATTEMPTS: u8 = 8;

/// The operations on one strong namespace, behind the gate. The methods have the errors that
/// [`Guarded`] describes.
#[derive(Clone, Copy)]
pub struct GuardedStrong<'a> {
    guarded: Guarded<'a, Strong<'a>>,
    namespace: &'a Arc<Namespace>,
}

#[allow(clippy::missing_errors_doc, reason = "the type documents the errors")]
impl<'a> GuardedStrong<'a> {
    pub(crate) fn new(guarded: Guarded<'a, Strong<'a>>, namespace: &'a Arc<Namespace>) -> Self {
        Self { guarded, namespace }
    }

    /// Returns the namespace.
    #[must_use]
    pub fn namespace(self) -> &'a Arc<Namespace> {
        self.namespace
    }

    /// Applies the namespace's default to the time to live of a write. Fails with `TTL_INVALID`.
    pub fn expiry(self, ttl: Ttl) -> Result<Expiry> {
        Strong::expiry(self.namespace, ttl)
    }

    /// Builds the operation for a put. Fails with `TTL_INVALID`, or with `CONTEXT_INVALID` if the
    /// put has a causal context.
    pub fn put_operation(self, put: Put, lease: Option<LeaseId>) -> Result<model::Operation> {
        Strong::put_operation(self.namespace, put, lease)
    }

    /// Runs [`Strong::watch`] on the part of the range that is in the caller's scope. The wait ends
    /// with the caller's token. The audit log gets the first step of a watch, and a step that fails.
    pub async fn watch(
        self,
        context: &RequestContext<'_>,
        watch: &mut Watch,
        wait: Duration,
    ) -> Result<WatchStep> {
        let mut range = watch.range.clone();
        let (gate, principal) = (self.guarded.gate(), context.principal());
        if let Some(scope) = principal.prefix_scope() {
            let own = range.intersection(&KeyRange::prefix(scope.narrow(Bytes::new())));
            range = if own.is_empty() { range } else { own };
            watch.range = range.clone();
        }
        let target = self.target([targets::of_range(&range)]);
        let strong = (self.guarded).step(context, Operation::Watch, target.clone())?;
        let is_first = !context.caller.is_logged();
        let pass = is_first.then(|| gate.begin(context, Operation::Watch, &target));
        let pass = pass.transpose()?;
        let is_outdated = watch
            .cursor
            .as_ref()
            .is_some_and(|cursor| strong.is_across_restore(cursor));
        let events = strong.watch(context, watch, wait);
        let mut page = gate.while_valid(principal, events).await.flatten();
        let is_refused = page
            .as_ref()
            .is_err_and(|error| error.code() == Code::Unauthorized);
        let is_replaced = !is_refused && (is_outdated || self.namespace.is_replaced());
        if is_replaced {
            let detail = format!(
                "a restore has replaced namespace {:?} and its history; scan the keys again, \
                 and start a new watch",
                self.namespace.name()
            );
            page = Err(ServiceError::new(Code::HistoryCompacted, detail));
        }
        match pass {
            Some(pass) => pass.finish(page),
            None => page.inspect_err(|error| {
                gate.log(context, Some(Operation::Watch), &target, error);
            }),
        }
    }

    /// Runs [`Strong::get_at`].
    pub async fn get_at(
        self,
        context: &RequestContext<'_>,
        key: Bytes,
        moment: PastMoment,
    ) -> Result<KeyState> {
        let (strong, mut pass) = self.enter(context, Operation::Get, [Extent::Key(&key)])?;
        match moment {
            PastMoment::Time(time) => {
                if let Ok(time) = strong.resolve(time) {
                    pass.note("at", &exact_time(time));
                }
            }
            PastMoment::Revision(revision) => pass.note("at", &revision.to_string()),
        }
        pass.finish(strong.get_at(context, key, moment).await)
    }

    /// Runs [`Strong::scan_at`] on the part of the range that is in the caller's scope.
    pub async fn scan_at(
        self,
        context: &RequestContext<'_>,
        mut scan: Scan,
        time: PastTime,
    ) -> Result<PastPage> {
        let target = targets::scan(context.principal(), self.namespace, &mut scan);
        let (strong, mut pass) = self.guarded.enter(context, Operation::Scan, target)?;
        let page = strong.scan_at(context, scan, time).await;
        if let Ok(page) = &page {
            pass.note("at", &exact_time(page.at));
        }
        pass.finish(page)
    }

    /// Runs [`Strong::versions`].
    pub async fn versions(
        self,
        context: &RequestContext<'_>,
        key: Bytes,
        limit: usize,
        cursor: Option<&str>,
    ) -> Result<Versions> {
        let (strong, pass) = self.enter(context, Operation::Versions, [Extent::Key(&key)])?;
        pass.finish(strong.versions(context, key, limit, cursor).await)
    }

    /// Runs [`Strong::revert`]. The whole prefix must be in the caller's scope.
    pub async fn revert(self, context: &RequestContext<'_>, request: Revert) -> Result<RevertStep> {
        request.check_selection()?;
        let operation = if request.dry_run {
            Operation::RevertPreview
        } else {
            Operation::Revert
        };
        let (strong, mut pass) =
            self.enter(context, operation, [Extent::Prefix(&request.prefix)])?;
        let note = |time| pass.note("at", &exact_time(time));
        let step = strong.revert(context, request, note).await;
        pass.finish(step)
    }

    /// Runs [`Strong::transact`]. The caller needs the rights for the conditions and both branches.
    pub async fn transact(
        self,
        context: &RequestContext<'_>,
        requirements: Vec<Requirement>,
        branches: (Vec<model::Operation>, Vec<model::Operation>),
        write: StrongWrite,
    ) -> Result<Verdict> {
        let writes = |branch: &[model::Operation]| !branch.iter().all(|one| one.is_read_only());
        let (then, otherwise) = &branches;
        let (kind, after_failure) = match (writes(then), writes(otherwise)) {
            (_, true) => (Operation::Txn, Outcome::Applied),
            (true, false) => (Operation::Txn, Outcome::NotApplied),
            (false, false) => (Operation::TxnRead, Outcome::NotApplied),
        };
        let conditions = requirements.iter().map(targets::of_requirement);
        let operations = then.iter().chain(otherwise).flat_map(targets::of_operation);
        let (strong, pass) = self.enter(context, kind, conditions.chain(operations))?;
        let write = own_write(context, write);
        match strong
            .transact(context, requirements, branches, write)
            .await
        {
            Ok(verdict) if !verdict.succeeded() => {
                let failed = ServiceError::new(Code::PreconditionFailed, "a condition failed");
                pass.record(Some(&failed.with_outcome(after_failure)));
                Ok(verdict)
            }
            result => pass.finish(result),
        }
    }

    /// Runs [`Strong::elements`], and leaves out the expired fields of a hash.
    pub async fn elements(
        self,
        context: &RequestContext<'_>,
        key: Bytes,
        range: ElementRange,
        snapshot: Option<WatchCursor>,
    ) -> Result<Option<CollectionPage>> {
        let (strong, pass) = self.enter(context, Operation::CollectionGet, [Extent::Key(&key)])?;
        let page = pass.finish(strong.elements(context, key, range, snapshot).await)?;
        Ok(page.map(|page| strong.without_expired(page)))
    }

    /// Runs [`Strong::put_elements`].
    pub async fn put_elements(
        self,
        context: &RequestContext<'_>,
        key: Bytes,
        part: CollectionPart,
        is_atomic: bool,
        write: StrongWrite,
    ) -> Result<Committed<OpResult>> {
        let (strong, pass) = self.enter(context, Operation::CollectionPut, [Extent::Key(&key)])?;
        let write = own_write(context, write);
        pass.finish(
            strong
                .put_elements(context, key, part, is_atomic, write)
                .await,
        )
    }

    /// Runs [`Strong::read_patch`].
    pub async fn read_patch(
        self,
        context: &RequestContext<'_>,
        key: &Bytes,
        range: &RowRange,
    ) -> Result<Option<RowsPage>> {
        let (strong, pass) = self.enter(context, Operation::CollectionGet, [Extent::Key(key)])?;
        pass.finish(strong.read_patch(context, key, range).await)
    }

    /// Runs [`Strong::write_patch`]. A move also needs the right to write the key that it removes.
    pub async fn write_patch(
        self,
        context: &RequestContext<'_>,
        key: &Bytes,
        patch: PatchWrite,
        write: StrongWrite,
    ) -> Result<Committed<OpResult>> {
        let moved_from = patch.moved_from.clone();
        let keys = [key].into_iter().chain(&moved_from);
        let extents = Vec::from_iter(keys.map(|key| Extent::Key(key)));
        let (strong, pass) = self.enter(context, Operation::CollectionPut, extents)?;
        let write = own_write(context, write);
        pass.finish(strong.write_patch(context, key, patch, write).await)
    }

    /// Runs [`Strong::edit_element`].
    pub async fn edit_element(
        self,
        context: &RequestContext<'_>,
        key: Bytes,
        edit: ElementEdit,
        write: StrongWrite,
    ) -> Result<Committed<OpResult>> {
        let (strong, pass) = self.enter(context, Operation::CollectionEdit, [Extent::Key(&key)])?;
        let write = own_write(context, write);
        pass.finish(strong.edit_element(context, key, edit, write).await)
    }

    /// Runs [`Strong::grant`]. A caller with a key prefix gets an id that belongs to the prefix.
    pub async fn grant(
        self,
        context: &RequestContext<'_>,
        target: LeaseTarget,
        ttl_seconds: i64,
        write: StrongWrite,
    ) -> Result<Committed<LeaseState>> {
        let extent = match &target {
            LeaseTarget::OnlyShard => None,
            LeaseTarget::Key(key) => Some(Extent::Key(key)),
            LeaseTarget::Id(id) => Some(Extent::Lease(*id)),
        };
        let (strong, pass) = self.enter(context, Operation::LeaseGrant, extent)?;
        let write = own_write(context, write);
        pass.finish(match context.principal().prefix_scope() {
            Some(scope) if !matches!(target, LeaseTarget::Id(_)) => {
                grant_in(scope, strong, context, (target, ttl_seconds), write).await
            }
            _ => strong.grant(context, target, ttl_seconds, write).await,
        })
    }

    /// Runs [`Strong::lease`].
    pub async fn lease(
        self,
        context: &RequestContext<'_>,
        lease: LeaseId,
        keep_alive: bool,
    ) -> Result<LeaseState> {
        let operation = match keep_alive {
            true => Operation::LeaseKeepAlive,
            false => Operation::LeaseGet,
        };
        let (strong, pass) = self.enter(context, operation, [Extent::Lease(lease)])?;
        pass.finish(strong.lease(context, lease, keep_alive).await)
    }

    /// Runs [`Strong::leases`]. The caller needs the whole namespace, because even the cursors of a
    /// filtered list would reveal the leases of other prefixes.
    pub async fn leases(
        self,
        context: &RequestContext<'_>,
        limit: usize,
        cursor: Option<&str>,
    ) -> Result<(Vec<LeaseState>, Option<String>)> {
        let (strong, pass) = self.enter(context, Operation::LeaseList, [Extent::ALL])?;
        pass.finish(strong.leases(context, limit, cursor).await)
    }

    /// Runs [`Strong::revoke`].
    pub async fn revoke(
        self,
        context: &RequestContext<'_>,
        lease: LeaseId,
        write: StrongWrite,
    ) -> Result<Committed<u64>> {
        let (strong, pass) = self.enter(context, Operation::LeaseRevoke, [Extent::Lease(lease)])?;
        pass.finish(
            strong
                .revoke(context, lease, own_write(context, write))
                .await,
        )
    }

    /// Runs [`Strong::lock`]. The wait ends with the caller's token, and its outcome is then unknown.
    pub async fn lock(self, context: &RequestContext<'_>, lock: LockRequest) -> Result<Revision> {
        let extents = [Extent::Key(&lock.key), Extent::Lease(lock.lease)];
        let (strong, pass) = self.enter(context, Operation::LockAcquire, extents)?;
        let attempts = strong.lock(context, lock);
        let ended = (self.guarded.gate()).while_valid(context.principal(), attempts);
        let ended = ended
            .await
            .map_err(|error| error.with_outcome(Outcome::Unknown));
        pass.finish(ended.flatten())
    }

    /// Runs [`Strong::unlock`].
    pub async fn unlock(
        self,
        context: &RequestContext<'_>,
        key: Bytes,
        token: Revision,
        write: StrongWrite,
    ) -> Result<Committed<()>> {
        let (strong, pass) = self.enter(context, Operation::LockRelease, [Extent::Key(&key)])?;
        let write = own_write(context, write);
        pass.finish(strong.unlock(context, key, token, write).await)
    }

    #[inline]
    fn enter<'t>(
        self,
        context: &RequestContext<'_>,
        operation: Operation,
        extents: impl IntoIterator<IntoIter: Extents<'t>>,
    ) -> Result<(Strong<'a>, Pass)>
    where
        'a: 't,
    {
        self.guarded.enter(context, operation, self.target(extents))
    }

    fn target<'t, E: Extents<'t>>(self, extents: impl IntoIterator<IntoIter = E>) -> Target<'t, E>
    where
        'a: 't,
    {
        Target::namespace(self.namespace.name()).extents(extents.into_iter())
    }
}

/// Gives a write the caller's own form of its idempotency key. An invalid key stays as it is, so that
/// it gets its usual error.
#[inline]
pub(super) fn own_write(context: &RequestContext<'_>, mut write: StrongWrite) -> StrongWrite {
    let is_valid = |key: &mut Bytes| (1..=limits::IDEMPOTENCY_KEY_LEN_MAX).contains(&key.len());
    let principal = context.principal();
    if let Some(key) = write.idempotency_key.take_if(is_valid) {
        write.idempotency_key = match principal.prefix_scope() {
            // A reader must not use up the key of a writer, and it can repeat its reads anyway.
            _ if principal.role() == Some(Role::Reader) => None,
            Some(scope) => Some(Bytes::from_owner(scope.idempotency_key(&key))),
            None => Some(key),
        };
    }
    write
}

/// Grants a lease with an id of `scope`. With an idempotency key, a retry tries the same ids in the
/// same order, and finds the record of the attempt that succeeded.
async fn grant_in(
    scope: Scope<'_>,
    strong: Strong<'_>,
    context: &RequestContext<'_>,
    (target, ttl_seconds): (LeaseTarget, i64),
    mut write: StrongWrite,
) -> Result<Committed<LeaseState>> {
    let position = strong.place_lease(target)?.position();
    let mut attempts = 1..LEASE_ID_ATTEMPTS;
    loop {
        let derived = (write.idempotency_key.as_ref()).and_then(|key| key.first_chunk());
        let serial = derived.map_or_else(|| SystemRandom.next_u64(), |it| u64::from_le_bytes(*it));
        let id = LeaseTarget::Id(scope.lease(position, serial));
        match strong.grant(context, id, ttl_seconds, write.clone()).await {
            Err(error) if error.code() == Code::LeaseExists && attempts.next().is_some() => {
                write = own_write(context, write);
            }
            result => return result,
        }
    }
}
