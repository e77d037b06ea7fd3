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
use ringwood_wire::{Encoded, Kind, Question, Reader, Writer, encoded_fields};

use super::quotas::Usage;
use crate::anti_entropy::progress::{Backlog, Fill, Filled};

/// The request for a [`NodeReport`].
#[derive(Clone, Copy, Debug)]
// rename: ReportRequest
pub struct AskReport;

/// The state of a node that is not part of the topology.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
// rename: NodeReport
pub struct Report {
    /// A description, for operators, of a problem that keeps the node from serving fully.
    // rename: problem
    pub trouble: Option<String>,
    /// The node's unfinished inbound streams.
    // rename: streams
    pub fills: Vec<Fill>,
    /// See [`ClusterQuotas::usage`](crate::ClusterQuotas::usage).
    pub usage: Vec<Usage>,
    /// See [`Node::data_len`](crate::Node::data_len).
    pub data_len: u64,
    /// The node's outstanding anti-entropy work.
    pub backlog: Backlog,
    /// The totals of the node's finished inbound streams.
    // rename: stream_totals
    pub filled: Filled,
    /// The epoch of the topology by which the node serves. `None` if it is not serving.
    pub epoch: Option<Epoch>,
}

encoded_fields!(Report {
    trouble,
    fills,
    usage,
    data_len,
    backlog,
    filled,
    epoch
});

impl Encoded for AskReport {
    fn write(&self, _: &mut Writer) {}

    fn read(_: &mut Reader<'_>) -> Option<Self> {
        Some(Self)
    }
}

impl Question for AskReport {
    type Answer = Report;
    const KIND: Kind = Kind::AskReport;
    const ANSWER: Kind = Kind::Report;
}
