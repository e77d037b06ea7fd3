//! Finds the conditions that need an operator, and gives the next action for each.
//!
//! `ringwood status` and the console both show this list. [`Findings`] collects the [`Facts`], and
//! [`detect`] is a pure function of them. The command calls that function itself for a server that
//! cannot report findings.

mod audit;
mod backups;
mod cluster;
mod encryption;
mod facts;
mod faults;
mod intents;
mod levels;
mod maintenance;
mod members;
mod node;
mod peers;
mod placement;
mod protections;
mod regions;
mod samples;
mod shards;
mod space;
mod tls;
mod tokens;
mod upgrade;
mod writes;

use std::time::Duration;

use ringwood_api::human;
use ringwood_api::json::{Finding, FindingsReply};
use ringwood_control::topology::is_in_trash;
use ringwood_env::{Clock, SystemClock};
use ringwood_service::admin::ClusterSnapshot;
use ringwood_service::internals::Backend;
use ringwood_service::telemetry::Page;
use ringwood_service::{RequestContext, Result};
use tokio::time::timeout;

use crate::backup::Backups;
use crate::cluster::ClusterView;
use crate::status::Status;

pub use facts::{Facts, metrics_page};
pub(crate) use peers::answer_peers;
pub use samples::{DATA_SPACES, Samples};

/// The findings matter most during an outage, so they wait no longer for an optional report.
const OPTIONAL_TIMEOUT: Duration = Duration::from_millis(750);
/// The length of the history that includes the latest load of each node.
const LOAD_SECONDS: u64 = 4;

/// The operation that lists the findings.
#[derive(Clone, Copy)]
pub struct Findings<'a> {
    pub(crate) backend: &'a Backend,
    pub(crate) backups: Backups<'a>,
}

impl Findings<'_> {
    /// Lists the findings. `page` is a [`metrics_page`] with the metrics of the caller's own layer.
    ///
    /// # Errors
    /// `UNAVAILABLE` if this node has not received the topology yet, or has left the cluster.
    pub async fn list(self, context: &RequestContext<'_>, mut page: Page) -> Result<FindingsReply> {
        let snapshot = ClusterSnapshot::take(self.backend).await?;
        let status = Status::new(self.backend);
        let ((cluster, nodes), history, backups, mut collected, space, standbys, ()) = tokio::join!(
            Box::pin(ClusterView::new(self.backend).survey(context, &snapshot)),
            timeout(
                OPTIONAL_TIMEOUT,
                status.history(context, None, Some(LOAD_SECONDS))
            ),
            timeout(OPTIONAL_TIMEOUT, self.backups.status(context)),
            Box::pin(peers::collect(self.backend, &snapshot)),
            Box::pin(space::collect(self.backend, &snapshot)),
            Box::pin(crate::standbys::findings(self.backend)),
            Box::pin(status.render_metrics(context, &mut page))
        );
        collected.extend(space);
        collected.extend(standbys);
        collected.extend(writes::quotas(&self.backend.node));
        collected.extend(writes::full_disks(&snapshot, &nodes));
        collected.extend(levels::detect(&snapshot, &nodes));
        let mut metrics = Samples::default();
        metrics.read(&page.into_text());
        let findings = detect(&Facts {
            node: &status.node(context),
            cluster: &cluster,
            members: if snapshot.is_clustered { &nodes } else { &[] },
            loads: &history.ok().and_then(Result::ok).unwrap_or_default().nodes,
            backups: backups.ok().and_then(Result::ok).as_ref(),
            metrics: &metrics,
            collected: &collected,
            unix_ms: SystemClock.wall(),
            uses_tls: self.backend.client_tls.get().is_some(),
            rebalances_after_return: snapshot.topology.rebalances_after_return(),
            was_recovered: Some(snapshot.topology.was_recovered()),
            is_hold_too_late: self.backend.node.is_hold_too_late(&snapshot.topology),
        });
        Ok(FindingsReply {
            findings,
            cluster,
            nodes,
        })
    }
}

/// Returns all findings, the severe ones first.
#[must_use]
pub fn detect(now: &Facts<'_>) -> Vec<Finding> {
    let mut all = of_node(now);
    all.extend(faults::detect(now, !node::clock(now).is_empty()));
    all.extend(regions::detect(&now.cluster.regions));
    all.extend(regions::unspread(
        now.integer("ringwood_region_unspread_shards"),
    ));
    all.extend(cluster::detect(now));
    all.extend(members::detect(now));
    all.extend(upgrade::detect(now));
    all.extend(protections::detect(now.cluster));
    all.extend(shards::detect(&now.cluster.shards));
    all.extend(faults::blocked(&now.cluster.blocked));
    all.extend(placement::detect(now));
    all.extend(now.backups.into_iter().flat_map(backups::detect));
    if now.node.encryption.is_some() {
        all.extend(encryption::plain_backup(now.backups));
    }
    peers::merge(now, &mut all);
    for finding in all.iter_mut().filter(|one| is_in_trash(&one.message)) {
        finding.action += " To delete a namespace in the trash, run `ringwood namespace purge`.";
    }
    all.retain(|finding| !maintenance::explains(now, finding));
    all.sort_by_key(|finding| !finding.severe);
    all
}

/// Returns the findings that only the node itself can make. Each node also reports them to its peers.
fn of_node(now: &Facts<'_>) -> Vec<Finding> {
    let damaged_shards = now
        .metrics
        .of("ringwood_strong_shards_damaged")
        // A restore cures a damaged namespace, and the copy in the trash fails no request.
        .filter(|(labels, _)| !is_in_trash(labels))
        .map(|(_, count)| count);
    let mut all = Vec::from_iter(node::storage(now).chain(node::clock(now)));
    all.extend(tls::detect(now));
    all.extend(tokens::detect(now));
    all.extend(audit::detect(now));
    all.extend(shards::damaged(human::round(damaged_shards.sum())));
    all.extend(intents::detect(now));
    all.extend(now.node.encryption.iter().flat_map(encryption::detect));
    all.extend(now.is_hold_too_late.then(upgrade::late_hold));
    all
}
