//! Encrypted backups: secrecy, authentication, missing keys, and targets that mix keys.

use std::collections::BTreeSet;

use bytes::Bytes;
use ringwood_backup::{BackupId, Error, Retention, catalog, prune, upload_partition};
use ringwood_node::ConflictPolicy;
use ringwood_types::PartitionId;
use xxhash_rust::xxh3::xxh3_128;

use crate::support::{Memory, Single, restored, run};

const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];

fn encrypted(keys: &[u8]) -> Memory {
    Memory::default().with_keys(keys)
}

fn checksum(bytes: &[u8]) -> String {
    format!("{:032x}", xxh3_128(bytes))
}

/// Returns whether the marker occurs in a name, in an object, or in a zstd frame within an object.
fn reveals(store: &Memory, marker: &str) -> bool {
    let has = |bytes: &[u8]| {
        bytes
            .windows(marker.len())
            .any(|one| one == marker.as_bytes())
    };
    store.objects().iter().any(|(name, content)| {
        let frames = (0..content.len()).filter(|&at| content[at..].starts_with(&ZSTD_MAGIC));
        let mut frames = frames.filter_map(|at| zstd::decode_all(&content[at..]).ok());
        has(name.as_bytes()) || has(content) || frames.any(|frame| has(&frame))
    })
}

fn keep_latest(store: &Memory, node: &Single, remove: &[&BackupId]) {
    let retention = Retention {
        keep: Some(1),
        remove: remove.iter().copied().cloned().collect(),
        ..Retention::default()
    };
    run(prune(store, &retention, &node.tag(), 0)).unwrap();
}

#[test]
fn encrypted_backup_reveals_no_marker_that_a_plain_one_reveals() {
    let source = Single::new(2);
    source.create("marker-namespace", ConflictPolicy::Siblings);
    // These compress so well that only the search within frames finds them.
    let (key, value) = ("marker-key".repeat(10), "marker-value".repeat(100));
    source.put("marker-namespace", &key, &value);
    let (plain, sealed) = (Memory::default(), encrypted(&[1]));
    run(source.back_up(&plain)).unwrap();
    let id = run(source.back_up(&sealed)).unwrap().id;
    for marker in ["marker-namespace", &key, &value, &source.tag().to_string()] {
        assert!(reveals(&plain, marker), "the search cannot find {marker}");
        assert!(!reveals(&sealed, marker), "{marker}");
    }
    assert_eq!(restored(&sealed, &id), source.contents());
}

#[test]
fn object_names_do_not_show_that_two_backups_have_equal_content() {
    let source = Single::new(1);
    source.fill();
    let checksums = |store: Memory| {
        run(source.back_up(&store)).unwrap();
        let names = store.objects().into_keys();
        let segments = names.filter(|name| name.starts_with("data/"));
        Vec::from_iter(segments.map(|name| name.rsplit_once('-').unwrap().1.to_owned()))
    };
    assert_eq!(checksums(Memory::default()), checksums(Memory::default()));
    assert_ne!(checksums(encrypted(&[1])), checksums(encrypted(&[1])));
}

#[test]
fn wrong_or_missing_key_is_named_and_is_not_taken_for_damage() {
    let (source, store) = (Single::new(1), encrypted(&[1]));
    let id = run(source.back_up(&store)).unwrap().id;
    let key = run(catalog::read_plan(&store, &id)).unwrap().key.unwrap();
    for (keys, advice) in [(&[][..], "--backup-key-file"), (&[2], "add that key")] {
        let store = store.with_keys(keys);
        let error = run(catalog::find(&store, None)).unwrap_err();
        let text = error.to_string();
        assert!(text.contains(&key) && text.contains(advice), "{text}");
        assert!(!error.is_damage());
        assert_eq!(run(catalog::list(&store)).unwrap()[0].key(), Some(&*key));
    }
    source.verify(&store.with_keys(&[2, 1]), &id).unwrap();
}

#[test]
fn backup_5_only_backups_with_the_same_key_share_objects() {
    let (source, mut store) = (Single::new(2), Memory::default());
    source.fill();
    let mut ids = Vec::new();
    let steps: [(&[u8], Option<usize>); 6] = [
        (&[], None),
        (&[1], None),
        (&[1], Some(1)),
        (&[2, 1], None),
        (&[1, 2], Some(2)),
        (&[], Some(0)),
    ];
    for (step, (keys, base)) in steps.into_iter().enumerate() {
        source.put("default", format!("step {step}"), "x");
        store = store.with_keys(keys);
        let id = run(source.back_up(&store)).unwrap().id;
        let plan = run(catalog::read_plan(&store, &id)).unwrap();
        assert_eq!(plan.base.as_ref(), base.map(|base| &ids[base]), "{step}");
        // A backup needs neither another key nor an object without its own key.
        let is_own = |name: &String| match &plan.key {
            Some(key) => name.contains(key) || name.starts_with("catalog/"),
            None => name.split('/').count() < 4,
        };
        let own = store.objects().into_iter().filter(|(name, _)| is_own(name));
        let own = Memory::with(own.collect()).with_keys(&keys[..keys.len().min(1)]);
        source.verify(&own, &id).unwrap();
        ids.push(id);
    }
}

#[test]
fn node_with_a_key_writes_nothing_for_a_plain_plan() {
    let (source, plain) = (Single::new(1), Memory::default());
    source.fill();
    let plan = run(source.begin(&plain)).unwrap();
    let store = plain.with_keys(&[1]);
    let uploaded = run(upload_partition(
        &store,
        &source,
        &plan,
        PartitionId::new(0),
    ));
    assert_eq!(uploaded, Err(Error::PlainUpload));
    assert_eq!(store.objects(), plain.objects());
}

#[test]
fn node_with_a_key_uses_a_plain_backup_only_by_its_id() {
    let (source, plain) = (Single::new(1), Memory::default());
    let id = run(source.back_up(&plain)).unwrap().id;
    let store = plain.with_keys(&[1]);
    let latest = run(catalog::find(&store, None));
    assert_eq!(latest.unwrap_err(), Error::PlainLatest(id.clone()));
    source.verify(&store, &id).unwrap();
}

#[test]
fn changed_or_replaced_document_is_refused_although_its_checksum_is_valid() {
    let (source, store, plain) = (Single::new(1), encrypted(&[1]), Memory::default());
    let (first, id) = [(); 2]
        .map(|()| run(source.back_up(&store)).unwrap().id)
        .into();
    let plain_id = run(source.back_up(&plain)).unwrap().id;
    let name = format!("catalog/{id}.manifest");
    let mut changed = store.objects()[&name][32..].to_vec();
    *changed.last_mut().unwrap() ^= 1;
    let forgeries = [
        Bytes::from([checksum(&changed).into(), changed].concat()),
        store.objects()[&format!("catalog/{first}.manifest")].clone(),
        plain.objects()[&format!("catalog/{plain_id}.manifest")].clone(),
    ];
    for forgery in forgeries {
        store.0.lock().unwrap().insert(name.clone(), forgery);
        let error = source.verify(&store, &id).unwrap_err();
        let is_named = matches!(&error, Error::Corrupt { object, .. } if *object == name);
        assert!(
            is_named && !error.to_string().contains("checksum"),
            "{error}"
        );
    }
}

#[test]
fn every_damaged_object_of_an_encrypted_backup_is_named() {
    let (source, store) = (Single::new(1), encrypted(&[1]));
    source.fill();
    let id = run(source.back_up(&store)).unwrap().id;
    for (name, content) in store.objects() {
        for at in (0..content.len()).step_by(29) {
            let (damaged, mut bytes) = (store.with_keys(&[1]), content.to_vec());
            bytes[at] ^= 1;
            damaged.0.lock().unwrap().insert(name.clone(), bytes.into());
            let error = source.verify(&damaged, &id).unwrap_err();
            let is_named = error.is_damage() && error.to_string().contains(&name);
            assert!(is_named, "{name}: {error}");
        }
    }
}

#[test]
fn backup_3_prune_keeps_the_objects_of_a_backup_whose_key_it_lacks() {
    let (source, store) = (Single::new(2), encrypted(&[1]));
    source.fill();
    run(source.back_up(&store)).unwrap();
    let locked = run(source.back_up(&store)).unwrap().id;
    // The second backup shares the segments of the first, whose plan this removes.
    keep_latest(&store, &source, &[]);
    let store = store.with_keys(&[2]);
    let (old, latest) = [(); 2]
        .map(|()| run(source.back_up(&store)).unwrap().id)
        .into();
    keep_latest(&store, &source, &[]);
    assert_eq!(
        run(catalog::ids(&store)).unwrap(),
        [locked.clone(), latest.clone()]
    );
    assert_eq!(restored(&store.with_keys(&[1]), &locked), source.contents());

    keep_latest(&store, &source, &[&locked]);
    let names = store.objects().into_keys();
    let owners: BTreeSet<_> = names
        .map(|name| name.split(['/', '.']).nth(1).unwrap().to_owned())
        .collect();
    assert_eq!(owners, [old.to_string(), latest.to_string()].into());
    source.verify(&store, &latest).unwrap();
}
