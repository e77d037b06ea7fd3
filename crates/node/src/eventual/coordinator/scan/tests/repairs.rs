//! Tests of the read repair of a quorum scan.

use ringwood_protocol::quorum::Part;

use super::work::{one_partition, requests};
use super::*;

const NEWER: Written = Written { time: 2, ..PUT };

/// Returns a partition with 60 keys, in which only the first replica has `NEWER` for `numbers`.
fn with_failed_writes(numbers: std::ops::Range<u8>) -> Cluster {
    let (mut cluster, _) = one_partition(PUT, 60);
    let held = cluster.nodes.get_mut(&node(0)).unwrap();
    held.extend(numbers.map(|number| (key(number), NEWER.found())));
    cluster
}

fn run(cluster: &mut Cluster, query: RangeQuery) -> RangeOutcome {
    cluster.run(cluster.begin(query), &mut std::iter::repeat(8))
}

#[test]
fn coordinate_scan_3_keys_only_scan_repairs_whole_values() {
    let mut cluster = with_failed_writes(0..60);
    let query = cluster.page(60, false, None);
    run(
        &mut cluster,
        RangeQuery {
            keys_only: true,
            ..query.clone()
        },
    );
    cluster.down = [node(0)].into();
    let keys = (0..60).map(|number| (key(number), NEWER.found())).collect();
    assert_eq!(
        run(&mut cluster, query),
        RangeOutcome::Page { keys, up_to: None }
    );
}

#[test]
fn coordinate_scan_3_page_ends_before_a_key_that_cannot_be_repaired() {
    let mut cluster = with_failed_writes(30..31);
    cluster.is_full = true;
    let query = cluster.page(60, false, None);
    let keys = (0..30).map(|number| (key(number), PUT.found())).collect();
    assert_eq!(
        run(&mut cluster, query),
        RangeOutcome::Page {
            keys,
            up_to: Some(key(29))
        }
    );

    let mut query = cluster.page(60, false, Some(key(29)));
    let strict = run(&mut cluster, query.clone());
    assert!(matches!(strict, RangeOutcome::Refused(gap) if gap.why == ReadFailure::NotRepaired));
    query.level = Level::One;
    assert!(matches!(
        run(&mut cluster, query),
        RangeOutcome::Page { up_to: None, .. }
    ));
}

#[test]
fn moving_partition_is_read_from_the_replicas_that_stay() {
    let parts = [Part::Leaves, Part::Stays, Part::Stays, Part::Joins];
    let replica = |(part, number)| Replica {
        part,
        ..Replica::in_sync(node(number))
    };
    let replicas: Vec<_> = parts.into_iter().zip(0..).map(replica).collect();
    let set = ReplicaSet::new(Epoch::new(1), Stage::WriteBoth, &replicas).unwrap();
    let partitions = [(
        PartitionId::new(0),
        ReplicaTargets::new(set, |_| Health::Healthy),
    )];
    let mut scan = QuorumScan::new(Cluster::new().page(9, false, None), partitions, Time::ZERO);
    let sources: BTreeSet<_> = requests(&mut scan).iter().map(|(to, ..)| *to).collect();
    assert_eq!(sources, [node(1), node(2)].into());
}
