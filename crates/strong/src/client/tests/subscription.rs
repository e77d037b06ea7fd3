//! The subscription that the watches of a namespace share.

use super::super::subscription::{Next, Subscription};
use super::*;
use crate::model::{Change, Event};

const fn second(n: u64) -> Time {
    Time::from_micros(n * 1_000_000)
}

fn cursor(a: u64) -> WatchCursor {
    WatchCursor::new(&layout(2), [(A, Revision::new(a)), (B, Revision::new(5))])
}

fn request(prefix: &'static str, a: u64) -> WatchRequest {
    WatchRequest {
        range: KeyRange::prefix(prefix.into()),
        cursor: Some(cursor(a)),
        len_max: 1,
        wait: Duration::from_secs(5),
    }
}

fn event(key: &'static str, revision: u64, len: usize) -> Event {
    let record = Record {
        value: vec![0; len].into(),
        ..Record::default()
    };
    Event {
        revision: Revision::new(revision),
        key: key.into(),
        change: Change::Put { record },
        previous: crate::model::Previous::Unknown,
        rows: None,
    }
}

/// Returns a subscription whose shards are both at revision 5.
fn started() -> Subscription {
    let mut shared = Subscription::new(Time::ZERO, &layout(2), &request("", 5), None);
    for shard in [A, B] {
        shared.on_events(second(2), shard, Vec::new(), Revision::new(5));
    }
    shared
}

fn join(shared: &mut Subscription, id: u64, prefix: &'static str, a: u64) -> Next {
    shared.join(second(1), id, request(prefix, a), second(60))
}

#[test]
fn events_end_only_their_own_steps_and_stay_for_the_next_one() {
    let mut shared = started();
    for (id, prefix, a) in [(1, "x", 5), (2, "y", 5), (3, "x", 7)] {
        assert!(matches!(
            join(&mut shared, id, prefix, a),
            Next::WaitUntil(_)
        ));
    }
    let events = [event("x1", 6, 0), event("x2", 6, 0), event("x1", 7, 0)];
    let page = |events: &[Event], a| WatchPage {
        events: events.to_vec(),
        cursor: cursor(a),
    };
    let ended = shared.on_events(second(2), A, events.to_vec(), Revision::new(8));
    assert!(matches!(&ended[..], [(1, Next::Respond(first))] if *first == page(&events[..2], 6)));
    assert!(
        matches!(join(&mut shared, 4, "x", 6), Next::Respond(next) if next == page(&events[2..], 8))
    );
}

#[test]
fn subscription_1_step_behind_the_buffer_leaves_and_a_waiting_step_advances() {
    let mut shared = started();
    join(&mut shared, 1, "x", 5);
    assert!(!shared.is_wasteful());
    shared.on_events(second(2), A, vec![event("y", 6, 5 << 20)], Revision::new(6));
    assert!(shared.is_wasteful());
    assert!(
        matches!(join(&mut shared, 2, "y", 5), Next::Leave(own) if own.cursor == Some(cursor(5)))
    );
    assert!(
        matches!(shared.end_wait(second(2), 1), Some(Next::Leave(own)) if own.cursor == Some(cursor(6)))
    );
}

#[test]
fn subscription_2_silent_shard_or_future_cursor_gets_no_empty_page() {
    for (answering, a, is_idle) in [
        (&[A, B][..], 5, true),
        (&[A], 5, false),
        (&[A, B], 9, false),
    ] {
        let mut shared = started();
        join(&mut shared, 1, "x", a);
        for &shard in answering {
            shared.poll(second(2), shard);
            shared.on_events(second(2), shard, Vec::new(), Revision::new(5));
        }
        assert_eq!(
            matches!(shared.end_wait(second(6), 1).unwrap(), Next::Respond(_)),
            is_idle
        );
    }
}

#[test]
fn subscription_2_events_of_another_shard_do_not_hide_a_future_cursor() {
    let mut shared = started();
    join(&mut shared, 1, "x", 9);
    let mut ended = shared.on_events(second(2), B, vec![event("x", 6, 0)], Revision::new(6));
    for next in [ended.remove(0).1, join(&mut shared, 2, "x", 9)] {
        assert!(matches!(next, Next::Leave(own) if own.cursor == Some(cursor(9))));
    }
}
