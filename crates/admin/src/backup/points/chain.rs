//! The leader's loop that takes recovery points on schedule.
//!
//! A *chain* is an ordinary backup, its *base*, and the recovery points that build on it. The loop
//! checks that the chain is intact, starts a new base when one is needed, and paces the attempts.
//!
//! After a failure, the next attempt first checks the *target*, the store that receives the
//! backups. While the target is unreachable, the schedule therefore reads nothing from the cluster
//! and takes no snapshot.

use std::time::Duration;

use ringwood_api::error::Code;
use ringwood_backup::ledger::{Base, ChainRecord, Ledger};
use ringwood_backup::points::{Chain, Health};
use ringwood_backup::{BackupId, Error, Store};
use ringwood_service::Result;
use tokio::time::{Instant, sleep_until};

use super::attempt::{Attempts, Taken};
use super::upkeep::Merger;
use super::{Settings, Tenure};
use crate::backup::members::Members;
use crate::backup::operations::Backups;
use crate::backup::target::{Target, TargetUrl, patiently};
use crate::backup::{TargetCache, report};

/// How often the ledger is read while the points wait for a base.
const BASE_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The pause after the first failure. It doubles up to `RETRY_PAUSE_MAX`.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(30);
/// After this many failed points in a row, a base is started. Unlike a point, that job resumes after
/// failures, and keeps replaced large values until it has copied them.
const FAILURES_BEFORE_BASE: u32 = 5;
/// How often the newest point is stored in the ledger, with and without changes.
const STORE_INTERVAL: Duration = Duration::from_secs(60);
const IDLE_STORE_INTERVAL: Duration = Duration::from_secs(600);

/// Takes points until the future is dropped.
pub(super) async fn run(tenure: &Tenure<'_>, merger: Merger) {
    let mut writer = Writer {
        tenure,
        merger,
        targets: TargetCache::default(),
        attempts: Attempts::new(tenure),
        base: None,
        chain: None,
        health: Health::NeedsBase,
        checked_at: None,
        base_tried_at: None,
        stored_at: None,
        has_changes: false,
        failed_points: 0,
    };
    let mut failures = 0_u32;
    loop {
        let began = Instant::now();
        let result = Box::pin(writer.step()).await;
        let next = match result {
            Ok(Step::Waiting) => Instant::now() + BASE_POLL_INTERVAL,
            // An operator has just changed a namespace or the schedule, or has started a job.
            Err(error)
                if matches!(
                    error.code(),
                    Code::ChangedMeanwhile | Code::BackupJobRunning
                ) =>
            {
                Instant::now() + BASE_POLL_INTERVAL
            }
            Ok(Step::Taken) => {
                if std::mem::take(&mut failures) > 0 {
                    tracing::info!("the recovery points continue");
                }
                // Points that overrun their period must not hold cuts without a break.
                let period = Duration::from_millis(tenure.settings.every);
                (began + period).max(Instant::now() + began.elapsed() / 10)
            }
            Err(error) => {
                if failures == 0 {
                    let url = &tenure.settings.url;
                    tracing::warn!(url, %error, "cannot take a recovery point; the schedule keeps trying");
                }
                tenure.report(|state| state.problem = Some(error.to_string()));
                writer.checked_at = None;
                let pause = RETRY_PAUSE * (1 << failures.min(8));
                failures = failures.saturating_add(1);
                Instant::now() + pause.min(RETRY_PAUSE_MAX)
            }
        };
        sleep_until(next).await;
    }
}

enum Step {
    Taken,
    Waiting,
}

struct Writer<'a> {
    tenure: &'a Tenure<'a>,
    merger: Merger,
    targets: TargetCache,
    attempts: Attempts<'a>,
    /// The base of the chain that was last opened.
    base: Option<BackupId>,
    /// `None` if that chain cannot be read.
    chain: Option<Chain>,
    health: Health,
    checked_at: Option<Instant>,
    base_tried_at: Option<Instant>,
    stored_at: Option<Instant>,
    /// Whether a point has uploaded keys since `stored_at`.
    has_changes: bool,
    /// The points in a row that have failed although the chain was sound.
    failed_points: u32,
}

impl Writer<'_> {
    async fn step(&mut self) -> Result<Step> {
        let Tenure {
            runtime, settings, ..
        } = self.tenure;
        let known = runtime.ledger.read().await?;
        if Settings::of(&known).as_ref() != Some(settings) {
            return Ok(Step::Waiting);
        }
        let (backups, ledger) = (Backups::new(runtime), &*known.ledger);
        let Some(record) = ledger.chain() else {
            backups.start_base(ledger, Base::Needed).await?;
            return Ok(Step::Waiting);
        };
        let is_check_due = has_passed(self.checked_at, settings.check_interval())
            || self.base.as_ref() != Some(&record.newest.backup());
        if is_check_due {
            // The keys may have changed.
            self.targets.clear();
        }
        let target = (self.targets).open(&runtime.backend, &settings.url, &record.newest);
        let (target, url) = (target.await, TargetUrl::parse(&settings.url)?);
        // A bare mount point would accept the next point.
        if is_check_due || url.directory().is_some() {
            Box::pin(backups.check_history(ledger, &url, target.as_deref())).await?;
        }
        let target = target?;
        if is_check_due {
            // A node may have been encrypted since the base began.
            let allows_plain = ledger.point_schedule().and_then(|one| one.allows_plain);
            if target.keys().is_empty() && allows_plain == Some(false) {
                Members(runtime).check_unencrypted().await?;
            }
            self.check(&target, record).await?;
        }
        // The latest time of a majority keeps a slow leader from condemning a sound chain.
        let node = &runtime.backend.node;
        let now = node.majority_time().latest.max(node.now());
        if self.chain.as_ref().is_some_and(|one| one.is_far_ahead(now)) {
            self.health = Health::NeedsBase;
            self.tenure.report(|state| state.is_sound = false);
        }
        if let Some((base, problem)) = remedy(&self.health) {
            backups.start_base(ledger, base).await?;
            let report = |state: &mut ringwood_backup::PointState| {
                state.problem = Some(problem.to_owned());
            };
            self.tenure.report(report);
            return Ok(Step::Waiting);
        }
        self.renew_base(ledger).await;
        self.take(&target).await.map(|()| Step::Taken)
    }

    /// Opens the chain that the ledger names unless it is open, and checks it against the target.
    async fn check(&mut self, target: &Target, record: &ChainRecord) -> Result<()> {
        if self.chain.is_none() || self.base.as_ref() != Some(&record.newest.backup()) {
            self.open(target, record).await?;
        }
        self.health = match &mut self.chain {
            Some(chain) => patiently(chain.check(target)).await?,
            None => Health::NeedsBase,
        };
        self.checked_at = Some(Instant::now());
        let is_sound = matches!(self.health, Health::Sound);
        self.tenure.report(|state| state.is_sound = is_sound);
        Ok(())
    }

    async fn open(&mut self, target: &Target, record: &ChainRecord) -> Result<()> {
        // The previous leader has told this node of later points than the ledger has.
        let seen = self.tenure.runtime.worker.point_state().confirmed.clone();
        let seen = seen.map(|confirmed| confirmed.point);
        let newest = seen.as_ref().filter(|id| record.is_continued_by(id));
        let newest = newest.unwrap_or(&record.newest);
        let opened = patiently(async {
            match Chain::open(target, newest, self.tenure.settings.timing()).await {
                Err(Error::UnknownBackup(_) | Error::MissingKey { .. }) => Ok(None),
                Err(error) if error.is_damage() => Ok(None),
                opened => opened.map(Some),
            }
        });
        let mut chain = opened.await?;
        if let (Some(chain), Some(earlier)) = (&mut chain, &record.follows)
            && newest.point_time().is_none()
        {
            let last = seen.as_ref().filter(|id| id.backup() == earlier.backup());
            chain.follow(last.unwrap_or(earlier));
        }
        self.chain = chain;
        self.base = Some(record.newest.backup());
        self.stored_at = None;
        self.failed_points = 0;
        self.attempts.forget_cuts();
        self.merger.discard();
        Ok(())
    }

    /// Starts a routine base if one is due. The points continue meanwhile.
    async fn renew_base(&mut self, ledger: &Ledger) {
        let runtime = self.tenure.runtime;
        let now = runtime.backend.node.now();
        let is_due = self.failed_points >= FAILURES_BEFORE_BASE
            || self.chain.as_ref().is_some_and(|one| one.wants_base(now));
        let may_try = has_passed(self.base_tried_at, self.tenure.settings.check_interval());
        if is_due && may_try && ledger.may_start_base(now) {
            self.base_tried_at = Some(Instant::now());
            let started = Backups::new(runtime).start_base(ledger, Base::Routine);
            // An operator's job may have started first.
            if let Err(error) = started.await
                && error.code() != Code::BackupJobRunning
            {
                tracing::warn!(%error, "cannot start a new base for the recovery points");
            }
        }
    }

    async fn take(&mut self, target: &Target) -> Result<()> {
        let chain = self.chain.as_mut().ok_or(Error::Revoked)?;
        if let Some(merged) = self.merger.result() {
            chain.apply(merged);
        }
        let taken = self.attempts.take(target, chain).await;
        self.failed_points = match &taken {
            Ok(_) => 0,
            // A point that has run out of time would do so again.
            Err(error) if error.code() == Code::DeadlineExceeded => FAILURES_BEFORE_BASE,
            Err(_) => self.failed_points.saturating_add(1),
        };
        let Taken { cut, committed } = taken?;
        // ORDER: report a point only if its directory was still mounted after the commit.
        if committed.is_written
            && let Err(error) = self.tenure.check_mount(target).await
        {
            self.chain = None;
            return Err(error);
        }
        let node = &self.tenure.runtime.backend.node;
        self.tenure.report(|state| {
            state.confirmed = chain.confirmed();
            state.cut = Some(cut);
            state.written += u64::from(committed.is_written);
            state.problem = None;
            state.scan_reason = report::scan_reason(node, &committed.reading);
        });
        if committed.is_written {
            self.merger.request(chain.head());
        }
        let newest = chain.newest().clone();
        self.has_changes |= committed.has_changes;
        self.store(&newest, cut, committed.reading.missed_keys)
            .await;
        Ok(())
    }

    /// Stores the newest point in the ledger, if that is due. After a failure, the next point tries again.
    async fn store(&mut self, newest: &BackupId, cut: u64, missed_keys: u64) {
        let interval = if self.has_changes {
            STORE_INTERVAL
        } else {
            IDLE_STORE_INTERVAL
        };
        if missed_keys > 0 {
            report::warn_of_missed_changes(missed_keys);
        } else if !has_passed(self.stored_at, interval) {
            return;
        }
        let scrub = self.tenure.scrub().clone();
        let record = |ledger: &mut Ledger| {
            ledger.record_point(newest, cut, &scrub);
            ledger.record_missed(missed_keys, cut);
            Ok(())
        };
        if self.tenure.runtime.ledger.update(record).await.is_ok() {
            self.stored_at = Some(Instant::now());
            self.has_changes = false;
        }
    }
}

/// Returns the base that a chain needs before the points can continue, with the reason.
const fn remedy(health: &Health) -> Option<(Base, &'static str)> {
    match health {
        Health::Sound => None,
        Health::NeedsBase => Some((
            Base::Needed,
            "the points wait for a new backup, because the last one is damaged, was removed, has another key or is dated in the future",
        )),
        Health::Diverged => Some((
            Base::NewSeries,
            "the points wait for a new backup, because a copy of this cluster uses the target too",
        )),
    }
}

fn has_passed(since: Option<Instant>, interval: Duration) -> bool {
    since.is_none_or(|since| since.elapsed() >= interval)
}
