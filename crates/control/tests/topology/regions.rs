//! Regions: naming, placement, filling, moves and rebuilds inside a region, removal and recovery.

use std::collections::BTreeSet;

use ringwood_control::topology::placement::Goal;
use ringwood_control::topology::{
    Command, CommandId, NewNode, NodeState, Plan, Refused, RegionId, RegionRefusal, RegionState,
    Request, Settings, TargetPlacement, Topology,
};
use ringwood_protocol::view::View;
use ringwood_types::{ClusterId, Incarnation, NodeId};

use super::cluster::{
    Cluster, P0, US, assert_refused_in_replay, join, leave_command, name, node, node_in, origin,
    p0_rebuilt, set_replicas, start_of,
};

fn remove(name: &str) -> Command {
    Command::RemoveRegion { name: name.into() }
}

fn too_few(counted: u32, needed: u32) -> Refused {
    Refused::TooFewWitnesses { counted, needed }
}

impl Cluster {
    fn readers_of_p0(&self) -> Vec<u64> {
        let readers = View::new(&self.topology).replicas(P0).readers();
        readers.as_slice().iter().map(|node| node.get()).collect()
    }
}

#[test]
fn regions_3_unnamed_region_is_named_once() {
    let mut cluster = Cluster::of(3);
    assert!(!cluster.topology.regions().are_used());
    cluster.must(join("us", 4));
    // A node without a region joins the unnamed one.
    cluster.must(join("", 5));
    assert_eq!(
        cluster.topology.members().region_of(node(5)),
        RegionId::FIRST
    );
    let another = |n| RegionRefusal::AnotherRegion { node: node(n) }.into();
    assert_eq!(cluster.refuses(name(1, "us")), another(1));
    assert_eq!(cluster.refuses(name(4, "asia")), another(4));
    cluster.must(name(1, "eu"));
    assert_eq!(cluster.must(name(2, "eu")).epoch, cluster.epoch());
    assert_eq!(cluster.refuses(name(2, "europe")), another(2));
    let required = RegionRefusal::NameRequired.into();
    assert_eq!(cluster.refuses(join("", 6)), required);
    for invalid in ["all", "default", "EU", "a b", &"x".repeat(64)] {
        let refused = cluster.refuses(join(invalid, 6));
        assert_eq!(refused, RegionRefusal::InvalidName.into(), "{invalid}");
    }
}

#[test]
fn invalid_replica_counts_are_refused() {
    let mut cluster = Cluster::stretched();
    for counts in [
        &[("us", 5)][..],
        &[("us", 0)],
        &[("us", 2), ("us", 2)],
        &[("eu", 255), ("us", 255)],
    ] {
        let refused = cluster.refuses(set_replicas(counts));
        assert_eq!(refused, RegionRefusal::InvalidReplicas.into(), "{counts:?}");
    }
    let unknown = cluster.refuses(set_replicas(&[("asia", 1)]));
    assert_eq!(unknown, RegionRefusal::Unknown.into());
    let before = *cluster.topology.settings();
    assert_eq!(before.replicas, 6);
    let after = Settings {
        replicas: 5,
        ..before
    };
    let refused = cluster.refuses(Command::SetSettings { before, after });
    assert_eq!(refused, RegionRefusal::ReplicasPerRegion.into());
}

#[test]
fn founded_cluster_places_each_region_over_its_own_zones() {
    let zoned = |region, n: u64| NewNode {
        zone: format!("z{}", n % 3),
        ..node_in(region, n)
    };
    let mut first = origin(32);
    first.node = node_in("tie", 1);
    let others = (2..=7).map(|n| zoned("eu", n));
    let others: Vec<_> = others.chain((8..=10).map(|n| zoned("us", n))).collect();
    let topology = Topology::found(first, &others).unwrap();
    topology.check().unwrap();
    assert_eq!(topology.settings().replicas, 6);
    assert!(!topology.holds(node(1)));
    for region in topology.regions().serving() {
        for partition in topology.partitions() {
            let local = topology.members().in_region(region.id, &partition.replicas);
            let zone = |node| &topology.node(node).unwrap().zone;
            let zones: BTreeSet<_> = local.iter().map(|one| zone(one.node)).collect();
            assert_eq!((local.len(), zones.len()), (3, 3));
        }
    }
    assert_eq!(topology.shortages(), []);
    assert!(Plan::balance(&topology).is_empty());
}

#[test]
fn regions_1_new_region_serves_only_after_every_replica_has_copied_a_read_quorum() {
    let mut cluster = Cluster::with_empty_region();
    assert!(Plan::balance(&cluster.topology).moves.is_empty());
    cluster.must(set_replicas(&[("us", 3)]));
    let open = || Command::OpenRegion { region: US };
    let not_filled = RegionRefusal::NotFilled { partition: P0 }.into();
    assert_eq!(cluster.refuses(open()), not_filled);
    cluster.must(Plan::new(&cluster.topology, Goal::Repair, &[]).command());
    assert_eq!(cluster.topology.due(1), [P0]);
    cluster.must(Command::Begin { partition: P0 });
    assert!(cluster.p0().wanted.is_empty() && cluster.p0().transition.is_none());

    for n in 4..=6 {
        assert_eq!(cluster.refuses(open()), not_filled);
        // A replica of the new region is no source, even if it is complete.
        let refused = cluster.refuses(cluster.rebuilt_from(n, &[1, 4]));
        assert_eq!(refused, too_few(1, 2));
        cluster.must(cluster.rebuilt_from(n, &[1, 3]));
        assert_eq!(cluster.readers_of_p0().len(), 3);
    }
    let epoch = cluster.must(open()).epoch;
    assert_eq!(cluster.p0().epoch, epoch);
    assert_eq!(cluster.readers_of_p0().len(), 6);
}

#[test]
fn regions_1_filling_region_that_shrinks_copies_again() {
    let mut cluster = Cluster::with_empty_region();
    cluster.begin_filling("us", &[4, 5, 6]);
    for n in 4..=6 {
        cluster.must(cluster.rebuilt_from(n, &[1, 2]));
    }
    cluster.must(set_replicas(&[("us", 1)]));
    cluster.begin_move(&[1, 2, 3, 4]);
    assert_eq!(cluster.nodes_of_p0(), [1, 2, 3, 4]);
    assert_eq!(cluster.topology.fill_progress(US), (0, 1));
}

#[test]
fn regions_2_lost_replica_is_rebuilt_from_its_own_region() {
    let mut cluster = Cluster::stretched();
    cluster.lose_disk_of(4);
    let remote = cluster.rebuilt_from(4, &[1, 2, 3, 5]);
    assert_eq!(cluster.refuses(remote), too_few(1, 2));
    // The serve fence includes the other region.
    let local_fence = p0_rebuilt(
        cluster.on(4).incarnation,
        cluster.word(&[5, 6]),
        cluster.word(&[5, 6]),
    );
    assert_eq!(cluster.refuses(local_fence), too_few(2, 5));
    cluster.must(cluster.rebuilt_from(4, &[5, 6]));
}

#[test]
fn region_that_lost_its_majority_waits_for_an_operator_and_then_copies_the_other_region() {
    let mut cluster = Cluster::stretched();
    cluster.lose_disk_of(4);
    cluster.lose_disk_of(5);
    assert!(cluster.topology.is_stuck(cluster.p0()));
    let partitions = vec![P0];
    cluster.must(Command::AcceptLoss { partitions });
    let refused = cluster.refuses(cluster.rebuilt_from(4, &[6]));
    assert_eq!(refused, too_few(0, 2));
    cluster.must(cluster.rebuilt_from(4, &[1, 2, 6]));
}

#[test]
fn accepted_loss_leaves_the_quorums_of_other_regions_in_force() {
    let mut cluster = Cluster::stretched();
    [4, 5, 1].into_iter().for_each(|n| cluster.lose_disk_of(n));
    let accept = || Command::AcceptLoss {
        partitions: vec![P0],
    };
    cluster.must(accept());
    let stored = Topology::from_snapshot(&cluster.topology.to_snapshot()).unwrap();
    assert_eq!(stored.partitions()[0].spared, [RegionId::FIRST]);
    assert_eq!(stored.sources(cluster.p0(), node(1)).len(), 1);

    cluster.lose_disk_of(2);
    assert!(cluster.topology.is_stuck(cluster.p0()));
    let refused = cluster.refuses(cluster.rebuilt_from(1, &[3, 6]));
    assert_eq!(refused, too_few(1, 2));
    cluster.must(accept());
    cluster.must(cluster.rebuilt_from(1, &[3, 6]));
}

#[test]
fn regions_2_move_counts_sources_and_barriers_in_its_region() {
    let mut cluster = Cluster::stretched();
    cluster.must(join("us", 7));
    cluster.must(join("eu", 8));
    // The lists pair a joining and a leaving node of different regions.
    cluster.begin_move(&[1, 2, 7, 4, 5, 8]);
    let moves = cluster.p0().transition.clone().unwrap();
    assert_eq!(moves.joins.unwrap().node, node(8));
    assert_eq!(moves.leaves, Some(node(3)));
    let remote = cluster.word(&[1, 4, 5, 6]);
    assert_eq!(cluster.refuses(cluster.streamed(remote)), too_few(1, 2));
    cluster.must(cluster.streamed(cluster.word(&[1, 2])));
    cluster.must(cluster.read_new(cluster.everybody()));
    let remote = cluster.word(&[1, 4, 5, 6]);
    assert_eq!(cluster.refuses(cluster.use_new(remote)), too_few(1, 2));
    cluster.must(cluster.use_new(cluster.word(&[1, 2])));
}

#[test]
fn replica_count_changes_inside_one_region() {
    let mut cluster = Cluster::stretched();
    cluster.must(join("eu", 7));
    cluster.must(set_replicas(&[("eu", 4), ("us", 1)]));
    cluster.must(Plan::new(&cluster.topology, Goal::Repair, &[]).command());
    while !cluster.p0().wanted.is_empty() {
        cluster.must(Command::Begin { partition: P0 });
        cluster.finish();
    }
    let count = |region| {
        (cluster
            .topology
            .members()
            .in_region(region, &cluster.p0().replicas))
        .len()
    };
    assert_eq!((count(RegionId::FIRST), count(US)), (4, 1));
}

#[test]
fn membership_changes_and_plans_respect_regions() {
    let mut cluster = Cluster::stretched();
    cluster.must(join("eu", 7));
    cluster.must(join("tie", 8));
    let leave = |n| leave_command(n);
    let (left, replicas) = (2, 3);
    assert_eq!(
        cluster.refuses(leave(4)),
        Refused::TooFewNodes { left, replicas }
    );
    let (old, new) = (node(4), node(7));
    let refused = cluster.refuses(Command::Replace { old, new });
    assert_eq!(refused, RegionRefusal::AnotherRegion { node: new }.into());
    for nodes in [&[1, 2, 3][..], &[1, 2, 3, 4, 8]] {
        let (partition, nodes) = (P0, nodes.iter().copied().map(node).collect());
        let wanted = vec![TargetPlacement { partition, nodes }];
        let based_on = cluster.topology.layout();
        let refused = cluster.refuses(Command::ApplyPlan { based_on, wanted });
        assert_eq!(refused, Refused::InvalidPlan { partition });
    }
    // A tie-breaking site disappears with its last node.
    let clear = cluster.must(leave(8)).epoch;
    let node = node(8);
    cluster.must(Command::Left { node, clear });
    assert_eq!(cluster.topology.regions().named("tie"), None);
}

#[test]
fn regions_3_removed_region_returns_only_as_a_new_one() {
    let mut cluster = Cluster::stretched();
    cluster.must(join("us", 7));
    cluster.begin_move(&[1, 2, 3, 4, 5, 7]);
    let retired = [4, 5, 6, 7].map(|n| cluster.on(n).incarnation);
    cluster.must(remove("us"));
    assert_eq!(cluster.nodes_of_p0(), [1, 2, 3]);
    assert_eq!(cluster.p0().transition, None);
    assert_eq!(cluster.topology.settings().replicas, 3);
    assert!(
        retired
            .iter()
            .all(|&one| cluster.p0().retired(one).is_some())
    );
    let last = RegionRefusal::LastRegion.into();
    assert_eq!(cluster.refuses(remove("eu")), last);

    let (node, previous, start) = (node(4), start_of(4), 1);
    let restart = Command::Start {
        node,
        previous,
        start,
    };
    for command in [restart, Command::Returned { node }] {
        assert_eq!(cluster.refuses(command), Refused::NodeDeparting { node });
    }
    cluster.must(Command::Remove { node, fewer: true });
    assert_eq!(
        cluster.refuses(join("us", 4)),
        Refused::NodeRemoved { node }
    );
    cluster.must(join("us", 9));
    let again = cluster.topology.regions().named("us").unwrap();
    assert!(again.id != US && again.state == RegionState::TieBreaker);
}

#[test]
fn region_with_the_only_data_is_not_removed() {
    let mut cluster = Cluster::with_empty_region();
    cluster.begin_filling("us", &[4, 5, 6]);
    let last = RegionRefusal::LastRegion.into();
    assert_eq!(cluster.refuses(remove("eu")), last);

    let mut cluster = Cluster::stretched();
    (4..=6).for_each(|n| cluster.lose_disk_of(n));
    let refused = cluster.refuses(remove("eu"));
    assert_eq!(refused, Refused::LastCopy { partition: P0 });
}

/// Returns the incarnation that `cluster` issues next to a replica.
fn next_incarnation(mut cluster: Cluster, n: u64) -> Incarnation {
    cluster.lose_disk_of(n);
    cluster.on(n).incarnation
}

#[test]
fn topology_26_recovered_region_keeps_its_replicas_and_skips_incarnations() {
    let old = Cluster::stretched();
    let (known, id) = (old.topology.clone(), ClusterId::new(2));
    let recover = |region, survivors: &[u64]| {
        let survivors: Vec<NodeId> = survivors.iter().copied().map(node).collect();
        known.clone().survived_by_region(region, &survivors, id, 0)
    };
    let topology = recover("us", &[4, 5]).unwrap();
    topology.check().unwrap();
    assert!(topology.cluster() == id && topology.epoch() > old.epoch());
    assert_eq!(topology.partitions()[0].replicas, old.p0().replicas[3..]);
    let state = |n| topology.node(node(n)).unwrap().state;
    assert_eq!(
        [1, 4, 6].map(state),
        [
            NodeState::Removed,
            NodeState::Joined,
            NodeState::PermanentlyFailed
        ]
    );
    let number = old.number;
    let issued = next_incarnation(Cluster { topology, number }, 4);
    assert!(issued.get() > next_incarnation(old, 1).get() + (1 << 31));

    let stranger = RegionRefusal::AnotherRegion { node: node(1) }.into();
    assert_eq!(recover("us", &[4, 1]).err(), Some(stranger));
    assert_eq!(recover("us", &[]).err(), Some(Refused::LastNode));
    let unknown = RegionRefusal::Unknown.into();
    assert_eq!(recover("asia", &[4]).err(), Some(unknown));
}

#[test]
fn regions_begin_with_protocol_8_and_use_format_7() {
    let old = Topology::bootstrap(origin(1)).limited_to(7);
    assert_eq!(old.to_snapshot()[0], 6);
    assert_refused_in_replay(7, name(1, "eu"), 9);
    let (proposer, number) = (node(0x77), 1);
    let id = CommandId { proposer, number };
    for (command, fields) in [
        (name(1, "eu"), &b"\x46\x01\0\0\0\0\0\0\0\x02\0\0\0eu"[..]),
        (
            set_replicas(&[("us", 3)]),
            b"\x47\x01\0\0\0\x02\0\0\0us\x03",
        ),
        (Command::OpenRegion { region: US }, b"\x48\x01"),
        (remove("us"), b"\x49\x02\0\0\0us"),
        (Command::SetMaxLag { seconds: 9 }, b"\x4a\x09\0\0\0"),
        (
            join("us", 4),
            b"\x01\x04\0\0\0\0\0\0\0\xff\xff\xff\xff\x02\0\0\0us\x02\0\0\0n4",
        ),
    ] {
        let request = Request { id, command };
        let bytes = request.to_bytes();
        let start = [b"\x07\x77\0\0\0\0\0\0\0\x01", fields].concat();
        assert!(bytes.starts_with(&start), "{request:?}: {bytes:?}");
        assert_eq!(Request::from_bytes(&bytes), Ok(request));
    }

    let mut cluster = Cluster::stretched();
    cluster.must(Command::SetMaxLag { seconds: 9 });
    let snapshot = cluster.topology.clone().limited_to(8).to_snapshot();
    let stored = Topology::from_snapshot(&snapshot).unwrap();
    assert_eq!(snapshot[0], 7);
    assert_eq!(stored.regions(), cluster.topology.regions());
    assert!(stored.nodes().eq(cluster.topology.nodes()));
}

#[cfg(feature = "plant")]
#[test]
fn injected_bugs_break_the_rules_that_these_tests_check() {
    use ringwood_control::topology::injected_bugs::Plant;
    let planted = |cluster: Cluster, bug| Cluster {
        topology: cluster.topology.planted(bug),
        ..cluster
    };

    let mut cluster = planted(Cluster::stretched(), Plant::RebuiltFromRemoteSources);
    cluster.lose_disk_of(4);
    cluster.must(cluster.rebuilt_from(4, &[1, 2]));

    let mut cluster = planted(
        Cluster::with_empty_region(),
        Plant::RegionOpenedPartlyFilled,
    );
    cluster.begin_filling("us", &[4, 5, 6]);
    cluster.must(Command::OpenRegion { region: US });

    let mut cluster = planted(Cluster::stretched(), Plant::RegionReadmittedWithData);
    cluster.must_quietly(remove("us"));
    cluster.must_quietly(Command::Returned { node: node(4) });
    assert!(cluster.topology.check().is_err());

    let old = planted(Cluster::stretched(), Plant::IncarnationsReissued);
    let survivors = [4, 5, 6].map(node);
    let topology =
        (old.topology.clone()).survived_by_region("us", &survivors, ClusterId::new(2), 0);
    let (topology, number) = (topology.unwrap(), old.number);
    let issued = next_incarnation(Cluster { topology, number }, 4);
    assert_eq!(issued, next_incarnation(old, 1));
}
