//! Verifies one partition of a backup: downloads every object, checks it and decodes every key.

#[cfg(fuzzing)]
pub mod fuzz;

use std::collections::BTreeMap;

use ringwood_node::large::is_manifest;
use ringwood_types::PartitionId;

use crate::error::{Error, Result};
use crate::layers::Merged;
use crate::manifest::{Manifest, Usage};
use crate::progress::Tally;
use crate::replicas::Replicas;
use crate::segment::{Sections, Value};
use crate::store::Store;

/// The number of bytes between two calls of the throttle.
const STEP: u64 = 256 << 10;

/// Checks that a partition of a backup is intact. `replicas` is used only as the throttle.
///
/// # Errors
/// Names the first object that is missing or corrupt.
pub async fn verify_partition(
    store: &impl Store,
    replicas: &impl Replicas,
    manifest: &Manifest,
    partition: PartitionId,
) -> Result<Tally> {
    verify_restorable(store, replicas, manifest, partition, |_| usize::MAX).await
}

/// Like [`verify_partition`], and also checks each ordinary value against the limit that `value_len_max`
/// returns for the id of its namespace.
///
/// # Errors
/// [`Error::ValueTooLarge`], or the errors of [`verify_partition`].
pub async fn verify_restorable(
    store: &impl Store,
    replicas: &impl Replicas,
    manifest: &Manifest,
    partition: PartitionId,
    value_len_max: impl Fn(u32) -> usize,
) -> Result<Tally> {
    let index = manifest.part(store, partition).await?;
    let name = &manifest.parts[partition.index()];
    let mut records = Merged::new(store, &index.layers, Sections::All, |_| true);
    let mut found = BTreeMap::<u32, Usage>::new();
    let mut unpaced = 0;
    while let Some(record) = records.next().await? {
        let limit = value_len_max(record.key.namespace);
        // The limit applies to the elements of a collection, and not to the rows that hold them.
        let is_limited = |value: &&Value| !is_manifest(Some(&value.content_type));
        let values = record.values.iter().filter(|_| !record.is_of_collection());
        let mut values = values.filter(is_limited);
        if let Some(value) = values.find(|value| value.data.len() > limit) {
            let len = value.data.len();
            return Err(Error::ValueTooLarge { len, limit });
        }
        let usage = found.entry(record.key.namespace).or_default();
        usage.add(record.key.row.is_some(), record.bytes());
        for value in &record.values {
            let Some((_, large)) = index.large_value(name, value)? else {
                continue;
            };
            usage.bytes += large.bytes;
            let mut reader = large.reader(name);
            while let Some(bytes) = reader.next(store).await? {
                replicas.pace(bytes.len() as u64).await?;
            }
        }
        unpaced += record.bytes();
        if unpaced >= STEP {
            replicas.pace(std::mem::take(&mut unpaced)).await?;
        }
    }
    replicas.pace(unpaced).await?;
    if found != index.namespaces {
        let why = "its segments do not contain the keys that it counts";
        return Err(Error::corrupt(name, why));
    }
    // The segments may also hold a namespace that was dropped during the backup.
    let listed = || {
        manifest
            .namespaces
            .iter()
            .filter_map(|one| found.get(&one.id))
    };
    Ok(Tally {
        keys: listed().map(|usage| usage.keys).sum(),
        bytes: listed().map(|usage| usage.bytes).sum(),
        uploaded_bytes: 0,
    })
}
