//! Restores the leases of one partition, and attaches their keys to them.
//!
//! The keys of a lease must be on the shard that its id selects. A cluster with another hash seed puts
//! them elsewhere, unless the namespace has one fixed shard. A first pass over the keys finds these
//! *displaced* leases. Each is replaced by a *substitute* wherever its keys are, with the same remaining
//! time. The original id is not restored then. Its holder could otherwise renew it, and would not notice
//! that the keys end.
//!
//! In etcd's locks and elections, each *contender* has a key that ends with the id of its lease, and the
//! oldest key wins. Those keys are written one at a time, in the order in which they were created.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::Arc;

use ringwood_node::Namespace;
use ringwood_strong::model::{LeaseId, NewLease, Operation, SavedLease, Sharding};
use xxhash_rust::xxh3::xxh3_64;

use super::{put, write_all};
use crate::error::Result;
use crate::layers::Merged;
use crate::manifest::{PartIndex, SegmentRef};
use crate::replicas::{Replicas, request_len};
use crate::segment::{Record, Sections};
use crate::store::Store;

/// The state of the leases during the restore of one partition.
#[derive(Default)]
pub(crate) struct LeaseLoader {
    /// The displaced leases, by the id of their namespace in the backup. Each has its times once its own
    /// record has been read.
    displaced: BTreeMap<(u32, LeaseId), Option<SavedLease>>,
    /// The contenders of the present namespace.
    contenders: Vec<Record>,
}

impl LeaseLoader {
    /// Finds the displaced leases of the namespaces `into`. This downloads only the key sections.
    pub(crate) async fn new(
        store: &impl Store,
        replicas: &impl Replicas,
        index: &PartIndex,
        into: &BTreeMap<u32, Arc<Namespace>>,
    ) -> Result<Self> {
        let mut loader = Self::default();
        for (&id, namespace) in into.iter().filter(|(id, _)| index.leases.contains(id)) {
            let sharding = replicas.node().strong_layout(namespace).sharding;
            if sharding.count() == 1 && !sharding.is_splittable() {
                continue;
            }
            let is_wanted = |one: &SegmentRef| (one.namespaces.0..=one.namespaces.1).contains(&id);
            let mut records = Merged::new(store, &index.layers, Sections::Keys, is_wanted);
            let (earlier, mut unpaced) = (loader.displaced.len(), 0);
            while let Some(Record { key, lease, .. }) = records.next().await? {
                if let Some(lease) = lease.filter(|_| key.namespace == id)
                    && place(&sharding, lease.id.position())
                        != place(&sharding, sharding.position(&key.key))
                {
                    loader.displaced.insert((id, lease.id), None);
                }
                unpaced += key.bytes();
                if unpaced >= request_len(replicas) as u64 {
                    replicas.pace(mem::take(&mut unpaced)).await?;
                }
            }
            if let leases @ 1.. = loader.displaced.len() - earlier {
                let namespace = namespace.name();
                tracing::warn!(
                    namespace,
                    leases,
                    "restored leases get new ids, because their keys belong to other shards here; their holders cannot renew them"
                );
            }
        }
        Ok(loader)
    }

    /// Grants the leases that `batch` has or needs, and returns the records that the caller must write.
    /// The `is_last` batch of a namespace also writes its contenders. A repeated grant has no effect.
    pub(crate) async fn prepare(
        &mut self,
        replicas: &impl Replicas,
        namespace: &Arc<Namespace>,
        batch: Vec<Record>,
        is_last: bool,
    ) -> Result<Vec<Record>> {
        if !namespace.policy().is_strong() {
            return Ok(batch);
        }
        let sharding = replicas.node().strong_layout(namespace).sharding;
        let (mut grants, mut keys) = (Vec::new(), Vec::with_capacity(batch.len()));
        let mut substitutes = BTreeSet::new();
        for mut record in batch {
            let source = record.key.namespace;
            if let Some((id, lease)) = record.saved_lease() {
                match self.displaced.get_mut(&(source, id)) {
                    Some(slot) => *slot = Some(lease),
                    None => grants.push(grant(id, lease)),
                }
                continue;
            }
            let is_contender = is_contender(&record);
            if let Some(attached) = &mut record.lease
                && let Some(&Some(lease)) = self.displaced.get(&(source, attached.id))
            {
                let position = place(&sharding, sharding.position(&record.key.key));
                attached.id = LeaseId::at(position, xxh3_64(&attached.id.get().to_le_bytes()));
                if substitutes.insert(attached.id) {
                    grants.push(grant(attached.id, lease));
                }
            }
            match is_contender {
                true => self.contenders.push(record),
                false => keys.push(record),
            }
        }
        write_all(replicas, namespace, grants).await?;
        if is_last {
            self.write_contenders(replicas, namespace).await?;
        }
        Ok(keys)
    }

    /// A repeated write keeps the revision that created the key, and so the order.
    async fn write_contenders(
        &mut self,
        replicas: &impl Replicas,
        namespace: &Arc<Namespace>,
    ) -> Result<()> {
        let mut contenders = mem::take(&mut self.contenders);
        contenders.sort_by_key(|record| record.lease.map(|one| one.created));
        for record in contenders {
            replicas.pace(record.key.bytes()).await?;
            write_all(replicas, namespace, Vec::from_iter(put(&record))).await?;
        }
        Ok(())
    }
}

/// Returns the first of the positions that a lease at `position` covers. If shards split, it covers no other.
fn place(sharding: &Sharding, position: u16) -> u16 {
    match sharding.is_splittable() {
        true => position,
        false => position & !u16::MAX.unbounded_shr(sharding.count().trailing_zeros()),
    }
}

const fn grant(id: LeaseId, lease: SavedLease) -> Operation {
    let remaining_ms = lease.remaining_ms;
    Operation::Grant {
        lease: NewLease::Restored { id, remaining_ms },
        ttl_seconds: lease.ttl_seconds,
    }
}

fn is_contender(record: &Record) -> bool {
    record.lease.is_some_and(|lease| {
        let id = lease.id.get().cast_signed();
        let sign = if id < 0 { "-" } else { "" };
        let suffix = format!("/{sign}{:x}", id.unsigned_abs());
        record.key.key.ends_with(suffix.as_bytes()) && !record.has_large_value()
    })
}
