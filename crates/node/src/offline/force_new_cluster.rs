//! Offline changes to a node's cluster membership: `ringwood recover`, `ringwood vouch`, and the
//! marker that an offline repair leaves after data loss.
//!
//! If a majority of the voters has lost its disks, the cluster can never commit again. Recovery
//! makes one surviving node the first member of a new cluster, with the data on its disk. The new
//! cluster has a new id, so its nodes reject the survivors of the old one, which have a different
//! history for the same epochs and incarnations.
//!
//! # Invariants
//! The numbers in parentheses refer to `docs/internals/invariants.md`.
//!
//! - `recover-1` (1): a node does not start with a disk that has lost entries, unless that disk is
//!   all that remains of the cluster. A version that the disk has seen and does not hold would be
//!   treated as deleted (`docs/internals/causality.md`, rule 12).
//!
//! # Format
//! Keyspace `system`, key `lost entries`: an empty value, present if the disk must not rejoin.

use ringwood_control::topology::{
    Generation, Group, NodeRole, NodeState, Partition, Refused, ShardState, Topology,
};
use ringwood_lsm::{Batch, Db, Durability, Error, Keyspace, Options};
use ringwood_strong::log::LOG_KEYSPACE;
use ringwood_types::{ClusterId, NodeId};

use crate::bootstrap_state::BootstrapState;
use crate::error::OpenError;
use crate::identity::boot_ids::BootIds;
use crate::identity::watermark::Watermarks;
use crate::identity::{DIRECTORY_KEY, Identity, new_cluster_id};
use crate::metadata::Metadata;
use crate::node::registers::mark_offline_loss;
use crate::node::{SYSTEM, expiry_filters};
use crate::offline::splits;
use crate::storage::catalog::Catalog;

const LOST_ENTRIES: &[u8] = b"lost entries";

/// The store of a stopped cluster member, opened exclusively.
#[derive(Debug)]
pub struct OfflineMember {
    pub(super) db: Db,
    pub(super) system: Keyspace,
    pub(super) me: NodeId,
    boot_ids: BootIds,
    /// The peers' watermarks, if the node was shut down cleanly.
    watermarks: Option<Watermarks>,
    pub(super) topology: Topology,
    /// A random id for a new cluster.
    pub(super) cluster: ClusterId,
    pub(super) generation_margin: u16,
}

impl OfflineMember {
    /// Opens a node's data directory, without changing its identity or its membership.
    ///
    /// # Errors
    /// [`OpenError::NoCluster`] if the node is not a cluster member. [`OpenError::Engine`] if the
    /// store cannot be opened, for example because another process has it open.
    pub fn open(engine: &Options) -> Result<Self, OpenError> {
        let no_cluster = || OpenError::NoCluster {
            path: engine.path.clone(),
        };
        let db = Db::open(Options {
            create: false,
            expiry_filters: expiry_filters(),
            ..engine.clone()
        })?;
        let system = match db.keyspace(SYSTEM) {
            Err(Error::NoSuchKeyspace { .. }) => return Err(no_cluster()),
            system => system?,
        };
        let identity = Identity::load(&system, &engine.path)?;
        let watermarks = Watermarks::load(&db, &system)?;
        BootIds::record_last_change(&db, &system, watermarks.is_some())?;
        let boot_ids = BootIds::load(&system)?;
        let topology = Metadata::replay(system.clone())?;
        let (Some(identity), Some(boot_ids), Some(topology)) = (identity, boot_ids, topology)
        else {
            return Err(no_cluster());
        };
        let me = identity.node;
        let known = topology.node(me);
        if known.is_none_or(|node| node.state == NodeState::Removed) {
            return Err(no_cluster());
        }
        Ok(Self {
            db,
            system,
            me,
            boot_ids,
            watermarks,
            topology,
            cluster: new_cluster_id(&*engine.random),
            generation_margin: Generation::LOST_CLUSTER_MARGIN,
        })
    }

    /// Sets the number of generations that the shards of strong namespaces skip in a new cluster.
    #[must_use]
    pub const fn with_generation_margin(mut self, margin: u16) -> Self {
        self.generation_margin = margin;
        self
    }

    /// Returns the number of shards of strong namespaces, and the number of them in which this node
    /// was last reported as a voter or is a learner.
    #[must_use]
    pub fn shards(&self) -> (usize, usize) {
        let groups = self.topology.groups();
        let has_copy = |group: &&Group| {
            let mut members = group.voters.iter().chain(&group.learners);
            members.any(|member| member.node == self.me)
        };
        let serving = || {
            (groups.iter()).filter(|one| {
                groups.state(one.id).is_some_and(ShardState::serves)
                    && splits::is_visible(&self.topology, one.id.namespace)
            })
        };
        (serving().count(), serving().filter(has_copy).count())
    }

    /// Returns the number of issued tokens that this node knows. A new cluster keeps them.
    #[must_use]
    pub fn token_count(&self) -> usize {
        self.topology.tokens().len()
    }

    /// Returns the name of the node.
    #[must_use]
    pub fn name(&self) -> &str {
        let node = self.topology.node(self.me);
        node.map_or("", |node| &node.name)
    }

    /// Returns the sorted names of the other members, which a new cluster would abandon.
    #[must_use]
    pub fn others(&self) -> Vec<&str> {
        let nodes = self.topology.nodes();
        let others = nodes.filter(|node| node.id != self.me && node.state != NodeState::Removed);
        let mut names: Vec<&str> = others.map(|node| &*node.name).collect();
        names.sort_unstable();
        names
    }

    /// Returns the number of partitions, and the number of them with an in-sync replica on this
    /// disk.
    #[must_use]
    pub fn partitions(&self) -> (usize, usize) {
        let partitions = self.topology.partitions();
        let is_in_sync = |one: &&Partition| {
            let replica = one.replica(self.me);
            replica.is_some_and(|replica| !replica.rebuilding)
        };
        (
            partitions.len(),
            partitions.iter().filter(is_in_sync).count(),
        )
    }

    /// Returns whether the node is a coordinator, which stores no data and cannot found a cluster.
    #[must_use]
    pub fn is_coordinator(&self) -> bool {
        (self.topology.node(self.me)).is_some_and(|node| node.role() == NodeRole::Coordinator)
    }

    /// Durably makes this node the only member of a new cluster, and returns the cluster's id. Data
    /// that only other nodes held is lost.
    ///
    /// # Errors
    /// [`OpenError::InvalidOption`] for a coordinator or an excessive generation margin,
    /// [`OpenError::InterruptedSplit`], or a failed synced write. The new cluster is created atomically.
    pub fn force_new_cluster(self) -> Result<ClusterId, OpenError> {
        let (me, cluster, start) = (self.me, self.cluster, self.boot_ids.last_registered());
        let old = splits::reconcile(&self.topology, &splits::evidence(&self.db, &self.topology))?;
        let margin = splits::generation_margin(&old, self.generation_margin);
        let first = old.survived_by(me, cluster, start, margin);
        let first = first.map_err(|refused| match refused {
            Refused::GenerationsExhausted => OpenError::InvalidOption {
                option: "generation-margin",
                why: "would take a shard beyond generation 32767; choose a smaller margin",
            },
            // `open` has checked that the node is a member, so only its role remains.
            _ => OpenError::InvalidOption {
                option: "role",
                why: "must be data for the first node of a cluster",
            },
        })?;
        self.replace_cluster(me, &first)?;
        Ok(cluster)
    }

    /// Durably replaces the metadata log with that of a new cluster, and closes the store.
    pub(super) fn replace_cluster(self, voter: NodeId, first: &Topology) -> Result<(), OpenError> {
        let Self { db, system, .. } = self;
        // ORDER: the new cluster must not prune the last backup with the data that it has lost.
        mark_offline_loss(&db, &system, first.cluster())?;
        Metadata::bootstrap(&db, system.clone(), voter, first)?;
        let mut batch = Batch::new();
        BootstrapState::delete(&system, &mut batch)?;
        batch.delete(system.id(), LOST_ENTRIES)?;
        db.write(&batch, Durability::Synced)?;
        Ok(db.close()?)
    }

    /// Returns whether the directory was copied after the node last ran in the cluster.
    #[must_use]
    pub fn is_copied(&self) -> bool {
        self.boot_ids.is_copied(&self.db)
    }

    /// Returns whether peers have shown the directory to be stale. Its data does not count until
    /// the node has been rebuilt.
    #[must_use]
    pub fn is_stale(&self) -> bool {
        self.boot_ids.is_stale()
    }

    /// Durably watermarks this copy as containing everything that the node had when it stopped. The node
    /// then does not wait for unreachable members to confirm it.
    ///
    /// # Errors
    /// Fails if a synced write fails.
    pub fn vouch(self) -> Result<(), OpenError> {
        self.boot_ids.vouch(&self.db, &self.system)?;
        if let Some(watermarks) = &self.watermarks {
            watermarks.save(&self.db, &self.system)?;
        }
        Ok(self.db.close()?)
    }

    /// Durably records that this store has lost entries, which prevents the node from starting with
    /// it.
    ///
    /// # Errors
    /// Fails if the synced write fails.
    pub fn mark_lost_entries(self) -> Result<(), OpenError> {
        let mut batch = Batch::new().allow_on_full_disk();
        batch.put(self.system.id(), LOST_ENTRIES, b"")?;
        self.db.write(&batch, Durability::Synced)?;
        Ok(self.db.close()?)
    }
}

/// Durably records that the store of a node without peers has lost entries. Its shards then skip
/// revisions, as they do in a copied directory, so that they do not issue the lost ones again. Its prunes
/// keep the last backup from before the loss.
///
/// # Errors
/// Fails if the store cannot be opened or written.
pub fn mark_lost_revisions(engine: &Options) -> Result<(), OpenError> {
    let db = Db::open(Options {
        create: false,
        expiry_filters: expiry_filters(),
        ..engine.clone()
    })?;
    if let Ok(system) = db.keyspace(SYSTEM)
        && Catalog::exists(&system)?
    {
        mark_offline_loss(&db, &system, new_cluster_id(&*engine.random))?;
    }
    if let (Ok(system), Ok(_)) = (db.keyspace(SYSTEM), db.keyspace(LOG_KEYSPACE)) {
        // No directory has an empty id.
        let mut batch = Batch::new().allow_on_full_disk();
        batch.put(system.id(), DIRECTORY_KEY, b"")?;
        db.write(&batch, Durability::Synced)?;
    }
    Ok(db.close()?)
}

/// INVARIANT recover-1: fails if the store is marked as having lost entries.
pub(crate) fn check_no_lost_entries(system: &Keyspace) -> Result<(), OpenError> {
    match system.get(LOST_ENTRIES)? {
        None => Ok(()),
        Some(_) => Err(OpenError::LostEntries),
    }
}
