//! Tests of the limits on the work of a quorum scan, and of its behaviour at the deadline.

use super::*;

const DELETE: Written = Written {
    is_delete: true,
    ..PUT
};

/// Returns the requests that the scan sends next.
pub(super) fn requests(scan: &mut QuorumScan) -> Vec<(NodeId, Tag, RangeRequest)> {
    let request = |effect| match effect {
        Effect::Send {
            to,
            tag,
            request: PeerRequest::Range(request),
        } => (to, tag, request),
        other => panic!("{other:?}"),
    };
    let effects = std::iter::from_fn(|| scan.poll_effect());
    effects.map(request).collect()
}

fn outcome(scan: &mut QuorumScan) -> RangeOutcome {
    let mut effects = std::iter::from_fn(|| scan.poll_effect());
    let outcome = effects.find_map(|effect| match effect {
        Effect::Reply(outcome) => Some(outcome),
        _ => None,
    });
    outcome.expect("the scan has replied")
}

fn empty_page(up_to: u8) -> RangeOutcome {
    RangeOutcome::Page {
        keys: Vec::new(),
        up_to: Some(key(up_to)),
    }
}

/// Starts a scan of a single partition, which holds all keys.
pub(super) fn one_partition(written: Written, limit: usize) -> (Cluster, QuorumScan) {
    let mut cluster = Cluster::new();
    cluster.ring = Ring::new(PartitionCount::new(1).unwrap(), 7);
    (0..60).for_each(|number| cluster.write(&key(number), written, None));
    let scan = cluster.begin(cluster.page(limit, false, None));
    (cluster, scan)
}

#[test]
fn page_ends_after_its_share_of_tombstones_or_expired_values() {
    let expired = Written {
        deadline: Some(NOW),
        ..PUT
    };
    for written in [DELETE, expired] {
        let mut cluster = Cluster::new();
        (0..200).for_each(|number| cluster.write(&key(number), written, None));
        for (reverse, last) in [(false, 19), (true, 180)] {
            let scan = cluster.begin(cluster.page(1, reverse, None));
            let outcome = cluster.run(scan.with_skips_max(20), &mut std::iter::repeat(8));
            assert_eq!(outcome, empty_page(last));
        }
    }
}

#[test]
fn page_ends_at_a_placeholder() {
    let (_, mut scan) = one_partition(PUT, 1);
    for (_, tag, _) in requests(&mut scan) {
        let placeholder = ReplicaRecord {
            deadline: Some(0),
            ..DELETE.found()
        };
        let part = RangePart {
            keys: vec![(key(7), placeholder)],
            has_more: true,
            left_out: Vec::new(),
        };
        scan.on_reply(Time::ZERO, tag, PeerReply::Range(part));
    }
    assert_eq!(outcome(&mut scan), empty_page(7));
}

#[test]
fn page_asks_for_no_more_keys_after_half_of_its_time() {
    let (mut cluster, mut scan) = one_partition(DELETE, 1);
    for (to, tag, request) in requests(&mut scan) {
        let reply = cluster.answer(to, &request, 2);
        scan.on_reply(Time::ZERO.after(Duration::from_secs(5)), tag, reply);
    }
    assert_eq!(outcome(&mut scan), empty_page(1));
}

#[test]
fn requests_that_time_out_with_the_scan_blame_no_node() {
    let (_, mut scan) = one_partition(PUT, 1);
    let mut sent = requests(&mut scan);
    scan.wake(Time::ZERO.after(SOURCE_TIMEOUT));
    sent.extend(requests(&mut scan));
    for (_, tag, _) in sent {
        scan.on_failure(scan.page().deadline, tag, Failure::NoResponse);
    }
    let RangeOutcome::Refused(gap) = outcome(&mut scan) else {
        panic!("no replica has answered")
    };
    assert_eq!(gap.why, ReadFailure::Deadline);
    assert_eq!(scan.failures().count(), 0);
}

#[test]
fn only_one_replica_sends_values_unless_it_is_stale() {
    let (mut cluster, scan) = one_partition(PUT, 60);
    cluster.run(scan, &mut std::iter::repeat(8));
    assert_eq!(cluster.values_sent, 60);

    let newer = Written { time: 2, ..PUT };
    cluster.write(&key(30), newer, Some(0));
    let scan = cluster.begin(cluster.page(60, false, None));
    let RangeOutcome::Page { keys, .. } = cluster.run(scan, &mut std::iter::repeat(8)) else {
        panic!("all replicas are up")
    };
    assert_eq!((keys.len(), &keys[30].1), (60, &newer.found()));
}

#[test]
fn coordinator_without_replicas_reads_from_other_nodes() {
    let (mut cluster, _) = one_partition(PUT, 60);
    let scan = cluster.begin(RangeQuery {
        me: NodeId::new(99),
        ..cluster.page(60, false, None)
    });
    let RangeOutcome::Page { keys, .. } = cluster.run(scan, &mut std::iter::repeat(8)) else {
        panic!("all replicas are up")
    };
    assert_eq!((keys.len(), cluster.values_sent), (60, 60));
}
