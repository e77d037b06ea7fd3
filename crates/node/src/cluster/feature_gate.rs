//! Raises the recorded version of the peer protocol once every member supports a later one. The
//! recorded version decides which features are available.
//!
//! While the recorded version is below its own, the leader asks the members for theirs. A member of
//! the previous release holds the version back. So does a member that is down or permanently failed,
//! because it could return with that release.
//!
//! A version below the floor is raised without asking, by the steps of `node::upgrade`.
//!
//! # Invariants
//! - `gate-1`: the leader appends a raise above the floor only if every member has just reported the
//!   version for its registered boot, and every earlier entry is applied. The command is never queued or
//!   forwarded, so no join or restart can come between this check and the entry.
//! - `gate-2`: no earlier release serves after the raise. A member that is downgraded after its
//!   report must apply its new boot before it serves. That entry follows the raise, which the member
//!   cannot decode. Peers also refuse its connections, and a data directory that has applied the
//!   raise has a node format that earlier releases refuse.
//! - `gate-3`: no raise follows an upgrade hold in the log until the hold is lifted. A member that is
//!   configured to hold upgrades allows no raise until it has applied a hold or the end of one.

use std::collections::BTreeMap;
use std::time::Duration;

use ringwood_control::topology::{
    Command, FLOOR_PROTOCOL, Node, NodeState, Release, Topology, UpgradeState,
};
use ringwood_protocol::Time;
use ringwood_types::NodeId;

use super::context::Context;
use super::interface::Effect;
use super::message::VersionReport;
use super::outbox::PendingRpc;
use crate::identity::NodeFormat;
use crate::node::upgrade::next_cluster_step;

/// The time between two rounds of requests.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a report counts towards a raise, from the time of its request.
const REPORT_TTL: Duration = Duration::from_secs(3);

/// The latest report of each member.
#[derive(Debug, Default)]
pub(super) struct FeatureGate {
    /// Each report with the time of its request.
    reports: BTreeMap<NodeId, (Time, VersionReport)>,
    next_poll: Time,
}

impl FeatureGate {
    /// INVARIANT upgrade-2: appends the next step towards the floor, whichever members are down. This node must
    /// be the leader.
    pub(super) fn raise_to_floor(cx: &mut Context, now: Time) {
        let status = cx.metadata.status();
        // An uncommitted entry may be the previous step.
        if status.commit == status.last
            && let Some(command) = cx.metadata.topology().and_then(next_cluster_step)
        {
            cx.append_once(now, command);
        }
    }

    /// Raises the version if all members allow it, or else polls them. This node must be the
    /// leader, and `own` is its report.
    pub(super) fn tick(&mut self, cx: &mut Context, now: Time, own: VersionReport) {
        // INVARIANT gate-3: `may_rise` sees only an applied upgrade hold. A hold that is still
        // uncommitted in the log stops the raise through `is_log_settled` below.
        let may_rise = |one: &&Topology| one.protocol() < own.newest && !one.is_upgrade_held();
        let Some(topology) = cx.metadata.topology().filter(may_rise) else {
            return self.reports.clear();
        };
        self.reports.insert(cx.me, (now, own));
        let report = |member: &Node| {
            let known = self.reports.get(&member.id);
            known.filter(|(_, report)| report.allows_raise(member, topology.protocol()))
        };
        let agreed = members(topology).try_fold(own.newest, |lowest, member| {
            let (asked_at, report) = report(member)?;
            (now.since(*asked_at) < REPORT_TTL).then(|| lowest.min(report.newest))
        });
        if let Some(version) = agreed.filter(|_| is_log_settled(cx, topology)) {
            tracing::info!(
                version,
                "every member supports a later peer protocol; recording it. Earlier releases can \
                 then neither join nor restart in this cluster"
            );
            self.reports.clear();
            return cx.append_once(now, Command::RaiseProtocol { version });
        }
        if now < self.next_poll {
            return;
        }
        // Refresh the other reports only when no member holds the version back.
        let is_held_back = members(topology).any(|member| report(member).is_none());
        let targets = members(topology)
            .filter(|member| member.id != cx.me && (!is_held_back || report(member).is_none()));
        let targets: Vec<NodeId> = targets.map(|member| member.id).collect();
        self.next_poll = now.after(POLL_INTERVAL);
        for to in targets {
            let number = (cx.outbox).start_rpc(PendingRpc::Version {
                peer: to,
                sent_at: now,
            });
            cx.outbox.push(Effect::RequestVersion { to, number });
        }
    }

    /// Handles the end of a request. A member that sends no report loses its earlier one.
    pub(super) fn on_report(
        &mut self,
        cx: &mut Context,
        number: u64,
        report: Option<VersionReport>,
    ) {
        let Some(PendingRpc::Version { peer, sent_at }) = cx.outbox.finish_rpc(number) else {
            return;
        };
        match report {
            Some(report) => self.reports.insert(peer, (sent_at, report)),
            None => self.reports.remove(&peer),
        };
    }

    /// INVARIANT gate-3: returns the version that this node reports to the leader. It is the
    /// floor, which allows no raise, while the topology lacks the hold that this node is
    /// configured with.
    pub(super) fn offered_version(cx: &Context) -> u16 {
        match lacks_configured_hold(cx) {
            true => FLOOR_PROTOCOL,
            false => Release::NEWEST.protocol,
        }
    }

    /// Proposes the hold that this node's configuration asks for, if it is missing.
    pub(super) fn propose_configured_hold(cx: &mut Context, now: Time) {
        if let Some(topology) = cx.metadata.topology()
            && lacks_configured_hold(cx)
        {
            let protocol = topology.protocol();
            let command = topology.upgrade_command(UpgradeState::Held { protocol });
            cx.outbox.propose(now, command);
        }
    }

    /// INVARIANT gate-2, upgrade-3: raises the node format to that of the recorded version. An earlier
    /// release then reports a newer directory, instead of damaged cluster metadata.
    pub(super) fn on_topology(cx: &Context) {
        let Some(topology) = cx.metadata.topology().filter(|one| !one.is_below_floor()) else {
            return;
        };
        let node = &cx.node.shared;
        match node.raise_format(NodeFormat::of_protocol(topology.protocol())) {
            // INVARIANT journal-4: the releases that would ignore the journal now refuse the store.
            Ok(()) => node.store.enable_journal(),
            Err(error) => tracing::warn!(
                %error,
                "cannot upgrade the format of the data directory; retrying at the next topology change"
            ),
        }
    }
}

fn lacks_configured_hold(cx: &Context) -> bool {
    let is_decided = |topology: &Topology| {
        topology.protocol() >= Release::NEWEST.protocol
            || (topology.upgrade_state()).is_some_and(UpgradeState::covers_this_release)
    };
    cx.node.shared.upgrade_hold.is_configured && !cx.metadata.topology().is_some_and(is_decided)
}

fn members(topology: &Topology) -> impl Iterator<Item = &Node> {
    (topology.nodes()).filter(|node| node.state != NodeState::Removed)
}

/// INVARIANT gate-1: returns whether the topology reflects the whole log, and lists every node to
/// which the log is replicated.
fn is_log_settled(cx: &Context, topology: &Topology) -> bool {
    let status = cx.metadata.status();
    let is_member = |id| (topology.node(id)).is_some_and(|node| node.state != NodeState::Removed);
    status.commit == status.last && status.members.all().into_iter().all(is_member)
}
