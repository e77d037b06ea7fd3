//! The operations of etcd's protocol. They are *guarded*: the gate authorizes them and records them
//! in the audit log.

use std::sync::Arc;

use bytes::Bytes;
use ringwood_api::error::Code;
use ringwood_api::json::NamespaceRole;
use ringwood_node::Namespace;
use ringwood_strong::model::{
    Event, Item, KeyRange, LeaseId, Nested, NestedPart, NestedResult, Revision, Step, StepResult,
};

use super::GuardedStrong;
use crate::admin::{ETCD_NAMESPACE, Namespaces};
use crate::auth::{Extent, Extents, Operation, Target};
use crate::backend::Backend;
use crate::context::RequestContext;
use crate::data::{
    Committed, EtcdState, EtcdStore, EtcdWatches, LeaseState, LeaseTarget, Lists, Strong,
    StrongWrite, WatchStart, outcome_of,
};
use crate::error::{Result, ServiceError};
use crate::gate::Guarded;
use crate::operations::targets;

/// The operations of etcd's protocol on one namespace, behind the gate.
///
/// All revisions are those that etcd's clients see, which can differ from the shard's. The methods have
/// the errors that [`Guarded`] and [`Strong::transact`] describe.
#[derive(Clone, Copy)]
pub struct Etcd<'a> {
    guarded: GuardedStrong<'a>,
    backend: &'a Arc<Backend>,
    state: &'a EtcdState,
}

impl Guarded<'_, Namespaces<'_>> {
    pub(crate) async fn for_etcd(
        self,
        context: &RequestContext<'_>,
        stores_data: bool,
    ) -> Result<Arc<Namespace>> {
        let name = context
            .principal()
            .scope()
            .map_or(ETCD_NAMESPACE, |scope| scope.namespace);
        let namespaces = self.step(context, Operation::NamespaceGet, Target::namespace(name))?;
        let namespace = match namespaces.resolve(Some(name)) {
            Ok(found) if found.policy().serves_etcd => found,
            found => {
                if found.is_err() && !stores_data {
                    Box::pin(namespaces.check_not_dropped(name)).await?;
                }
                Box::pin(self.first_use(context, name, found.ok())).await?
            }
        };
        namespaces.admit(context.caller, namespace)
    }

    /// Creates or marks a namespace, and logs that. Only a writer of all its keys marks an existing one.
    async fn first_use(
        self,
        context: &RequestContext<'_>,
        name: &str,
        existing: Option<Arc<Namespace>>,
    ) -> Result<Arc<Namespace>> {
        let target = Target::namespace(name);
        let namespaces = self.prepare(context, Operation::NamespaceGet, &target)?;
        let mut operation = Operation::NamespaceCreate;
        if let Some(existing) = existing {
            Namespaces::check_suits_etcd(&existing)?;
            if context.principal().prefix_scope().is_some()
                || self.prepare(context, Operation::Put, &target).is_err()
            {
                return Ok(existing);
            }
            operation = Operation::NamespaceSet;
        }
        let pass = self.gate().begin(context, operation, &target)?;
        // The client's own operation still needs its line.
        context.caller.set_logged(false);
        pass.finish(namespaces.for_etcd(context, name).await)
    }

    pub(crate) async fn for_etcd_import(
        self,
        context: &RequestContext<'_>,
        name: &str,
        revision: Revision,
        role: &NamespaceRole,
    ) -> Result<Arc<Namespace>> {
        let (namespaces, pass) =
            self.enter(context, Operation::NamespaceCreate, Target::namespace(name))?;
        pass.finish(
            namespaces
                .for_etcd_import(context, name, revision, role)
                .await,
        )
    }
}

#[allow(clippy::missing_errors_doc, reason = "the type documents the errors")]
impl<'a> Etcd<'a> {
    pub(crate) const fn new(
        guarded: GuardedStrong<'a>,
        backend: &'a Arc<Backend>,
        state: &'a EtcdState,
    ) -> Self {
        Self {
            guarded,
            backend,
            state,
        }
    }

    /// Runs a transaction. The caller needs the rights for all its branches. It can also fail with
    /// `PAST_COMPACTED`, `FUTURE_REVISION` or `KEY_NOT_FOUND`.
    ///
    /// A range that can have several items needs `lists`. If its result keeps a `rest`, the items are there.
    pub async fn transact(
        self,
        context: &RequestContext<'_>,
        nested: Nested,
        lists: Option<&mut Lists<'_>>,
    ) -> Result<Committed<NestedResult>> {
        let operation = if nested.is_read_only() {
            Operation::TxnRead
        } else {
            Operation::Txn
        };
        self.run(context, operation, nested, lists).await
    }

    /// Runs a transaction of one step.
    pub async fn step(
        self,
        context: &RequestContext<'_>,
        step: Step,
        lists: Option<&mut Lists<'_>>,
    ) -> Result<Committed<StepResult>> {
        let operation = match &step {
            Step::Range { read } if read.range.only_key().is_some() => Operation::Get,
            Step::Range { .. } => Operation::Scan,
            Step::Put { .. } => Operation::Put,
            Step::Delete { .. } => Operation::Delete,
            Step::LeaseKeys { .. } => Operation::LeaseGet,
            Step::Nested { .. } | Step::Load { .. } => Operation::Txn,
        };
        let mut done = self
            .run(context, operation, Nested::of(step), lists)
            .await?;
        let result = done
            .result
            .results
            .pop()
            .ok_or_else(ServiceError::unexpected_write_reply)?;
        Ok(done.with(result))
    }

    /// Atomically creates keys with their versions and revisions from another store. It is safe to repeat, and
    /// needs an administrator of the namespace.
    pub async fn load(self, context: &RequestContext<'_>, items: Vec<Item>) -> Result<Revision> {
        self.authorize(context, Operation::NamespaceSet)?;
        let then = items
            .into_iter()
            .map(|item| Step::Load {
                item: Box::new(item),
            })
            .collect();
        Ok(self
            .run(
                context,
                Operation::Txn,
                Nested {
                    then,
                    ..Nested::default()
                },
                None,
            )
            .await?
            .revision)
    }

    /// Returns the present revision. The read is linearizable, and is neither logged nor rate-limited.
    pub async fn revision(self, context: &RequestContext<'_>) -> Result<Revision> {
        self.authorize(context, Operation::NamespaceGet)?
            .revision(context)
            .await
    }

    /// Makes the revisions before `revision` unreadable, and returns the present one. A protected namespace
    /// keeps them. The caller needs the whole namespace.
    pub async fn compact(
        self,
        context: &RequestContext<'_>,
        revision: Revision,
    ) -> Result<Revision> {
        let target = Target {
            command: Some("compact"),
            ..self.guarded.target([Extent::ALL])
        };
        let (strong, mut pass) = self
            .guarded
            .guarded
            .enter(context, Operation::Txn, target)?;
        pass.note("at", &revision.to_string());
        pass.finish(self.store(strong).compact(context, revision).await)
    }

    /// Runs [`GuardedStrong::grant`].
    pub async fn grant(
        self,
        context: &RequestContext<'_>,
        id: Option<LeaseId>,
        ttl_seconds: i64,
    ) -> Result<Committed<LeaseState>> {
        let store = self.authorize(context, Operation::LeaseGrant)?;
        let target = id.map_or(LeaseTarget::OnlyShard, LeaseTarget::Id);
        let mut done = self
            .guarded
            .grant(context, target, ttl_seconds, StrongWrite::default())
            .await?;
        done.revision = store.show_written(done.revision).await?;
        Ok(done)
    }

    /// Runs [`GuardedStrong::revoke`], and returns its revision.
    pub async fn revoke(self, context: &RequestContext<'_>, lease: LeaseId) -> Result<Revision> {
        let store = self.authorize(context, Operation::LeaseRevoke)?;
        let done = self
            .guarded
            .revoke(context, lease, StrongWrite::default())
            .await?;
        store.show_written(done.revision).await
    }

    /// Runs [`GuardedStrong::lease`]. The result is `None` if the lease does not exist.
    pub async fn lease(
        self,
        context: &RequestContext<'_>,
        lease: LeaseId,
        keep_alive: bool,
    ) -> Result<Committed<Option<LeaseState>>> {
        let result = match self.guarded.lease(context, lease, keep_alive).await {
            Err(error) if error.code() == Code::LeaseNotFound => None,
            state => Some(state?),
        };
        let revision = match self.revision(context).await {
            // An error would make the client give up a lease that it has just renewed.
            Err(_) if keep_alive && result.is_some() => Revision::NONE,
            revision => revision?,
        };
        Ok(Committed {
            result,
            revision,
            replayed: false,
        })
    }

    /// Returns the keys of a lease that are in the caller's scope.
    pub async fn lease_keys(
        self,
        context: &RequestContext<'_>,
        lease: LeaseId,
    ) -> Result<Vec<Bytes>> {
        let StepResult::Range { page } = self
            .step(context, Step::LeaseKeys { lease }, None)
            .await?
            .result
        else {
            return Err(ServiceError::unexpected_reply());
        };
        let scope = context.principal().scope();
        let keys = page.items.into_iter().map(|item| item.key);
        Ok(keys
            .filter(|key| scope.is_none_or(|scope| scope.contains(Extent::Key(key))))
            .collect())
    }

    /// Returns the ids of all leases. The caller needs the whole namespace.
    pub async fn leases(self, context: &RequestContext<'_>) -> Result<Committed<Vec<LeaseId>>> {
        let limit = self.backend.node.page_entries_max();
        let mut result = Vec::new();
        let mut cursor: Option<String> = None;
        loop {
            let (page, next) = self
                .guarded
                .leases(context, limit, cursor.as_deref())
                .await?;
            result.extend(page.iter().map(|state| state.lease.id));
            cursor = next;
            if cursor.is_none() {
                return Ok(Committed {
                    result,
                    revision: self.revision(context).await?,
                    replayed: false,
                });
            }
        }
    }

    /// Authorizes a watch of `range` that starts at the revision `first`, or else after the present one.
    pub async fn start_watch(
        self,
        context: &RequestContext<'_>,
        range: KeyRange,
        first: Option<Revision>,
    ) -> Result<WatchStart> {
        let (strong, pass) = self
            .guarded
            .enter(context, Operation::Watch, [extent_of(&range)])?;
        pass.finish(self.store(strong).start_watch(context, range, first).await)
    }

    /// Opens an empty stream for the watch that begins with `start`, and for further ones.
    pub fn watches(self, context: &RequestContext<'_>, start: &WatchStart) -> Result<EtcdWatches> {
        Ok(self
            .authorize(context, Operation::Watch)?
            .watches(start.present))
    }

    /// Waits for `work`, but only while the caller's credential is valid.
    pub async fn while_valid<T>(
        self,
        context: &RequestContext<'_>,
        work: impl Future<Output = T>,
    ) -> Result<T> {
        self.guarded
            .guarded
            .gate()
            .while_valid(context.principal(), work)
            .await
    }

    /// Waits without a time limit for the next events in `range` that follow `after`. The wait ends with the
    /// caller's credential, with the server, or with `HISTORY_COMPACTED`.
    pub async fn changes(
        self,
        context: &RequestContext<'_>,
        range: KeyRange,
        after: Revision,
    ) -> Result<Vec<Event>> {
        let strong = self.guarded.guarded.step(
            context,
            Operation::Watch,
            self.guarded.target([extent_of(&range)]),
        )?;
        self.while_valid(context, Box::pin(self.store(strong).changes(range, after)))
            .await?
    }

    async fn run(
        self,
        context: &RequestContext<'_>,
        operation: Operation,
        nested: Nested,
        lists: Option<&mut Lists<'_>>,
    ) -> Result<Committed<NestedResult>> {
        let (strong, pass) =
            self.guarded
                .enter(context, operation, nested.parts().flat_map(extents_of))?;
        match self.store(strong).transact(context, nested, lists).await {
            Ok(done) if !done.result.succeeded => {
                let failed = ServiceError::new(Code::PreconditionFailed, "a comparison failed");
                pass.record(Some(&failed.with_outcome(outcome_of(&done.result))));
                Ok(done)
            }
            result => pass.finish(result),
        }
    }

    /// Checks the caller's right to `operation` in this namespace, and logs only a refusal.
    fn authorize(
        self,
        context: &RequestContext<'_>,
        operation: Operation,
    ) -> Result<EtcdStore<'a>> {
        let target = Target::namespace(self.guarded.namespace.name());
        Ok(self.store(self.guarded.guarded.step(context, operation, target)?))
    }

    const fn store(self, strong: Strong<'a>) -> EtcdStore<'a> {
        EtcdStore {
            strong,
            backend: self.backend,
            state: self.state,
        }
    }
}

fn extents_of(part: NestedPart<'_>) -> impl Extents<'_> {
    let keys = part
        .key()
        .map(|key| Extent::Key(key))
        .or(part.range().map(extent_of));
    keys.into_iter().chain(part.lease().map(Extent::Lease))
}

fn extent_of(range: &KeyRange) -> Extent<'_> {
    range
        .only_key()
        .map_or_else(|| targets::of_range(range), |key| Extent::Key(key))
}
