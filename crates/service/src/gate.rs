//! The gate, which every operation of a client passes. It authorizes the operation and logs it.
//!
//! [`Service`](crate::Service) hands out each group of operations inside a [`Guarded`]. Every way
//! to the handle inside takes an [`Operation`], and therefore a permission. `Guarded::enter` also
//! returns a `Pass`, which records the outcome in the audit log. A pass that is dropped, as when
//! the client disconnects, records an unknown outcome. [`Keys`](crate::operations::Keys) chooses among
//! several handles, so it takes its passes from the gate itself. `ringwood-admin` has its own
//! `Guarded`, which uses the same gate.
//!
//! An allowed operation takes no lock here, and allocates only for the audit log.
//!
//! # Invariants
//! - `access-2`: an operation starts only while its token is valid, and a wait ends when its token
//!   expires or is revoked.
//! - `access-3`: a request that names an operation has a line in the audit log, whether it is
//!   refused, fails, succeeds or is abandoned. Health checks have none.
//! - `access-4`: the line of an administrative operation names its object, unless only a malformed or
//!   unauthenticated request would have named it.

mod pass;

use std::sync::OnceLock;

use ringwood_api::error::Code;
use ringwood_api::json::SECRET_PREFIX;
use ringwood_types::NodeId;

pub use pass::Pass;

use crate::audit::{self, AuditLog, Class, Entry};
use crate::auth::{Authenticator, Extents, Operation, Permission, Principal, Target, policy};
use crate::context::RequestContext;
use crate::error::{Result, ServiceError};
use crate::telemetry::Page;

/// The operation in the audit log of a refused request that matches no route.
const UNKNOWN_OPERATION: &str = "unknown";

/// Authorizes and logs the operations of one node.
pub struct Gate {
    authenticator: Authenticator,
    audit_log: OnceLock<AuditLog>,
    /// The name of this node as the object of an operation.
    node: String,
}

/// A group of operations behind the gate. Its methods are in [`operations`](crate::operations).
///
/// Each of them fails with `UNAUTHORIZED` or `FORBIDDEN` if the caller may not run it, and with
/// `AUDIT_LOG_UNAVAILABLE` if it must be logged and cannot be. Otherwise it has the result of the
/// method of `T` with the same name.
#[derive(Clone, Copy)]
pub struct Guarded<'a, T> {
    gate: &'a Gate,
    handle: T,
}

impl<'a, T> Guarded<'a, T> {
    /// Authorizes `operation`, and returns the handle that runs it and the pass for its outcome.
    #[inline]
    pub(crate) fn enter<'t>(
        self,
        context: &RequestContext<'_>,
        operation: Operation,
        target: Target<'t, impl Extents<'t>>,
    ) -> Result<(T, Pass)> {
        Ok((self.handle, self.gate.enter(context, operation, &target)?))
    }

    /// Authorizes a step that prepares `operation`, and logs nothing. It assumes that a batch or a
    /// transaction only reads, because its items are not known yet.
    #[inline]
    pub(crate) fn prepare(
        self,
        context: &RequestContext<'_>,
        operation: Operation,
        target: &Target<'_>,
    ) -> Result<T> {
        policy::decide(context.principal(), operation.without_writes(), target)
            .map_err(|denial| denial.explain(operation.without_writes()))?;
        Ok(self.handle)
    }

    /// Authorizes a step of `operation`, and logs only a refusal.
    #[inline]
    pub(crate) fn step<'t>(
        self,
        context: &RequestContext<'_>,
        operation: Operation,
        target: Target<'t, impl Extents<'t>>,
    ) -> Result<T> {
        self.gate.authorize(context, operation, &target)?;
        Ok(self.handle)
    }

    pub(crate) fn gate(&self) -> &'a Gate {
        self.gate
    }
}

impl Gate {
    pub(crate) fn new(authenticator: Authenticator, node: NodeId) -> Self {
        Self {
            authenticator,
            audit_log: OnceLock::new(),
            node: format!("node {node}"),
        }
    }

    pub(crate) fn set_audit_log(&self, log: AuditLog) {
        let _ = self.audit_log.set(log);
    }

    /// Returns the tokens that this node accepts.
    pub fn authenticator(&self) -> &Authenticator {
        &self.authenticator
    }

    /// Puts a group of operations behind the gate.
    pub(crate) fn guard<T>(&self, handle: T) -> Guarded<'_, T> {
        Guarded { gate: self, handle }
    }

    /// Makes the part of the decision that needs no target. It assumes that a batch or a
    /// transaction only reads, because its items are not known yet.
    #[inline]
    pub(crate) fn check_role(principal: &Principal, operation: Operation) -> Result<()> {
        policy::decide_by_role(principal, operation.without_writes())
            .map_err(|denial| denial.explain(operation.without_writes()))
    }

    /// Authorizes `operation`, and starts its line of the audit log.
    ///
    /// # Errors
    /// Those of [`Self::authorize`]. `AUDIT_LOG_UNAVAILABLE` if the operation must be logged and cannot be.
    #[inline]
    pub fn enter<'t>(
        &self,
        context: &RequestContext<'_>,
        operation: Operation,
        target: &Target<'t, impl Extents<'t>>,
    ) -> Result<Pass> {
        self.authorize(context, operation, target)?;
        self.begin(context, operation, target)
    }

    /// Checks the token and its rights, and logs a refusal.
    ///
    /// # Errors
    /// `UNAUTHORIZED` or `FORBIDDEN` if the caller may not run the operation.
    #[inline]
    pub fn authorize<'t>(
        &self,
        context: &RequestContext<'_>,
        operation: Operation,
        target: &Target<'t, impl Extents<'t>>,
    ) -> Result<()> {
        let principal = context.principal();
        // INVARIANT access-2: the upload of the request may have taken long.
        let decision = self.authenticator.check(principal).and_then(|()| {
            policy::decide(principal, operation, target).map_err(|denial| denial.explain(operation))
        });
        decision.inspect_err(|error| self.log(context, Some(operation), target, error))
    }

    /// Starts the line of an operation that is authorized.
    #[inline]
    pub(crate) fn begin<'t>(
        &self,
        context: &RequestContext<'_>,
        operation: Operation,
        target: &Target<'t, impl Extents<'t>>,
    ) -> Result<Pass> {
        match self.audit_log.get() {
            Some(log) if operation.permission() != Permission::Probe => {
                context.caller.set_logged(true);
                let entry = describe(context, Some(operation), target, |one| log.begin(one))?;
                Ok(Pass::new(
                    self.with_implied_object(entry, Some(operation)),
                    target,
                ))
            }
            _ => Ok(Pass::new(None, target)),
        }
    }

    /// Writes a line for an operation that has failed without a pass.
    #[cold]
    pub(crate) fn log<'t>(
        &self,
        context: &RequestContext<'_>,
        operation: Option<Operation>,
        target: &Target<'t, impl Extents<'t>>,
        error: &ServiceError,
    ) {
        let Some(log) = self.audit_log.get() else {
            return;
        };
        context.caller.set_logged(true);
        let entry = describe(context, operation, target, |request| match operation {
            Some(operation) if operation.permission() == Permission::Probe => None,
            _ if matches!(error.code().status(), 401 | 403) => Some(log.begin_refusal(request)),
            Some(_) if error.code() != Code::AuditLogUnavailable => log.begin(request).ok()?,
            _ => None,
        });
        Pass::new(self.with_implied_object(entry, operation), target).record(Some(error));
    }

    /// Names the object of an administrative operation whose request has no choice of one.
    fn with_implied_object(
        &self,
        entry: Option<Entry>,
        operation: Option<Operation>,
    ) -> Option<Entry> {
        use Operation as Op;
        let mut entry = entry?;
        let object = match operation {
            Some(
                Op::ClusterPlan
                | Op::ClusterApply
                | Op::ClusterRebalance
                | Op::ClusterCancel
                | Op::ClusterAcceptLoss
                | Op::ClusterRepair
                | Op::ClusterUpgradeHold
                | Op::ClusterUpgradeFinish
                | Op::ClusterWaive
                | Op::ClusterSet,
            ) => "cluster",
            Some(
                Op::NodeVerify | Op::NodeCompact | Op::NodeRotateMasterKey | Op::NodeRotateDataKey,
            ) => &self.node,
            Some(Op::BackupCancel) => "backup job",
            Some(Op::BackupUnschedule) => "backup schedule",
            Some(Op::RedisSlowLogReset) => "slow log",
            Some(Op::RedisMonitor) => "commands",
            Some(Op::TokenList) => "tokens",
            _ => return Some(entry),
        };
        entry.target(object);
        Some(entry)
    }

    /// Waits for `work`, but only while the token of `principal` is valid.
    pub(crate) async fn while_valid<T>(
        &self,
        principal: &Principal,
        work: impl Future<Output = T>,
    ) -> Result<T> {
        tokio::select! {
            biased;
            error = self.authenticator.lapsed(principal) => Err(error),
            done = work => Ok(done),
        }
    }

    /// Returns whether operations may have lines to write.
    #[inline]
    pub(crate) fn has_audit_log(&self) -> bool {
        self.audit_log.get().is_some()
    }

    /// Appends the metrics of the audit log to `page`.
    pub fn render_metrics(&self, page: &mut Page) {
        AuditLog::render(self.audit_log.get(), page);
        self.authenticator.render_metrics(page);
    }
}

/// Passes the fields that every line has to `begin`.
fn describe<E, T>(
    context: &RequestContext<'_>,
    operation: Option<Operation>,
    target: &Target<'_, E>,
    begin: impl FnOnce(&audit::Request<'_>) -> T,
) -> T {
    begin(&audit::Request {
        principal: context.principal().name().as_deref(),
        certificate: context.caller.certificate.as_deref(),
        address: context.caller.address,
        protocol: context.caller.protocol.name(),
        operation: operation.map_or(UNKNOWN_OPERATION, Operation::name),
        class: operation.map_or(Class::Read, Operation::class),
        namespace: target.namespace,
        request_id: context.request_id,
    })
}

/// Keeps a secret that a client has sent in place of a name out of the audit log.
pub fn loggable(name: &str) -> &str {
    match name.contains(SECRET_PREFIX) {
        true => SECRET_PREFIX,
        false => name,
    }
}
