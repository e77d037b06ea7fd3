//! Loads many small keys through the node's ordinary batch path, at the lowest cost per key.
//!
//! The keys arrive in storage order: by partition, and then by key. Compactions then move tables
//! instead of merging them. Recovery keeps a prefix of the log, so an interrupted load resumes at
//! the first key that is missing.

use std::time::Instant;

use bytes::Bytes;
use ringwood_node::{Durability, NodeConfig, Routing};
use serde_json::json;

use crate::Result;
use crate::store::{KEY_LEN, Store, digits};

const BATCH_KEYS: usize = 1000;
/// The value of a key is its number modulo this prime, in four digits.
const VALUES: u32 = 9973;

/// Loads the keys below `count`. Prints the number of new keys and the time for each partition.
pub(crate) fn run(mut config: NodeConfig, count: u32) -> Result<()> {
    // This is a server's memtable from a budget of 2 GiB. It determines the size of the tables.
    config.engine.memtable_len = Some(256 << 20);
    config.engine.memory_budget = 2 << 30;
    let store = Store::open(config)?;
    let values: &[_] = Vec::from_iter((0..VALUES).map(digits::<4>)).leak();
    let value = |number| Bytes::from_static(&values[(number % VALUES) as usize]);
    for numbers in by_partition(&store, count) {
        let began = Instant::now();
        let missing = missing(&store, &numbers)?;
        for batch in missing.chunks(BATCH_KEYS) {
            store.put(batch, value, Durability::Buffered)?;
        }
        let seconds = began.elapsed().as_secs_f64();
        println!("{}", json!({ "keys": missing.len(), "seconds": seconds }));
    }
    store.node.engine().flush()?;
    store.settle();
    Ok(store.node.close()?)
}

/// Sorts the keys by partition, which takes four bytes of memory for each.
fn by_partition(store: &Store, count: u32) -> Vec<Vec<u32>> {
    let ring = store.node.identity().ring;
    let mut partitions = Vec::from_iter(ring.partitions().iter().map(|_| Vec::new()));
    for number in 0..count {
        let partition = ring.partition(&digits::<KEY_LEN>(number), Routing::WholeKey);
        partitions[partition.index()].push(number);
    }
    partitions
}

/// Finds the keys of a partition that are not stored yet, by binary search.
fn missing<'a>(store: &Store, numbers: &'a [u32]) -> Result<&'a [u32]> {
    let (mut low, mut high) = (0, numbers.len());
    while low < high {
        let middle = low.midpoint(high);
        match store.contains(numbers[middle])? {
            true => low = middle + 1,
            false => high = middle,
        }
    }
    Ok(&numbers[low..])
}
