//! Tests of watches over two shards, both of which start at revision 10.

use super::*;
use crate::model::{Change, DeleteCause, Event};

fn cursor(a: u64, b: u64) -> WatchCursor {
    WatchCursor::new(&layout(2), [(A, Revision::new(a)), (B, Revision::new(b))])
}

fn watch(cursor: Option<WatchCursor>, len_max: u32) -> Result<Running, Error> {
    let request = WatchRequest {
        range: KeyRange::ALL,
        cursor,
        len_max,
        wait: Duration::from_secs(5),
    };
    Running::start(&layout(2), Request::Watch(request))
}

fn started(len_max: u32) -> Running {
    watch(Some(cursor(10, 10)), len_max).unwrap()
}

fn events(revisions: &[u64]) -> Vec<Event> {
    let event = |&revision| Event {
        revision: Revision::new(revision),
        key: "key".into(),
        previous: crate::model::Previous::Unknown,
        rows: None,
        change: Change::Delete {
            cause: DeleteCause::Requested,
        },
    };
    revisions.iter().map(event).collect()
}

fn read(revisions: &[u64], through: u64) -> Result<ShardResponse, Error> {
    Ok(ShardResponse::Events {
        events: events(revisions),
        through: Revision::new(through),
    })
}

fn delivered(revisions: &[u64], cursor: WatchCursor) -> Option<Outcome> {
    let events = events(revisions);
    Some(Ok(Response::Events(WatchPage { events, cursor })))
}

fn waits(running: &mut Running) -> Vec<u32> {
    let calls = running.take_calls().into_iter();
    let waits = calls.map(|call| match call.request {
        ShardRequest::Events { wait_ms, .. } => wait_ms,
        other => panic!("unexpected call: {other:?}"),
    });
    waits.collect()
}

#[test]
fn watch_without_a_cursor_returns_the_present_position() {
    let mut running = watch(None, 100).unwrap();
    assert_eq!(running.respond(A, read(&[], 4)), None);
    assert_eq!(
        running.respond(B, read(&[], 6)),
        delivered(&[], cursor(4, 6))
    );
    assert_eq!(waits(&mut running), [0, 0]);
}

#[test]
fn busy_shard_does_not_starve_the_other() {
    let mut running = started(100);
    assert_eq!(running.respond(A, read(&[11], 12)), None);
    let outcome = running.respond(B, read(&[15], 15));
    assert_eq!(outcome, delivered(&[11, 15], cursor(12, 15)));
}

#[test]
fn idle_watch_waits_on_all_shards_and_ends_with_the_first_event() {
    let mut running = started(100);
    assert_eq!(running.respond(A, read(&[], 11)), None);
    assert_eq!(running.respond(B, read(&[], 10)), None);
    assert_eq!(waits(&mut running), [0, 0, 5000, 5000]);
    let outcome = running.respond(B, read(&[13], 13));
    assert_eq!(outcome, delivered(&[13], cursor(11, 13)));
}

#[test]
fn long_backlog_without_events_does_not_wait_for_the_idle_shard() {
    let mut running = started(100);
    assert_eq!(running.respond(A, read(&[], 10)), None);
    for through in [20, 30, 40] {
        running.take_calls();
        assert_eq!(running.respond(B, read(&[], through)), None);
        assert!(matches!(running.calls[..], [Call { shard: B, .. }]));
    }
    let outcome = running.respond(B, read(&[45], 50));
    assert_eq!(outcome, delivered(&[45], cursor(10, 50)));
}

#[test]
fn watch_1_position_passes_no_dropped_event_and_never_moves_back() {
    for from_b in [read(&[15], 15), read(&[], 7)] {
        let mut running = started(1);
        assert_eq!(running.respond(A, read(&[11], 11)), None);
        assert_eq!(running.respond(B, from_b), delivered(&[11], cursor(11, 10)));
    }
}

#[test]
fn unavailable_shard_is_reported_only_if_there_are_no_events() {
    let mut running = started(100);
    assert_eq!(running.respond(A, read(&[11], 11)), None);
    assert_eq!(running.wake(), delivered(&[11], cursor(11, 10)));

    let mut running = started(100);
    assert_eq!(running.respond(B, Err(Error::NoLeader)), None);
    assert_eq!(running.respond(A, read(&[], 10)), None);
    running.now = running.now.after(Duration::from_secs(5));
    assert_eq!(
        running.respond(A, read(&[], 10)),
        Some(Err(Error::NoLeader))
    );
}

#[test]
fn compaction_is_reported_although_another_shard_has_events() {
    let mut running = started(100);
    let floor = Revision::new(20);
    assert_eq!(running.respond(A, read(&[11], 11)), None);
    let outcome = running.respond(B, Err(Error::HistoryCompacted { floor }));
    assert_eq!(outcome, Some(Err(Error::HistoryCompacted { floor })));
}

#[test]
fn cursor_that_lacks_a_shard_is_refused() {
    let narrow = WatchCursor::new(&layout(2), [(A, Revision::new(10))]);
    assert!(matches!(
        watch(Some(narrow), 100),
        Err(Error::BadCursor { .. })
    ));
}
