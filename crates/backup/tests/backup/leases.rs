//! Backups keep leases with their keys and their remaining time.

mod site;

use std::collections::BTreeSet;

use ringwood_backup::{BackupId, ScanReason, points};
use ringwood_node::Policy;
use ringwood_strong::model::{LeaseId, Nested, Operation, Step, limits};

use self::site::{State, grant, policy, put, remaining, restore, state, wait, with_namespace};
use crate::format::fixture;
use crate::points::schedule::{Schedule, time};
use crate::strong::{records, transact};
use crate::support::{Memory, Single, run};

const A: LeaseId = LeaseId::new(1);
const B: LeaseId = LeaseId::new(2);
const C: LeaseId = LeaseId::new(u64::MAX);

fn node() -> Single {
    with_namespace(Single::new(2), policy(1))
}

fn restored(store: &Memory, id: &BackupId) -> Single {
    let copy = Single::new(4);
    copy.verify(store, id).unwrap();
    restore(&copy, store, id, 0);
    copy
}

/// Takes encrypted backups and points between all kinds of changes. Returns the state of each.
fn history() -> (Schedule, Vec<(BackupId, State)>) {
    let node = node();
    transact(&node, [grant(A, 3600), grant(B, 600), put("plain", None)]);
    transact(&node, [put("a", Some(A)), put("b", Some(B))]);
    let mut schedule = Schedule::start(node, Memory::default().with_keys(&[8]));
    let mut states = vec![(schedule.newest(), state(&schedule.node))];
    let changes = [
        vec![grant(C, 60)],
        vec![put("a", Some(B)), put("plain", Some(C))],
        vec![put("b", None)],
        vec![Operation::Revoke { lease: A }],
        vec![Operation::Revoke { lease: C }, put("c", Some(B))],
        vec![grant(A, 7200), put("d", Some(A))],
    ];
    for (step, operations) in changes.into_iter().enumerate() {
        transact(&schedule.node, operations);
        if step == 3 {
            schedule.rebase().unwrap();
        }
        assert!(schedule.take().unwrap().reading.is_empty());
        schedule.merge().unwrap();
        states.push((schedule.newest(), state(&schedule.node)));
    }
    (schedule, states)
}

#[test]
#[ignore = "slow"]
fn fixture_of_format_8_restores_the_leases_of_each_point() {
    let (schedule, states) = history();
    let current = &schedule.store.memory;
    let stored = fixture(8, current).with_keys(&[8]);
    for (store, step) in [(current, 1), (&stored, 2)] {
        for (id, expected) in states.iter().step_by(step) {
            // The points of the fixture have other ids, but the same times.
            let id = run(points::find_at(store, time(id), &schedule.node.tag(), None)).unwrap();
            assert_eq!(state(&restored(store, &id)), *expected, "{id}");
        }
    }
}

#[test]
fn only_documents_with_leases_have_format_8() {
    let (node, store) = (node(), Memory::default());
    let formats = |node: &Single| {
        let id = run(node.back_up(&store)).unwrap().id.to_string();
        let objects = store.objects().into_iter();
        let documents = objects.filter(|(name, _)| name.contains(&id) && !name.starts_with("data"));
        let is_new = |content: &[u8]| content[32..].starts_with(b" ringwood-backup 8\n");
        documents.filter(|(_, content)| is_new(content)).count()
    };
    transact(&node, [put("plain", None)]);
    assert_eq!(formats(&node), 0);
    transact(&node, [grant(A, 60)]);
    // These are the manifest and one part index.
    assert_eq!(formats(&node), 2);
}

#[test]
fn restored_lease_continues_with_its_remaining_time_from_the_switch() {
    let (source, store) = (node(), Memory::default());
    transact(&source, [grant(A, 100), grant(B, 100)]);
    transact(&source, [put("idle", Some(A)), put("renewed", Some(B))]);
    run(source.back_up(&store)).unwrap();
    wait(&source, 65);
    run(source.back_up(&store)).unwrap();
    remaining(&source, B, true).unwrap();
    let manifest = run(source.back_up(&store)).unwrap();
    assert!(manifest.reading.is_empty());

    let copy = Single::new(2);
    restore(&copy, &store, &manifest.id, 500);
    // The latest checkpoint is from the 60th second.
    let left = |lease| remaining(&copy, lease, false);
    assert_eq!((left(A), left(B)), (Some(40), Some(100)));
    wait(&copy, 41);
    assert_eq!(Vec::from_iter(records(&copy).into_keys()), ["renewed"]);
    assert_eq!((left(A), remaining(&copy, B, true)), (None, Some(100)));
}

#[test]
fn scan_removes_the_leases_that_have_ended_since_the_base() {
    let (source, store) = (node(), Memory::default());
    transact(&source, [grant(A, 60), grant(B, 60), put("a", Some(A))]);
    run(source.back_up(&store)).unwrap();
    transact(&source, [Operation::Revoke { lease: A }]);
    let mut plan = run(source.begin(&store)).unwrap();
    plan.is_base_foreign = true;
    let manifest = run(source.finish(&store, &plan)).unwrap();
    assert!(!manifest.reading.scans.is_empty());
    assert_eq!(state(&restored(&store, &manifest.id)), state(&source));
}

#[test]
fn first_backup_after_an_upgrade_adds_the_leases_and_scans_only_if_there_are_any() {
    for has_lease in [true, false] {
        let (source, store) = (
            with_namespace(Single::held(2), policy(1)),
            Memory::default(),
        );
        transact(&source, [put("plain", None)]);
        if has_lease {
            transact(&source, [grant(A, 3600), put("a", Some(A))]);
        }
        let held = run(source.back_up(&store)).unwrap();
        assert!(!held.has_leases);
        assert_eq!(records(&restored(&store, &held.id)).len(), 1);

        source.node.finish_upgrade_locally().unwrap();
        let first = run(source.back_up(&store)).unwrap();
        let reason = first.reading.scans.values().next().copied();
        assert_eq!(reason, has_lease.then_some(ScanReason::LeasesOmitted));
        assert_eq!(state(&restored(&store, &first.id)), state(&source));
        assert!(run(source.back_up(&store)).unwrap().reading.is_empty());
    }
}

#[test]
#[ignore = "slow"]
fn lease_keeps_its_id_unless_its_keys_belong_to_other_shards() {
    let splits = Policy {
        auto_split: true,
        ..policy(1)
    };
    for policy in [policy(4), splits] {
        let (source, store) = (with_namespace(Single::new(4), policy), Memory::default());
        let sharding = source
            .node
            .strong_layout(&site::namespace(&source))
            .sharding;
        let mut granted = BTreeSet::new();
        for key in (0..60).map(|number| format!("key-{number}")) {
            let position = sharding.position(key.as_bytes());
            // With fixed shards, all keys of a shard share a lease.
            let mask = if sharding.is_splittable() { 0 } else { 0x3fff };
            let lease = LeaseId::at(position | mask, 7);
            let grant = granted.insert(lease).then(|| grant(lease, 600));
            transact(&source, grant.into_iter().chain([put(&key, Some(lease))]));
        }
        let (keys, leases) = state(&source);
        let manifest = run(source.back_up(&store)).unwrap();
        restore(&source, &store, &manifest.id, 0);
        assert_eq!(state(&source), (keys.clone(), leases.clone()));

        // Another cluster has another hash seed.
        let copy = restored(&store, &manifest.id);
        let (new_keys, new_leases) = state(&copy);
        assert!(new_keys.keys().eq(keys.keys()));
        assert!(new_keys.values().all(|(_, lease)| lease.is_some()));
        for (id, (ttl, count)) in &new_leases {
            assert!(*ttl == 600 && *count > 0);
            assert!(leases.get(id).is_none_or(|old| old.1 == *count));
        }
        wait(&copy, 601);
        assert_eq!(state(&copy), State::default());
    }
}

#[test]
fn contenders_for_a_lock_of_etcd_keep_their_order() {
    let (source, store) = (node(), Memory::default());
    let contenders = [(B, "lock/2"), (C, "lock/-1"), (A, "lock/1")];
    for (lease, key) in contenders {
        transact(&source, [grant(lease, 60), put(key, Some(lease))]);
    }
    let manifest = run(source.back_up(&store)).unwrap();
    let all = records(&restored(&store, &manifest.id));
    let created = contenders.map(|(_, key)| all[key.as_bytes()].created);
    assert!(created.is_sorted_by(|one, next| one < next), "{created:?}");
}

#[test]
#[ignore = "slow"]
fn lease_of_etcd_keeps_more_keys_than_one_entry_can_delete() {
    let of_etcd = Policy {
        keep_versions_seconds: Some(300),
        ..policy(1)
    };
    let (source, store) = (with_namespace(Single::new(2), of_etcd), Memory::default());
    transact(&source, [grant(A, 60)]);
    let step = |number: usize| Step::Put {
        key: number.to_string().into(),
        value: Some("v".into()),
        lease: Some(A),
        keeps_lease: false,
        wants_previous: false,
    };
    for keys in [0..5000, 5000..limits::LEASE_KEYS_MAX + 1] {
        let nested = Box::new(Nested {
            compares: Vec::new(),
            then: keys.map(step).collect(),
            otherwise: Vec::new(),
        });
        let page_len = 1 << 20;
        transact(&source, [Operation::Nested { nested, page_len }]);
    }
    let manifest = run(source.back_up(&store)).unwrap();
    let copy = restored(&store, &manifest.id);
    assert_eq!(state(&copy).1[&A], (60, limits::LEASE_KEYS_MAX as u64 + 1));
    wait(&copy, 65);
    assert_eq!(state(&copy), State::default());
}
