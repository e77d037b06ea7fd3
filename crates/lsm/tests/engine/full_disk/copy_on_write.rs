//! Full-disk tests on a file system that needs space for every overwrite, such as btrfs or ZFS.

use ringwood_env::Disk;
use ringwood_env::faulty::CrashMode;

use super::*;

const CAPACITY: u64 = 64 * MIB;

impl Store {
    fn copy_on_write(is_encrypted: bool) -> Self {
        let store = Self::with_key(CAPACITY, 6000, is_encrypted.then(EncryptionKey::generate));
        store.disk.set_copy_on_write(true);
        store
    }

    /// Simulates another program that leaves only `len` bytes free.
    fn leave_free(&self, len: u64) {
        self.disk.set_capacity(Some(CAPACITY));
        let free = self.disk.available_space("store".as_ref()).unwrap();
        self.disk.set_capacity(Some(CAPACITY - free + len));
    }
}

#[test]
fn reserve_1_deletes_and_recovery_take_their_space_from_the_reserve() {
    for restarts in [false, true] {
        let mut store = Store::copy_on_write(restarts);
        (0..100).for_each(|_| assert!(store.put()));
        store.db().flush().unwrap();
        store.work();
        store.leave_free(0);
        if restarts {
            store.kill();
        }
        store.delete(0);
        assert!(!store.put(), "the reserve is only for deletes");
        (1..20).for_each(|number| store.delete(number));
        store.leave_free(CAPACITY);
        assert!(store.put());
        store.kill();
        store.check();
    }
}

/// The refused frame may be the first of its segment, follow unsynced frames, or be partly written.
#[test]
fn wal_9_refused_writes_never_appear_and_the_log_continues_when_space_returns() {
    let mut refusals = 0;
    for seed in 0..40 {
        let random = SeededRandom::new(seed);
        let mut store = Store::copy_on_write(seed % 2 == 0);
        let mut outcomes = Vec::new();
        for _ in 0..4 {
            if random.chance(0.5) {
                assert!(store.put(), "seed {seed}");
            }
            // A capacity of zero also takes the space of the reserve.
            for free in [Some(CAPACITY), Some(5000), None, None] {
                if random.chance(0.4) {
                    continue;
                }
                match free {
                    Some(len) => store.leave_free(len),
                    None => store.disk.set_capacity(Some(0)),
                }
                let key = format!("key {}", outcomes.len());
                let durability = *random.pick(&[Durability::Synced, Durability::Buffered]);
                let result = store.data().put(key.as_bytes(), &[7; 6000], durability);
                if let Err(error) = &result {
                    assert!(error.is_disk_full(), "seed {seed}: {error}");
                    refusals += 1;
                }
                outcomes.push((key, result.is_ok()));
            }
            store.db().sync().unwrap();
            if random.chance(0.25) {
                store.close();
            }
            store.leave_free(CAPACITY);
            if store.db.is_none() {
                store.open();
            }
            if random.chance(0.3) {
                store.db().flush().unwrap();
            }
            if random.chance(0.5) {
                assert!(store.put(), "seed {seed}");
            }
            if random.chance(0.5) {
                store.die();
                store.disk.crash(*random.pick(&CrashMode::ALL));
                store.open();
            }
            for (key, is_applied) in &outcomes {
                let found = store.data().get(key.as_bytes()).unwrap();
                assert_eq!(found.is_some(), *is_applied, "seed {seed}: {key}");
            }
            store.check();
        }
    }
    assert!(refusals > 100, "{refusals}");
}

#[test]
fn manifest_accepts_edits_again_when_space_returns() {
    let store = Store::copy_on_write(false);
    let create = || {
        store
            .db()
            .create_keyspace("new", KeyspaceOptions::default())
    };
    store.disk.set_capacity(Some(0));
    assert!(create().unwrap_err().is_disk_full());
    store.leave_free(CAPACITY);
    create().unwrap();
}
