//! Tests of requests that meet a merge.

use proptest::prelude::*;

use super::splits::{called, deletes, keys, ranges, scan, serve};
use super::*;

/// The keys `a`, `b` and `c` are in the shards 1, 3 and 4.
fn before() -> Layout {
    ranges(&["b", "c"])
}

/// Shard 5 has replaced the shards 1 and 3.
fn merged() -> Layout {
    Layout {
        sharding: before().sharding.after_merge([1, 3]),
        ..before()
    }
}

/// Splits at each of `keys` in turn, or merges the shards that meet there.
fn toggled(keys: &[Bytes]) -> Layout {
    let mut sharding = ranges(&[]).sharding;
    for key in keys {
        let shard = sharding.of_key(key);
        if let Some(boundary) = sharding.boundary_at(shard, key) {
            sharding = sharding.after_split(shard, Some(&boundary));
        } else if sharding.count() > 2 {
            let mut pairs = sharding.table().unwrap().spans().windows(2);
            let lower = pairs.find(|two| two[1].1 == shard.get()).unwrap()[0].1;
            sharding = sharding.after_merge([lower, shard.get()]);
        }
    }
    Layout {
        sharding,
        ..before()
    }
}

fn boundaries() -> impl Strategy<Value = Vec<Bytes>> {
    prop::collection::vec("[ab][-a]?".prop_map(Bytes::from), 16)
}

fn range() -> impl Strategy<Value = KeyRange> {
    let bounds = prop::option::of((keys(), prop::option::of(keys())));
    bounds.prop_map(|one| one.map_or(KeyRange::ALL, |(start, end)| KeyRange { start, end }))
}

fn watch(layout: &Layout, range: KeyRange, cursor: Option<WatchCursor>) -> Result<Running, Error> {
    Running::start(
        layout,
        Request::Watch(WatchRequest {
            range,
            cursor,
            len_max: 1,
            wait: Duration::ZERO,
        }),
    )
}

fn cursor(positions: &[(u16, u64)]) -> WatchCursor {
    WatchCursor::new(
        &before(),
        positions
            .iter()
            .map(|&(shard, at)| (ShardId::new(shard), Revision::new(at))),
    )
}

fn read_through(index: u64) -> Result<ShardResponse, Error> {
    Ok(ShardResponse::Events {
        events: Vec::new(),
        through: Revision::new(index),
    })
}

fn empty_page(cursor: WatchCursor) -> Outcome {
    Ok(Response::Events(WatchPage {
        events: Vec::new(),
        cursor,
    }))
}

proptest! {
    #[test]
    fn outdated_scan_returns_every_key_once(
        stored in prop::collection::btree_set(keys(), 0..20),
        (steps, range, known) in (boundaries(), range(), 0usize..16),
        (reverse, snapshot) in any::<(bool, bool)>(),
    ) {
        let (request, actual) = (ScanRequest { snapshot, ..scan(range.clone(), 100, reverse) }, toggled(&steps));
        let running = Running::start(&toggled(&steps[..known]), Request::Scan(request)).unwrap();
        let (page, _) = serve(running, &actual.sharding, &stored);
        prop_assert!(page.watch.select(&actual, &range).is_ok());
        let mut found = Vec::from_iter(page.items.into_iter().map(|item| item.key));
        found.sort();
        prop_assert_eq!(found, Vec::from_iter(stored.into_iter().filter(|key| range.contains(key))));
    }

    #[test]
    fn watch_2_old_cursor_reads_overlapping_shards_once_and_in_order(
        (steps, range, known) in (boundaries(), range(), 0usize..16),
    ) {
        assert_old_cursor_reads_in_order(&steps, known, &range);
    }
}

/// The key `b` is placed at `b/`, after the end of this range. Two shards can therefore overlap each
/// other and the range, and yet share none of its keys.
#[test]
fn watch_2_range_may_have_a_key_in_a_distant_shard() {
    let steps = "b- ba b- a- b a- b- b a a a b a b a a".split(' ');
    let steps = Vec::from_iter(steps.map(Bytes::from));
    assert_old_cursor_reads_in_order(
        &steps,
        0,
        &KeyRange {
            start: "-".into(),
            end: Some("b-".into()),
        },
    );
}

/// Resumes a watch whose cursor knows the first `known` of `steps`. The owners of each key must be read
/// once, from the oldest to the newest.
fn assert_old_cursor_reads_in_order(steps: &[Bytes], known: usize, range: &KeyRange) {
    let at = |layout: &Layout, index| {
        let shards = layout.sharding.of_range(range).into_iter();
        WatchCursor::new(layout, shards.map(|shard| (shard, Revision::new(index))))
    };
    let (actual, old) = (toggled(steps), at(&toggled(&steps[..known]), 1));
    let mut running = watch(&actual, range.clone(), Some(old)).unwrap();
    let (mut read, mut outcome) = (Vec::new(), None);
    while let Some(Call { shard, .. }) = running.calls.pop() {
        assert!(!read.contains(&shard));
        read.push(shard);
        outcome = running.respond(shard, read_through(300));
    }
    let mut keys = vec![String::new()];
    for _ in 0..3 {
        keys = Vec::from_iter(
            keys.iter()
                .flat_map(|key| "-/ab".chars().map(move |last| format!("{key}{last}"))),
        );
        for key in keys.iter().filter(|key| range.contains(key.as_bytes())) {
            let owners = read
                .iter()
                .filter(|&&one| actual.sharding.owns(one, key.as_bytes()));
            assert!(owners.is_sorted(), "{key} in {read:?}");
        }
    }
    assert_eq!(outcome, Some(empty_page(at(&actual, 300))));
}

#[test]
fn watch_2_child_waits_for_both_parents() {
    let start = |positions| {
        watch(
            &merged(),
            KeyRange::before("c".into()),
            Some(cursor(positions)),
        )
    };
    let mut running = start(&[(1, 150), (3, 120)]).unwrap();
    assert_eq!(called(&mut running), [3]);
    assert_eq!(
        running.respond(ShardId::new(3), read_through(149)),
        Some(empty_page(cursor(&[(1, 150), (3, 149)])))
    );
    assert_eq!(called(&mut start(&[(1, 150), (3, 150)]).unwrap()), [5]);
    assert!(matches!(start(&[(1, 150)]), Err(Error::BadCursor { .. })));
}

#[test]
fn new_watch_that_finds_one_parent_retired_covers_both() {
    let mut running = watch(&before(), KeyRange::before("c".into()), None).unwrap();
    running.respond(ShardId::new(1), read_through(120));
    running.client.follow(&merged().sharding);
    assert_eq!(
        running.respond(ShardId::new(3), Err(Error::Moved)),
        Some(empty_page(cursor(&[(1, 120), (3, 150)])))
    );
}

#[test]
fn batch_with_an_idempotency_key_sends_a_merged_shard_its_whole_part_once() {
    for (has_key, second, resent) in [
        (true, Error::Moved, &["b", "a"][..]),
        (true, Error::OutcomeUnknown, &["b", "a"]),
        (false, Error::Moved, &["b", "a"]),
        (false, Error::OutcomeUnknown, &["a"]),
    ] {
        let mut batch = deletes(&["b", "a", "c"], true);
        if has_key {
            batch = batch.with_idempotency_key("id".into());
        }
        let mut running = Running::start(&before(), Request::Transact(batch.clone())).unwrap();
        running.take_calls();
        running.client.follow(&merged().sharding);
        running.respond(ShardId::new(1), Err(Error::Moved));
        assert_eq!(running.calls, []);
        running.respond(ShardId::new(3), Err(second));
        let transaction = Transaction {
            then: deletes(resent, true).then,
            ..batch
        };
        assert_eq!(
            running.calls,
            [Call {
                shard: ShardId::new(5),
                request: ShardRequest::Transact { transaction }
            }]
        );
    }
}

#[test]
fn cut_starts_again_if_equally_many_other_shards_were_pinned() {
    let request = ScanRequest {
        snapshot: true,
        ..scan(KeyRange::ALL, 10, false)
    };
    let mut running = Running::start(&before(), Request::Scan(request)).unwrap();
    for call in running.take_calls() {
        let page = Page {
            items: Vec::new(),
            resume_after: None,
            revision: Revision::new(1),
        };
        running.respond(call.shard, Ok(ShardResponse::Page { page }));
    }
    let actual = toggled(&["b", "c", "c", "d"].map(Bytes::from));
    let (page, _) = serve(running, &actual.sharding, &[].into());
    assert_eq!(page.watch, cursor(&[(1, 1), (6, 1), (7, 1)]));
}
