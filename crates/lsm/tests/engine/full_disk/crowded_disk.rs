//! Full-disk tests in which space is hard to free: deletes that hit little data, files held or
//! added by others, corruption, and many keyspaces.

use std::ops::Bound;
use std::path::Path;

use ringwood_env::Disk;
use ringwood_lsm::{Error, ReadOptions};

use super::*;

const ALIEN: &str = "elsewhere/file";

/// The outcome of a delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Deleted,
    Refused,
    /// The delete is still stalled after many rounds of background work.
    Waits,
}

impl Store {
    /// Fills half of a disk of `capacity` MiB and lets the store go idle, so that its reserve is
    /// small.
    fn rested(capacity: u64, value_len: usize) -> Self {
        let mut store = Self::new(capacity * MIB, value_len);
        while store.next * (value_len as u64) < capacity * MIB / 2 && store.put() {
            store.work();
        }
        store.db().flush().unwrap();
        (0..3).for_each(|_| store.rest());
        store
    }

    fn free(&self) -> u64 {
        self.disk.available_space("store".as_ref()).unwrap()
    }

    /// Simulates another program that takes all free space.
    fn crowd(&self) {
        let taken = self.disk.read_file(ALIEN).map_or(0, |bytes| bytes.len());
        let len = taken + usize::try_from(self.free()).unwrap();
        self.disk.write_file(ALIEN, vec![7; len]);
    }

    /// Frees the space that `crowd` took.
    fn leave(&self) {
        self.disk.remove_file(Path::new(ALIEN)).unwrap();
    }

    fn in_key_order(&self) -> Vec<u64> {
        let mut numbers: Vec<_> = self.stored.iter().copied().collect();
        numbers.sort_unstable_by_key(|number| Self::key(*number));
        numbers
    }

    fn try_delete(&mut self, number: u64) -> End {
        for _ in 0..20 {
            let key = Self::key(number);
            match self.data().delete(&key, Durability::Synced) {
                Ok(_) => {
                    self.stored.remove(&number);
                    return End::Deleted;
                }
                Err(Error::Stalled) => self.rest(),
                Err(error) if error.is_disk_full() => return End::Refused,
                Err(error) => panic!("{error}"),
            }
        }
        End::Waits
    }

    /// Deletes one key per second.
    fn trickle(&mut self, numbers: &[u64]) -> Vec<End> {
        let trickled = numbers.iter().map(|number| {
            let end = self.try_delete(*number);
            self.work();
            self.clock.advance(Duration::from_secs(1));
            end
        });
        trickled.collect()
    }

    /// Deletes many keys per second.
    fn delete_all(&mut self, numbers: &[u64]) {
        for (at, number) in numbers.iter().enumerate() {
            assert_eq!(self.try_delete(*number), End::Deleted);
            self.breathe(at);
        }
    }

    fn breathe(&self, at: usize) {
        if at.is_multiple_of(16) {
            self.work();
            self.clock.advance(Duration::from_millis(100));
        }
    }

    /// Deletes all remaining keys, and checks that a put succeeds afterwards.
    fn empty(&mut self) {
        self.delete_all(&self.in_key_order());
        for _ in 0..10 {
            self.rest();
        }
        assert!(self.put(), "no room although all is deleted");
        self.check();
    }
}

fn all_deleted(ends: &[End]) -> bool {
    ends.iter().all(|end| *end == End::Deleted)
}

/// A few range deletes, far apart, cover almost no data. Their compaction writes more than
/// estimated and does not fit. It must not block the compactions queued after it.
#[test]
#[ignore = "slow"]
fn range_deletes_that_cover_little_data_do_not_block_reclaiming_space() {
    let mut store = Store::new(24 * MIB, 5_000);
    store.fill();
    let keys = store.in_key_order();
    for chunk in keys.chunks(keys.len() / 4) {
        for number in [chunk[0], chunk[chunk.len() * 9 / 10]] {
            let (start, end) = (Store::key(number), [&Store::key(number)[..], &[0]].concat());
            let deleted = store.data().delete_range(&start, &end, Durability::Synced);
            deleted.unwrap();
            store.stored.remove(&number);
        }
    }
    store.rest();
    store.empty();
}

/// Deletes many keys that do not exist.
#[test]
#[ignore = "slow"]
fn deletes_of_absent_keys_do_not_block_reclaiming_space() {
    let mut store = Store::new(24 * MIB, 5_000);
    store.fill();
    for (at, number) in store.in_key_order().into_iter().enumerate() {
        let mut key = Store::key(number).to_vec();
        for byte in 0..4 {
            key.push(byte);
            store.data().delete(&key, Durability::Synced).unwrap();
        }
        store.breathe(at);
    }
    store.rest();
    store.empty();
}

/// Tests `space-3`. A checkpoint on the same disk links every table, so no compaction frees space.
#[test]
#[ignore = "slow"]
fn space_3_deletes_succeed_while_a_checkpoint_pins_the_tables() {
    let mut store = Store::new(64 * MIB, 20_000);
    store.fill();
    store.db().checkpoint("copy".as_ref()).unwrap();
    let numbers = store.in_key_order();
    let some: Vec<_> = numbers.into_iter().step_by(8).collect();
    let ends = store.trickle(&some);
    assert!(all_deleted(&ends), "{ends:?}, free: {}", store.free());
    store.check();
    for path in store.disk.paths() {
        if path.starts_with("copy/") {
            store.disk.remove(path);
        }
    }
    store.empty();
}

/// An open iterator pins every table, so no compaction frees space.
#[test]
#[ignore = "slow"]
fn space_3_deletes_succeed_while_an_iterator_pins_the_tables() {
    let mut store = Store::new(64 * MIB, 20_000);
    store.fill();
    let all = (Bound::Unbounded, Bound::Unbounded);
    let scan = store.data().range(all, &ReadOptions::default()).unwrap();
    let numbers = store.in_key_order();
    let some: Vec<_> = numbers.into_iter().step_by(8).collect();
    let ends = store.trickle(&some);
    assert!(all_deleted(&ends), "{ends:?}, free: {}", store.free());
    drop(scan);
    store.empty();
}

#[test]
#[ignore = "slow"]
fn deletes_succeed_on_a_full_disk_while_a_snapshot_is_open() {
    let mut store = Store::new(24 * MIB, 5_000);
    store.fill();
    let snapshot = store.db().snapshot();
    let numbers = store.in_key_order();
    let some: Vec<_> = numbers.into_iter().step_by(8).collect();
    assert!(all_deleted(&store.trickle(&some)));
    drop(snapshot);
    store.empty();
}

/// Tests `space-3`. Memtables that cannot be flushed must not accumulate until all writes stall.
#[test]
#[ignore = "slow"]
fn space_3_deletes_do_not_stall_forever_when_another_program_fills_the_disk() {
    let mut store = Store::new(32 * MIB, 20_000);
    store.fill();
    store.crowd();
    let numbers = store.in_key_order();
    let ends = store.trickle(&numbers[..200]);
    assert!(!ends.contains(&End::Waits), "{ends:?}");
    store.disk.remove(ALIEN);
    store.check();
    store.empty();
}

#[test]
#[ignore = "slow"]
fn store_closes_on_a_disk_without_free_space() {
    let mut store = Store::new(32 * MIB, 20_000);
    store.fill();
    store.crowd();
    let numbers = store.in_key_order();
    assert_eq!(store.try_delete(numbers[0]), End::Deleted);
    store.db.take().unwrap().close().unwrap();
    store.disk.remove(ALIEN);
    store.open();
    store.check();
}

/// Corrupts a quarter of all tables and value logs, each quarter in turn.
#[test]
#[ignore = "slow"]
fn deletes_succeed_on_a_full_disk_despite_corrupt_tables() {
    for part in 0..4 {
        let mut store = Store::new(32 * MIB, 20_000);
        store.fill();
        let numbers = store.in_key_order();
        let (first, others) = numbers.split_at(numbers.len() / 4);
        store.delete_all(first);
        let paths = store.disk.paths();
        let tables = paths
            .iter()
            .filter(|path| path.ends_with(".sst") || path.ends_with(".vlog"));
        for table in tables.skip(part).step_by(4) {
            assert!(store.disk.flip(table, 100, 1));
        }
        store.kill();
        assert!(all_deleted(&store.trickle(&others[..100])));
    }
}

/// Kills the process repeatedly, with one delete each time and no background work.
#[test]
#[ignore = "slow"]
fn space_3_store_opens_on_a_full_disk_after_many_kills() {
    let mut store = Store::new(24 * MIB, 5_000);
    store.fill();
    for number in store.in_key_order().into_iter().take(40) {
        assert_eq!(store.try_delete(number), End::Deleted);
        store.kill();
    }
    store.empty();
}

/// Deletes in one keyspace free space for all keyspaces.
#[test]
#[ignore = "slow"]
fn many_keyspaces_reuse_the_space_that_deletes_free() {
    let store = Store::new(48 * MIB, 20_000);
    let names: Vec<_> = (0..12).map(|n| format!("k{n}")).collect();
    for name in &names {
        store
            .db()
            .create_keyspace(name, KeyspaceOptions::default())
            .unwrap();
    }
    let put = |number: u64| {
        let keyspace = store
            .db()
            .keyspace(&names[usize::try_from(number % 12).unwrap()])
            .unwrap();
        for _ in 0..100 {
            match keyspace.put(
                &Store::key(number),
                &store.value(number),
                Durability::Synced,
            ) {
                Ok(_) => return true,
                Err(error) if error.is_disk_full() => return false,
                Err(Error::Stalled) => store.work(),
                Err(error) => panic!("{error}"),
            }
        }
        panic!("stopped");
    };
    let mut next = 0;
    for _ in 0..2 {
        let begin = next;
        loop {
            while put(next) {
                next += 1;
                store.work();
            }
            store.rest();
            if !put(next) {
                break;
            }
            next += 1;
        }
        assert!((next - begin) * 20_000 > 20 * MIB, "{}", next - begin);
        for number in begin..next {
            let keyspace = store
                .db()
                .keyspace(&names[usize::try_from(number % 12).unwrap()])
                .unwrap();
            keyspace
                .delete(&Store::key(number), Durability::Synced)
                .unwrap();
            store.breathe(usize::try_from(number).unwrap());
        }
        for _ in 0..5 {
            store.rest();
        }
    }
    assert!(put(next));
}

/// Opens the store twice on a disk that another program has filled completely.
fn opened_without_a_free_byte(end: impl Fn(&mut Store)) {
    let mut store = Store::new(24 * MIB, 5_000);
    for _ in 0..300 {
        assert!(store.put());
        store.work();
    }
    for round in 0..2 {
        end(&mut store);
        store.crowd();
        assert_eq!(store.free(), 0);
        store.open();
        assert!(store.db().is_disk_full());
        store.check();
        store.fill(); // must leave the space that deletes need
        assert_eq!(store.try_delete(round), End::Deleted);
        store.work();
        store.check();
    }
    store.leave();
    store.rest();
    assert!(store.put(), "not writable although there is room again");
    store.delete(100);
    store.kill();
    store.check();
    store.close();
    let verified = ringwood_lsm::verify(&store.options());
    assert!(verified.unwrap().is_clean());
}

#[test]
#[ignore = "slow"]
fn a_killed_store_opens_without_a_free_byte() {
    opened_without_a_free_byte(Store::die);
}

#[test]
#[ignore = "slow"]
fn a_closed_store_opens_without_a_free_byte() {
    opened_without_a_free_byte(Store::close);
}

/// The new log is created once space is free. Tested with and without a flush before that.
#[test]
fn replayed_writes_survive_when_a_full_disk_delays_the_new_log() {
    for flushed in [false, true] {
        let mut store = Store::new(24 * MIB, 5_000);
        for _ in 0..50 {
            assert!(store.put());
        }
        for killed in [true, false] {
            store.die();
            store.crowd();
            store.open();
            store.leave();
            if flushed {
                store.db().flush().unwrap();
            }
            if killed {
                store.kill();
                store.check();
            }
            assert!(store.put());
            store.check();
        }
        store.kill();
        store.check();
        store.close();
        store.open();
        store.check();
    }
}

/// Another program fills the disk and keeps its space. Deletes must still free space.
#[test]
#[ignore = "slow"]
fn reserve_1_deletes_free_space_on_a_completely_full_disk() {
    for killed in [false, true] {
        let mut store = Store::new(64 * MIB, 20_000);
        for _ in 0..1500 {
            assert!(store.put());
            store.work();
        }
        store.crowd();
        assert_eq!(store.free(), 0);
        if killed {
            store.kill();
        }
        let half: Vec<_> = store.in_key_order().into_iter().step_by(2).collect();
        store.delete_all(&half);
        store.rest();
        assert!(store.free() > 4 * MIB, "{} bytes are free", store.free());
        store.check();
        store.empty();
    }
}

/// The disk does not report its quota, so the store discovers it when a write fails.
#[test]
#[ignore = "slow"]
fn deletes_free_space_within_a_quota() {
    let mut store = Store::new(1 << 30, 20_000);
    store.disk.set_quota(Some(64 * MIB));
    for cycle in 0..3 {
        assert!(store.fill() > 500, "in cycle {cycle}");
        let mut taken_later = || {
            store.rest();
            store.put()
        };
        let taken = (0..60).filter(|_| taken_later()).count();
        assert!(taken <= 3, "{taken} values are taken in turns");
        store.check();
        let half: Vec<_> = store.in_key_order().into_iter().step_by(2).collect();
        store.delete_all(&half);
        store.rest();
        assert!(store.put(), "no room after deletes");
        store.check();
        if cycle == 1 {
            store.kill();
        }
        store.empty();
    }
}

#[test]
#[ignore = "slow"]
fn raised_quota_is_detected_and_used() {
    let mut store = Store::new(1 << 30, 20_000);
    store.disk.set_quota(Some(24 * MIB));
    store.fill();
    store.disk.set_quota(Some(128 * MIB));
    store.rest();
    store.rest();
    assert!(store.put());
    let more = store.fill();
    assert!(more > 2500, "{more} values of {}", store.stored.len());
}

/// Each delete uses a page of the log. Deletes in key order produce disjoint L0 tables, and other
/// orders produce overlapping ones.
#[test]
#[ignore = "slow"]
fn space_2_deleting_all_keys_frees_space_on_a_disk_that_another_program_filled() {
    let stores = [
        (12, 1_000, 16),
        (12, 3_000, 5_000),
        (48, 3_000, 50),
        (24, 20_000, 300),
    ];
    for (capacity, value_len, at_once) in stores {
        for is_in_order in [false, true] {
            println!("{value_len} bytes on {capacity} MiB, in order: {is_in_order}");
            let mut store = Store::rested(capacity, value_len);
            store.crowd();
            let mut numbers: Vec<_> = (0..store.next).collect();
            if is_in_order {
                // These tombstones span all keys and lie below all later deletes.
                delete_in_a_burst(&store, 8, Durability::Synced);
                numbers = store.in_key_order();
            }
            for (at, number) in numbers.into_iter().enumerate() {
                if store.try_delete(number) != End::Deleted {
                    store.rest();
                    assert_eq!(store.try_delete(number), End::Deleted);
                }
                if at % at_once == 0 {
                    store.work();
                    store.clock.advance(Duration::from_millis(20));
                }
            }
            store.empty();
        }
    }
}

#[test]
#[ignore = "slow"]
fn reserve_2_large_batch_of_deletes_is_rejected_and_does_not_exhaust_the_reserve() {
    let mut store = Store::rested(24, 3_000);
    store.crowd();
    let mut batch = Batch::new();
    for number in 0..500 {
        batch
            .delete(store.data().id(), &store.value(number))
            .unwrap();
    }
    let refused = store.db().write(&batch, Durability::Synced).unwrap_err();
    assert!(refused.is_disk_full(), "{refused}");
    store.empty();
}

/// No job has failed, because a job that would not fit is not started.
#[test]
fn space_3_long_write_stall_on_a_full_disk_returns_disk_full() {
    let mut store = Store::new(24 * MIB, 5_000);
    while store.data().delete(b"k", Durability::Synced).is_ok() {
        store.db().flush().unwrap();
    }
    let refusal_after = |store: &Store, seconds| {
        store.clock.advance(Duration::from_secs(seconds));
        let mut batch = Batch::new();
        batch.delete(store.data().id(), b"k").unwrap();
        store.db().submit(&batch, Durability::Synced).unwrap_err()
    };
    assert!(matches!(refusal_after(&store, 10), Error::Stalled));
    store.crowd();
    store.kill();
    assert!(matches!(refusal_after(&store, 9), Error::Stalled));
    assert!(refusal_after(&store, 1).is_disk_full());
}

#[test]
#[ignore = "slow"]
fn reserve_of_a_small_idle_store_is_two_to_four_mebibytes() {
    for capacity in [12, 40] {
        let reserve = Store::rested(capacity, 3_000)
            .disk
            .file_len("store/RESERVE".as_ref())
            .unwrap();
        assert!((2 * MIB..=4 * MIB).contains(&reserve), "{reserve}");
    }
}

/// The clock is frozen, so a job that backs off would never be retried.
#[test]
#[ignore = "slow"]
fn flush_is_retried_immediately_after_the_reserve_releases_space() {
    let mut store = Store::rested(12, 3_000);
    store.close();
    store.db = Some(
        Db::open(Options {
            threads: 1,
            ..store.options()
        })
        .unwrap(),
    );
    store.delete(0);
    store.crowd();
    let _ = store.db().flush();
    let is_written = |_| {
        std::thread::sleep(Duration::from_millis(1));
        store.db().statistics().keyspaces[0].sealed_memtables == 0
    };
    assert!((0..30_000).any(is_written));
}

/// The puts span the whole store, and there is no space to rewrite it.
#[test]
#[ignore = "slow"]
fn reserve_1_l0_tables_that_stall_deletes_are_merged_within_l0() {
    let mut store = Store::rested(12, 3_000);
    let mut batch = Batch::new();
    for key in [[0; 9], [255; 9]] {
        batch.put(store.data().id(), &key, b"").unwrap();
    }
    while store.db().write(&batch, Durability::Synced).is_ok() {
        store.db().flush().unwrap();
    }
    store.crowd();
    store.kill();
    store.crowd();
    assert_eq!(store.try_delete(0), End::Deleted);
}

/// Deletes absent keys until a delete is rejected. Long keys need as much space in a table as in
/// the log.
fn delete_in_a_burst(store: &Store, key_len: usize, durability: Durability) {
    let delete = |number| {
        store
            .data()
            .delete(&store.value(number)[..key_len], durability)
            .err()
    };
    let refused = (0..100_000).find_map(delete).unwrap();
    assert!(refused.is_disk_full(), "{refused}");
}

#[test]
#[ignore = "slow"]
fn reserve_2_burst_of_deletes_leaves_enough_space_for_its_flush() {
    let mut store = Store::rested(12, 3_000);
    store.crowd();
    delete_in_a_burst(&store, 1_000, Durability::Buffered);
    let sealed = |store: &Store| store.db().statistics().keyspaces[0].sealed_memtables;
    assert_eq!(sealed(&store), 1, "more would stop all writing");
    store.rest();
    store.db().flush().unwrap();
    assert_eq!(store.try_delete(0), End::Deleted);
}

/// The amount of data that a range delete covers is not known in advance.
#[test]
#[ignore = "slow"]
fn reserve_1_compaction_that_never_fits_does_not_drain_the_reserve() {
    let mut store = Store::rested(12, 3_000);
    for byte in [0, 255] {
        store
            .data()
            .delete_range(&[byte; 8], &[byte; 9], Durability::Synced)
            .unwrap();
    }
    store.db().flush().unwrap();
    store.kill();
    store.crowd();
    store.fill();
    for _ in 0..100 {
        store.crowd();
        store.work();
        store.clock.advance(Duration::from_secs(1));
    }
    assert!(store.disk.file_len("store/RESERVE".as_ref()).unwrap() >= MIB / 2);
}
