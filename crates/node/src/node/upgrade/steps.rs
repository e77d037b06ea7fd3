//! The ordered table of the steps that raise old formats.
//!
//! Each step tests whether it is due, so a start that was interrupted continues with the next step. To raise
//! the floor, append the steps that the new floor needs.

use ringwood_control::topology::{Command, FLOOR_PROTOCOL, Release, Topology, UpgradeState};
use ringwood_wire::Encoded;

use crate::error::NodeError;
use crate::identity::NodeFormat;
use crate::node::Node;

/// One change on the way to the floor, in the forms for a standalone node and for a cluster.
struct Step {
    /// Durably makes the change in the store of a standalone node, if it is due.
    in_store: fn(&Node) -> Result<(), NodeError>,
    /// Returns the command that makes the change in a cluster below the floor, if it is due.
    in_cluster: fn(&Topology) -> Option<Command>,
}

/// ORDER: the hold ends first, because no raise may follow a hold in the log (`gate-3`).
const STEPS: &[Step] = &[
    Step {
        in_store: lift_local_hold,
        in_cluster: lift_cluster_hold,
    },
    Step {
        in_store: raise_node_format,
        in_cluster: raise_protocol,
    },
];

/// The state that replaces an old hold. It does not cover this release, so a node that is configured to hold
/// upgrades then sets a hold at the floor.
const LIFTED: UpgradeState = UpgradeState::Finished {
    protocol: FLOOR_PROTOCOL,
};

impl Node {
    /// Takes the steps that are due in the store of a standalone node. Blocks on disk I/O.
    pub(in crate::node) fn raise_store_to_floor(&self) -> Result<(), NodeError> {
        STEPS.iter().try_for_each(|step| (step.in_store)(self))
    }
}

/// Returns the command that the leader must commit next, or `None` once the cluster has reached the floor.
pub(crate) fn next_cluster_step(topology: &Topology) -> Option<Command> {
    if !topology.is_below_floor() {
        return None;
    }
    STEPS.iter().find_map(|step| (step.in_cluster)(topology))
}

fn lift_local_hold(node: &Node) -> Result<(), NodeError> {
    let stored = node.local_register(UpgradeState::REGISTER)?;
    match stored.and_then(|value| UpgradeState::decode(&value).ok()) {
        Some(UpgradeState::Held { protocol }) if protocol < FLOOR_PROTOCOL => {
            warn_of_lifted_hold(protocol);
            node.set_local_register(UpgradeState::REGISTER, &LIFTED.to_vec())
        }
        _ => Ok(()),
    }
}

fn lift_cluster_hold(topology: &Topology) -> Option<Command> {
    topology.is_upgrade_held().then(|| {
        warn_of_lifted_hold(topology.protocol());
        topology.upgrade_command(LIFTED)
    })
}

fn raise_node_format(node: &Node) -> Result<(), NodeError> {
    node.raise_format(NodeFormat::FLOOR)
}

/// Each member raises its own node format when it applies this command.
fn raise_protocol(topology: &Topology) -> Option<Command> {
    topology.is_below_floor().then(|| {
        tracing::info!(
            from = topology.protocol(),
            to = FLOOR_PROTOCOL,
            "raising the peer protocol of the cluster; members with an older one cannot return until they are upgraded"
        );
        Command::RaiseProtocol {
            version: FLOOR_PROTOCOL,
        }
    })
}

fn warn_of_lifted_hold(protocol: u16) {
    tracing::warn!(
        "lifting the upgrade hold at release {}, because this release cannot keep formats older than those of {}; \
         only a backup leads back to that release",
        Release::of(protocol).version,
        Release::of(FLOOR_PROTOCOL).version,
    );
}
