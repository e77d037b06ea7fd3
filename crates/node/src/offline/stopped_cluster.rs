//! Reads the data of a whole cluster from the directories of its stopped nodes.
//!
//! The directories may be checkpoints or surviving disks. Each partition is read from every
//! directory that holds an in-sync replica of it, and the versions are joined as in a quorum read.
//!
//! The newest topology among the directories decides which replicas count. A former replica may
//! hold values whose tombstones the current replicas have purged, so reading it could bring back
//! deleted keys (invariant 10). The shards of strong namespaces are chosen by their logs instead.
//!
//! Invariant numbers refer to `docs/internals/invariants.md`.

mod shards;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::PathBuf;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use ringwood_control::topology::Topology;
use ringwood_env::UnixMillis;
use ringwood_lsm::{Db, Iter, Keyspace, Options, ReadOptions};
use ringwood_protocol::quorum::read::Joinable;
use ringwood_strong::log::{CopyRecord, Store};
use ringwood_types::{Epoch, Incarnation, NodeId, PartitionId, Ring};

use crate::error::{NodeError, OpenError};
use crate::eventual::coordinator::KeyState;
use crate::eventual::replica::ReplicaRecord;
use crate::identity::Identity;
use crate::metadata::Metadata;
use crate::namespace::Namespace;
use crate::node::{DATA, SYSTEM, expiry_filters};
use crate::offline::lost_records::{infer_identity, load_identity, open_shards};
use crate::offline::time_in_use::TimeInUse;
use crate::request::{Page, PageEntry};
use crate::storage::catalog::Catalog;
use crate::storage::{PREFIX_LEN, StoredKey, partition_range, time_reached};

/// A page ends once the records that were read for it reach this many bytes.
const PAGE_LEN: usize = 1 << 20;

/// The directories of one stopped cluster, each opened exclusively.
#[derive(Debug)]
pub struct StoppedCluster {
    /// The directory with the newest topology comes first.
    nodes: Vec<StoppedNode>,
}

#[derive(Debug)]
struct StoppedNode {
    path: PathBuf,
    db: Db,
    data: Keyspace,
    /// The store of strong namespaces with its complete copies, if the node has had any.
    shards: Option<(Store, Vec<CopyRecord>)>,
    identity: Identity,
    catalog: Catalog,
    /// Whether the identity and the catalog were inferred from the stored keys.
    is_identity_lost: bool,
    time_reached: Option<UnixMillis>,
    /// `None` for a standalone node.
    topology: Option<Topology>,
}

/// The reason why a set of directories cannot be read as one cluster.
#[derive(Debug, thiserror::Error)]
pub enum StoppedClusterError {
    /// No directory was given.
    #[error("no data directory was given")]
    Empty,
    /// A directory cannot be opened.
    #[error("cannot open {}: {cause}", path.display())]
    Open {
        /// The directory.
        path: PathBuf,
        /// The cause.
        cause: Box<OpenError>,
    },
    /// Two directories belong to different clusters.
    #[error("{} and {} belong to different clusters", .0.display(), .1.display())]
    DifferentClusters(PathBuf, PathBuf),
    /// Two directories are copies of the same node.
    #[error("{} and {} are copies of the same node; give only the newer one", .0.display(), .1.display())]
    SameNode(PathBuf, PathBuf),
}

/// The replicas of one partition or shard that a [`StoppedCluster`] has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Copies {
    /// The number of directories with an in-sync replica.
    pub found: usize,
    /// Whether they are certain to include every write that a quorum acknowledged in any region.
    pub is_enough: bool,
}

impl StoppedCluster {
    /// Opens one directory for each element of `directories`. Apart from the engine's crash
    /// recovery, they are not changed.
    ///
    /// # Errors
    /// [`StoppedClusterError`], which names the directory.
    pub fn open(directories: &[Options]) -> Result<Self, StoppedClusterError> {
        let mut nodes: Vec<StoppedNode> = Vec::new();
        for options in directories {
            let node = StoppedNode::open(options, directories.len() == 1).map_err(|cause| {
                StoppedClusterError::Open {
                    path: options.path.clone(),
                    cause: Box::new(cause),
                }
            })?;
            for other in &nodes {
                let paths = (other.path.clone(), node.path.clone());
                if other.identity.node == node.identity.node {
                    return Err(StoppedClusterError::SameNode(paths.0, paths.1));
                }
                let cluster = |one: &StoppedNode| one.topology.as_ref().map(Topology::cluster);
                if other.identity.ring != node.identity.ring || cluster(other) != cluster(&node) {
                    return Err(StoppedClusterError::DifferentClusters(paths.0, paths.1));
                }
            }
            nodes.push(node);
        }
        ringwood_types::sort::by_key(&mut nodes, |node| std::cmp::Reverse(node.epoch()));
        match nodes.is_empty() {
            true => Err(StoppedClusterError::Empty),
            false => Ok(Self { nodes }),
        }
    }

    /// Returns whether the only directory has lost its identity or its catalog. The [ring](Self::ring)
    /// then does not locate keys, and the namespaces may have inferred names and policies.
    #[must_use]
    pub fn is_identity_lost(&self) -> bool {
        self.nodes[0].is_identity_lost
    }

    /// Returns the ring of the cluster.
    #[must_use]
    pub fn ring(&self) -> Ring {
        self.nodes[0].identity.ring
    }

    /// Returns a time at which all directories were still in use, shortly before the last write of
    /// the oldest one. `None` if no directory has recorded a time.
    #[must_use]
    pub fn stopped_at(&self) -> Option<UnixMillis> {
        let times = self.nodes.iter().filter_map(|node| node.time_reached);
        // A node that has never written has the time 0.
        times.filter(|&time| time > 0).min()
    }

    /// Returns the newest topology, or `None` for a standalone node.
    #[must_use]
    pub fn topology(&self) -> Option<&Topology> {
        self.nodes[0].topology.as_ref()
    }

    /// Returns the namespaces of the directory with the newest topology.
    #[must_use]
    pub fn namespaces(&self) -> Vec<Arc<Namespace>> {
        self.nodes[0].catalog.visible()
    }

    /// Counts the replicas of a partition.
    #[must_use]
    pub fn copies(&self, partition: PartitionId) -> Copies {
        let found = Vec::from_iter(self.replicas(partition).map(|node| node.identity.node));
        let is_enough =
            |all: &Topology| all.has_all_writes(&all.partitions()[partition.index()], &found);
        Copies {
            found: found.len(),
            is_enough: self.topology().is_none_or(is_enough),
        }
    }

    fn replicas(&self, partition: PartitionId) -> impl Iterator<Item = &StoppedNode> {
        self.nodes.iter().filter(move |node| {
            let (Some(newest), Some(own)) = (&self.nodes[0].topology, &node.topology) else {
                return true;
            };
            let current = in_sync(newest, partition, node.identity.node);
            current.is_some() && current == in_sync(own, partition, node.identity.node)
        })
    }

    /// Returns the page of a partition's live keys that follows the page with this `cursor`. Blocks
    /// on disk I/O.
    ///
    /// # Errors
    /// Fails if a directory is corrupt or cannot be read.
    pub fn scan_partition(
        &self,
        namespace: &Namespace,
        partition: PartitionId,
        cursor: Option<&str>,
        now: UnixMillis,
    ) -> Result<Page, NodeError> {
        let after = cursor.and_then(|cursor| URL_SAFE_NO_PAD.decode(cursor).ok());
        let mut iters = Vec::new();
        for node in self.replicas(partition) {
            iters.push(node.records(namespace, partition, after.as_deref())?);
        }
        let mut states = BTreeMap::<Bytes, KeyState>::new();
        let mut len = 0;
        // Finish the last key in all directories before the page ends.
        while let Some(iter) = iters
            .iter_mut()
            .filter(|one| one.valid())
            .min_by(|a, b| a.key().cmp(b.key()))
            && (len < PAGE_LEN || states.contains_key(&iter.key()[PREFIX_LEN..]))
        {
            let found = ReplicaRecord {
                record: Bytes::copy_from_slice(iter.value()),
                deadline: iter.deadline(),
            };
            len += iter.key().len() + found.record.len();
            let state = KeyState::new(Some(found));
            let state = state.map_err(|cause| NodeError::DamagedRecord { partition, cause })?;
            let key = Bytes::copy_from_slice(&iter.key()[PREFIX_LEN..]);
            states.entry(key).or_default().join(&state);
            iter.next()?;
        }
        let last = states.keys().next_back().filter(|_| len >= PAGE_LEN);
        let mut page = Page {
            cursor: last.map(|last| URL_SAFE_NO_PAD.encode(last)),
            ..Page::default()
        };
        let secret = &self.nodes[0].identity.secret;
        for (key, state) in states {
            if let Some(found) = state.stored().filter(|_| state.has_value(now)) {
                let (location, stored) = ((namespace, partition), (found.record, found.deadline));
                page.entries
                    .push(PageEntry::decode(secret, location, key, stored, now)?);
            }
        }
        Ok(page)
    }

    /// Returns the live copies of one key, without joining them. This suits a key that is written only
    /// once, such as a chunk. Blocks on disk I/O.
    ///
    /// # Errors
    /// Fails if a directory is corrupt or cannot be read.
    pub fn copies_of_key(
        &self,
        namespace: &Namespace,
        key: &Bytes,
        now: UnixMillis,
    ) -> Result<Vec<PageEntry>, NodeError> {
        let partition = self.ring().partition(key, namespace.policy().routing);
        let places: Vec<_> = match self.is_identity_lost() {
            true => (self.ring().partitions().iter())
                .map(|one| (&self.nodes[0], one))
                .collect(),
            false => self
                .replicas(partition)
                .map(|node| (node, partition))
                .collect(),
        };
        let mut copies = Vec::new();
        for (node, partition) in places {
            let stored_key = StoredKey::new(namespace.id(), partition, key);
            let only = Bound::Included(stored_key.as_ref());
            let iter = node.range((only, only))?;
            let state = KeyState::new(iter.valid().then(|| ReplicaRecord {
                record: Bytes::copy_from_slice(iter.value()),
                deadline: iter.deadline(),
            }));
            let state = state.map_err(|cause| NodeError::DamagedRecord { partition, cause })?;
            if let Some(found) = state.stored().filter(|_| state.has_value(now)) {
                let (location, stored) = ((namespace, partition), (found.record, found.deadline));
                let secret = &node.identity.secret;
                copies.push(PageEntry::decode(
                    secret,
                    location,
                    key.clone(),
                    stored,
                    now,
                )?);
            }
        }
        Ok(copies)
    }

    /// Closes all directories.
    ///
    /// # Errors
    /// The first error of a synced write.
    pub fn close(self) -> Result<(), NodeError> {
        Ok(self
            .nodes
            .into_iter()
            .try_for_each(|node| node.db.close())?)
    }
}

impl StoppedNode {
    fn open(options: &Options, is_only: bool) -> Result<Self, OpenError> {
        let path = options.path.clone();
        let db = Db::open(Options {
            create: false,
            threads: 0,
            expiry_filters: expiry_filters(),
            ..options.clone()
        })?;
        let Ok(data) = db.keyspace(DATA) else {
            return Err(OpenError::NotANode { path });
        };
        let (system, shards) = (db.keyspace(SYSTEM).ok(), open_shards(&db)?);
        let stored = system.as_ref().map(|system| load_identity(system, &path));
        let stored = stored.transpose()?.flatten();
        let is_identity_lost = stored.is_none();
        let (identity, catalog) = match stored {
            Some(stored) => stored,
            None if is_only => {
                let copies = shards.as_ref().map(|(_, copies)| &copies[..]);
                infer_identity(options, system.as_ref(), &data, copies.unwrap_or_default())?
            }
            // Without its identity, a directory cannot be matched with the replicas of a topology.
            None => return Err(OpenError::LostIdentity { path }),
        };
        let (time_reached, topology) = match system.filter(|_| !is_identity_lost) {
            Some(system) => (
                time_reached(&system)?.max(TimeInUse::load(&system)?),
                Metadata::replay(system)?,
            ),
            None => (None, None),
        };
        Ok(Self {
            path,
            db,
            data,
            shards,
            identity,
            catalog,
            is_identity_lost,
            time_reached,
            topology,
        })
    }

    fn epoch(&self) -> Option<Epoch> {
        self.topology.as_ref().map(Topology::epoch)
    }

    /// Returns the records after the key `after`. Tombstones and expired versions are included,
    /// because they hide the older versions of other directories.
    fn records(
        &self,
        namespace: &Namespace,
        partition: PartitionId,
        after: Option<&[u8]>,
    ) -> Result<Iter, NodeError> {
        // No key is empty, so excluding the empty key excludes nothing.
        let after = StoredKey::new(namespace.id(), partition, after.unwrap_or_default());
        let (_, end) = partition_range(namespace.id(), partition);
        self.range((Bound::Excluded(after.as_ref()), Bound::Excluded(&end[..])))
    }

    fn range(&self, range: (Bound<&[u8]>, Bound<&[u8]>)) -> Result<Iter, NodeError> {
        let options = ReadOptions {
            fill_cache: false,
            show_expired: true,
            ..ReadOptions::default()
        };
        let mut iter = self.data.range(range, &options)?;
        iter.seek_to_first()?;
        Ok(iter)
    }
}

/// Returns the incarnation of the node's replica, if it serves reads in this topology.
fn in_sync(topology: &Topology, partition: PartitionId, node: NodeId) -> Option<Incarnation> {
    let mut readers = topology.partitions()[partition.index()]
        .read_set()
        .into_iter();
    let replica = readers.find(|replica| replica.node == node && !replica.rebuilding);
    replica.map(|replica| replica.incarnation)
}
