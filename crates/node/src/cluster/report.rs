//! The report in which a node describes its own state to a peer.
//!
//! Reports are shown to operators and used to share quotas. No other decision depends on them.
//!
//! # Format
//! ```text
//! ReportRequest  empty
//! NodeReport     problem flag, [text] | list of InboundStream | list of Usage | bytes of data varint
//!                | RepairBacklog | StreamTotals | epoch flag, [varint]
//! ```

use ringwood_types::Epoch;
use ringwood_wire::{Encoded, Kind, Reader, RpcRequest, Writer, encoded_fields};

use super::quotas::Usage;
use crate::anti_entropy::progress::{InboundStream, RepairBacklog, StreamTotals};

/// The request for a [`NodeReport`].
#[derive(Clone, Copy, Debug)]
pub struct ReportRequest;

/// The state of a node that is not part of the topology.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeReport {
    /// A description, for operators, of a problem that keeps the node from serving fully.
    pub problem: Option<String>,
    /// The node's unfinished inbound streams.
    pub streams: Vec<InboundStream>,
    /// See [`ClusterQuotas::usage`](crate::ClusterQuotas::usage).
    pub usage: Vec<Usage>,
    /// See [`Node::data_len`](crate::Node::data_len).
    pub data_len: u64,
    /// The node's outstanding anti-entropy work.
    pub backlog: RepairBacklog,
    /// The totals of the node's finished inbound streams.
    pub stream_totals: StreamTotals,
    /// The epoch of the topology by which the node serves. `None` if it is not serving.
    pub epoch: Option<Epoch>,
}

impl NodeReport {
    /// The [problem](Self::problem) of a node that still serves reads, but cannot receive data.
    pub const DISK_FULL: &str = "its disk is full";
    /// The [problem](Self::problem) of a node whose rebuilds and moves make no progress.
    pub const STREAMS_STALLED: &str = "its rebuilds and moves receive no data";

    /// Returns the [problem](Self::problem) if it lies in the node itself. The cause of stalled streams
    /// usually lies in their sources.
    #[must_use]
    pub fn trouble(&self) -> Option<&str> {
        self.problem
            .as_deref()
            .filter(|&problem| problem != Self::STREAMS_STALLED)
    }
}

encoded_fields!(NodeReport {
    problem,
    streams,
    usage,
    data_len,
    backlog,
    stream_totals,
    epoch
});

impl Encoded for ReportRequest {
    fn write(&self, _: &mut Writer) {}

    fn read(_: &mut Reader<'_>) -> Option<Self> {
        Some(Self)
    }
}

impl RpcRequest for ReportRequest {
    type Answer = NodeReport;
    const KIND: Kind = Kind::AskReport;
    const ANSWER: Kind = Kind::Report;
}
