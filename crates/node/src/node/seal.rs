//! Ends the acknowledgement of writes to the namespaces that a restore has replaced.
//!
//! A restore may drop a replaced namespace only if it has no acknowledged write (`staging-5`). A scan alone
//! cannot prove that, because a slow request can finish after it. The restore therefore first *seals* the
//! namespace on every node. A coordinator checks the seal after its write is stored, so each write is either
//! stored before the seal, or is not acknowledged.
//!
//! The seal is kept in memory. After a restart, no request has a handle to a replaced namespace.
//!
//! # Format
//! ```text
//! SealRequest   namespace ids
//! SealResponse  flag
//! ```

use ringwood_types::NamespaceId;
use ringwood_wire::{Kind, RpcRequest, encoded_fields};

use super::Node;

/// A request for [`Node::seal`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SealRequest {
    /// The replaced namespaces.
    pub namespaces: Vec<NamespaceId>,
}

encoded_fields!(SealRequest { namespaces });

impl RpcRequest for SealRequest {
    type Answer = bool;
    const KIND: Kind = Kind::SealRequest;
    const ANSWER: Kind = Kind::SealResponse;
}

impl Node {
    /// Seals replaced namespaces. Returns `false` if this node has not applied the switch, or holds
    /// ownerless writes, which no scan finds. This may wait for the disk.
    #[must_use]
    pub fn seal(&self, request: &SealRequest) -> bool {
        self.shared.catalog.seal(&request.namespaces) && self.shared.hints.intents.is_empty()
    }
}
