//! What coordinators want where this node is the only one: done on the thread that waits for the answer.

use std::time::Duration;

use ringwood_protocol::Time;
use ringwood_protocol::coordinator::Failure;

use super::{Coordinate, Effect};
use crate::error::NodeError;
use crate::eventual::replica::{PeerReply, PeerRequest, Serving};
use crate::node::Node;
use crate::request::Reply;

/// How long a coordinator is told that it has. Nobody looks at a clock: what it asks for is done when it goes on.
const TIME: Duration = Duration::from_secs(60);

/// Begins a coordinator and waits for its answer.
pub(crate) fn wait<C>(node: Node, begin: impl FnOnce(Time, Time) -> C) -> Result<Reply, NodeError>
where
    C: Coordinate<Outcome = Result<Reply, NodeError>>,
{
    if !node.shared.is_alone() {
        return Err(NodeError::HasReplicas);
    }
    let mut now = Time::ZERO;
    let mut coordinator = begin(now, now.after(TIME));
    loop {
        match coordinator.poll_effect() {
            Some(Effect::Reply(outcome)) => return outcome,
            Some(Effect::Ask { to, tag, request }) => {
                let reply = match to == node.identity().node {
                    true => serve(&node, request),
                    false => PeerReply::Failed(Failure::Unreachable),
                };
                coordinator.told(now, tag, reply);
            }
            Some(Effect::Renew { .. }) => return Err(NodeError::HasReplicas),
            None => {
                now = coordinator
                    .next_deadline()
                    .expect("a coordinator answers before it is over");
                coordinator.wake(now);
            }
        }
    }
}

fn serve(node: &Node, request: PeerRequest) -> PeerReply {
    let mut serving = node.serve(node.now(), request);
    loop {
        serving = match serving {
            Serving::Reply(reply) => return reply,
            Serving::Persisting(ticket, reply) => return reply.once(ticket.wait().map(drop)),
            Serving::Behind(ticket, deferred) => {
                // Whatever has become of it, the question can be answered now.
                let _ = ticket.wait();
                deferred.run(node.now())
            }
            Serving::Blocking(deferred) | Serving::Early(deferred) => deferred.run(node.now()),
        };
    }
}
