//! Pages that end early because of deleted keys, expired keys or their time limit.

use std::collections::BTreeSet;

use bytes::Bytes;
use proptest::prelude::*;
use ringwood_node::{BatchItem, DEFAULT_NAMESPACE as NS, Put, Scan, Ttl};
use ringwood_types::PartitionCount;

use super::scan;
use crate::world::{START, World, bytes, put};

fn world(partitions: u32, skips_max: usize) -> World {
    World::with(|config| {
        config.engine.threads = 0;
        config.partitions = PartitionCount::new(partitions);
        config.page_skips_max = skips_max;
    })
}

fn key(number: u16) -> Bytes {
    bytes(format!("{number:04}"))
}

/// Writes `count` keys. All but the `live` ones are then deleted, or expire.
fn fill(world: &World, count: u16, live: &BTreeSet<u16>, expire: bool) {
    let item = |number| {
        let ttl = match expire && !live.contains(&number) {
            true => Ttl::Seconds(1),
            false => Ttl::Never,
        };
        let put = put(key(number), "value");
        BatchItem::Put(Put { ttl, ..put })
    };
    let delete = |number| BatchItem::Delete {
        key: key(number),
        context: None,
    };
    let deleted = (0..count).filter(|number| !expire && !live.contains(number));
    let items = (0..count).map(item).chain(deleted.map(delete));
    world.batch(NS, items.collect()).unwrap();
    world.pass(2);
}

/// Returns the keys of each page of a scan. If `is_cold`, no page resumes a cached scan.
fn pages(world: &World, mut scan: Scan, is_cold: bool) -> Vec<Vec<Bytes>> {
    let mut pages = Vec::new();
    loop {
        let page = world.page(NS, scan.clone()).unwrap();
        pages.push(page.entries.into_iter().map(|entry| entry.key).collect());
        assert!(pages.len() <= 1000, "the scan makes no progress");
        if page.cursor.is_none() {
            return pages;
        }
        scan.cursor = page.cursor;
        if is_cold {
            world.pass(20);
        }
    }
}

#[test]
fn page_ends_inside_a_run_of_deleted_or_expired_keys() {
    for (partitions, expire) in [(1, false), (16, false), (16, true)] {
        let world = world(partitions, 50);
        fill(&world, 1000, &[500].into(), expire);
        for reverse in [false, true] {
            let pages = pages(&world, Scan { reverse, ..scan(1) }, true);
            assert!((8..40).contains(&pages.len()), "{} pages", pages.len());
            assert!(pages[0].is_empty());
            assert_eq!(pages.concat(), [key(500)]);
        }
    }
}

#[test]
fn deleted_keys_outside_the_range_do_not_shorten_a_page() {
    let world = world(16, 1);
    fill(&world, 1000, &(500..510).collect(), false);
    for reverse in [false, true] {
        let prefix = Some(bytes("050"));
        let scan = Scan {
            prefix,
            reverse,
            ..scan(100)
        };
        let lengths: Vec<usize> = pages(&world, scan, true).iter().map(Vec::len).collect();
        assert_eq!(lengths, [10]);
    }
}

#[test]
fn page_that_is_out_of_time_is_short_and_makes_progress() {
    let world = world(16, 10_000);
    fill(&world, 200, &(0..200).collect(), false);
    let late = Scan {
        until: Some(START),
        ..scan(200)
    };
    let pages = pages(&world, late, true);
    assert!(pages.len() > 1);
    assert_eq!(pages.concat(), Vec::from_iter((0..200).map(key)));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn merge_1_short_pages_list_every_live_key_once(
        live in proptest::collection::btree_set(0u16..150, 0..40),
        partitions in proptest::sample::select(&[1u32, 4, 64][..]),
        (skips_max, limit) in (1usize..30, 1usize..9),
        (expire, reverse, is_cold) in any::<(bool, bool, bool)>(),
    ) {
        let world = world(partitions, skips_max);
        fill(&world, 150, &live, expire);
        let mut listed = pages(&world, Scan { reverse, ..scan(limit) }, is_cold).concat();
        if reverse {
            listed.reverse();
        }
        prop_assert_eq!(listed, Vec::from_iter(live.into_iter().map(key)));
    }
}
