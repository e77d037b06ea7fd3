//! Prune removes the selected backups, and nothing that another backup needs (`backup-3`).

use std::future::Future;
use std::pin::{Pin, pin};

use ringwood_backup::catalog::{self, State};
use ringwood_backup::marks::Hold;
use ringwood_backup::{BackupId, Error, Retention, prune, upload_partition};
use ringwood_env::SeededRandom;
use ringwood_types::PartitionId;

use crate::support::{Memory, Single, restored, run, step};

fn keep(count: u32) -> Retention {
    Retention {
        keep: Some(count),
        ..Retention::default()
    }
}

fn remove(ids: &[&BackupId]) -> Retention {
    Retention {
        remove: ids.iter().copied().cloned().collect(),
        ..Retention::default()
    }
}

fn ids(store: &Memory) -> Vec<BackupId> {
    Vec::from_iter(
        run(catalog::list(store))
            .unwrap()
            .into_iter()
            .map(|one| one.id),
    )
}

#[test]
fn prune_keeps_shared_and_foreign_objects_and_frees_the_rest() {
    let (source, store) = (Single::new(2), Memory::default());
    source.fill();
    run(source.back_up(&store)).unwrap();
    source.delete("default", "page");
    let last = run(source.back_up(&store)).unwrap().id;
    let foreign = ["catalog/notes.txt", "data/photos/1", "readme"];
    store
        .0
        .lock()
        .unwrap()
        .extend(foreign.map(|name| (name.to_owned(), "x".into())));

    let pruned = run(prune(&store, &keep(1), &source.tag(), 0)).unwrap();
    assert_eq!((pruned.backups, ids(&store)), (1, vec![last.clone()]));
    assert_eq!(restored(&store, &last), source.contents());

    run(prune(&store, &remove(&[&last]), &source.tag(), 0)).unwrap();
    assert_eq!(Vec::from_iter(store.objects().into_keys()), foreign);
}

#[test]
fn retention_applies_to_each_cluster_and_spares_running_backups_of_others() {
    let (old, new, store) = (Single::new(1), Single::new(1), Memory::default());
    let mut expected = vec![
        run(old.back_up(&store)).unwrap().id,
        run(old.begin(&store)).unwrap().id,
    ];
    run(new.begin(&store)).unwrap();
    let backups = [(); 4].map(|()| run(new.back_up(&store)).unwrap().id);
    let day = 86_400_000;
    let retention = Retention {
        keep_within: Some(day - 2500),
        ..keep(1)
    };
    run(prune(&store, &retention, &new.tag(), day)).unwrap();
    expected.extend_from_slice(&backups[2..]);
    assert_eq!(ids(&store), expected);
}

#[test]
fn shared_target_needs_an_id_and_a_schedule_prunes_only_its_own_backups() {
    let (old, new, store) = (Single::new(1), Single::new(1), Memory::default());
    let backups = [&old, &old, &new, &new].map(|node| run(node.back_up(&store)).unwrap().id);
    let scheduled = Retention {
        verified: Some(backups[3].clone()),
        ..keep(1)
    };
    run(prune(&store, &scheduled, &new.tag(), 0)).unwrap();
    let is_kept = backups.map(|id| ids(&store).contains(&id));
    assert_eq!(is_kept, [true, true, false, true]);
    let found = run(catalog::find(&store, None));
    assert!(matches!(found, Err(Error::SeveralClusters(latest)) if latest.len() == 2));
}

#[test]
fn partial_rescue_is_never_chosen_and_displaces_no_whole_backup() {
    let (source, store) = (Single::new(1), Memory::default());
    let whole = run(source.back_up(&store)).unwrap().id;
    let (id, ring) = (BackupId::new(5000, 0), source.node.identity().ring);
    let plan = run(catalog::begin_offline(&store, id.clone(), ring, 5000, 1)).unwrap();
    run(upload_partition(
        &store,
        &source,
        &plan,
        PartitionId::new(0),
    ))
    .unwrap();
    run(catalog::commit(&store, &id, &[], None, 5000)).unwrap();
    assert_eq!(
        run(catalog::find(&store, None)),
        Err(Error::Partial(id.clone()))
    );
    run(prune(&store, &keep(1), &source.tag(), 0)).unwrap();
    assert_eq!(ids(&store), [whole, id]);
}

#[test]
fn prune_deletes_no_data_while_a_kept_backup_is_unreadable() {
    let (source, store) = (Single::new(1), Memory::default());
    source.fill();
    let [first, second] = [(); 2].map(|()| run(source.back_up(&store)).unwrap().id);
    let name = format!("catalog/{second}.manifest");
    store.0.lock().unwrap().insert(name, "garbage".into());
    let before = store.objects().len();
    let refused = run(prune(&store, &remove(&[&first]), &source.tag(), 0));
    assert!(matches!(refused, Err(Error::Unprunable { id, .. }) if id == second));
    assert_eq!(store.objects().len(), before - 1, "only the plan is gone");
}

#[test]
#[ignore = "slow"]
fn backup_3_backups_survive_any_interleaving_with_prunes_that_remove_their_bases() {
    let (source, before) = (Single::new(2), Memory::default());
    source.fill();
    let base = run(source.back_up(&before)).unwrap().id;
    source.put("default", "page", "changed");
    let (tag, latest_only, without_base) = (source.tag(), keep(1), remove(&[&base]));
    for seed in 0..400 {
        let (store, random) = (Memory::with(before.objects()), SeededRandom::new(seed));
        let mut jobs: Vec<Pin<Box<dyn Future<Output = ()> + '_>>> = vec![
            Box::pin(async { _ = prune(&store, &without_base, &tag, 0).await.unwrap() }),
            Box::pin(async { _ = prune(&store, &latest_only, &tag, 0).await.unwrap() }),
            Box::pin(async { drop(source.back_up(&store).await.unwrap()) }),
        ];
        while !jobs.is_empty() {
            let at = random.index(jobs.len());
            if (0..=random.below(12)).any(|_| step(jobs[at].as_mut()).is_some()) {
                drop(jobs.swap_remove(at));
            }
        }
        let entries = run(catalog::list(&store)).unwrap();
        assert!(
            matches!(&entries[..], [one] if matches!(one.state, State::Complete(..))),
            "{seed}"
        );
        let verified = source.verify(&store, &entries[0].id);
        assert_eq!(verified, Ok(()), "seed {seed}");
    }
}

#[test]
fn backup_7_hold_that_is_placed_during_a_prune_either_fails_or_keeps_the_backup() {
    let (source, before) = (Single::new(1), Memory::default());
    source.fill();
    let [id, _] = [(); 2].map(|()| run(source.back_up(&before)).unwrap().id);
    let hold = Hold {
        url: String::new(),
        id,
        token: 1,
    };
    let (tag, retention) = (source.tag(), keep(1));
    for steps in 0.. {
        let store = Memory::with(before.objects());
        let mut pruning = pin!(prune(&store, &retention, &tag, 0));
        assert!((0..steps).all(|_| step(pruning.as_mut()).is_none()));
        if run(hold.place(&store)).is_err() {
            assert!(steps > 1);
            break;
        }
        assert_eq!(run(pruning).unwrap().backups, 0);
        assert_eq!(source.verify(&store, &hold.id), Ok(()), "{steps}");
    }
}
