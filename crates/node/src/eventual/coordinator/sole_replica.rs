//! A blocking driver for coordinators on a standalone node.
//!
//! Multi-value namespaces use the quorum coordinators even without a cluster. This driver serves
//! their requests on the calling thread, for callers that have no asynchronous runtime.

use std::time::Duration;

use ringwood_protocol::Time;
use ringwood_protocol::quorum::Failure;

use super::{Coordinator, Effect};
use crate::error::NodeError;
use crate::eventual::replica::{PeerReply, PeerRequest, ReplicaExecution};
use crate::node::Node;
use crate::request::Reply;

/// The coordinator's time budget. Time is virtual here: every request completes before the
/// coordinator continues, so no clock is read.
const TIME_BUDGET: Duration = Duration::from_secs(60);

/// Starts a coordinator and drives it until it replies.
pub(crate) fn wait<C>(node: Node, begin: impl FnOnce(Time, Time) -> C) -> Result<Reply, NodeError>
where
    C: Coordinator<Outcome = Result<Reply, NodeError>>,
{
    if !node.shared.is_standalone() && !is_only_replica(&node) {
        return Err(NodeError::HasReplicas);
    }
    let mut now = Time::ZERO;
    let mut coordinator = begin(now, now.after(TIME_BUDGET));
    loop {
        match coordinator.poll_effect() {
            Some(Effect::Reply(outcome)) => return outcome,
            Some(Effect::Send { to, tag, request }) => {
                let reply = match to == node.identity().node {
                    true => serve(&node, request),
                    false => PeerReply::Failed(Failure::Unreachable),
                };
                coordinator.on_reply(now, tag, reply);
            }
            Some(Effect::Renew { .. }) => return Err(NodeError::HasReplicas),
            None => {
                now = coordinator
                    .next_deadline()
                    .expect("a coordinator replies before it finishes");
                coordinator.wake(now);
            }
        }
    }
}

/// Returns whether no other node replicates any partition. Such a node is not standalone while it
/// accepts late writes of former replicas.
fn is_only_replica(node: &Node) -> bool {
    node.view().is_some_and(|view| {
        let mut partitions = view.ring().partitions().iter();
        partitions.all(|partition| view.replicas(partition).nodes() == [node.identity().node])
    })
}

fn serve(node: &Node, request: PeerRequest) -> PeerReply {
    let mut execution = node.replica().serve(node.now(), request);
    loop {
        execution = match execution {
            ReplicaExecution::Reply(reply) => return reply,
            ReplicaExecution::Pending(ticket, reply) => {
                return reply.after_write(node.engine().wait_for(ticket).map(drop));
            }
            ReplicaExecution::Behind(ticket, deferred) => {
                // The request can be retried whether the pending write succeeded or failed.
                let _ = node.engine().wait_for(ticket);
                deferred.run(node.now())
            }
            ReplicaExecution::Blocking(deferred) | ReplicaExecution::Early(deferred) => {
                deferred.run(node.now())
            }
        };
    }
}
