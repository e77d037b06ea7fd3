//! No automatic step removes the last restorable backup, or one that a restore needs (`backup-7`).

mod clock;
mod cluster;
mod random;

use ringwood_backup::ledger::{Ledger, Outcome, Work};
use ringwood_backup::{Retention, catalog, prune};
use ringwood_env::SeededRandom;

use self::cluster::{Cluster, PARTITIONS, PERIOD};
use crate::support::{Memory, Single, run};

/// Changes the last byte of an object. An incremental backup does not read that part of a segment.
fn damage(store: &Memory, name: &str) {
    let mut objects = store.0.lock().unwrap();
    let mut content = objects[name].to_vec();
    let last = content.last_mut().unwrap();
    *last = last.wrapping_add(1);
    objects.insert(name.to_owned(), content.into());
}

fn with_cluster(test: impl FnOnce(Cluster<'_>, &Memory)) {
    let (node, store) = (Single::new(PARTITIONS), Memory::default());
    node.fill();
    test(Cluster::new(&node, &store, &SeededRandom::new(0)), &store);
}

/// Cancels a backup after its manifest is written and a prune has run, but before the ledger records
/// its commit. Then checks the number of backups that remain.
fn cancel_during_commit(expected: usize) {
    with_cluster(|mut cluster, store| {
        cluster.run_period();
        cluster.start_backup();
        assert!(cluster.step());
        let committing = cluster.ledger.clone();
        assert!(cluster.step());
        let retention = Retention {
            keep: Some(1),
            ..Retention::default()
        };
        run(prune(store, &retention, &cluster.node.tag(), cluster.now)).unwrap();
        cluster.ledger = committing;
        cluster.end(Outcome::Cancelled);
        assert_eq!(run(catalog::ids(store)).unwrap().len(), expected);
    });
}

#[test]
fn cancellation_keeps_a_backup_that_a_prune_has_relied_on() {
    cancel_during_commit(1);
    #[cfg(feature = "plant")]
    {
        use ringwood_backup::plant::{InjectedBug, inject};
        inject(Some(InjectedBug::CommittingBackupDiscarded));
        cancel_during_commit(0);
        inject(None);
    }
}

#[test]
fn unfinished_restore_stays_resumable_after_many_later_jobs_without_a_hold() {
    with_cluster(|mut cluster, store| {
        let source = cluster.run_period();
        for phases in [2, 0] {
            cluster.start_restore(source.clone(), "orders");
            assert!((0..phases).all(|_| cluster.step()));
            cluster.end(Outcome::Cancelled);
        }
        store
            .0
            .lock()
            .unwrap()
            .retain(|name, _| !name.contains(".hold-"));
        let [.., last] = [(); 12].map(|()| cluster.run_period());
        assert_eq!(cluster.ledger.resumable_restores(&source).count(), 1);
        assert_eq!(run(catalog::ids(store)).unwrap(), [source, last]);
    });
}

#[test]
fn restore_that_succeeded_in_an_earlier_release_is_not_unfinished() {
    with_cluster(|mut cluster, _| {
        let source = cluster.run_period();
        cluster.start_restore(source, "orders");
        assert!((0..4).all(|_| cluster.step()));
        let stored = serde_json::to_string(&cluster.ledger).unwrap();
        let earlier = stored.replace(r#","is_settled":true"#, "");
        assert_ne!(earlier, stored);
        let ledger = Ledger::decode(earlier.as_bytes()).unwrap();
        assert_eq!(ledger.unfinished_restores().count(), 0);
    });
}

#[test]
fn damage_marks_each_backup_that_shares_the_object_until_it_verifies_again() {
    with_cluster(|mut cluster, store| {
        cluster.set_schedule(9);
        let [id, _] = [(); 2].map(|()| cluster.run_period());
        let verify = Work::Verify {
            id,
            partitions: PARTITIONS,
        };
        let marked = || {
            Vec::from_iter(
                run(catalog::list(store))
                    .unwrap()
                    .iter()
                    .map(|one| one.marks.is_damaged),
            )
        };
        let intact = store.objects();
        damage(
            store,
            intact
                .keys()
                .find(|name| name.starts_with("data/"))
                .unwrap(),
        );
        cluster.start(verify.clone());
        assert!(!cluster.step());
        cluster.run_period();
        assert_eq!(marked(), [true, true, false]);

        store.0.lock().unwrap().extend(intact);
        cluster.start(verify);
        assert!(cluster.step());
        assert_eq!(marked(), [false, true, false]);
    });
}

#[test]
fn cluster_that_starts_from_an_old_copy_prunes_only_its_own_backups() {
    with_cluster(|mut original, store| {
        original.run_period();
        let mut copy = original.clone();
        copy.now += PERIOD / 2;
        for _ in 0..3 {
            let latest = [original.run_period(), copy.run_period()];
            assert_eq!(run(catalog::ids(store)).unwrap(), latest);
        }
    });
}
