//! Full-disk tests of key rotation and of encryption in place.

use ringwood_lsm::{Encryption, EncryptionKey, Error};

use super::*;

fn rewrite_obstacle(store: &Store) -> Option<Error> {
    store.db().encryption_status()?.rewrite?.obstacle
}

#[test]
#[ignore = "slow"]
fn a_rewrite_waits_for_space_and_does_not_keep_deletes_from_freeing_it() {
    let mut store = Store::with_key(12 * MIB, 50_000, Some(EncryptionKey::generate()));
    store.fill();
    store.db().rotate_data_key().unwrap();
    store.rest();
    assert!(rewrite_obstacle(&store).unwrap().is_disk_full());
    assert!(store.db().wait_for_rewrite().unwrap_err().is_disk_full());
    store.kill();
    for number in (0..store.next).filter(|number| number % 4 != 0) {
        store.delete(number);
        store.work();
    }
    store.rest();
    assert!(store.db().encryption_status().unwrap().rewrite.is_none());
    store.kill();
    store.check();
}

#[test]
fn without_a_free_byte_a_store_keeps_its_master_key_or_stays_plain() {
    for old in [Some(EncryptionKey::generate()), None] {
        let mut store = Store::with_key(12 * MIB, 50_000, old.clone());
        assert!(store.put());
        store.die();
        store.disk.remove("store/RESERVE");
        store.disk.set_capacity(Some(0));
        let new = Encryption::new(EncryptionKey::generate()).encrypt_existing(true);
        let new = old.iter().cloned().fold(new, Encryption::previous_key);
        match (Db::open(store.options().encrypted(new)), &old) {
            (Ok(db), Some(old)) => assert_eq!(db.encryption_status().unwrap().master_key, old.id()),
            (Err(error), None) => assert!(error.is_disk_full(), "{error}"),
            other => panic!("{other:?}"),
        }
        store.open();
        store.check();
    }
}
