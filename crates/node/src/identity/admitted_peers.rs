//! The peers with which a node may exchange data. Only a sole voter excludes any (`sole-voter-1`).

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use ringwood_types::NodeId;
use ringwood_wire::Kind;

/// The peers with which a node may exchange data: by default, all. Clones follow later changes.
#[derive(Clone, Debug, Default)]
pub struct AdmittedPeers(Arc<ArcSwapOption<Vec<NodeId>>>);

impl AdmittedPeers {
    /// Returns whether a request of this kind may go to `peer`, or be served for it.
    #[must_use]
    #[inline]
    pub fn allows(&self, peer: NodeId, kind: Kind) -> bool {
        let carries_data = matches!(
            kind,
            Kind::Replica
                | Kind::ReplicaBatch
                | Kind::TimedReplica
                | Kind::TimedReplicaBatch
                | Kind::BulkReplica
                | Kind::Pull
                | Kind::PushRequest
                | Kind::ScrubRequest
                | Kind::RefillRequest
                | Kind::UploadProbe
                | Kind::HandOver
                | Kind::ShippingRequest
        );
        !carries_data || self.contains(peer)
    }

    pub(crate) fn contains(&self, peer: NodeId) -> bool {
        self.0
            .load()
            .as_deref()
            .is_none_or(|all| all.contains(&peer))
    }

    /// Replaces the list. `None` admits every peer.
    pub(crate) fn store(&self, peers: Option<Arc<Vec<NodeId>>>) {
        self.0.store(peers);
    }
}
