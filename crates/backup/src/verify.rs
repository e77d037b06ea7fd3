//! Verifies one partition of a backup: downloads every object, checks it and decodes every key.

use std::collections::BTreeMap;

use ringwood_types::PartitionId;

use crate::error::{Error, Result};
use crate::layers::Merged;
use crate::manifest::{Manifest, Usage};
use crate::progress::Tally;
use crate::replicas::Replicas;
use crate::segment::Sections;
use crate::store::Store;

/// The number of bytes between two calls of the throttle.
const STEP: u64 = 256 << 10;

/// Checks that a partition of a backup can be restored. `replicas` is used only as the throttle.
///
/// # Errors
/// Names the first object that is missing or corrupt.
pub async fn verify_partition(
    store: &impl Store,
    replicas: &impl Replicas,
    manifest: &Manifest,
    partition: PartitionId,
) -> Result<Tally> {
    let index = manifest.part(store, partition).await?;
    let mut records = Merged::new(store, &index.layers, Sections::All, |_| true);
    let mut found = BTreeMap::<u32, Usage>::new();
    let mut unpaced = 0;
    while let Some(record) = records.next().await? {
        let usage = found.entry(record.key.namespace).or_default();
        usage.add_key(record.bytes());
        unpaced += record.bytes();
        if unpaced >= STEP {
            replicas.pace(std::mem::take(&mut unpaced)).await?;
        }
    }
    replicas.pace(unpaced).await?;
    if found != index.namespaces {
        let why = "its segments do not contain the keys that it counts";
        return Err(Error::corrupt(&manifest.parts[partition.index()], why));
    }
    let Usage { keys, bytes } = index.total();
    Ok(Tally {
        keys,
        bytes,
        uploaded_bytes: 0,
    })
}
