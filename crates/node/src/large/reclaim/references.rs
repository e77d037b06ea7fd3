//! Decides whether any replica refers to the chunks of a committed upload, or ever will.
//!
//! It is not enough that no replica holds the manifest now. A request to *mint* it, which means to
//! store it under a new write id (a *dot*), may still be in flight. So may a version that is already
//! minted. For example, replica A mints the manifest, and then a delete of the key. Replica B has
//! received neither. If the chunks were deleted now, B could still receive the manifest and serve
//! it.
//!
//! In an eventual namespace the check therefore has three steps, all in one epoch of the key's
//! partition:
//!
//! 1. Delete the open record. A replica that has seen this delete cannot mint the manifest
//!    (`large-store-1`).
//! 2. Every replica confirms that it has seen the delete, and reports the last dot that it has
//!    minted. These dots bound all versions of the manifest.
//! 3. Every replica confirms that it has seen all dots up to those, and holds no such version. A
//!    replica never stores a version whose dot it has seen, so the manifest cannot return.
//!
//! A change of the TTL mints a further version of the manifest, but only on a replica that holds it.
//! Any write that replaces one version of the manifest replaces all of them. An expiry does not. The
//! check can therefore miss a version that is minted after one replica has responded, from a version
//! that expires and loses its value on another replica before that one responds. This would have to
//! happen in both step 2 and step 3.
//!
//! The check waits while a replica is absent, joining or rebuilding, and while a former incarnation
//! is not settled, because its dots have no known bound. It asks the replicas of all regions, so
//! step 3 also waits for a version that is still queued for another region.
//!
//! A strong namespace has a fence in the log of the shard instead; see `ringwood_strong::manifests`.

use std::sync::{Arc, Mutex};

use ringwood_control::topology::{Group, RetirementStage};
use ringwood_protocol::Time;
use ringwood_protocol::quorum::Health;
use ringwood_strong::client::{Request, Response};
use ringwood_strong::manifests::CopyCheck;
use ringwood_strong::model::{self, OpResult, Operation, ReadMode, Revision, Transaction};
use ringwood_types::{DotSet, Epoch, NodeId};

use super::{Findings, ask};
use crate::injected_bugs::{Plant, is_planted};
use crate::large::io::{Chunks, ReclaimIo};
use crate::large::probe::{UploadProbe, UploadReport};
use crate::namespace::Namespace;
use crate::storage::large::{Manifest, RecordKind, UploadId, UploadRecord};

/// The progress of the check of one upload, which lasts several passes.
#[derive(Clone, Debug)]
pub(super) struct Check {
    /// The last step waits until this time, so that running downloads can finish.
    not_before: Time,
    stage: Stage,
}

#[derive(Clone, Debug)]
enum Stage {
    Start,
    /// The open record was deleted with the dot in the set.
    Closed(Epoch, DotSet),
    /// The set contains the dot of every version of the manifest.
    Bounded(Epoch, DotSet),
    /// From this revision on, the shard neither holds nor accepts the manifest.
    Fenced(Revision),
    Unused,
}

impl Check {
    pub(super) const fn new(not_before: Time) -> Self {
        let stage = Stage::Start;
        Self { not_before, stage }
    }
}

/// The questions about the use of one committed upload.
pub(super) struct Usage<'a, I> {
    pub(super) io: &'a I,
    pub(super) namespace: &'a Arc<Namespace>,
    pub(super) upload: UploadId,
    pub(super) record: &'a UploadRecord,
    pub(super) findings: &'a Mutex<Findings>,
}

impl<I: ReclaimIo> Usage<'_, I> {
    /// Returns whether the nearest replica has the manifest as a live value. This is the only cost
    /// of a value that is in use.
    pub(super) async fn is_visible(&self) -> Result<bool, I::Error> {
        let (key, upload) = (self.record.key.clone(), self.upload);
        if self.namespace.policy().is_strong() {
            let mode = ReadMode::Stale {
                max_stale_ms: None,
                min_revision: Revision::NONE,
            };
            return Ok(match self.strong(Request::Get { key, mode }).await? {
                Response::Record { record, .. } => self.is_own(record.as_ref()),
                _ => true,
            });
        }
        let namespace = Arc::clone(self.namespace);
        let look = self.io.on_disk(move |node| {
            let held = node.shared.store.held_manifest(&namespace, &key, upload)?;
            let now = node.shared.store.majority.for_deletion(node.now());
            Ok(held.is_some_and(|held| !held.has_expired(now)))
        });
        look.await
    }

    /// Advances `check` as far as possible, and returns whether it has passed (`large-2`).
    pub(super) async fn is_unused(&self, check: &mut Check) -> Result<bool, I::Error> {
        match check.stage {
            Stage::Unused => {}
            _ if self.namespace.policy().is_strong() => {
                self.check_shard(check).await?;
            }
            _ => self.check_replicas(check).await?,
        }
        Ok(matches!(check.stage, Stage::Unused))
    }

    async fn check_replicas(&self, check: &mut Check) -> Result<(), I::Error> {
        let Some((epoch, replicas)) = self.steady_replicas() else {
            return Ok(());
        };
        if !matches!(check.stage, Stage::Closed(at, _) | Stage::Bounded(at, _) if at == epoch) {
            let chunks = Chunks::of(self.io, self.namespace)?;
            let deleted = chunks.delete(RecordKind::Open.key(self.upload)).await?;
            check.stage = Stage::Closed(epoch, [deleted.dot].into_iter().collect());
        }
        if let Stage::Closed(_, delete) = &check.stage
            && let Some(bound) = self.round((epoch, &replicas), delete).await
        {
            check.stage = Stage::Bounded(epoch, bound);
        }
        if let Stage::Bounded(_, bound) = &check.stage
            && self.io.now() >= check.not_before
            && (self.round((epoch, &replicas), bound).await).is_some()
        {
            check.stage = Stage::Unused;
        }
        Ok(())
    }

    /// Returns the epoch and the replicas of the key's partition, unless the check has to wait.
    fn steady_replicas(&self) -> Option<(Epoch, Vec<NodeId>)> {
        let node = self.io.node();
        let (store, me) = (&node.shared.store, node.identity().node);
        let partition = store.partition(self.namespace, &self.record.key);
        let Some(view) = node.view() else {
            let epoch = store.replica_state(partition).epoch;
            return node.shared.is_standalone().then(|| (epoch, vec![me]));
        };
        let replicas = view.replicas(partition);
        let is_healthy =
            |one: &NodeId| *one == me || node.placement().health(*one) == Health::Healthy;
        let mut nodes = replicas.nodes().to_vec();
        if is_planted(Plant::AbsentReplicaIgnored) {
            nodes.retain(is_healthy);
            return Some((replicas.epoch(), nodes));
        }
        if is_planted(Plant::RemoteManifestIgnored) {
            nodes.retain(|&one| view.region_of(one) == view.region_of(me));
        }
        let mut stages = view.retired(partition).iter().map(|one| &one.stage);
        let is_steady = nodes.iter().all(is_healthy)
            && replicas.readers().len() == replicas.nodes().len()
            // A replica that has left is listed as retired only after its move has ended.
            && !view.accepts_late_writes(partition)
            && stages.all(|stage| matches!(stage, RetirementStage::Settled { .. }));
        is_steady.then(|| (replicas.epoch(), nodes))
    }

    /// Asks every replica whether it has seen `required` and does not refer to the upload. If all
    /// confirm that, returns the dots that they have minted.
    async fn round(
        &self,
        (expected, replicas): (Epoch, &[NodeId]),
        required: &DotSet,
    ) -> Option<DotSet> {
        let mut minted = DotSet::new();
        for &replica in replicas {
            let probe = UploadProbe::Replica {
                namespace: self.namespace.id(),
                key: self.record.key.clone(),
                upload: self.upload,
                required: required.clone(),
            };
            match ask(self.io, replica, probe, self.findings).await? {
                UploadReport::Unused {
                    epoch,
                    incarnation,
                    last,
                } if epoch == expected => minted.add_up_to(incarnation, last),
                _ => return None,
            }
        }
        Some(minted)
    }

    async fn check_shard(&self, check: &mut Check) -> Result<(), I::Error> {
        let Some(group) = self.sole_group() else {
            return Ok(());
        };
        match check.stage {
            Stage::Fenced(revision) if revision.generation() == group.generation.get() => {
                if self.io.now() >= check.not_before
                    && self.all_copies_store(revision, group.hosts).await
                    && self.sole_group().is_some_and(|now| now.id == group.id)
                {
                    check.stage = Stage::Unused;
                }
            }
            _ => check.stage = self.fence().await?.map_or(Stage::Start, Stage::Fenced),
        }
        Ok(())
    }

    /// Returns the group of the key, unless a filling child or a retired ancestor has the key too. Their
    /// rows and snapshots may still refer to the upload.
    fn sole_group(&self) -> Option<Group> {
        let node = self.io.node();
        let id = node.strong_group(self.namespace, &self.record.key);
        let groups = node.groups()?.groups;
        let span = |shard| Some(&groups.table(id.namespace)?.get(shard)?.span);
        let mut others = groups
            .of(id.namespace)
            .filter(|one| one.id != id)
            .filter_map(|one| span(one.id.shard));
        let is_sole = span(id.shard).is_none_or(|own| !others.any(|other| other.overlaps(own)));
        groups.get(id).filter(|_| is_sole).cloned()
    }

    /// Makes the shard refuse the manifest. Returns the revision of that, unless the key holds it.
    async fn fence(&self) -> Result<Option<Revision>, I::Error> {
        let (key, time) = (self.record.key.clone(), self.record.commit_limit);
        if self.io.node().strong_time() < time {
            return Ok(None);
        }
        let fence = Transaction::of(Operation::Fence { key, time });
        let Response::Verdict(verdict) = self.strong(Request::Transact(fence)).await? else {
            return Ok(None);
        };
        Ok(match &verdict.results[..] {
            [OpResult::Got { record }] if !self.is_own(record.as_ref()) => Some(verdict.revision),
            _ => None,
        })
    }

    async fn all_copies_store(&self, revision: Revision, hosts: Vec<NodeId>) -> bool {
        let mut copy_check = CopyCheck::new(revision, hosts);
        while let Some(&host) = copy_check.missing().first() {
            let (namespace, key) = (self.namespace.id(), self.record.key.clone());
            let probe = UploadProbe::Shard { namespace, key };
            match ask(self.io, host, probe, self.findings).await {
                Some(UploadReport::Shard { copies }) => copy_check.record(host, copies),
                _ => return false,
            }
        }
        copy_check.is_complete()
    }

    async fn strong(&self, request: Request) -> Result<Response, I::Error> {
        let namespace = Arc::new(self.namespace.for_manifest());
        self.io.strong(&namespace, request).await
    }

    /// Returns whether `record` is the upload's manifest. A malformed manifest might be.
    fn is_own(&self, record: Option<&model::Record>) -> bool {
        let manifest = record.filter(|record| record.is_manifest());
        manifest.is_some_and(|one| {
            Manifest::parse(&one.value).is_none_or(|one| one.upload == self.upload)
        })
    }
}
