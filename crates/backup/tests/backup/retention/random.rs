//! Random sequences of jobs, cancellations, damage and clock jumps in two clusters with one target.
//!
//! The checks do not consult the ledger's record of restores or the marks. They keep their own
//! history, and call a backup restorable if all its objects can be read and decoded.

use std::collections::BTreeSet;

use ringwood_backup::ledger::{Job, Outcome, Phase, Work};
use ringwood_backup::{BackupId, Retention, catalog};
use ringwood_env::SeededRandom;

use super::cluster::{Cluster, PARTITIONS, PERIOD};
use super::damage;
use crate::support::{Memory, Single, run};

const SEEDS: u64 = 40;
const STEPS: usize = 200;

#[test]
#[ignore = "slow"]
fn backup_7_no_random_sequence_removes_the_last_restorable_backup_or_a_needed_one() {
    assert_eq!(run_seeds(), Ok(()));
}

#[cfg(feature = "plant")]
#[test]
#[ignore = "slow"]
fn random_sequences_detect_each_injected_bug() {
    use ringwood_backup::plant::{InjectedBug, inject};
    for bug in [
        InjectedBug::PrunedUnverified,
        InjectedBug::UnfinishedRestoreIgnored,
        InjectedBug::HoldIgnored,
        InjectedBug::OrderedByClock,
        InjectedBug::SharedObjectPruned,
    ] {
        inject(Some(bug));
        let result = run_seeds();
        inject(None);
        println!("{bug:?}: {result:?}");
        assert!(result.is_err(), "{bug:?} was not detected");
    }
}

fn run_seeds() -> Result<(), String> {
    let nodes = [(); 2].map(|()| Single::new(PARTITIONS));
    (0..SEEDS).try_for_each(|seed| {
        let (store, random) = (Memory::default(), SeededRandom::new(seed));
        let mut world = World {
            clusters: nodes
                .each_ref()
                .map(|node| Cluster::new(node, &store, &random)),
            store: &store,
            random: &random,
            committed: Vec::new(),
            half_restored: Default::default(),
        };
        let result = (0..STEPS).try_for_each(|_| world.act());
        (result.and_then(|()| world.check_recovery())).map_err(|why| format!("seed {seed}: {why}"))
    })
}

struct World<'a> {
    clusters: [Cluster<'a>; 2],
    store: &'a Memory,
    random: &'a SeededRandom,
    /// All backups in the order of their commits.
    committed: Vec<Committed>,
    /// The namespaces of each cluster that a restore has begun to change, with their backups.
    half_restored: [BTreeSet<(String, BackupId)>; 2],
}

struct Committed {
    id: BackupId,
    cluster: usize,
    half_restored: BTreeSet<String>,
}

impl World<'_> {
    fn act(&mut self) -> Result<(), String> {
        let (random, at) = (self.random, self.random.index(2));
        let cluster = &mut self.clusters[at];
        cluster.now += 1;
        match (random.below(20), cluster.ledger.running().cloned()) {
            (0, _) => cluster.now = (1 + random.below(2000)) * PERIOD,
            (1, _) => cluster.set_schedule(*random.pick(&[1, 1, 2, 3])),
            (2, _) => self.damage_object(),
            (3 | 4, Some(_)) => cluster.end(Outcome::Cancelled),
            (_, Some(job)) => return self.step(at, &job),
            (_, None) => self.start_job(at),
        }
        Ok(())
    }

    fn start_job(&mut self, at: usize) {
        let (random, mut listed) = (self.random, self.listed());
        random.shuffle(&mut listed);
        let cluster = &mut self.clusters[at];
        match (random.below(12), listed.pop()) {
            (0..3, Some(id)) => cluster.start_restore(id, ["orders", "users"][random.index(2)]),
            (3, Some(id)) => cluster.start(Work::Verify {
                id,
                partitions: PARTITIONS,
            }),
            (4, _) => cluster.start(Work::Prune(Retention {
                keep: Some(1),
                ..Retention::default()
            })),
            (5, _) => self.abandon(at),
            (choice, _) => {
                cluster.now += if choice > 6 { PERIOD } else { 0 };
                let value = random.below(1 << 60).to_string();
                cluster
                    .node
                    .put("default", random.below(8).to_string(), value);
                cluster.start_backup();
            }
        }
    }

    fn abandon(&mut self, at: usize) {
        self.clusters[at].update(|ledger| _ = ledger.abandon_restores(""));
        self.half_restored[at].clear();
    }

    fn damage_object(&self) {
        // No design can notice damage that occurs between a verification and its prune.
        let is_pruning = self.running().any(|job| job.phase == Phase::Prune);
        let mut names = Vec::from_iter(self.store.objects().into_keys());
        names.retain(|name| !name.starts_with("catalog/"));
        if !is_pruning && !names.is_empty() {
            let name = &names[self.random.index(names.len())];
            match self.random.chance(0.8) {
                true => damage(self.store, name),
                false => drop(self.store.0.lock().unwrap().remove(name)),
            }
        }
    }

    fn step(&mut self, at: usize, job: &Job) -> Result<(), String> {
        let before = (job.phase == Phase::Prune).then(|| self.restorable());
        let half_restored = &mut self.half_restored[at];
        match (self.clusters[at].step(), job.phase, &job.work) {
            (true, Phase::Commit, Work::Backup { id, .. }) => self.committed.push(Committed {
                id: id.clone(),
                cluster: at,
                half_restored: half_restored.iter().map(|(name, _)| name.clone()).collect(),
            }),
            (true, Phase::Verify, Work::Restore(restore)) => {
                half_restored.insert((restore.targets[0].name.clone(), restore.id.clone()));
            }
            (true, Phase::Finish, Work::Restore(restore)) => {
                half_restored.retain(|(name, _)| *name != restore.targets[0].name);
            }
            _ => {}
        }
        before.map_or(Ok(()), |before| self.check_prune(job, &before))
    }

    /// Checks each backup that was restorable `before` a prune, and is not any more.
    fn check_prune(&self, job: &Job, before: &[BackupId]) -> Result<(), String> {
        let after = self.restorable();
        // An operator's prune does not verify the backups that it keeps.
        let kept = if job.is_scheduled() {
            after.clone()
        } else {
            self.listed()
        };
        for (at, lost) in self.committed.iter().enumerate() {
            if !before.contains(&lost.id) || after.contains(&lost.id) {
                continue;
            }
            if self.is_needed(&lost.id) {
                return Err(format!("a restore needs the pruned backup {}", lost.id));
            }
            let replaces = |later: &Committed| {
                later.cluster == lost.cluster
                    && later.half_restored.is_subset(&lost.half_restored)
                    && kept.contains(&later.id)
            };
            if !self.committed[at + 1..].iter().any(replaces) {
                return Err(format!("no backup replaces the pruned backup {}", lost.id));
            }
        }
        Ok(())
    }

    /// Checks that each schedule arrives at exactly one backup, an intact one, once the faults end.
    fn check_recovery(&mut self) -> Result<(), String> {
        for at in 0..2 {
            self.clusters[at].end(Outcome::Cancelled);
            self.abandon(at);
        }
        let latest = self.clusters.each_mut().map(|cluster| {
            cluster.set_schedule(1);
            // This backup may inherit damage that no job has found yet.
            cluster.run_period();
            let id = cluster.run_period();
            cluster.node.verify(self.store, &id).ok().map(|()| id)
        });
        let listed = run(catalog::ids(self.store)).unwrap();
        match listed.len() == 2 && listed.iter().all(|id| latest.contains(&Some(id.clone()))) {
            true => Ok(()),
            false => Err(format!("the target holds {listed:?} instead of {latest:?}")),
        }
    }

    fn running(&self) -> impl Iterator<Item = &Job> {
        self.clusters.iter().filter_map(|one| one.ledger.running())
    }

    fn is_needed(&self, id: &BackupId) -> bool {
        self.half_restored
            .iter()
            .flatten()
            .any(|(_, source)| source == id)
            || self
                .running()
                .any(|job| matches!(&job.work, Work::Restore(one) if one.id == *id))
    }

    fn listed(&self) -> Vec<BackupId> {
        let mut ids = run(catalog::ids(self.store)).unwrap();
        ids.retain(|id| self.committed.iter().any(|one| one.id == *id));
        ids
    }

    fn restorable(&self) -> Vec<BackupId> {
        let mut ids = self.listed();
        ids.retain(|id| self.clusters[0].node.verify(self.store, id).is_ok());
        ids
    }
}
