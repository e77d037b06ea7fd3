//! The recorded protocol and the rules for replay, coordinators, and automatic rebalancing.

use ringwood_control::topology::placement::Goal;
use ringwood_control::topology::{
    AutoRebalance, Command, CommandId, Feature, NewNode, NodeChange, NodeState, Plan, Refused,
    Request, Topology,
};
use ringwood_types::ClusterId;

use super::cluster::{Cluster, leave_command, mark_failed, new_node, node, origin};

/// Returns a cluster of one node, as an earlier release creates it.
fn old_cluster() -> Cluster {
    Cluster {
        topology: Topology::bootstrap(origin(4)).limited_to(3),
        number: 0,
    }
}

fn add(n: u64) -> Command {
    Command::AddNode { node: new_node(n) }
}

fn add_coordinator(n: u64) -> Command {
    let node = NewNode {
        weight: 0,
        ..new_node(n)
    };
    Command::AddNode { node }
}

fn auto_rebalance(topology: &Topology) -> Command {
    let Plan {
        based_on, wanted, ..
    } = Plan::balance(topology);
    Command::AutoRebalance { based_on, wanted }
}

#[test]
fn replayed_commands_have_the_outcomes_of_the_recorded_protocol_which_never_decreases() {
    let mut cluster = old_cluster();
    assert_eq!(cluster.topology.protocol(), 2);
    let enable = Command::SetAutoRebalance { enabled: true };
    // 4 was the tag of automatic rebalancing.
    let feature = Feature::Retired { tag: 4 };
    let refused = cluster.refuses(enable.clone());
    assert_eq!(refused, Refused::NotUpgraded { feature });
    assert_eq!(cluster.refuses(add_coordinator(2)), Refused::InvalidNode);

    // The snapshot stores both refusals, for duplicates of the commands.
    let snapshot = cluster.topology.to_snapshot();
    assert_eq!(snapshot[0], 1);
    let stored = Topology::from_snapshot(&snapshot).unwrap();
    assert_eq!(stored.to_snapshot(), snapshot);

    let raised = cluster.must(Command::RaiseProtocol { version: 4 });
    assert_eq!(cluster.must(Command::RaiseProtocol { version: 3 }), raised);
    assert_eq!(cluster.topology.auto_rebalance(), AutoRebalance::Off);
    cluster.must(enable);
    cluster.must(add_coordinator(2));
}

#[test]
fn format_3_is_stable() {
    let snapshot = &include_bytes!("../fixtures/topology-3.snapshot")[..];
    let topology = Topology::from_snapshot(snapshot).unwrap();
    assert_eq!(topology.to_snapshot(), snapshot);
    assert_eq!((snapshot[0], topology.protocol()), (3, 4));
    assert_eq!(topology.auto_rebalance(), AutoRebalance::Due);
    assert_eq!(topology.find_register("backup").unwrap().revision, 1);

    let based_on = ringwood_types::Epoch::new(7);
    let wanted = Vec::new();
    for (command, fields) in [
        (Command::RaiseProtocol { version: 4 }, &b"\x29\x04\0"[..]),
        (Command::SetAutoRebalance { enabled: true }, b"\x2a\x01"),
        (
            Command::AutoRebalance { based_on, wanted },
            b"\x2b\x07\0\0\0\0",
        ),
    ] {
        let (proposer, number) = (node(0x77), 1);
        let id = CommandId { proposer, number };
        let request = Request { id, command };
        let bytes = [b"\x03\x77\0\0\0\0\0\0\0\x01", fields].concat();
        assert_eq!(request.to_bytes(), bytes);
        assert_eq!(Request::from_bytes(&bytes), Ok(request));
    }
}

#[test]
fn format_5_begins_with_the_raise_to_protocol_6() {
    let old = &include_bytes!("../fixtures/topology-4.snapshot")[..];
    let mut topology = Topology::from_snapshot(old).unwrap();
    assert_eq!(topology.protocol(), 5);

    let (proposer, number) = (node(0x77), 1);
    let id = CommandId { proposer, number };
    let command = Command::RaiseProtocol { version: 6 };
    let raise = Request { id, command };
    assert_eq!(raise.to_bytes(), b"\x05\x77\0\0\0\0\0\0\0\x01\x29\x06\0");
    topology.apply(&raise).unwrap();

    let snapshot = topology.to_snapshot();
    let stored = Topology::from_snapshot(&snapshot).unwrap();
    assert_eq!(snapshot[0], 5);
    assert_eq!(stored.protocol(), 6);
    assert_eq!(stored.groups(), topology.groups());
}

#[test]
fn join_makes_one_rebalance_due_and_a_manual_plan_stays_valid() {
    let mut cluster = Cluster::new(4);
    cluster.must(add_coordinator(9));
    assert_eq!(cluster.topology.auto_rebalance(), AutoRebalance::Idle);
    cluster.must(add(2));
    assert_eq!(cluster.topology.auto_rebalance(), AutoRebalance::Due);
    let manual = Plan::balance(&cluster.topology);
    cluster.must(auto_rebalance(&cluster.topology));
    assert_eq!(cluster.topology.auto_rebalance(), AutoRebalance::Idle);
    let planned = cluster.topology.partitions().to_vec();
    assert!(planned.iter().all(|one| one.wanted.len() == 2));
    cluster.must(manual.command());
    assert_eq!(cluster.topology.partitions(), planned);
}

#[test]
fn return_makes_a_rebalance_due_only_once_all_members_apply_that_rule() {
    for (version, after) in [(15, AutoRebalance::Idle), (16, AutoRebalance::Due)] {
        let mut cluster = old_cluster();
        cluster.must(Command::RaiseProtocol { version });
        cluster.must(Command::SetAutoRebalance { enabled: true });
        cluster.must(add(2));
        cluster.must(Command::Cancel { from: None });
        let node = node(2);
        cluster.must(Command::MarkPermanentlyFailed {
            node,
            by_operator: true,
        });
        cluster.must(Command::Returned { node });
        assert_eq!(cluster.topology.auto_rebalance(), after);
    }
}

#[test]
fn replacement_makes_a_rebalance_due_only_if_the_setting_is_on() {
    for (mut cluster, after) in [
        (Cluster::new(4), AutoRebalance::Due),
        (old_cluster(), AutoRebalance::Off),
    ] {
        cluster.must(add(2));
        cluster.must(Command::Cancel { from: None });
        assert_ne!(cluster.topology.auto_rebalance(), AutoRebalance::Due);
        let (old, new) = (node(1), node(2));
        cluster.must(Command::Replace { old, new });
        assert_eq!(cluster.topology.auto_rebalance(), after);
    }
}

#[test]
fn cancel_or_switching_off_overtakes_a_proposed_rebalance() {
    for (command, after) in [
        (Command::Cancel { from: None }, AutoRebalance::Idle),
        (
            Command::SetAutoRebalance { enabled: false },
            AutoRebalance::Off,
        ),
    ] {
        let mut cluster = Cluster::new(4);
        cluster.must(add(2));
        let proposed = auto_rebalance(&cluster.topology);
        let overtaking = cluster.must(command);
        assert_eq!(cluster.must(proposed), overtaking);
        assert_eq!(cluster.topology.auto_rebalance(), after);
    }
}

#[test]
fn coordinator_gets_no_replicas_and_does_not_count_as_a_data_node() {
    let mut cluster = Cluster::of(3);
    cluster.must(add_coordinator(9));
    for goal in [Goal::Repair, Goal::Balance] {
        assert!(Plan::new(&cluster.topology, goal, &[]).is_empty());
    }
    let leave = |n| leave_command(n);
    let (left, replicas) = (2, 3);
    let too_few = Refused::TooFewNodes { left, replicas };
    assert_eq!(cluster.refuses(leave(3)), too_few);

    let (old, new) = (node(3), node(9));
    let no_data = Refused::CoordinatorOnly { node: new };
    assert_eq!(cluster.refuses(Command::Replace { old, new }), no_data);
    let recovered = (cluster.topology.clone()).survived_by(new, ClusterId::new(2), 1, 0);
    assert_eq!(recovered.err(), Some(no_data));
    for (node, weight) in [(old, 0), (new, 100)] {
        let change = NodeChange {
            weight: Some(weight),
            ..NodeChange::default()
        };
        let refused = cluster.refuses(Command::SetNode { node, change });
        assert_eq!(refused, Refused::InvalidNode);
    }
}

#[test]
fn coordinator_can_be_removed_from_an_under_replicated_cluster() {
    let mut cluster = Cluster::new(4);
    cluster.must(add_coordinator(9));
    let fail = |n| mark_failed(n, true);
    assert_eq!(cluster.refuses(fail(1)), Refused::LastNode);
    cluster.must(fail(9));
    let (node, fewer) = (node(9), false);
    cluster.must(Command::Remove { node, fewer });
    let state = cluster.topology.node(node).unwrap().state;
    assert_eq!(state, NodeState::Removed);
}
