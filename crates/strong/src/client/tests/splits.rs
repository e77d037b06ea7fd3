//! Tests of requests that meet a split, and of range shards.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;
use crate::model::{Item, NewLease, ReadMode, Scan};

/// Splits the shard of each of `keys` in turn, starting with one shard.
fn split<K: AsRef<[u8]>>(is_ranged: bool, keys: &[K]) -> Layout {
    let mut sharding = layout(1).sharding.splittable(is_ranged);
    for key in keys.iter().map(K::as_ref) {
        let shard = sharding.of_key(key);
        let boundary = sharding.boundary_at(shard, key);
        if boundary.is_some() == is_ranged {
            sharding = sharding.after_split(shard, boundary.as_ref());
        }
    }
    Layout {
        sharding,
        ..layout(1)
    }
}

pub(super) fn ranges(boundaries: &[&str]) -> Layout {
    split(true, boundaries)
}

pub(super) fn called(running: &mut Running) -> Vec<u16> {
    running
        .take_calls()
        .iter()
        .map(|call| call.shard.get())
        .collect()
}

pub(super) fn scan(range: KeyRange, limit: u32, reverse: bool) -> ScanRequest {
    let scan = Scan {
        range,
        reverse,
        keys_only: false,
        limit,
        len_max: 1 << 20,
    };
    ScanRequest {
        scan,
        mode: ReadMode::Leader,
        cursor: None,
        snapshot: false,
    }
}

/// Answers the calls of a scan as the shards of `actual` would. Returns the page and the number of calls.
pub(super) fn serve(
    mut running: Running,
    actual: &Sharding,
    keys: &BTreeSet<Bytes>,
) -> (ScanPage, usize) {
    for count in 1..1000 {
        let Call { shard, request } = running.calls.pop().unwrap();
        assert!(running.calls.iter().all(|other| other.shard != shard));
        let result = match request {
            ShardRequest::Scan { .. } | ShardRequest::Transact { .. }
                if actual.successors(shard).is_some() =>
            {
                running.client.follow(actual);
                Err(Error::Moved)
            }
            ShardRequest::Scan { scan, .. } | ShardRequest::ScanPinned { scan, .. } => {
                let own = keys
                    .iter()
                    .filter(|key| scan.range.contains(key) && actual.owns(shard, key));
                let mut items = Vec::from_iter(own.map(|key| Item {
                    key: key.clone(),
                    record: Record::default(),
                }));
                if scan.reverse {
                    items.reverse();
                }
                let limit = scan.limit as usize;
                let resume_after = (items.len() > limit).then(|| items[limit - 1].key.clone());
                items.truncate(limit);
                let page = Page {
                    items,
                    resume_after,
                    revision: Revision::new(1),
                };
                Ok(ShardResponse::Page { page })
            }
            _ => {
                let revisions = actual.shards().map(|_| Revision::new(1)).collect();
                results(vec![OpResult::Pinned { revisions }])
            }
        };
        match running.respond(shard, result) {
            Some(Ok(Response::Page(page))) => return (page, count),
            other => assert_eq!(other, None),
        }
    }
    panic!("the scan does not end");
}

pub(super) fn keys() -> impl Strategy<Value = Bytes> {
    "[-/ab]{1,3}".prop_map(Bytes::from)
}

proptest! {
    #[test]
    fn scan_returns_every_key_once_while_shards_split(
        stored in prop::collection::btree_set(keys(), 0..40),
        splits in prop::collection::vec(keys(), 10),
        range in prop::option::of((keys(), prop::option::of(keys()))),
        (limit, before) in (1u32..8, 0usize..8),
        (is_ranged, reverse, snapshot) in any::<(bool, bool, bool)>(),
    ) {
        let range = range.map_or(KeyRange::ALL, |(start, end)| KeyRange { start, end });
        let mut request = ScanRequest { snapshot, ..scan(range.clone(), limit, reverse) };
        let mut found = Vec::new();
        for known in (before..).step_by(2) {
            let [known, actual] = [known, known + 2].map(|n| split(is_ranged, &splits[..n.min(10)]));
            let running = Running::start(&known, Request::Scan(request.clone())).unwrap();
            let (page, _) = serve(running, &actual.sharding, &stored);
            prop_assert!(page.watch.select(&actual, &range).is_ok());
            let covered = stored.iter().filter(|key| page.token.range().contains(key));
            prop_assert_eq!(covered.count(), page.items.len());
            found.extend(page.items.into_iter().map(|item| item.key));
            request.cursor = page.cursor;
            if request.cursor.is_none() {
                break;
            }
        }
        if reverse {
            found.reverse();
        }
        prop_assert_eq!(found, Vec::from_iter(stored.into_iter().filter(|key| range.contains(key))));
    }
}

#[test]
fn page_reads_one_of_64_range_shards() {
    let keys = Vec::from_iter((0..64).map(|n| Bytes::from(format!("{n:02}/a"))));
    let (layout, stored) = (split(true, &keys[1..]), BTreeSet::from_iter(keys));
    for reverse in [false, true] {
        let start =
            || Running::start(&layout, Request::Scan(scan(KeyRange::ALL, 1, reverse))).unwrap();
        let (page, calls) = serve(start(), &layout.sharding, &stored);
        assert_eq!((page.watch.revisions().len(), calls), (64, 64));
        let mut informed = start();
        informed.client.assume(|shard| page.watch.get(shard));
        assert_eq!(serve(informed, &layout.sharding, &stored), (page, 1));
    }
}

#[test]
fn range_delete_runs_only_on_the_shards_of_its_range() {
    let range = KeyRange {
        start: "c".into(),
        end: Some("e".into()),
    };
    let shards = Operation::DeleteRange { range }.shards(&ranges(&["b", "d", "f"]).sharding);
    assert_eq!(shards, [3, 5].map(ShardId::new));
}

pub(super) fn deletes(keys: &[&'static str], independent: bool) -> Transaction {
    let then = keys
        .iter()
        .map(|&key| Operation::Delete { key: key.into() })
        .collect();
    Transaction {
        then,
        independent,
        ..Transaction::default()
    }
}

#[test]
fn batch_follows_two_splits_and_selects_its_results_from_an_inherited_record() {
    let deleted =
        |counts: &[u64]| Vec::from_iter(counts.iter().map(|&keys| OpResult::Deleted { keys }));
    let request = Request::Transact(deletes(&["z", "a", "n"], true));
    let mut running = Running::start(&ranges(&[]), request).unwrap();
    running.take_calls();
    for (parent, after, children) in [
        (0, ranges(&["m"]), [1, 2]),
        (2, ranges(&["m", "x"]), [3, 4]),
    ] {
        running.client.follow(&after.sharding);
        assert_eq!(
            running.respond(ShardId::new(parent), Err(Error::Moved)),
            None
        );
        assert_eq!(called(&mut running), children);
    }
    running.respond(ShardId::new(4), results(deleted(&[10, 30])));
    running.respond(ShardId::new(3), results(deleted(&[10, 30])));
    let outcome = running.respond(B, results(deleted(&[20])));
    assert_eq!(
        outcome,
        Some(Ok(Response::Verdict(verdict(deleted(&[10, 20, 30])))))
    );
}

#[test]
fn watch_2_parent_is_read_to_its_seal_before_the_children_of_the_range() {
    let start = || {
        let request = WatchRequest {
            range: KeyRange::prefix("x".into()),
            cursor: Some(WatchCursor::new(&ranges(&[]), [(A, Revision::new(49))])),
            len_max: 1,
            wait: Duration::ZERO,
        };
        Running::start(&ranges(&["m"]), Request::Watch(request)).unwrap()
    };
    let (mut running, floor) = (start(), Revision::new(50));
    assert_eq!(called(&mut running), [0]);
    running.respond(
        A,
        Ok(ShardResponse::Events {
            events: Vec::new(),
            through: floor,
        }),
    );
    assert!(
        matches!(running.calls[0].request, ShardRequest::Events { after: Some(at), .. } if at.get() == 100)
    );
    assert_eq!(called(&mut running), [2]);
    let removed = start().respond(A, Err(Error::Moved));
    assert_eq!(removed, Some(Err(Error::HistoryCompacted { floor })));
}

#[test]
fn rules_apply_before_the_first_split() {
    let (hashed, ranged) = (split::<&str>(false, &[]), ranges(&[]));
    let start = |layout, transaction| Running::start(layout, Request::Transact(transaction));
    for layout in [&hashed, &ranged] {
        for (other, is_together) in [("ann/1", true), ("bob", false)] {
            let mut transaction = deletes(&["ann", other], false);
            let verdict = Verdict {
                revision: Revision::new(5),
                ..Verdict::default()
            };
            let whole = Some(Ok(Response::Verdict(verdict.clone())));
            let outcome = start(layout, transaction.clone())
                .unwrap()
                .respond(A, Ok(ShardResponse::Verdict { verdict }));
            assert_eq!(outcome == whole, is_together);
            transaction.otherwise = transaction.then.split_off(1);
            assert_eq!(start(layout, transaction).is_ok(), is_together);
        }
    }
    let lease = LeaseId::at(hashed.sharding.position(b"ann"), 1);
    let grant = Operation::Grant {
        lease: NewLease::Chosen { id: lease },
        ttl_seconds: 1,
    };
    assert!(matches!(
        start(&ranged, Transaction::of(grant)),
        Err(Error::Invalid { .. })
    ));
}

#[test]
fn revision_covers_several_shards_only_up_to_the_seal_of_their_parent() {
    let layout = ranges(&["m"]);
    let start = |prefix: &'static str, after| {
        WatchCursor::after_revision(
            &layout,
            &KeyRange::prefix(prefix.into()),
            Revision::new(after),
        )
    };
    let cursor =
        |shard, after| WatchCursor::new(&layout, [(ShardId::new(shard), Revision::new(after))]);
    assert_eq!(start("", 50), Ok(cursor(0, 50)));
    assert_eq!(start("x", 7), Ok(cursor(0, 7)));
    assert_eq!(start("x", 120), Ok(cursor(2, 120)));
    assert_eq!(start("", 120), Err(Error::revision_across_shards()));
    let reached = [cursor(0, 50), cursor(2, 119), cursor(2, 120)]
        .map(|one| one.has_reached(&cursor(2, 120), &layout));
    assert_eq!(reached, [false, false, true]);
    assert!(cursor(2, 100).has_reached(&cursor(0, 50), &layout));

    for (revision, is_valid) in [(50, true), (120, false)] {
        let request = Box::new(scan(KeyRange::ALL, 10, false));
        let at = crate::model::Moment::Revision {
            revision: Revision::new(revision),
        };
        assert_eq!(
            Running::start(&layout, Request::ScanAt { request, at }).is_ok(),
            is_valid
        );
    }
}
