//! The switch that keeps the large values of a keyspace out of the write-ahead log.

use super::Keyspace;

impl Keyspace {
    /// Writes the large values of the keys that `keys` selects straight to a value log, and logs only
    /// pointers to them. This halves the bytes written for such *direct values*, and their writes stay
    /// atomic and durable.
    ///
    /// A value is large from [`value_len_min`](crate::ValueLogOptions::value_len_min) on. Each commit
    /// with direct values costs one more sync, even if it is buffered, and up to 4 KiB of padding.
    /// Select keys whose values have hundreds of KiB. `keys` must be fast, and must not use the store.
    ///
    /// The first direct value moves the directory to format 5.
    /// The choice lasts until the store is closed, and later calls do not change it. The call has no
    /// effect on a keyspace without value logs, or if the store
    /// [retains its log](crate::Options::log_len_kept) for change feeds.
    ///
    /// ```
    /// use ringwood_lsm::{Db, Durability, KeyspaceOptions, Options};
    ///
    /// # fn main() -> ringwood_lsm::Result<()> {
    /// # let directory = tempfile::tempdir().unwrap();
    /// let db = Db::open(Options::new(directory.path()))?;
    /// let files = db.create_keyspace("files", KeyspaceOptions::default())?;
    /// files.enable_direct_values(|key| key.starts_with(b"video/"));
    /// files.put(b"video/1", &vec![7; 1 << 20], Durability::Synced)?;
    /// assert!(db.statistics().log_bytes < 1 << 20);
    /// # db.close()
    /// # }
    /// ```
    pub fn enable_direct_values(&self, keys: fn(&[u8]) -> bool) {
        self.inner.store.enable_direct_values(&self.keyspace, keys);
    }
}
