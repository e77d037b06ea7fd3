//! The events after which an incremental backup must scan, and comparisons that take several backups.

use bytes::Bytes;
use ringwood_backup::ScanReason;
use ringwood_control::topology::TrashStep;
use ringwood_node::{ConflictPolicy, Mode, Policy, StagingRequest};
use ringwood_redis::remote::{self, Write};
use ringwood_strong::client::{Request, Response};
use ringwood_strong::format::KeyRows;
use ringwood_strong::model::{KeyRange, LoadStep, Operation, Record, Revision, ShardId, Usage};

use super::{Taken, back_up, eventual_node, put_strong, restores_strong, strong_node};
use crate::strong::{records, transact};
use crate::support::{Memory, Single, restored};

fn flush(node: &Single, shard: ShardId) {
    let writes = vec![Write::Clear];
    transact(node, [remote::Request::Write { writes }.on(shard)]);
}

fn shard_of(node: &Single, key: &[u8]) -> ShardId {
    let namespace = node.node.namespace("s").unwrap();
    node.node.strong_layout(&namespace).sharding.of_key(key)
}

/// Checks that a backup has scanned for `reason`, and that the next one reads only the changes again.
fn assert_scanned_once(node: &Single, store: &Memory, taken: &Taken, reason: ScanReason) {
    assert_eq!(taken.scans(), [reason]);
    assert!(restores_strong(node, store, taken));
    put_strong(node, 0..10, 9);
    let next = back_up(node, store);
    assert_eq!(next.scans(), []);
    assert!(restores_strong(node, store, &next));
}

#[test]
fn flushed_shard_is_scanned_and_the_other_one_is_read_from_its_log() {
    let (node, store) = (strong_node(300), Memory::default());
    back_up(&node, &store);
    put_strong(&node, 0..20, 2);
    flush(&node, shard_of(&node, b"0500"));
    put_strong(&node, 490..510, 3);
    let left = records(&node).len();
    assert!((300..700).contains(&left), "{left}");
    let taken = back_up(&node, &store);
    assert!(taken.read < 5000, "{}", taken.read);
    assert_eq!(taken.keys("s").0, left as u64);
    assert_scanned_once(&node, &store, &taken, ScanReason::Cleared);
}

#[test]
fn loaded_shard_is_scanned() {
    let (node, store) = (strong_node(300), Memory::default());
    let (key, value) = (Bytes::from("loaded"), Bytes::from("value"));
    let shard = shard_of(&node, &key);
    flush(&node, shard);
    back_up(&node, &store);

    let namespace = node.node.namespace("s").unwrap();
    let send = |load, step| {
        let request = Request::Load { shard, load, step };
        match node.shards.lock().unwrap().call(&namespace, request) {
            Ok(Response::Load(Some(load))) => load,
            other => panic!("{other:?}"),
        }
    };
    let load = send(Revision::NONE, LoadStep::Begin);
    let record = Record {
        revision: load,
        created: load,
        version: 1,
        value: value.clone(),
        ..Record::default()
    };
    let mut rows = KeyRows::default();
    rows.push(&key, &record);
    let (number, rows, usage) = (1, rows.pack(), Usage { keys: 1, bytes: 11 });
    send(load, LoadStep::Rows { number, rows });
    send(load, LoadStep::Finish { usage });
    assert_eq!(records(&node)[&key].value, value);
    assert_scanned_once(&node, &store, &back_up(&node, &store), ScanReason::Cleared);
}

#[test]
#[ignore = "slow"]
fn shard_is_scanned_if_the_changed_keys_exceed_the_memory_of_a_task() {
    let (node, store) = (strong_node(300), Memory::default());
    back_up(&node, &store);
    // Each shard's keys alone stay below the limit of 64 MiB, which the task's shards share.
    for batch in 0..22 {
        let key = |number| format!("x{batch}-{number}{}", "x".repeat(32 << 10)).into();
        transact(
            &node,
            (0..100).map(|number| Operation::put(key(number), Bytes::new())),
        );
        let range = KeyRange::prefix("x".into());
        transact(&node, [Operation::DeleteRange { range }]);
    }
    put_strong(&node, 990..1010, 2);
    let range = KeyRange::prefix("01".into());
    transact(&node, [Operation::DeleteRange { range }]);
    let taken = back_up(&node, &store);
    assert_scanned_once(&node, &store, &taken, ScanReason::TooManyChanges);
}

/// Drops the namespace `name` into the trash, and returns the function that brings it back.
fn drop_to_trash(node: &Single, name: &str) -> impl FnOnce() {
    let period = TrashStep::SetPeriod {
        period_ms: super::DAY,
    };
    node.node
        .commit_locally(|_| Ok(ringwood_control::topology::Command::Trash { step: period }))
        .unwrap();
    let id = node.node.namespace(name).unwrap().id();
    node.node
        .commit_locally(|commands| commands.drop_to_trash(name))
        .unwrap();
    let undrop = StagingRequest::Undrop {
        id,
        name: name.to_owned(),
        replaces: false,
        keeps_tokens: false,
    };
    move || node.node.stage_locally(&undrop, "job", b"1").unwrap()
}

fn lists(taken: &Taken, name: &str) -> bool {
    taken.manifest.namespaces.iter().any(|one| one.name == name)
}

#[test]
fn eventual_namespace_leaves_the_backups_with_its_drop_and_returns_with_all_keys() {
    let (node, store) = (eventual_node(5), Memory::default());
    let assert_restores = |taken: &Taken| {
        assert_eq!(restored(&store, &taken.manifest.id), node.contents());
    };
    node.create("a", ConflictPolicy::Siblings);
    (0..20).for_each(|key| node.put("a", key.to_string(), "old"));
    let (first, before) = (back_up(&node, &store), node.contents());
    node.delete("a", "7");
    let undrop = drop_to_trash(&node, "a");
    let dropped = back_up(&node, &store);
    assert!(!lists(&dropped, "a") && dropped.read == 0);
    assert_restores(&dropped);

    undrop();
    let returned = back_up(&node, &store);
    assert_eq!(returned.keys("a"), (19, false));
    assert_restores(&returned);

    drop(drop_to_trash(&node, "a"));
    node.create("a", ConflictPolicy::Siblings);
    node.put("a", "3", "new");
    let created = back_up(&node, &store);
    assert_eq!(created.keys("a"), (1, false));
    assert_restores(&created);
    assert_eq!(restored(&store, &first.manifest.id), before);
}

/// Deletes keys after the last backup that has the strong namespace, and checks that they do not return with it.
fn drop_and_undrop_strong(node: &Single) -> Taken {
    let store = Memory::default();
    back_up(node, &store);
    let range = KeyRange::prefix("001".into());
    transact(node, [Operation::DeleteRange { range }]);
    let undrop = drop_to_trash(node, "s");
    let dropped = back_up(node, &store);
    assert!(!lists(&dropped, "s") && dropped.read == 0);
    undrop();
    assert!(restores_strong(node, &store, &back_up(node, &store)));

    node.node.namespace_admin().remove("s").unwrap();
    let policy = Policy {
        mode: Mode::Strong,
        ..Policy::default()
    };
    node.node.namespace_admin().create("s", policy).unwrap();
    put_strong(node, 5..8, 2);
    let created = back_up(node, &store);
    assert_eq!(created.keys("s"), (3, false));
    assert!(restores_strong(node, &store, &created));
    dropped
}

#[test]
fn strong_namespace_leaves_the_backups_with_its_drop_and_returns_with_all_keys() {
    assert!(drop_and_undrop_strong(&strong_node(300)).downloaded > 0);
}

#[test]
#[ignore = "slow"]
fn keys_of_a_large_dropped_namespace_stay_in_the_layers_and_deleted_ones_do_not_return() {
    let node = strong_node(0);
    for batch in 0..10 {
        let put = |key| Operation::put(format!("x{batch}{key}").into(), Bytes::new());
        transact(&node, (0..10_000).map(put));
    }
    assert_eq!(drop_and_undrop_strong(&node).downloaded, 0);
}

/// Misses changes throughout 40 MB of keys, which the comparison covers in three slices of 16 MiB.
///
/// `write` puts or deletes a key, and `count_wrong` returns the number of keys that a backup restores wrongly.
#[cfg(feature = "plant")]
fn heal_in_slices(
    node: &Single,
    write: impl Fn(String, Option<Vec<u8>>),
    count_wrong: impl Fn(&Memory, &Taken) -> usize,
) {
    use super::{back_up_after, back_up_with_missed_changes};

    let store = Memory::default();
    for key in 0..200 {
        write(format!("{key:03}"), Some(vec![1; 200_000]));
        (0..8).for_each(|small| write(format!("{key:03}-{small}"), Some(vec![1])));
    }
    back_up(node, &store);
    // Every slice thus ends just before a few changes.
    for key in 0..200 {
        (0..8).for_each(|small| write(format!("{key:03}-{small}"), (small < 4).then(|| vec![2])));
        write(format!("{key:03}-new"), Some(vec![2]));
    }
    let wrong = count_wrong(&store, &back_up_with_missed_changes(node, &store));
    let slices = [1, 2, 3].map(|slice| back_up_after(node, &store, 31 * slice));
    let missed = slices
        .each_ref()
        .map(|one| one.manifest.reading.missed_keys);
    assert!(missed.iter().all(|&count| count > 0), "{missed:?}");
    assert_eq!(missed.iter().sum::<u64>(), wrong as u64);
    assert!(slices.iter().all(|one| one.scans().is_empty()));
    assert_eq!(count_wrong(&store, &slices[2]), 0);
    let again = back_up_after(node, &store, 31 * 4);
    assert!(again.read > 0 && again.manifest.reading.is_empty());
}

#[cfg(feature = "plant")]
fn count_differences<K: Ord, V>(
    maps: [std::collections::BTreeMap<K, V>; 2],
    is_same: impl Fn(&V, &V) -> bool,
) -> usize {
    let [one, other] = &maps;
    let differs = |(key, value): &(&K, &V)| !other.get(key).is_some_and(|it| is_same(value, it));
    one.iter().filter(differs).count() + other.keys().filter(|key| !one.contains_key(key)).count()
}

#[cfg(feature = "plant")]
#[test]
#[ignore = "slow"]
fn comparison_of_a_large_partition_continues_in_the_next_backup() {
    let node = Single::new(1);
    super::hold_deletes(&node);
    let write = |key, value| match value {
        Some(value) => node.put("default", key, value),
        None => node.delete("default", key),
    };
    heal_in_slices(&node, write, |store, taken| {
        count_differences(
            [restored(store, &taken.manifest.id), node.contents()],
            Vec::eq,
        )
    });
}

#[cfg(feature = "plant")]
#[test]
#[ignore = "slow"]
fn comparison_of_large_shards_continues_in_the_next_backup() {
    let node = strong_node(300);
    let write = |key: String, value: Option<Vec<u8>>| {
        let operation = match value {
            Some(value) => Operation::put(key.into(), value.into()),
            None => Operation::Delete { key: key.into() },
        };
        transact(&node, [operation]);
    };
    heal_in_slices(&node, write, |store, taken| {
        let copy = Single::new(2);
        copy.restore(store, &taken.manifest.id).unwrap();
        count_differences([records(&copy), records(&node)], |one, other| {
            one.value == other.value
        })
    });
}
