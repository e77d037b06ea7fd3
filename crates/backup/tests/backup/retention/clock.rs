//! A backup that a wrong clock has dated neither displaces another one nor passes for the latest.

use ringwood_backup::{BackupId, Error, Retention, catalog, prune};

use super::cluster::{Cluster, PERIOD};
use super::with_cluster;
use crate::points::schedule::Schedule;
use crate::support::{Memory, Single, run};

const YEAR: u64 = 365 * 24 * PERIOD;

/// Takes a backup that no job numbers, as a rescue does.
fn rescue(node: &Single, store: &Memory, now: u64) -> BackupId {
    let (id, ring) = (BackupId::new(now, 0), node.node.identity().ring);
    let plan = run(catalog::begin_offline(store, id, ring, now, 0)).unwrap();
    run(node.finish(store, &plan)).unwrap().id
}

/// Takes a backup at `now`, without the schedule.
fn back_up(cluster: &mut Cluster<'_>, now: u64) -> BackupId {
    cluster.ledger.schedule = None;
    cluster.now = now - PERIOD;
    cluster.run_period()
}

/// Prunes with a limit of one backup, and returns the remaining backups by their dates.
fn keep_one(node: &Single, store: &Memory, now: u64) -> Vec<BackupId> {
    let retention = Retention {
        keep: Some(1),
        ..Retention::default()
    };
    run(prune(store, &retention, &node.tag(), now)).unwrap();
    run(catalog::ids(store)).unwrap()
}

/// Returns the backup that a restore without an id takes.
fn latest(store: &Memory, now: u64) -> Result<BackupId, Error> {
    let (plan, _) = run(catalog::find(store, None))?;
    catalog::check_not_ahead(&plan, now).map(|()| plan.id)
}

#[test]
fn later_job_replaces_a_backup_that_is_dated_ahead() {
    with_cluster(|mut cluster, store| {
        let now = cluster.now;
        let ahead = back_up(&mut cluster, now + YEAR);
        assert_eq!(latest(store, now), Err(Error::DatedAhead(ahead)));
        let newer = back_up(&mut cluster, now);
        assert_eq!(latest(store, now).as_ref(), Ok(&newer));
        assert_eq!(keep_one(cluster.node, store, now), [newer]);
    });
}

#[test]
fn rescue_that_is_dated_ahead_displaces_no_newer_backup() {
    with_cluster(|mut cluster, store| {
        let now = cluster.now;
        let ahead = rescue(cluster.node, store, now + YEAR);
        let [_, newest] = [now - PERIOD, now].map(|at| back_up(&mut cluster, at));
        assert_eq!(latest(store, now), Err(Error::DatedAhead(ahead.clone())));
        assert_eq!(keep_one(cluster.node, store, now), [newest, ahead]);
    });
}

#[test]
fn job_that_is_dated_ahead_does_not_move_an_older_backup_past_a_rescue() {
    with_cluster(|mut cluster, store| {
        let now = cluster.now;
        let [_, older] = [now + YEAR, now - PERIOD].map(|at| back_up(&mut cluster, at));
        let rescued = rescue(cluster.node, store, now);
        let uncertain = Error::UncertainOrder(older, rescued.clone());
        assert_eq!(latest(store, now), Err(uncertain));
        assert!(keep_one(cluster.node, store, now).contains(&rescued));
    });
}

#[test]
fn schedule_removes_nothing_for_backups_of_an_unconfirmed_time() {
    with_cluster(|mut cluster, store| {
        let mut ids = vec![cluster.run_period()];
        let confirmed = cluster.now;
        ids.extend([1, 2].map(|number| back_up(&mut cluster, confirmed + YEAR + number * PERIOD)));
        let scheduled = Retention {
            keep: Some(1),
            verified: ids.last().cloned(),
            ..Retention::default()
        };
        let own = cluster.node.tag();
        let removed = |now| run(prune(store, &scheduled, &own, now)).unwrap().backups;
        assert_eq!((removed(confirmed), removed(cluster.now)), (0, 2));
    });
}

#[test]
fn schedule_removes_no_points_for_a_chain_of_an_unconfirmed_time() {
    let mut schedule = Schedule::start(Single::new(1), Memory::default());
    schedule.timing.keep_for = PERIOD;
    let confirmed = schedule.now + 2 * PERIOD;
    schedule.now += YEAR;
    schedule.rebase().unwrap();
    schedule.change("a", "1");
    let presumed = std::mem::replace(&mut schedule.now, confirmed);
    assert_eq!(schedule.prune(Vec::new()).unwrap().backups, 0);
    schedule.now = presumed;
    assert_eq!(schedule.prune(Vec::new()).unwrap().backups, 1);
}
