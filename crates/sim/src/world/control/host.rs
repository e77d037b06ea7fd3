//! The simulator's host of the control plane: turns effects into events, and shows them to checkers.

use std::sync::Arc;

use ringwood_control::topology::Namespace;
use ringwood_lsm::Ticket;
use ringwood_node::cluster::runner::{Host, Response, Step, run_effect};
use ringwood_node::{
    Cluster, ClusterEffect as Effect, ClusterMessage, JoinResponse, ProposeResponse, StopReason,
};
use ringwood_protocol::causality::Path;
use ringwood_protocol::view::View;
use ringwood_types::NodeId;

use super::{ControlMessage, ControlPlane, schedule_result};
use crate::member::Waiting;
use crate::mix::Aim;
use crate::world::checks::contents::{check_cleanup, check_rebuild_sources};
use crate::world::state::Sim;
use crate::world::{Event, Message};

/// The number of a page request whose result no state machine waits for.
const NO_NUMBER: u64 = u64::MAX;

/// The environment of the node with the index `at`.
pub(super) struct SimHost<'a> {
    pub(super) control: &'a mut ControlPlane,
    pub(super) sim: &'a mut Sim,
    pub(super) at: usize,
}

impl Host for SimHost<'_> {
    fn cluster(&mut self) -> Option<&mut Cluster> {
        Some(&mut self.sim.nodes[self.at].up.as_mut()?.cluster)
    }

    fn intercept(&mut self, effect: Effect) -> Option<Effect> {
        let sim = &mut *self.sim;
        match &effect {
            Effect::Propose { propose, .. } => {
                check_rebuild_sources(sim, self.at, &propose.0.command);
            }
            &Effect::PullChunk {
                partition,
                source,
                path: Path::Full,
                ..
            } if sim.hits(Aim::RepairWhileFilled, 0.3) => {
                let repair = Effect::PullChunk {
                    partition,
                    number: NO_NUMBER,
                    source,
                    path: Path::Fast,
                };
                run_effect(self, repair);
            }
            Effect::PlanRebalance(_) => sim.report.rebalances += u64::from(sim.began > 0),
            Effect::Purge {
                partition, stable, ..
            } => {
                let node = sim.nodes.running_node(self.at)?;
                let statuses = &mut self.control.statuses;
                statuses.check_purge(sim, &node, *partition, stable);
            }
            Effect::CleanUp { partition } => {
                check_cleanup(sim, self.at, *partition);
                sim.nodes[self.at].said.remove(partition);
            }
            #[cfg(feature = "plant")]
            Effect::Unhealthy(peers) => crate::world::planted::on_suspicion(sim, peers.keys()),
            _ => {}
        }
        Some(effect)
    }

    fn send(&mut self, to: NodeId, message: ClusterMessage) {
        let me = self.cluster().expect("it is up").id();
        if let Some(to) = self.sim.nodes.address(self.at, to) {
            let message = ControlMessage::OneWay(me, self.at, message);
            self.sim.send(self.at, to, Message::Control(message));
        }
    }

    fn spawn(&mut self, task: Step) {
        if let Some(input) = self.control.advance(self.sim, self.at, task) {
            schedule_result(self.sim, self.at, input);
        }
    }

    fn reply_to_propose(&mut self, call_id: u64, answer: ProposeResponse) {
        let response = Response::Propose(answer);
        self.control.reply(self.sim, self.at, call_id, response);
    }

    fn reply_to_join(&mut self, call_id: u64, answer: JoinResponse) {
        let response = Response::Join(answer);
        self.control.reply(self.sim, self.at, call_id, response);
    }

    fn await_write(&mut self, number: u64, ticket: Ticket) {
        self.sim.persist(self.at, ticket, Waiting::Cluster(number));
    }

    fn submit_view(&mut self, view: Arc<View>, namespaces: Option<Vec<Namespace>>) {
        let sim = &mut *self.sim;
        let member = self.at;
        self.control.epochs.check_committed(sim, member);
        let changes = std::mem::take(&mut self.control.epochs.changes);
        sim.report.given_up += changes.given_up;
        sim.report.returned += changes.returned;
        if changes.has_move {
            sim.note_upset();
        }
        if let Some(incarnations) = changes.discarded {
            let discarded = sim.promises.losses.discarded.get_or_insert_default();
            discarded.extend(incarnations);
        }
        let life = sim.nodes[member].life;
        let up = sim.nodes[member].up.as_ref().expect("it is up");
        up.views.submit(view, namespaces);
        let takes = 1 + sim.random.below(sim.mix.disk_max);
        sim.schedule(takes, Event::ApplyView { member, life });
    }

    fn stop(&mut self, reason: StopReason) {
        self.control.on_self_stop(self.sim, self.at, reason);
    }
}
