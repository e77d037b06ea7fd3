//! Checks that a manual prune leaves an intact backup (`backup-7`).
//!
//! Damage is known only after a download. For each backup that is about to be removed, one remaining
//! backup that replaces it must therefore pass a verification. Usually the latest one serves for all.

use std::collections::BTreeMap;

use ringwood_env::UnixMillis;
use ringwood_types::PartitionId;

use super::retention::{Retention, can_replace};
use crate::catalog::{self, Entry, State};
use crate::error::{Error, Result};
use crate::id::{BackupId, ClusterTag};
use crate::manifest::{Manifest, Plan};
use crate::marks;
use crate::replicas::Replicas;
use crate::store::{self, Store};
use crate::verify::verify_partition;

/// The number of partitions that are verified at once.
const PARTITIONS_AT_ONCE: usize = 4;

/// Verifies the backups that `retention` relies on. Returns a retention that keeps all survivors, even
/// if another cluster adds a backup before the prune. `replicas` is used only as the throttle.
///
/// # Errors
/// [`Error::NoIntactSurvivor`], or the errors of the store.
pub async fn verify_survivors(
    store: &impl Store,
    replicas: &impl Replicas,
    mut retention: Retention,
    own: &ClusterTag,
    now: UnixMillis,
) -> Result<Retention> {
    let entries = catalog::list(store).await?;
    retention.check(&entries)?;
    let removed = retention.select(&entries, own, now);
    let survives = |entry: &Entry| removed.iter().all(|other| other.id != entry.id);
    let mut verifier = Verifier {
        store,
        replicas,
        known: BTreeMap::new(),
    };
    for entry in &removed {
        // A limit relies on later backups. An operator who names a backup may also keep earlier ones.
        let is_named = retention.remove.contains(&entry.id);
        let is_trusted = |other: &Entry| {
            let is_ahead = |plan: &Plan| catalog::is_far_ahead(plan.started_at, now);
            catalog::is_known_to_follow(other, entry) && !other.plan().is_some_and(is_ahead)
        };
        let substitutes = Vec::from_iter(
            (entries.iter().rev())
                .take_while(|other| is_named || other.id != entry.id)
                .filter(|other| is_named || is_trusted(other))
                .filter(|other| survives(other) && can_replace(other, entry)),
        );
        // Without any substitute, the operator has named the last backup and expects none to remain.
        if let Some(latest) = substitutes.first()
            && !verifier.is_any_intact(&substitutes).await?
            && (!is_named || verifier.is_intact(entry).await?)
        {
            let (id, damaged) = (entry.id.clone(), latest.id.clone());
            return Err(Error::NoIntactSurvivor { id, damaged });
        }
    }
    let survivors = entries.iter().filter(|entry| survives(entry));
    retention
        .needed
        .extend(survivors.map(|entry| entry.id.clone()));
    Ok(retention)
}

/// Verifies each backup at most once.
struct Verifier<'a, S, R> {
    store: &'a S,
    replicas: &'a R,
    /// Whether each of the verified backups is intact.
    known: BTreeMap<BackupId, bool>,
}

impl<S: Store, R: Replicas> Verifier<'_, S, R> {
    async fn is_any_intact(&mut self, entries: &[&Entry]) -> Result<bool> {
        for entry in entries {
            if self.is_intact(entry).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn is_intact(&mut self, entry: &Entry) -> Result<bool> {
        let is_intact = match (self.known.get(&entry.id), &entry.state) {
            (Some(&known), _) => known,
            (None, State::Complete(_, manifest)) if !entry.marks.is_damaged => {
                self.verify(manifest).await?
            }
            (None, _) => false,
        };
        self.known.insert(entry.id.clone(), is_intact);
        Ok(is_intact)
    }

    /// Downloads a backup, and returns whether it is intact.
    async fn verify(&self, manifest: &Manifest) -> Result<bool> {
        let partitions = Vec::from_iter(
            (0..=u16::MAX)
                .take(manifest.parts.len())
                .map(PartitionId::new),
        );
        for group in partitions.chunks(PARTITIONS_AT_ONCE) {
            let checks = Vec::from_iter(group.iter().map(|&one| self.check(manifest, one)));
            match store::run_all(checks).await {
                Ok(_) => {}
                Err(error) if error.is_damage() => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }

    /// Verifies one partition, and marks the backup if that partition is damaged.
    async fn check(&self, manifest: &Manifest, partition: PartitionId) -> Result<()> {
        let verified = verify_partition(self.store, self.replicas, manifest, partition).await;
        if let Err(error) = &verified {
            tracing::warn!(id = %manifest.id, %error, "a backup has failed the verification before a prune");
            marks::record_damage(self.store, manifest, partition, error).await;
        }
        verified.map(drop)
    }
}
