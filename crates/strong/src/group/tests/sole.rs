//! A group with a single member.

use ringwood_lsm::Durability;

use super::*;

#[test]
fn a_write_takes_one_batch_and_no_message() {
    let mut cluster = Cluster::new(1, 1, 1);
    cluster.converge();
    cluster.run_for(SECOND);
    let batches = cluster.process(0).batches;
    let revision = revision_of(cluster.call(0, put("a", "1")));
    cluster.run_for(SECOND);
    assert_eq!(cluster.process(0).batches, batches + 1);
    assert_eq!(cluster.messages_sent, 0);
    let [record] = &cluster.process(0).store.copies().unwrap()[..] else {
        panic!("not one copy");
    };
    assert_eq!(record.applied.position.index.get(), revision.get());
}

#[test]
fn an_idle_group_ends_up_without_history_or_timers() {
    let mut cluster = Cluster::new(1, 1, 1);
    cluster.history = 3 * SECOND;
    let revision = revision_of(cluster.call_leader(put("a", "1")));
    cluster.run_for(2 * SECOND);
    let (events, _) = events_of(cluster.call(0, events_after(Revision::NONE, 0)));
    assert_eq!(events.len(), 1);
    cluster.run_for(3 * SECOND);
    let compacted = Err(Error::HistoryCompacted { floor: revision });
    assert_eq!(cluster.call(0, events_after(Revision::NONE, 0)), compacted);
    // The last timer waits for the flush after which the log can delete its rows.
    cluster.process(0).store.db.flush().unwrap();
    cluster.run_for(11 * SECOND);
    assert_eq!(cluster.process(0).group.next_deadline(), None);
}

#[test]
fn without_history_only_a_watch_makes_the_group_log() {
    let mut cluster = Cluster::new(1, 1, 1);
    cluster.history = Duration::ZERO;
    let first = revision_of(cluster.call_leader(put("a", "1")));
    assert_eq!(cluster.status(0).floor, first);
    cluster.crash(0);
    cluster.start(0);
    let value = value_of(cluster.call_leader(get("a", ReadMode::Leader)));
    assert_eq!(value.unwrap(), "1");

    let (_, cursor) = events_of(cluster.call(0, events_after(first, 0)));
    let second = revision_of(cluster.call(0, put("a", "2")));
    let (events, through) = events_of(cluster.call(0, events_after(cursor, 0)));
    assert_eq!((events.len(), through), (1, second));
}

#[test]
fn without_history_a_watch_can_start_while_a_write_is_in_flight() {
    let mut cluster = Cluster::new(1, 1, 1);
    cluster.history = Duration::ZERO;
    cluster.converge();
    cluster.send(0, put("a", "1"));
    cluster.step();
    let start = ShardRequest::Events {
        range: KeyRange::ALL,
        after: None,
        len_max: 0,
        wait_ms: 0,
    };
    let (_, cursor) = events_of(cluster.call(0, start));
    let second = revision_of(cluster.call(0, put("a", "2")));
    let (events, through) = events_of(cluster.call(0, events_after(cursor, 0)));
    assert_eq!((events.len(), through), (1, second));
}

#[test]
fn a_new_copy_does_not_inherit_the_rows_of_a_lost_record() {
    let mut cluster = Cluster::new(1, 1, 1);
    revision_of(cluster.call_leader(put("a", "1")));
    let log = &cluster.process(0).store.log;
    log.delete_range(&[], &[0xff], Durability::Synced).unwrap();
    cluster.crash(0);
    cluster.start(0);
    assert_eq!(
        value_of(cluster.call_leader(get("a", ReadMode::Leader))),
        None
    );
}

#[test]
fn group_5_revisions_do_not_repeat_after_buffered_writes_are_lost() {
    let mut cluster = Cluster::new(1, 1, 1);
    cluster.converge();
    cluster.durability = Durability::Buffered;
    revision_of(cluster.call(0, put("a", "synced")));
    let lost = revision_of(cluster.call(0, put("a", "buffered")));
    cluster.crash(0);
    cluster.start(0);
    let value = value_of(cluster.call_leader(get("a", ReadMode::Leader)));
    assert_eq!(value.unwrap(), "synced");
    let next = revision_of(cluster.call(0, put("a", "next")));
    assert!(next.get() > lost.get() + (1 << 31));
    let watched = cluster.call(0, events_after(lost, 0));
    assert!(matches!(watched, Err(Error::HistoryCompacted { .. })));

    // An idle group syncs, so the next crash skips nothing.
    cluster.run_for(2 * SECOND);
    cluster.crash(0);
    cluster.start(0);
    assert!(revision_of(cluster.call_leader(put("a", "last"))).get() < next.get() + 10);
}

#[test]
fn a_burst_is_spread_over_batches_that_the_engine_accepts() {
    let mut cluster = Cluster::new(1, 1, 1);
    cluster.converge();
    let send = |n| cluster.send(0, put(&format!("{n}"), vec![7; 5000]));
    for id in Vec::from_iter((0..40).map(send)) {
        revision_of(cluster.wait_for(id));
    }
    cluster.crash(0);
    cluster.start(0);
    cluster.converge();
    assert_eq!(cluster.status(0).usage.keys, 40);
}

#[test]
fn a_destroyed_group_leaves_no_rows() {
    let mut cluster = Cluster::new(1, 1, 1);
    cluster.converge();
    let revision = revision_of(cluster.call(0, put("a", "1")));
    let poll = cluster.send(0, events_after(revision, 5000));
    cluster.with(0, super::super::Group::destroy);
    assert_eq!(cluster.wait_for(poll), Err(Error::NotLeader));
    cluster.run_until(|cluster| cluster.process(0).group.can_be_deleted());
    let store = &cluster.process(0).store;
    for keyspace in [&store.state, &store.log] {
        let rows = crate::log::seek(keyspace, &[], &[0xff], &Default::default());
        assert!(!rows.unwrap().valid());
    }
}

#[test]
fn held_write_keeps_its_durability_when_a_buffered_request_resumes_it() {
    let mut cluster = Cluster::new(1, 1, 1);
    cluster.settings.step_work = crate::program::ROW_WORK;
    cluster.crash(0);
    cluster.start(0);
    cluster.durability = Durability::Buffered;
    revision_of(cluster.call_leader(put("a", "1")));
    // These requests use up the work of one turn.
    for _ in 0..9 {
        cluster.send(0, increment("a"));
    }
    cluster.durability = Durability::Synced;
    let held = cluster.send(0, increment("b"));
    cluster.now = cluster.now.after(Duration::from_millis(1));
    cluster.durability = Durability::Buffered;
    cluster.send(0, put("c", "1"));
    revision_of(cluster.wait_for(held));
    cluster.crash(0);
    cluster.start(0);
    let value = value_of(cluster.call_leader(get("b", ReadMode::Leader)));
    assert_eq!(value.unwrap(), "1");
}
