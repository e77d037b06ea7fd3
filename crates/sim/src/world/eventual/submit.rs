//! Submits requests through `Node::execute`, and classifies their errors.

use ringwood_node::{Consistency, Execution, Node, NodeError, Outcome, QuorumFailure, Request};
use ringwood_protocol::quorum::write;

use super::Prepared;
use crate::history::{OpId, Told};
#[cfg(feature = "plant")]
use crate::world::planted;
use crate::world::state::Sim;

/// Submits a request to a node in the same way as the server does.
pub(super) fn submit(sim: &Sim, node: &Node, id: OpId, request: Request) -> Result<Prepared, Told> {
    let terms = sim.history.op(id).terms;
    let level = terms.level;
    #[cfg(feature = "plant")]
    let level = planted::alter_level(sim, level);
    let consistency = Consistency {
        read: level,
        write: level,
        sloppy: terms.sloppy.then_some(true),
    };
    match node.execute(node.now(), consistency, request) {
        Execution::ReplicatedKey(step) => Ok(Prepared::Key(step)),
        Execution::ReplicatedBatch(step) => Ok(Prepared::Batch(step)),
        Execution::ReplicatedScan(step) => Ok(Prepared::SetRead(step)),
        Execution::Reply(Err(error)) => Err(told(&error)),
        step => unreachable!("unexpected execution: {step:?}"),
    }
}

pub(crate) fn told(error: &NodeError) -> Told {
    tracing::debug!(%error, "a request fails");
    let contended = QuorumFailure::Write(write::WriteFailure::Contended);
    match error.outcome() {
        Outcome::NotApplied => Told::NotApplied,
        _ if matches!(error, NodeError::Replicas(error) if error.why == contended) => {
            Told::Contended
        }
        Outcome::Applied | Outcome::Unknown => Told::Unknown,
    }
}
