//! [`Collections`]: keeps the Redis collections of the destination equal to those of the source.
//!
//! The event of a collection has a *patch* with the changed rows. The destination applies it in one write, and
//! only if the result is exactly the state that the source had. Otherwise the key is copied whole, from one
//! snapshot and out of sight. A reader of the destination therefore sees only whole states of the source.
//!
//! A whole copy is ahead of the feed, so the earlier events of its key are skipped. The later patches then
//! continue from it, however fast the collection changes.

mod transfer;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::{mem, panic, thread};

use anyhow::{Context, Result};
use ringwood_api::json::{ChangeEvent, ChangesReply, Patch};

use self::transfer::Transfer;
use super::side::{Side, key_of};

/// The number of keys that are written at once.
const CONCURRENCY: usize = 8;
/// The most whole copies that are remembered. A forgotten one can cost another copy.
const REMEMBERED_MAX: usize = 100_000;
/// The most keys that are tried as the origin of a renamed collection.
const ORIGINS_MAX: usize = 8;

/// The state of the collections of one mirror. A feed that starts again needs a new one.
#[derive(Debug, Default)]
pub(super) struct Collections {
    /// Whether both sides have patches, once that is known.
    has_patches: Option<bool>,
    /// The source's revision of each key that was copied ahead of the feed.
    ahead: BTreeMap<Vec<u8>, u64>,
}

/// The work that the events of one key ask for.
#[derive(Debug, Default)]
struct Pending {
    /// The latest state of consecutive patches, and the latest value of each of their rows.
    patch: Option<Patch>,
    rows: BTreeMap<u64, Option<String>>,
    /// The keys from which the patch may have moved the collection.
    origins: Vec<Vec<u8>>,
    /// The read of the source that follows the patch. It covers all later events too.
    read: Option<Read>,
}

#[derive(Debug)]
enum Read {
    /// The rows that have changed after a revision.
    Since(String),
    Whole,
}

type Batch = BTreeMap<Vec<u8>, Pending>;

impl Collections {
    /// Returns whether a request for changes should ask for patches.
    pub(super) fn wants_patches(&mut self, source: &Side, destination: &Side) -> Result<bool> {
        if self.has_patches.is_none() {
            let are_strong = source.is_strong() && destination.is_strong();
            self.has_patches = Some(are_strong && transfer::has_patches(source)?);
        }
        Ok(self.has_patches == Some(true))
    }

    /// Writes the collections of `page`, and returns their keys. The events that stay in the page are those
    /// of other keys, and must be applied afterwards.
    pub(super) fn apply(
        &mut self,
        source: &Side,
        destination: &Side,
        page: &mut ChangesReply,
    ) -> Result<Vec<Vec<u8>>> {
        let mut handled = BTreeSet::new();
        if !self.ahead.is_empty() || page.events.iter().any(is_collection) {
            let transfer = self.transfer(source, destination)?;
            let mut events = Vec::with_capacity(page.events.len());
            for event in mem::take(&mut page.events) {
                events.push((key_of(&event.entry)?, event));
            }
            let copied = events.extract_if(.., |(key, event)| self.is_copied(key, event));
            handled.extend(copied.map(|(key, _)| key));
            // The page was requested after those copies, so no later page precedes them.
            if page.caught_up {
                self.ahead.clear();
            }
            self.apply_events(transfer, &mut events)?;
            // The last event of a key decides whether the caller writes it.
            for (key, event) in &events {
                if is_collection(event) {
                    handled.insert(key.clone());
                } else {
                    handled.remove(key);
                }
            }
            events.retain(|(key, event)| !handled.contains(key) && !is_collection(event));
            page.events = events.into_iter().map(|(_, event)| event).collect();
        }
        Ok(handled.into_iter().collect())
    }

    /// Replaces `key` in the destination with the source's present collection, in one step.
    pub(super) fn copy(&mut self, source: &Side, destination: &Side, key: &[u8]) -> Result<()> {
        let revision = self.transfer(source, destination)?.copy(key, false)?;
        self.remember(revision.map(|revision| (key.to_vec(), revision)));
        Ok(())
    }

    fn transfer<'a>(&mut self, source: &'a Side, destination: &'a Side) -> Result<Transfer<'a>> {
        Ok(Transfer {
            source,
            destination,
            has_patches: self.wants_patches(source, destination)?,
        })
    }

    /// Merges the events of each key, and writes the keys in parallel. A rename depends on the state of
    /// another key, so it runs alone: after all earlier writes, and before the rest of its own.
    fn apply_events(
        &mut self,
        transfer: Transfer<'_>,
        events: &mut [(Vec<u8>, ChangeEvent)],
    ) -> Result<()> {
        let mut batch = Batch::new();
        for write in events.chunk_by_mut(|a, b| a.1.entry.revision == b.1.entry.revision) {
            let renames = self.renames(write);
            if !renames.is_empty() {
                self.write(transfer, mem::take(&mut batch))?;
            }
            for rename in renames {
                self.write(transfer, Batch::from([rename]))?;
            }
            for (key, event) in write.iter_mut().filter(|(_, event)| !event.moved) {
                if self.is_copied(key, event) {
                    continue;
                }
                if is_collection(event) {
                    batch.entry(key.clone()).or_default().add(event);
                } else {
                    batch.remove(key);
                }
            }
        }
        self.write(transfer, batch)
    }

    /// Returns the collections that one `write` has moved to other keys. The feed does not name the earlier
    /// key, but the same write has deleted or replaced it, and the checksum of the patch confirms the guess.
    fn renames(&self, write: &mut [(Vec<u8>, ChangeEvent)]) -> Vec<(Vec<u8>, Pending)> {
        if !write.iter().any(|(_, event)| event.moved) {
            return Vec::new();
        }
        let vacated = write.iter().filter(|(key, event)| {
            let is_replaced = event.patch.as_ref().is_some_and(|patch| patch.whole);
            !self.is_copied(key, event) && (is_replaced || event.entry.collection.is_none())
        });
        let origins = Vec::from_iter(vacated.map(|(key, _)| key.clone()).take(ORIGINS_MAX));
        let mut renames = Vec::new();
        for (key, event) in write {
            if event.moved && is_collection(event) && !self.is_copied(key, event) {
                let mut pending = Pending {
                    origins: origins.clone(),
                    ..Pending::default()
                };
                pending.add(event);
                renames.push((key.clone(), pending));
            }
        }
        renames
    }

    fn write(&mut self, transfer: Transfer<'_>, batch: Batch) -> Result<()> {
        let threads = CONCURRENCY.min(batch.len());
        let remaining = Mutex::new(batch);
        let next = || remaining.lock().ok()?.pop_first();
        let work = || {
            let mut copied = Vec::new();
            while let Some((key, pending)) = next() {
                let revision = pending.write(transfer, &key)?;
                copied.extend(revision.map(|revision| (key, revision)));
            }
            Ok(copied)
        };
        let results: Vec<Result<_>> = thread::scope(|scope| {
            let others = Vec::from_iter((1..threads).map(|_| scope.spawn(work)));
            let own = work();
            let join = |other: thread::ScopedJoinHandle<'_, _>| {
                (other.join()).unwrap_or_else(|cause| panic::resume_unwind(cause))
            };
            others.into_iter().map(join).chain([own]).collect()
        });
        for copied in results {
            self.remember(copied.context("cannot copy a collection")?);
        }
        Ok(())
    }

    /// Returns whether a whole copy of `key` already includes `event`.
    fn is_copied(&self, key: &[u8], event: &ChangeEvent) -> bool {
        let revision = event.entry.revision.as_deref();
        let revision = revision.and_then(|text| text.parse::<u64>().ok());
        (revision.zip(self.ahead.get(key))).is_some_and(|(revision, &copied)| revision <= copied)
    }

    fn remember(&mut self, copied: impl IntoIterator<Item = (Vec<u8>, u64)>) {
        if self.ahead.len() >= REMEMBERED_MAX {
            self.ahead.clear();
        }
        self.ahead.extend(copied);
    }
}

impl Pending {
    /// Adds the next event of the key, and takes its patch.
    fn add(&mut self, event: &mut ChangeEvent) {
        let Some(mut patch) = event.patch.take() else {
            let since = event.patch_since.take();
            self.read
                .get_or_insert(since.map_or(Read::Whole, Read::Since));
            return;
        };
        if patch.whole {
            *self = Self::default();
        }
        if self.read.is_none() {
            patch.whole |= self.patch.as_ref().is_some_and(|earlier| earlier.whole);
            let rows = mem::take(&mut patch.rows).into_iter();
            self.rows.extend(rows.map(|row| (row.number, row.value)));
            self.patch = Some(*patch);
        }
    }

    /// Writes the key. Returns its revision in the source, if that was read and may be ahead of the feed.
    fn write(self, transfer: Transfer<'_>, key: &[u8]) -> Result<Option<u64>> {
        if let Some(patch) = &self.patch
            && !matches!(self.read, Some(Read::Whole))
        {
            // The key itself comes first, because a repeated rename has already moved the collection.
            let origins = self.origins.iter().map(|origin| Some(&origin[..]));
            let mut attempts = [None].into_iter().chain(origins);
            loop {
                let Some(origin) = attempts.next() else {
                    return transfer.copy(key, true);
                };
                if transfer.patch(key, patch, &self.rows, origin)? {
                    break;
                }
            }
        }
        match self.read {
            None => Ok(None),
            Some(Read::Since(since)) => transfer.copy_changes(key, since),
            Some(Read::Whole) => transfer.copy(key, true),
        }
    }
}

/// Returns whether `event` puts a collection that the mirror copies. A key with a lease is not copied.
const fn is_collection(event: &ChangeEvent) -> bool {
    event.entry.collection.is_some() && event.entry.lease.is_none()
}
