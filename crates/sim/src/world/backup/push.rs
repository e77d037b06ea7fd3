//! Delivers the steps of a restore's table loads, with delays, losses and duplicates.

use ringwood_node::anti_entropy::PushRequest;
use ringwood_types::NodeId;

use super::port::{Responder, Response};
use super::{Step, schedule_step};
use crate::queue::SECOND;
use crate::world::state::Sim;

/// The probability of each fault: a duplicate request, a long delay, and a lost response.
const FAULT: f64 = 0.01;

pub(super) struct Delivery {
    from: usize,
    to: NodeId,
    request: PushRequest,
    /// `None` for a duplicate.
    responder: Option<Responder>,
}

pub(super) fn send(
    sim: &mut Sim,
    from: usize,
    to: NodeId,
    request: &PushRequest,
    responder: Responder,
) {
    let duplicate = is_faulty(sim).then_some(None);
    for responder in duplicate.into_iter().chain([Some(responder)]) {
        let delay = match responder.is_none() || is_faulty(sim) {
            true => sim.random.below(SECOND),
            false => sim.delay(),
        };
        schedule_step(
            sim,
            delay,
            Step::Push(Box::new(Delivery {
                from,
                to,
                request: request.clone(),
                responder,
            })),
        );
    }
}

pub(super) fn deliver(sim: &mut Sim, delivery: Delivery) {
    let at = (0..sim.nodes.len()).find(|&at| {
        sim.node(at)
            .is_some_and(|node| node.identity().node == delivery.to)
    });
    let at = at.filter(|&at| {
        sim.network.connects(delivery.from, at) && sim.nodes[at].paused_until <= sim.now
    });
    let response = at
        .and_then(|at| sim.node(at))
        .map(|node| node.streaming().push(node.now(), &delivery.request));
    sim.report.pages_pushed +=
        u64::from(delivery.request.has_rows() && response.is_some_and(|one| one.is_accepted()));
    if let Some(responder) = delivery.responder {
        let response = Response::Pushed(response.filter(|_| !is_faulty(sim)));
        schedule_step(sim, sim.delay(), Step::Resume(responder, response));
    }
}

fn is_faulty(sim: &Sim) -> bool {
    !sim.healing && sim.random.chance(FAULT)
}
