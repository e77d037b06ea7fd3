//! Records when a node with shards last wrote, so that a rescue can date its directory.
//!
//! Writes to eventual namespaces raise the node's time mark, which serves that purpose. The entries
//! of shards carry no time, so a node with shards stores one separately.
//!
//! # Format
//! Keyspace `system`, key `strong-time`: milliseconds since the Unix epoch, u64 little-endian.

use ringwood_env::UnixMillis;
use ringwood_lsm::{Durability, Keyspace, SeqNo};
use ringwood_strong::log::LOG_KEYSPACE;

use crate::error::OpenError;
use crate::node::Node;

const KEY: &[u8] = b"strong-time";
/// The minimum time between two records, in milliseconds.
const INTERVAL_MS: u64 = 10_000;

/// The writer of the record. An idle node writes nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct TimeInUse {
    /// The time and the sequence number of the latest record.
    recorded: Option<(UnixMillis, SeqNo)>,
}

impl TimeInUse {
    /// Stores the present time if the node has shards and has written since the latest record. Call
    /// this about once per second. It may wait for the disk.
    pub fn refresh(&mut self, node: &Node) {
        let (db, now) = (node.engine(), node.now());
        let is_due = |(time, change)| now.abs_diff(time) >= INTERVAL_MS && db.synced() > change;
        if !self.recorded.is_none_or(is_due) || db.keyspace(LOG_KEYSPACE).is_err() {
            return;
        }
        let system = node.shared.store.system();
        match system.put(KEY, &now.to_le_bytes(), Durability::Synced) {
            Ok(change) => self.recorded = Some((now, change)),
            Err(error) => tracing::debug!(%error, "cannot record the time of the latest write"),
        }
    }

    /// Returns the recorded time, if there is one.
    pub(super) fn load(system: &Keyspace) -> Result<Option<UnixMillis>, OpenError> {
        let stored = system.get(KEY)?;
        Ok(stored.and_then(|bytes| Some(u64::from_le_bytes(bytes[..].try_into().ok()?))))
    }
}
