//! The request with which a starting member learns the peer address that its cluster records for it.
//!
//! # Format
//! `AddressRequest`: cluster id | node id. `AddressReport`: the peer address as a string.

use ringwood_node::Node;
use ringwood_types::{ClusterId, NodeId};
use ringwood_wire::{Encoded, Kind, RpcRequest, encoded_fields};

/// A request for the peer address that the cluster records for a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct AddressRequest {
    pub(super) cluster: ClusterId,
    pub(super) node: NodeId,
}

encoded_fields!(AddressRequest { cluster, node });

impl RpcRequest for AddressRequest {
    type Answer = String;
    const KIND: Kind = Kind::AddressRequest;
    const ANSWER: Kind = Kind::AddressReport;
}

/// Answers an [`AddressRequest`] on a member of `cluster`. Returns `None` if another member must answer.
pub(super) fn answer_address_request(
    node: &Node,
    cluster: Option<ClusterId>,
    payload: &[u8],
) -> Option<Vec<u8>> {
    let request = AddressRequest::decode(payload).ok()?;
    let view = node.view().filter(|_| cluster == Some(request.cluster))?;
    Some(Encoded::to_vec(&view.node(request.node)?.peer_address))
}
