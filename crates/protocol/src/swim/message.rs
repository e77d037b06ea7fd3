//! The SWIM messages: probes, acks, digest comparisons and piggybacked gossip.

use alloc::vec::Vec;
use core::time::Duration;

use ringwood_types::NodeId;

use super::liveness::Liveness;

/// One SWIM message. The transport authenticates its sender.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Message {
    /// The sender's liveness.
    pub liveness: Liveness,
    /// The kind of message.
    pub body: Body,
    /// Piggybacked gossip.
    pub updates: Vec<GossipUpdate>,
}

/// The kind and content of a SWIM message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Body {
    /// A direct probe.
    Ping {
        /// Identifies the probe in the response.
        number: u64,
    },
    /// The target responded to a probe. Sent by the target, or forwarded by a helper.
    Ack {
        /// The number of the probe.
        number: u64,
    },
    /// Asks a helper for an indirect probe (`ping-req` in the SWIM paper).
    PingFor {
        /// Identifies the probe in the response.
        number: u64,
        /// The member to probe.
        target: NodeId,
    },
    /// The target did not respond to the helper either. This shows that the requester's network
    /// works.
    Nack {
        /// The number of the probe.
        number: u64,
    },
    /// Carries only gossip.
    Gossip,
    /// Compares two views. If the digests differ, the receiver sends its full view as gossip.
    Compare {
        /// A hash of the sender's view.
        digest: u64,
        /// Whether this responds to a comparison. A response triggers no further comparison.
        is_answer: bool,
    },
}

/// A gossip update about one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct GossipUpdate {
    /// The subject of the update.
    pub node: NodeId,
    /// The liveness to which the update applies.
    pub liveness: Liveness,
    /// The reported condition.
    pub claim: Claim,
}

/// The condition that a gossip update reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Claim {
    /// The node is alive.
    Alive,
    /// The node does not respond to probes.
    Silent {
        /// The duration of the silence. The encoding truncates it to milliseconds.
        silent_for: Duration,
        /// The node whose probes failed.
        reporter: NodeId,
    },
}
