//! The driver of shipping: runs each node's shipper and relays, and carries their messages.
//!
//! In some runs the operator makes the queues so small that they overflow, or limits the lag. Both
//! settings are restored when the faults end.

use std::collections::BTreeMap;

use ringwood_node::{Relay, Served, Shipper, ShipperCall, ShippingRequest, ShippingResponse};
use ringwood_protocol::topology::{Command, Settings};
use ringwood_types::NodeId;

use super::super::{Message, World};
use super::RegionEvent;
use crate::queue::{Moment, SECOND};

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
/// The lag of a healthy cluster whose clients are still writing, in milliseconds.
const HEALTHY_LAG_MS: u64 = 1000;

/// A timer of shipping.
pub(in crate::world) enum ShippingEvent {
    /// The shippers are polled.
    Tick,
    /// The request with this number times out.
    Timeout(u64),
    /// The relay for the request with this number stops waiting for further replicas.
    GraceOver(u64),
}

/// A message of shipping. A response has the number of its request.
#[derive(Clone)]
pub(in crate::world) enum ShippingMessage {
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
pub(super) struct ShippingRun {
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

impl World {
    pub(super) fn on_shipping_event(&mut self, event: ShippingEvent) {
        match event {
            ShippingEvent::Tick => self.tick_shippers(),
            ShippingEvent::Timeout(number) => self.end_shipping_call(number, None),
            ShippingEvent::GraceOver(number) => self.finish_relay(number),
        }
    }

    pub(in crate::world) fn on_shipping_message(&mut self, at: usize, message: ShippingMessage) {
        match message {
            ShippingMessage::Request {
                number,
                from,
                to,
                request,
            } => self.serve_shipping((at, to), from, number, request),
            ShippingMessage::Response(number, response) => {
                self.end_shipping_call(number, Some(response));
            }
        }
    }

    /// Drops the shipper, the relays and the requests of a member that has stopped.
    pub(in crate::world) fn drop_shipping(&mut self, at: usize) {
        let run = &mut self.regions.shipping;
        run.shippers.remove(&at);
        run.relays.retain(|_, relaying| relaying.at != at);
        run.calls.retain(|_, (sender, _)| *sender != at);
    }

    /// Describes why shipping has not recovered. During the faults a lag is no defect, and must not
    /// keep further faults from happening.
    pub(in crate::world) fn shipping_lacks(&self) -> Option<String> {
        self.mix.regions.filter(|_| self.healing)?;
        if !self.limit_changes().is_empty() {
            return Some("the limits of shipping are not restored".to_owned());
        }
        let allowed_ms = if self.finishing { 0 } else { HEALTHY_LAG_MS };
        self.members.iter().enumerate().find_map(|(at, member)| {
            let mut regions = member.serving()?.shipping().report().regions.into_iter();
            let behind = regions.find(|one| {
                one.partitions_flagged > 0 || one.lag_ms.is_none_or(|lag| lag > allowed_ms)
            })?;
            Some(format!("n{at} has not shipped everything: {behind:?}"))
        })
    }

    fn tick_shippers(&mut self) {
        self.schedule_region(TICK, RegionEvent::Shipping(ShippingEvent::Tick));
        self.regions.shipping.ticks += 1;
        if self.regions.shipping.ticks.is_multiple_of(TICKS_PER_CHECK) {
            self.check_queues();
            self.check_lag();
        }
        if self.regions.shipping.ticks.is_multiple_of(TICKS_PER_CHANGE) {
            for command in self.limit_changes() {
                self.propose(command);
            }
        }
        for at in 0..self.members.len() {
            let is_paused = self.members[at].paused_until > self.now;
            let node = self.node(at).filter(|_| !is_paused);
            let Some(node) = node.filter(|node| node.shipping().has_work()) else {
                continue;
            };
            let now = self.time();
            let shipper = self.regions.shipping.shippers.entry(at);
            for call in shipper.or_insert_with(|| Shipper::new(node)).poll(now) {
                let ShipperCall {
                    number,
                    to,
                    request,
                } = call;
                self.call_shipping(at, Caller::Shipper(number), to, request);
            }
        }
    }

    /// Returns the commands that give the cluster the limits that it should have now.
    fn limit_changes(&self) -> Vec<Command> {
        let (Some(regions), Some(topology)) = (self.mix.regions, self.topology()) else {
            return Vec::new();
        };
        // The run's other settings are committed first.
        let has_faults = !self.healing && self.now > self.began + 2 * SECOND;
        let before = *topology.settings();
        let small_queues = regions.queue_len_max.filter(|_| has_faults);
        let after = Settings {
            hint_bytes_max: small_queues.unwrap_or(Settings::default().hint_bytes_max),
            ..before
        };
        let seconds = if has_faults {
            regions.max_lag_seconds
        } else {
            0
        };
        let settings = (after != before).then_some(Command::SetSettings { before, after });
        let has_other_limit = topology.regions().max_lag_seconds() != seconds;
        let limit = has_other_limit.then_some(Command::SetMaxLag { seconds });
        settings.into_iter().chain(limit).collect()
    }

    fn call_shipping(&mut self, at: usize, caller: Caller, to: NodeId, request: ShippingRequest) {
        let patience = match caller {
            Caller::Shipper(_) => SHIP_PATIENCE,
            Caller::Relay(..) => FORWARD_PATIENCE,
        };
        let run = &mut self.regions.shipping;
        run.last_call += 1;
        let number = run.last_call;
        run.calls.insert(number, (at, caller));
        let timeout = RegionEvent::Shipping(ShippingEvent::Timeout(number));
        self.schedule_region(patience, timeout);
        if let (Some(node), Some(address)) = (self.node(at), self.address(at, to)) {
            let message = ShippingMessage::Request {
                number,
                from: (node.identity().node, at),
                to,
                request,
            };
            self.send(at, address, Message::Shipping(message));
        }
    }

    fn serve_shipping(
        &mut self,
        (at, expected): (usize, NodeId),
        (from, sender): (NodeId, usize),
        number: u64,
        request: ShippingRequest,
    ) {
        // A connection's handshake refuses another node that has taken over the address.
        let node = self
            .node(at)
            .filter(|node| node.identity().node == expected);
        let Some(node) = node.filter(|node| node.admits_peer(from)) else {
            return;
        };
        match node.shipping().serve(node.now(), from, request) {
            None => {}
            Some(Served::Reply(response)) => {
                self.note_arrived(at, &node);
                let response = ShippingMessage::Response(number, response);
                self.send(at, sender, Message::Shipping(response));
            }
            Some(Served::Relay(relay, forwards)) => {
                let relaying = Relaying { at, sender, relay };
                self.regions.shipping.relays.insert(number, relaying);
                if forwards.is_empty() {
                    self.finish_relay(number);
                }
                for (to, request) in forwards {
                    self.call_shipping(at, Caller::Relay(number, to), to, request);
                }
            }
        }
    }

    /// Handles the response to a request, or its timeout if `response` is `None`.
    fn end_shipping_call(&mut self, number: u64, response: Option<ShippingResponse>) {
        let Some((at, caller)) = self.regions.shipping.calls.remove(&number) else {
            return;
        };
        self.members[at].show(self.now);
        let (now, run) = (self.time(), &mut self.regions.shipping);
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
                    self.finish_relay(number);
                } else if relay.is_decided() {
                    let event = RegionEvent::Shipping(ShippingEvent::GraceOver(number));
                    self.schedule_region(GRACE, event);
                }
            }
        }
    }

    fn finish_relay(&mut self, number: u64) {
        if let Some(Relaying { at, sender, relay }) = self.regions.shipping.relays.remove(&number)
            && let Some(node) = self.node(at)
        {
            let response = ShippingMessage::Response(number, relay.finish(node.now()));
            self.send(at, sender, Message::Shipping(response));
        }
    }
}
