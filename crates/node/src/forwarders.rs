//! Forwards the former methods of [`Node`] to its role types until their callers are rewritten.

#![allow(missing_docs, clippy::missing_errors_doc)]

use std::collections::BTreeMap;
use std::sync::Arc;

use ringwood_env::UnixMillis;
use ringwood_protocol::handoff::{Handed, Pile};
use ringwood_protocol::quorum::{Health, Standing};
use ringwood_protocol::topology::{self, View};
use ringwood_types::{Incarnation, NodeId, PartitionId};

use crate::{
    DiskMark, HandOver, HandedOver, HandingOver, HintsWaiting, Marked, Namespace, NamespacePage,
    Node, NodeError, PeerReply, PeerRequest, Policy, PolicyChange, Serving, Work,
};

impl Node {
    // rename: placement().set_view
    pub fn set_view(&self, view: Arc<View>) -> Result<(), NodeError> {
        self.placement().set_view(view)
    }

    // rename: placement().set_health
    pub fn set_health(&self, unhealthy: BTreeMap<NodeId, Health>) {
        self.placement().set_health(unhealthy);
    }

    // rename: placement().set_slow
    pub fn set_slow(&self, node: NodeId, class: Work, is_slow: bool) -> bool {
        self.placement().set_slow(node, class, is_slow)
    }

    // rename: placement().is_slow
    pub(crate) fn is_slow(&self, node: NodeId, class: Work) -> bool {
        self.placement().is_slow(node, class)
    }

    // rename: placement().is_known
    pub fn knows_its_cluster(&self) -> bool {
        self.placement().is_known()
    }

    // rename: placement().targets
    pub fn standing(&self, partition: PartitionId) -> Option<Standing> {
        self.placement().targets(partition)
    }

    // rename: placement().actor
    pub fn actor(&self, namespace: &Namespace, key: &[u8]) -> Option<Incarnation> {
        self.placement().actor(namespace, key)
    }

    // rename: namespace_admin().adopt
    pub fn set_namespaces(&self, namespaces: &[topology::Namespace]) -> Result<(), NodeError> {
        self.namespace_admin().adopt(namespaces)
    }

    // rename: namespace_admin().list
    pub fn namespaces(
        &self,
        limit: usize,
        cursor: Option<&str>,
    ) -> Result<NamespacePage, NodeError> {
        self.namespace_admin().list(limit, cursor)
    }

    // rename: namespace_admin().create
    pub fn create_namespace(
        &self,
        name: &str,
        policy: Policy,
    ) -> Result<Arc<Namespace>, NodeError> {
        self.namespace_admin().create(name, policy)
    }

    // rename: namespace_admin().update
    pub fn update_namespace(
        &self,
        name: &str,
        change: &PolicyChange,
    ) -> Result<Arc<Namespace>, NodeError> {
        self.namespace_admin().update(name, change)
    }

    // rename: namespace_admin().remove
    pub fn drop_namespace(&self, name: &str) -> Result<(), NodeError> {
        self.namespace_admin().remove(name)
    }

    // rename: maintenance().sweep
    pub fn sweep(&self, now: UnixMillis) {
        self.maintenance().sweep(now);
    }

    // rename: maintenance().reclaim_space
    pub fn make_room(&self) {
        self.maintenance().reclaim_space();
    }

    // rename: replica().serve
    pub fn serve(&self, now: UnixMillis, request: PeerRequest) -> Serving {
        self.replica().serve(now, request)
    }

    // rename: replica().watermark
    pub(crate) fn disk_mark(&self) -> DiskMark {
        self.replica().watermark()
    }

    // rename: replica().wrap_reply
    pub fn mark(&self, reply: PeerReply) -> Marked {
        self.replica().wrap_reply(reply)
    }

    // rename: replica().unwrap_reply
    pub fn unmark(&self, envelope: Marked) -> PeerReply {
        self.replica().unwrap_reply(envelope)
    }

    // rename: hints().backlog
    pub fn hints_waiting(&self) -> HintsWaiting {
        self.hints().backlog()
    }

    // rename: hints().next_page
    pub fn hand_over(&self, now: UnixMillis, queue: Pile) -> Result<HandingOver, Handed> {
        self.hints().next_page(now, queue)
    }

    // rename: hints().acknowledge
    pub fn handed_over(&self, page: &HandingOver, response: HandedOver) -> Handed {
        self.hints().acknowledge(page, response)
    }

    // rename: hints().receive
    pub fn take_over(&self, now: UnixMillis, delivery: &HandOver) -> HandedOver {
        self.hints().receive(now, delivery)
    }
}
