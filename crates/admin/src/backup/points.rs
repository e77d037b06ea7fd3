//! Takes recovery points, on the leader of the metadata group.
//!
//! Points run beside the jobs, so they neither occupy the job slot nor appear in the history. The target
//! is their only complete record. An attempt that fails is abandoned, and the next one reads the same
//! changes. A deposed leader may commit one more point, which the format tolerates.
//!
//! | Module | Subject |
//! |---|---|
//! | `chain` | Keeps the chain open and sound, starts its bases, and paces the attempts |
//! | `attempt` | Takes one point |
//! | `pack` | The task of each node |
//! | `upkeep` | Merges, prunes and slowly verifies the points |

mod attempt;
mod chain;
pub(super) mod pack;
mod upkeep;

use std::future::pending;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::FutureExt;
use ringwood_backup::PointState;
use ringwood_backup::ledger::Ledger;
use ringwood_backup::points::{Scrub, Timing};
use ringwood_service::Result;
use ringwood_service::backup::Known;
use tokio::time::timeout;

use super::BackupRuntime;
use super::operations::Backups;
use super::target::{Target, TargetUrl};

/// How often a node reads the ledger.
const TICK: Duration = Duration::from_secs(1);

/// The settings of a schedule of points.
#[derive(Clone, PartialEq, Eq)]
struct Settings {
    url: String,
    every: u64,
    keep_for: u64,
    rate: u64,
}

impl Settings {
    /// Returns the settings if this node must take points.
    fn of(known: &Known) -> Option<Self> {
        let schedule = known.ledger.point_schedule().filter(|_| known.is_leader)?;
        Some(Self {
            url: schedule.url.clone(),
            every: schedule.every,
            keep_for: schedule.keep_for?,
            rate: schedule.rate,
        })
    }

    const fn timing(&self) -> Timing {
        Timing {
            every: self.every,
            keep_for: self.keep_for,
        }
    }

    /// Returns the time between two checks of the chain, and between two prunes.
    fn check_interval(&self) -> Duration {
        Duration::from_millis(self.every.saturating_mul(6).clamp(5000, 60_000))
    }
}

/// The time in which this node leads with unchanged settings.
struct Tenure<'a> {
    runtime: &'a BackupRuntime,
    settings: Settings,
    /// The position of the slow verification, which is stored with the points.
    scrub: Mutex<Scrub>,
}

impl Tenure<'_> {
    fn scrub(&self) -> MutexGuard<'_, Scrub> {
        self.scrub.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn report(&self, change: impl FnOnce(&mut PointState)) {
        change(&mut self.runtime.worker.point_state());
    }

    /// Fails if the target is a directory that has lost its backups, such as a bare mount point.
    async fn check_mount(&self, target: &Target) -> Result<()> {
        let url = TargetUrl::parse(&self.settings.url)?;
        if url.directory().is_none() {
            return Ok(());
        }
        let ledger = self.runtime.ledger.read().await?.ledger;
        Box::pin(Backups::new(self.runtime).check_history(&ledger, &url, Ok(target))).await
    }
}

/// Follows the ledger until the future is dropped. It keeps this node's hold of deletes current, and takes
/// points while this node leads.
pub(super) async fn run(runtime: &BackupRuntime) {
    let mut settings = None;
    let mut work = pending().boxed();
    loop {
        if let Ok(known) = runtime.ledger.read().await {
            runtime.worker.hold_deletes(&known.ledger);
            let wanted = Settings::of(&known);
            if wanted != settings {
                settings.clone_from(&wanted);
                work = match wanted {
                    Some(settings) => lead(runtime, settings, &known.ledger).boxed(),
                    None => pending().boxed(),
                };
            }
        }
        if timeout(TICK, &mut work).await.is_ok() {
            settings = None;
            work = pending().boxed();
        }
    }
}

fn lead<'a>(
    runtime: &'a BackupRuntime,
    settings: Settings,
    ledger: &Ledger,
) -> impl Future<Output = ()> + Send + use<'a> {
    let scrub = ledger.chain().map(|chain| chain.scrub.clone());
    let tenure = Tenure {
        runtime,
        settings,
        scrub: Mutex::new(scrub.unwrap_or_default()),
    };
    tenure.report(|state| {
        state.adopt(PointState {
            url: tenure.settings.url.clone(),
            ..PointState::default()
        });
    });
    async move {
        let (merger, merging) = upkeep::Merger::new(&tenure);
        tokio::join!(chain::run(&tenure, merger), merging, upkeep::run(&tenure));
    }
}
