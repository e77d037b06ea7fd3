//! A group of three with fixed members: failover, reads, watches, resting and catching up.

use super::*;

fn started(seed: u64) -> Cluster {
    let mut cluster = Cluster::new(seed, 3, 3);
    cluster.converge();
    assert_eq!(cluster.leader(), 0, "the preferred leader campaigns first");
    cluster
}

fn is_resting(cluster: &Cluster) -> bool {
    let running = cluster
        .nodes
        .iter()
        .filter_map(|node| node.process.as_ref());
    running.into_iter().all(|one| one.group.status().is_resting)
}

fn stale(max_stale_ms: Option<u64>, min_revision: Revision) -> ReadMode {
    ReadMode::Stale {
        max_stale_ms,
        min_revision,
    }
}

#[test]
fn concurrent_writes_share_their_messages() {
    let mut cluster = started(1);
    cluster.run_until(is_resting);
    revision_of(cluster.call(0, put("wake", "")));
    cluster.run_for(SECOND / 20);
    let before = cluster.messages_sent;
    for id in Vec::from_iter((0..10).map(|_| cluster.send(0, increment("n")))) {
        revision_of(cluster.wait_for(id));
    }
    assert!(cluster.messages_sent - before <= 8);
    assert_eq!(cluster.call(1, increment("n")), Err(Error::NotLeader));
}

#[test]
fn a_resting_group_is_silent_and_survives_its_leader() {
    let mut cluster = started(2);
    revision_of(cluster.call(0, put("a", "1")));
    cluster.run_until(is_resting);
    cluster.run_for(SECOND / 10);
    let before = cluster.messages_sent;
    cluster.run_for(5 * SECOND);
    assert_eq!(cluster.messages_sent, before);

    cluster.crash(0);
    let crashed = cluster.now;
    let value = value_of(cluster.call_leader(get("a", ReadMode::Leader)));
    assert_eq!(value.unwrap(), "1");
    assert!(cluster.now.since(crashed) < 2 * SECOND, "in simulated time");
    let leader = cluster.leader();
    let dead = cluster.status(leader).followers[0];
    assert_eq!(dead.lag, 1, "it lacks only the first entry of the term");
    cluster.run_until(is_resting);
    cluster.start(0);
    cluster.converge();
    cluster.run_until(is_resting);
}

#[test]
fn group_2_a_deposed_leader_confirms_no_read_and_reports_a_lost_write() {
    let mut cluster = started(3);
    revision_of(cluster.call(0, put("a", "old")));
    cluster.run_for(SECOND / 10);
    cluster.network.isolated.insert(0);
    let read = cluster.send(0, get("a", ReadMode::Leader));
    let write = cluster.send(0, put("b", "lost"));
    revision_of(cluster.call_leader(put("a", "new")));
    cluster.network.isolated.clear();
    assert_eq!(cluster.wait_for(read), Err(Error::NotLeader));
    assert_eq!(cluster.wait_for(write), Err(Error::NotLeader));
    cluster.converge();
    assert_eq!(
        value_of(cluster.call(0, get("b", ReadMode::Follower))),
        None
    );
}

#[test]
fn a_write_whose_fate_stays_hidden_has_an_unknown_outcome() {
    let mut cluster = started(4);
    cluster.network.isolated.insert(0);
    assert_eq!(cluster.call(0, put("a", "1")), Err(Error::OutcomeUnknown));
}

#[test]
fn a_handover_answers_the_writes_in_flight() {
    let mut cluster = started(5);
    let write = cluster.send(0, put("a", "1"));
    let to = cluster.nodes[2].member.node;
    cluster.with(0, |group, now, out| assert!(group.transfer(now, to, out)));
    let delayed = cluster.send(0, put("a", "2"));
    revision_of(cluster.wait_for(write));
    assert_eq!(cluster.wait_for(delayed), Err(Error::NotLeader));
    assert_eq!(cluster.leader(), 2);
}

#[test]
fn a_follower_serves_reads_only_as_stale_as_they_allow() {
    let mut cluster = started(6);
    let first = revision_of(cluster.call(0, put("a", "1")));
    let read = |cluster: &mut Cluster, mode| cluster.call(1, get("a", mode));
    assert_eq!(
        value_of(read(&mut cluster, ReadMode::Follower)).unwrap(),
        "1"
    );
    let future = read(&mut cluster, stale(None, Revision::new(first.get() + 100)));
    assert!(matches!(future, Err(Error::FutureRevision { .. })));

    cluster.network.isolated.insert(1);
    let second = revision_of(cluster.call(0, put("a", "2")));
    let recent = stale(Some(500), first);
    assert_eq!(value_of(read(&mut cluster, recent)).unwrap(), "1");
    assert_eq!(
        read(&mut cluster, stale(None, second)),
        Err(Error::NotLeader)
    );
    assert_eq!(read(&mut cluster, recent), Err(Error::NotLeader));
    assert_eq!(
        read(&mut cluster, ReadMode::Follower),
        Err(Error::NotLeader)
    );
    assert_eq!(
        value_of(read(&mut cluster, stale(None, first))).unwrap(),
        "1"
    );
}

#[test]
pub(super) fn a_late_read_index_does_not_make_a_follower_fresh() {
    let mut cluster = started(10);
    revision_of(cluster.call(0, put("a", "old")));
    cluster.run_for(SECOND / 20);
    let read = cluster.send(1, get("a", ReadMode::Follower));
    // The request, the heartbeats and their responses take one step each.
    cluster.run_steps(4);
    let late = std::mem::take(&mut cluster.network.packets);
    cluster.network.isolated.insert(1);
    revision_of(cluster.call(0, put("a", "new")));
    cluster.run_for(SECOND / 4);
    cluster.network.isolated.clear();
    late.iter().for_each(|packet| cluster.deliver(packet));
    cluster.network.isolated.insert(1);
    assert_eq!(value_of(cluster.wait_for(read)).unwrap(), "old");
    let recent = get("a", stale(Some(200), Revision::NONE));
    assert_eq!(cluster.call(1, recent), Err(Error::NotLeader));
}

#[test]
fn a_follower_repeats_a_lost_request_for_the_read_index() {
    let mut cluster = started(11);
    let read = cluster.send(1, get("a", ReadMode::Follower));
    cluster.step();
    cluster.network.packets.clear();
    assert_eq!(value_of(cluster.wait_for(read)), None);
}

#[test]
fn a_read_does_not_wait_for_the_disks_of_the_followers() {
    let mut cluster = started(12);
    (1..3).for_each(|node| cluster.nodes[node].is_stalled = true);
    let write = cluster.send(0, put("a", "1"));
    cluster.run_for(SECOND / 10);
    assert_eq!(value_of(cluster.call(0, get("b", ReadMode::Leader))), None);
    cluster.run_for(SECOND / 2);
    assert!(!cluster.responses.contains_key(&write), "no quorum has it");
    cluster.nodes[1].is_stalled = false;
    revision_of(cluster.wait_for(write));
}

#[test]
fn resting_followers_replace_a_leader_whose_copy_closes() {
    let mut cluster = started(13);
    cluster.run_until(is_resting);
    cluster.run_for(SECOND / 10);
    cluster.with(0, super::super::Group::destroy);
    cluster.run_for(2 * SECOND);
    assert!(cluster.present_leader().is_some());
}

#[test]
fn polls_get_only_their_keys_from_the_entries_of_one_turn() {
    let mut cluster = started(14);
    let after = Some(cluster.status(0).applied);
    let ranges = [KeyRange::prefix("b".into()), KeyRange::key("c".into())];
    let polls = ranges.map(|range| {
        let (len_max, wait_ms) = (1 << 20, 5000);
        let poll = ShardRequest::Events {
            range,
            after,
            len_max,
            wait_ms,
        };
        cluster.send(0, poll)
    });
    let writes = ["b2", "c", "a", "b1", "c1"].map(|key| cluster.send(0, put(key, "")));
    let last = revision_of(cluster.wait_for(writes[4]));
    for (poll, expected) in polls.into_iter().zip([&["b2", "b1"][..], &["c"]]) {
        let (events, through) = events_of(cluster.wait_for(poll));
        let keys = Vec::from_iter(events.into_iter().map(|event| event.key));
        assert_eq!(keys, expected);
        assert_eq!(through, last);
    }
}

#[test]
fn group_6_a_poll_waits_for_events_and_pages_through_a_backlog() {
    let mut cluster = started(7);
    let start = cluster.status(1).applied;
    let poll = cluster.send(1, events_after(start, 5000));
    let write = |n| revision_of(cluster.call(0, put("a", format!("{n}"))));
    let written = Vec::from_iter((0..4).map(write));
    assert_eq!(events_of(cluster.wait_for(poll)).0[0].revision, written[0]);
    cluster.converge();

    let mut cursor = start;
    for revision in written {
        let page = ShardRequest::Events {
            range: KeyRange::ALL,
            after: Some(cursor),
            len_max: 1,
            wait_ms: 0,
        };
        let (events, through) = events_of(cluster.call(2, page));
        assert_eq!(
            (events.len(), events[0].revision, through),
            (1, revision, revision)
        );
        cursor = through;
    }
    assert_eq!(
        events_of(cluster.call(2, events_after(cursor, 50))),
        (Vec::new(), cursor)
    );

    let keys_only = ShardRequest::Events {
        range: KeyRange::ALL,
        after: Some(start),
        len_max: crate::model::Event::KEYS_ONLY,
        wait_ms: 0,
    };
    let (events, through) = events_of(cluster.call(2, keys_only));
    assert_eq!((events.len(), through), (4, cursor));
    assert!(
        events
            .iter()
            .all(|event| event.key == "a" && event.size() == 1)
    );

    let poll = cluster.send(2, events_after(cursor, 9000));
    cluster.network.isolated.insert(2);
    assert_eq!(cluster.wait_for(poll), Err(Error::NotLeader));
}

#[test]
fn a_returning_follower_catches_up_from_the_log_or_from_a_snapshot() {
    for (history, takes_snapshot) in [(300 * SECOND, false), (Duration::ZERO, true)] {
        let mut cluster = Cluster::new(8, 3, 3);
        cluster.history = history;
        cluster.converge();
        let slot = |cluster: &Cluster| cluster.process(2).store.copies().unwrap()[0].slot;
        let before = slot(&cluster);
        cluster.crash(2);
        for n in 0..20 {
            revision_of(cluster.call(0, put(&format!("{n}"), vec![7; 500])));
        }
        cluster.run_for(4 * SECOND);
        cluster.start(2);
        cluster.converge();
        assert_eq!(slot(&cluster) != before, takes_snapshot);
        assert_eq!(cluster.process(2).store.copies().unwrap().len(), 1);
    }
}

#[test]
fn a_follower_that_has_the_dropped_entries_catches_up_without_a_snapshot() {
    let mut cluster = Cluster::new(9, 3, 3);
    cluster.history = Duration::ZERO;
    cluster.converge();
    cluster.crash(2);
    let revision = revision_of(cluster.call(0, put("a", "1")));
    cluster.start(2);
    // The follower stores the entry, but loses its acknowledgement and its commit index.
    cluster.run_until(|cluster| cluster.status(2).last == revision);
    cluster.network.isolated.insert(2);
    cluster.step();
    cluster.crash(2);
    cluster.run_until(|cluster| cluster.status(0).floor == revision);
    cluster.network.isolated.clear();
    cluster.start(2);
    let before = cluster.process(2).store.copies().unwrap().remove(0);
    assert!(before.applied.position.index < before.last.index);
    cluster.converge();
    assert_eq!(
        cluster.process(2).store.copies().unwrap()[0].slot,
        before.slot
    );
}
