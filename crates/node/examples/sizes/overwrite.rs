//! Fills a node with values of 1 KB, and overwrites random keys with synced puts.

use bytes::Bytes;
use ringwood_env::SeededRandom;
use ringwood_node::{Durability, NodeConfig};
use serde_json::json;

use crate::Result;
use crate::store::Store;

const VALUE_LEN: usize = 1000;
/// Each run of this many random bytes appears twice, as in the values of RocksDB's `db_bench`.
const RUN_LEN: usize = 50;

/// Returns a value that compresses to a little over half its size.
pub(crate) fn value(random: &SeededRandom) -> Bytes {
    let mut value = vec![0; VALUE_LEN];
    for pair in value.chunks_mut(2 * RUN_LEN) {
        random.fill(&mut pair[..RUN_LEN]);
        pair.copy_within(..RUN_LEN, RUN_LEN);
    }
    value.into()
}

pub(crate) fn random_key(random: &SeededRandom, keys: u32) -> u32 {
    u32::try_from(random.below(keys.into())).expect("below a u32")
}

/// Writes each of the first `keys` keys once, and flushes them.
pub(crate) fn put_all(store: &Store, keys: u32) -> Result<()> {
    let random = SeededRandom::new(0);
    for batch in Vec::from_iter(0..keys).chunks(100) {
        store.put(batch, |_| value(&random), Durability::Buffered)?;
    }
    store.node.engine().flush()?;
    store.settle();
    Ok(())
}

/// Creates a store that keeps values of at least `separate_from` bytes in value logs.
pub(crate) fn fill(mut config: NodeConfig, keys: u32, separate_from: u32) -> Result<()> {
    config.data.value_log.get_or_insert_default().value_len_min = separate_from as usize;
    let store = Store::open(config)?;
    put_all(&store, keys)?;
    Ok(store.node.close()?)
}

/// Writes `puts` random keys, with one sync for each `group` of them, and waits for the compactions.
/// Prints the bytes that the engine wrote, as JSON.
pub(crate) fn run(config: NodeConfig, keys: u32, puts: u32, group: u32, seed: u32) -> Result<()> {
    let (store, random) = (Store::open(config)?, SeededRandom::new(seed.into()));
    for _ in 0..puts.div_ceil(group) {
        let batch = Vec::from_iter((0..group).map(|_| random_key(&random, keys)));
        store.put(&batch, |_| value(&random), Durability::Synced)?;
    }
    store.node.engine().flush()?;
    store.settle();
    let statistics = store.node.engine().statistics();
    let figures = json!({
        "puts": puts,
        "log_bytes": statistics.log_bytes - statistics.log_padding_bytes,
        "padding_bytes": statistics.log_padding_bytes,
        "flush_bytes": statistics.flush_bytes,
        "compaction_bytes": statistics.compaction_written_bytes,
        "stalls": statistics.stalls,
    });
    println!("{figures}");
    Ok(store.node.close()?)
}
