//! Runs the jobs of one ledger phase by phase, in the place of the server's leader and workers.

use ringwood_backup::ledger::{
    Job, Ledger, Outcome, Phase, Restore, RestoreTarget, Schedule, Work,
};
use ringwood_backup::{
    BackupId, Result, catalog, marks, prune, upload_partition, verify_partition,
};
use ringwood_env::SeededRandom;

use crate::support::{Memory, Single, run};

/// A node's ring is random, so a seed determines the stored objects only if there is one partition.
pub(super) const PARTITIONS: u32 = 1;
/// The period of every schedule, in milliseconds.
pub(super) const PERIOD: u64 = 3_600_000;

#[derive(Clone)]
pub(super) struct Cluster<'a> {
    pub(super) node: &'a Single,
    pub(super) ledger: Ledger,
    pub(super) now: u64,
    store: &'a Memory,
    random: &'a SeededRandom,
}

impl<'a> Cluster<'a> {
    /// Returns a cluster whose schedule keeps one backup.
    pub(super) fn new(node: &'a Single, store: &'a Memory, random: &'a SeededRandom) -> Self {
        let mut cluster = Self {
            node,
            ledger: Ledger::default(),
            now: 1000 * PERIOD,
            store,
            random,
        };
        cluster.set_schedule(1);
        cluster
    }

    pub(super) fn set_schedule(&mut self, keep: u32) {
        self.ledger.schedule = Some(Schedule::new(
            String::new(),
            PERIOD,
            Some(keep),
            1,
            self.now,
        ));
    }

    /// Starts the scheduled backup if it is due, and otherwise a manual one.
    pub(super) fn start_backup(&mut self) -> BackupId {
        let id = BackupId::new(self.now, self.random.below(1 << 32).try_into().unwrap());
        let ring = self.node.node.identity().ring;
        run(catalog::begin(
            self.store,
            id.clone(),
            ring,
            self.now,
            false,
        ))
        .unwrap();
        let is_due = self.ledger.is_backup_due(self.now);
        let work = match self.ledger.schedule.as_mut().filter(|_| is_due) {
            Some(schedule) => schedule.begin(id.clone(), PARTITIONS, self.now).work,
            None => Work::Backup {
                id: id.clone(),
                partitions: PARTITIONS,
                is_scheduled: false,
                keep: None,
            },
        };
        self.start(work);
        id
    }

    /// Starts a restore that overwrites the namespace `name`.
    pub(super) fn start_restore(&mut self, id: BackupId, name: &str) {
        let target = RestoreTarget {
            source: 0,
            name: name.to_owned(),
            replaces: Some(1),
            ..RestoreTarget::default()
        };
        self.start(Work::Restore(Restore {
            id,
            partitions: PARTITIONS,
            token: self.random.below(u64::MAX),
            targets: vec![target],
            with_settings: false,
            settings: Box::default(),
            staging: None,
            resumes: None,
        }));
    }

    pub(super) fn start(&mut self, work: Work) {
        let job = Job::new(String::new(), 1, work, self.now);
        if let Some(hold) = job.hold() {
            run(hold.place(self.store)).unwrap();
        }
        self.ledger.start(job).unwrap();
    }

    /// Runs the whole scheduled job of the next period, and returns its backup.
    pub(super) fn run_period(&mut self) -> BackupId {
        self.now += PERIOD;
        let id = self.start_backup();
        while self.ledger.running().is_some() {
            self.step();
        }
        id
    }

    /// Runs one phase of the running job, and returns whether it succeeded.
    pub(super) fn step(&mut self) -> bool {
        let (mut job, now) = (self.ledger.running().unwrap().clone(), self.now);
        if let Err(error) = run(self.run_phase(&mut job)) {
            self.end(Outcome::Failed(error.to_string()));
            return false;
        }
        self.update(|ledger| {
            ledger
                .job_in_mut(job.number, job.phase)
                .unwrap()
                .clone_from(&job);
            ledger.advance(now);
        });
        true
    }

    pub(super) fn end(&mut self, outcome: Outcome) {
        if let Some(id) = self.ledger.running().and_then(Job::discardable_backup) {
            run(catalog::withdraw(self.store, id)).unwrap();
        }
        let now = self.now;
        self.update(|ledger| _ = ledger.end(now, outcome));
    }

    pub(super) fn update(&mut self, change: impl FnOnce(&mut Ledger)) {
        let earlier = self.ledger.clone();
        change(&mut self.ledger);
        for hold in self.ledger.holds_ended_since(&earlier) {
            run(hold.release(self.store));
        }
        self.ledger = Ledger::decode(&serde_json::to_vec(&self.ledger).unwrap()).unwrap();
    }

    async fn run_phase(&self, job: &mut Job) -> Result<()> {
        let (store, own) = (self.store, self.node.tag());
        let partitions = self.node.node.identity().ring.partitions();
        match (job.phase, job.work.backup()) {
            (Phase::Upload, Some(id)) => {
                let plan = catalog::read_plan(store, id).await?;
                for partition in partitions.iter() {
                    upload_partition(store, self.node, &plan, partition).await?;
                }
            }
            (Phase::Commit, Some(id)) => {
                let all = self.node.node.namespace_admin().all();
                let origin = self
                    .ledger
                    .origin(job, &catalog::list(store).await?, &own, &all);
                let manifest = catalog::commit_with_origin(
                    store,
                    id,
                    origin,
                    &Default::default(),
                    &all,
                    None,
                    self.now,
                )
                .await?;
                job.series = manifest.origin.series;
            }
            // A load reads the same objects. Its writes do not affect the target.
            (Phase::Verify | Phase::Load, Some(id)) => {
                let (_, manifest) = catalog::find(store, Some(id)).await?;
                for partition in partitions.iter() {
                    if let Err(error) =
                        verify_partition(store, self.node, &manifest, partition).await
                    {
                        marks::record_damage(store, &manifest, partition, &error).await;
                        return Err(error);
                    }
                }
                marks::record_intact(store, id).await;
            }
            (Phase::Prune, _) => {
                _ = prune(store, &self.ledger.retention(job), &own, self.now).await?
            }
            _ => {}
        }
        Ok(())
    }
}
