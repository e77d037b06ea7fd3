//! [`Pusher`]: the sending side of a restore's *table load*, which writes sorted rows straight to
//! the SSTables of all replicas of a partition.
//!
//! One replica, the *origin*, reserves the versions for a batch of keys (a *run*), and commits
//! first (`docs/internals/causality.md`, rule 26). `push` has the messages and the receiving side.

use std::sync::Arc;
use std::time::Duration;

use ringwood_lsm::ReadTier;
use ringwood_types::{Epoch, NodeId, PartitionId, Record};
use ringwood_wire::Writer;

use super::push::{PushRequest, PushResponse, Step};
use super::rows::{self, PackedRows};
use crate::namespace::Namespace;
use crate::node::Node;
use crate::request::Put;
use crate::storage::load::{RUN_LEN, Run};
use crate::validate::Validator;

/// A throttled restore commits at this age, because the origin is no source of repairs until then.
const AGE_MAX: Duration = Duration::from_secs(10);

/// Builds the requests that load one run of new, sorted keys into all replicas of a partition (rule 26).
///
/// The caller sends [`reserve`](Self::reserve) to the origin, [`open`](Self::open) to the others and
/// [`rows`](Self::rows) to all. It sends [`commit`](Self::commit) to the others only after the origin has
/// accepted it. Unless every request is accepted, the caller must write the keys in the ordinary way.
#[derive(Debug)]
pub struct Pusher {
    node: Node,
    namespace: Arc<Namespace>,
    partition: PartitionId,
    epoch: Epoch,
    replicas: Vec<NodeId>,
    run: Option<Run>,
    count: u64,
    len: usize,
    began: Duration,
}

impl Pusher {
    /// Returns `None` unless the namespace is a last-write-wins one, and all replicas of the partition are
    /// healthy, in sync and in one region.
    ///
    /// # Panics
    /// If the ring has no such partition.
    #[must_use]
    pub fn new(node: &Node, namespace: &Arc<Namespace>, partition: PartitionId) -> Option<Self> {
        let (placement, policy) = (node.placement(), namespace.policy());
        let set = placement.replicas(partition)?;
        let is_possible = !policy.is_strong()
            && !policy.conflicts.keeps_siblings()
            && !set.spans_regions()
            && set.readers().as_slice().len() == set.nodes().len()
            && set.nodes().iter().all(|&one| placement.is_healthy(one));
        is_possible.then(|| Self {
            node: node.clone(),
            namespace: Arc::clone(namespace),
            partition,
            epoch: set.epoch(),
            replicas: set.nodes().to_vec(),
            run: None,
            count: 0,
            len: 0,
            began: node.shared.clock.monotonic(),
        })
    }

    /// Returns the replicas. The first one is the origin.
    #[must_use]
    pub fn replicas(&self) -> &[NodeId] {
        &self.replicas
    }

    /// Returns the request that makes the origin reserve the versions.
    #[must_use]
    pub fn reserve(&self) -> PushRequest {
        self.request(Step::Reserve {})
    }

    /// Takes the origin's response. Returns `None` if it is a refusal.
    pub fn open(&mut self, reserved: PushResponse) -> Option<PushRequest> {
        self.run = reserved.run;
        Some(self.request(Step::Open { run: self.run? }))
    }

    /// Returns the request with the next keys, or `None` if a client's put of one of them would be refused.
    pub fn rows(&mut self, puts: &[Put]) -> Option<PushRequest> {
        let (run, now) = (self.run?, self.node.now());
        let validator = Validator::new(&self.node.shared, &self.namespace);
        let mut entries = Writer::new();
        entries.reserve(
            puts.iter()
                .map(|put| put.key.len() + put.value.len() + 96)
                .sum(),
        );
        for put in puts {
            let write = validator.put(put, now, ReadTier::Memory).ok()?;
            let content_type = put.content_type.as_deref().unwrap_or_default();
            let head = Record {
                version: run.version(self.count),
                content_type,
                value: &put.value,
            }
            .head();
            rows::write_entry(
                &mut entries,
                (self.namespace.id(), write.key),
                write.deadline(),
                &[&head, content_type.as_bytes(), &put.value],
            );
            self.count += 1;
        }
        self.len += entries.len();
        Some(self.request(Step::Rows {
            run,
            rows: PackedRows::of_encoded(entries.as_slice()),
        }))
    }

    /// Returns whether the run should be committed before further keys.
    #[must_use]
    pub fn is_due(&self) -> bool {
        let age = self
            .node
            .shared
            .clock
            .monotonic()
            .saturating_sub(self.began);
        self.len >= RUN_LEN || self.count >= Run::ROWS_MAX / 2 || age >= AGE_MAX
    }

    /// Returns the request that makes the rows visible, if the run is open.
    #[must_use]
    pub fn commit(&self) -> Option<PushRequest> {
        Some(self.request(Step::Commit {
            run: self.run?,
            count: self.count,
        }))
    }

    /// Returns the request that discards the rows, if the run is open. Replicas also discard idle runs.
    #[must_use]
    pub fn abort(&self) -> Option<PushRequest> {
        Some(self.request(Step::Abort { run: self.run? }))
    }

    fn request(&self, step: Step) -> PushRequest {
        PushRequest {
            partition: self.partition,
            epoch: self.epoch,
            namespace: self.namespace.id(),
            step,
        }
    }
}
