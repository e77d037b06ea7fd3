//! Reads and changes the ledger of backup jobs. `ringwood-admin` runs the jobs.
//!
//! A cluster keeps the ledger in a register of the metadata group, and a standalone node keeps it
//! in its own store. When a standalone node becomes a cluster, its own ledger stands in for the
//! register until the first change, so its schedule carries over.
//!
//! A change of the hidden namespaces of a restore is stored atomically with the ledger (`staging-2`).

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ringwood_api::error::{Code, Outcome};
use ringwood_backup::ledger::{Job, Ledger};
use ringwood_control::topology::{Command, Refused};
use ringwood_node::{Cluster, NodeError, StagingRequest};
use ringwood_types::Epoch;
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, sleep};

use crate::admin::commit;
use crate::admission::Deadline;
use crate::auth::Principal;
use crate::backend::Backend;
use crate::context::{Caller, Protocol, RequestContext};
use crate::error::{Result, ServiceError};
use crate::runtime::Member;
use crate::task::spawn_blocking;

const NAME: &str = Ledger::REGISTER;
/// The pause before a change is built again from a ledger that has changed in the meantime.
const CONFLICT_PAUSE: Duration = Duration::from_millis(20);
/// The time limit of each read, write and metadata change that a job makes.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

type Cached = Option<(u64, Arc<Ledger>)>;
type Change<'a> = dyn FnMut(&mut Ledger) -> Result<Option<StagingRequest>> + Send + 'a;

/// This node's access to the ledger.
pub struct LedgerRegister {
    backend: Arc<Backend>,
    /// The last ledger that was decoded, with its revision. Revision 0 is the local ledger.
    cached: Arc<Mutex<Cached>>,
    /// Serializes the changes of this node.
    changing: Arc<tokio::sync::Mutex<()>>,
}

/// The ledger as this node knows it.
pub struct Known {
    /// The jobs and their schedule.
    pub ledger: Arc<Ledger>,
    /// 0 if the metadata group has never stored the ledger, or the node is standalone.
    pub revision: u64,
    /// Whether this node leads the jobs.
    pub is_leader: bool,
    /// The epoch of the topology that contains the ledger. `None` on a standalone node.
    pub epoch: Option<Epoch>,
}

impl LedgerRegister {
    pub(crate) fn new(backend: Arc<Backend>) -> Self {
        Self {
            backend,
            cached: Arc::default(),
            changing: Arc::default(),
        }
    }

    /// Returns whether the ledger shows a backup that is not committed yet, or cannot be read.
    pub(crate) async fn may_be_backing_up(&self) -> bool {
        let is_backup = |job: &Job| job.unfinished_backup().is_some();
        match self.read().await {
            Ok(known) => known.ledger.running().is_some_and(is_backup),
            Err(_) => true,
        }
    }

    /// Makes prunes keep the last backup, before an operator accepts a loss of data.
    ///
    /// # Errors
    /// Those of [`Self::update`], with the outcome that applies to the loss: it has not been accepted.
    pub async fn record_loss(&self) -> Result<()> {
        let recorded = self.update_if_used(Ledger::record_loss).await;
        recorded.map_err(|error| error.with_outcome(Outcome::NotApplied))
    }

    /// Like [`Self::record_loss`], for a loss that an offline repair or recovery has left on this node.
    ///
    /// # Errors
    /// Those of [`Self::update`], or a failure of this node's store. The call can be repeated.
    pub async fn record_offline_loss(&self) -> Result<()> {
        let node = self.backend.node.clone();
        let (read, deadline) = (move || node.offline_loss(), job_context().deadline);
        let Some(id) = self.backend.run_blocking(&deadline, read).await? else {
            return Ok(());
        };
        self.update_if_used(|ledger| ledger.record_offline_loss(&id))
            .await?;
        let node = self.backend.node.clone();
        let (clear, deadline) = (move || node.clear_offline_loss(), job_context().deadline);
        self.backend.run_blocking(&deadline, clear).await
    }

    /// Changes the ledger, unless the cluster has never run a job. Its members may then be unable to read it.
    async fn update_if_used(&self, change: impl Fn(&mut Ledger) + Send + Sync) -> Result<()> {
        if self.read().await?.ledger.jobs().next().is_none() {
            return Ok(());
        }
        let change = |ledger: &mut Ledger| {
            change(ledger);
            Ok(())
        };
        self.update(change).await
    }

    /// Returns the latest ledger that this node has applied.
    ///
    /// # Errors
    /// `UNAVAILABLE` if this node has no topology. Also fails if the ledger cannot be read or decoded.
    pub async fn read(&self) -> Result<Known> {
        let cached = self.cached().clone();
        let cached_revision = cached.as_ref().map(|(revision, _)| *revision);
        let look = move |cluster: &Cluster| {
            let topology = cluster.topology()?;
            let register = topology.find_register(NAME);
            let revision = register.map_or(0, |register| register.revision);
            let changed = register.filter(|_| Some(revision) != cached_revision);
            let is_leader = cluster.status().leader == Some(cluster.id());
            let value = changed.map(|register| register.value.to_vec());
            Some((revision, value, is_leader, Some(topology.epoch())))
        };
        let (revision, value, is_leader, epoch) = match self.backend.member() {
            None => (0, None, true, None),
            Some(member) => member.inspect(look).await.flatten().ok_or_else(|| {
                let detail = "this node has not received the cluster topology";
                ServiceError::new(Code::Unavailable, detail)
            })?,
        };
        let ledger = match (value, cached) {
            (Some(value), _) => self.remember(revision, decode(&value)?),
            (None, Some((_, ledger))) => ledger,
            (None, None) => self.read_local().await?,
        };
        Ok(Known {
            ledger,
            revision,
            is_leader,
            epoch,
        })
    }

    /// Applies `change` to the ledger atomically. It runs again if another node changes the ledger
    /// first, and nothing is stored if it fails.
    ///
    /// # Errors
    /// Those of `change` and of [`Self::read`], or a failure to store the ledger. In the last case,
    /// [`ServiceError::outcome`] shows whether the change may still take effect.
    pub async fn update<T: Send>(
        &self,
        mut change: impl FnMut(&mut Ledger) -> Result<T> + Send,
    ) -> Result<T> {
        self.update_and_stage(|ledger| Ok((change(ledger)?, None)))
            .await
    }

    /// Like [`Self::update`], and applies the request that `change` returns in the same commit.
    ///
    /// # Errors
    /// Those of [`Self::update`], or the refusal of the request.
    pub async fn update_and_stage<T: Send>(
        &self,
        mut change: impl FnMut(&mut Ledger) -> Result<(T, Option<StagingRequest>)> + Send,
    ) -> Result<T> {
        let mut result = None;
        self.apply(&mut |ledger| {
            let (latest, request) = change(ledger)?;
            result = Some(latest);
            Ok(request)
        })
        .await?;
        Ok(result.expect("a stored change has a result"))
    }

    async fn apply(&self, change: &mut Change<'_>) -> Result<()> {
        let changing = Arc::clone(&self.changing).lock_owned().await;
        let context = job_context();
        loop {
            let known = self.read().await?;
            let mut ledger = Ledger::clone(&known.ledger);
            let request = change(&mut ledger)?.or_else(|| ledger.cleanup_since(&known.ledger));
            let value = serde_json::to_vec(&ledger).expect("a ledger is JSON");
            let Some(member) = self.backend.member() else {
                return self.write_local(changing, ledger, value, request).await;
            };
            let command = Self::command(member, known.revision, value.into(), request).await?;
            match commit(&self.backend, &context, command).await? {
                Ok(_) => return Ok(()),
                Err(refused) if !is_conflict(refused) => return Err(refused.into()),
                Err(_) if Instant::now() < context.deadline.expires_at() => {
                    sleep(CONFLICT_PAUSE).await;
                }
                Err(_) => {
                    let detail = "other nodes kept changing the record of backup jobs; retry";
                    return Err(ServiceError::new(Code::ChangedMeanwhile, detail));
                }
            }
        }
    }

    async fn command(
        member: &Member,
        revision: u64,
        value: Box<[u8]>,
        request: Option<StagingRequest>,
    ) -> Result<Command> {
        let Some(request) = request else {
            return Ok(Command::SetRegister {
                name: NAME.to_owned(),
                revision,
                value,
            });
        };
        let build =
            move |cluster: &Cluster| cluster.commands().stage(&request, NAME, revision, value);
        Ok(member.inspect(build).await.ok_or(NodeError::NoView)??)
    }

    async fn read_local(&self) -> Result<Arc<Ledger>> {
        let node = self.backend.node.clone();
        let read = move || node.local_register(NAME);
        let deadline = job_context().deadline;
        let stored = self.backend.run_blocking(&deadline, read).await?;
        let ledger = stored.map_or_else(|| Ok(Ledger::default()), |value| decode(&value))?;
        // A concurrent change is newer than this read.
        let mut cached = self.cached();
        Ok(Arc::clone(&cached.get_or_insert((0, Arc::new(ledger))).1))
    }

    async fn write_local(
        &self,
        changing: OwnedMutexGuard<()>,
        ledger: Ledger,
        value: Vec<u8>,
        request: Option<StagingRequest>,
    ) -> Result<()> {
        let (node, cached) = (self.backend.node.clone(), Arc::clone(&self.cached));
        // The cache and the next change must follow this write even if the caller stops waiting.
        let write = spawn_blocking(move || {
            let _changing = changing;
            match request {
                Some(request) => node.stage_locally(&request, NAME, &value)?,
                None => node.set_local_register(NAME, &value)?,
            }
            *cached.lock().unwrap_or_else(PoisonError::into_inner) = Some((0, Arc::new(ledger)));
            Ok(())
        });
        write.await.map_err(|_| {
            let detail = "the record of backup jobs could not be stored; see the server log";
            ServiceError::new(Code::Internal, detail).with_outcome(Outcome::Unknown)
        })?
    }

    fn remember(&self, revision: u64, ledger: Ledger) -> Arc<Ledger> {
        let ledger = Arc::new(ledger);
        *self.cached() = Some((revision, Arc::clone(&ledger)));
        ledger
    }

    fn cached(&self) -> std::sync::MutexGuard<'_, Cached> {
        self.cached.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns whether a change may succeed if it is built again from the latest topology.
const fn is_conflict(refused: Refused) -> bool {
    matches!(
        refused,
        Refused::RegisterChanged | Refused::NamespaceChanged { .. } | Refused::Forgotten { .. }
    )
}

fn decode(value: &[u8]) -> Result<Ledger> {
    Ledger::decode(value).map_err(|cause| {
        let detail =
            format!("a newer version wrote the record of backup jobs ({cause}); upgrade this node");
        ServiceError::new(Code::UpgradeRequired, detail)
    })
}

/// Returns the context of a request that a job makes on its own behalf.
pub fn job_context() -> RequestContext<'static> {
    static NODE: Caller = Caller::new(Principal::Anonymous, None, Protocol::Internal);
    RequestContext {
        caller: &NODE,
        deadline: Deadline::after(REQUEST_TIMEOUT),
        request_id: "backup-job",
    }
}
