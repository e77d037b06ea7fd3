//! The commands of splits and merges, their races with each other and with an accepted loss, and their format.

use ringwood_control::topology::{
    AbortReason, Command, Generation, GroupId, HASH_DEPTH_MAX, SplitRefusal, Topology,
};
use ringwood_types::{ClusterId, NamespaceId};

use super::cluster::{Cluster, P0, assert_refused_in_replay, node};

const NAMESPACE: NamespaceId = NamespaceId::new(9);

fn id(shard: u16) -> GroupId {
    GroupId {
        namespace: NAMESPACE,
        shard,
    }
}

fn begin(shard: u16, boundary: Option<&str>) -> Command {
    Command::BeginSplit {
        group: id(shard),
        boundary: boundary.map(|key| key.as_bytes().into()),
        homes: Vec::new(),
    }
}

fn finish(child: u16) -> Command {
    Command::FinishSplit {
        child: id(child),
        sealed: 7,
        filled: (8, 9),
    }
}

fn abort(child: u16) -> Command {
    Command::AbortSplit {
        child: id(child),
        reason: AbortReason::DiskFull,
    }
}

fn force(shard: u16, generation: u16) -> Command {
    Command::ForceGroup {
        group: id(shard),
        generation: Generation::new(generation),
        survivor: node(1),
    }
}

/// Applies `commands` to a namespace with one shard.
fn after(commands: impl IntoIterator<Item = Command>) -> Cluster {
    let mut cluster = Cluster::of(3);
    cluster.must(Command::CreateStrongNamespace {
        name: "data".into(),
        policy: (*b"{}").into(),
        shards: 1,
        generation: Generation::FIRST,
    });
    for command in commands {
        cluster.must(command);
        let stored = Topology::from_snapshot(&cluster.topology.to_snapshot()).unwrap();
        assert_eq!(stored.groups(), cluster.topology.groups());
    }
    cluster
}

/// Returns the serving shards, and the number of all groups.
fn shards(topology: &Topology) -> (Vec<u16>, usize) {
    let groups = topology.groups();
    (
        groups.serving(NAMESPACE).map(|one| one.id.shard).collect(),
        groups.len(),
    )
}

#[test]
fn spans_2_late_commands_affect_no_other_split() {
    let mut cluster = after([
        begin(0, None),
        abort(1),
        begin(0, None),
        finish(3),
        begin(3, None),
    ]);
    let remove = |shard| Command::RemoveShard { group: id(shard) };
    for late in [
        finish(1),
        finish(3),
        abort(3),
        begin(0, None),
        begin(3, None),
        begin(5, None),
        remove(3),
    ] {
        assert_eq!(cluster.refuses(late), SplitRefusal::AnotherStage.into());
    }
    cluster.must(remove(0));
    assert_eq!(shards(&cluster.topology), (vec![3, 4], 4));
    assert_eq!(
        cluster
            .topology
            .groups()
            .get(id(5))
            .unwrap()
            .generation
            .get(),
        2
    );
    cluster.must(Command::DropNamespace { id: NAMESPACE });
    assert!(cluster.topology.groups().table(NAMESPACE).is_none());
}

#[test]
fn split_checks_the_protocol_the_boundary_and_the_depth() {
    assert_refused_in_replay(12, begin(0, None), 17);
    let mut ranged = after([begin(0, Some("m")), finish(1)]);
    for boundary in [
        None,
        Some(""),
        Some("m"),
        Some("z"),
        Some(&*"a".repeat(257)),
    ] {
        assert_eq!(
            ranged.refuses(begin(1, boundary)),
            SplitRefusal::Indivisible.into()
        );
    }
    let mut deep = after((0..HASH_DEPTH_MAX).flat_map(|n| [begin(2 * n, None), finish(2 * n + 1)]));
    assert_eq!(
        deep.refuses(begin(2 * HASH_DEPTH_MAX, None)),
        SplitRefusal::Exhausted.into()
    );
}

#[test]
fn accepted_loss_aborts_an_unfinished_split_and_drops_a_retired_parent() {
    for forced in [force(0, 0), force(1, 1), force(2, 1)] {
        assert_eq!(
            shards(&after([begin(0, None), forced]).topology),
            (vec![0], 1)
        );
    }
    let cluster = after([begin(0, None), finish(1), force(0, 0)]);
    assert_eq!(shards(&cluster.topology), (vec![1, 2], 2));
}

#[test]
fn recovery_aborts_a_split_unless_it_is_known_to_have_finished() {
    let topology = after([begin(0, None)]).topology;
    let recover =
        |old: Topology| shards(&old.survived_by(node(1), ClusterId::new(5), 1, 16).unwrap());
    assert_eq!(recover(topology.clone()), (vec![0], 1));
    assert_eq!(
        recover(topology.with_finished_split(id(0))),
        (vec![1, 2], 3)
    );
}

#[test]
fn format_11_is_stable_with_every_stage_and_a_preferred_leader() {
    let cluster = after([
        begin(0, Some("m")),
        finish(1),
        Command::RemoveShard { group: id(0) },
        begin(1, Some("c")),
        Command::ConfirmSplit { child: id(3) },
        finish(3),
        begin(2, Some("x")),
        abort(5),
        begin(3, Some("b")),
        Command::PlaceGroup {
            group: id(2),
            home: P0,
            leader: Some(node(3)),
        },
    ]);
    let stored = check_fixture(11, &cluster);
    assert_eq!(stored.groups().get(id(2)).unwrap().target[0].node, node(3));
}

fn merge(lower: u16, upper: u16) -> Command {
    Command::BeginMerge {
        lower: id(lower),
        upper,
    }
}

fn ready(shard: u16, child: u16) -> Command {
    Command::ReadyToMerge {
        group: id(shard),
        child,
        index: 5,
        fence: if shard == child { 0 } else { shard.into() },
    }
}

/// Applies `commands` to the range shards 1, 3 and 4.
fn after_two_splits(commands: impl IntoIterator<Item = Command>) -> Cluster {
    let splits = [
        begin(0, Some("b")),
        finish(1),
        begin(2, Some("c")),
        finish(3),
    ];
    after(splits.into_iter().chain(commands))
}

#[test]
fn spans_2_merge_needs_three_reports_of_the_same_attempt() {
    let mut cluster = after_two_splits([
        merge(1, 3),
        ready(5, 5),
        ready(1, 5),
        abort(5),
        merge(1, 3),
        ready(7, 7),
        ready(3, 7),
        ready(3, 7),
    ]);
    for wrong in [ready(1, 5), ready(4, 7), merge(3, 4), begin(1, Some("a"))] {
        assert_eq!(cluster.refuses(wrong), SplitRefusal::AnotherStage.into());
    }
    assert_eq!(shards(&cluster.topology).0, [1, 3, 4]);
    cluster.must(ready(1, 7));
    assert_eq!(shards(&cluster.topology).0, [4, 7]);
    let groups = cluster.topology.groups();
    let merge = groups
        .table(NAMESPACE)
        .unwrap()
        .get(7)
        .unwrap()
        .merge
        .unwrap();
    assert_eq!(
        (groups.get(id(7)).unwrap().generation.get(), merge.fence),
        (3, 3)
    );
}

#[test]
fn spans_4_only_adjacent_ranges_merge_and_two_shards_remain() {
    for (mut cluster, command) in [
        (after_two_splits([]), merge(1, 4)),
        (after_two_splits([]), merge(3, 1)),
        (after_two_splits([]), merge(3, 3)),
        (after([begin(0, Some("b")), finish(1)]), merge(1, 2)),
        (
            after([begin(0, None), finish(1), begin(1, None), finish(3)]),
            merge(3, 4),
        ),
    ] {
        assert_eq!(cluster.refuses(command), SplitRefusal::Unmergeable.into());
    }
    assert_refused_in_replay(13, merge(1, 3), 22);
}

#[test]
fn accepted_loss_and_recovery_abort_an_unproven_merge() {
    for forced in [force(1, 1), force(3, 2), force(5, 3)] {
        let cluster = after_two_splits([merge(1, 3), ready(5, 5), ready(1, 5), forced]);
        assert_eq!(shards(&cluster.topology), (vec![1, 3, 4], 5));
    }
    let topology = after_two_splits([merge(1, 3)]).topology;
    let recover =
        |old: Topology| shards(&old.survived_by(node(1), ClusterId::new(5), 1, 16).unwrap());
    assert_eq!(recover(topology.clone()), (vec![1, 3, 4], 5));
    assert_eq!(
        recover(topology.with_finished_split(id(1))),
        (vec![4, 5], 6)
    );
}

#[test]
#[ignore = "slow"]
fn spans_5_moving_window_passes_the_depth_of_255_and_stops_within_the_reach_of_a_restore() {
    let first = Generation::new(20_480 - 260);
    let mut cluster = Cluster::of(1);
    cluster.must(Command::CreateStrongNamespace {
        name: "data".into(),
        policy: (*b"{}").into(),
        shards: 1,
        generation: first,
    });
    let remove = |shard| Command::RemoveShard { group: id(shard) };
    cluster.must(begin(0, Some("000")));
    cluster.must(finish(1));
    let (mut dead, mut newest) = (1, 2);
    for step in 1..259 {
        let [lower, upper, child] = [0, 1, 2].map(|n| 3 * step + n);
        let split = [
            begin(newest, Some(&format!("{step:03}"))),
            finish(lower),
            merge(dead, lower),
        ];
        let reports = [child, dead, lower].map(|shard| ready(shard, child));
        for command in [split, reports, [newest, dead, lower].map(remove)].concat() {
            cluster.must(command);
        }
        (dead, newest) = (child, upper);
    }
    assert_eq!(shards(&cluster.topology).0, [newest, dead]);
    assert_eq!(
        cluster.topology.groups().split_budget_used(NAMESPACE),
        Some(100)
    );
    assert_eq!(
        cluster.topology.groups().highest_generation().get(),
        first.get() + first.range_reach()
    );
    assert_eq!(
        [Generation::FIRST, Generation::LAST].map(Generation::range_reach),
        [4096, 255]
    );
    // A merge does not reset the depth.
    assert_eq!(
        cluster.refuses(begin(dead, Some("1"))),
        SplitRefusal::Exhausted.into()
    );
    assert_eq!(
        cluster.refuses(begin(newest, Some("x"))),
        SplitRefusal::Exhausted.into()
    );
}

#[test]
fn format_12_is_stable_with_a_finished_and_a_running_merge() {
    let cluster = after_two_splits([
        merge(1, 3),
        ready(5, 5),
        ready(1, 5),
        ready(3, 5),
        Command::RemoveShard { group: id(1) },
        begin(4, Some("d")),
        finish(6),
        merge(5, 6),
        ready(8, 8),
        ready(6, 8),
    ]);
    check_fixture(12, &cluster);
}

/// Compares the groups of `cluster` with the fixture of `format`. `RINGWOOD_WRITE_FIXTURE=1` writes the
/// fixture if it does not exist.
#[allow(clippy::disallowed_methods)] // The fixture is a real file.
fn check_fixture(format: u8, cluster: &Cluster) -> Topology {
    let path = &format!(
        "{}/tests/fixtures/topology-{format}.snapshot",
        env!("CARGO_MANIFEST_DIR")
    );
    if std::env::var_os("RINGWOOD_WRITE_FIXTURE").is_some() && !std::fs::exists(path).unwrap() {
        std::fs::write(path, cluster.topology.to_snapshot()).unwrap();
    }
    let snapshot = std::fs::read(path).unwrap();
    let stored = Topology::from_snapshot(&snapshot).unwrap();
    assert_eq!((snapshot[0], stored.to_snapshot()), (format, snapshot));
    assert_eq!(stored.groups(), cluster.topology.groups());
    stored
}
