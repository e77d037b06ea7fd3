//! Stores the time of each partition's last clean scrub, so that a start need not repeat it.
//!
//! A record that is missing, damaged or in the future only causes an early scrub.
//!
//! # Format
//! ```text
//! system key   "scrubbed/" | partition u16              (big-endian)
//! value        milliseconds since the Unix epoch u64    (little-endian)
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use ringwood_lsm::{Batch, Durability};
use ringwood_types::PartitionId;

use crate::storage::PartitionStore;

/// Returns the time since each recorded scrub. Blocks on disk I/O.
pub(crate) fn ages(store: &PartitionStore) -> BTreeMap<PartitionId, Duration> {
    let age = |partition| {
        let stored = store.system().get(&key(partition)).ok()??;
        let ended = u64::from_le_bytes(stored[..].try_into().ok()?);
        let age = store.db().now().checked_sub(ended)?;
        Some((partition, Duration::from_millis(age)))
    };
    store.ring().partitions().iter().filter_map(age).collect()
}

/// Records a scrub that has just ended, or removes the record if the scrub must be repeated. Never
/// waits for the disk.
pub(crate) fn record(store: &PartitionStore, partition: PartitionId, is_clean: bool) {
    let (db, system, mut batch) = (store.db(), store.system().id(), Batch::new());
    let added = match is_clean {
        true => batch.put(system, &key(partition), &db.now().to_le_bytes()),
        false => batch.delete(system, &key(partition)),
    };
    if let Err(error) = added.and_then(|()| db.submit(&batch, Durability::Synced)) {
        tracing::debug!(%partition, %error, "cannot record the end of a scrub");
    }
}

fn key(partition: PartitionId) -> Vec<u8> {
    [&b"scrubbed/"[..], &partition.get().to_be_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use ringwood_env::ManualClock;

    use super::*;
    use crate::config::NodeConfig;
    use crate::node::Node;

    #[test]
    fn only_clean_scrubs_survive_a_restart() {
        let directory = tempfile::tempdir().unwrap();
        let clock = Arc::new(ManualClock::new(1 << 40));
        let mut config = NodeConfig::new(directory.path());
        config.engine.clock = Arc::<ManualClock>::clone(&clock);
        let node = Node::open(config.clone()).unwrap();
        for (partition, is_clean) in [(1, true), (2, true), (2, false)] {
            record(&node.shared.store, PartitionId::new(partition), is_clean);
        }
        // Closing drops the writes that are still queued, so wait for a later one.
        let (store, mut later) = (&node.shared.store, Batch::new());
        later
            .delete(store.system().id(), &key(PartitionId::new(3)))
            .unwrap();
        store.db().write(&later, Durability::Synced).unwrap();
        node.close().unwrap();
        let age = Duration::from_secs(600);
        clock.advance(age);
        let found = ages(&Node::open(config).unwrap().shared.store);
        assert_eq!(found, BTreeMap::from([(PartitionId::new(1), age)]));
    }
}
