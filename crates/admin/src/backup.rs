//! Backup and restore as cluster jobs.
//!
//! `ringwood_backup` has the format and the logic. This module connects them to object stores,
//! peers and timers.
//!
//! An operation checks its request and records a job in the ledger, a register of the metadata
//! group ([`ringwood_service::backup`]). The leader of that group runs the job and assigns its
//! partitions to the workers, one on each node. A standalone node is its own leader and worker.
//!
//! | Module | Subject |
//! |---|---|
//! | `operations` | Starts, cancels and reports jobs |
//! | `leader` | Runs the phases of a job, and the schedule |
//! | `points` | Takes and maintains recovery points, beside the jobs |
//! | `history_check` | Checks every minute that the schedule's target still has its backups |
//! | `worker`, `assignment` | Runs the tasks of this node, under a lease and a throttle |
//! | `members` | Sends requests to the workers |
//! | `namespaces` | Checks, creates and finishes the namespaces of a restore |
//! | `space` | Checks that the disks can hold a restore beside the current data |
//! | `target` | URLs, credentials and the object store client |
//! | `keys` | Reads this node's backup keys, and checks them against a job |
//! | `report` | Converts results to their API form |
//! | `rescue` | Makes a backup from the directories of stopped nodes |

mod assignment;
mod client_writes;
mod history_check;
mod keys;
mod leader;
mod members;
mod namespaces;
mod operations;
mod points;
mod report;
mod rescue;
mod space;
mod target;
mod worker;

use std::sync::Arc;

use ringwood_api::error::Code;
use ringwood_backup::BackupId;
use ringwood_backup::ledger::Ledger;
use ringwood_backup::marks::Hold;
use ringwood_env::{Random, SystemRandom, UnixMillis};
use ringwood_service::backup::LedgerRegister;
use ringwood_service::internals::{Backend, spawn_blocking};
use ringwood_service::{Result, ServiceError};
use tokio::sync::Notify;

pub use operations::{Backups, DEFAULT_RATE};
pub use rescue::{Rescued, rescue};
pub use ringwood_backup::without_keys;

pub(crate) use target::TargetUrl;
use target::{Target, promptly};
use worker::Worker;

/// This node's part in the cluster's backup jobs.
pub(crate) struct BackupRuntime {
    backend: Arc<Backend>,
    pub(crate) ledger: Arc<LedgerRegister>,
    worker: Arc<Worker>,
    /// Wakes the leader when this node has started a job.
    job_started: Notify,
}

impl BackupRuntime {
    pub(crate) fn new(backend: Arc<Backend>, ledger: Arc<LedgerRegister>) -> Self {
        Self {
            worker: Arc::new(Worker::new(Arc::clone(&backend), Arc::clone(&ledger))),
            job_started: Notify::new(),
            backend,
            ledger,
        }
    }

    /// Checks that the healthy nodes have room for `bytes` of further data. `advice` ends the error.
    pub(crate) async fn check_space(&self, bytes: u64, advice: &str) -> Result<()> {
        space::ask(members::Members(self), bytes, advice).await
    }

    /// Leads jobs and serves the requests of other leaders until the future is dropped.
    pub(crate) async fn run(&self) {
        tokio::join!(
            leader::run(self),
            points::run(self),
            history_check::run(self),
            self.worker.serve_peers()
        );
    }

    /// Changes the ledger, and then releases the backups that no restore needs any more.
    async fn update_and_release<T: Send>(
        &self,
        change: impl Fn(&mut Ledger) -> Result<T> + Send,
    ) -> Result<T> {
        let change = move |ledger: &mut Ledger| {
            let earlier = ledger.clone();
            Ok((change(ledger)?, ledger.holds_ended_since(&earlier)))
        };
        let (result, ended) = self.ledger.update(change).await?;
        for hold in &ended {
            self.release(hold).await;
        }
        Ok(result)
    }

    async fn release(&self, hold: &Hold) {
        let release = async {
            let target = open_target(&self.backend, &TargetUrl::parse(&hold.url)?)?;
            hold.release(&target).await;
            Result::<()>::Ok(())
        };
        if let Err(error) = promptly(release).await {
            tracing::warn!(id = %hold.id, %error, "cannot release the backup of a restore; prune it by its id when it is obsolete");
        }
    }
}

/// Opens a target with the backup keys of this node.
fn open_target(backend: &Backend, url: &TargetUrl) -> Result<Target> {
    Ok(Target::open(url, &[backend.node.data_dir()])?.with_keys(keys::read(backend)?))
}

/// Keeps the connections to an object store from one recovery point to the next.
#[derive(Default)]
struct TargetCache(Option<(String, BackupId, Arc<Target>)>);

impl TargetCache {
    /// Like [`open_target`]. A directory is checked each time, because a write would create it again on
    /// the local disk after its file system has been unmounted. The keys are read again if `point` is in
    /// another chain than before, because that chain may have a new key.
    async fn open(
        &mut self,
        backend: &Arc<Backend>,
        url: &str,
        point: &BackupId,
    ) -> Result<Arc<Target>> {
        let base = point.backup();
        if let Some((cached_url, cached_base, target)) = &self.0
            && (cached_url.as_str(), cached_base) == (url, &base)
        {
            return Ok(Arc::clone(target));
        }
        let (backend, parsed) = (Arc::clone(backend), TargetUrl::parse(url)?);
        let is_directory = parsed.directory().is_some();
        // A file system that hangs must not block the task that runs the jobs.
        let opening = spawn_blocking(move || open_target(&backend, &parsed));
        let failed = |_| ServiceError::new(Code::Internal, "cannot open the backup target");
        let target = Arc::new(promptly(async { opening.await.map_err(failed)? }).await?);
        self.0 = (!is_directory).then(|| (url.to_owned(), base, Arc::clone(&target)));
        Ok(target)
    }

    fn clear(&mut self) {
        self.0 = None;
    }
}

fn new_backup_id(now: UnixMillis) -> BackupId {
    let [a, b, c, d, ..] = SystemRandom.next_u64().to_le_bytes();
    BackupId::new(now, u32::from_le_bytes([a, b, c, d]))
}
