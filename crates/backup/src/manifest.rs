//! The documents that describe a backup: its plan, its manifest and its part indexes.
//!
//! These types are the stored JSON. `docs/internals/backup-format.md` explains them.

pub(crate) mod point;
pub(crate) mod tracking;

use std::collections::{BTreeMap, BTreeSet};

use ringwood_control::topology::{Generation, Span};
use ringwood_env::UnixMillis;
use ringwood_node::Policy;
use ringwood_strong::injected_bugs::{Plant, is_planted};
use ringwood_types::{PartitionId, Ring};
use serde::{Deserialize, Serialize};

use crate::cipher::Cipher;
use crate::cuts::ShareId;
use crate::document::{Document, Envelope};
use crate::error::{Error, Result};
use crate::id::{BackupId, ClusterTag};
use crate::layout;
use crate::store::{self, ReadAhead, Store};
use point::Loaded;
use tracking::{Hex, ReadReport, Tracking};

/// The first object of a backup. While it exists, prune keeps the backup's objects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// The id of the backup.
    pub id: BackupId,
    /// The cluster that is backed up.
    pub cluster: ClusterTag,
    /// The number of partitions of that cluster.
    pub partitions: u32,
    /// The time of the cut. Every partition is read after it.
    pub started_at: UnixMillis,
    /// The backup whose objects this one reuses, or `None` for a full backup.
    pub base: Option<BackupId>,
    /// The part indexes of the base, by partition. They stay pinned if the base is pruned.
    pub base_parts: Vec<String>,
    /// The number of partitions whose keys a rescue could not find.
    #[serde(default)]
    pub missing_partitions: u32,
    /// The id of the key that encrypts the backup, or `None` for a plain backup. It is stored in
    /// the plan's envelope.
    #[serde(skip)]
    pub key: Option<String>,
    /// Whether the backup is the base of a chain of recovery points.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_points: bool,
    /// The point of `base` on which this backup builds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub base_point: Option<BackupId>,
    /// Whether a copy of the cluster took the base, so that the changes since then are unknown.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_base_foreign: bool,
    /// The content of `base_point`.
    #[serde(skip)]
    pub(crate) point: Loaded,
}

impl Document for Plan {
    fn needs_format_7(&self) -> bool {
        self.has_points || self.base_point.is_some()
    }
}

impl Plan {
    /// Returns the plan of a full backup, which is encrypted if the store has a key.
    pub(crate) fn new(
        store: &impl Store,
        id: BackupId,
        ring: Ring,
        started_at: UnixMillis,
    ) -> Self {
        Self {
            id,
            cluster: ClusterTag::of(ring),
            partitions: ring.partitions().get(),
            started_at,
            base: None,
            base_parts: Vec::new(),
            missing_partitions: 0,
            key: Cipher::current(store).key_id(),
            has_points: false,
            base_point: None,
            is_base_foreign: false,
            point: Loaded::default(),
        }
    }

    /// Returns the cipher of the backup's objects.
    pub(crate) fn cipher<'a>(&self, store: &'a impl Store) -> Result<Cipher<'a>> {
        Cipher::find(store, self.key.as_deref(), &layout::plan(&self.id))
    }

    /// Returns the [stem](layout::stem) of the objects that a partition adds to `folder`.
    pub(crate) fn stem(&self, folder: &str, partition: PartitionId) -> String {
        layout::content_stem(folder, &self.id, self.key.as_deref(), partition)
    }
}

/// The last object of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The id of the backup.
    pub id: BackupId,
    /// When the last partition had been stored.
    pub finished_at: UnixMillis,
    /// The version of Ringwood that wrote the manifest.
    pub version: String,
    /// The cluster settings in their API form, or `None` for a standalone node.
    pub settings: Option<serde_json::Value>,
    /// The cluster setting `auto_rebalance`, if the cluster has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub auto_rebalance: Option<bool>,
    /// The namespaces. Keys of any other namespace in the segments are ignored.
    pub namespaces: Vec<NamespaceEntry>,
    /// The part indexes, by partition.
    pub parts: Vec<String>,
    /// The size of the objects that this backup wrote, in bytes.
    pub uploaded_bytes: u64,
    /// The size of all segments and large values that this backup refers to, in bytes.
    pub stored_bytes: u64,
    /// The ids of the namespaces whose segments may contain collections.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub collections: BTreeSet<u32>,
    /// Those of them that may contain streams, or later kinds of collections.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub extended_kinds: BTreeSet<u32>,
    /// Those of them that may contain hashes or sets with annotated heads.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub annotated_heads: BTreeSet<u32>,
    /// The size in bytes of the largest value of each namespace that has large values, by its id.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub largest_values: BTreeMap<u32, u64>,
    /// The place of the backup in the history of its cluster.
    #[serde(default)]
    pub origin: Origin,
    /// Whether any part index has format 7.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_blind_layers: bool,
    /// Whether any part index has format 8, because its layers may have leases.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_leases: bool,
    /// The recovery point, if the manifest describes one. `parts` are then those of its base.
    #[serde(skip)]
    pub(crate) point: Loaded,
    /// The namespaces that the backup had to scan, and the missed changes that it has corrected.
    #[serde(default, skip_serializing_if = "ReadReport::is_empty")]
    pub reading: ReadReport,
}

/// The facts from a cluster's ledger that decide which earlier backups a backup can replace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Origin {
    /// The first backup of the series, or `None` for the cluster's original series.
    ///
    /// A cluster that is started from a copy of its directories has the tag and the schedule of the
    /// original, but other data. It begins a new series when it finds a backup that it did not take.
    pub series: Option<BackupId>,
    /// The number of the job, which orders a series without a clock. A rescue has none, and neither
    /// has a backup of a release before 0.10.0.
    pub job: Option<u64>,
    /// The namespaces that an unfinished restore had begun to replace or to fill.
    pub half_restored: Vec<String>,
    /// The namespaces that the backup omits, because they came back from the trash while it ran.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub undropped: Vec<String>,
    /// A revision that no client of etcd's protocol had reached, by the id of each namespace that keeps versions.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub etcd_revisions: BTreeMap<u32, u64>,
    /// The highest generation that the cluster had used, also in namespaces that the backup lacks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub highest_generation: Option<u16>,
}

impl Document for Manifest {
    fn has_leases(&self) -> bool {
        self.has_leases
    }

    fn needs_format_7(&self) -> bool {
        self.has_blind_layers
    }

    fn has_large_values(&self) -> bool {
        !self.largest_values.is_empty()
    }

    fn has_annotated_heads(&self) -> bool {
        !self.annotated_heads.is_empty()
    }

    fn has_extended_kinds(&self) -> bool {
        !self.extended_kinds.is_empty()
    }

    fn has_collections(&self) -> bool {
        !self.collections.is_empty()
    }
}

/// The cluster settings that a manifest records.
#[derive(Clone, Debug)]
pub struct ClusterSettings {
    /// See [`Manifest::settings`].
    pub json: serde_json::Value,
    /// See [`Manifest::auto_rebalance`].
    pub auto_rebalance: Option<bool>,
    /// The [home](NamespaceEntry::home) of each strong namespace, by its id.
    pub homes: BTreeMap<u32, String>,
    /// The spans of the shards of each namespace that has split, in order and by its id.
    pub spans: BTreeMap<u32, Vec<Span>>,
}

/// A namespace in a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamespaceEntry {
    /// The id under which the segments store its keys.
    pub id: u32,
    /// The name.
    pub name: String,
    /// The policy in its API form.
    pub policy: serde_json::Value,
    /// The number of keys. Each element of a set is a key.
    pub keys: u64,
    /// The size of the keys and values before compression, in bytes.
    pub bytes: u64,
    /// Whether `keys` and `bytes` are estimates, because the backup has read only the changes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_estimate: bool,
    /// The highest generation of the shards of a strong namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generation: Option<u16>,
    /// The number of shards of a namespace that splits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shards: Option<u32>,
    /// The keys that separate the shards of a range namespace, in ascending order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub boundaries: Vec<Vec<u8>>,
    /// The home of a strong namespace in a cluster with regions: a region, or `all`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub home: Option<String>,
}

impl NamespaceEntry {
    /// Returns the size of the largest value that a node with the limit `configured` can restore, in bytes.
    #[must_use]
    pub fn node_value_len(&self, configured: usize) -> usize {
        Policy::deserialize(&self.policy).map_or(configured, |one| one.node_value_len(configured))
    }

    /// Returns the lowest generation in which a strong namespace may be restored, or `None` if there
    /// is none. `margin` is an upper bound on the generations that it started after the backup, apart
    /// from those of splits.
    #[must_use]
    pub fn restored_generation(&self, margin: u16) -> Option<Generation> {
        let stored = self.generation.map_or(Generation::FIRST, Generation::new);
        let splits =
            Policy::deserialize(&self.policy).map_or(0, |one| one.split_generations(stored));
        self.generation_after(margin.saturating_add(splits))
    }

    /// Stands in for the entry in [`Origin::etcd_revisions`], if the backup has none. Release 0.18.0 shows
    /// the revisions of the shard. The result is 0 if no client of etcd's protocol has marked the namespace.
    #[must_use]
    pub fn unrecorded_etcd_revision(&self) -> u64 {
        let policy = Policy::deserialize(&self.policy).ok();
        policy.filter(|one| one.serves_etcd).map_or(0, |one| {
            let generation = self.generation.unwrap_or(0).saturating_add(one.etcd_lift);
            Generation::new(generation).first_index() + 1
        })
    }

    /// Like [`restored_generation`](Self::restored_generation), in the cluster that took the backup. That
    /// cluster knows the generations of its splits, and starts every restored namespace above them.
    #[must_use]
    pub fn generation_after(&self, margin: u16) -> Option<Generation> {
        let stored = self.generation.map_or(Generation::FIRST, Generation::new);
        match is_planted(Plant::RestoreReusesGeneration) {
            true => Some(stored),
            false => {
                let lift = Policy::deserialize(&self.policy).map_or(0, |one| one.etcd_lift);
                stored.after(margin.saturating_add(lift))
            }
        }
    }
}

impl Manifest {
    /// Returns the highest generation that the source is known to have used under any name.
    #[must_use]
    pub fn highest_generation(&self) -> Generation {
        let stored = self.namespaces.iter().filter_map(|one| one.generation);
        let highest = stored.chain(self.origin.highest_generation).max();
        highest.map_or(Generation::FIRST, Generation::new)
    }

    /// Reads the part index of a partition. That of a point includes the layers of its runs.
    pub(crate) async fn part(
        &self,
        store: &impl Store,
        partition: PartitionId,
    ) -> Result<PartIndex> {
        match self.point.get() {
            Some(point) => point.index(store, partition).await,
            None => self.own_part(store, partition).await,
        }
    }

    /// Returns `store` with the cache that all readers of this manifest share.
    pub(crate) fn cached<'a, S>(&'a self, store: &'a S) -> ReadAhead<'a, S> {
        let blocks = self.point.blocks();
        ReadAhead { store, blocks }
    }

    async fn own_part(&self, store: &impl Store, partition: PartitionId) -> Result<PartIndex> {
        let name = self.parts.get(partition.index()).ok_or_else(|| {
            let why = format!("it lists no partition {partition}");
            Error::corrupt(&layout::manifest(&self.id), why)
        })?;
        PartIndex::read(store, name).await
    }
}

/// The content of one partition in one backup.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct PartIndex {
    /// The oldest layer comes first. An entry replaces the entries of older layers for its key.
    pub(crate) layers: Vec<Layer>,
    /// The live keys after merging the layers, by namespace id.
    pub(crate) namespaces: BTreeMap<u32, Usage>,
    /// The highest generation of each strong namespace in this partition, by namespace id.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) generations: BTreeMap<u32, u16>,
    /// Identifies the shards of shared cuts that the partition holds.
    #[serde(default, skip_serializing_if = "ShareId::is_empty")]
    pub(crate) share: ShareId,
    /// The ids of the namespaces that have a collection in any layer, even a deleted one.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) collections: BTreeSet<u32>,
    /// Those of them that may contain streams, or later kinds of collections.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) extended_kinds: BTreeSet<u32>,
    /// Those of them that may contain hashes or sets with annotated heads.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) annotated_heads: BTreeSet<u32>,
    /// The ids of the namespaces that may have live leases in the layers.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) leases: BTreeSet<u32>,
    /// Whether any layer may have a lease or a leased key, even a deleted one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_leases: bool,
    /// The live large values, by the upload id in their manifests.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) large: BTreeMap<String, LargeValue>,
    /// Lets the next backup read only the changes.
    #[serde(default, skip_serializing_if = "Tracking::is_empty")]
    pub(crate) tracking: Tracking,
    /// The size of the object from which the index was read.
    #[serde(skip)]
    pub(crate) stored_len: u64,
}

impl Document for PartIndex {
    fn has_leases(&self) -> bool {
        self.has_leases
    }

    fn needs_format_7(&self) -> bool {
        self.tracking.needs_format_7()
    }

    fn has_large_values(&self) -> bool {
        !self.large.is_empty()
    }

    fn has_annotated_heads(&self) -> bool {
        !self.annotated_heads.is_empty()
    }

    fn has_extended_kinds(&self) -> bool {
        !self.extended_kinds.is_empty()
    }

    fn has_collections(&self) -> bool {
        !self.collections.is_empty()
    }
}

/// Segments whose key ranges are disjoint and ascending.
pub(crate) type Layer = Vec<SegmentRef>;

/// The name and the extent of a segment.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SegmentRef {
    pub(crate) name: String,
    /// The size of the segment, which is the whole object unless it is `packed`.
    pub(crate) len: u64,
    /// The size of the key section, with which the segment begins.
    pub(crate) keys_len: u64,
    pub(crate) keys_checksum: String,
    pub(crate) entries: u64,
    /// The size of the keys and values before compression.
    pub(crate) bytes: u64,
    /// The ids of the first and the last namespace.
    pub(crate) namespaces: (u32, u32),
    /// The start of the last key. Only a full segment has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) last_key: Option<Hex>,
    /// The place of the segment, if its object is a pack.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) packed: Option<Packed>,
}

/// The place of a segment in a pack.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Packed {
    pub(crate) offset: u64,
    /// The XXH3-128 of the segment.
    pub(crate) checksum: String,
}

/// The bytes of a large value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LargeValue {
    /// The id of its namespace.
    pub(crate) namespace: u32,
    /// The size of the value.
    pub(crate) bytes: u64,
    /// The XXH3-128 of the value.
    pub(crate) checksum: String,
    /// Its parts, in order.
    pub(crate) objects: Vec<LargeObject>,
}

/// An object with consecutive bytes of a large value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LargeObject {
    pub(crate) name: String,
    /// The size of the object.
    pub(crate) len: u64,
    /// The size of its bytes before compression.
    pub(crate) bytes: u64,
}

/// A number of keys, and the size of these keys and their values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Usage {
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
}

impl Usage {
    /// Adds an entry of `bytes`. The rows of a collection do not count as keys.
    pub(crate) fn add(&mut self, is_row: bool, bytes: u64) {
        self.keys += u64::from(!is_row);
        self.bytes += bytes;
    }
}

impl PartIndex {
    pub(crate) async fn read(store: &impl Store, name: &str) -> Result<Self> {
        let stored = store::get(store, name, None).await?.content;
        let index = Envelope::parse(name, &stored)?.decode(Cipher::of_object(store, name)?)?;
        let stored_len = stored.len() as u64;
        match layout::has_content(name, &stored) {
            true => Ok(Self {
                stored_len,
                ..index
            }),
            false => Err(Error::corrupt(name, "it has the content of another object")),
        }
    }

    /// Returns the name and the size of each object that the index refers to.
    pub(crate) fn objects(&self) -> impl Iterator<Item = (&str, u64)> {
        let segments = self.layers.iter().flatten();
        let large = self.large.values().flat_map(|value| &value.objects);
        let segments = segments.map(|one| (one.name.as_str(), one.len));
        segments.chain(large.map(|one| (one.name.as_str(), one.len)))
    }

    /// Returns whether the keys of a namespace in the layers count, which they do until it is dropped.
    pub(crate) fn has(&self, namespace: u32) -> bool {
        !self.tracking.dropped.contains(&namespace)
    }

    /// Returns whether a segment may have keys that count.
    pub(crate) fn needs(&self, segment: &SegmentRef) -> bool {
        let (first, last) = segment.namespaces;
        first != last || self.has(first)
    }

    /// Returns the live keys of all namespaces together.
    pub(crate) fn total(&self) -> Usage {
        Usage {
            keys: self.namespaces.values().map(|usage| usage.keys).sum(),
            bytes: self.namespaces.values().map(|usage| usage.bytes).sum(),
        }
    }
}
