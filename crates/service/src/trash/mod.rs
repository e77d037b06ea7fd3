//! Takes namespaces out of the trash, and deletes them there. `ringwood-admin` lists the trash.

pub(crate) mod cleanup;
mod renewal;

use ringwood_api::error::Code;
use ringwood_api::json::{EventRow, NamespaceReply, PurgeReply, UndropBody};
use ringwood_backup::ledger::Job;
use ringwood_control::topology::{Command, TrashStep};
use ringwood_env::{Clock, SystemClock};
use ringwood_node::{Policy, StagingRequest};
use ringwood_types::NamespaceId;

use crate::admin::{ClusterSnapshot, Namespaces, change_metadata, wait_for_peers};
use crate::backend::Backend;
use crate::backup::LedgerRegister;
use crate::context::RequestContext;
use crate::error::{Result, ServiceError};
use crate::guard::Guard;

/// The operations on the namespaces in the trash.
#[derive(Clone, Copy)]
pub struct DroppedNamespaces<'a> {
    pub(crate) backend: &'a Backend,
    pub(crate) backups: &'a LedgerRegister,
}

impl DroppedNamespaces<'_> {
    /// Brings back the namespace `name` that was dropped last, or the one that `body` selects.
    ///
    /// # Errors
    /// `NAMESPACE_NOT_FOUND`, `NAMESPACE_EXISTS`, `NAMESPACE_INVALID`, `NAMESPACE_PROTECTED`,
    /// `NAMESPACES_EXHAUSTED`, `PARAMETER_INVALID`, `UPGRADE_REQUIRED`, `CHANGED_MEANWHILE`,
    /// `CLUSTER_UNDECIDED`, `CLUSTER_REFUSED` if the new name may have issued the revisions of the keys, or
    /// `UNAVAILABLE` if a shard cannot renew its generation in time.
    pub async fn undrop(
        self,
        context: &RequestContext<'_>,
        name: &str,
        body: &UndropBody,
    ) -> Result<NamespaceReply<Policy>> {
        if body.keep_tokens && !body.replace {
            let detail = "`keep_tokens` needs `replace`, because it keeps the tokens of the replaced \
                          namespace";
            let error = ServiceError::new(Code::ParameterInvalid, detail);
            return Err(error.with_parameter("keep_tokens"));
        }
        let id = self.find(name, body.id).await?[0];
        let new_name = body.new_name.as_deref().unwrap_or(name);
        let holder = self
            .backend
            .node
            .namespace(new_name)
            .ok()
            .map(|one| one.id());
        let is_taken = holder.is_some();
        if is_taken && !body.replace {
            let detail = format!(
                "namespace {new_name:?} exists, so nothing was changed; choose another name with \
                 `--as NEW`, or move the present namespace to the trash with `--replace`"
            );
            return Err(ServiceError::new(Code::NamespaceExists, detail));
        }
        // Ids rise, so only an undrop gives the name to a namespace that is older than its newest entry.
        if body.id.is_none() && new_name == name && holder.is_some_and(|holder| holder < id) {
            let detail = format!(
                "namespace {name:?} has already come back from the trash, so nothing was changed; to \
                 replace it with the newest entry anyway, add `--id {id}`"
            );
            return Err(ServiceError::new(Code::NamespaceExists, detail));
        }
        Box::pin(renewal::renew(
            self.backend,
            context,
            id,
            new_name,
            body.replace,
        ))
        .await?;
        let operation = format!("Replacement of namespace {new_name} from the trash");
        let guard = is_taken.then(|| Guard::report(self.backend, context, operation));
        let undrop = self.backups.update_and_stage(|ledger| {
            ledger.note_undrop(id.get());
            let request = StagingRequest::Undrop {
                id,
                name: new_name.to_owned(),
                replaces: body.replace,
                keeps_tokens: body.keep_tokens,
            };
            let is_backing_up = ledger.running().and_then(Job::unfinished_backup).is_some();
            Ok((is_backing_up, Some(request)))
        });
        let result = Box::pin(undrop).await;
        if let Some(guard) = guard {
            guard.finish_if(&result, |_| true);
        }
        self.report_undrop(new_name, result?);
        if let Some(view) = self.backend.node.view() {
            wait_for_peers(self.backend, view.epoch()).await;
        }
        let namespaces = Namespaces::new(self.backend);
        let namespace = namespaces.find_committed(new_name)?;
        Ok(namespaces.describe(context, &namespace).await)
    }

    /// Deletes all dropped namespaces called `name`, or only the one with `id`.
    ///
    /// # Errors
    /// `NAMESPACE_NOT_FOUND`, `CHANGED_MEANWHILE` or `CLUSTER_UNDECIDED`.
    pub async fn purge(
        self,
        context: &RequestContext<'_>,
        name: &str,
        id: Option<u32>,
    ) -> Result<PurgeReply> {
        let ids = self.find(name, id).await?;
        let purged = ids.iter().rev().map(|one| one.get()).collect();
        let operation = format!("Purge of the dropped namespace {name}");
        let guard = Guard::report(self.backend, context, operation);
        let step = TrashStep::Purge { ids, cause: None };
        guard.finish(change_trash(self.backend, context, step).await)?;
        Ok(PurgeReply {
            name: name.to_owned(),
            purged,
        })
    }

    fn report_undrop(self, name: &str, is_backing_up: bool) {
        let remark = if is_backing_up {
            ", and the running backup omits it"
        } else {
            ""
        };
        let event = EventRow {
            kind: "namespace".to_owned(),
            message: format!("Namespace {name} is back from the trash{remark}"),
            warning: is_backing_up,
            ..EventRow::default()
        };
        self.backend
            .diagnostics()
            .events
            .record(SystemClock.wall(), vec![event]);
    }

    /// Returns the matching entries, newest first. Fails if there is none.
    async fn find(self, name: &str, id: Option<u32>) -> Result<Vec<NamespaceId>> {
        let mut trash = ClusterSnapshot::take(self.backend).await?.topology.trash();
        trash
            .entries
            .retain(|one| one.name == name && id.is_none_or(|id| id == one.id.get()));
        if !trash.entries.is_empty() {
            return Ok(trash.entries.iter().rev().map(|one| one.id).collect());
        }
        let with_id = id
            .map(|id| format!(" with the id {id}"))
            .unwrap_or_default();
        let advice = match trash.period_ms {
            0 => "it is off, because the setting trash_period is 0",
            _ => "`ringwood namespace list --dropped` shows its entries",
        };
        let detail = format!("the trash has no namespace {name:?}{with_id}; {advice}");
        Err(ServiceError::new(Code::NamespaceNotFound, detail))
    }
}

/// Applies `step` in the cluster, or on a standalone node.
///
/// # Errors
/// The refusal of the step, `CLUSTER_UNDECIDED`, or the errors of a write.
pub async fn change_trash(
    backend: &Backend,
    context: &RequestContext<'_>,
    step: TrashStep,
) -> Result<()> {
    let committed = change_metadata(backend, context, |_| Ok(Command::Trash { step })).await?;
    committed.wait_for_peers(backend).await;
    Ok(())
}
