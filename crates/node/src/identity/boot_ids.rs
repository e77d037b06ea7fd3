//! The stored record of a node's boots, which lets the cluster detect a stale data directory.
//!
//! Each boot generates a random boot id, and has the cluster register it in place of the previous
//! one. If a disk does not know the registered id, it was restored from an earlier state, or
//! another process has run on a copy of it. Such a disk may lack acknowledged writes, so its node
//! must take new incarnations.
//!
//! # Invariants
//! - `starts-1`: a boot id is durable before it is sent to any peer. A later boot of the same disk
//!   therefore knows every id that an earlier boot may have registered.
//! - `starts-2`: the generation increases with every boot. A disk that does not know the last
//!   generation relies on the wall clock. If that fails too, the next boot uses a generation above
//!   the one that peers have reported.
//!
//! # Format
//! Keyspace `system`, key `starts`: generation varint | registered id varint | later ids: varint …
//! | disk id varint | flag, [last change varint] | flag, [directory id varint]

use ringwood_env::{Random, UnixMillis};
use ringwood_lsm::{Batch, Db, Durability, Keyspace};
use ringwood_wire::{Encoded, encoded_fields};

use crate::error::OpenError;
use crate::injected_bugs::{Plant, is_planted};

const KEY: &[u8] = b"starts";
/// The maximum number of boot ids that are kept while none of them can be registered.
const GENERATED_MAX: usize = 1000;
/// A directory id that matches no directory. It marks files that were restored over newer ones.
const NO_DIRECTORY: Option<u64> = Some(0);
/// Like [`NO_DIRECTORY`], for a log that ends abruptly before a change that was synced.
const LOST_TAIL: Option<u64> = Some(1);

/// The boots of a node, including the current one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BootIds {
    generation: u64,
    /// The last boot id that is known to be registered, or 0 if the disk is marked as stale.
    registered: u64,
    /// The boot ids that were generated since. The last one is the current boot's.
    generated: Vec<u64>,
    /// The id of this disk. Copies share it until one of them is found to be stale.
    disk: u64,
    /// The last change on the disk when the registered boot ended. `None` while that boot is
    /// running.
    last_change: Option<u64>,
    /// The id of the directory in which the registered boot ran
    /// ([`OpenReport::place`](ringwood_lsm::OpenReport::place)), if that boot could obtain one.
    directory_id: Option<u64>,
}

encoded_fields!(BootIds {
    generation,
    registered,
    generated,
    disk,
    last_change,
    directory_id
});

impl BootIds {
    /// Adds the initial record of a member to `batch`. The cluster has registered `boot_id` for the
    /// node, and knows earlier boots up to `generation`.
    pub(crate) fn put_first(
        db: &Db,
        system: &Keyspace,
        batch: &mut Batch,
        boot_id: u64,
        generation: u64,
    ) -> ringwood_lsm::Result<()> {
        let ids = Self {
            generation,
            registered: boot_id,
            directory_id: db.open_report().place,
            ..Self::default()
        };
        batch.put(system.id(), KEY, &ids.to_vec())
    }

    /// Returns whether the store has a record of boots, which only cluster members have.
    pub(crate) fn exist(system: &Keyspace) -> ringwood_lsm::Result<bool> {
        Ok(system.get(KEY)?.is_some())
    }

    /// Reads the record, or returns `None` if the store does not belong to a cluster member.
    pub(crate) fn load(system: &Keyspace) -> Result<Option<Self>, OpenError> {
        let damaged = |_| OpenError::DamagedSystemRecord {
            record: KEY.escape_ascii().to_string(),
        };
        let stored = system.get(KEY)?;
        let ids = stored.map(|stored| Self::decode(&stored).map_err(damaged));
        ids.transpose()
    }

    /// Returns the last boot id that this disk knows to be registered.
    pub(crate) const fn last_registered(&self) -> u64 {
        self.registered
    }

    /// Returns whether the disk is marked as stale and has not been readmitted since.
    pub(crate) const fn is_stale(&self) -> bool {
        self.registered == 0
    }

    /// Durably records the last change that the registered boot left on the disk. Must be called
    /// before any other write. `is_untouched` means that nothing was written after the node's clean
    /// shutdown.
    pub(crate) fn record_last_change(
        db: &Db,
        system: &Keyspace,
        is_untouched: bool,
    ) -> Result<(), OpenError> {
        let Some(mut ids) = Self::load(system)? else {
            return Ok(());
        };
        let (before, found) = (ids.clone(), db.open_report());
        if found.is_set_back && !is_planted(Plant::VotesAfterKnownLoss) {
            ids.directory_id = if found.clean { NO_DIRECTORY } else { LOST_TAIL };
        }
        if ids.last_change.is_none() {
            // Another program that opened and closed a copy has advanced its sequence number, so
            // the copy may hold less than that number suggests.
            let is_known = is_untouched || !found.clean || !ids.is_copied(db);
            ids.last_change = Some(if is_known { found.last_change.get() } else { 0 });
        }
        if ids != before {
            ids.write_to(db, system)?;
        }
        Ok(())
    }

    /// Returns whether this directory is a copy of the one in which the last registered boot ran. A
    /// copy of the whole volume is not detected.
    ///
    /// Without a recorded id, the directory counts as the original. Otherwise the first build that
    /// obtains an id on this file system would take every directory for a copy.
    pub(crate) fn is_copied(&self, db: &Db) -> bool {
        self.directory_id.is_some() && self.directory_id != db.open_report().place
    }

    /// Returns whether the log is known to lack synced changes. No peer need know of them: a leader
    /// acknowledges a write to its client before it sends its next watermark.
    pub(crate) fn has_lost_tail(&self) -> bool {
        self.directory_id == LOST_TAIL
    }

    /// Returns a warning if [`Self::is_copied`] cannot recognize a copy.
    fn copy_detection_warning(&self, directory_id: Option<u64>) -> Option<&'static str> {
        match (self.directory_id, directory_id) {
            (_, None) => Some(
                "cannot detect copies of the data directory, because its file system has neither \
                 birth times nor stable inode numbers. A stale copy could serve outdated data \
                 while another member is down; start a restored node with an empty directory",
            ),
            (None, Some(_)) if self.registered != 0 => Some(
                "cannot check whether the data directory is a copy, because its last start \
                 recorded no directory id; later starts will check",
            ),
            _ => None,
        }
    }

    /// Durably marks a copied directory as up to date. A peer can still prove it stale.
    pub(crate) fn vouch(mut self, db: &Db, system: &Keyspace) -> ringwood_lsm::Result<()> {
        self.directory_id = db.open_report().place;
        if self.last_change == Some(0) {
            self.last_change = Some(db.open_report().last_change.get());
        }
        self.write_to(db, system)
    }

    /// Durably marks the directory as a copy, so that later boots wait for all members.
    pub(crate) fn mark_copied(&mut self, db: &Db, system: &Keyspace) -> ringwood_lsm::Result<()> {
        self.directory_id = NO_DIRECTORY;
        self.write_to(db, system)
    }

    /// Durably records a new boot.
    pub(crate) fn begin(
        db: &Db,
        system: &Keyspace,
        random: &dyn Random,
        now: UnixMillis,
    ) -> Result<Self, OpenError> {
        let mut ids = Self::load(system)?.unwrap_or_default();
        if let Some(warning) = ids.copy_detection_warning(db.open_report().place) {
            tracing::warn!("{warning}");
        }
        // INVARIANT starts-2: a new or stale disk does not know the node's last generation.
        let seconds = (now / 1000).min(u64::from(u32::MAX));
        ids.generation = seconds.max(ids.generation + 1);
        if ids.disk == 0 {
            ids.disk = random.next_u64();
        }
        if ids.generated.len() >= GENERATED_MAX {
            ids.generated.remove(0);
        }
        ids.generated.push(random.next_u64());
        ids.write_to(db, system)?;
        Ok(ids)
    }

    /// Durably records a generation that peers know, so that the next boot exceeds it. The boot
    /// that used it may have had a wrong clock.
    pub(crate) fn mark_superseded(
        &self,
        db: &Db,
        system: &Keyspace,
        generation: u64,
    ) -> ringwood_lsm::Result<()> {
        // INVARIANT starts-2, up to the highest generation that a clock can produce.
        let generation = generation.min(u32::MAX.into()).max(self.generation);
        Self {
            generation,
            ..self.clone()
        }
        .write_to(db, system)
    }

    /// Durably records that the current boot is registered, after which the node may serve. `disk`
    /// replaces the disk id, which invalidates the watermarks that peers hold for the old one.
    pub(crate) fn mark_registered(
        &mut self,
        db: &Db,
        system: &Keyspace,
        disk: Option<u64>,
    ) -> ringwood_lsm::Result<()> {
        let present = self.current();
        let registered = Self {
            registered: present,
            generated: vec![present],
            last_change: None,
            directory_id: db.open_report().place,
            disk: disk.unwrap_or(self.disk),
            ..*self
        };
        registered.write_to(db, system)?;
        *self = registered;
        Ok(())
    }

    /// Durably marks the disk as stale, although it knows the registered boot id. The current boot
    /// gets a new id, and the disk too.
    pub(crate) fn mark_stale(
        &mut self,
        db: &Db,
        system: &Keyspace,
        random: &dyn Random,
    ) -> ringwood_lsm::Result<()> {
        let stale = Self {
            registered: 0,
            generated: vec![random.next_u64()],
            disk: random.next_u64(),
            last_change: None,
            ..*self
        };
        stale.write_to(db, system)?;
        *self = stale;
        Ok(())
    }

    /// Returns the generation of the current boot. Each later boot has a higher one.
    pub(crate) const fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns the id under which peers track this disk's watermark.
    pub(crate) const fn disk(&self) -> u64 {
        self.disk
    }

    /// Returns whether the disk lacks a change that was durable during the last registered boot.
    pub(crate) fn lacks(&self, change: u64) -> bool {
        self.last_change
            .is_some_and(|last_change| change > last_change)
    }

    /// Returns the last change of the last registered boot, unless another program has obscured it.
    pub(crate) fn known_last_change(&self) -> Option<u64> {
        self.last_change.filter(|&change| change > 0)
    }

    /// Returns the id of the current boot.
    pub(crate) fn current(&self) -> u64 {
        *self.generated.last().expect("a boot has begun")
    }

    /// Returns the earlier boot ids that may be registered for this disk, the most likely first.
    pub(crate) fn candidates(&self) -> Vec<u64> {
        let others = self.generated.iter().rev().skip(1).copied();
        let others = others.filter(|&one| one != self.registered);
        std::iter::once(self.registered).chain(others).collect()
    }

    fn write_to(&self, db: &Db, system: &Keyspace) -> ringwood_lsm::Result<()> {
        let mut batch = Batch::new().allow_on_full_disk();
        batch.put(system.id(), KEY, &self.to_vec())?;
        db.write(&batch, Durability::Synced).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwood_env::SeededRandom;
    use ringwood_lsm::{KeyspaceOptions, Options};

    #[test]
    fn directory_without_a_recorded_id_opens_with_a_warning_and_records_one() {
        let directory = tempfile::tempdir().unwrap();
        let db = Db::open(Options::new(directory.path())).unwrap();
        let system = db
            .create_keyspace("system", KeyspaceOptions::default())
            .unwrap();
        let earlier = BootIds {
            registered: 7,
            ..BootIds::default()
        };
        earlier.write_to(&db, &system).unwrap();
        let mut ids = BootIds::begin(&db, &system, &SeededRandom::new(1), 0).unwrap();
        let place = db.open_report().place;
        assert!(!ids.is_copied(&db));
        assert!(ids.copy_detection_warning(place).is_some());
        ids.mark_registered(&db, &system, None).unwrap();
        assert_eq!(ids.directory_id, place);
        assert_eq!(ids.copy_detection_warning(place), None);
        assert!(ids.copy_detection_warning(None).is_some());
        ids.directory_id = place.map(|id| id + 1);
        assert!(ids.is_copied(&db));
    }

    #[test]
    fn starts_1_and_2_a_boot_knows_all_ids_that_earlier_boots_may_have_registered() {
        let directory = tempfile::tempdir().unwrap();
        let db = Db::open(Options::new(directory.path())).unwrap();
        let system = db
            .create_keyspace("system", KeyspaceOptions::default())
            .unwrap();
        let random = SeededRandom::new(1);
        let begin_at = |now| BootIds::begin(&db, &system, &random, now).unwrap();
        let begin = || begin_at(0);
        let mut first = begin();
        first.mark_registered(&db, &system, None).unwrap();
        let (second, third) = (begin(), begin());
        assert_eq!(
            [&first, &second, &third].map(BootIds::generation),
            [1, 2, 3]
        );
        // The second boot may have been registered without learning of it.
        assert!(third.candidates().contains(&first.current()));
        assert!(third.candidates().contains(&second.current()));
        assert!(!third.candidates().contains(&third.current()));
        let mut fourth = begin();
        fourth.mark_registered(&db, &system, None).unwrap();
        assert_eq!(begin().candidates(), [fourth.current()]);
        // Setting the clock back does not lower the generation.
        let generations = [9_000, 2_000, 60_000].map(|millis| begin_at(millis).generation());
        assert_eq!(generations, [9, 10, 60]);
    }
}
