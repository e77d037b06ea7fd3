//! Stores one partition of an ordinary backup.
//!
//! It first uploads a *layer*, which has the keys that differ from the previous backup (the
//! *base*). It then writes the *part index*, which lists all layers of the partition.

use ringwood_types::PartitionId;

use super::Sink;
use crate::document;
use crate::error::{Error, Result};
use crate::injected_bugs::{InjectedBug, is_injected};
use crate::large::{LargeValues, check_len};
use crate::layers::LayerWriter;
use crate::layout;
use crate::manifest::tracking::ScanReason;
use crate::manifest::{PartIndex, Plan};
use crate::progress::Tally;
use crate::segment::{Key, ValueList};
use crate::source::Source;
use crate::store::{self, Store};

/// How often a task starts again with a new cut before it gives the partition back.
const NEW_CUTS_MAX: usize = 4;

/// Stores one partition of the backup that `plan` describes.
///
/// If an object of the base is missing or truncated, its data is uploaded again. The objects are not
/// otherwise read, so only a verification finds other damage to them.
///
/// # Errors
/// [`Error::PlainUpload`] if the backup is plain although the store has a key. Also fails if the
/// source or the store fails. The call can be repeated, on any node.
pub async fn upload_partition(
    store: &impl Store,
    source: &impl Source,
    plan: &Plan,
    partition: PartitionId,
) -> Result<Tally> {
    if plan.key.is_none() && !store.keys().is_empty() {
        return Err(Error::PlainUpload);
    }
    let mut upload = Upload {
        store,
        plan,
        partition,
        stored: LargeValues::new(),
    };
    let mut new_cuts = 0;
    loop {
        match Box::pin(upload.attempt(source)).await {
            // Only the leader of the job can replace a shared cut.
            Err(error @ Error::CutLost { namespace, .. })
                if source.assigned().pins(namespace).is_some() =>
            {
                return Err(error);
            }
            // A value whose chunk is gone may have been replaced.
            Err(error @ (Error::CutLost { .. } | Error::ChunkMissing { .. }))
                if new_cuts < NEW_CUTS_MAX =>
            {
                tracing::warn!(%error, %partition, "uploading the partition again from a new cut");
                new_cuts += 1;
            }
            result => return result,
        }
    }
}

struct Upload<'a, S> {
    store: &'a S,
    plan: &'a Plan,
    partition: PartitionId,
    /// The large values that the base or an earlier attempt has stored.
    stored: LargeValues,
}

impl<S: Store> Upload<'_, S> {
    async fn attempt(&mut self, source: &impl Source) -> Result<Tally> {
        let (store, plan, partition) = (self.store, self.plan, self.partition);
        let incremental = async {
            let base = crate::compact::base_index(store, source, plan, partition).await?;
            let mut base = base.unwrap_or_default();
            let is_damaged = self.check_objects(&mut base).await?;
            Box::pin(self.add_layer(source, base, is_damaged)).await
        };
        match incremental.await {
            Err(error) if error.is_damage() && plan.base.is_some() => {
                tracing::warn!(%error, %partition, "the previous backup is damaged; uploading the whole partition");
                Box::pin(self.add_layer(source, PartIndex::default(), true)).await
            }
            result => result,
        }
    }

    /// Fails if a segment of `base` is missing or truncated. Returns whether a large value is. Only a scan
    /// can find its key, so the positions are then removed.
    async fn check_objects(&self, base: &mut PartIndex) -> Result<bool> {
        let (mut segments, mut values) = (Vec::new(), Vec::new());
        for segment in base.layers.iter().flatten() {
            segments.push(check_len(self.store, &segment.name, segment.len));
        }
        store::run_all(segments).await?;
        for value in base.large.values() {
            values.push(value.is_present(self.store));
        }
        let is_damaged = store::run_all(values).await?.contains(&false);
        if is_damaged {
            base.tracking.forget_positions();
        }
        Ok(is_damaged)
    }

    async fn add_layer(
        &mut self,
        source: &impl Source,
        base: PartIndex,
        is_damaged: bool,
    ) -> Result<Tally> {
        let (store, plan, partition) = (self.store, self.plan, self.partition);
        let mut writer = LayerWriter::new(store, plan, partition)?;
        let stored = &mut self.stored;
        let read = super::read(store, source, plan, partition, base, stored, &mut writer);
        let mut index = read.await?;
        if is_damaged {
            let scanned = index.namespaces.keys();
            let scans = scanned.map(|&id| (id, ScanReason::DamagedBase));
            index.tracking.report.scans.extend(scans);
        }
        let mut objects = Vec::from_iter(writer.seal());
        if !writer.layer.is_empty() {
            index.layers.push(writer.layer);
        }
        let stem = plan.stem(layout::PARTS, partition);
        let content = document::encode(&index, plan.cipher(store)?, &stem);
        let total = index.total();
        let is_new = |(name, _): &(&str, u64)| layout::owner(name).as_ref() == Some(&plan.id);
        let uploaded: u64 = index.objects().filter(is_new).map(|(_, len)| len).sum();
        let tally = Tally {
            keys: total.keys,
            bytes: total.bytes,
            uploaded_bytes: uploaded + content.len() as u64,
            ..Tally::default()
        };
        // INVARIANT backup-2, backup-6: a part index exists only if all its objects do.
        objects.push((layout::content_name(&stem, &content), content));
        if is_injected(InjectedBug::ManifestBeforeData) {
            objects.reverse();
        }
        for (name, content) in objects {
            store::put(store, &name, content).await?;
        }
        Ok(tally)
    }
}

impl<S: Store> Sink for LayerWriter<'_, S> {
    async fn push(
        &mut self,
        key: &Key,
        values: Option<&ValueList>,
        drops_rows: bool,
    ) -> Result<()> {
        LayerWriter::push(self, key, values, drops_rows).await
    }
}
