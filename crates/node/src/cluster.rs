//! The control plane of a node: the sans-I/O state machine that makes it a member of a cluster.
//!
//! [`Cluster`] combines three state machines: the metadata Raft group, which commits the topology;
//! the SWIM failure detector; and the anti-entropy scheduler. It takes [`Input`]s and emits
//! [`Effect`]s (both in `interface`). The [`runner`] performs the effects, and its host sends the
//! messages and waits for the disk. Client requests do not pass through the control plane.
//!
//! This file routes events between the components. Each component owns its state, and receives the
//! shared state as a `Context`.
//!
//! | Runs on | Component | Job |
//! |---|---|---|
//! | every node | `registration`, `rollback_check` | registers this boot; detects a stale directory |
//! | every node | `registration::protections` | refuses to serve without the protections that the cluster demands |
//! | a sole voter | `sole_voter` | isolates peers that may belong to a later history |
//! | every node | `clock_skew` | compares this node's clock with those of its peers |
//! | every node | `view_publisher` | passes the committed topology to the data path |
//! | every node | `moves` | advances the moves and rebuilds in which this node takes part |
//! | the leader | `admission` | admits new nodes, and readmits members that have lost data |
//! | the leader | `reconciler` | chooses voters, places replicas, rebalances, runs incarnation GC |
//! | the leader | `feature_gate` | records the protocol version that all members support |
//!
//! # Invariants
//! - `cluster-1`: a command is applied once, however often it is retried, and its proposer is given
//!   the true outcome.
//! - `cluster-2` (1, 7, 10): a node serves data only after its boot id has been registered in place
//!   of one that its disk knows. The disk is stale if it does not know the last registered boot id,
//!   if peers hold later writes of it, if it never began an incarnation that it is to serve, or if
//!   it lacks deletes that all replicas have seen. A stale disk has lost acknowledged writes, so
//!   the node first takes new incarnations. A node stops if a later boot is registered for it.
//! - `cluster-3`: no node takes the place of a member that still responds.

mod admission;
mod bootstrap;
mod clock_skew;
mod context;
mod feature_gate;
mod health;
mod interface;
mod message;
mod moves;
mod outbox;
mod peers;
mod quotas;
mod reconciler;
mod registration;
mod report;
mod rollback_check;
pub mod runner;
mod shards;
mod sole_voter;
mod status;
mod view_publisher;
mod voters;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ringwood_control::topology::{
    Command, CommandId, Outcome, Refused, Request, Settings, Topology,
};
use ringwood_protocol::Time;
use ringwood_protocol::handoff::HintQueue;
use ringwood_protocol::streaming::{Failure, Page};
use ringwood_protocol::swim::{self, State};
use ringwood_types::{NodeId, PartitionId};

use crate::anti_entropy::scheduler::{self, Scheduler};
use crate::anti_entropy::streaming::StatusResponse;
use crate::injected_bugs::{Plant, is_planted};
use crate::metadata::{self, ProposalResult};
use crate::node::slow_peers::OpClass;

pub use crate::node::space::{SpaceRequest, used_space};
pub use interface::{Effect, Input, Message, PlanRequest, StopReason};
pub use message::{
    JoinRequest, JoinResponse, ProposeRequest, ProposeResponse, VersionReport, VersionRequest,
};
pub use quotas::{ClusterQuotas, Usage};
pub use report::{NodeReport, ReportRequest};
pub use ringwood_control::NodeInfo;
pub use rollback_check::StartupBlocker;
pub use shards::{
    CopyCondition, CopyReport, GroupSurvey, HomeChange, HomeObstacle, ShardsReport, ShardsRequest,
    growth,
};

use admission::Admission;
use clock_skew::ClockSkew;
use context::Context;
use feature_gate::FeatureGate;
use moves::{Moves, Pacer};
use outbox::{PendingRpc, Purpose, StatusPurpose};
use reconciler::Reconciler;
use registration::Registration;
use registration::protections::ProtectionGate;
use view_publisher::ViewPublisher;

/// The interval of the periodic work.
const TICK: Duration = Duration::from_millis(100);

/// The control plane of one node: its membership in a cluster.
#[derive(Debug)]
pub struct Cluster {
    cx: Context,
    registration: Registration,
    protections: ProtectionGate,
    clock_skew: ClockSkew,
    view_publisher: ViewPublisher,
    moves: Moves,
    renewals: moves::Renewals,
    refills: moves::Refills,
    pacer: Pacer,
    admission: Admission,
    reconciler: Reconciler,
    feature_gate: FeatureGate,
    anti_entropy: Scheduler,
    /// Commands that peers have forwarded to this node, each with the request that awaits it.
    forwarded: BTreeMap<CommandId, u64>,
    /// The cluster settings that the components currently use.
    settings: Settings,
    next_tick: Time,
}

impl Cluster {
    /// Processes one input. Perform the resulting effects with [`runner::run_effects`].
    pub fn handle(&mut self, now: Time, input: Input) {
        if !self.cx.outbox.has_stopped() {
            self.process(now, input);
            self.publish_tokens();
        }
    }

    fn process(&mut self, now: Time, input: Input) {
        let cx = &mut self.cx;
        match input {
            Input::Wake => {}
            Input::Superseded { generation } => {
                return self.registration.on_superseded(cx, generation);
            }
            Input::PeerAddress { node, address } => {
                cx.peers.learn_address(&mut cx.outbox, node, address)
            }
            Input::Received { from, message } => self.on_message(now, from, message),
            Input::Written { number, result } => cx.on_log_written(now, number, result),
            Input::Propose {
                tag,
                command,
                until,
            } => (cx.outbox.proposals).add(now, command, Purpose::Client(tag), until),
            Input::ProposeRequested {
                call_id,
                from,
                propose,
            } => {
                self.on_propose_request(now, call_id, from, propose);
            }
            Input::JoinRequested { call_id, join } => {
                admission::on_join_request(cx, &self.registration, now, call_id, join);
            }
            Input::ProposeReplied { number, answer } => {
                self.on_propose_response(now, number, answer)
            }
            Input::JoinReplied { number, answer } => self.on_join_response(now, number, answer),
            Input::StatusReplied { number, response } => {
                self.on_status_response(now, number, response)
            }
            Input::VersionReplied { number, report } => {
                self.feature_gate.on_report(cx, number, report);
            }
            Input::SpaceReplied { number, report } => {
                self.reconciler.survey.on_report(cx, number, report);
            }
            Input::RebalancePlanned(goal, plan) => self.reconciler.on_planned(cx, now, goal, *plan),
            Input::ChunkPulled {
                partition,
                number,
                result,
            } => self.on_chunk(now, partition, number, result),
            Input::HintsDelivered { number, result } => {
                self.schedule(now, scheduler::Input::HintsDelivered { number, result });
            }
            Input::HintsReceived { partition, is_gap } => {
                self.schedule(now, scheduler::Input::HintsReceived { partition, is_gap });
            }
            Input::ScrubRequested(partition) => {
                self.schedule(now, scheduler::Input::ScrubRequested(partition));
            }
            Input::Scrubbed(result) => self.schedule(now, scheduler::Input::Scrubbed(result)),
            Input::Refilled(doubts) => self.refills.on_end(cx, now, doubts),
            Input::Purged(span) => self.schedule(now, scheduler::Input::Purged(span)),
            Input::HandedOver(progress) => self.moves.on_handed_over(now, progress),
            Input::CleanedUp { partition, applied } => {
                self.moves.on_cleaned_up(cx, now, partition, applied);
            }
            Input::Change(change) => cx.metadata.handle(now, metadata::Input::Change(change)),
        }
        if self.cx.outbox.has_stopped() {
            return;
        }
        self.fire_timers(now);
        self.run_until_idle(now);
        if !self.cx.outbox.has_stopped() {
            self.schedule(now, scheduler::Input::Dispatch);
        }
    }

    /// INVARIANT tokens-3: passes the committed tokens to the request path, or withdraws them while
    /// this node may miss a revocation.
    fn publish_tokens(&self) {
        let cx = &self.cx;
        let is_registered =
            self.registration.is_registered() || is_planted(Plant::StoredTokensAccepted);
        let is_current = is_registered && cx.metadata.is_working() && !cx.outbox.has_stopped();
        let topology = cx.metadata.topology().filter(|_| is_current);
        (cx.node.tokens()).publish(topology.map(|topology| Arc::clone(topology.tokens())));
    }

    /// Returns the next effect. The owner must carry out the effects in this order.
    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.cx.outbox.pop()
    }

    /// Returns the time at which [`Input::Wake`] is due, or `None` if the node has stopped.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Time> {
        let cx = &self.cx;
        let deadlines = [
            // Suspended Raft is not woken, so its deadline would stay in the past.
            (cx.metadata.next_deadline()).filter(|_| !self.registration.suspends_raft(cx)),
            cx.health.detector.next_deadline(),
            cx.outbox.proposals.next_deadline(),
            self.anti_entropy.next_deadline(),
            self.pacer.next_deadline(),
        ];
        let first = deadlines
            .into_iter()
            .flatten()
            .fold(self.next_tick, Time::min);
        (!cx.outbox.has_stopped()).then_some(first)
    }

    fn fire_timers(&mut self, now: Time) {
        let is_due = |deadline: Option<Time>| deadline.is_some_and(|due| due <= now);
        let cx = &mut self.cx;
        if is_due(cx.metadata.next_deadline()) && !self.registration.suspends_raft(cx) {
            cx.metadata.handle(now, metadata::Input::Wake);
        }
        if is_due(cx.health.detector.next_deadline()) {
            cx.health.detector.handle(now, swim::Input::Wake);
        }
        self.schedule(now, scheduler::Input::Wake);
        if is_due(self.pacer.next_deadline()) {
            self.visit_partitions(now);
        }
        for purpose in self.cx.outbox.proposals.take_expired(now) {
            self.on_proposal_expired(purpose);
        }
        if self.next_tick <= now {
            self.next_tick = now.after(TICK);
            self.tick(now);
        }
    }

    fn tick(&mut self, now: Time) {
        self.enforce_protections(now);
        let cx = &mut self.cx;
        self.registration.tick(cx, now);
        self.clock_skew.tick(cx, now);
        if cx.is_below_floor() {
            if self.registration.is_leader(cx) {
                FeatureGate::raise_to_floor(cx, now);
            }
            return;
        }
        self.publish_view();
        let own_version = self.version_report();
        let cx = &mut self.cx;
        self.admission
            .tick(cx, now, self.registration.is_leader(cx));
        if self.registration.is_registered() {
            FeatureGate::propose_configured_hold(cx, now);
            self.refills.tick(cx, now);
            self.renewals
                .tick(cx, now, self.registration.boot_ids().current());
        }
        if self.registration.is_leader(cx) {
            self.feature_gate.tick(cx, now, own_version);
            (self.reconciler).tick(cx, now, self.admission.is_readmitting());
        } else {
            self.reconciler.reset();
        }
        self.moves.advance(cx, &mut self.anti_entropy, now);
        self.moves.clean_up_leftovers(cx, &self.clock_skew);
        let store = &cx.node.shared.store;
        let due = store.review_garbage(now.since(Time::ZERO));
        let due = cx.node.intents().purgeable(due);
        let unhealthy = cx.health.unhealthy();
        self.schedule(now, scheduler::Input::Unhealthy(&unhealthy));
        self.schedule(now, scheduler::Input::GarbageDue(&due));
        self.report_shipping(now);
        let compared = std::mem::take(&mut self.cx.node.shared.arrivals.lock().compared);
        self.schedule(now, scheduler::Input::Compared(compared));
        self.schedule(now, scheduler::Input::Tick);
        self.offer_hints(now);
    }

    /// Routes the effects of Raft and the failure detector, and submits the proposals that are
    /// due, until none are left.
    fn run_until_idle(&mut self, now: Time) {
        loop {
            while let Some(effect) = self.cx.metadata.poll_effect() {
                self.on_metadata_effect(now, effect);
            }
            while let Some(effect) = self.cx.health.detector.poll_effect() {
                self.on_detector_effect(now, effect);
            }
            let due = self.cx.outbox.proposals.take_due(now);
            if due.is_empty() || self.cx.outbox.has_stopped() {
                return;
            }
            for request in due {
                self.submit(now, request);
            }
        }
    }

    /// Submits a proposal, or refuses it here if a member might be unable to decode it.
    fn submit(&mut self, now: Time, request: Request) {
        let purpose = self.cx.outbox.proposals.purpose(request.id);
        // INVARIANT protections-2: an anonymous client of this node must not change the cluster.
        if matches!(purpose, Some(Purpose::Client(_))) && !self.protections.is_open() {
            return self.cx.outbox.proposals.retry(now, request.id);
        }
        // The snapshot of an old protocol has no room for the effects of most commands. These two let the
        // members find each other.
        let is_registration = matches!(
            request.command,
            Command::Start { .. } | Command::SetNode { .. }
        );
        if self.cx.is_below_floor() && !is_registration {
            return self.cx.outbox.proposals.retry(now, request.id);
        }
        let check = |topology: &Topology| topology.check_supported(&request.command).err();
        match self.topology().and_then(check) {
            Some(refused) => self.on_committed(now, request.id, Err(refused)),
            None => {
                let is_leader = self.is_leader();
                self.cx.submit(now, request, is_leader);
            }
        }
    }

    fn on_message(&mut self, now: Time, from: NodeId, message: Message) {
        let cx = &mut self.cx;
        match message {
            Message::Raft(message) => {
                if !self.registration.on_raft_message(cx, now, from, &message) {
                    return;
                }
                // Only a leader's message proves membership: peers also answer the vote requests
                // of a removed node.
                if message.is_of_leader() {
                    cx.peers.on_leader_contact(now);
                }
                let received = metadata::Input::Received { from, message };
                cx.metadata.handle(now, received);
            }
            Message::Swim(message) => {
                let received = swim::Input::Received { from, message };
                cx.health.detector.handle(now, received);
            }
        }
    }

    fn on_metadata_effect(&mut self, now: Time, effect: metadata::Effect) {
        let cx = &mut self.cx;
        match effect {
            metadata::Effect::Send { to, .. } if !self.registration.admits(cx, to) => {}
            metadata::Effect::Send { to, message } => {
                let message = Message::Raft(message);
                cx.outbox.push(Effect::Send { to, message });
            }
            metadata::Effect::Write { number, ticket } => cx.await_log_write(number, ticket),
            metadata::Effect::TopologyChanged => self.on_topology(now),
            metadata::Effect::Decided(id, decided) => match (self.forwarded.remove(&id), decided) {
                (Some(call_id), decided) => {
                    let answer = match decided {
                        ProposalResult::Outcome(outcome) => ProposeResponse::Committed(outcome),
                        ProposalResult::NotLeader => {
                            ProposeResponse::NotLeader(cx.peers.leader(&cx.metadata))
                        }
                        ProposalResult::Unknown => ProposeResponse::Unknown,
                    };
                    cx.outbox.push(Effect::ReplyToPropose { call_id, answer });
                }
                (None, ProposalResult::Outcome(outcome)) => self.on_committed(now, id, outcome),
                (None, ProposalResult::NotLeader | ProposalResult::Unknown) => {
                    cx.outbox.proposals.retry(now, id)
                }
            },
        }
    }

    fn on_detector_effect(&mut self, now: Time, effect: swim::Effect) {
        match effect {
            swim::Effect::Send { to, message } => {
                let message = Message::Swim(message);
                self.cx.outbox.push(Effect::Send { to, message });
            }
            swim::Effect::Changed {
                node,
                from,
                to,
                why,
                ..
            } => {
                let name = self.cx.name_of(node);
                tracing::info!(node = name, %from, %to, %why, "a member's health has changed");
                if to == State::Healthy {
                    self.schedule(now, scheduler::Input::PeerRecovered(node));
                }
                self.cx.health.record(&mut self.cx.outbox, node, to);
            }
            swim::Effect::Propose { node, silent_for }
                if self.is_leader() && self.reconciler.may_give_up(&self.cx, now, node) =>
            {
                tracing::warn!(
                    node = self.cx.name_of(node),
                    ?silent_for,
                    "marking a member as permanently failed: it has been unresponsive for too long"
                );
                let by_operator = false;
                let command = Command::MarkPermanentlyFailed { node, by_operator };
                self.cx.outbox.propose(now, command);
            }
            swim::Effect::Propose { .. } => {}
            swim::Effect::Superseded { generation } => {
                self.registration.on_superseded(&mut self.cx, generation);
            }
        }
    }

    /// Brings every component up to date with a newly committed topology.
    fn on_topology(&mut self, now: Time) {
        let cx = &mut self.cx;
        let Some(topology) = cx.metadata.topology() else {
            return;
        };
        cx.peers.on_topology(topology);
        let (settings, members) = (*topology.settings(), health::members(topology));
        if settings != self.settings {
            self.settings = settings;
            let tuning = swim::Input::Tune(health::tuning(&settings));
            cx.health.detector.handle(now, tuning);
            cx.node.shared.hints.configure(&settings);
            cx.node.shared.store.region_hints.configure(&settings);
            let throughput = scheduler::Input::Throughput(settings.streaming_throughput);
            self.schedule(now, throughput);
        }
        let cx = &mut self.cx;
        cx.health.detector.handle(now, members);
        cx.outbox.push(Effect::Addresses);
        FeatureGate::on_topology(cx);
        self.enforce_protections(now);
        let cx = &mut self.cx;
        self.registration.tick(cx, now);
        self.clock_skew.tick(cx, now);
        self.view_publisher.stage(cx);
        self.visit_partitions(now);
    }

    fn enforce_protections(&mut self, now: Time) {
        let (boot_id, is_leader) = (self.registration.boot_ids().current(), self.is_leader());
        (self.protections).tick(&mut self.cx, now, boot_id, is_leader);
    }

    /// Publishes a changed topology and advances the moves, either at once or when the pacer allows.
    fn visit_partitions(&mut self, now: Time) {
        if self.pacer.admit(now) && !self.cx.is_below_floor() {
            self.publish_view();
            (self.moves).advance(&mut self.cx, &mut self.anti_entropy, now);
        }
    }

    /// INVARIANT cluster-2, clocks-1: the data path gets no view, and so serves nothing, until this
    /// boot is registered and the clock has been compared with the peers' clocks.
    fn publish_view(&mut self) {
        debug_assert!(
            !self.cx.is_below_floor(),
            "upgrade-1: an old topology is never published"
        );
        if !self.protections.is_open() {
            return;
        }
        if self.registration.is_registered() && self.clock_skew.is_measured() {
            self.view_publisher.publish(&mut self.cx);
        } else if self.clock_skew.is_measured() {
            // Ownerless writes must not wait for the metadata group, unless the disk may be stale.
            let is_trusted = self.registration.blocker(&self.cx).is_none();
            let stored = self.cx.metadata.topology().filter(|_| is_trusted);
            self.cx.node.intents().set_stored_topology(stored);
        }
    }

    fn on_propose_request(
        &mut self,
        now: Time,
        call_id: u64,
        from: NodeId,
        ProposeRequest(request): ProposeRequest,
    ) {
        let cx = &mut self.cx;
        // A peer may propose only under its own id, and only in the history to which it belongs.
        if request.id.proposer != from || !self.registration.admits(cx, from) {
            let answer = ProposeResponse::NotLeader(None);
            return cx.outbox.push(Effect::ReplyToPropose { call_id, answer });
        }
        // A retry replaces the earlier request, for which the peer has stopped waiting.
        if let Some(call_id) = self.forwarded.insert(request.id, call_id) {
            let answer = ProposeResponse::Unknown;
            cx.outbox.push(Effect::ReplyToPropose { call_id, answer });
        }
        cx.metadata.handle(now, metadata::Input::Propose(request));
    }

    fn on_propose_response(&mut self, now: Time, number: u64, response: Option<ProposeResponse>) {
        let Some(PendingRpc::Propose(id)) = self.cx.outbox.finish_rpc(number) else {
            return;
        };
        let leader = match response {
            Some(ProposeResponse::Committed(outcome)) => {
                return self.on_committed(now, id, outcome);
            }
            Some(ProposeResponse::NotLeader(leader)) => leader,
            Some(ProposeResponse::Unknown) | None => None,
        };
        self.cx.set_leader_hint(leader);
        self.cx.outbox.proposals.retry(now, id);
    }

    fn on_join_response(&mut self, now: Time, number: u64, response: Option<JoinResponse>) {
        let is_leader = self.is_leader();
        let cx = &mut self.cx;
        match cx.outbox.finish_rpc(number) {
            Some(PendingRpc::Probe(probe)) => {
                (self.admission).on_probe_response(cx, now, &probe, response, is_leader);
            }
            Some(PendingRpc::Readmit) => self.registration.on_readmission(cx, now, response),
            _ => {}
        }
    }

    fn on_status_response(&mut self, now: Time, number: u64, response: Option<StatusResponse>) {
        let cx = &mut self.cx;
        let Some(PendingRpc::Status {
            purpose,
            peer,
            sent_at,
        }) = cx.outbox.finish_rpc(number)
        else {
            return;
        };
        if let Some(response) = &response {
            cx.node.shared.disk_marks.record(response.watermark);
            (self.clock_skew).on_peer_time(cx, peer, sent_at, response.time);
        }
        match (purpose, response) {
            (StatusPurpose::RollbackCheck { .. }, response) => {
                self.registration
                    .on_status(cx, now, peer, response.as_ref());
            }
            (StatusPurpose::IncarnationGc, Some(response)) => {
                self.reconciler.incarnation_gc.on_status(peer, response);
            }
            (StatusPurpose::Replication, Some(response)) => {
                for status in response.statuses {
                    self.schedule(now, scheduler::Input::Status(&status, response.time));
                    self.moves.on_status(status);
                }
                self.visit_partitions(now);
            }
            (StatusPurpose::Precheck(began), Some(response)) => {
                let input = scheduler::Input::PrecheckStatus {
                    began,
                    from: peer,
                    statuses: response.statuses,
                };
                self.schedule(now, input);
            }
            (StatusPurpose::Renewal, Some(_)) => self.renewals.on_answer(now, peer),
            (StatusPurpose::Time, _) | (_, None) => {}
        }
    }

    fn on_chunk(
        &mut self,
        now: Time,
        partition: PartitionId,
        number: u64,
        result: Result<Page, Failure>,
    ) {
        let placement = self.cx.node.placement();
        let is_slow =
            |id| placement.is_slow(id, OpClass::Read) || placement.is_slow(id, OpClass::Write);
        let source = self.anti_entropy.inbound().source(partition);
        let input = scheduler::Input::Chunk {
            partition,
            number,
            result,
            is_congested: is_slow(self.cx.me) || source.is_some_and(is_slow),
        };
        self.schedule(now, input);
        if self.anti_entropy.inbound().finished(partition).is_some() {
            self.visit_partitions(now);
        }
    }

    /// Passes the outcome of one of this node's commands to the component that proposed it.
    fn on_committed(&mut self, now: Time, id: CommandId, outcome: Outcome) {
        let cx = &mut self.cx;
        match (cx.outbox.proposals.finish(id), outcome) {
            (Some(Purpose::Client(tag)), outcome) => {
                let outcome = Some(outcome);
                cx.outbox.push(Effect::ProposalEnded { tag, outcome });
            }
            // INVARIANT cluster-2: the topology is sent to the process that replaced this one, so
            // only this refusal reveals the replacement.
            (Some(Purpose::Confirm), Err(Refused::AnotherStart)) => {
                cx.outbox.stop(StopReason::Replaced);
            }
            (Some(Purpose::Register | Purpose::Confirm), outcome) => match outcome {
                Ok(_) => registration::on_accepted(cx, now),
                Err(refused) => self.registration.on_refused(cx, refused),
            },
            (Some(Purpose::Admit(call_id, newcomer)), outcome) => {
                admission::on_admitted(cx, call_id, newcomer, outcome);
            }
            (Some(Purpose::Readmit(call_id, member)), outcome) => {
                self.admission
                    .on_readmitted(cx, call_id, member, Some(outcome));
            }
            (Some(Purpose::Internal), Err(refused)) => {
                tracing::debug!(%refused, "an internal command was refused; reevaluating");
                self.reconciler.replan(now);
            }
            (Some(Purpose::Internal), Ok(_)) | (None, _) => {}
        }
    }

    fn on_proposal_expired(&mut self, purpose: Purpose) {
        let cx = &mut self.cx;
        match purpose {
            Purpose::Client(tag) => cx.outbox.push(Effect::ProposalEnded { tag, outcome: None }),
            Purpose::Admit(call_id, _) => {
                cx.outbox.reply_to_join(call_id, JoinResponse::RetryLater)
            }
            Purpose::Readmit(call_id, member) => {
                self.admission.on_readmitted(cx, call_id, member, None)
            }
            Purpose::Register | Purpose::Confirm | Purpose::Internal => {}
        }
    }

    /// Tells the scheduler which writes of other regions are on their way, and which are lost.
    fn report_shipping(&mut self, now: Time) {
        if (self.topology()).is_some_and(|topology| topology.regions().is_stretched()) {
            let (shipping, unhealthy) = (self.cx.node.shipping(), self.cx.health.unhealthy());
            let input = scheduler::Input::Shipping {
                lag: shipping.inbound_lag(),
                gaps: shipping.take_gaps(),
                unhealthy: &unhealthy,
            };
            self.schedule(now, input);
        }
    }

    /// Gives the scheduler the hint queues that can be delivered: those whose target is healthy,
    /// and those whose partition has moved, which go to its current replicas.
    fn offer_hints(&mut self, now: Time) {
        let cx = &self.cx;
        let queues = cx.node.shared.hints.queues();
        let Some(view) = cx.node.view().filter(|_| !queues.is_empty()) else {
            return;
        };
        let is_deliverable = |queue: &HintQueue| {
            let is_replica = view.replicas(queue.partition).contains(queue.target);
            !is_replica || !cx.health.is_unhealthy(queue.target)
        };
        let deliverable = queues.into_iter().filter(is_deliverable).collect();
        self.schedule(now, scheduler::Input::HintsDeliverable(deliverable));
    }

    fn schedule(&mut self, now: Time, input: scheduler::Input<'_>) {
        self.cx.schedule(&mut self.anti_entropy, now, input);
    }

    fn is_leader(&self) -> bool {
        self.registration.is_leader(&self.cx)
    }
}
