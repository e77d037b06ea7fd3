//! Tests of merged scans, their cursors and their range tokens.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;
use crate::model::{Condition, Item, RangeState, ReadMode, Scan};

fn item(key: u8) -> Item {
    Item {
        key: vec![key].into(),
        record: Record {
            revision: Revision::new(u64::from(key) * 37 % 101 + 1),
            ..Record::default()
        },
    }
}

fn stored(layout: &Layout, keys: &BTreeSet<u8>, shard: ShardId, range: &KeyRange) -> Vec<Item> {
    let items = keys.iter().map(|&key| item(key));
    items
        .filter(|item| range.contains(&item.key) && layout.sharding.of_key(&item.key) == shard)
        .collect()
}

fn first_page(limit: u32, reverse: bool, snapshot: bool) -> ScanRequest {
    let scan = Scan {
        range: KeyRange::ALL,
        reverse,
        keys_only: false,
        limit,
        len_max: 1 << 20,
    };
    ScanRequest {
        scan,
        mode: ReadMode::Leader,
        cursor: None,
        snapshot,
    }
}

/// Reads one page from shards that return at most `shard_limit` items. The revision of a shard is
/// `revision`, and a cut pins it there.
fn read_page(
    layout: &Layout,
    keys: &BTreeSet<u8>,
    request: &ScanRequest,
    (shard_limit, revision): (usize, Revision),
) -> ScanPage {
    let mut running = Running::start(layout, Request::Scan(request.clone())).unwrap();
    loop {
        let Call {
            shard,
            request: call,
        } = running.calls.pop().unwrap();
        let page = |scan: Scan, revision| {
            let mut items = stored(layout, keys, shard, &scan.range);
            if scan.reverse {
                items.reverse();
            }
            let limit = shard_limit.min(scan.limit as usize);
            let resume_after = (items.len() > limit).then(|| items[limit - 1].key.clone());
            items.truncate(limit);
            let page = Page {
                items,
                resume_after,
                revision,
            };
            Ok(ShardResponse::Page { page })
        };
        let response = match call {
            ShardRequest::Scan { scan, .. } if !request.snapshot || scan.range.is_empty() => {
                page(scan, revision)
            }
            ShardRequest::ScanPinned { scan, revision } => {
                assert_eq!(revision, Revision::new(1));
                page(scan, revision)
            }
            ShardRequest::Transact { .. } => {
                let revisions = layout.sharding.shards().map(|_| revision).collect();
                results(vec![OpResult::Pinned { revisions }])
            }
            other => panic!("unexpected call: {other:?}"),
        };
        if let Some(outcome) = running.respond(shard, response) {
            let Ok(Response::Page(page)) = outcome else {
                panic!("not a page: {outcome:?}");
            };
            return page;
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn pages_return_every_key_once_and_their_tokens_match_the_shards(
        keys in prop::collection::btree_set(any::<u8>(), 0..40),
        shards in prop::sample::select(vec![1, 4]),
        (limit, shard_limit) in (1u32..12, 1usize..12),
        (reverse, snapshot) in any::<(bool, bool)>(),
    ) {
        let layout = layout(shards);
        let mut request = first_page(limit, reverse, snapshot);
        let mut found = Vec::new();
        for revision in (1..).map(Revision::new) {
            let page = read_page(&layout, &keys, &request, (shard_limit, revision));
            prop_assert!(page.items.len() <= limit as usize);
            prop_assert!(page.watch.revisions().iter().all(|(_, at)| at.get() == 1));
            let token: RangeToken = page.token.to_string().parse().unwrap();
            let mut covered = 0;
            for condition in token.conditions(&layout).unwrap() {
                let Condition::Range { shard, range, state } = condition else { unreachable!() };
                let mut present = RangeState::default();
                for item in stored(&layout, &keys, shard, &range) {
                    present.add(item.record.revision);
                }
                prop_assert_eq!(state, present);
                covered += state.keys;
            }
            prop_assert_eq!(covered, page.items.len() as u64);
            found.extend(page.items.iter().map(|item| item.key[0]));
            request.cursor = page.cursor.map(|cursor| cursor.to_string().parse().unwrap());
            if request.cursor.is_none() {
                break;
            }
        }
        if reverse {
            found.reverse();
        }
        prop_assert_eq!(found, Vec::from_iter(keys));
    }

    #[test]
    fn any_text_is_refused_as_a_cursor(text in "[A-Za-z0-9_-]{0,40}|.*") {
        prop_assert!(text.parse::<ScanCursor>().is_err());
        prop_assert!(text.parse::<WatchCursor>().is_err());
    }
}

#[test]
fn cut_locks_nothing_while_a_shard_is_unavailable() {
    let request = Request::Scan(first_page(1, false, true));
    let mut running = Running::start(&layout(2), request).unwrap();
    let page = Page::default();
    assert_eq!(running.respond(A, Ok(ShardResponse::Page { page })), None);
    let outcome = running.respond(B, Err(Error::NoLeader));
    assert_eq!(outcome, Some(Err(Error::NoLeader)));
    let is_read = |call: &Call| call.request.read_mode().is_some();
    assert!(running.calls.iter().all(is_read));
}

#[test]
fn later_stale_page_is_at_least_as_new_as_the_watch_cursor() {
    let stale = |min_revision| ReadMode::Stale {
        max_stale_ms: None,
        min_revision,
    };
    let (mut request, start) = (first_page(1, false, false), Revision::new(7));
    request.mode = stale(Revision::NONE);
    request.cursor = read_page(&layout(2), &[1, 2].into(), &request, (9, start)).cursor;
    let running = Running::start(&layout(2), Request::Scan(request)).unwrap();
    let modes = running.calls.iter().map(|call| call.request.read_mode());
    assert_eq!(Vec::from_iter(modes), [Some(stale(start)); 2]);
}

#[test]
fn cursor_is_refused_for_another_namespace_direction_or_purpose() {
    let mut request = first_page(1, false, false);
    let page = read_page(&layout(2), &[1, 2].into(), &request, (9, Revision::new(1)));
    let text = page.cursor.as_ref().unwrap().to_string();
    assert!(text[..text.len() - 1].parse::<ScanCursor>().is_err());
    assert!(text.parse::<WatchCursor>().is_err());

    let other = Layout {
        namespace: NamespaceId::new(2),
        ..layout(2)
    };
    assert!(page.token.conditions(&other).is_err());
    request.cursor = page.cursor;
    for (layout, reverse) in [(other, false), (layout(2), true)] {
        request.scan.reverse = reverse;
        let refused = Running::start(&layout, Request::Scan(request.clone()));
        assert!(matches!(refused, Err(Error::BadCursor { .. })));
    }
}
