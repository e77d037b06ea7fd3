//! The identity of a node: its id, its first incarnation and the fixed parameters of its cluster.
//!
//! The identity is written once, when the store is created, and checked at every start. Two child
//! modules protect it against a data directory that was copied or restored: `boot_ids` records the
//! node's boots, and `watermark` tracks how far each disk has been synced.
//!
//! # Format
//! Keyspace `system`, key `identity`: JSON, with its own format version. All formats have the same
//! fields. A later one marks a store that earlier releases cannot read: see [`NodeFormat`].

pub(crate) mod admitted_peers;
pub(crate) mod boot_ids;
pub(crate) mod watermark;

use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, PoisonError};

use ringwood_control::topology::{FLOOR_PROTOCOL, Feature, Release};
use ringwood_env::Random;
use ringwood_lsm::{Batch, Db, Durability, Keyspace};
use ringwood_types::{ClusterId, Incarnation, NodeId, PartitionCount, Ring};
use serde::{Deserialize, Serialize};

use crate::config::{ClusterParams, NodeConfig};
use crate::cursor::Secret;
use crate::error::OpenError;

/// The system key with the id of the data directory in which this node last had strong namespaces.
pub(crate) const DIRECTORY_KEY: &[u8] = b"strong-directory";

const KEY: &[u8] = b"identity";

/// The format version of a node's store. A store that serves has at least [`FLOOR`](Self::FLOOR).
/// `docs/internals/file-formats.md` lists the contents that need each format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NodeFormat(u32);

impl NodeFormat {
    /// The format of a new store, and the one to which an older store is raised.
    pub(crate) const FLOOR: Self = Self::of_protocol(FLOOR_PROTOCOL);

    /// Returns the format that a store needs before it holds data of `feature`.
    pub(crate) const fn of(feature: Feature) -> Self {
        Self::of_protocol(feature.protocol())
    }

    /// Returns the format of the members of a cluster that has recorded `protocol`.
    pub(crate) const fn of_protocol(protocol: u16) -> Self {
        Self(Release::of(protocol).node_format)
    }

    /// Reads the format of an open store.
    pub(crate) fn load(system: &Keyspace) -> ringwood_lsm::Result<Self> {
        let stored = system.get(KEY)?;
        let stored = stored.and_then(|json| serde_json::from_slice::<StoredFormat>(&json).ok());
        Ok(Self(stored.map_or(FIRST_FORMAT, |stored| stored.format)))
    }

    /// Returns the first protocol version whose release reads this format.
    pub(crate) fn first_protocol(self) -> u16 {
        Release::of_node_format(self.0).protocol
    }
}

/// Raises the format of an open store.
#[derive(Debug)]
pub(crate) struct FormatUpgrades {
    /// The stored format.
    reached: AtomicU32,
    /// Serialises upgrades, so that a lower format never overwrites a higher one.
    lock: Mutex<()>,
}

impl FormatUpgrades {
    pub(crate) fn load(system: &Keyspace) -> ringwood_lsm::Result<Self> {
        Ok(Self {
            reached: AtomicU32::new(NodeFormat::load(system)?.0),
            lock: Mutex::new(()),
        })
    }

    /// Returns whether the store has at least `format`.
    pub(crate) fn has_reached(&self, format: NodeFormat) -> bool {
        self.reached.load(Ordering::Acquire) >= format.0
    }

    /// Durably raises the format of the store to at least `format`, so that earlier releases refuse
    /// the store. Only the first call for a format can wait for the disk.
    pub(crate) fn raise(
        &self,
        identity: &Identity,
        db: &Db,
        system: &Keyspace,
        format: NodeFormat,
    ) -> ringwood_lsm::Result<()> {
        if self.has_reached(format) {
            return Ok(());
        }
        let _guard = self.lock.lock().unwrap_or_else(PoisonError::into_inner);
        if !self.has_reached(format) {
            let mut batch = Batch::new().allow_on_full_disk();
            batch.put(system.id(), KEY, &identity.to_json(format.0))?;
            db.write(&batch, Durability::Synced)?;
        }
        self.reached.fetch_max(format.0, Ordering::Release);
        Ok(())
    }
}

const FIRST_FORMAT: u32 = 1;
const FORMAT: u32 = Release::NEWEST.node_format;

/// A node's identity, and the parameters that were fixed when its cluster was created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The id of the node.
    pub node: NodeId,
    /// The incarnation under which this disk first assigns versions.
    pub incarnation: Incarnation,
    /// The hash ring that maps keys to partitions.
    pub ring: Ring,
    /// The secret that signs cursors.
    pub(crate) secret: Secret,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    format: u32,
    node: u64,
    incarnation: u64,
    partitions: u32,
    seed: u64,
    secret: [u8; 32],
}

/// The format version, which is read first because it determines the other fields.
#[derive(Deserialize)]
struct StoredFormat {
    format: u32,
}

/// Generates a random id for a new cluster.
pub(crate) fn new_cluster_id(random: &dyn Random) -> ClusterId {
    ClusterId::new(u128::from(random.next_u64()) << 64 | u128::from(random.next_u64()))
}

impl Identity {
    /// Returns the secret that signs cursors.
    #[must_use]
    pub const fn cursor_secret(&self) -> &[u8; 32] {
        &self.secret.0
    }

    /// Generates the identity of a new node. A joining node takes the parameters of its cluster.
    pub(crate) fn generate(config: &NodeConfig) -> Self {
        let random: &dyn Random = &*config.engine.random;
        let mut secret = [0; 32];
        for part in secret.as_chunks_mut().0 {
            *part = random.next_u64().to_le_bytes();
        }
        let own = Self {
            node: NodeId::new(random.next_u64()),
            incarnation: Incarnation::new(random.next_u64()),
            ring: Ring::new(config.partitions.unwrap_or_default(), random.next_u64()),
            secret: Secret(secret),
        };
        match &config.joins {
            Some(ClusterParams {
                ring,
                secret,
                welcome,
            }) => Self {
                node: welcome.as_ref().map_or(own.node, |(state, _)| state.node),
                ring: *ring,
                secret: *secret,
                ..own
            },
            None => own,
        }
    }

    /// Reads the stored identity, if there is one.
    pub(crate) fn load(system: &Keyspace, path: &Path) -> Result<Option<Self>, OpenError> {
        let Some(stored) = system.get(KEY)? else {
            return Ok(None);
        };
        let damaged = || OpenError::DamagedSystemRecord {
            record: KEY.escape_ascii().to_string(),
        };
        let format = serde_json::from_slice::<StoredFormat>(&stored)
            .map_err(|_| damaged())?
            .format;
        if !(FIRST_FORMAT..=FORMAT).contains(&format) {
            return Err(OpenError::UnsupportedFormat {
                path: path.to_owned(),
                found: format,
                supported: FORMAT,
            });
        }
        let stored: Stored = serde_json::from_slice(&stored).map_err(|_| damaged())?;
        let partitions = PartitionCount::new(stored.partitions).ok_or_else(damaged)?;
        Ok(Some(Self {
            node: NodeId::new(stored.node),
            incarnation: Incarnation::new(stored.incarnation),
            ring: Ring::new(partitions, stored.seed),
            secret: Secret(stored.secret),
        }))
    }

    /// Adds the identity to the batch that initializes a new store.
    pub(crate) fn store(&self, system: &Keyspace, batch: &mut Batch) -> ringwood_lsm::Result<()> {
        batch.put(system.id(), KEY, &self.to_json(NodeFormat::FLOOR.0))
    }

    fn to_json(self, format: u32) -> Vec<u8> {
        let stored = Stored {
            format,
            node: self.node.get(),
            incarnation: self.incarnation.get(),
            partitions: self.ring.partitions().get(),
            seed: self.ring.seed(),
            secret: self.secret.0,
        };
        serde_json::to_vec(&stored).expect("integers always serialize")
    }

    /// Rejects a configuration whose partition count differs from the stored one, or whose log
    /// segments are too small for the stored count.
    pub(crate) fn check(&self, config: &NodeConfig) -> Result<(), OpenError> {
        let stored = self.ring.partitions();
        match config.partitions {
            Some(asked) if asked != stored => Err(OpenError::PartitionsMismatch { stored, asked }),
            _ => config.check_log_segment_len(stored),
        }
    }
}
