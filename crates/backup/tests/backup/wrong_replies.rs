//! No wrong reply of the store makes a job delete or condemn intact data, or succeed with less (`backup-10`).

mod jobs;
mod store;

use ringwood_backup::Error;

use self::jobs::{Job, Site};
use self::store::{Faulty, Verb, Victim, Wrong};

/// Runs a job once for each of its requests and each wrong reply, and returns the first violation. The
/// result of the job without faults must contain `expected`.
fn sweep(job: Job, expected: &str) -> Result<(), String> {
    let site = Site::new();
    let sound = Faulty::new(site.memory(), Victim::None, Wrong::Lost);
    let (before, result) = (sound.names(), job(&site, &sound).unwrap());
    assert!(result.contains(expected), "{result}");
    let kept = &before & &sound.names();
    let mut wrongs = vec![
        Wrong::NotFound,
        Wrong::Forbidden,
        Wrong::Unavailable,
        Wrong::Lost,
        Wrong::ShortBody,
        Wrong::ShortObject,
    ];
    wrongs.extend(site.stale_listings.iter().cloned().map(Wrong::Stale));
    for (number, (verb, name)) in sound.requests().into_iter().enumerate() {
        for wrong in wrongs.iter().filter(|wrong| wrong.applies_to(verb)) {
            let store = Faulty::new(site.memory(), Victim::Number(number), wrong.clone());
            let outcome = job(&site, &store);
            let is_right = match &outcome {
                Ok(found) => *found == result,
                Err(Error::Store { is_transient, .. }) => {
                    *is_transient == (*wrong != Wrong::Forbidden)
                }
                Err(_) => false,
            };
            let after = store.names();
            let is_mark = |name: &&String| name.ends_with(".damaged") || name.contains(".gap-");
            let harmed =
                Vec::from_iter(kept.difference(&after).chain(after.iter().filter(is_mark)));
            if !is_right || !harmed.is_empty() {
                return Err(format!(
                    "request {number}, {verb:?} {name}, got {wrong:?}: {outcome:?}; deleted or marked: {harmed:?}"
                ));
            }
        }
    }
    Ok(())
}

/// The jobs of the sweep, each with a part of its right result.
const WRITES: [(Job, &str); 2] = [
    (Site::back_up, "not stored yet"),
    (Site::take_point, "not stored yet"),
];
const VERIFICATIONS: [(Job, &str); 1] = [(Site::verify, "/records/")];
const PRUNES: [(Job, &str); 2] = [
    (Site::prune_backups, "removed 1"),
    (Site::prune_points, "removed 1"),
];
const RESTORES: [(Job, &str); 2] = [
    (Site::restore_latest, "video"),
    (Site::restore_to_time, "video"),
];

fn assert_sweeps(jobs: &[(Job, &str)]) {
    for &(job, expected) in jobs {
        assert_eq!(sweep(job, expected), Ok(()));
    }
}

#[test]
#[ignore = "slow"]
fn backup_10_backup_and_point_are_whole_or_fail_after_any_wrong_reply() {
    assert_sweeps(&WRITES);
}

#[test]
#[ignore = "slow"]
fn backup_10_verification_reads_everything_and_marks_nothing_after_any_wrong_reply() {
    assert_sweeps(&VERIFICATIONS);
}

#[test]
#[ignore = "slow"]
fn backup_10_prune_deletes_only_garbage_after_any_wrong_reply() {
    assert_sweeps(&PRUNES);
}

#[test]
#[ignore = "slow"]
fn backup_10_restore_is_exact_or_fails_after_any_wrong_reply() {
    assert_sweeps(&RESTORES);
}

#[cfg(feature = "plant")]
#[test]
#[ignore = "slow"]
fn wrong_replies_reveal_a_job_that_trusts_one_read_or_one_listing() {
    use ringwood_backup::plant::{InjectedBug, inject};
    for bug in [InjectedBug::OneReadTrusted, InjectedBug::OneListingTrusted] {
        for (job, expected) in [VERIFICATIONS[0], PRUNES[0], RESTORES[0]] {
            inject(Some(bug));
            let result = sweep(job, expected);
            inject(None);
            assert!(result.is_err(), "{bug:?} was not detected");
        }
    }
}

#[test]
fn backup_10_prune_keeps_a_backup_about_which_reads_and_listings_keep_disagreeing() {
    let site = Site::new();
    let name = |kind| format!("catalog/{}.{kind}", site.backup);
    let mut without_backup = Vec::from_iter(site.memory().objects().into_keys());
    without_backup.retain(|one| !one.starts_with(&name("")));
    for (verb, object, wrong) in [
        (Verb::Get, name("plan"), Wrong::NotFound),
        (Verb::Get, name("manifest"), Wrong::NotFound),
        (Verb::List, "catalog".into(), Wrong::Stale(without_backup)),
    ] {
        let store = Faulty::new(site.memory(), Victim::Every(verb, object), wrong);
        let before = store.names();
        let error = site.prune_backups(&store).unwrap_err();
        assert!(error.is_transient(), "{error}");
        assert!(error.to_string().contains(&name("")), "{error}");
        assert_eq!(store.names(), before);
    }
}
