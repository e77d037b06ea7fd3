//! Restores the plain keys of a large shard as a load, which bypasses the shard's log.
//!
//! A load needs sorted keys and an empty shard. A partition of a backup holds the sorted keys of one shard, so it
//! qualifies if the restored namespace divides its keys in the same way. Loads run before the ordinary restore of
//! the partition. That restore writes the remaining keys, including all those of a load that has failed.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use ringwood_node::{Namespace, NodeError};
use ringwood_strong::client::{Request, Response};
use ringwood_strong::format::KeyRows;
use ringwood_strong::model::{self, LoadStep, Revision, ShardId, Sharding, Usage};

use super::{BATCHED_LEN_MAX, request_error, writing};
use crate::error::Result;
use crate::layers::Merged;
use crate::manifest::{PartIndex, SegmentRef};
use crate::progress::Tally;
use crate::replicas::{Backoff, Replicas, request_len};
use crate::segment::{Record, Sections};
use crate::store::Store;

/// The smallest size of a namespace in a partition that is worth a load, in bytes.
const LOAD_LEN_MIN: u64 = 4 << 20;
/// The limits of the records that one step reads. They bound the time between two awaits.
const STEP_LEN_MAX: usize = 512 << 10;
const STEP_RECORDS_MAX: usize = 2048;

/// The keys of one partition that loads have restored.
#[derive(Default)]
pub(crate) struct Loaded {
    pub(crate) tally: Tally,
    /// By the id of the namespace in the backup.
    extents: BTreeMap<u32, Extent>,
}

enum Extent {
    All,
    /// The plain keys up to and including this one.
    PlainThrough(Bytes),
}

/// Selects and encodes the records of one load.
struct Packer {
    namespace: u32,
    sharding: Sharding,
    value_len_max: usize,
    /// The shard and the key of the latest selected record.
    last: Option<(ShardId, Bytes)>,
    selected: Vec<Record>,
    /// The number and the size of the records that the present step has read.
    step: (usize, u64),
    tally: Tally,
    /// The size of the records that are left to the ordinary restore.
    skipped_len: u64,
    has_ended: bool,
}

impl Loaded {
    /// Loads the strong namespaces of a partition, as far as possible.
    pub(crate) async fn load(
        store: &impl Store,
        replicas: &impl Replicas,
        index: &PartIndex,
        into: &BTreeMap<u32, Arc<Namespace>>,
    ) -> Result<Self> {
        let mut loaded = Self::default();
        for (&id, namespace) in into {
            if namespace.policy().is_strong()
                && index
                    .namespaces
                    .get(&id)
                    .is_some_and(|usage| usage.bytes >= LOAD_LEN_MIN)
                && let Some((tally, extent)) =
                    load_shard(store, replicas, index, id, namespace).await?
            {
                loaded.tally.keys += tally.keys;
                loaded.tally.bytes += tally.bytes;
                loaded.extents.insert(id, extent);
            }
        }
        Ok(loaded)
    }

    /// Returns those of the namespaces `into` that still lack keys.
    pub(crate) fn incomplete(
        &self,
        into: &BTreeMap<u32, Arc<Namespace>>,
    ) -> BTreeMap<u32, Arc<Namespace>> {
        let mut rest = into.clone();
        rest.retain(|id, _| !matches!(self.extents.get(id), Some(Extent::All)));
        rest
    }

    /// Returns whether a record is restored already.
    pub(crate) fn contains(&self, record: &Record) -> bool {
        match self.extents.get(&record.key.namespace) {
            None => false,
            Some(Extent::All) => true,
            Some(Extent::PlainThrough(last)) => record.key.key <= last && is_plain(record),
        }
    }
}

/// Loads the keys of the namespace `id` into the shard of the first one. Returns `None` if that fails.
async fn load_shard(
    store: &impl Store,
    replicas: &impl Replicas,
    index: &PartIndex,
    id: u32,
    namespace: &Arc<Namespace>,
) -> Result<Option<(Tally, Extent)>> {
    let is_wanted = |one: &SegmentRef| (one.namespaces.0..=one.namespaces.1).contains(&id);
    let mut records = Merged::new(store, &index.layers, Sections::All, is_wanted);
    let mut packer = Packer::new(
        id,
        replicas.node().strong_layout(namespace).sharding,
        replicas.node().value_len_max(namespace),
    );
    let len_max = || request_len(replicas).min(STEP_LEN_MAX) as u64;
    while packer.add(records.next().await?, len_max()) {}
    // A load that ends within its first step is not worth its cost.
    let Some((shard, _)) = packer.last.clone().filter(|_| !packer.has_ended) else {
        return Ok(None);
    };
    let send = |load, step| send(replicas, namespace, Request::Load { shard, load, step });
    let Some(load) = send(Revision::NONE, LoadStep::Begin).await? else {
        return Ok(None);
    };
    for number in 1.. {
        let (rows, bytes) = packer.pack(load);
        replicas.pace(bytes).await?;
        if send(load, LoadStep::Rows { number, rows }).await?.is_none() {
            return Ok(None);
        }
        if packer.has_ended {
            break;
        }
        let len_max = len_max();
        while packer.add(records.next().await?, len_max) {}
    }
    let usage = Usage {
        keys: packer.tally.keys.cast_signed(),
        bytes: packer.tally.bytes.cast_signed(),
    };
    let extent = match packer.last {
        Some((_, key)) if packer.skipped_len > 0 => Extent::PlainThrough(key),
        _ => Extent::All,
    };
    let finished = send(load, LoadStep::Finish { usage }).await?;
    Ok(finished.map(|_| (packer.tally, extent)))
}

/// Sends one step, with retries. Returns the id of the load, or `None` if the shard refuses the step.
async fn send(
    replicas: &impl Replicas,
    namespace: &Arc<Namespace>,
    request: Request,
) -> Result<Option<Revision>> {
    let mut backoff = Backoff::default();
    loop {
        let error = match replicas.strong(namespace, request.clone()).await {
            Ok(Response::Load(load)) => return Ok(load),
            Ok(_) | Err(NodeError::Strong(model::Error::Moved)) => return Ok(None),
            // A repeated start would wait for another flush.
            Err(NodeError::Strong(model::Error::TimedOut))
                if matches!(
                    request,
                    Request::Load {
                        step: LoadStep::Begin,
                        ..
                    }
                ) =>
            {
                return Ok(None);
            }
            Err(error) => request_error(error),
        };
        backoff
            .after(replicas, error.during(writing(namespace)))
            .await?;
    }
}

impl Packer {
    fn new(namespace: u32, sharding: Sharding, value_len_max: usize) -> Self {
        Self {
            namespace,
            sharding,
            value_len_max,
            last: None,
            selected: Vec::new(),
            step: (0, 0),
            tally: Tally::default(),
            skipped_len: 0,
            has_ended: false,
        }
    }

    /// Takes the next record of the partition. Returns whether the step takes another one.
    fn add(&mut self, record: Option<Record>, len_max: u64) -> bool {
        match record {
            Some(record) if record.key.namespace < self.namespace => {}
            Some(record) if record.key.namespace == self.namespace => self.select(record),
            _ => self.has_ended = true,
        }
        !self.has_ended && self.step.0 < STEP_RECORDS_MAX && self.step.1 < len_max
    }

    fn select(&mut self, record: Record) {
        let (shard, len) = (self.sharding.of_key(&record.key.key), record.bytes());
        // The ordinary restore reports a value that exceeds the limit.
        let is_too_large = is_plain(&record) && record.values[0].data.len() > self.value_len_max;
        let ends_load = is_too_large || self.last.as_ref().is_some_and(|last| last.0 != shard);
        self.step = (self.step.0 + 1, self.step.1 + len);
        if is_plain(&record) && !ends_load {
            self.last = Some((shard, record.key.key.clone()));
            self.selected.push(record);
        } else {
            self.skipped_len += len;
            // Skipped records are read twice, which the load must outweigh.
            self.has_ended = ends_load || self.skipped_len > self.tally.bytes + LOAD_LEN_MIN;
        }
    }

    /// Ends a step. Returns its rows with `revision`, and the size of their keys and values.
    fn pack(&mut self, revision: Revision) -> (Bytes, u64) {
        let (mut rows, mut bytes) = (KeyRows::default(), 0);
        self.tally.keys += self.selected.len() as u64;
        for mut record in self.selected.drain(..) {
            bytes += record.bytes();
            let value = record.values.swap_remove(0);
            let stored = model::Record {
                revision,
                created: revision,
                version: 1,
                content_type: Some(value.content_type).filter(|text| !text.is_empty()),
                value: value.data,
                ..model::Record::default()
            };
            rows.push(&record.key.key, &stored);
        }
        self.tally.bytes += bytes;
        self.step = (0, 0);
        (rows.pack(), bytes)
    }
}

/// Returns whether a record becomes a single row of modest size. An expiry time or a lease needs a row in an
/// index too.
fn is_plain(record: &Record) -> bool {
    matches!(&record.values[..], [value] if value.expires_at.is_none())
        && record.lease.is_none()
        && !record.is_of_collection()
        && !record.has_large_value()
        && record.bytes() <= BATCHED_LEN_MAX
}
