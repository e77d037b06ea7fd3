//! Programs and collections, and random programs checked against [`MemoryStore`].

use ringwood_env::SeededRandom;

use super::*;
use crate::format::Effect;
use crate::program::{Interpreter, MemoryStore, Store};

const KEYS: [&str; 5] = ["a", "b", "c", "d", "e"];

impl Replicas {
    pub(super) fn script(&mut self, lines: &[&str]) -> Vec<Bytes> {
        self.run_program(Script::program(lines))
    }

    fn run_program(&mut self, mut program: Program) -> Vec<Bytes> {
        program.shard = self.id;
        match self.run(Operation::Run { program }) {
            Ok(OpResult::Ran { output }) => output,
            other => panic!("{other:?}"),
        }
    }

    fn last_effects(&self) -> Vec<Effect> {
        let entry = &self.log.last().unwrap().as_ref().unwrap()[1..];
        Effects::decode(entry).unwrap().changes
    }

    /// Commits and writes all entries, and returns the number of stored rows in `table`.
    pub(super) fn stored_rows(&mut self, table: Table) -> usize {
        self.stored_tables();
        let range = KeyRange::prefix(self.leader.state.slot().key(table, &[]).into());
        let rows = (self.store.keyspace).range(range.bounds(), &Default::default());
        rows.unwrap().entries().count()
    }

    fn watch(&mut self, key: &str) -> Transaction {
        let Ok(ShardResponse::Record { record, revision }) =
            self.ask(On::Leader, get(key, ReadMode::Leader)).0
        else {
            panic!("no record");
        };
        all([]).when(bytes(key), Check::unchanged(record.as_ref(), revision))
    }
}

#[test]
fn shard_6_random_programs_match_the_memory_store() {
    for seed in 0..10 {
        let random = SeededRandom::new(seed);
        let mut shard = Replicas::new();
        // The model after each entry, so that a new leader can return to the committed one.
        let mut models = vec![(Revision::NONE, MemoryStore::new(0))];
        for _ in 0..150 {
            match random.below(20) {
                0 => {
                    models.retain(|(revision, _)| *revision <= shard.leader.applied());
                    shard.elect();
                }
                1 => shard.restart(),
                2 => shard.commit(),
                3 => shard.write(shard.leader.applied()),
                4 => {
                    // A sole voter writes entries before it applies them.
                    let applied = shard.leader.applied().get();
                    let ahead = random.below(shard.last().get() - applied + 1);
                    shard.write(Revision::new(applied + ahead));
                    shard.commit();
                }
                5 => shard.store.db.flush().unwrap(),
                6 => shard.wait(random.below(300)),
                7 => shard.pass(random.below(300)),
                _ => {
                    let lines = Vec::from_iter((0..=random.below(5)).map(|_| line(&random)));
                    let program = Script::program(&Vec::from_iter(lines.iter().map(|one| &**one)));
                    let mut model = models.last().unwrap().1.clone();
                    model.set_time(shard.context.now.wall);
                    let expected = Script.run(&program.code, &mut model).unwrap();
                    assert_eq!(shard.run_program(program), expected, "{seed}: {lines:?}");
                    models.push((shard.last(), model));
                }
            }
        }
        check_stored_state(&mut shard, models.pop().unwrap().1);
    }
}

fn line(random: &SeededRandom) -> String {
    let command = |_| {
        let (key, row, value) = (random.pick(&KEYS), random.below(4), random.below(1000));
        let ttl = random.pick(&["", "", "", "0", "400", "9999999"]);
        match random.below(40) {
            0..3 => format!("put {key} 0 {value} {ttl}"),
            3..9 => format!("put {key} 1 {value} {ttl}, set {key} {row} {value}"),
            9..11 => format!("update {key} {value}"),
            11..13 => format!("expire {key} {ttl}"),
            13..15 => format!("delete {key}"),
            15..18 => format!("rename {key} {}", random.pick(&KEYS)),
            18..26 => format!("set {key} {row} {value}"),
            26..29 => format!("set {key} {row}"),
            29..32 => format!("get {key}, row {key} {row}"),
            32 => "clear".into(),
            33 => "fail".into(),
            34..36 => format!("dump {}", row + 1),
            // The dump makes the leader delete the overdue keys.
            _ => "dump 9, count".into(),
        }
    };
    Vec::from_iter((0..=random.below(2)).map(command)).join(",")
}

fn check_stored_state(shard: &mut Replicas, mut model: MemoryStore) {
    model.set_time(shard.context.now.wall);
    let dump = Script.run(&[bytes("dump 9")], &mut model).unwrap();
    assert_eq!(shard.script(&["dump 9"]), dump);
    shard.commit();
    assert_eq!(shard.leader.digest(), shard.follower.digest());
    let (mut usage, mut rows) = (Usage::default(), 0);
    for key in KEYS.map(bytes) {
        let Some(head) = model.get(&key).unwrap() else {
            continue;
        };
        let elements = model.elements(&key);
        let lens = Vec::from_iter(elements.map(|(row, value)| 12 + row.len() + value.len()));
        let len = key.len() + head.value.len() + lens.iter().sum::<usize>();
        (usage.keys, rows) = (usage.keys + 1, rows + lens.len());
        usage.bytes += i64::try_from(len).unwrap();
    }
    assert_eq!(shard.follower.usage(), usage);
    assert_eq!(shard.stored_rows(Table::Elements), rows);
    assert_eq!(shard.leader.digest(), shard.follower.digest());
}

#[test]
fn shard_6_plain_operations_free_the_elements_of_a_collection() {
    let (key, range) = (bytes("k"), KeyRange::ALL);
    let operations = [
        put("k", "v"),
        Operation::Delete { key },
        Operation::DeleteRange { range },
    ];
    let mut shard = Replicas::new();
    for operation in operations.map(Some).into_iter().chain([None]) {
        shard.script(&["put k 3 header 100, set k 0 x, set k 1 y"]);
        assert_eq!(shard.stored_rows(Table::Elements), 2);
        assert_eq!(shard.get("k").unwrap().kind(), Kind(3));
        assert_eq!(shard.run(increment("k", 1)), Err(Error::WrongKind));
        match operation {
            Some(operation) => drop(shard.run(operation).unwrap()),
            None => shard.wait(200),
        }
        // The deadline, the head and one range delete.
        assert_eq!(shard.last_effects().len(), 3);
        assert_eq!(shard.stored_rows(Table::Elements), 0);
    }
}

#[test]
fn element_write_is_an_event_of_the_head_and_a_bare_head_needs_no_range_delete() {
    let mut shard = Replicas::new();
    shard.script(&["put k 1 header", "put bare 1 header"]);
    let created = shard.last();
    shard.script(&["set k 0 x"]);
    assert_eq!(shard.get("k").unwrap().revision, created.next());
    assert!(matches!(&shard.events(created)[..], [event] if event.key == "k"));
    shard.script(&["delete bare"]);
    assert!(matches!(shard.last_effects()[..], [Effect::Delete { .. }]));
}

#[test]
fn clear_keeps_leases_and_idempotency_records_and_leaves_no_index_rows() {
    let mut shard = Replicas::new();
    let lease = shard.grant(100_000);
    let after = |millis| Expiry::After { millis };
    let puts = [
        put_with("soon", after(1000), Some(lease)),
        put_with("late", after(1 << 40), None),
    ];
    let first = all(puts).with_idempotency_key(bytes("first"));
    shard.transact(first.clone()).unwrap();
    shard.stored_tables();
    assert_eq!(
        shard.script(&["clear, count", "put soon 0 new"]),
        ["ok,0", "ok"]
    );
    assert!(shard.transact(first).unwrap().replayed);
    let request = ShardRequest::Lease {
        lease,
        keep_alive: false,
    };
    let described = shard.ask(On::Leader, request).0;
    assert!(matches!(described, Ok(ShardResponse::Lease { lease, .. }) if lease.keys == 0));
    assert_eq!(
        shard.run(Operation::Revoke { lease }),
        Ok(OpResult::Deleted { keys: 0 })
    );
    shard.wait(601_000);
    assert_eq!(
        keys(&shard.scan(On::Leader, super::first(9)).unwrap()),
        ["soon"]
    );
    assert_eq!(shard.stored_tables(), [Table::Keys, Table::Usage]);
}

#[test]
fn refused_command_is_undone_alone() {
    let mut shard = Replicas::new();
    shard.context.entry_len_max = 8000;
    let large = format!("put b 1 header, set b 0 {}", "x".repeat(8000));
    let mut program = Script::program(&["put a 0 1", &large, "put c 0 long", "get b, count"]);
    program.value_len_max = 3;
    let expected = [
        "ok",
        "OverLimit { limit: EntryLen { max: 8000 } }",
        "OverLimit { limit: ValueLen { max: 3 } }",
        "none,1",
    ];
    assert_eq!(shard.run_program(program), expected);
    assert_eq!(shard.last_effects().len(), 1);

    shard.context.is_quota_reached = true;
    let replies = shard.script(&["put b 0 1", "delete a"]);
    assert_eq!(replies, ["QuotaExceeded", "true"]);
}

#[test]
fn eviction_1_victim_that_is_read_after_its_census_stays() {
    let mut shard = Replicas::new();
    for key in ["e", "d", "c", "b", "a"] {
        shard.script(&[&format!("put {key} 0 {}", "v".repeat(1000))]);
    }
    shard.context.is_quota_reached = true;
    shard.context.now.wall += 1;
    assert_eq!(shard.script(&["evict a"]), ["4"]);
    assert_eq!(shard.script(&["count,delete a"]), ["1,true"]);
}

#[test]
fn collection_can_shrink_on_a_full_disk_and_at_the_quota() {
    for (is_disk_full, error) in [(true, Error::DiskFull), (false, Error::QuotaExceeded)] {
        let mut shard = Replicas::new();
        shard.script(&["put k 1 h, set k 0 x, set k 1 large"]);
        (shard.context.is_disk_full, shard.context.is_quota_reached) =
            (is_disk_full, !is_disk_full);
        let replies = shard.script(&["set k 2 x, update k h", "set k 0 xx, set k 1, update k h"]);
        assert_eq!(replies, [&*format!("{error:?}"), "ok,ok,true"]);
        let program = Script::program(&["set k 2 x"]);
        assert_eq!(shard.run(Operation::Run { program }), Err(error));
    }
}

#[test]
fn pipeline_stops_at_its_budget() {
    let mut shard = Replicas::new();
    shard.script(&[&format!("put k 0 {}", "x".repeat(1 << 20))]);
    assert_eq!(shard.script(&["get k"; 5]).len(), 2);
}

#[test]
fn read_only_program_cannot_write_and_puts_get_the_default_time_to_live() {
    let mut shard = Replicas::new();
    let mut program = Script::program(&["put k 0 v", "clear"]);
    (program.is_read_only, program.default_ttl_ms) = (true, Some(70));
    let (last, replies) = (shard.last(), shard.run_program(program.clone()));
    assert!(replies.iter().all(|reply| reply.starts_with(b"Invalid")));
    assert_eq!(shard.last(), last);
    (program.is_read_only, program.code) = (false, vec![bytes("put k 0 v")]);
    shard.run_program(program);
    assert_eq!(shard.get("k").unwrap().expires_at, Some(70));
}

#[test]
fn watched_key_fails_its_check_after_any_change_and_only_then() {
    for (before, between, holds) in [
        ("put k 0 v", &["put other 0 v", "delete other"][..], true),
        ("put k 1 v", &["set k 0 x"], false),
        ("put k 0 v", &["delete k", "put k 0 v"], false),
        ("put k 0 v 5", &[], false),
        ("put k 0 v", &["clear"], false),
        (
            "put k 0 v, delete k",
            &["put other 0 v", "delete other"],
            true,
        ),
        ("put other 0 v", &["clear"], true),
        ("count", &["put k 0 v", "delete k"], false),
        ("count", &["put k 0 v, delete k"], false),
        ("count", &["put k 0 v 5"], false),
        ("count", &["put k 0 v", "rename k other"], false),
        ("count", &["put k 0 v", "clear"], false),
        ("count", &["put k 0 v, clear"], false),
    ] {
        let mut shard = Replicas::new();
        shard.script(&[before]);
        shard.commit();
        let guarded = shard.watch("k");
        for line in between {
            shard.script(&[line]);
        }
        shard.pass(5);
        let verdict = shard.transact(guarded).unwrap();
        assert_eq!(verdict.succeeded(), holds, "{before:?}, {between:?}");
    }
}

#[test]
fn moved_collection_is_marked() {
    let mut shard = Replicas::new();
    shard.script(&["put a 1 v, set a 0 x, put b 1 v, set b 0 y"]);
    shard.script(&["rename a b"]);
    let is_mark = |effect: &Effect| matches!(effect.row(), Some((Table::Fence, _)));
    assert!(shard.last_effects().iter().any(is_mark));
}

#[test]
fn new_leader_cannot_vouch_for_an_absent_key() {
    let mut shard = Replicas::new();
    let guarded = shard.watch("k");
    shard.script(&["put k 0 v, delete k"]);
    shard.restart();
    assert!(!shard.transact(guarded).unwrap().succeeded());
    let guarded = shard.watch("k");
    assert!(shard.transact(guarded).unwrap().succeeded());
}

#[test]
fn retry_of_a_program_never_runs_it_again() {
    let mut shard = Replicas::new();
    for (len, is_recorded) in [(1, true), (limits::RECORDED_OUTPUT_LEN_MAX, false)] {
        let program = Script::program(&[&format!("put k 0 {}, get k", "x".repeat(len))]);
        let key = len.to_string().into();
        let transaction = all([Operation::Run { program }]).with_idempotency_key(key);
        let first = shard.transact(transaction.clone()).unwrap();
        let retried = shard.transact(transaction).map(|verdict| verdict.results);
        assert_eq!(
            retried,
            is_recorded
                .then_some(first.results)
                .ok_or(Error::OutcomeUnknown)
        );
        assert_eq!(shard.last(), first.revision);
    }
}

#[test]
fn plain_record_keeps_its_encoding() {
    let record = Record {
        revision: Revision::new(7),
        created: Revision::new(6),
        version: 2,
        content_type: Some("t".into()),
        value: bytes("v"),
        ..Record::default()
    };
    let metadata = [7, 6, 2, 0, 0, 1, 1, 0, 0, 0, b't'];
    assert_eq!(
        record.to_vec(),
        [&metadata[..], &[1, 0, 0, 0, b'v']].concat()
    );
    assert_eq!(
        crate::format::record_header(&record, &mut Default::default()),
        [&[1][..], &metadata].concat()
    );
}

#[test]
fn leader_is_coupled_while_many_programs_span_routing_groups() {
    let mut shard = Replicas::new();
    let sharding = shard.leader.sharding.clone().splittable(false);
    shard.leader.configure(&sharding);
    for (line, times, is_coupled) in [
        ("get a,get a", 150, false),
        ("get a,get b", 150, true),
        ("get b", 500, false),
    ] {
        for _ in 0..times {
            shard.script(&[line]);
        }
        assert_eq!(shard.leader.is_coupled(), is_coupled, "{line}");
    }
}
