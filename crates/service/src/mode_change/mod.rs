//! The server's part in a change of mode: it creates the copy, and later swaps it with its source.
//!
//! The command line fills the copy and stops the source. The copy is a visible standby named `NAME.to-MODE`, so an
//! operator can see and drop the remains of an interrupted change.

use std::sync::Arc;

use ringwood_api::error::Code;
use ringwood_api::json::{
    Feeder, Following, ModeBody, ModeReply, NamespaceReply, NamespaceRole, SwapBody,
};
use ringwood_backup::ledger::{Ledger, Work};
use ringwood_control::topology::{Feature, Generation, Refused, Trash};
use ringwood_node::{Namespace, NodeError, Policy, PolicyChange, StagingRequest, Swap};

use crate::admin::{ClusterSnapshot, Namespaces, SCRIPTS_NAMESPACE, describe_role, wait_for_peers};
use crate::backup::LedgerRegister;
use crate::context::RequestContext;
use crate::error::{Result, ServiceError};
use crate::guard::Guard;

/// The length of the longest name.
const NAME_LEN_MAX: usize = 63;

/// A change of mode that has passed the checks of its policy.
pub struct ModePlan {
    /// The namespace whose mode changes.
    pub source: Arc<Namespace>,
    /// The copy, if an earlier request has created it.
    pub copy: Option<Arc<Namespace>>,
    /// The response to the request.
    pub reply: ModeReply,
    copy_policy: Policy,
}

impl Namespaces<'_> {
    /// Checks that the namespace `name` can get the mode of `body`. Changes nothing.
    ///
    /// # Errors
    /// `NAMESPACE_NOT_FOUND`, `NAMESPACE_INVALID`, `NAMESPACE_PROTECTED`, `NAMESPACE_IS_STANDBY`,
    /// `UPGRADE_REQUIRED`, `NAMESPACES_EXHAUSTED` if the trash is full, or `NAMESPACE_EXISTS` if another
    /// namespace has the name of the copy.
    pub async fn plan_mode_change(
        self,
        context: &RequestContext<'_>,
        backups: &LedgerRegister,
        name: &str,
        body: &ModeBody,
    ) -> Result<ModePlan> {
        self.backend.node.require(Feature::ModeChanges)?;
        let source = self.resolve(Some(name))?;
        let described = self.describe(context, &source).await;
        check_source(&described, &body.mode)?;
        let following = Following {
            feeder: Feeder::ModeChange,
            urls: Vec::new(),
            namespace: Some(name.to_owned()),
            uid: described.uid.clone(),
            is_loading: true,
        };
        let following = serde_json::to_string(&following).expect("a source is JSON");
        let copy_policy = source.policy().for_copy(body.auto_split, following)?;
        let copy_name = copy_name(&source);
        let copy = self.backend.node.namespace(&copy_name).ok();
        if let Some(copy) = &copy {
            check_copy(copy, &self.uid(&source), &copy_policy)?;
        }
        let trash = ClusterSnapshot::take(self.backend).await?.topology.trash();
        if trash.entries.len() >= Trash::ENTRIES_MAX {
            return Err(Refused::TrashFull.into());
        }
        let dropped = source.policy().dropped_by_other_mode();
        let reply = ModeReply {
            copy: copy_name,
            dropped: dropped.into_iter().map(str::to_owned).collect(),
            has_trash: trash.period_ms > 0,
            is_blocked: blocks_swap(&backups.read().await?.ledger),
        };
        Ok(ModePlan {
            source,
            copy,
            reply,
            copy_policy,
        })
    }

    /// Creates the copy of `plan` if it is missing, and makes the source keep its changes.
    ///
    /// # Errors
    /// Those of [`Self::add`] and of [`Self::update`].
    pub async fn begin_mode_change(
        self,
        context: &RequestContext<'_>,
        plan: &ModePlan,
    ) -> Result<()> {
        let (name, policy) = (plan.source.name(), plan.source.policy());
        let floors = ClusterSnapshot::take(self.backend).await?.topology.floors();
        if policy.keep_versions_seconds.is_some() || floors.get(name).is_some() {
            self.record_etcd_revisions(None).await?;
        }
        if plan.copy.is_none() {
            // INVARIANT floors-2: the copy starts above the floor of the name that it will take.
            let generation = match policy.is_strong() {
                true => Generation::FIRST,
                false => floors.first_unused(name)?,
            };
            let (copy, copy_policy) = (plan.reply.copy.clone(), plan.copy_policy.clone());
            self.add(context, copy, copy_policy, generation, None)
                .await?;
        }
        // ORDER: the copy records whether the source had a window of its own.
        if policy.keep_changes_seconds.is_none() {
            let change = PolicyChange {
                keep_changes_seconds: Some(Some(Policy::MODE_CHANGE_WINDOW)),
                ..PolicyChange::default()
            };
            self.update(context, name, change).await?;
        }
        Ok(())
    }

    /// Gives the copy the name, the tokens and the policy of its stopped source, which goes to the trash.
    ///
    /// # Errors
    /// `TERM_ENDED`, `NAMESPACE_NOT_FOUND`, `NAMESPACE_PROTECTED`, `BACKUP_JOB_RUNNING`, `CLUSTER_REFUSED` if
    /// the roles are not those of a change of mode, or `CLUSTER_UNDECIDED`.
    pub async fn swap(
        self,
        context: &RequestContext<'_>,
        backups: &LedgerRegister,
        name: &str,
        body: &SwapBody,
    ) -> Result<NamespaceReply<Policy>> {
        let swap = self.check_swap(context, name, body).await?;
        let operation = format!("Change of the mode of namespace {name}");
        let guard = Guard::report(self.backend, context, operation);
        let commit = backups.update_and_stage(|ledger| {
            if blocks_swap(ledger) {
                let detail = "a backup or a restore is running, so the mode was not changed; retry when it has ended";
                return Err(ServiceError::new(Code::BackupJobRunning, detail));
            }
            Ok(((), Some(StagingRequest::Swap(swap))))
        });
        guard.finish(Box::pin(commit).await)?;
        if let Some(view) = self.backend.node.view() {
            wait_for_peers(self.backend, view.epoch()).await;
        }
        let namespace = self.find_committed(name)?;
        Ok(self.describe(context, &namespace).await)
    }

    /// Checks the roles. The commit checks the terms again, and each term has only one role.
    async fn check_swap(
        self,
        context: &RequestContext<'_>,
        name: &str,
        body: &SwapBody,
    ) -> Result<Swap> {
        let source = self.await_term(context, name, &body.source).await?;
        let copy_name = copy_name(&source);
        let copy = self.await_term(context, &copy_name, &body.copy).await?;
        let successor = body.copy.clone();
        let is_stopped = role_of(&source) == NamespaceRole::Stopped { successor };
        let is_complete = copy_of(&copy, &body.source.uid).is_some_and(|one| !one.is_loading);
        if !is_stopped || !is_complete {
            let detail = "a swap needs a complete copy, and a source that is stopped for it; nothing was changed";
            return Err(ServiceError::new(Code::ClusterRefused, detail));
        }
        Ok(Swap {
            source: (source.id(), body.source.term),
            copy: (copy.id(), body.copy.term),
        })
    }
}

fn check_source(source: &NamespaceReply<Policy>, mode: &str) -> Result<()> {
    let name = &source.name;
    source
        .policy
        .check_unprotected(name, "given another mode")?;
    if matches!(source.role, NamespaceRole::Standby(_)) {
        let detail = format!(
            "namespace {name:?} is a standby, so its mode cannot change; run `ringwood namespace promote {name}` first"
        );
        return Err(ServiceError::new(Code::NamespaceIsStandby, detail));
    }
    let why = if name == SCRIPTS_NAMESPACE {
        "the Redis listener needs the present mode of this namespace"
    } else if mode != other_mode(&source.policy) {
        "must be `eventual` or `strong`, and differ from the present mode"
    } else {
        return Ok(());
    };
    Err(NodeError::UnsupportedPolicy { field: "mode", why }.into())
}

/// Checks that an existing namespace is the copy that this request would create.
fn check_copy(copy: &Namespace, source_uid: &str, wanted: &Policy) -> Result<()> {
    let is_copy = copy_of(copy, source_uid).is_some();
    let layout = |policy: &Policy| (policy.mode, policy.auto_split, policy.routing);
    if is_copy && layout(copy.policy()) == layout(wanted) {
        return Ok(());
    }
    let detail = format!(
        "the change needs the name {:?} for its copy, but that namespace {}; drop it first",
        copy.name(),
        if is_copy {
            "is a copy with other shards"
        } else {
            "is not a copy of this one"
        }
    );
    Err(ServiceError::new(Code::NamespaceExists, detail))
}

/// Returns the source of `copy`, if a change of mode fills it from the namespace with this uid.
fn copy_of(copy: &Namespace, uid: &str) -> Option<Following> {
    let NamespaceRole::Standby(following) = role_of(copy) else {
        return None;
    };
    (following.feeder == Feeder::ModeChange && following.uid.as_deref() == Some(uid))
        .then_some(following)
}

fn role_of(namespace: &Namespace) -> NamespaceRole {
    describe_role(&namespace.policy().role)
}

fn copy_name(source: &Namespace) -> String {
    let suffix = format!(".to-{}", other_mode(source.policy()));
    let len = NAME_LEN_MAX - suffix.len();
    format!("{:.len$}{suffix}", source.name())
}

const fn other_mode(policy: &Policy) -> &'static str {
    if policy.is_strong() {
        "eventual"
    } else {
        "strong"
    }
}

/// A running backup may have read the copy while it was incomplete, and would store that under the source's name.
/// A running restore has checked the namespace that it writes or replaces.
fn blocks_swap(ledger: &Ledger) -> bool {
    let job = ledger.running();
    job.is_some_and(|job| {
        job.unfinished_backup().is_some() || matches!(job.work, Work::Restore { .. })
    })
}
