//! Forwards methods of [`Node`] to the role types that implement them.

use std::collections::BTreeMap;

use ringwood_env::UnixMillis;
use ringwood_protocol::causality::Path;
use ringwood_protocol::streaming::{Failure, Page};
use ringwood_types::{Incarnation, NodeId, PartitionId};

use super::scrub::{AuditStep, Inquiry, Testimony};
use super::streaming::{AskWords, Pull, Pulled, Words};
use crate::Usage;
use crate::error::NodeError;
use crate::node::Node;
use crate::storage::{KeyAt, Purged, Stable};

#[allow(missing_docs, clippy::missing_errors_doc, clippy::must_use_candidate)]
impl Node {
    // rename: streaming().next_pull
    pub fn next_page(
        &self,
        partition: PartitionId,
        source: Incarnation,
        path: Path,
        len_max: u32,
    ) -> Result<Pull, Failure> {
        self.streaming().next_pull(partition, source, path, len_max)
    }

    // rename: streaming().pull
    pub fn pull(&self, pull: &Pull) -> Pulled {
        self.streaming().pull(pull)
    }

    // rename: streaming().apply
    pub fn take(&self, now: UnixMillis, pull: &Pull, pulled: &Pulled) -> Result<Page, Failure> {
        self.streaming().apply(now, pull, pulled)
    }

    // rename: streaming().status
    pub fn words(&self, request: &AskWords) -> Result<Words, NodeError> {
        self.streaming().status(request)
    }

    // rename: streaming().purge
    pub fn purge(
        &self,
        now: UnixMillis,
        partition: PartitionId,
        stable: &Stable,
        after: Option<&KeyAt>,
    ) -> Result<Purged, NodeError> {
        self.streaming().purge(now, partition, stable, after)
    }

    // rename: streaming().clean_up
    pub fn let_go(&self, partition: PartitionId) -> Result<bool, NodeError> {
        self.streaming().clean_up(partition)
    }

    // rename: scrub().begin
    pub fn audit(
        &self,
        now: UnixMillis,
        partition: PartitionId,
        after: Option<KeyAt>,
    ) -> Result<AuditStep, Failure> {
        self.scrub().begin(now, partition, after)
    }

    // rename: scrub().respond
    pub fn testify(&self, request: &Inquiry) -> Testimony {
        self.scrub().respond(request)
    }

    // rename: cluster_quotas().usage
    pub fn usage(&self) -> Vec<Usage> {
        self.cluster_quotas().usage()
    }

    // rename: cluster_quotas().share
    pub fn share_quotas(&self, peers: &BTreeMap<NodeId, Vec<Usage>>) {
        self.cluster_quotas().share(peers)
    }
}
