//! The groups of strong namespaces: creation, targets, reports and forced generations.

use std::collections::BTreeMap;

use ringwood_control::topology::{
    Command, CommandId, Generation, Group, GroupId, NodeState, Refused, Request, Topology,
};
use ringwood_types::{ClusterId, NamespaceId, NodeId};

use super::cluster::{
    Cluster, P0, assert_refused_in_replay, mark_failed, new_incarnation, new_node, node, origin,
    start_of,
};
use super::history::History;

const GROUP: GroupId = GroupId {
    namespace: NamespaceId::new(9),
    shard: 0,
};

fn create(name: &str, shards: u16, generation: u16) -> Command {
    Command::CreateStrongNamespace {
        name: name.into(),
        policy: (*b"{}").into(),
        shards,
        generation: Generation::new(generation),
    }
}

/// Returns a cluster with one group on nodes 1 to 3, and the spare node 4.
fn cluster_with_group() -> Cluster {
    let mut cluster = Cluster::of(3);
    cluster.must(Command::AddNode { node: new_node(4) });
    cluster.must(create("locks", 1, 0));
    cluster
}

fn group(cluster: &Cluster) -> &Group {
    cluster.topology.groups().get(GROUP).unwrap()
}

fn hosts(cluster: &Cluster) -> Vec<u64> {
    group(cluster).hosts.iter().map(|id| id.get()).collect()
}

fn state(cluster: &Cluster, n: u64) -> NodeState {
    cluster.topology.node(node(n)).unwrap().state
}

/// Returns the report of a leader that has reached the present target.
fn reached_target(cluster: &Cluster) -> Command {
    let group = group(cluster);
    let index = group.generation.first_index() + cluster.epoch().get();
    let report = group.report(group.generation, index, group.target_since, &group.target);
    report.unwrap()
}

fn move_to(cluster: &mut Cluster, nodes: &[u64]) {
    cluster.begin_move(nodes);
    cluster.finish();
}

fn fail(n: u64) -> Command {
    mark_failed(n, true)
}

fn remove(n: u64) -> Command {
    Command::Remove {
        node: node(n),
        fewer: true,
    }
}

fn force(generation: u16, n: u64) -> Command {
    Command::ForceGroup {
        group: GROUP,
        generation: Generation::new(generation),
        survivor: node(n),
    }
}

#[test]
fn creation_checks_the_protocol_and_the_number_of_shards() {
    assert_refused_in_replay(4, create("a", 1, 0), 5);

    let mut cluster = Cluster::new(4096);
    for shards in [0, 3, 8192] {
        let refused = cluster.refuses(create("a", shards, 0));
        assert_eq!(refused, Refused::InvalidShards { partitions: 4096 });
    }
    let id = cluster.must(create("a", 4096, 0)).namespace.unwrap();
    let refused = cluster.refuses(create("b", 1, 0));
    assert_eq!(refused, Refused::TooManyGroups { existing: 4096 });
    cluster.must(Command::DropNamespace { id });
    cluster.must(create("b", 1, 0));
    assert_eq!(cluster.topology.groups().len(), 1);
}

#[test]
fn preferred_leaders_are_spread_evenly_over_the_nodes() {
    let others = [2, 3, 4, 5].map(new_node);
    let mut cluster = Cluster {
        topology: Topology::found(origin(256), &others).unwrap(),
        number: 0,
    };
    cluster.must(create("wide", 16, 0));
    for n in 0..4 {
        cluster.must(create(&format!("narrow{n}"), 1, 0));
    }
    let mut led = BTreeMap::<NodeId, usize>::new();
    for group in cluster.topology.groups().iter() {
        assert!(group.is_settled() && group.founders.len() == 3);
        *led.entry(group.target[0].node).or_default() += 1;
    }
    assert_eq!(Vec::from_iter(led.into_values()), [4; 5]);
}

#[test]
fn groups_1_node_leaves_only_after_a_report_for_the_latest_target() {
    let mut cluster = cluster_with_group();
    let (node, fewer) = (node(3), false);
    cluster.must(Command::Leave { node, fewer });
    move_to(&mut cluster, &[1, 2, 4]);
    let outdated = reached_target(&cluster);
    cluster.must(Command::AddNode { node: new_node(5) });
    move_to(&mut cluster, &[1, 2, 5]);
    cluster.must(outdated);
    let clear = cluster.epoch();
    cluster.must(Command::Left { node, clear });
    assert_eq!(hosts(&cluster), [1, 2, 3, 4, 5]);
    assert_eq!(state(&cluster, 3), NodeState::Leaving);

    cluster.must(reached_target(&cluster));
    cluster.must(Command::Left { node, clear });
    assert_eq!(hosts(&cluster), [1, 2, 5]);
    assert_eq!(state(&cluster, 3), NodeState::Removed);
    assert!(group(&cluster).is_settled());
}

#[test]
fn groups_2_founder_that_moves_out_and_back_does_not_found_again() {
    let mut cluster = cluster_with_group();
    let founders = group(&cluster).founders.clone();
    move_to(&mut cluster, &[1, 2, 4]);
    cluster.must(reached_target(&cluster));
    move_to(&mut cluster, &[1, 2, 3]);
    assert_eq!(group(&cluster).target, founders);
    let may_found = founders.iter().map(|&one| group(&cluster).may_found(one));
    assert_eq!(Vec::from_iter(may_found), [true, true, false]);
}

#[test]
fn delayed_report_does_not_replace_a_later_one() {
    let mut cluster = cluster_with_group();
    move_to(&mut cluster, &[1, 2, 4]);
    let delayed = reached_target(&cluster);
    move_to(&mut cluster, &[1, 2, 3]);
    let latest = cluster.must(reached_target(&cluster));
    assert_eq!(cluster.must(delayed), latest);
}

#[test]
fn wiped_disk_is_a_new_member_and_two_of_them_make_the_group_stuck() {
    let mut cluster = cluster_with_group();
    for (n, is_stuck) in [(2, false), (3, true)] {
        cluster.must(new_incarnation(n, 7));
        let group = group(&cluster);
        let wiped = group.target.iter().find(|one| one.node == node(n)).unwrap();
        assert!(!group.voters.contains(wiped) && !group.may_found(*wiped));
        assert_eq!(cluster.topology.is_group_stuck(group), is_stuck);
    }
}

#[test]
fn unclean_start_keeps_the_member() {
    let mut cluster = cluster_with_group();
    let before = group(&cluster).clone();
    cluster.must(Command::UncleanStart {
        node: node(2),
        previous: start_of(2),
        start: 7,
    });
    assert_eq!(*group(&cluster), before);
}

#[test]
fn only_voter_is_removed_only_after_its_group_is_forced() {
    let mut cluster = Cluster::new(1);
    cluster.must(create("locks", 1, 0));
    cluster.spread(3);
    move_to(&mut cluster, &[2, 3]);
    cluster.must(fail(1));
    let last_copy = Refused::LastCopy { partition: P0 };
    assert_eq!(cluster.refuses(remove(1)), last_copy);
    let failed = Refused::NodeFailed { node: node(1) };
    assert_eq!(cluster.refuses(force(0, 1)), failed);

    let old_report = reached_target(&cluster);
    cluster.must(force(0, 2));
    let superseded = Refused::AnotherGeneration { group: GROUP };
    assert_eq!(cluster.refuses(force(0, 3)), superseded);
    assert_eq!(cluster.refuses(old_report), superseded);
    assert!(!cluster.topology.is_group_stuck(group(&cluster)));
    cluster.must(remove(1));
    assert_eq!(state(&cluster, 1), NodeState::Removed);
}

#[test]
fn removal_of_a_failed_node_ends_with_the_report_or_the_drop() {
    for drops in [false, true] {
        let mut cluster = cluster_with_group();
        cluster.must(fail(3));
        cluster.must(remove(3));
        move_to(&mut cluster, &[1, 2, 4]);
        assert_eq!(state(&cluster, 3), NodeState::Removing);
        let id = GROUP.namespace;
        cluster.must(match drops {
            true => Command::DropNamespace { id },
            false => reached_target(&cluster),
        });
        assert_eq!(state(&cluster, 3), NodeState::Removed);
    }
}

#[test]
fn groups_3_restore_and_recovery_start_above_every_known_generation() {
    let mut cluster = cluster_with_group();
    let restore = |cluster: &mut Cluster| {
        let id = cluster.must(create("restored", 1, 17)).namespace.unwrap();
        let generation = cluster.topology.groups().of(id).next().unwrap().generation;
        cluster.must(Command::DropNamespace { id });
        generation.get()
    };
    assert_eq!([restore(&mut cluster), restore(&mut cluster)], [17, 18]);

    let recover =
        |margin| (cluster.topology.clone()).survived_by(node(4), ClusterId::new(2), 1, margin);
    let widest = Generation::LAST.get() - 19;
    assert!(recover(widest).is_ok());
    for margin in [widest + 1, u16::MAX] {
        assert_eq!(recover(margin).err(), Some(Refused::GenerationsExhausted));
    }
    let recovered = recover(16).unwrap();
    recovered.check().unwrap();
    let group = recovered.groups().get(GROUP).unwrap();
    assert_eq!(group.generation, Generation::new(35));
    assert_eq!(group.hosts, [node(4)]);
    assert!(group.may_found(group.target[0]));
}

/// `RINGWOOD_WRITE_FIXTURE=1` writes the fixture if it does not exist.
#[test]
#[allow(clippy::disallowed_methods)] // The fixture is a real file.
fn format_4_is_stable_and_begins_with_the_raise_to_protocol_5() {
    let path = format!(
        "{}/tests/fixtures/topology-4.snapshot",
        env!("CARGO_MANIFEST_DIR")
    );
    let mut cluster = cluster_with_group();
    move_to(&mut cluster, &[1, 2, 4]);
    cluster.must(reached_target(&cluster));
    cluster.must(create("restored", 1, 17));
    if std::env::var_os("RINGWOOD_WRITE_FIXTURE").is_some() && !std::fs::exists(&path).unwrap() {
        std::fs::write(&path, cluster.topology.to_snapshot()).unwrap();
    }
    let snapshot = std::fs::read(&path).unwrap();
    let stored = Topology::from_snapshot(&snapshot).unwrap();
    assert_eq!((snapshot[0], stored.protocol()), (4, 5));
    assert_eq!(stored.groups(), cluster.topology.groups());
    assert_eq!(stored.to_snapshot(), snapshot);

    let report = Command::GroupMembers {
        group: GROUP,
        generation: Generation::new(2),
        index: 7,
        epoch: ringwood_types::Epoch::new(8),
        voters: Vec::new(),
    };
    for (command, fields) in [
        (Command::RaiseProtocol { version: 5 }, &b"\x29\x05\0"[..]),
        (
            create("a", 4, 2),
            b"\x32\x01\0\0\0a\x02\0\0\0{}\x04\0\x02\0",
        ),
        (report, b"\x33\x09\0\0\0\0\0\x02\0\x07\x08\0\0\0\0"),
        (force(2, 3), b"\x34\x09\0\0\0\0\0\x02\0\x03\0\0\0\0\0\0\0"),
    ] {
        let (proposer, number) = (node(0x77), 1);
        let id = CommandId { proposer, number };
        let request = Request { id, command };
        let bytes = [b"\x04\x77\0\0\0\0\0\0\0\x01", fields].concat();
        assert_eq!(request.to_bytes(), bytes);
        assert_eq!(Request::from_bytes(&bytes), Ok(request));
    }
}

#[test]
fn groups_follow_the_replica_table_through_random_histories() {
    for seed in 0..10 {
        let mut history = History::new(seed);
        history.must(create("locks", 4, 0));
        for step in 1..300 {
            history.step().unwrap();
            let groups = history.topology.groups().iter();
            let report =
                |one: &Group| one.report(one.generation, step, one.target_since, &one.target);
            let reports: Vec<Command> = groups.filter_map(report).collect();
            if step % 20 == 0 {
                reports.into_iter().for_each(|report| history.must(report));
                assert!(history.topology.groups().iter().all(Group::is_settled));
                history.topology.check().unwrap();
            }
        }
    }
}
