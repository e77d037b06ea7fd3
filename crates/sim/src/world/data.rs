//! The data plane of eventual namespaces: runs coordinators, and executes their requests on replicas.

mod intents;
pub(super) mod lanes;
mod minting;
pub(super) mod streams;

use std::collections::BTreeMap;

use ringwood_node::{Deferred, Node, PeerReply, ReplicaCall, ReplicaExecution};
use ringwood_protocol::quorum::Failure;

use super::checks::contents::check_group;
use super::cold_data::complete_reads;
#[cfg(feature = "plant")]
use super::planted;
use super::state::Sim;
use super::{Event, Message};
use crate::member::{CallId, Group, Waiting};
use crate::mix::Aim;
use crate::queue::Moment;
use intents::Intents;
use lanes::{LaneId, Lanes};
use minting::Minting;
use streams::Streams;

/// A request in flight from a coordinator to a replica.
struct Call {
    lane: LaneId,
    call: ReplicaCall,
    /// The writes that the replica must store atomically.
    stores: Option<Group>,
    /// Whether the sender's own replica must reject the request because of its epoch.
    is_fenced: bool,
}

/// The coordinators and the replica requests in flight.
#[derive(Default)]
pub(crate) struct DataPlane {
    calls: BTreeMap<CallId, Call>,
    /// Requests to assign versions, tracked even after the coordinator has stopped waiting.
    minting: BTreeMap<CallId, Minting>,
    intents: Intents,
    streams: Streams,
    lanes: Lanes,
}

impl DataPlane {
    pub(super) fn continue_execution(
        &mut self,
        sim: &mut Sim,
        member: usize,
        from: usize,
        call: CallId,
        serving: ReplicaExecution,
    ) {
        if let ReplicaExecution::Reply(reply) | ReplicaExecution::Pending(_, reply) = &serving
            && let PeerReply::Minted(version) = reply
        {
            self.record_minted(sim, member, call, *version);
        }
        let is_early = matches!(serving, ReplicaExecution::Early(_));
        match serving {
            ReplicaExecution::Reply(reply) => self.send_reply(sim, member, from, call, reply),
            ReplicaExecution::Pending(ticket, reply) => {
                #[cfg(feature = "plant")]
                if planted::replies_before_sync(sim, &reply) {
                    self.send_reply(sim, member, from, call, reply.clone());
                }
                if let PeerReply::Minted(_) = reply {
                    sim.aim_crash(Aim::CrashBeforeSync, member);
                }
                sim.persist(member, ticket, Waiting::Reply(call, from, reply));
            }
            ReplicaExecution::Behind(ticket, deferred) => {
                sim.persist(member, ticket, Waiting::Behind(call, from, deferred));
            }
            ReplicaExecution::Blocking(deferred) | ReplicaExecution::Early(deferred) => {
                let wait = match is_early {
                    true => Moment::from(ReplicaExecution::EARLY.subsec_micros()),
                    false => sim.random.below(sim.mix.disk_max),
                };
                let life = sim.nodes[member].life;
                let event = Event::Run(member, life, from, call, deferred);
                sim.schedule(wait, event);
            }
        }
    }

    pub(super) fn run_deferred(
        &mut self,
        sim: &mut Sim,
        member: usize,
        life: u64,
        from: usize,
        call: CallId,
        mut deferred: Deferred,
    ) {
        if sim.nodes[member].life != life {
            return;
        }
        if let Some(node) = sim.node(member) {
            let serving = if let Some(fetch) = deferred.fetch().filter(|_| sim.mix.cold_data) {
                complete_reads(sim, fetch);
                deferred.resume(node.now())
            } else {
                deferred.run(node.now())
            };
            self.continue_execution(sim, member, from, call, serving);
        }
    }

    pub(super) fn send_reply(
        &mut self,
        sim: &mut Sim,
        member: usize,
        from: usize,
        call: CallId,
        reply: PeerReply,
    ) {
        let Some(node) = sim.node(member) else {
            return;
        };
        if let Some(reply) = self.complete_in_batch(sim, member, call, reply) {
            self.check_reply(sim, member, &node, call, &reply);
            let answer = node.replica().wrap_reply(reply);
            sim.send(member, from, Message::Response { call, answer });
        }
    }

    /// Checks a replica's response at the moment when it is sent.
    fn check_reply(
        &mut self,
        sim: &mut Sim,
        member: usize,
        node: &Node,
        call: CallId,
        reply: &PeerReply,
    ) {
        match *reply {
            PeerReply::Minted(version) => self.check_dots(sim, member, node, call, version),
            PeerReply::HintStored if !sim.nodes[member].stores_data() => {
                let what = format!("the coordinator n{member} stores a hint or an intent");
                sim.violate(14, what);
            }
            PeerReply::Stored(_) => {
                if let Some(group) = self
                    .calls
                    .get_mut(&call)
                    .and_then(|call| call.stores.take())
                {
                    check_group(sim, member, &group);
                }
            }
            PeerReply::Failed(Failure::DiskFailed) => sim.report.disk_failed += 1,
            _ => {}
        }
    }

    /// Drops the coordinators and the batches of a member that has stopped.
    pub(super) fn drop_member(&mut self, member: usize) {
        self.lanes.drop_member(member);
        self.streams.drop_member(member);
    }
}
