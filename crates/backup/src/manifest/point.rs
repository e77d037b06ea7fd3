//! The documents of a recovery point, and a point as it is held in memory.
//!
//! A point is its base backup plus a few *runs*. A run has at most one layer for each partition. It holds
//! the changes of one point, or of several that were merged.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use ringwood_env::UnixMillis;
use ringwood_types::PartitionId;
use serde::{Deserialize, Serialize};

use super::{Manifest, PartIndex, Plan};
use crate::document::Document;
use crate::error::Result;
use crate::id::BackupId;
use crate::store::{Blocks, Store};

/// The document that commits a point. It can also be read as the point's own [`Run`].
#[derive(Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) parts: Parts,
    /// The runs between the base and this point's own run, oldest first.
    pub(crate) earlier: Vec<RunRef>,
    /// Every partition was read after this time.
    pub(crate) cut: UnixMillis,
    /// The periods that the chain covers up to this point.
    pub(crate) spans: Vec<Span>,
    /// The namespaces and settings. Its `finished_at` bounds the time of the writes.
    pub(crate) manifest: Manifest,
}

/// The changed partitions of a run, by number.
pub(crate) type Parts = BTreeMap<u16, Part>;

/// The document of a run.
#[derive(Serialize, Deserialize)]
pub(crate) struct Run {
    pub(crate) parts: Parts,
}

/// The state of a partition after a run.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Part {
    /// The index, with only the layer and the large values that the run adds.
    pub(crate) index: PartIndex,
    /// The upload ids of the large values that the run removes.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) removed: BTreeSet<String>,
}

/// The name and the extent of a run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RunRef {
    pub(crate) name: String,
    /// How often its changes have been merged with those of similar runs.
    pub(crate) level: u8,
    /// The size of its keys and values before compression.
    pub(crate) bytes: u64,
}

/// A period without a gap in the points of one chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Span {
    /// The time of the last point of the previous chain, if the span continues that chain. Otherwise it
    /// equals `from`.
    pub(crate) since: UnixMillis,
    /// The time of the first point.
    pub(crate) from: UnixMillis,
    /// The time of the last point.
    pub(crate) until: UnixMillis,
}

/// The summary of a chain that gets no more points.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Summary {
    pub(crate) last: Option<BackupId>,
    pub(crate) spans: Vec<Span>,
}

impl Document for Record {
    const IS_OF_POINT: bool = true;

    fn has_leases(&self) -> bool {
        self.manifest.has_leases
    }
}

impl Document for Run {
    const IS_OF_POINT: bool = true;

    fn has_leases(&self) -> bool {
        self.parts.values().any(|part| part.index.has_leases)
    }
}

impl Document for Summary {
    const IS_OF_POINT: bool = true;
}

impl Part {
    /// Returns the state after this part and a `later` one, with the layers of both.
    pub(crate) fn then(mut self, later: &Self) -> Self {
        let mut index = later.index.clone();
        self.index.layers.append(&mut index.layers);
        self.index.large.retain(|id, _| !later.removed.contains(id));
        self.index.large.append(&mut index.large);
        (index.layers, index.large) = (self.index.layers, self.index.large);
        self.removed.extend(later.removed.iter().cloned());
        Self { index, ..self }
    }
}

/// A run that has been read.
#[derive(Clone)]
pub(crate) struct LoadedRun {
    pub(crate) reference: RunRef,
    pub(crate) parts: Arc<Parts>,
}

impl LoadedRun {
    pub(crate) fn new(name: String, level: u8, parts: Parts) -> Self {
        let layers = parts.values().flat_map(|part| &part.index.layers);
        let bytes = layers.flatten().map(|segment| segment.bytes).sum();
        Self {
            reference: RunRef { name, level, bytes },
            parts: Arc::new(parts),
        }
    }

    /// Returns the names of the packs and the large values that the run adds.
    pub(crate) fn objects(&self) -> BTreeSet<&str> {
        let objects = self.parts.values().flat_map(|part| part.index.objects());
        objects.map(|(name, _)| name).collect()
    }
}

/// The base backup of a chain. All points of the chain on one node share it.
pub(crate) struct Base {
    pub(crate) plan: Plan,
    pub(crate) manifest: Manifest,
    /// The part indexes that have been read.
    indexes: Mutex<BTreeMap<PartitionId, PartIndex>>,
}

impl Base {
    pub(crate) fn new(plan: Plan, manifest: Manifest) -> Self {
        Self {
            plan,
            manifest,
            indexes: Mutex::default(),
        }
    }

    /// Returns the size of the keys and values.
    pub(crate) fn bytes(&self) -> u64 {
        self.manifest.namespaces.iter().map(|one| one.bytes).sum()
    }

    fn indexes(&self) -> MutexGuard<'_, BTreeMap<PartitionId, PartIndex>> {
        self.indexes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A recovery point, or the base of a chain before its first point.
#[derive(Clone)]
pub struct Point {
    pub(crate) id: BackupId,
    pub(crate) base: Arc<Base>,
    pub(crate) cut: UnixMillis,
    pub(crate) spans: Vec<Span>,
    pub(crate) manifest: Manifest,
    /// The oldest run comes first.
    pub(crate) runs: Vec<LoadedRun>,
}

impl Point {
    /// Returns the id, which [`catalog::find`](crate::catalog::find) accepts.
    #[must_use]
    pub const fn id(&self) -> &BackupId {
        &self.id
    }

    /// Returns the plan of the base.
    #[must_use]
    pub fn plan(&self) -> &Plan {
        &self.base.plan
    }

    /// Returns the parts of a partition, oldest first.
    pub(crate) fn parts(&self, partition: u16) -> impl DoubleEndedIterator<Item = &Part> {
        self.runs
            .iter()
            .filter_map(move |run| run.parts.get(&partition))
    }

    /// Returns the index of a partition, with the layers of the base and of all runs.
    pub(crate) async fn index(
        &self,
        store: &impl Store,
        partition: PartitionId,
    ) -> Result<PartIndex> {
        let known = self.base.indexes().get(&partition).cloned();
        let index = match known {
            Some(index) => index,
            None => {
                let index = self.base.manifest.own_part(store, partition).await?;
                self.base.indexes().insert(partition, index.clone());
                index
            }
        };
        let base = Part {
            index,
            ..Part::default()
        };
        Ok(self.parts(partition.get()).fold(base, Part::then).index)
    }

    /// Returns a manifest through which jobs read the point like a backup.
    pub(crate) fn to_manifest(&self) -> Manifest {
        let point = Loaded::default();
        point.set(self.clone());
        Manifest {
            id: self.id.clone(),
            parts: self.base.manifest.parts.clone(),
            point,
            ..self.manifest.clone()
        }
    }
}

impl fmt::Debug for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Point").field(&self.id).finish()
    }
}

/// The point that a plan or a manifest names, once it has been read, with a cache for its packs. All tasks
/// that use the document share it. It is no part of the document, so comparisons ignore it.
#[derive(Clone, Default)]
pub(crate) struct Loaded(Arc<(OnceLock<Point>, Blocks)>);

impl Loaded {
    pub(crate) fn get(&self) -> Option<&Point> {
        self.0.0.get()
    }

    pub(crate) fn set(&self, point: Point) -> &Point {
        self.0.0.get_or_init(|| point)
    }

    pub(crate) fn blocks(&self) -> &Blocks {
        &self.0.1
    }
}

impl fmt::Debug for Loaded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.get().fmt(f)
    }
}

impl PartialEq for Loaded {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Loaded {}
