//! The guarded operations on namespaces.

use std::iter;
use std::sync::Arc;

use ringwood_api::error::Code;
use ringwood_api::json::{
    DropReply, FenceBody, FenceReply, HomeBody, HomeReply, NamespaceList, NamespaceReply,
    NamespaceRole, PurgeReply, RoleBody, RoleReply, SplitReply, UndropBody,
};
use ringwood_node::{DEFAULT_NAMESPACE, FieldAccess, Namespace, Policy, PolicyChange, PolicyField};

use crate::admin::Namespaces;
use crate::auth::{Extent, Operation, Permission, Target};
use crate::backup::LedgerRegister;
use crate::context::RequestContext;
use crate::error::{Result, ServiceError};
use crate::gate::Guarded;
use crate::trash::DroppedNamespaces;

guarded!(Namespaces {
    NamespaceCreate: fn create(
        name: String, policy: Policy, requested_replicas: Option<u8>, home: Option<&str>,
        tenant: Option<&str>
    ) -> NamespaceReply<Policy>,
        Target::namespace(&name);
    NamespaceSplit: fn split(name: &str, below: Option<u32>) -> SplitReply, Target::namespace(name);
});

guarded!(DroppedNamespaces {
    NamespacePurge: fn purge(name: &str, id: Option<u32>) -> PurgeReply, Target::namespace(name);
});

/// The operations on the homes of strong namespaces.
#[derive(Clone, Copy)]
pub struct Homes<'a> {
    pub(crate) namespaces: Namespaces<'a>,
    pub(crate) backups: &'a LedgerRegister,
}

impl Guarded<'_, Homes<'_>> {
    /// Runs [`Namespaces::set_home`]. A request that accepts a loss has its own name in the audit log,
    /// and prunes keep the last backup from before that loss.
    ///
    /// # Errors
    /// Those of the gate and of that method.
    pub async fn set_home(
        self,
        context: &RequestContext<'_>,
        name: &str,
        body: &HomeBody,
    ) -> Result<HomeReply> {
        let operation = match body.accept_loss {
            true => Operation::NamespaceFailover,
            false => Operation::NamespaceHome,
        };
        let target = Target {
            subject: Some(&body.region),
            ..Target::namespace(name)
        };
        let (homes, pass) = self.enter(context, operation, target)?;
        let before_loss = Box::pin(homes.backups.record_loss());
        let change = homes.namespaces.set_home(context, name, body, before_loss);
        pass.finish(change.await)
    }
}

impl Guarded<'_, DroppedNamespaces<'_>> {
    /// Runs [`DroppedNamespaces::undrop`]. The audit log marks `replace` and `keep_tokens`.
    ///
    /// # Errors
    /// Those of the gate and of that method.
    pub async fn undrop(
        self,
        context: &RequestContext<'_>,
        name: &str,
        body: &UndropBody,
    ) -> Result<NamespaceReply<Policy>> {
        let target = Target {
            subject: body.new_name.as_deref(),
            ..Target::namespace(name)
        };
        let (trash, mut pass) = self.enter(context, Operation::NamespaceUndrop, target)?;
        if body.replace {
            pass.note("replace", "true");
        }
        if body.keep_tokens {
            pass.note("keep_tokens", "true");
        }
        pass.finish(trash.undrop(context, name, body).await)
    }
}

#[allow(clippy::missing_errors_doc, reason = "the type documents the errors")]
impl Guarded<'_, Namespaces<'_>> {
    /// Runs [`Namespaces::resolve`] for a request that goes on to run `operation`. A caller that may
    /// not run it there learns nothing about the namespace.
    #[inline]
    pub fn resolve(
        self,
        context: &RequestContext<'_>,
        operation: Operation,
        name: Option<&str>,
    ) -> Result<Arc<Namespace>> {
        let target = Target::namespace(name.unwrap_or(DEFAULT_NAMESPACE));
        let namespaces = self.prepare(context, operation, &target)?;
        let namespace = namespaces.resolve(name)?;
        // A position is no data of the namespace, so it can be read while the namespace is loading.
        if matches!(operation.permission(), Permission::Read | Permission::Write)
            && operation != Operation::PositionGet
        {
            return namespaces.admit(context.caller, namespace);
        }
        context.caller.set_namespace(namespace.id());
        Ok(namespace)
    }

    /// Runs [`Namespaces::role`].
    pub fn role(self, context: &RequestContext<'_>, name: &str) -> Result<RoleReply> {
        let target = Target::namespace(name);
        let (namespaces, pass) = self.enter(context, Operation::NamespaceRoleGet, target)?;
        pass.finish(namespaces.role(name))
    }

    /// Runs [`Namespaces::set_role`]. The caller must be able to write all keys of the namespace.
    pub async fn set_role(
        self,
        context: &RequestContext<'_>,
        name: &str,
        body: &RoleBody,
    ) -> Result<RoleReply> {
        let role = match body.role {
            NamespaceRole::Primary => "primary",
            NamespaceRole::Standby(_) => "standby",
            NamespaceRole::Stopped { .. } => "stopped",
        };
        let target = Target {
            subject: Some(role),
            ..Target::namespace(name)
        };
        let target = target.extents(iter::once(Extent::ALL));
        let (namespaces, pass) = self.enter(context, Operation::NamespaceRoleSet, target)?;
        pass.finish(namespaces.set_role(context, name, body).await)
    }

    /// Runs [`Namespaces::fence`]. The caller must be able to write all keys of the namespace.
    pub async fn fence(
        self,
        context: &RequestContext<'_>,
        name: &str,
        body: &FenceBody,
    ) -> Result<FenceReply> {
        let target = Target::namespace(name).extents(iter::once(Extent::ALL));
        let (namespaces, pass) = self.enter(context, Operation::NamespaceFence, target)?;
        pass.finish(namespaces.fence(context, name, body).await)
    }

    /// Runs [`Namespaces::describe`].
    pub async fn describe(
        self,
        context: &RequestContext<'_>,
        namespace: &Namespace,
    ) -> Result<NamespaceReply<Policy>> {
        let target = Target::namespace(namespace.name());
        let (namespaces, pass) = self.enter(context, Operation::NamespaceGet, target)?;
        pass.finish(Ok(namespaces.describe(context, namespace).await))
    }

    /// Runs [`Namespaces::list`]. A caller with a scope gets only its own namespace.
    pub async fn list(
        self,
        context: &RequestContext<'_>,
        limit: usize,
        cursor: Option<&str>,
    ) -> Result<NamespaceList<Policy>> {
        let (namespaces, pass) = self.enter(context, Operation::NamespaceList, Target::NONE)?;
        let Some(scope) = context.principal().scope() else {
            return pass.finish(namespaces.list(context, limit, cursor).await);
        };
        pass.finish(match namespaces.resolve(Some(scope.namespace)) {
            Ok(own) => Ok(NamespaceList {
                namespaces: vec![namespaces.describe(context, &own).await],
                cursor: None,
            }),
            Err(error) => Err(error),
        })
    }

    /// Runs [`Namespaces::remove`]. The audit log marks a drop that bypasses the trash.
    pub async fn remove(
        self,
        context: &RequestContext<'_>,
        name: &str,
        purge: bool,
    ) -> Result<DropReply> {
        let target = Target {
            subject: purge.then_some("purge"),
            ..Target::namespace(name)
        };
        let (namespaces, pass) = self.enter(context, Operation::NamespaceDrop, target)?;
        pass.finish(namespaces.remove(context, name, purge).await)
    }

    /// Runs [`Namespaces::update`]. A caller with a scope cannot change the limits of its namespace.
    pub async fn update(
        self,
        context: &RequestContext<'_>,
        name: &str,
        change: PolicyChange,
    ) -> Result<NamespaceReply<Policy>> {
        let (operation, target) = (Operation::NamespaceSet, Target::namespace(name));
        let namespaces = self.step(context, operation, target.clone())?;
        if context.principal().scope().is_some()
            && let Some(PolicyField { name: field, .. }) = change
                .fields()
                .find(|field| field.access == FieldAccess::Operator)
        {
            let detail = format!(
                "the token is limited to namespace {name:?}, so it cannot change the limit {field}; \
                 use an admin token without a namespace"
            );
            let error = ServiceError::new(Code::Forbidden, detail);
            self.gate().log(context, Some(operation), &target, &error);
            return Err(error);
        }
        let pass = self.gate().begin(context, operation, &target)?;
        pass.finish(namespaces.update(context, name, change).await)
    }
}
