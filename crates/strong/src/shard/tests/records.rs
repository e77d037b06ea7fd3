//! The rows that idempotency records and prolonged TTLs cost, and their expiry.

use super::*;

const MINUTE: u64 = 60_000;

fn keyed(number: u64) -> Transaction {
    all([increment("n", 1)]).with_idempotency_key(bytes(&number.to_string()))
}

fn refresh(millis: u64) -> Transaction {
    all([put_with("k", Expiry::After { millis }, None)])
}

fn rows_of_last_entry(shard: &Replicas) -> usize {
    Effects::count_in(&shard.log.last().unwrap().as_ref().unwrap()[1..])
}

#[test]
fn overwrite_with_a_ttl_and_an_idempotency_key_logs_two_rows() {
    for ttl in [MINUTE, 100_000 * MINUTE] {
        let mut shard = Replicas::new();
        for key in ["first", "second"] {
            shard.pass(1);
            shard
                .transact(refresh(ttl).with_idempotency_key(bytes(key)))
                .unwrap();
        }
        assert_eq!(rows_of_last_entry(&shard), 2);
        assert!(shard.stored_tables().contains(&Table::Results));
    }
}

#[test]
fn records_1_each_record_lasts_for_its_window_across_new_leaders() {
    let mut shard = Replicas::new();
    for minute in 0..45 {
        assert!(!shard.transact(keyed(minute)).unwrap().replayed);
        if minute % 13 == 7 {
            shard.restart();
        }
        shard.wait(MINUTE - 1);
        for earlier in minute.saturating_sub(9)..=minute {
            assert!(shard.transact(keyed(earlier)).unwrap().replayed);
        }
        shard.wait(1);
    }
    shard.wait(10 * MINUTE);
    assert_eq!(shard.stored_tables(), [Table::Keys, Table::Usage]);
    assert_eq!(shard.leader.digest(), shard.follower.digest());
}

#[test]
fn records_are_indexed_once_disagreeing_clocks_have_opened_many_periods() {
    let mut shard = Replicas::new();
    for number in 0..6 {
        shard.context.now.uncertainty_ms = number * 10 * MINUTE;
        shard.transact(keyed(number)).unwrap();
        assert_eq!(
            shard.stored_tables().contains(&Table::Requests),
            number >= 4
        );
    }
    shard.restart();
    assert!((0..6).all(|number| shard.transact(keyed(number)).unwrap().replayed));
    // The records of both formats expire.
    shard.context.now.uncertainty_ms = 0;
    shard.wait(80 * MINUTE);
    assert_eq!(shard.stored_tables(), [Table::Keys, Table::Usage]);
}

#[test]
fn deadlines_1_key_has_one_index_row_and_expires_on_time_after_any_changes_of_its_ttl() {
    let random = ringwood_env::SeededRandom::new(1);
    let (mut shard, mut expires_at) = (Replicas::new(), 0);
    for _ in 0..500 {
        match random.below(8) {
            0 => shard.restart(),
            1 => {
                shard.run(Operation::Delete { key: bytes("k") }).unwrap();
                expires_at = 0;
            }
            2..5 => {
                let ttl = 1000 * random.below(6) + 500;
                shard.transact(refresh(ttl)).unwrap();
                expires_at = shard.context.now.wall + ttl;
            }
            _ => {}
        }
        shard.wait(1000);
        shard.commit();
        let exists = shard.context.now.wall < expires_at;
        assert_eq!(shard.follower.usage().keys, i64::from(exists));
        let mut index_rows = 0;
        let view = shard.leader.state.view(Through::Applied, ReadTier::Disk);
        view.visit(Table::Deadlines, &KeyRange::ALL, false, |_, row| {
            index_rows += usize::from(!row.is_deleted());
            Ok(std::ops::ControlFlow::Continue(()))
        })
        .unwrap();
        assert_eq!(index_rows, usize::from(exists));
    }
}
