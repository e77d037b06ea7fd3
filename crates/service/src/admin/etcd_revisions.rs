//! [`RevisionRegister`]: reads and changes the [`EtcdRevisions`], and caches the maps that requests need.
//!
//! A cluster keeps them in a register of the metadata group, and a standalone node in its own store. A request
//! waits for a change only if it is the first one in a namespace or a generation.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ringwood_api::error::{Code, Outcome};
use ringwood_control::topology::{Command, Refused, Topology};
use ringwood_node::{EtcdRevisions, Namespace, RevisionMap};
use ringwood_strong::model::Revision;
use tokio::time::{sleep, timeout_at};

use super::{ClusterSnapshot, commit};
use crate::admission::Deadline;
use crate::auth::Principal;
use crate::backend::Backend;
use crate::context::{Caller, Protocol, RequestContext};
use crate::error::{Result, ServiceError};
use crate::task::{spawn, spawn_blocking};

const NAME: &str = EtcdRevisions::REGISTER;
/// The pause before a change is built again from a register that has changed in the meantime.
const CONFLICT_PAUSE: Duration = Duration::from_millis(10);
/// The time limit of a change, including the wait for the changes of other requests.
const TIMEOUT: Duration = Duration::from_secs(4);
const RENEWAL_PAUSE: Duration = Duration::from_secs(1);

type Change<'a> = dyn Fn(&mut EtcdRevisions, &Topology) -> Result<()> + Sync + 'a;

/// This node's access to the register.
#[derive(Clone, Copy)]
pub struct RevisionRegister<'a>(pub &'a Backend);

impl RevisionRegister<'_> {
    /// Returns a map of `namespace` that covers `revision` of its shard.
    pub(crate) async fn covering(
        backend: &Arc<Backend>,
        namespace: &Arc<Namespace>,
        revision: Revision,
    ) -> Result<Arc<RevisionMap>> {
        let register = RevisionRegister(backend);
        let known = register.known(namespace);
        let Some(map) = known.filter(|map| map.covers(revision)) else {
            return Box::pin(register.extend(namespace, revision)).await;
        };
        let cache = &backend.etcd_revisions;
        if map.is_due(revision) && !cache.is_renewing.swap(true, Ordering::AcqRel) {
            let (backend, namespace) = (Arc::clone(backend), Arc::clone(namespace));
            drop(spawn(async move {
                let renewed = RevisionRegister(&backend)
                    .extend(&namespace, revision)
                    .await;
                if let Err(error) = renewed {
                    tracing::debug!(%error, "cannot reserve revisions for etcd's clients");
                    sleep(RENEWAL_PAUSE).await;
                }
                let cache = &backend.etcd_revisions;
                cache.is_renewing.store(false, Ordering::Release);
            }));
        }
        Ok(map)
    }

    /// Returns the map of `namespace` that this node has last used. Another node may have extended it since.
    pub(crate) fn known(self, namespace: &Namespace) -> Option<Arc<RevisionMap>> {
        let lift = namespace.policy().etcd_lift;
        let maps = self.0.etcd_revisions.maps.load();
        maps.get(&(namespace.id().get(), lift)).cloned()
    }

    /// Applies `change` atomically, and returns the result.
    ///
    /// The first call stores the register even without a change. It must precede anything that replaces a
    /// namespace, because it records the revisions that clients may have seen so far. `unused` is the name of a namespace
    /// that no client has used yet.
    ///
    /// # Errors
    /// Those of `change`, or a failure to read or store the register.
    pub async fn update(self, unused: Option<&str>, change: &Change<'_>) -> Result<EtcdRevisions> {
        static NODE: Caller = Caller::new(Principal::Anonymous, None, Protocol::Internal);
        let context = RequestContext {
            caller: &NODE,
            deadline: Deadline::after(TIMEOUT),
            request_id: NAME,
        };
        let applied = Box::pin(self.apply(&context, unused, change));
        let updated = timeout_at(context.deadline.expires_at(), applied).await;
        let updated = updated.unwrap_or_else(|_| Err(undecided()));
        // A reservation that no client has seen has no effect.
        updated.map_err(|error| error.with_outcome(Outcome::NotApplied))
    }

    async fn extend(self, namespace: &Namespace, revision: Revision) -> Result<Arc<RevisionMap>> {
        let replaced = || {
            let detail = "the namespace was dropped or replaced; start again";
            ServiceError::new(Code::Unavailable, detail)
        };
        let cover = |all: &mut EtcdRevisions, topology: &Topology| {
            let named = topology.namespaces().named(namespace.name());
            let has_name = named.is_some_and(|one| one.id == namespace.id());
            (has_name && all.cover(namespace, revision))
                .then_some(())
                .ok_or_else(replaced)
        };
        self.update(None, &cover).await?;
        let known = self.known(namespace);
        known
            .filter(|map| map.covers(revision))
            .ok_or_else(replaced)
    }

    async fn apply(
        self,
        context: &RequestContext<'_>,
        unused: Option<&str>,
        change: &Change<'_>,
    ) -> Result<EtcdRevisions> {
        let backend = self.0;
        let cache = &backend.etcd_revisions;
        let changing = Arc::new(Arc::clone(&cache.changing).lock_owned().await);
        loop {
            let snapshot = ClusterSnapshot::take(backend).await?;
            let topology = &snapshot.topology;
            let register = topology.find_register(NAME);
            let mut stored = register.map(|one| one.value.to_vec());
            if !snapshot.is_clustered {
                let node = backend.node.clone();
                let read = move || node.local_register(NAME);
                stored = backend.run_blocking(&context.deadline, read).await?;
            }
            let before = stored.as_deref().map(decode).transpose()?;
            let mut all = before
                .clone()
                .unwrap_or_else(|| EtcdRevisions::adopt(topology, unused));
            let cluster = snapshot
                .is_clustered
                .then(|| topology.cluster().to_string());
            all.follow(topology, cluster);
            change(&mut all, topology)?;
            if before.as_ref() != Some(&all) {
                let value = serde_json::to_vec(&all).expect("the register is JSON");
                if snapshot.is_clustered {
                    let command = Command::SetRegister {
                        name: NAME.to_owned(),
                        revision: register.map_or(0, |one| one.revision),
                        value: value.into(),
                    };
                    match commit(backend, context, command).await? {
                        Ok(_) => {}
                        Err(Refused::RegisterChanged | Refused::Forgotten { .. }) => {
                            sleep(CONFLICT_PAUSE).await;
                            continue;
                        }
                        Err(refused) => return Err(refused.into()),
                    }
                } else {
                    // The next change must follow this write even if the caller stops waiting.
                    let (node, changing) = (backend.node.clone(), Arc::clone(&changing));
                    let write = spawn_blocking(move || {
                        let _changing = changing;
                        node.set_local_register(NAME, &value)
                    });
                    write.await.map_err(|_| undecided())??;
                }
            }
            let maps = all
                .in_use()
                .map(|(user, map)| (user, Arc::new(map.clone())));
            cache.maps.store(Arc::new(maps.collect()));
            return Ok(all);
        }
    }
}

fn decode(value: &[u8]) -> Result<EtcdRevisions> {
    serde_json::from_slice(value).map_err(|cause| {
        let detail = format!(
            "a newer version wrote the record of etcd's revisions ({cause}); upgrade this node"
        );
        ServiceError::new(Code::UpgradeRequired, detail)
    })
}

fn undecided() -> ServiceError {
    let detail = "cannot reserve revisions for etcd's clients in time; check that a majority of the \
                  metadata voters is running, and retry";
    ServiceError::new(Code::Unavailable, detail)
}
