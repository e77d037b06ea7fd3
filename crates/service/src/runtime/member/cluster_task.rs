//! The cluster task: the single owner of the [`Cluster`] state machine.
//!
//! The task feeds commands, peer messages and timer events to the state machine, and is the [`Host`]
//! of its effects. Effects that wait for the network or the disk run on other tasks, which send
//! their results back as inputs.

use std::collections::HashMap;
use std::sync::Arc;

use ringwood_control::topology::{Namespace, Outcome};
use ringwood_lsm::Ticket;
use ringwood_node::cluster::runner::{Host, Step, run_effects};
use ringwood_node::{
    Cluster, ClusterInput as Input, ClusterMessage, JoinResponse, ProposeResponse, StopReason,
};
use ringwood_protocol::Time;
use ringwood_protocol::raft;
use ringwood_protocol::view::View;
use ringwood_types::NodeId;
use ringwood_wire::{Encoded, Kind};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until};

use super::command::ClusterCommand;
use super::task_driver::TaskDriver;
use super::topology_applier::TopologyApplier;
use crate::task::spawn;

/// The state of the cluster task.
pub(super) struct ClusterTask {
    pub(super) cluster: Cluster,
    pub(super) tasks: Arc<TaskDriver>,
    pub(super) commands: mpsc::UnboundedReceiver<ClusterCommand>,
    pub(super) applier: Arc<TopologyApplier>,
    pub(super) stopped: watch::Sender<Option<StopReason>>,
    /// The origin of the [`Time`] values that the state machine uses.
    pub(super) started: Instant,
    pub(super) waiting: PendingReplies,
}

/// Reply channels of the requests that the state machine has not answered yet, by request number.
#[derive(Default)]
pub(super) struct PendingReplies {
    last: u64,
    proposed: HashMap<u64, oneshot::Sender<ProposeResponse>>,
    joined: HashMap<u64, oneshot::Sender<JoinResponse>>,
    decided: HashMap<u64, oneshot::Sender<Option<Outcome>>>,
}

impl PendingReplies {
    fn next(&mut self) -> u64 {
        self.last += 1;
        self.last
    }
}

impl ClusterTask {
    /// Runs until the command channel closes or the node must stop.
    pub(super) async fn run(mut self) {
        run_effects(&mut self);
        while self.stopped.borrow().is_none() {
            let deadline = self.cluster.next_deadline();
            let due = deadline.map(|time| self.started + time.since(Time::ZERO));
            let command = tokio::select! {
                command = self.commands.recv() => command,
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {
                    Some(ClusterCommand::Input(Input::Wake))
                }
            };
            let Some(command) = command else { return };
            self.handle(command);
            // Drain the queue before waiting again: several commands can often share one write.
            while let Ok(command) = self.commands.try_recv() {
                self.handle(command);
            }
        }
    }

    fn now(&self) -> Time {
        Time::ZERO.after(self.started.elapsed())
    }

    fn handle(&mut self, command: ClusterCommand) {
        let now = self.now();
        let input = match command {
            ClusterCommand::Input(input) => input,
            ClusterCommand::ForwardedProposal(from, propose, answer) => {
                let call_id = self.waiting.next();
                self.waiting.proposed.insert(call_id, answer);
                Input::ProposeRequested {
                    call_id,
                    from,
                    propose,
                }
            }
            ClusterCommand::JoinRequest(join, answer) => {
                let call_id = self.waiting.next();
                self.waiting.joined.insert(call_id, answer);
                Input::JoinRequested { call_id, join }
            }
            ClusterCommand::Propose {
                command,
                within,
                answer,
            } => {
                let tag = self.waiting.next();
                self.waiting.decided.insert(tag, answer);
                let until = now.after(within);
                Input::Propose {
                    tag,
                    command,
                    until,
                }
            }
            // The caller may have stopped waiting.
            ClusterCommand::ReportRequest(answer) => {
                return drop(answer.send(self.cluster.report(now)));
            }
            ClusterCommand::VersionRequest(answer) => {
                let _ = answer.send(self.cluster.version_report());
                return;
            }
            ClusterCommand::Inspect(look) => return look(&self.cluster),
        };
        self.cluster.handle(now, input);
        run_effects(self);
    }
}

impl Host for ClusterTask {
    fn cluster(&mut self) -> Option<&mut Cluster> {
        Some(&mut self.cluster)
    }

    fn send(&mut self, to: NodeId, message: ClusterMessage) {
        let (kind, payload) = encode(&message);
        self.tasks.peers.send(to, kind, payload);
    }

    fn spawn(&mut self, task: Step) {
        spawn(Arc::clone(&self.tasks).run(task));
    }

    fn spawn_transfer(&mut self, task: Step) {
        spawn(Arc::clone(&self.tasks).run_transfer(task));
    }

    fn reply_to_propose(&mut self, call_id: u64, answer: ProposeResponse) {
        reply(self.waiting.proposed.remove(&call_id), answer);
    }

    fn reply_to_join(&mut self, call_id: u64, answer: JoinResponse) {
        reply(self.waiting.joined.remove(&call_id), answer);
    }

    fn end_proposal(&mut self, tag: u64, outcome: Option<Outcome>) {
        reply(self.waiting.decided.remove(&tag), outcome);
    }

    fn await_write(&mut self, number: u64, ticket: Ticket) {
        let tasks = Arc::clone(&self.tasks);
        spawn(async move {
            let result = ticket.await.map(drop);
            tasks.report(Input::Written { number, result });
        });
    }

    fn update_addresses(&mut self) {
        let peers = &self.tasks.peers;
        if let Some(topology) = self.cluster.topology() {
            peers.version_floor().raise(topology.protocol());
        }
        (peers.version_floor()).require_newest(self.cluster.awaits_floor());
        for (node, address) in self.cluster.addresses() {
            peers.set_address(node, &address);
        }
    }

    fn submit_view(&mut self, view: Arc<View>, namespaces: Option<Vec<Namespace>>) {
        self.applier.submit(view, namespaces);
    }

    fn stop(&mut self, why: StopReason) {
        tracing::error!(%why, "stopping this node");
        self.stopped.send_replace(Some(why));
    }
}

fn reply<T>(caller: Option<oneshot::Sender<T>>, answer: T) {
    // The caller may have stopped waiting.
    let _ = caller.map(|caller| caller.send(answer));
}

fn encode(message: &ClusterMessage) -> (Kind, Vec<u8>) {
    match message {
        ClusterMessage::Raft(message) => {
            let kind = match message.body {
                raft::Body::Snapshot { .. } => Kind::ConsensusSnapshot,
                _ => Kind::Consensus,
            };
            (kind, message.to_vec())
        }
        ClusterMessage::Swim(message) => (Kind::Membership, message.to_vec()),
    }
}
