//! Reports the protections that the cluster [demands](ringwood_control::protections), and waives them.

use std::time::Duration;

use ringwood_api::error::{Code, Outcome};
use ringwood_api::json::{ProtectionGap, ProtectionsReply, WaiveBody};
use ringwood_control::protections::{Demands, Protection, Protections};
use ringwood_control::topology::{Refused, Topology};
use ringwood_service::admin::{ClusterSnapshot, commit, wait_for_peers};
use ringwood_service::internals::{Backend, spawn_blocking};
use ringwood_service::{RequestContext, Result, ServiceError};
use tokio::time::{Instant, sleep};

/// The pause after another command has changed the register first.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The operation that waives protections.
#[derive(Clone, Copy)]
pub struct Waivers<'a> {
    pub(crate) backend: &'a Backend,
}

impl Waivers<'_> {
    /// Lets nodes run without some protections, or cancels such waivers, also on a standalone node. Returns
    /// the protections afterwards.
    ///
    /// # Errors
    /// `SETTINGS_INVALID` if the body names no protection or an unknown one, or `CLUSTER_UNDECIDED`.
    pub async fn waive(
        self,
        context: &RequestContext<'_>,
        body: &WaiveBody,
    ) -> Result<ProtectionsReply> {
        let (protections, is_waived) = (parse(&body.protections)?, !body.cancel);
        let reply = match self.backend.member() {
            Some(_) => waive_in_cluster(self.backend, context, protections, is_waived).await?,
            None => waive_locally(self.backend, protections, is_waived).await?,
        };
        if is_waived {
            tracing::warn!(protections = ?body.protections, "nodes may now run without these protections");
        }
        Ok(reply)
    }
}

/// Describes the demands and waivers of `topology`, and the members that keep a protection from being demanded.
pub(crate) fn describe(topology: &Topology) -> ProtectionsReply {
    report(topology, &Demands::of(topology))
}

/// Refuses an anonymous client's new token if other members check tokens, because they would accept it.
pub(crate) async fn check_anonymous_token(backend: &Backend) -> Result<()> {
    if backend.member().is_none() {
        return Ok(());
    }
    let topology = ClusterSnapshot::take(backend).await?.topology;
    if Demands::of(&topology)
        .offered()
        .contains(Protection::Tokens)
    {
        let detail = "this node has no --token-file, so it cannot issue a token that other members would \
                      accept; send the request with an administrator's token to a member that has one";
        return Err(ServiceError::new(Code::Forbidden, detail));
    }
    Ok(())
}

fn parse(names: &[String]) -> Result<Protections> {
    let invalid = |detail: String| {
        ServiceError::new(Code::SettingsInvalid, detail).with_parameter("protections")
    };
    if names.is_empty() {
        return Err(invalid("name at least one protection".to_owned()));
    }
    let parsed = names.iter().map(|name| name.parse::<Protection>());
    (parsed.collect::<Result<_, _>>()).map_err(|unknown| invalid(unknown.to_string()))
}

/// Commits the change even if this node's topology already has it, because that topology may be stale.
async fn waive_in_cluster(
    backend: &Backend,
    context: &RequestContext<'_>,
    protections: Protections,
    is_waived: bool,
) -> Result<ProtectionsReply> {
    loop {
        let topology = ClusterSnapshot::take(backend).await?.topology;
        let changed = Demands::of(&topology).with_waiver(protections, is_waived);
        let changed = changed.settled(&topology);
        let has_time = || Instant::now() + RETRY_PAUSE < context.deadline.expires_at();
        match commit(backend, context, changed.command(&topology)).await? {
            Ok(applied) => {
                wait_for_peers(backend, applied.epoch).await;
                return Ok(report(&topology, &changed));
            }
            Err(Refused::RegisterChanged) if has_time() => sleep(RETRY_PAUSE).await,
            Err(refused) => return Err(refused.into()),
        }
    }
}

async fn waive_locally(
    backend: &Backend,
    protections: Protections,
    is_waived: bool,
) -> Result<ProtectionsReply> {
    let node = backend.node.clone();
    let stored = spawn_blocking(move || node.waive_locally(protections, is_waived)).await;
    stored.map_err(|_| {
        let detail = "the waiver could not be stored; see the server log";
        ServiceError::new(Code::Internal, detail).with_outcome(Outcome::Unknown)
    })??;
    Ok(describe(&ClusterSnapshot::take(backend).await?.topology))
}

fn report(topology: &Topology, demands: &Demands) -> ProtectionsReply {
    let gap = |protection: Protection| {
        let mut gap = ProtectionGap {
            protection: protection.name().to_owned(),
            ..ProtectionGap::default()
        };
        let is_demanded = demands.demanded().contains(protection);
        for (member, offer) in demands.members(topology) {
            match offer {
                Some(offer) if offer.contains(protection) => {}
                Some(_) => gap.lacking.push(member.name.clone()),
                // A member repeats its offer just after each restart, which the demand already guards.
                None if is_demanded && demands.latest_offer(member.id).is_some() => {}
                None => gap.unreported.push(member.name.clone()),
            }
        }
        gap.lacking.sort();
        gap.unreported.sort();
        (!gap.lacking.is_empty() || !gap.unreported.is_empty()).then_some(gap)
    };
    ProtectionsReply {
        demanded: demands.demanded().names(),
        waived: demands.waived().names(),
        gaps: demands.offered().iter().filter_map(gap).collect(),
    }
}
