//! The methods of [`Db`] that find and remove damage while the store is in use.

use std::path::Path;

use super::{Db, Keyspace};
use crate::damage::{CheckProgress, Damage};
use crate::error::{Corruption, Error, Result};
use crate::files::DataFile;
use crate::util::locks::lock;

impl Db {
    /// Returns whether [`Db::examine_damage`] may find anything. No I/O is done.
    #[must_use]
    pub fn may_have_damage(&self) -> bool {
        let store = &self.inner.store;
        !store.tables.suspects.is_empty() || !lock(&store.damage.files).is_empty()
    }

    /// Examines the tables and value logs in which reads have failed, and returns all known damage.
    ///
    /// Each file is read again past the page cache, so a passing error is not reported. One call
    /// examines at most eight files.
    #[must_use]
    pub fn examine_damage(&self) -> Vec<Damage> {
        match self.may_have_damage() {
            true => self.inner.store.examine_damage(),
            false => Vec::new(),
        }
    }

    /// Returns the damage that earlier examinations have found. No I/O is done.
    #[must_use]
    pub fn known_damage(&self) -> Vec<Damage> {
        self.inner.store.known_damage()
    }

    /// Reads the damaged files again, so that [`Db::known_damage`] includes any further damage in them.
    ///
    /// # Errors
    /// An error of [`Db::check_next`].
    pub fn reexamine_damage(&self) -> Result<()> {
        self.inner.store.reexamine_damage()
    }

    /// Makes [`Db::examine_damage`] examine the table or value log with this file name. A store
    /// forgets its damage when it closes, and this lets an application remind it.
    pub fn suspect_file(&self, name: &Path) {
        if let Some(file) = DataFile::of(name) {
            self.inner.store.tables.suspects.add(file.number());
        }
    }

    /// Replaces a damaged file of this store by its intact part. The change is durable on return.
    ///
    /// **The unreadable changes are lost, and older values of [`Damage::keys`] reappear.** First delete
    /// those ranges, or record that they must be copied from elsewhere, and sync that write.
    /// Snapshots from before the write keep failing on these keys.
    ///
    /// ```
    /// use ringwood_lsm::{Db, Durability, Options};
    ///
    /// # fn main() -> ringwood_lsm::Result<()> {
    /// # let directory = tempfile::tempdir().unwrap();
    /// # let db = Db::open(Options::new(directory.path()))?;
    /// // This store is a cache, so it can give up the damaged keys.
    /// for damage in db.examine_damage() {
    ///     let keyspace = db.keyspace(&damage.keyspace)?;
    ///     for keys in &damage.keys {
    ///         let end = [keys.end(), &[0][..]].concat();
    ///         keyspace.delete_range(keys.start(), &end, Durability::Synced)?;
    ///     }
    ///     db.remove_damage(&damage)?;
    /// }
    /// # db.close()
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Error::Stalled`] while a compaction uses the file,
    /// [`Error::Corruption`] if the damage has spread and must be examined
    /// again, or an error of [`Db::flush`]. Some values of a value log may already be removed.
    pub fn remove_damage(&self, damage: &Damage) -> Result<()> {
        self.inner.store.remove_damage(damage)
    }

    /// Checks the next table or value log of a pass over all of them. [`Db::examine_damage`] reports
    /// the findings. A pass starts at the position [`u64::MAX`], and ends with the result `None`.
    ///
    /// # Errors
    /// [`Error::Io`] if a permission or a file descriptor is missing.
    pub fn check_next(&self, position: u64) -> Result<Option<CheckProgress>> {
        self.inner.store.check_next(position)
    }

    /// Checks the manifest, the write-ahead log and the keyring. If any is damaged, writes them anew
    /// from memory, which loses nothing. Returns the corruption that was found.
    ///
    /// # Errors
    /// An error of [`Db::verify`] or [`Db::flush`].
    pub fn heal_metadata(&self) -> Result<Vec<Corruption>> {
        self.inner.store.heal_metadata()
    }
}

impl Keyspace {
    /// Returns the first `limit` keys from `start` to before `end` that have any intact change, even a
    /// delete or an overwritten value. Unlike an iterator, this passes over [known damage](Db::known_damage).
    ///
    /// Only these keys can show an older value after [`Db::remove_damage`], so overwriting or deleting
    /// each of them makes the removal safe. Every damaged table in the range is read in full.
    ///
    /// # Errors
    /// [`Error::InvertedRange`] if `start > end`, or an error of [`Keyspace::get`].
    pub fn surviving_keys(&self, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<Vec<u8>>> {
        if start > end {
            return Err(Error::InvertedRange);
        }
        (self.inner.store).surviving_keys(&self.keyspace, start..end, limit)
    }
}
