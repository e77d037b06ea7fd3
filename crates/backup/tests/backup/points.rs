//! Recovery points restore the state of their time, at a cost that follows the changes.

mod damage;
mod pruning;
pub(crate) mod schedule;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ringwood_backup::points::{self, Chain, Health};
use ringwood_backup::{
    BackupId, Error, Retention, ScanReason, Store, catalog, prune, stored_entries,
    upload_partition, verify_changes, verify_partition,
};
use ringwood_env::SeededRandom;
use ringwood_node::{ConflictPolicy, Policy};

use self::schedule::{Bucket, EVERY, NODES, Schedule, Traffic, time};
use crate::collections::{node_with_policy, redis};
use crate::format::{fixture, stored_fixture};
use crate::large::{Loaded, loaded, put_large};
use crate::support::{Memory, Single, restored, run};

fn started(partitions: u32) -> Schedule {
    let node = Single::new(partitions);
    node.put("default", "first", "x");
    Schedule::start(node, Memory::default())
}

fn noise(random: &SeededRandom, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    random.fill(&mut bytes);
    bytes
}

/// Returns the traffic of reading all keys of a backup or a point, as a restore does.
fn read_all(schedule: &Schedule, id: &BackupId) -> Traffic {
    let (store, node) = (&schedule.store, &schedule.node);
    store.traffic();
    let (_, manifest) = run(catalog::find(store, Some(id))).unwrap();
    for partition in node.node.identity().ring.partitions().iter() {
        run(verify_partition(store, node, &manifest, partition)).unwrap();
    }
    store.traffic()
}

/// Takes points with deletes, a dropped namespace, slow merges, a stale report and new bases. Returns the
/// first point that does not restore its own state.
fn first_wrong_point() -> Option<BackupId> {
    let (node, random) = (Single::new(2), SeededRandom::new(5));
    node.fill();
    node.create("other", ConflictPolicy::Lww);
    (0..600).for_each(|key| node.put("default", key.to_string(), noise(&random, 30)));
    let mut schedule = Schedule::start(node, Memory::default());
    let (mut points, mut merged) = (Vec::new(), None);
    for round in 0..36 {
        for _ in 0..4 {
            let namespace = *random.pick(&["default", "default", "other"]);
            let key = random.below(30).to_string();
            match random.chance(0.4) {
                true => schedule.node.delete(namespace, key),
                false => schedule.node.put(namespace, key, noise(&random, 30)),
            }
        }
        if round == 13 {
            schedule
                .node
                .node
                .namespace_admin()
                .remove("other")
                .unwrap();
            schedule.node.create("other", ConflictPolicy::Lww);
        }
        if round == 20 || round == 33 {
            schedule.rebase().unwrap();
        }
        let parent = schedule.newest();
        schedule.node.put("default", "round", "stale");
        let mut reports = schedule.read(&parent).unwrap();
        schedule.node.put("default", "round", round.to_string());
        schedule.take().unwrap();
        if round == 17 {
            // The reports of an abandoned attempt arrive before those of the next point.
            schedule.now += EVERY;
            reports.extend(schedule.read(&schedule.newest()).unwrap());
            schedule.commit(reports).unwrap();
        }
        points.push((schedule.newest(), schedule.node.contents()));
        // A merge ends only after the next point.
        match merged.take() {
            Some(merged) => schedule.chain().apply(merged),
            None => {
                let head = schedule.chain().head();
                merged = run(points::merge(&schedule.store, &schedule.node, &head)).unwrap();
            }
        }
    }
    assert!(
        schedule
            .store
            .names("points/")
            .iter()
            .any(|one| one.contains("/runs/"))
    );
    assert_eq!(schedule.windows().len(), 1);
    let memory = &schedule.store.memory;
    points.into_iter().find_map(|(id, contents)| {
        assert_eq!(schedule.find_at(time(&id)).as_ref(), Ok(&id));
        let is_right =
            schedule.node.verify(memory, &id).is_ok() && restored(memory, &id) == contents;
        (!is_right).then_some(id)
    })
}

#[test]
#[ignore = "slow"]
fn each_point_restores_its_own_state_across_merges_and_bases() {
    assert_eq!(first_wrong_point(), None);
}

#[cfg(feature = "plant")]
#[test]
#[ignore = "slow"]
fn restored_points_reveal_each_injected_bug() {
    use ringwood_backup::plant::{InjectedBug, inject};
    for bug in [
        InjectedBug::MergeDropsDeletes,
        InjectedBug::MergeReplacesNewerRuns,
        InjectedBug::StaleContribution,
    ] {
        inject(Some(bug));
        let wrong = first_wrong_point();
        inject(None);
        assert!(wrong.is_some(), "{bug:?} was not detected");
    }
}

#[test]
fn point_writes_one_object_for_each_node_and_a_record_and_lists_nothing() {
    let mut schedule = started(32);
    let before = schedule.store.names("").len();
    (0..200).for_each(|key| schedule.node.put("default", key.to_string(), "x"));
    schedule.store.traffic();
    schedule.take().unwrap();
    assert_eq!(schedule.store.names("").len() - before, NODES + 1);
    let traffic = schedule.store.traffic();
    assert_eq!(
        (traffic.requests, traffic.listed_names),
        (1 + 2 * (NODES + 1), 0)
    );
}

#[test]
fn idle_time_is_restorable_and_costs_one_record_in_six_periods() {
    let mut schedule = started(2);
    let (first, before) = (schedule.newest(), schedule.store.names("").len());
    (0..15).for_each(|_| drop(schedule.take().unwrap()));
    assert_eq!(schedule.store.names("").len() - before, 2);
    assert!(!schedule.chain().wants_base(u64::MAX));

    // Only the leader knows the time since the last record.
    let (now, own, live) = (
        schedule.now,
        schedule.node.tag(),
        schedule.chain().confirmed(),
    );
    assert!(schedule.find_at(now).is_err());
    let found = run(points::find_at(&schedule.store, now, &own, live.as_ref()));
    assert_eq!(found, Ok(schedule.newest()));

    // Nothing has changed during an outage, so it leaves no gap.
    schedule.now += 3_600_000;
    schedule.take().unwrap();
    assert_eq!(schedule.windows(), [(time(&first), schedule.now)]);

    schedule.node.create("empty", ConflictPolicy::Siblings);
    assert!(schedule.take().unwrap().is_written);
    let (_, manifest) = run(catalog::find(&schedule.store, None)).unwrap();
    assert!(manifest.namespaces.iter().any(|one| one.name == "empty"));
}

#[test]
fn time_selects_the_latest_point_without_a_later_write_and_an_outage_is_a_gap() {
    let mut schedule = started(2);
    let first = schedule.newest();
    let second = schedule.change("a", "1");
    schedule.now += 3_600_000;
    let third = schedule.change("a", "2");
    let windows = vec![(time(&first), time(&second)), (time(&third), time(&third))];
    assert_eq!(schedule.windows(), windows);
    assert_eq!(schedule.find_at(time(&second) - 1), Ok(first.clone()));
    assert_eq!(schedule.find_at(time(&second)), Ok(second.clone()));
    for time in [0, time(&first) - 1, time(&second) + 1, time(&third) + 1] {
        let windows = windows.clone();
        assert_eq!(
            schedule.find_at(time),
            Err(Error::OutsideWindows { time, windows })
        );
    }
    assert_eq!(
        schedule.find_at(0).unwrap_err().to_string(),
        "the target cannot restore the time 1970-01-01T00:00:00.000Z; its windows are from \
         2023-11-14T22:13:31.000Z to 2023-11-14T22:13:41.000Z, and from 2023-11-14T23:13:51.000Z \
         to 2023-11-14T23:13:51.000Z. To restore a backup instead, pass an id from `ringwood backup \
         list` with `--id`"
    );

    // Without a time or an id, the newest state counts, whichever kind it is.
    let latest = |schedule: &Schedule| run(catalog::find(&schedule.store, None)).unwrap().0.id;
    assert_eq!(latest(&schedule), third);
    let manual = schedule.back_up(false).unwrap();
    assert_eq!(latest(&schedule), manual);
    let fourth = schedule.change("a", "3");
    assert_eq!(latest(&schedule), fourth);
}

#[test]
fn latest_state_is_the_one_with_the_latest_cut() {
    let latest = |schedule: &Schedule| run(catalog::find(&schedule.store, None)).unwrap().0.id;
    // The points stay in the old chain while the new base is verified.
    let mut schedule = started(1);
    let base = schedule.back_up(true).unwrap();
    assert_eq!(latest(&schedule), base);
    let point = schedule.change("a", "1");
    assert_eq!(latest(&schedule), point);

    // A slow backup ends after a point that has later writes.
    let (ring, cut) = (schedule.node.node.identity().ring, schedule.now);
    let id = BackupId::new(cut, 0);
    let plan = run(catalog::begin(&schedule.store, id, ring, cut, true)).unwrap();
    for partition in ring.partitions().iter() {
        let (store, node) = (&schedule.store, &schedule.node);
        run(upload_partition(store, node, &plan, partition)).unwrap();
    }
    let point = schedule.change("a", "2");
    let (all, end) = (schedule.node.node.namespace_admin().all(), schedule.now + 1);
    run(catalog::commit(&schedule.store, &plan.id, &all, None, end)).unwrap();
    assert_eq!(latest(&schedule), point);
}

#[test]
fn time_selects_an_ordinary_backup_in_a_target_without_points() {
    let (node, store) = (Single::new(1), Memory::default());
    let find = |time| run(points::find_at(&store, time, &node.tag(), None));
    assert_eq!(find(0), Err(Error::NoBackups));
    let ids = [(); 3].map(|()| run(node.back_up(&store)).unwrap().id);
    assert_eq!(find(1999), Ok(ids[1].clone()));

    // A base has no window before its first point.
    let how = catalog::Begin {
        has_points: true,
        ..catalog::Begin::default()
    };
    let (id, ring) = (BackupId::new(5000, 0), node.node.identity().ring);
    let plan = run(catalog::begin_with(&store, id, ring, 5000, how)).unwrap();
    run(node.finish(&store, &plan)).unwrap();
    assert_eq!(find(1999), Ok(ids[1].clone()));
}

#[test]
fn clusters_that_share_a_target_get_their_own_points_and_a_third_must_choose() {
    let mut one = started(1);
    let own = one.change("a", "1");
    let mut other = Schedule::start(Single::new(2), one.store.memory.with_keys(&[]));
    let foreign = other.change("b", "2");
    let find = |node: &Single| run(points::find_at(&other.store, time(&own), &node.tag(), None));
    assert_eq!(
        (find(&one.node), find(&other.node)),
        (Ok(own.clone()), Ok(foreign))
    );
    let choice = find(&Single::new(1));
    assert!(matches!(choice, Err(Error::SeveralClusters(ids)) if ids.len() == 2));

    // Only one cluster has a window at this time, and the match is not its latest point.
    let late = other.change("b", "3");
    let newest = other.change("b", "4");
    let third = Single::new(1).tag();
    let choice = run(points::find_at(&other.store, time(&late), &third, None));
    assert_eq!(
        choice.unwrap_err().to_string(),
        format!(
            "the target holds backups of several clusters, so name one by its id; only one cluster \
             has a match for this request, which is {late}"
        )
    );

    // Without a time, the matches are the newest points, and not their bases.
    let Err(Error::SeveralClusters(ids)) = run(catalog::find(&other.store, None)) else {
        panic!("the choice is not the operator's");
    };
    assert_eq!(BTreeSet::from_iter(ids), BTreeSet::from([own, newest]));
}

#[test]
fn backup_9_leader_that_has_missed_a_drop_cannot_record_the_namespace_as_empty() {
    let mut schedule = started(2);
    schedule.node.create("carts", ConflictPolicy::default());
    schedule.node.put("carts", "ada", "x");
    schedule.take().unwrap();

    let stale = schedule.node.node.namespace_admin().all();
    schedule
        .node
        .node
        .namespace_admin()
        .remove("carts")
        .unwrap();
    let reports = schedule.read(&schedule.newest()).unwrap();
    let error = schedule
        .commit_listing(reports.clone(), &stale)
        .unwrap_err();
    assert!(error.to_string().contains("\"carts\""), "{error}");
    assert!(schedule.commit(reports).unwrap().is_written);
}

#[test]
fn backup_9_deposed_leader_and_its_successor_each_add_valid_points() {
    let mut schedule = started(2);
    let stored = schedule.change("a", "1");
    let unrecorded = schedule.change("b", "2");
    let mut other = run(Chain::open(&schedule.store, &stored, schedule.timing)).unwrap();
    let mut points = vec![(unrecorded, schedule.node.contents())];
    for round in 0..4 {
        std::mem::swap(schedule.chain(), &mut other);
        schedule.node.delete("default", ["a", "b"][round % 2]);
        points.push((
            schedule.change(round.to_string(), "x"),
            schedule.node.contents(),
        ));
    }
    assert_eq!((schedule.windows().len(), schedule.verify()), (1, Ok(())));
    for (id, contents) in points {
        assert_eq!(restored(&schedule.store.memory, &id), contents);
    }

    let mut reports = schedule.read(&schedule.newest()).unwrap();
    reports.pop();
    assert!(matches!(
        schedule.commit(reports),
        Err(Error::IncompletePoint { .. })
    ));

    // A writer that does not stop is a copy of the cluster.
    assert_eq!(run(other.check(&schedule.store)), Ok(Health::Sound));
    (0..40).for_each(|round| drop(schedule.change("a", round.to_string())));
    assert_eq!(run(other.check(&schedule.store)), Ok(Health::Diverged));
}

#[test]
fn points_are_encrypted_and_a_new_key_starts_a_chain() {
    const SECRET: &[u8] = b"Zq8#kW1!vB5@nM3$";
    let mut schedule = Schedule::start(Single::new(1), Memory::default().with_keys(&[1]));
    schedule.node.create("payroll", ConflictPolicy::Lww);
    let old = schedule.change(SECRET, SECRET);
    let old_contents = schedule.node.contents();
    for (name, content) in schedule.store.memory.objects() {
        // A plain section or a plain document of a point begins with the magic number of zstd.
        for plain in [SECRET, b"payroll", b"\x28\xb5\x2f\xfd"] {
            assert!(
                !content.windows(plain.len()).any(|one| one == plain),
                "{name}"
            );
        }
    }
    schedule.store = Bucket::new(schedule.store.memory.with_keys(&[2, 1]));
    let health = run(schedule.chain.as_mut().unwrap().check(&schedule.store));
    assert_eq!(health, Ok(Health::NeedsBase));
    schedule.rebase().unwrap();
    let new = schedule.change("a", "1");
    assert_eq!((schedule.windows().len(), schedule.verify()), (1, Ok(())));
    assert_eq!(restored(&schedule.store.memory, &old), old_contents);

    schedule.store = Bucket::new(schedule.store.memory.with_keys(&[2]));
    assert_eq!(
        restored(&schedule.store.memory, &new),
        schedule.node.contents()
    );
    assert!(matches!(
        schedule.find_at(time(&old)),
        Err(Error::MissingKey { .. })
    ));
}

/// Takes a plain chain with a merged run, and an encrypted one. Returns the schedule, and a point of each.
fn history() -> (Schedule, [(BackupId, Observed); 2]) {
    let node = node_with_policy(Policy::default());
    (0..300).for_each(|key| node.put("default", key.to_string(), "x"));
    put_large(&node, "default", "video", &[1; 99]);
    redis(
        &node,
        &format!(
            "HSET hash{}",
            String::from_iter((0..200).map(|one| format!(" {one} x")))
        ),
    );
    let mut schedule = Schedule::start(node, Memory::default());
    put_large(&schedule.node, "default", "video", &[2; 99]);
    schedule.node.delete("default", "7");
    redis(&schedule.node, "DEL hash");
    redis(
        &schedule.node,
        &format!(
            "HSET hash{}",
            String::from_iter((200..400).map(|one| format!(" {one} y")))
        ),
    );
    (0..8).for_each(|round| drop(schedule.change("round", round.to_string())));
    let plain = (schedule.newest(), observed(&schedule.node));
    schedule.store = Bucket::new(schedule.store.memory.with_keys(&[7]));
    schedule.rebase().unwrap();
    let encrypted = (schedule.change("8", "changed"), observed(&schedule.node));
    schedule.prune(Vec::new()).unwrap();
    (schedule, [plain, encrypted])
}

type Observed = (BTreeMap<(String, Bytes), Vec<Loaded>>, Bytes, Bytes);

fn observed(node: &Single) -> Observed {
    let mut values = loaded(node);
    values.retain(|(namespace, _), _| namespace != "redis");
    (
        values,
        redis(node, "HLEN hash"),
        redis(node, "HMGET hash 1 201"),
    )
}

#[test]
fn fixture_of_format_7_restores_plain_and_encrypted_points() {
    let (schedule, points) = history();
    let stored = fixture(7, &schedule.store.memory).with_keys(&[7]);
    for store in [&schedule.store.memory, &stored] {
        run(points::verify(store, &schedule.node, None)).unwrap();
        let windows = run(points::windows(store)).unwrap();
        assert_eq!(
            Vec::from_iter(windows.iter().map(|one| one.backups.len())),
            [2]
        );
        for (id, expected) in &points {
            let found = run(points::find_at(store, time(id), &schedule.node.tag(), None));
            if let Err(error) = &found {
                assert!(error.to_string().starts_with("the selected backup"));
            }
            let (Ok(id) | Err(Error::PlainLatest(id))) = found else {
                panic!("{found:?}");
            };
            let copy = Single::new(4);
            copy.verify(store, &id).unwrap();
            copy.restore(store, &id).unwrap();
            assert!(observed(&copy) == *expected, "{id}");
        }
    }
}

/// An earlier release reads the plan of each backup first. If one has a newer format, it neither uses that
/// backup nor deletes any object.
#[test]
fn plan_has_format_7_if_points_need_the_backup_or_the_backup_needs_a_point() {
    let format = |schedule: &Schedule, id: &BackupId| {
        schedule.store.memory.objects()[&format!("catalog/{id}.plan")][49]
    };
    let mut schedule = started(1);
    let (base, manual) = (schedule.newest().backup(), schedule.back_up(false).unwrap());
    schedule.chain = None;
    let plain = schedule.back_up(false).unwrap();
    assert_eq!(
        [base, manual, plain].map(|id| format(&schedule, &id)),
        *b"771"
    );
}

#[test]
fn backups_of_earlier_formats_stay_intact_beside_points() {
    for format in 1..=6 {
        let memory = stored_fixture(format).with_keys(if format == 3 { &[3] } else { &[] });
        let ids = run(catalog::ids(&memory)).unwrap();
        let mut schedule = Schedule::start(Single::new(2), memory);
        schedule.timing.keep_for = 0;
        schedule.rebase().unwrap();
        schedule.change("a", "1");
        assert_eq!(schedule.prune(Vec::new()).unwrap().backups, 1);
        for id in ids {
            schedule.node.verify(&schedule.store.memory, &id).unwrap();
        }
    }
}

#[test]
#[ignore = "slow"]
fn backups_and_points_build_on_each_earlier_format_and_outlive_it() {
    let entries = |store: &Memory, id: &BackupId| {
        let (_, manifest) = run(catalog::find(store, Some(id))).unwrap();
        let read = |id| run(stored_entries(store, &manifest, id)).unwrap();
        Vec::from_iter(manifest.namespaces.iter().map(|one| read(one.id)))
    };
    let assert_is_current = |node: &Single, store: &Memory, id: &BackupId| {
        node.verify(store, id).unwrap();
        Single::new(2).restore(store, id).unwrap();
        let fresh = Memory::default();
        let full = run(node.back_up(&fresh)).unwrap().id;
        assert!(entries(store, id) == entries(&fresh, &full), "{id}");
    };
    for format in 1..=6 {
        let store = stored_fixture(format).with_keys(if format == 3 { &[3] } else { &[] });
        let remove = run(catalog::ids(&store)).unwrap();
        let (old, base) = run(catalog::find(&store, None)).unwrap();
        let node = Single::new(old.partitions);
        node.restore(&store, &base.id).unwrap();
        node.delete("default", "added");
        if node.node.namespace("redis").is_ok() {
            redis(&node, "DEL hash");
            redis(&node, "DEL stream");
        }
        // Another cluster has written the fixture, so the base must be set by hand.
        let mut plan = run(node.begin(&store)).unwrap();
        (plan.base, plan.base_parts) = (Some(base.id), base.parts);
        let first = run(node.finish(&store, &plan)).unwrap();
        let scans = Vec::from_iter(first.reading.scans.values());
        assert!(!scans.is_empty(), "{format}");
        assert!(!scans.contains(&&ScanReason::DamagedBase), "{format}");
        let retention = Retention {
            remove,
            ..Retention::default()
        };
        run(prune(&store, &retention, &node.tag(), 0)).unwrap();
        assert_is_current(&node, &store, &first.id);

        let mut schedule = Schedule::start(node, store);
        let point = schedule.change("a", "1");
        assert_is_current(&schedule.node, &schedule.store.memory, &point);
    }
}

#[test]
#[ignore = "slow"]
fn reading_after_a_thousand_points_costs_little_more_than_a_full_backup() {
    let (node, random) = (Single::new(8), SeededRandom::new(1));
    (0..6000).for_each(|key| node.put("default", key.to_string(), noise(&random, 1000)));
    let mut schedule = Schedule::start(node, Memory::default());
    let full = read_all(&schedule, &schedule.newest().backup());
    for _ in 0..1000 {
        let key = random.below(6000).to_string();
        schedule.node.put("default", key, noise(&random, 1000));
        schedule.change(random.below(6000).to_string(), noise(&random, 1000));
    }
    let after = read_all(&schedule, &schedule.newest());
    println!("{full:?} {after:?}");
    assert!(2 * after.read_bytes <= 3 * full.read_bytes);
    // Each run costs a document and a few blocks, whatever the number of partitions.
    assert!(after.requests <= full.requests + 50);
    assert!(restored(&schedule.store.memory, &schedule.newest()) == schedule.node.contents());

    // Routine work does not list the points of a closed chain.
    schedule.rebase().unwrap();
    schedule.change("a", "1");
    schedule.prune(Vec::new()).unwrap();
    schedule.store.traffic();
    assert_eq!(schedule.windows().len(), 1);
    schedule.prune(Vec::new()).unwrap();
    assert!(schedule.store.traffic().listed_names < 40);
}

#[test]
fn schedule_verifies_the_new_objects_at_once_and_the_old_ones_within_a_week() {
    let (node, random) = (Single::new(4), SeededRandom::new(1));
    (0..200).for_each(|key| node.put("default", key.to_string(), noise(&random, 1000)));
    let mut schedule = Schedule::start(node, Memory::default());
    let mut ids = vec![schedule.newest().backup()];
    for pause in [0, 7 * 86_400_000] {
        schedule.now += pause;
        schedule.node.put("default", "new", pause.to_string());
        ids.push(schedule.back_up(false).unwrap());
    }
    let (store, node) = (&schedule.store, &schedule.node);
    let manifest = |at: usize| run(catalog::find(store, Some(&ids[at]))).unwrap().1;
    let verify = |at: usize| {
        let (new, old) = (manifest(at), manifest(at - 1));
        let mut partitions = node.node.identity().ring.partitions().iter();
        partitions
            .try_for_each(|one| run(verify_changes(store, node, &new, one, Some(&old))).map(drop))
    };
    let damage = |at: usize| {
        let name = store.names(&format!("data/{}", ids[at])).remove(0);
        run(store.put(&name, "x".into())).unwrap();
    };
    damage(0);
    assert!(verify(1).is_ok() && verify(2).is_err());
    damage(1);
    assert!(verify(1).is_err());
}
