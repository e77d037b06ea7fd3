//! Tests the contents of rebalancing plans, and the memory and time that a large cluster needs.

use std::hint::black_box;
use std::mem::size_of;
use std::time::{Duration, Instant};

use super::cluster;
use super::cluster::{Cluster, P0, leave_command, mark_failed, new_incarnation, new_node, node};
use ringwood_control::topology::placement::{Goal, Shortage};
use ringwood_control::topology::{
    Command, MoveReason, Node, NodeChange, Partition, Plan, Refused, Replica,
};
use ringwood_protocol::view::View;
use ringwood_types::{NodeId, PartitionId, Routing};

const MIB: u64 = 1 << 20;

fn whys(plan: &Plan) -> Vec<(Option<u64>, Option<u64>, MoveReason)> {
    let number = |node: Option<NodeId>| node.map(NodeId::get);
    let moves = plan.moves.iter();
    moves
        .map(|one| (number(one.from), number(one.to), one.why))
        .collect()
}

fn add(cluster: &mut Cluster, n: u64, zone: &str) {
    let mut node = new_node(n);
    node.zone = zone.into();
    cluster.must(Command::AddNode { node });
}

#[test]
fn a_move_is_not_cancelled_while_a_replica_is_rebuilding() {
    let mut cluster = Cluster::of(3);
    add(&mut cluster, 4, "");
    cluster.begin_move(&[1, 3, 4]);
    cluster.must(new_incarnation(1, cluster::start_of(1)));
    cluster.must(Command::Cancel { from: None });
    assert!(cluster.topology.partition(P0).unwrap().joiner().is_some());
}

#[test]
fn a_plan_lists_moves_reasons_and_duration() {
    let mut cluster = Cluster::new(1);
    let (before, mut after) = (*cluster.topology.settings(), *cluster.topology.settings());
    after.streaming_throughput = 50_000_000;
    cluster.must(Command::SetSettings { before, after });
    let plan = Plan::new(&cluster.topology, Goal::Repair, &[100 * MIB]);
    assert!(plan.is_empty());
    let short = Shortage::Replicas { has: 1, wants: 3 };
    assert_eq!(plan.shortages, [(P0, short)]);
    assert_eq!(cluster.topology.shortages(), [(P0, short)]);
    add(&mut cluster, 2, "");
    add(&mut cluster, 3, "");
    let plan = Plan::new(&cluster.topology, Goal::Repair, &[100 * MIB]);
    let mut moves = whys(&plan);
    moves.sort_unstable_by_key(|one| one.1);
    let missing = |to| (None, Some(to), MoveReason::Missing);
    assert_eq!(moves, [missing(2), missing(3)]);
    assert_eq!(plan.bytes, 200 * MIB);
    // The only source sends both copies, at 50 MB/s.
    assert_eq!(plan.time, Duration::from_millis(4194));
    assert_eq!(plan.loads[&node(1)].bytes_out, 200 * MIB);
    assert_eq!(plan.loads[&node(2)].bytes_in, 100 * MIB);
    assert!(plan.shortages.is_empty());
    cluster.must(plan.command());
    assert_eq!(cluster.topology.due(1), [P0]);
    // The plan has changed the ring, so applying it again is refused.
    assert!(matches!(
        cluster.refuses(plan.command()),
        Refused::RingChanged { .. }
    ));
    for _ in 0..2 {
        cluster.must(Command::Begin { partition: P0 });
        cluster.finish();
    }
    assert!(cluster.topology.shortages().is_empty());
    add(&mut cluster, 4, "");
    cluster.must(leave_command(2));
    let plan = Plan::new(&cluster.topology, Goal::Repair, &[]);
    assert_eq!(whys(&plan), [(Some(2), Some(4), MoveReason::Leaves)]);
    assert_eq!((plan.bytes, plan.time), (0, Duration::ZERO));
    cluster.must(plan.command());
    cluster.must(Command::Begin { partition: P0 });
    let moves_after_cancel = |cluster: &mut Cluster, from| {
        cluster.must(Command::Cancel { from });
        let at = cluster.topology.partition(P0).unwrap();
        at.transition.is_some() || !at.wanted.is_empty()
    };
    assert!(moves_after_cancel(&mut cluster, None), "it is needed");
    cluster.must(Command::Stay { node: node(2) });
    assert!(
        moves_after_cancel(&mut cluster, Some(node(1))),
        "it is another's"
    );
    assert!(!moves_after_cancel(&mut cluster, Some(node(2))));
    let plan = Plan::new(&cluster.topology, Goal::Repair, &[]);
    assert!(
        plan.is_empty(),
        "a node that came is used when balance is asked for"
    );
    cluster.must(mark_failed(3, false));
    let plan = Plan::new(&cluster.topology, Goal::Repair, &[MIB]);
    assert_eq!(whys(&plan), [(Some(3), Some(4), MoveReason::Dead)]);
    assert_eq!(plan.loads[&node(3)].bytes_out, 0, "the dead send nothing");
    cluster.must(Command::Returned { node: node(3) });
    cluster.must(Command::SetNode {
        node: node(4),
        change: NodeChange {
            zone: Some("other".into()),
            ..NodeChange::default()
        },
    });
    let plan = Plan::new(&cluster.topology, Goal::Balance, &[MIB]);
    assert_eq!(plan.moves.len(), 1);
    assert_eq!(
        (plan.moves[0].to, plan.moves[0].why),
        (Some(node(4)), MoveReason::Zone)
    );
}

#[test]
fn a_failed_node_keeps_replicas_that_no_node_can_take() {
    let mut cluster = Cluster::of(3);
    cluster.must(mark_failed(3, false));
    let plan = Plan::new(&cluster.topology, Goal::Repair, &[]);
    assert!(
        plan.is_empty(),
        "two of two are as many as two of three: {plan:?}"
    );
    let short = Shortage::Replicas { has: 2, wants: 3 };
    assert_eq!(cluster.topology.shortages(), [(P0, short)]);
    // An operator removes the node anyway.
    cluster.must(Command::Remove {
        node: node(3),
        fewer: true,
    });
    let plan = Plan::new(&cluster.topology, Goal::Repair, &[]);
    assert_eq!(whys(&plan), [(Some(3), None, MoveReason::Dead)]);
    cluster.must(plan.command());
    cluster.must(Command::Begin { partition: P0 });
    cluster.finish();
    assert_eq!(cluster.nodes_of_p0(), [1, 2]);
}

#[test]
fn due_moves_keep_the_limit_per_node_and_count_running_moves() {
    let mut cluster = Cluster::new(16);
    for n in 2..=3 {
        add(&mut cluster, n, "");
    }
    let plan = Plan::new(&cluster.topology, Goal::Repair, &[]);
    cluster.must(plan.command());
    assert_eq!(
        cluster.topology.due(3).len(),
        6,
        "three for each of two joiners"
    );
    assert_eq!(cluster.topology.due(usize::MAX).len(), 16);
    let due = cluster.topology.due(1);
    assert_eq!(due.len(), 2);
    cluster.must(Command::Begin { partition: due[0] });
    assert_eq!(cluster.topology.due(1).len(), 1, "those under way count");
}

/// 1,000 nodes and 4,096 partitions with a move each.
fn large() -> Cluster {
    let mut cluster = Cluster::new(4096);
    for n in 2..=1000 {
        let mut node = new_node(n);
        node.zone = format!("zone-{}", n % 10);
        cluster.must_quietly(Command::AddNode { node });
    }
    let plan = Plan::new(&cluster.topology, Goal::Balance, &[]);
    cluster.must_quietly(plan.command());
    for _ in 0..3 {
        for id in cluster.topology.ring().partitions().iter() {
            if cluster.topology.partition(id).unwrap().wanted.is_empty() {
                continue;
            }
            cluster.finish_quietly(id);
        }
    }
    cluster
}

#[test]
#[ignore = "slow"]
fn a_thousand_nodes_take_less_than_four_megabytes() {
    let mut cluster = large();
    let shortages = cluster.topology.shortages();
    assert!(shortages.is_empty(), "{} shortages", shortages.len());
    let replicas = cluster.topology.settings().replicas;
    let after = ringwood_control::topology::Settings {
        replicas: replicas + 1,
        ..*cluster.topology.settings()
    };
    let before = *cluster.topology.settings();
    cluster.must_quietly(Command::SetSettings { before, after });
    let plan = Plan::new(&cluster.topology, Goal::Repair, &[]);
    assert_eq!(plan.moves.len(), 4096);
    cluster.must_quietly(plan.command());
    for id in cluster.topology.ring().partitions().iter() {
        cluster.must_quietly(Command::Begin { partition: id });
    }
    let view = View::new(&cluster.topology);
    let texts = |node: &Node| {
        let texts = [
            &node.name,
            &node.peer_address,
            &node.client_address,
            &node.zone,
        ];
        texts.map(String::capacity).iter().sum::<usize>()
    };
    let nodes: usize = cluster
        .topology
        .nodes()
        .map(|one| size_of::<Node>() + texts(one))
        .sum();
    let partition = |one: &Partition| {
        size_of::<Partition>()
            + one.replicas.capacity() * size_of::<Replica>()
            + one.wanted.capacity() * size_of::<NodeId>()
    };
    let partitions: usize = cluster.topology.partitions().iter().map(partition).sum();
    let state = nodes + partitions;
    println!("view {} bytes, state {state} bytes", view.bytes());
    println!("snapshot {} bytes", cluster.topology.to_snapshot().len());
    assert!(view.bytes() < 1_000_000 && view.bytes() + state < 4_000_000);
    let (partition, replicas) = view.route(b"key", Routing::WholeKey);
    assert_eq!(replicas.nodes().len(), 4);
    let joiner = replicas.nodes()[3];
    assert!(view.incarnation(partition, joiner).is_some());
    assert_eq!(view.incarnation(partition, NodeId::new(5000)), None);
    assert_eq!(view.node(joiner).unwrap().id, joiner);
    assert_eq!(view.nodes().len(), 1000);
    assert!(view.partitions_of(joiner).count() > 10);
    assert!(view.members_since(PartitionId::new(7)) < view.epoch());
}

#[test]
#[ignore = "times of an optimised build: `cargo xtask scale topology`"]
#[allow(clippy::disallowed_methods)] // real time is what is measured
fn by_hand_a_thousand_nodes_are_planned_for_and_routed_to_quickly() {
    let median = |work: &dyn Fn()| {
        let mut times = [(); 5].map(|()| {
            let began = Instant::now();
            work();
            began.elapsed()
        });
        times.sort_unstable();
        times[2]
    };
    let (mut cluster, mut node) = (large(), new_node(1001));
    node.zone = "zone-1".into();
    cluster.must_quietly(Command::AddNode { node });
    let plan = || Plan::new(&cluster.topology, Goal::Balance, &[]);
    let planned = median(&|| drop(black_box(plan())));
    let view = View::new(&cluster.topology);
    let keys: Vec<_> = (0..100_000).map(|n| format!("user{n:012}")).collect();
    let routed = median(&|| {
        for key in &keys {
            black_box(*view.route(key.as_bytes(), Routing::WholeKey).1);
        }
    }) / 100_000;
    println!(
        "{} moves planned in {planned:?}, a key routed in {routed:?}",
        plan().moves.len()
    );
    assert!(planned < Duration::from_secs(1) && routed < Duration::from_nanos(200));
}

#[test]
fn new_cluster_streams_without_a_limit() {
    let settings = *Cluster::new(1).topology.settings();
    assert_eq!(settings.streaming_throughput, (1 << 53) - 1);
}
