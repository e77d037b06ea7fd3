//! Reads and changes the role of a namespace, and gives each caller the handle that its term permits.
//!
//! The rules are in `ringwood_node`. This module converts between them and the API, commits the changes, and
//! sends the requests of a fence. See `docs/internals/standbys.md`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use ringwood_api::error::{Code, Outcome};
use ringwood_api::json::{FenceBody, FenceReply, NamespaceRole, RoleBody, RoleReply, TermId};
use ringwood_control::topology::Feature;
use ringwood_node::{
    Namespace, NodeError, ReplicaFence, RoleRefusal, StoredRole, TermReport, TermRequest,
};
use ringwood_strong::model::Error;
use ringwood_types::NodeId;
use tokio::time::{Instant, sleep};

use super::{Namespaces, POLL_INTERVAL};
use crate::context::{Caller, RequestContext, parse_term};
use crate::error::{Result, ServiceError};
use crate::task::spawn_blocking;

/// The size of the largest description of a source or a successor, in bytes. Every node stores it.
const DESCRIPTION_LEN_MAX: usize = 2048;
/// How long a request waits for this node to apply the term that it names.
const TERM_WAIT_MAX: Duration = Duration::from_secs(2);
/// How long the fence of an eventual namespace waits for unconfirmed nodes. A caller can try twice before a
/// stopped namespace resumes.
const FENCE_WAIT_MAX: Duration = Duration::from_secs(3);
/// The wait for one node in one round of that fence.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause after a round that shows a write still on its way.
const ROUND_INTERVAL: Duration = Duration::from_millis(20);
/// After this time, a write that quorums still lack is not on its way, so the fence requests repairs.
const REPAIR_DELAY: Duration = Duration::from_millis(200);
/// The shards that a fence addresses at once.
const CONCURRENT_SHARDS: usize = 256;

impl Namespaces<'_> {
    /// Returns the handle through which `caller` reads and writes the data of `namespace`.
    ///
    /// # Errors
    /// `NAMESPACE_LOADING` for an ordinary client. A feeder gets `TERM_ENDED`, or `UNAVAILABLE` from a
    /// member that has not applied its term yet.
    #[inline]
    pub fn admit(self, caller: &Caller, namespace: Arc<Namespace>) -> Result<Arc<Namespace>> {
        caller.set_namespace(namespace.id());
        let Some(term) = &caller.term else {
            namespace.check_readable()?;
            return Ok(namespace);
        };
        Ok(self.in_term(&namespace, term)?)
    }

    /// Like [`admit`](Self::admit), for the namespace `name`.
    ///
    /// # Errors
    /// Those of [`resolve`](Self::resolve) and of [`admit`](Self::admit).
    pub fn resolve_for(
        self,
        context: &RequestContext<'_>,
        name: Option<&str>,
    ) -> Result<Arc<Namespace>> {
        self.admit(context.caller, self.resolve(name)?)
    }

    /// Returns the handle of the feeder that names `term`.
    #[cold]
    pub(crate) fn in_term(
        self,
        namespace: &Namespace,
        term: &TermId,
    ) -> Result<Arc<Namespace>, NodeError> {
        // A standalone node never lags. If it lacks the term, it has started from an older copy of its directory.
        let is_lost = term.term > namespace.policy().term && self.backend.member().is_none();
        if is_lost || term.uid != self.uid(namespace) {
            return Err(RoleRefusal::TermEnded.of(namespace.name()));
        }
        namespace.for_feeder(term.term).map(Arc::new)
    }

    /// Returns the role and the term that this node has applied.
    ///
    /// # Errors
    /// `NAMESPACE_NOT_FOUND` or `UPGRADE_REQUIRED`.
    pub fn role(self, name: &str) -> Result<RoleReply> {
        self.backend.node.require(Feature::Standbys)?;
        let namespace = self.resolve(Some(name))?;
        Ok(RoleReply {
            current: TermId {
                uid: self.uid(&namespace),
                term: namespace.policy().term,
            },
            role: describe_role(&namespace.policy().role),
        })
    }

    /// Starts a new term with the role in `body`, if the present term is the expected one.
    ///
    /// # Errors
    /// `TERM_ENDED`, `PARAMETER_INVALID`, `NAMESPACE_NOT_FOUND`, `UPGRADE_REQUIRED` or `CLUSTER_UNDECIDED`.
    pub async fn set_role(
        self,
        context: &RequestContext<'_>,
        name: &str,
        body: &RoleBody,
    ) -> Result<RoleReply> {
        let role = stored_role(&body.role)?;
        let namespace = self.await_term(context, name, &body.expected).await?;
        self.change_role(context, &namespace, &role).await?;
        Ok(RoleReply {
            current: TermId {
                uid: body.expected.uid.clone(),
                term: body.expected.term + 1,
            },
            role: body.role.clone(),
        })
    }

    /// Gives `namespace` a role, if the term of this handle is still the present one.
    pub(crate) async fn change_role(
        self,
        context: &RequestContext<'_>,
        namespace: &Arc<Namespace>,
        role: &StoredRole,
    ) -> Result<()> {
        loop {
            let (namespace, role) = (Arc::clone(namespace), role.clone());
            let changed = self.change(context, move |commands| {
                commands.change_role(&namespace, role)
            });
            match changed.await {
                // The next attempt finds out whether that change was one of the role.
                Err(error)
                    if error.code() == Code::ChangedMeanwhile
                        && Instant::now() < context.deadline.expires_at() =>
                {
                    sleep(POLL_INTERVAL).await;
                }
                result => return result.map(drop),
            }
        }
    }

    /// Waits until no write of a term before the expected one can still be applied.
    ///
    /// # Errors
    /// `TERM_ENDED`, `NAMESPACE_NOT_FOUND` or `UPGRADE_REQUIRED`. In a strong namespace, also the errors of a
    /// write.
    pub async fn fence(
        self,
        context: &RequestContext<'_>,
        name: &str,
        body: &FenceBody,
    ) -> Result<FenceReply> {
        let namespace = self.await_term(context, name, &body.expected).await?;
        let mut unconfirmed = Vec::new();
        // The first term has no earlier one. Its eventual fence still runs, because a switch uses it to find the
        // nodes that would not confirm, before it stops any writer.
        if !namespace.policy().is_strong() {
            unconfirmed = self.fence_replicas(context, &namespace).await?;
        } else if namespace.policy().term > 0 {
            self.fence_shards(context, &namespace).await?;
        }
        // A stopped namespace may have resumed meanwhile.
        self.await_term(context, name, &body.expected).await?;
        Ok(FenceReply { unconfirmed })
    }

    /// Returns the namespace `name` in the term `expected`. Another node may have started that term a moment ago.
    pub(crate) async fn await_term(
        self,
        context: &RequestContext<'_>,
        name: &str,
        expected: &TermId,
    ) -> Result<Arc<Namespace>> {
        self.backend.node.require(Feature::Standbys)?;
        let until = (Instant::now() + TERM_WAIT_MAX).min(context.deadline.expires_at());
        loop {
            match self.in_term(&*self.resolve(Some(name))?, expected) {
                Err(error) if error.retryable() && Instant::now() < until => {
                    sleep(POLL_INTERVAL).await;
                }
                found => return Ok(found?),
            }
        }
    }

    async fn fence_shards(self, context: &RequestContext<'_>, namespace: &Namespace) -> Result<()> {
        let (backend, deadline) = (self.backend, &context.deadline);
        loop {
            let requests = stream::iter(backend.node.fence_requests(namespace));
            let fenced =
                requests
                    .map(Ok)
                    .try_for_each_concurrent(CONCURRENT_SHARDS, |request| async move {
                        let strong = &backend.replication.strong;
                        let response = strong.execute(namespace, request, None, deadline).await;
                        response.map(drop)
                    });
            match fenced.await {
                Err(NodeError::Strong(Error::Moved | Error::OutcomeUnknown))
                    if Instant::now() + ROUND_INTERVAL < deadline.expires_at() =>
                {
                    sleep(ROUND_INTERVAL).await;
                }
                // A fence changes no data, and may be repeated.
                result => {
                    return result.map_err(|error| {
                        ServiceError::from(error).with_outcome(Outcome::NotApplied)
                    });
                }
            }
        }
    }

    /// Returns the names of the nodes that are unconfirmed at the end of the wait.
    async fn fence_replicas(
        self,
        context: &RequestContext<'_>,
        namespace: &Namespace,
    ) -> Result<Vec<String>> {
        let (node, request) = (&self.backend.node, TermRequest::new(namespace));
        let Some(member) = self.backend.member() else {
            let node = node.clone();
            let confirm = move || node.confirm_term(&request);
            let deadline = context.deadline.restarted();
            let report = self.backend.run_blocking(&deadline, confirm).await?;
            return match report.is_closed {
                true => Ok(Vec::new()),
                false => Err(NodeError::NoView.into()),
            };
        };
        let remaining = (context.deadline.expires_at()).saturating_duration_since(Instant::now());
        let until = Instant::now() + FENCE_WAIT_MAX.min(remaining / 2);
        let (mut fence, mut rounds) = (ReplicaFence::default(), 0);
        let mut repair_at = Instant::now() + REPAIR_DELAY;
        loop {
            let view = node.view().ok_or(NodeError::NoView)?;
            let asked = Vec::from_iter(ReplicaFence::nodes(&view));
            let reports = join_all(asked.iter().map(|&to| self.ask_term(to, &request))).await;
            let reports = asked.into_iter().zip(reports);
            let reports = reports.filter_map(|(node, report)| Some((node, report?)));
            fence.on_round(&view, &BTreeMap::from_iter(reports));
            rounds += 1;
            // The first round only closes the nodes, so no fence is complete before the second.
            if rounds == 1 {
                continue;
            }
            if fence.is_complete(&view) || Instant::now() >= until {
                let nodes = fence.unconfirmed(&view).into_iter();
                let nodes = nodes.filter_map(|id| view.node(id));
                return Ok(nodes.map(|node| node.name.clone()).collect());
            }
            if Instant::now() >= repair_at {
                repair_at = Instant::now() + REPORT_TIMEOUT;
                let repairs = fence.repairs(&view).into_iter();
                // A request that fails is repeated a second later.
                join_all(repairs.map(|(to, gap)| member.deliver_hints(to, gap, repair_at))).await;
            }
            sleep(ROUND_INTERVAL).await;
        }
    }

    async fn ask_term(self, to: NodeId, request: &TermRequest) -> Option<TermReport> {
        let node = self.backend.node.clone();
        if to != node.identity().node {
            let member = self.backend.member()?;
            return member.ask(to, request, REPORT_TIMEOUT).await;
        }
        let request = request.clone();
        let report = spawn_blocking(move || node.confirm_term(&request));
        let report = tokio::time::timeout(REPORT_TIMEOUT, report).await;
        report.ok()?.ok()?.ok()
    }
}

/// Converts a stored role for a client.
pub(crate) fn describe_role(role: &StoredRole) -> NamespaceRole {
    match role {
        StoredRole::Primary => NamespaceRole::Primary,
        StoredRole::Standby { source, is_loading } => {
            let mut following: ringwood_api::json::Following =
                serde_json::from_str(source).unwrap_or_default();
            following.is_loading = *is_loading;
            NamespaceRole::Standby(following)
        }
        StoredRole::Stopped { successor } => NamespaceRole::Stopped {
            successor: parse_term(successor.as_bytes()).unwrap_or_default(),
        },
    }
}

/// Validates the role in a request, and converts it for the policy.
pub(super) fn stored_role(role: &NamespaceRole) -> Result<StoredRole> {
    let invalid = |detail: &'static str| {
        ServiceError::new(Code::ParameterInvalid, detail).with_parameter("role")
    };
    let bounded = |text: String| match text.len() <= DESCRIPTION_LEN_MAX {
        true => Ok(text),
        false => Err(invalid(
            "the role is larger than 2 KiB; name fewer addresses",
        )),
    };
    Ok(match role {
        NamespaceRole::Primary => StoredRole::Primary,
        // Every client of the namespace can see the addresses.
        NamespaceRole::Standby(following) if following.urls.iter().any(|url| url.contains('@')) => {
            return Err(invalid(
                "the address of a source must not contain credentials",
            ));
        }
        NamespaceRole::Standby(following) => StoredRole::Standby {
            source: bounded(serde_json::to_string(following).expect("a source is JSON"))?,
            is_loading: following.is_loading,
        },
        NamespaceRole::Stopped { successor } => StoredRole::Stopped {
            successor: bounded(successor.to_string())?,
        },
    })
}
