//! The driver of shipping: runs each node's shipper and relays, and carries their messages.
//!
//! In some runs the operator makes the queues so small that they overflow, or limits the lag. Both
//! settings are restored when the faults end.

use std::collections::BTreeMap;

use ringwood_node::{Relay, Served, Shipper, ShipperCall, ShippingRequest, ShippingResponse};
use ringwood_types::NodeId;

use super::{RegionEvent, Regions, schedule_region};
use crate::queue::{Moment, SECOND};
use crate::world::Message;
use crate::world::control::ControlPlane;
use crate::world::health::limit_changes;
use crate::world::state::Sim;

/// The time between two polls of the shippers, as in a busy server.
const TICK: Moment = Shipper::INTERVAL.subsec_micros() as Moment;
/// See [`Relay::GRACE`].
const GRACE: Moment = Relay::GRACE.subsec_micros() as Moment;
/// The timeouts of the requests of a shipper and of a relay.
const SHIP_PATIENCE: Moment = 2 * SECOND;
const FORWARD_PATIENCE: Moment = SECOND;
/// The number of ticks between two checks of the queues, and between two changes of the limits.
const TICKS_PER_CHECK: u64 = 8;
const TICKS_PER_CHANGE: u64 = 80;

/// A timer of shipping.
pub(crate) enum ShippingEvent {
    /// The shippers are polled.
    Tick,
    /// The request with this number times out.
    Timeout(u64),
    /// The relay for the request with this number stops waiting for further replicas.
    GraceOver(u64),
}

/// A message of shipping. A response has the number of its request.
#[derive(Clone)]
pub(crate) enum ShippingMessage {
    Request {
        number: u64,
        /// The sender's id and index.
        from: (NodeId, usize),
        /// The node that the sender expects at the address.
        to: NodeId,
        request: ShippingRequest,
    },
    Response(u64, ShippingResponse),
}

/// The shippers, relays and requests of all running nodes.
#[derive(Default)]
pub(crate) struct ShippingRun {
    shippers: BTreeMap<usize, Shipper>,
    /// By the number of the request that each relay serves.
    relays: BTreeMap<u64, Relaying>,
    /// Each request in flight, with the index of its sender.
    calls: BTreeMap<u64, (usize, Caller)>,
    last_call: u64,
    ticks: u64,
}

struct Relaying {
    at: usize,
    /// The index of the shipper's node.
    sender: usize,
    relay: Relay,
}

/// The recipient of a response.
enum Caller {
    /// The shipper, with its own number for the request.
    Shipper(u64),
    /// A relay, with the replica that it has asked.
    Relay(u64, NodeId),
}

impl Regions {
    pub(super) fn on_shipping_event(
        &mut self,
        sim: &mut Sim,
        control: &mut ControlPlane,
        event: ShippingEvent,
    ) {
        match event {
            ShippingEvent::Tick => self.tick_shippers(sim, control),
            ShippingEvent::Timeout(number) => self.end_shipping_call(sim, number, None),
            ShippingEvent::GraceOver(number) => self.finish_relay(sim, number),
        }
    }

    pub(crate) fn on_shipping_message(
        &mut self,
        sim: &mut Sim,
        at: usize,
        message: ShippingMessage,
    ) {
        match message {
            ShippingMessage::Request {
                number,
                from,
                to,
                request,
            } => self.serve_shipping(sim, (at, to), from, number, request),
            ShippingMessage::Response(number, response) => {
                self.end_shipping_call(sim, number, Some(response));
            }
        }
    }

    /// Drops the shipper, the relays and the requests of a member that has stopped.
    pub(super) fn drop_shipping(&mut self, at: usize) {
        let run = &mut self.shipping;
        run.shippers.remove(&at);
        run.relays.retain(|_, relaying| relaying.at != at);
        run.calls.retain(|_, (sender, _)| *sender != at);
    }

    fn tick_shippers(&mut self, sim: &mut Sim, control: &mut ControlPlane) {
        schedule_region(sim, TICK, RegionEvent::Shipping(ShippingEvent::Tick));
        self.shipping.ticks += 1;
        if self.shipping.ticks.is_multiple_of(TICKS_PER_CHECK) {
            self.crossings.check_queues(sim);
            sim.nodes.iter_mut().for_each(|one| one.show(sim.now));
            self.crossings.check_lag(sim);
        }
        if self.shipping.ticks.is_multiple_of(TICKS_PER_CHANGE) {
            for command in limit_changes(sim) {
                control.propose(sim, command);
            }
        }
        for at in 0..sim.nodes.len() {
            let is_paused = sim.nodes[at].paused_until > sim.now;
            let node = sim.node(at).filter(|_| !is_paused);
            let Some(node) = node.filter(|node| node.shipping().has_work()) else {
                continue;
            };
            let now = sim.time();
            let shipper = self.shipping.shippers.entry(at);
            for call in shipper.or_insert_with(|| Shipper::new(node)).poll(now) {
                let ShipperCall {
                    number,
                    to,
                    request,
                } = call;
                self.call_shipping(sim, at, Caller::Shipper(number), to, request);
            }
        }
    }

    fn call_shipping(
        &mut self,
        sim: &mut Sim,
        at: usize,
        caller: Caller,
        to: NodeId,
        request: ShippingRequest,
    ) {
        let patience = match caller {
            Caller::Shipper(_) => SHIP_PATIENCE,
            Caller::Relay(..) => FORWARD_PATIENCE,
        };
        let run = &mut self.shipping;
        run.last_call += 1;
        let number = run.last_call;
        run.calls.insert(number, (at, caller));
        let timeout = RegionEvent::Shipping(ShippingEvent::Timeout(number));
        schedule_region(sim, patience, timeout);
        if let (Some(node), Some(address)) = (sim.node(at), sim.nodes.address(at, to)) {
            let message = ShippingMessage::Request {
                number,
                from: (node.identity().node, at),
                to,
                request,
            };
            sim.send(at, address, Message::Shipping(message));
        }
    }

    fn serve_shipping(
        &mut self,
        sim: &mut Sim,
        (at, expected): (usize, NodeId),
        (from, sender): (NodeId, usize),
        number: u64,
        request: ShippingRequest,
    ) {
        // A connection's handshake refuses another node that has taken over the address.
        let node = sim.node(at).filter(|node| node.identity().node == expected);
        let Some(node) = node.filter(|node| node.admits_peer(from)) else {
            return;
        };
        match node.shipping().serve(node.now(), from, request) {
            None => {}
            Some(Served::Reply(response)) => {
                self.crossings.note_arrived(sim, at, &node);
                let response = ShippingMessage::Response(number, response);
                sim.send(at, sender, Message::Shipping(response));
            }
            Some(Served::Relay(relay, forwards)) => {
                let relaying = Relaying { at, sender, relay };
                self.shipping.relays.insert(number, relaying);
                if forwards.is_empty() {
                    self.finish_relay(sim, number);
                }
                for (to, request) in forwards {
                    self.call_shipping(sim, at, Caller::Relay(number, to), to, request);
                }
            }
        }
    }

    /// Handles the response to a request, or its timeout if `response` is `None`.
    fn end_shipping_call(
        &mut self,
        sim: &mut Sim,
        number: u64,
        response: Option<ShippingResponse>,
    ) {
        let Some((at, caller)) = self.shipping.calls.remove(&number) else {
            return;
        };
        sim.nodes[at].show(sim.now);
        let (now, run) = (sim.time(), &mut self.shipping);
        match caller {
            Caller::Shipper(number) => {
                if let Some(shipper) = run.shippers.get_mut(&at) {
                    shipper.on_response(now, number, response);
                }
            }
            Caller::Relay(number, replica) => {
                let Some(Relaying { relay, .. }) = run.relays.get_mut(&number) else {
                    return;
                };
                relay.on_response(replica, response);
                if relay.is_complete() {
                    self.finish_relay(sim, number);
                } else if relay.is_decided() {
                    let event = RegionEvent::Shipping(ShippingEvent::GraceOver(number));
                    schedule_region(sim, GRACE, event);
                }
            }
        }
    }

    fn finish_relay(&mut self, sim: &mut Sim, number: u64) {
        if let Some(Relaying { at, sender, relay }) = self.shipping.relays.remove(&number)
            && let Some(node) = sim.node(at)
        {
            let response = ShippingMessage::Response(number, relay.finish(node.now()));
            sim.send(at, sender, Message::Shipping(response));
        }
    }
}
