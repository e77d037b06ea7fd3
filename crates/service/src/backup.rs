//! Backup and restore as cluster jobs.
//!
//! `ringwood_backup` has the format and the logic. This module connects them to object stores,
//! peers and timers.
//!
//! An operation checks its request and records a job in the ledger, a register of the metadata
//! group. The leader of that group runs the job and assigns its partitions to the workers, one on
//! each node. A standalone node is its own leader and worker.
//!
//! | Module | Subject |
//! |---|---|
//! | `operations` | Starts, cancels and reports jobs |
//! | `register` | Reads and changes the ledger |
//! | `leader` | Runs the phases of a job, and the schedule |
//! | `worker`, `assignment` | Runs the tasks of this node, under a lease and a throttle |
//! | `members` | Sends requests to the workers |
//! | `namespaces` | Checks, creates and finishes the namespaces of a restore |
//! | `space` | Checks that the disks can hold a restore beside the current data |
//! | `target` | URLs, credentials and the object store client |
//! | `keys` | Reads this node's backup keys, and checks them against a job |
//! | `report` | Converts results to their API form |
//! | `rescue` | Makes a backup from the directories of stopped nodes |

mod assignment;
mod keys;
mod leader;
mod members;
mod namespaces;
mod operations;
mod register;
mod report;
mod rescue;
mod space;
mod target;
mod worker;

use std::sync::Arc;
use std::time::Duration;

use ringwood_backup::BackupId;
use ringwood_backup::ledger::{Job, Ledger, Work};
use ringwood_backup::marks::Hold;
use ringwood_env::{Random, SystemRandom, UnixMillis};
use ringwood_types::NamespaceId;
use tokio::sync::Notify;

use crate::admission::Deadline;
use crate::auth::Principal;
use crate::backend::Backend;
use crate::context::{Caller, Protocol, RequestContext};
use crate::error::Result;

pub use operations::{Backups, DEFAULT_RATE};
pub use rescue::{Rescued, rescue};
pub use ringwood_backup::without_keys;

use register::LedgerRegister;
pub(crate) use target::TargetUrl;
use target::{Target, promptly};
use worker::Worker;

/// The time limit of each read, write and metadata change that a job makes.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// This node's part in the cluster's backup jobs.
pub(crate) struct BackupRuntime {
    backend: Arc<Backend>,
    ledger: Arc<LedgerRegister>,
    worker: Arc<Worker>,
    /// Wakes the leader when this node has started a job.
    job_started: Notify,
}

impl BackupRuntime {
    pub(crate) fn new(backend: Arc<Backend>) -> Self {
        let ledger = Arc::new(LedgerRegister::new(Arc::clone(&backend)));
        Self {
            worker: Arc::new(Worker::new(Arc::clone(&backend), Arc::clone(&ledger))),
            job_started: Notify::new(),
            backend,
            ledger,
        }
    }

    /// Returns whether the ledger shows a backup that is not committed yet, or cannot be read.
    pub(crate) async fn may_be_backing_up(&self) -> bool {
        let is_backup = |job: &Job| job.unfinished_backup().is_some();
        match self.ledger.read().await {
            Ok(known) => known.ledger.running().is_some_and(is_backup),
            Err(_) => true,
        }
    }

    /// Returns whether the running or a recent restore has dropped `namespace` to create one of the same
    /// name. Only a cluster that has no hidden namespaces yet restores in this way.
    pub(crate) async fn replaces(&self, namespace: NamespaceId) -> bool {
        let replaces = |job: &Job| match &job.work {
            // A restore can end before it has touched its targets.
            Work::Restore(restore) if restore.staging.is_none() => {
                restore.targets.iter().any(|target| {
                    target.replaces == Some(namespace.get())
                        && (target.id.is_some() || job.ending.is_none())
                })
            }
            _ => false,
        };
        self.ledger
            .read()
            .await
            .is_ok_and(|known| known.ledger.jobs().any(replaces))
    }

    /// Leads jobs and serves the requests of other leaders until the future is dropped.
    pub(crate) async fn run(&self) {
        tokio::join!(leader::run(self), self.worker.serve_peers());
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

/// Returns the context of a request that a job makes on its own behalf.
pub(crate) fn job_context() -> RequestContext<'static> {
    static NODE: Caller = Caller::new(Principal::Anonymous, None, Protocol::Internal);
    RequestContext {
        caller: &NODE,
        deadline: Deadline::after(REQUEST_TIMEOUT),
        request_id: "backup-job",
    }
}

/// Opens a target with the backup keys of this node.
fn open_target(backend: &Backend, url: &TargetUrl) -> Result<Target> {
    Ok(Target::open(url, &[backend.node.data_dir()])?.with_keys(keys::read(backend)?))
}

fn new_backup_id(now: UnixMillis) -> BackupId {
    let [a, b, c, d, ..] = SystemRandom.next_u64().to_le_bytes();
    BackupId::new(now, u32::from_le_bytes([a, b, c, d]))
}
