//! A missing or altered object is reported by name, and is not passed on to later backups.

use bytes::Bytes;
use ringwood_backup::{Error, catalog, verify_restorable};
use ringwood_types::PartitionId;

use crate::support::{Memory, Single, restored, run};

#[test]
fn verify_names_every_missing_truncated_or_changed_object() {
    let (source, store) = (Single::new(2), Memory::default());
    source.fill();
    let id = run(source.back_up(&store)).unwrap().id;
    for (name, content) in store.objects() {
        let flipped = (0..content.len()).step_by(7).map(|at| {
            let mut bytes = content.to_vec();
            bytes[at] ^= 1;
            Some(Bytes::from(bytes))
        });
        for replacement in flipped.chain([Some(content.slice(1..)), Some(Bytes::new()), None]) {
            let mut objects = store.objects();
            objects.remove(&name);
            objects.extend(replacement.clone().map(|content| (name.clone(), content)));
            let error = source.verify(&Memory::with(objects), &id).unwrap_err();
            match replacement.is_none() && name.starts_with("catalog/") {
                true => assert!(matches!(
                    error,
                    Error::UnknownBackup(_) | Error::Incomplete(_)
                )),
                false => assert!(error.to_string().contains(&name), "{name}: {error}"),
            }
        }
    }
}

#[test]
fn next_backup_does_not_depend_on_a_missing_or_truncated_object() {
    let (source, store) = (Single::new(2), Memory::default());
    source.fill();
    run(source.back_up(&store)).unwrap();
    for (name, content) in store.objects() {
        for replacement in [Some(content.slice(..content.len() - 1)), None] {
            let mut objects = store.objects();
            objects.remove(&name);
            objects.extend(replacement.map(|content| (name.clone(), content)));
            let damaged = Memory::with(objects);
            let next = run(source.back_up(&damaged)).unwrap();
            assert_eq!(restored(&damaged, &next.id), source.contents(), "{name}");
        }
    }
}

#[test]
fn value_above_the_limit_of_the_restoring_node_fails_the_check_before_a_restore() {
    let (source, store) = (Single::new(1), Memory::default());
    source.put("default", "large", [0; 100]);
    let manifest = run(source.back_up(&store)).unwrap();
    let check = |limit| {
        run(verify_restorable(
            &store,
            &source,
            &manifest,
            PartitionId::new(0),
            |_| limit,
        ))
    };
    check(100).unwrap();
    assert_eq!(
        check(99),
        Err(Error::ValueTooLarge {
            len: 100,
            limit: 99
        })
    );
}

#[test]
fn unreadable_latest_backup_is_not_silently_replaced_by_an_older_one() {
    let (source, store) = (Single::new(1), Memory::default());
    run(source.back_up(&store)).unwrap();
    let latest = run(source.back_up(&store)).unwrap().id;
    let name = format!("catalog/{latest}.plan");
    store.0.lock().unwrap().insert(name, "garbage".into());
    let found = run(catalog::find(&store, None));
    assert!(matches!(found, Err(Error::Corrupt { .. })));
}
