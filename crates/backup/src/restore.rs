//! Restores one partition of a backup.
//!
//! The keys are written as a client would write them, at a strict quorum. They get new dots and are
//! routed by the ring of the restoring cluster, which may have any size (invariant 26). Where it can, `tables`
//! loads them into the replicas in bulk instead.
//!
//! Invariant numbers refer to `docs/internals/invariants.md`.

mod expired;
mod large;
mod newest;
mod tables;
mod writer;

use std::collections::BTreeMap;
use std::sync::Arc;

use ringwood_node::Namespace;
use ringwood_types::PartitionId;

use crate::error::{Error, Result};
use crate::layers::Merged;
use crate::manifest::{Manifest, SegmentRef};
use crate::progress::Tally;
use crate::replicas::{Replicas, request_len};
use crate::segment::{Record, Sections};
use crate::store::Store;
use crate::strong;
use crate::strong::leases::LeaseLoader;

pub use expired::ExpiredKeys;
use large::LargeWriter;
pub use newest::check_is_newest;
use tables::{Loaded, TableLoader};
use writer::Writer;

/// The maximum number of keys in a batch.
const BATCH_ITEMS: usize = 2048;

/// Writes the keys of one partition of a backup to the cluster. Expired values are left out, and keys
/// without another value are counted.
///
/// `into` maps the id of each wanted namespace in the backup to the namespace that receives its
/// keys. `token` identifies the restore: a repeated call must pass the same one.
///
/// # Errors
/// Fails if an object is damaged or a write fails. The call can be repeated, on any node.
pub async fn restore_partition(
    store: &impl Store,
    replicas: &impl Replicas,
    manifest: &Manifest,
    partition: PartitionId,
    into: &BTreeMap<u32, Arc<Namespace>>,
    token: u64,
) -> Result<Tally> {
    let store = &manifest.cached(store);
    let index = manifest.part(store, partition).await?;
    let loaded = Box::pin(strong::bulk::Loaded::load(store, replicas, &index, into)).await?;
    let into = &loaded.incomplete(into);
    let is_wanted = |segment: &SegmentRef| {
        let (first, last) = segment.namespaces;
        into.range(first..)
            .next()
            .is_some_and(|(&id, _)| id <= last)
    };
    let mut records = Merged::new(store, &index.layers, Sections::All, is_wanted);
    let mut next = records.next().await?;
    let mut tally = loaded.tally;
    // Counters that wait for a replica do not hold up the other namespaces.
    let mut deferred = Ok(());
    let mut loader = strong::Loader::default();
    let mut leases = Box::pin(LeaseLoader::new(store, replicas, &index, into)).await?;
    let mut tables = TableLoader::new(replicas, manifest, partition);
    let items_max = BATCH_ITEMS.min(replicas.node().batch_items_max());
    while let Some(namespace) = next.as_ref().map(|record| record.key.namespace) {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        let (now, mut expired) = (replicas.node().expiry_time(), 0);
        let len_max = request_len(replicas) as u64;
        while batch.len() < items_max
            && bytes < len_max
            && let Some(mut record) = next.take_if(|record| record.key.namespace == namespace)
        {
            next = records.next().await?;
            if into.contains_key(&namespace) && expired::has_expired(&record, now) {
                // A failed load is repeated from the first key of its batch, with the tally before that key.
                if batch.is_empty() {
                    tally.expired += 1;
                } else {
                    expired += 1;
                }
            }
            let values = &mut record.values;
            values.retain(|value| value.expires_at.is_none_or(|expiry| expiry > now));
            if !values.is_empty() && !loaded.contains(&record) {
                bytes += record.bytes();
                batch.push(record);
            }
        }
        let counts = |namespace: &Namespace| namespace.policy().conflicts.counts();
        let is_last = next
            .as_ref()
            .is_none_or(|record| record.key.namespace != namespace);
        let destination = into.get(&namespace);
        if let Some(namespace) = destination.filter(|one| deferred.is_ok() || !counts(one)) {
            let before = tally;
            tally.expired += expired;
            tally.keys += batch.iter().filter(|one| one.key.row.is_none()).count() as u64;
            let data = batch.iter().filter(|one| !one.key.is_of_lease());
            tally.bytes += data.map(Record::bytes).sum::<u64>();
            replicas.pace(bytes).await?;
            match tables.offer(namespace, &batch, is_last, before).await {
                Loaded::Taken => continue,
                Loaded::Declined => {}
                Loaded::Lost(start) => {
                    records = Merged::new(store, &index.layers, Sections::All, is_wanted);
                    (next, tally) = (records.skip_to(&start.key).await?, start.tally);
                    continue;
                }
            }
            let batch = Box::pin(leases.prepare(replicas, namespace, batch, is_last)).await?;
            let large = LargeWriter {
                store,
                replicas,
                namespace,
                index: &index,
                index_name: &manifest.parts[partition.index()],
            };
            let (with_large, batch): (Vec<_>, Vec<_>) =
                batch.into_iter().partition(Record::has_large_value);
            for record in &with_large {
                tally.bytes += Box::pin(large.write(record)).await?;
            }
            let written = match namespace.policy().is_strong() {
                true => (loader.write(replicas, namespace, &batch, next.as_ref())).await,
                false => Writer::new(replicas, namespace, token).write(batch).await,
            };
            match written {
                Err(error @ Error::Cluster { .. }) if error.is_transient() && counts(namespace) => {
                    deferred = Err(error);
                }
                written => written?,
            }
        }
    }
    deferred.map(|()| tally)
}
