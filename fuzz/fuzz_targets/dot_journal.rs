//! Replays arbitrary bytes as a record of the dot journal, on a simulated disk.
#![no_main]

use std::sync::Arc;

use ringwood_env::faulty::FaultyDisk;
use ringwood_lsm::{Db, Options};

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let mut options = Options::new("store");
    options.disk = Arc::new(FaultyDisk::new(1));
    options.threads = 0;
    options.memory_budget = 4 << 20;
    options.log_segment_len = 1 << 20;
    let db = Db::open(options).expect("the disk has no faults");
    ringwood_node::fuzz::dot_journal(&db, bytes);
});
