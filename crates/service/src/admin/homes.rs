//! Chooses and changes the home of a strong namespace: the region whose replicas vote.

use ringwood_api::error::Code;
use ringwood_api::json::{HomeBody, HomeReply};
use ringwood_control::topology::{Command, Home, HomeRefusal, Refused, RegionRefusal};
use ringwood_node::{HomeChange, HomeObstacle, Policy};

use super::commit::{commit, wait_for_peers};
use super::namespaces::Namespaces;
use super::shards::ShardReports;
use super::snapshot::ClusterSnapshot;
use crate::context::RequestContext;
use crate::error::{Result, ServiceError};
use crate::guard::Guard;

impl Namespaces<'_> {
    /// Changes the home of a strong namespace. The shards move their votes after this has returned.
    /// If the change may lose writes, `before_loss` must succeed first.
    ///
    /// # Errors
    /// `NAMESPACE_NOT_FOUND`, `OTHER_KIND`, `REGION_NOT_FOUND`, `NAMESPACE_INVALID`, `NO_LEADER` if a
    /// shard cannot move without a loss, `UNAVAILABLE` if its best copy is unknown, `NODE_ALONE`
    /// or `CLUSTER_UNDECIDED`.
    pub async fn set_home(
        self,
        context: &RequestContext<'_>,
        name: &str,
        body: &HomeBody,
        before_loss: impl Future<Output = Result<()>>,
    ) -> Result<HomeReply> {
        let namespace = self.resolve(Some(name))?;
        let change = HomeChange {
            namespace: namespace.id(),
            home: self.find_home(namespace.policy(), &body.region).await?,
            accept_loss: body.accept_loss,
        };
        let snapshot = ClusterSnapshot::take(self.backend).await?;
        let reports = ShardReports::collect(self.backend, &snapshot).await;
        let command = change.command(&snapshot.topology, &reports.reports);
        let command = command.map_err(|obstacle| explain(obstacle, &snapshot, name))?;
        let forced_shards: Vec<_> = match &command {
            Command::SetHome { survivors, .. } => survivors.iter().map(|one| one.shard).collect(),
            _ => Vec::new(),
        };
        if !forced_shards.is_empty() {
            before_loss.await?;
        }
        let context = RequestContext {
            deadline: context.deadline.restarted(),
            ..*context
        };
        let operation = format!("Accepted loss in the failover of namespace {name}");
        let guard = body
            .accept_loss
            .then(|| Guard::report(self.backend, &context, operation));
        let outcome = commit(self.backend, &context, command).await;
        let applied =
            outcome.and_then(|outcome| outcome.map_err(|refused| snapshot.rejection(&refused)));
        if let Some(guard) = guard {
            guard.finish_if(&applied, |_| !forced_shards.is_empty());
        }
        let applied = applied?;
        wait_for_peers(self.backend, applied.epoch).await;
        Ok(HomeReply {
            name: name.to_owned(),
            home: body.region.clone(),
            forced_shards,
        })
    }

    /// Returns the home with the name `region`, if a namespace with `policy` can have it.
    ///
    /// # Errors
    /// If the policy is not strong, the node is standalone, the cluster does not support regions yet,
    /// or `region` is unknown or cannot be a home. Also those of [`ClusterSnapshot::take`].
    pub async fn find_home(self, policy: &Policy, region: &str) -> Result<Home> {
        if !policy.is_strong() {
            return Err(Refused::from(HomeRefusal::NotStrong).into());
        }
        if self.backend.member().is_none() {
            let detail = "this node is standalone and has no regions, so a namespace has no home";
            return Err(ServiceError::new(Code::NodeAlone, detail));
        }
        let topology = ClusterSnapshot::take(self.backend).await?.topology;
        let home = Home::named(region, topology.regions());
        let home = home.ok_or(Refused::from(RegionRefusal::Unknown))?;
        topology.check_home(home).map_err(Refused::from)?;
        Ok(home)
    }
}

fn explain(obstacle: HomeObstacle, snapshot: &ClusterSnapshot, name: &str) -> ServiceError {
    let (code, detail) = match obstacle {
        HomeObstacle::OutOfReach(shard) => (
            Code::NoLeader,
            format!(
                "most voters of shard {shard} of namespace {name:?} did not respond, so nothing was \
                 changed; retry when they are back. If they are lost, stop them and set \
                 `accept_loss` (`--accept-loss`), which may lose acknowledged writes"
            ),
        ),
        HomeObstacle::Unreported(node) => (
            Code::Unavailable,
            format!(
                "{0} did not respond, and may have the most advanced copy of a shard, so nothing was \
                 changed; start {0}, or run `ringwood cluster remove {0}` if it is lost",
                snapshot.name(node)
            ),
        ),
        HomeObstacle::NoCopy(shard) => (
            Code::Unavailable,
            format!(
                "no node that responded has a copy of shard {shard} of namespace {name:?}, so \
                 nothing was changed; bring back a node of the old home, or restore the namespace \
                 from a backup"
            ),
        ),
    };
    ServiceError::new(code, detail)
}
