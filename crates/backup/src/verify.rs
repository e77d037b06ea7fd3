//! Verifies one partition of a backup: downloads every object, checks it and decodes every key.
//!
//! A schedule checks only the checksums of new objects at once, and each partition in full once a week.

#[cfg(fuzzing)]
pub mod fuzz;

use std::collections::{BTreeMap, BTreeSet};

use ringwood_node::large::is_manifest;
use ringwood_types::PartitionId;

use crate::error::{Error, Result};
use crate::layers::Merged;
use crate::layout;
use crate::manifest::{Manifest, PartIndex, Usage};
use crate::progress::Tally;
use crate::replicas::Replicas;
use crate::segment::{Sections, Value};
use crate::source::{Source, throttle};
use crate::store::{self, Store};

/// The number of bytes between two calls of the throttle.
const STEP: u64 = 256 << 10;
/// The time in milliseconds within which a schedule verifies each partition in full.
const CYCLE: u64 = 7 * 86_400_000;

/// Checks the objects of a partition that the backup `verified` does not have. If the partition's turn in
/// the weekly cycle has come since that backup, or without one, it does the same as [`verify_partition`].
///
/// # Errors
/// Names the first object that is missing or corrupt.
pub async fn verify_changes(
    store: &impl Store,
    replicas: &impl Replicas,
    manifest: &Manifest,
    partition: PartitionId,
    verified: Option<&Manifest>,
) -> Result<Tally> {
    let offset = CYCLE / manifest.parts.len().max(1) as u64 * u64::from(partition.get());
    let cycle = |one: &Manifest| one.finished_at.saturating_add(offset) / CYCLE;
    if verified.is_none_or(|verified| cycle(verified) != cycle(manifest)) {
        return verify_partition(store, replicas, manifest, partition).await;
    }
    let index = check_new_objects(store, replicas, manifest, partition, verified).await?;
    Ok(tally(manifest, &index.namespaces))
}

/// Checks the index of a partition, and those of its objects that the backup `earlier` does not have.
pub(crate) async fn check_new_objects(
    store: &impl Store,
    source: &impl Source,
    manifest: &Manifest,
    partition: PartitionId,
    earlier: Option<&Manifest>,
) -> Result<PartIndex> {
    let index = manifest.part(store, partition).await?;
    let mut old = PartIndex::default();
    if let Some(earlier) = earlier {
        match earlier.part(store, partition).await {
            Err(error) if error.is_damage() => {}
            read => old = read?,
        }
    }
    let mut names = BTreeSet::from_iter(index.objects().map(|(name, _)| name));
    for (name, _) in old.objects() {
        names.remove(name);
    }
    check_objects(store, source, &Vec::from_iter(names)).await?;
    Ok(index)
}

/// Downloads objects, and compares each with the checksum in its name.
pub(crate) async fn check_objects(
    store: &impl Store,
    source: &impl Source,
    names: &[&str],
) -> Result<()> {
    for name in names {
        let content = store::get(store, name, None).await?.content;
        if !layout::has_content(name, &content) {
            return Err(Error::corrupt(name, "its checksum does not match"));
        }
        throttle(source, content.len() as u64).await?;
    }
    Ok(())
}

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
    let store = &manifest.cached(store);
    let index = manifest.part(store, partition).await?;
    let name = &manifest.parts[partition.index()];
    let mut records = Merged::new(store, &index.layers, Sections::All, |_| true);
    let mut found = BTreeMap::<u32, Usage>::new();
    let mut leases = BTreeSet::new();
    let mut unpaced = 0;
    while let Some(record) = records.next().await? {
        if !index.has(record.key.namespace) {
            continue;
        }
        let namespace = record.key.namespace;
        if let Some((id, _)) = record.saved_lease() {
            leases.insert((namespace, id));
            continue;
        }
        if (record.lease).is_some_and(|lease| !leases.contains(&(namespace, lease.id))) {
            return Err(Error::corrupt(name, "its segments lack the lease of a key"));
        }
        let limit = value_len_max(namespace);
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
    let mut ids = found.keys().chain(index.namespaces.keys());
    if ids.any(|id| found.get(id) != index.namespaces.get(id) && !index.tracking.is_estimate(*id)) {
        let why = "its segments do not contain the keys that it counts";
        return Err(Error::corrupt(name, why));
    }
    Ok(tally(manifest, &found))
}

fn tally(manifest: &Manifest, found: &BTreeMap<u32, Usage>) -> Tally {
    // The segments may also hold a namespace that was dropped during the backup.
    let listed = || (manifest.namespaces.iter()).filter_map(|one| found.get(&one.id));
    Tally {
        keys: listed().map(|usage| usage.keys).sum(),
        bytes: listed().map(|usage| usage.bytes).sum(),
        ..Tally::default()
    }
}
