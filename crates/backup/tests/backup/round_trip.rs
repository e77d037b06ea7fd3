//! A restore returns the data of its backup, whichever backups came before.

use ringwood_backup::{Error, catalog, upload_partition};
use ringwood_env::SeededRandom;
use ringwood_node::{ConflictPolicy, Put, Ttl};
use ringwood_types::PartitionId;

use crate::support::{Memory, Single, restored, run};

fn noise(random: &SeededRandom, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    random.fill(&mut bytes);
    bytes
}

#[test]
fn every_kind_of_data_is_restored_and_a_repeated_restore_changes_nothing() {
    let (source, store) = (Single::new(4), Memory::default());
    source.fill();
    let manifest = run(source.back_up(&store)).unwrap();
    let keys: Vec<_> = manifest
        .namespaces
        .iter()
        .map(|one| (&*one.name, one.keys))
        .collect();
    assert_eq!(
        keys,
        [("carts", 1), ("counters", 3), ("default", 2), ("sets", 2)]
    );

    let copy = Single::new(16);
    for _ in 0..2 {
        copy.restore(&store, &manifest.id).unwrap();
        assert_eq!(copy.contents(), source.contents());
    }
}

#[test]
fn counter_keeps_its_expiry_time() {
    let (source, store) = (Single::new(1), Memory::default());
    source.create("limits", ConflictPolicy::PnCounter);
    let expiry = source.node.now() + 3_600_000;
    let put = Put {
        key: "ada".into(),
        value: "7".into(),
        ttl: Ttl::Until(expiry),
        ..Put::default()
    };
    source.put_with("limits", put);
    let manifest = run(source.back_up(&store)).unwrap();
    let copy = Single::new(1);
    copy.restore(&store, &manifest.id).unwrap();
    let values = Vec::from_iter(copy.contents().into_values());
    assert_eq!(values, [[("7".into(), None, Some(expiry))]]);
}

#[test]
fn value_that_expires_before_the_restore_is_left_out() {
    let (source, store) = (Single::new(1), Memory::default());
    let expiry = source.node.now() + 300;
    let put = Put {
        key: "session".into(),
        ttl: Ttl::Until(expiry),
        ..Put::default()
    };
    source.put_with("default", put);
    let manifest = run(source.back_up(&store)).unwrap();
    while source.node.now() <= expiry {
        std::thread::sleep(std::time::Duration::from_millis(20));
    }
    let copy = Single::new(1);
    copy.restore(&store, &manifest.id).unwrap();
    assert_eq!(copy.node.statistics().keys_put, 0);
}

#[test]
fn each_backup_of_a_long_random_series_restores_its_own_state() {
    let (source, store, random) = (Single::new(2), Memory::default(), SeededRandom::new(7));
    source.create("other", ConflictPolicy::Lww);
    let mut backups = Vec::new();
    for round in 0..24 {
        for _ in 0..if round == 0 { 400 } else { 8 } {
            let (namespace, key) = (
                *random.pick(&["default", "other"]),
                random.below(150).to_string(),
            );
            match random.chance(0.3) {
                true => source.delete(namespace, key),
                false => source.put(namespace, key, noise(&random, 40)),
            }
        }
        if round == 15 {
            source.node.namespace_admin().remove("other").unwrap();
            source.create("other", ConflictPolicy::Lww);
        }
        backups.push((run(source.back_up(&store)).unwrap().id, source.contents()));
    }
    for (id, contents) in backups {
        source.verify(&store, &id).unwrap();
        assert_eq!(restored(&store, &id), contents, "{id}");
    }
}

#[test]
#[ignore = "slow"]
fn overwriting_one_percent_of_several_segments_uploads_under_two_percent() {
    let (source, store, random) = (Single::new(1), Memory::default(), SeededRandom::new(1));
    for key in 0..2500 {
        source.put("default", key.to_string(), noise(&random, 4096));
    }
    let first = run(source.back_up(&store)).unwrap();
    let size = |store: &Memory| {
        store
            .objects()
            .values()
            .map(|one| one.len() as u64)
            .sum::<u64>()
    };
    let (before, segments) = (size(&store), store.objects().len() - 3);
    assert_eq!(segments, 2);
    for _ in 0..25 {
        source.put(
            "default",
            random.below(2500).to_string(),
            noise(&random, 4096),
        );
    }
    let second = run(source.back_up(&store)).unwrap();
    assert!(second.uploaded_bytes <= size(&store) - before);
    assert!(size(&store) - before < first.uploaded_bytes / 50);
    assert!(restored(&store, &second.id) == source.contents());
}

#[test]
fn backup_2_backup_is_complete_only_with_all_partitions_and_its_plan() {
    let (source, store) = (Single::new(2), Memory::default());
    let plan = run(source.begin(&store)).unwrap();
    let upload = |number| {
        run(upload_partition(
            &store,
            &source,
            &plan,
            PartitionId::new(number),
        ))
    };
    let commit = || run(catalog::commit(&store, &plan.id, &[], None, 0));
    upload(0).unwrap();
    assert!(matches!(commit(), Err(Error::Missing { .. })));
    assert_eq!(run(catalog::find(&store, None)), Err(Error::NoBackups));

    upload(1).unwrap();
    run(catalog::withdraw(&store, &plan.id)).unwrap();
    assert_eq!(commit(), Err(Error::Withdrawn(plan.id.clone())));
    assert!(run(catalog::list(&store)).unwrap().is_empty());
}
