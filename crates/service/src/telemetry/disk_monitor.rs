//! Detects a slow or hung disk, and provides the engine's statistics even while the disk hangs.
//!
//! Reading the statistics waits for the log write or manifest write that is in progress. The monitor
//! reads them once a second on a blocking thread. A reading that does not return shows a hung disk,
//! and the difference between two readings shows how long syncs take. Writes pay nothing for this,
//! and an idle node does not touch its disk.
//!
//! A commit can also wait for the disk without blocking a reading, for example for the sync of a new
//! log segment. The monitor therefore also checks whether the same commit stays pending.
//!
//! The monitor counts its own checks instead of measuring time. A process that was paused or
//! starved of CPU time therefore does not blame its disk.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use arc_swap::ArcSwap;
use ringwood_lsm::{Db, Statistics};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use crate::task::spawn_blocking;

/// The time between two checks, and the time for which one waits for its reading.
const INTERVAL: Duration = Duration::from_secs(1);
/// How long a request waits for a new reading.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// A disk hangs after this many consecutive checks without progress.
const HUNG_CHECKS: u32 = 4;
/// A sample is slow if its syncs took at least this long on average.
const SLOW_SYNC: Duration = Duration::from_millis(250);
/// A disk is slow if `SLOW_SAMPLES` of its last `SAMPLES` samples are.
const SLOW_SAMPLES: usize = 3;
const SAMPLES: usize = 5;
/// The number of checks after which a sample is dropped.
const SAMPLE_LIFETIME: u64 = 60;
/// A check that is this late shows that the process was paused.
const PAUSE_MIN: Duration = Duration::from_millis(500);
/// The number of pauses that are remembered.
const PAUSES: usize = 64;

/// The condition of a node's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskCondition {
    Healthy,
    /// A sync typically takes this long.
    Slow(Duration),
    /// A write has been in progress for this long.
    Hung(Duration),
}

/// Watches the disk below one engine.
pub struct DiskMonitor {
    engine: Db,
    /// Has one permit, so that a hung disk blocks only one thread.
    reader: Arc<Semaphore>,
    latest: Arc<ArcSwap<Statistics>>,
    checks: Mutex<Checks>,
}

impl DiskMonitor {
    pub(crate) fn new(engine: Db) -> Self {
        Self {
            latest: Arc::new(ArcSwap::from_pointee(engine.statistics())),
            engine,
            reader: Arc::new(Semaphore::new(1)),
            checks: Mutex::default(),
        }
    }

    /// Checks the disk until the future is dropped.
    pub(crate) async fn run(&self) {
        let mut before = self.latest();
        loop {
            let (synced, pending) = (self.engine.synced(), self.engine.pending_commit());
            self.checks().begin(Instant::now());
            let (read, ()) = tokio::join!(timeout(INTERVAL, self.read()), sleep(INTERVAL));
            // A busy log can delay a reading too, but its synced position advances.
            let is_blocked = read.is_err() && self.engine.synced() == synced;
            let is_stalled =
                is_blocked || pending.is_some() && self.engine.pending_commit() == pending;
            let (now, was) = (self.latest(), self.condition());
            self.checks().record(is_stalled, mean_sync(&before, &now));
            log_change(was, self.condition());
            before = now;
        }
    }

    pub(crate) fn condition(&self) -> DiskCondition {
        self.checks().condition()
    }

    /// Returns the slow syncs that have ended `within` this time, newest first. A sync that was slow
    /// because the whole process was paused is left out.
    pub(crate) fn slow_syncs(&self, within: Duration) -> Vec<Range<Instant>> {
        let (ages, now) = (self.engine.slow_syncs(within), Instant::now());
        let times =
            |ages: Range<Duration>| Some(now.checked_sub(ages.end)?..now.checked_sub(ages.start)?);
        let checks = self.checks();
        let syncs = ages.into_iter().filter_map(times);
        syncs.filter(|sync| !checks.was_paused(sync)).collect()
    }

    /// Returns the current statistics, or the latest ones if the disk holds them up.
    pub async fn statistics(&self) -> Arc<Statistics> {
        if !matches!(self.condition(), DiskCondition::Hung(_)) {
            let _ = timeout(REQUEST_TIMEOUT, self.read()).await;
        }
        self.latest()
    }

    /// Returns the latest statistics without waiting.
    pub fn latest(&self) -> Arc<Statistics> {
        self.latest.load_full()
    }

    async fn read(&self) {
        let permit = Arc::clone(&self.reader).acquire_owned().await;
        let (engine, latest) = (self.engine.clone(), Arc::clone(&self.latest));
        let read = move || {
            latest.store(Arc::new(engine.statistics()));
            drop(permit);
        };
        // The only possible error is a panic, which the panic hook has already reported.
        let _ = spawn_blocking(read).await;
    }

    fn checks(&self) -> MutexGuard<'_, Checks> {
        self.checks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The results of the recent checks.
#[derive(Default)]
struct Checks {
    count: u64,
    /// The number of consecutive checks without progress.
    stalled: u32,
    /// The number and the mean sync time of the latest checks that saw a sync.
    samples: VecDeque<(u64, Duration)>,
    /// The process counts as paused if the running check has not ended by this time.
    overdue_at: Option<Instant>,
    /// The latest times at which the process was paused.
    pauses: VecDeque<Instant>,
}

impl Checks {
    fn begin(&mut self, now: Instant) {
        let previous = self.overdue_at.replace(now + INTERVAL + PAUSE_MIN);
        if let Some(missed) = previous.filter(|&at| at <= now) {
            self.pauses.push_front(missed);
            self.pauses.truncate(PAUSES);
        }
    }

    /// Returns whether the process was paused during a `period` of the past.
    fn was_paused(&self, period: &Range<Instant>) -> bool {
        self.pauses
            .iter()
            .chain(&self.overdue_at)
            .any(|at| period.contains(at))
    }

    fn record(&mut self, is_stalled: bool, mean_sync: Option<Duration>) {
        self.count += 1;
        self.stalled = if is_stalled { self.stalled + 1 } else { 0 };
        if let Some(mean) = mean_sync {
            self.samples.push_front((self.count, mean));
            self.samples.truncate(SAMPLES);
        }
        self.samples
            .retain(|(check, _)| self.count - check < SAMPLE_LIFETIME);
    }

    fn condition(&self) -> DiskCondition {
        if self.stalled >= HUNG_CHECKS {
            return DiskCondition::Hung(INTERVAL * self.stalled);
        }
        let mut means: Vec<Duration> = self.samples.iter().map(|&(_, mean)| mean).collect();
        means.sort_unstable();
        let typical = means.into_iter().nth_back(SLOW_SAMPLES - 1);
        let slow = typical.filter(|&mean| mean >= SLOW_SYNC);
        slow.map_or(DiskCondition::Healthy, DiskCondition::Slow)
    }
}

/// Returns the mean duration of the log syncs between two readings, if there were any.
fn mean_sync(before: &Statistics, now: &Statistics) -> Option<Duration> {
    let micros = now
        .log_sync_latency
        .sum_us
        .saturating_sub(before.log_sync_latency.sum_us);
    let syncs = now.log_syncs.saturating_sub(before.log_syncs);
    micros.checked_div(syncs).map(Duration::from_micros)
}

fn log_change(before: DiskCondition, now: DiskCondition) {
    match now {
        _ if std::mem::discriminant(&before) == std::mem::discriminant(&now) => {}
        DiskCondition::Healthy => tracing::info!("the disk is no longer slow or hung"),
        DiskCondition::Slow(sync) => tracing::warn!(?sync, "the disk is slow"),
        DiskCondition::Hung(_) => {
            tracing::error!("the disk hangs; this node is not ready until the disk responds");
        }
    }
}

#[cfg(test)]
mod tests {
    use ringwood_lsm::{Batch, Durability, KeyspaceOptions, Options};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn commit_that_stays_pending_counts_as_a_hung_disk() {
        let directory = tempfile::tempdir().unwrap();
        // Without threads, a submitted batch stays pending until the test waits for it.
        let options = Options {
            threads: 0,
            ..Options::new(directory.path())
        };
        let engine = Db::open(options).unwrap();
        let keyspace = engine.create_keyspace("data", KeyspaceOptions::default());
        let mut batch = Batch::new();
        batch.put(keyspace.unwrap().id(), b"key", b"value").unwrap();
        let submit = || engine.submit(&batch, Durability::Buffered).unwrap();
        let monitor = DiskMonitor::new(engine.clone());
        let is_hung_after = async |time: Duration| {
            sleep(time).await;
            matches!(monitor.condition(), DiskCondition::Hung(_))
        };
        let scenario = async {
            let long = INTERVAL * 2 * HUNG_CHECKS;
            // Every check sees a pending commit, but a different one. Nothing is synced.
            for _ in 0..4 * HUNG_CHECKS {
                let ticket = submit();
                assert!(!is_hung_after(INTERVAL / 2).await);
                engine.wait_for(ticket).unwrap();
            }
            let ticket = submit();
            assert!(is_hung_after(long).await);
            engine.wait_for(ticket).unwrap();
            assert!(!is_hung_after(long).await);
        };
        tokio::select! {
            () = monitor.run() => unreachable!("the monitor never ends"),
            () = scenario => {}
        }
    }

    #[test]
    fn late_check_marks_a_pause_even_before_it_runs() {
        let (mut checks, origin) = (Checks::default(), Instant::now());
        let at = |ms| origin + Duration::from_millis(ms);
        checks.begin(at(0));
        checks.begin(at(1010));
        assert!(checks.was_paused(&(at(1100)..at(3500))));
        checks.begin(at(3501));
        assert!(checks.was_paused(&(at(1100)..at(3500))));
        assert!(!checks.was_paused(&(at(0)..at(2000))));
    }

    #[test]
    fn short_stalls_and_single_slow_syncs_raise_no_alarm() {
        let mut checks = Checks::default();
        for _ in 0..10 {
            let stall = [(true, None); 3];
            let syncs = [3000, 1, 1].map(|ms| (false, Some(Duration::from_millis(ms))));
            for (is_stalled, mean) in stall.into_iter().chain(syncs) {
                checks.record(is_stalled, mean);
                assert_eq!(checks.condition(), DiskCondition::Healthy);
            }
        }
    }

    #[test]
    fn idle_disk_counts_as_slow_for_a_minute_after_its_slow_syncs() {
        let (mut checks, sync) = (Checks::default(), Duration::from_millis(600));
        (0..3).for_each(|_| checks.record(false, Some(sync)));
        (0..50).for_each(|_| checks.record(false, None));
        assert_eq!(checks.condition(), DiskCondition::Slow(sync));
        (0..10).for_each(|_| checks.record(false, None));
        assert_eq!(checks.condition(), DiskCondition::Healthy);
    }
}
