//! The peers with which a node may exchange data.
//!
//! Normally these are all peers. The exception is a node that starts as the only voter of the
//! metadata group. Its disk may be an outdated image, so it excludes each peer until that peer's
//! response has shown that their histories agree (`sole-voter-1`, in `cluster::sole_voter`).
//! Requests that carry no user data are not restricted here.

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
