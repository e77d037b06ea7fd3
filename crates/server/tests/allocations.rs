//! Checks the number of allocations per request, which is the same on every machine.

#[path = "../examples/count/constant.rs"]
mod constant;
#[path = "../examples/count/load.rs"]
mod load;
#[path = "../examples/count/stream.rs"]
mod stream;

use std::alloc::System;

use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};

use crate::load::{Bench, Load};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

const REQUESTS: u32 = 512;

/// Returns the mean number of allocations per request, over all threads.
fn allocations(mut bench: Bench) -> f64 {
    bench.run(REQUESTS); // warm up, so that the buffers reach their final sizes
    let region = Region::new(ALLOCATOR);
    bench.run(REQUESTS);
    let change = region.change();
    (change.allocations + change.reallocations) as f64 / f64::from(REQUESTS)
}

// This file has only one test, because concurrent tests would disturb the count.
#[test]
#[ignore = "slow"]
fn requests_allocate_little_more_than_constant_responses() {
    for (load, more) in [
        (Load::Get, 1.5),
        (Load::GetCached, 1.5),
        (Load::GetWithToken, 1.5),
        (Load::Put, 9.0),
    ] {
        let ringwood = allocations(Bench::of_node(load));
        let bare = allocations(Bench::of_constants(load));
        assert!(
            ringwood <= bare + more,
            "{load:?}: {ringwood} allocations, a constant answer {bare}"
        );
    }
}
