//! Writes that exceed one log entry, and chunked strings.

use super::*;

const KEYS: usize = 40;
const ENTRY_LEN: usize = 2000;

/// Returns a shard with the key `old`, and the request that replaces it with `KEYS` keys.
fn begin() -> (Replicas, RequestId) {
    let mut shard = Replicas::new();
    shard.context.entry_len_max = ENTRY_LEN;
    shard.run(put("old", "1")).unwrap();
    shard.commit();
    let id = shard.submit(On::Leader, large_write());
    (shard, id)
}

fn large_write() -> ShardRequest {
    let puts = Vec::from_iter((0..KEYS).map(|n| format!("put k{n} 0 {n:0200}")));
    let mut program = Script::program(&[&format!("delete old,{}", puts.join(","))]);
    program.string_len_max = 1;
    let mut transaction = Transaction::of(Operation::Run { program });
    let (key, fingerprint) = (bytes("once"), 0);
    transaction.idempotency = Some(Idempotency { key, fingerprint });
    ShardRequest::Transact { transaction }
}

impl Replicas {
    /// Runs the leader's timers, and commits one entry. Returns `false` if there is none.
    fn commit_one(&mut self) -> bool {
        self.wait(0);
        let applied = self.leader.applied();
        let Some(entry) = self.log.get(usize::try_from(applied.get()).unwrap()) else {
            return false;
        };
        assert!(entry.as_ref().is_none_or(|entry| entry.len() <= ENTRY_LEN));
        for shard in [&mut self.leader, &mut self.follower] {
            shard.apply(applied.next(), entry.as_ref()).unwrap();
        }
        true
    }

    fn key_count(&mut self) -> usize {
        self.scan(On::Leader, first(100)).unwrap().items.len()
    }
}

#[test]
#[ignore = "slow"]
fn staged_write_1_failover_after_any_entry_applies_all_or_nothing() {
    let mut counts = Vec::new();
    for (entries, restarts) in (0..34).flat_map(|entries| [(entries, false), (entries, true)]) {
        let (mut shard, id) = begin();
        for _ in 0..entries {
            shard.commit_one();
        }
        shard.elect();
        if restarts {
            shard.restart();
            shard.restart();
        }
        while shard.commit_one() {}
        let count = shard.key_count();
        match shard.response(id).unwrap().0 {
            Ok(_) => assert_eq!(count, KEYS),
            Err(Error::NotLeader) => assert_eq!(count, 1),
            Err(error) => assert!(error == Error::OutcomeUnknown && [1, KEYS].contains(&count)),
        }
        assert_eq!(usize::try_from(shard.leader.usage().keys), Ok(count));
        assert!(!shard.stored_tables().contains(&Table::Staged));
        assert_eq!(shard.leader.digest(), shard.follower.digest());

        let retry = shard.submit(On::Leader, large_write());
        while shard.commit_one() {}
        let retried = verdict(shard.response(retry).unwrap().0).unwrap();
        assert_eq!((retried.replayed, shard.key_count()), (count == KEYS, KEYS));
        counts.push(count);
    }
    counts.dedup();
    assert_eq!(counts, [1, KEYS]);
}

#[test]
fn staged_write_2_no_read_sees_a_part_and_other_writes_follow() {
    let (mut shard, _) = begin();
    let transaction = Transaction::of(put("k9", "later"));
    shard.submit(On::Leader, ShardRequest::Transact { transaction });
    let (mut scans, mut redirects) = (Vec::new(), 0);
    while shard.commit_one() {
        assert!(shard.last().get() - shard.leader.applied().get() <= 5);
        let (scan, mode) = (first(100), ReadMode::Leader);
        scans.push(shard.submit(On::Leader, ShardRequest::Scan { scan, mode }));
        match shard.scan(On::Follower, first(100)) {
            Ok(page) => assert!([1, KEYS].contains(&page.items.len())),
            Err(error) => redirects += usize::from(error == Error::NotLeader),
        }
    }
    let count = |id| page(shard.response(id).unwrap().0).unwrap().items.len();
    let mut counts = Vec::from_iter(scans.into_iter().map(count));
    counts.dedup();
    assert_eq!(counts, [1, KEYS]);
    assert!(redirects > 1);
    assert_eq!(shard.get("k9").unwrap().value, "later");
}

#[test]
fn full_disk_discards_the_stored_pieces() {
    let (mut shard, id) = begin();
    shard.commit_one();
    shard.context.is_disk_full = true;
    while shard.commit_one() {}
    assert_eq!(shard.response(id).unwrap().0, Err(Error::DiskFull));
    assert_eq!(shard.stored_tables(), [Table::Keys, Table::Usage]);
    assert_eq!(shard.key_count(), 1);
}

#[test]
fn joined_string_is_a_plain_value_for_gets_scans_and_conditions() {
    let mut shard = Replicas::new();
    // The header describes four bytes, of which the only chunk stores two.
    let mut program = Script::program(&["put s 254 \x01\x04\x01,set s \0\0\0\0\0\0\0\0 ab"]);
    program.string_len_max = 4;
    shard.run(Operation::Run { program }).unwrap();
    for _ in 0..2 {
        let record = shard.get("s").unwrap();
        assert_eq!(
            (record.kind(), &record.value[..]),
            (Kind::PLAIN, &b"ab\0\0"[..])
        );
        assert_eq!(
            shard.scan(On::Leader, first(1)).unwrap().items[0].record,
            record
        );
        let (is, value) = (Comparison::Equal, record.value);
        let check = all([]).when(bytes("s"), Check::Value { is, value });
        assert!(shard.transact(check).unwrap().succeeded());
        assert!(shard.stored_tables().contains(&Table::Elements));
    }
}

#[test]
#[ignore = "slow"]
fn large_write_to_one_key_takes_small_entries_and_one_to_two_keys_keeps_its_revision() {
    let value = "v".repeat(50_000);
    let rows = Vec::from_iter((0..70).map(|n| format!("set a {n} {value}"))).join(",");
    for (heads, is_staged) in [("put a 1 h", true), ("put a 1 h,put b 1 h", false)] {
        let mut shard = Replicas::new();
        let mut program = Script::program(&[&format!("{heads},{rows}")]);
        program.string_len_max = 1;
        let transaction = Transaction::of(Operation::Run { program });
        let id = shard.submit(On::Leader, ShardRequest::Transact { transaction });
        for _ in 0..20 {
            shard.wait(0);
            shard.commit();
        }
        verdict(shard.response(id).unwrap().0).unwrap();
        let longest = shard.log.iter().flatten().map(|entry| entry.len()).max();
        assert_eq!(longest < Some(260 << 10), is_staged);
        assert_eq!(shard.leader.digest(), shard.follower.digest());
    }
}
