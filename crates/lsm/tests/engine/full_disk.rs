//! Tests that fill a small disk: deletes always free space (`space-1`, `space-2`), and no
//! acknowledged write is lost.

mod copy_on_write;
mod crowded_disk;
mod encrypted;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ringwood_env::{FaultyDisk, ManualClock, SeededRandom};
use ringwood_lsm::{
    Batch, Db, Durability, Encryption, EncryptionKey, Keyspace, KeyspaceOptions, Options,
};

const MIB: u64 = 1 << 20;

struct Store {
    disk: FaultyDisk,
    clock: Arc<ManualClock>,
    key: Option<EncryptionKey>,
    db: Option<Db>,
    value_len: usize,
    /// The numbers of the values that must be present.
    stored: BTreeSet<u64>,
    next: u64,
}

impl Store {
    /// Draws whether the store is encrypted. `RINGWOOD_FULL_DISK_SEED` changes the draws.
    fn new(capacity: u64, value_len: usize) -> Self {
        let seed = std::env::var("RINGWOOD_FULL_DISK_SEED").map_or(0, |seed| seed.parse().unwrap());
        let random = SeededRandom::new(seed + capacity + value_len as u64);
        let key = random.chance(0.5).then(EncryptionKey::generate);
        Self::with_key(capacity, value_len, key)
    }

    fn with_key(capacity: u64, value_len: usize, key: Option<EncryptionKey>) -> Self {
        let disk = FaultyDisk::new(0);
        disk.set_capacity(Some(capacity));
        let mut store = Self {
            disk,
            clock: Arc::default(),
            key,
            db: None,
            value_len,
            stored: BTreeSet::new(),
            next: 0,
        };
        store.open();
        let made = store
            .db()
            .create_keyspace("data", KeyspaceOptions::default());
        made.unwrap();
        store
    }

    fn options(&self) -> Options {
        let options = Options {
            threads: 0,
            disk: Arc::new(self.disk.clone()),
            clock: Arc::clone(&self.clock) as _,
            ..Options::new("store")
        };
        match &self.key {
            Some(key) => options.encrypted(Encryption::new(key.clone())),
            None => options,
        }
    }

    fn open(&mut self) {
        self.db = Some(Db::open(self.options()).unwrap());
    }

    fn close(&mut self) {
        self.db.take().unwrap().close().unwrap();
    }

    fn kill(&mut self) {
        self.die();
        self.open();
    }

    fn die(&mut self) {
        self.disk = self.disk.image(0);
        std::mem::forget(self.db.take());
    }

    fn db(&self) -> &Db {
        self.db.as_ref().unwrap()
    }

    fn data(&self) -> Keyspace {
        self.db().keyspace("data").unwrap()
    }

    /// Runs pending jobs, as the thread pool would. Full-disk errors are expected.
    fn work(&self) {
        for _ in 0..10_000 {
            let Some(job) = self.db().next_job() else {
                return;
            };
            match self.db().run(job) {
                Err(error) if error.is_disk_full() => return,
                // Corruption is reported to readers.
                Err(ringwood_lsm::Error::Corruption(_)) => {}
                ended => ended.unwrap(),
            }
        }
        panic!("background work does not come to an end");
    }

    /// Spreads consecutive numbers over the whole key space.
    fn key(number: u64) -> [u8; 8] {
        number.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes()
    }

    fn value(&self, number: u64) -> Vec<u8> {
        let random = SeededRandom::new(number);
        let mut value = Vec::new();
        while value.len() < self.value_len {
            value.extend(ringwood_env::Random::next_u64(&random).to_le_bytes());
        }
        value
    }

    /// Stores the next value. Returns false if the disk is full.
    fn put(&mut self) -> bool {
        let (key, value) = (Self::key(self.next), self.value(self.next));
        for _ in 0..100 {
            match self.data().put(&key, &value, Durability::Synced) {
                Ok(_) => {
                    self.stored.insert(self.next);
                    self.next += 1;
                    return true;
                }
                Err(error) if error.is_disk_full() => return false,
                Err(ringwood_lsm::Error::Stalled) => self.work(),
                Err(error) => panic!("{error}"),
            }
        }
        panic!("writes are stopped for good");
    }

    /// Stores the next value, running only the jobs needed to end a stall, so that L0 is not
    /// compacted.
    fn put_unmerged(&mut self) {
        let (key, value) = (Self::key(self.next), self.value(self.next));
        while let Err(error) = self.data().put(&key, &value, Durability::Synced) {
            assert!(matches!(error, ringwood_lsm::Error::Stalled), "{error}");
            let job = self.db().next_job().unwrap();
            assert!(!format!("{job:?}").contains("compact"), "{job:?}");
            self.db().run(job).unwrap();
        }
        self.stored.insert(self.next);
        self.next += 1;
    }

    /// Stores values until the disk stays full, even after time to reclaim earlier deletes. Returns
    /// their number.
    fn fill(&mut self) -> usize {
        let before = self.stored.len();
        loop {
            while self.put() {
                self.work();
            }
            self.rest();
            if !self.put() {
                return self.stored.len() - before;
            }
        }
    }

    fn delete(&mut self, number: u64) {
        let key = Self::key(number);
        loop {
            match self.data().delete(&key, Durability::Synced) {
                Ok(_) => break,
                Err(ringwood_lsm::Error::Stalled) => self.work(),
                Err(error) => panic!("a delete is refused: {error}"),
            }
        }
        self.stored.remove(&number);
    }

    /// Ten seconds of background work.
    fn rest(&self) {
        for _ in 0..10 {
            self.work();
            self.clock.advance(Duration::from_secs(1));
        }
    }

    fn check(&self) {
        for number in 0..self.next {
            let found = self.data().get(&Self::key(number)).unwrap();
            match self.stored.contains(&number) {
                true => assert_eq!(found.as_deref(), Some(&self.value(number)[..]), "{number}"),
                false => assert!(found.is_none(), "{number} came back"),
            }
        }
    }
}

#[test]
fn puts_are_rejected_once_only_the_reported_headroom_is_free() {
    let mut store = Store::new(16 * MIB, 16 << 10);
    let writable = |store: &Store| {
        let now = store.db().statistics();
        now.disk_available
            .unwrap()
            .saturating_sub(now.disk_headroom)
    };
    assert!((12 * MIB..14 * MIB).contains(&writable(&store)));
    while store.put() {}
    assert_eq!(writable(&store), 0);
}

/// Fills and empties the store repeatedly. A few values remain throughout.
fn fill_and_empty(capacity: u64, value_len: usize, cycles: u64) {
    let mut store = Store::new(capacity, value_len);
    for _ in 0..4 {
        assert!(store.put());
    }
    let mut taken = Vec::new();
    for cycle in 0..cycles {
        taken.push(store.fill());
        store.check();
        assert!(store.db().is_disk_full());
        if cycle % 3 == 1 {
            if store.key.is_some() {
                store.db().rotate_data_key().unwrap();
            }
            store.kill();
            store.check();
        }
        for part in 0..2 {
            let numbers: Vec<_> = store.stored.iter().copied().filter(|n| *n >= 4).collect();
            let numbers = numbers.into_iter().filter(|n| part == 1 || n % 2 == 0);
            for (at, number) in numbers.enumerate() {
                store.delete(number);
                // Run jobs, as background threads would.
                if at % 16 == 0 {
                    store.work();
                }
            }
            store.rest();
            assert!(store.put(), "no room after deletes of part {part}");
            store.check();
        }
    }
    let (least, most) = (*taken.iter().min().unwrap(), *taken.iter().max().unwrap());
    assert!(least * 10 >= most * 8, "room is lost: {taken:?}");
    let bytes = least as u64 * value_len as u64;
    assert!(bytes * 2 >= capacity, "{bytes} of {capacity}: {taken:?}");
}

#[test]
#[ignore = "slow"]
fn space_2_deletes_free_space_with_large_values() {
    fill_and_empty(64 * MIB, 600_000, 4);
}

#[test]
#[ignore = "slow"]
fn space_2_deletes_free_space_with_small_values() {
    fill_and_empty(24 * MIB, 5_000, 4);
}

/// There are no deletes, so only overwritten values can be reclaimed.
#[test]
#[ignore = "slow"]
fn space_2_space_of_overwritten_values_is_reclaimed() {
    let mut store = Store::new(32 * MIB, 20_000);
    for _ in 0..400 {
        assert!(store.put());
        store.work();
    }
    let stored = std::mem::take(&mut store.stored);
    let mut again = stored.iter().cycle().copied();
    for _ in 0..20_000 {
        store.next = again.next().unwrap();
        if !store.put() {
            store.rest();
            assert!(store.put(), "no room although most is overwritten");
        }
        store.work();
    }
    store.next = 400;
    store.stored = stored;
    store.check();
}

/// The disk is not full, but L0 is larger than the free space.
#[test]
#[ignore = "slow"]
fn space_3_compactions_fit_into_little_free_space() {
    let mut store = Store::new(160 * MIB, 50_000);
    let l0_len = |store: &Store| store.db().statistics().keyspaces[0].levels[0].bytes;
    while l0_len(&store) < 40 * MIB {
        store.put_unmerged();
    }
    let used: usize = (store.disk.paths().iter())
        .map(|path| store.disk.read_file(path).unwrap().len())
        .sum();
    store.disk.set_capacity(Some(used as u64 + 36 * MIB));
    // The store checks the free space when the log grows.
    for _ in 0..120 {
        store.put_unmerged();
    }
    assert!(!store.db().is_disk_full());
    while let Some(job) = store.db().next_job() {
        store.db().run(job).unwrap();
    }
    assert!(l0_len(&store) < 20 * MIB, "nothing was merged");
    store.check();
}

/// An application that writes its own tombstones, as replication requires, can still free space.
#[test]
#[ignore = "slow"]
fn space_2_overwrites_with_allow_on_full_disk_free_space() {
    let mut store = Store::new(64 * MIB, 100_000);
    store.fill();
    let data = store.data();
    let grave = |number: u64, batch: Batch| {
        let mut batch = batch;
        batch.put(data.id(), &Store::key(number), b"").unwrap();
        batch
    };
    let refused = store
        .db()
        .write(&grave(0, Batch::new()), Durability::Synced);
    assert!(refused.unwrap_err().is_disk_full());
    for number in std::mem::take(&mut store.stored) {
        let batch = grave(number, Batch::new().allow_on_full_disk());
        store.db().write(&batch, Durability::Synced).unwrap();
        store.work();
    }
    store.rest();
    assert!(store.put(), "it is still full");
}

#[test]
#[ignore = "slow"]
fn range_delete_frees_space_on_a_full_disk() {
    let mut store = Store::new(32 * MIB, 50_000);
    for _ in 0..3 {
        store.fill();
        let data = store.data();
        data.delete_range(b"", &[0xff; 9], Durability::Synced)
            .unwrap();
        store.stored.clear();
        store.rest();
        assert!(store.put());
        store.check();
    }
}
