//! The driver of each node's cluster state machine.
//!
//! Executes the state machine's effects (control-plane messages, disk writes, streaming, hinted
//! handoff, scrubbing and view updates) and feeds the results back as inputs. Also handles joins.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::time::Duration;

use ringwood_env::Random;
use ringwood_env::faulty::CrashMode;
use ringwood_node::{
    ClusterEffect as Effect, ClusterInput as Input, ClusterMessage, ClusterParams, HintDelivery,
    HintDeliveryResponse, HintPage, JoinRequest, JoinResponse, Node, ProposeRequest,
    ProposeResponse, PullRequest, PullResponse, ScrubRequest, ScrubResponse, ScrubSession,
    ScrubStep, StatusRequest, StatusResponse, StopReason, VersionReport,
};
use ringwood_protocol::causality::Path;
use ringwood_protocol::handoff::HandoffResult;
use ringwood_protocol::streaming::{Failure, Source};
use ringwood_protocol::topology::{Command, Plan, Refused};
use ringwood_types::{NodeId, PartitionId};

use super::checks::contents::{
    check_contents, check_group, check_hints_stored, check_rebuild_sources, check_reported,
    check_scrub_outcome,
};
use super::checks::epochs::Epochs;
use super::checks::purges::Statuses;
use super::checks::tokens::{SPREADS_WITHIN, TokenHistory, tokens_must_spread};
#[cfg(feature = "plant")]
use super::planted;
use super::state::Sim;
use super::{Event, Message, OLD_PEER};
use crate::member::{Member, Newcomer, Up, Waiting};
use crate::mix::Aim;
use crate::queue::{MILLI, Moment, SECOND};

/// How long a proposed topology change is retried.
pub(crate) const CHANGES_WITHIN: Moment = 5 * SECOND;
/// The timeout of a control-plane request. A new node's join request has a longer one.
const PATIENCE: Moment = 2 * SECOND;
const JOIN_TIMEOUT: Moment = 10 * SECOND;
/// The delay before a new node retries its join request.
const PAUSE: Moment = 200 * MILLI;
/// The page size for streaming, in bytes. It is small so that a transfer takes several pages.
const PAGE_LEN: u32 = 64;
/// The number of a page request whose result no state machine waits for.
const NO_NUMBER: u64 = u64::MAX;

/// A control-plane message between nodes.
#[derive(Clone)]
pub(crate) enum ControlMessage {
    /// A one-way message, with the sender's id and index.
    OneWay(NodeId, usize, ClusterMessage),
    /// A request. The response carries the same number.
    Request(u64, Request),
    Response(u64, Response),
}

#[derive(Clone)]
pub(crate) enum Request {
    Propose(NodeId, ProposeRequest),
    Join(JoinRequest),
    Pull(PullRequest),
    Status(StatusRequest),
    HandOver(HintDelivery),
    Scrub(ScrubRequest),
    Version,
}

#[derive(Clone)]
pub(crate) enum Response {
    Proposed(ProposeResponse),
    Joined(JoinResponse),
    Pulled(PullResponse),
    Status(StatusResponse),
    HandedOver(HintDeliveryResponse),
    Scrub(ScrubResponse),
    Version(VersionReport),
}

/// A request that awaits its response.
pub(crate) struct PendingRequest {
    /// The sender's index and its `life` counter.
    from: (usize, u64),
    purpose: Purpose,
}

enum Purpose {
    Propose(u64),
    /// A join request sent by a member, to check whether another member is running.
    Probe(u64),
    /// A new node's join request.
    Welcome(Newcomer),
    Page(PartitionId, u64, PullRequest),
    Status(u64),
    HandOver(u64, HintPage),
    Scrub(Box<ScrubSession>),
    Version(u64),
}

/// The control-plane requests in flight, and the checkers that observe the control plane.
#[derive(Default)]
pub(crate) struct ControlPlane {
    pending: BTreeMap<u64, PendingRequest>,
    last_request: u64,
    statuses: Statuses,
    pub(crate) epochs: Epochs,
    pub(crate) tokens: TokenHistory,
}

impl ControlPlane {
    /// Passes an input to a node's cluster state machine and executes the resulting effects.
    pub(super) fn input(&mut self, sim: &mut Sim, at: usize, input: Input) {
        let now = sim.time();
        sim.nodes[at].show(sim.now);
        if let Some(up) = &mut sim.nodes[at].up {
            up.cluster.handle(now, input);
            if let Some(epoch) = self.tokens.check_tokens(sim, at)
                && tokens_must_spread(sim)
            {
                sim.schedule(SPREADS_WITHIN, Event::TokenDeadline(epoch));
            }
            sim.report.tokens_revoked = self.tokens.revoked.len() as u64;
            self.run_effects(sim, at);
        }
    }

    pub(super) fn on_local_result(&mut self, sim: &mut Sim, at: usize, life: u64, input: Input) {
        if sim.nodes[at].life == life {
            self.input(sim, at, input);
        }
    }

    pub(super) fn on_timer(&mut self, sim: &mut Sim, at: usize, life: u64) {
        let until = sim.nodes[at].paused_until;
        if sim.nodes[at].life != life {
            return;
        }
        if until > sim.now {
            let event = Event::WakeCluster { member: at, life };
            return sim.queue.push(until, event);
        }
        if let Some(up) = &mut sim.nodes[at].up {
            up.wakes = None;
            self.input(sim, at, Input::Wake);
        }
    }

    fn run_effects(&mut self, sim: &mut Sim, at: usize) {
        while let Some(up) = &mut sim.nodes[at].up
            && let Some(effect) = up.cluster.poll_effect()
        {
            self.run_effect(sim, at, effect);
        }
        let member = &mut sim.nodes[at];
        // A readmission replaces the log in which the node is the only voter.
        member.is_outgrown = member.is_outgrown && (!member.is_up() || member.votes_alone());
        let life = member.life;
        if let Some(up) = &mut sim.nodes[at].up
            && let Some(deadline) = up.cluster.next_deadline()
        {
            let deadline = deadline.micros().max(sim.now + 1);
            if up.wakes.is_none_or(|wakes| deadline < wakes) {
                up.wakes = Some(deadline);
                let event = Event::WakeCluster { member: at, life };
                sim.queue.push(deadline, event);
            }
        }
    }

    fn run_effect(&mut self, sim: &mut Sim, at: usize, effect: Effect) {
        let Some(Up { node, cluster, .. }) = &sim.nodes[at].up else {
            return;
        };
        let (node, me) = (node.clone(), cluster.id());
        match effect {
            Effect::Send { to, message } => {
                if let Some(to) = sim.nodes.address(at, to) {
                    let message = ControlMessage::OneWay(me, at, message);
                    sim.send(at, to, Message::Control(message));
                }
            }
            Effect::Propose {
                to,
                number,
                propose,
            } => {
                check_rebuild_sources(sim, at, &propose.0.command);
                let request = Request::Propose(me, propose);
                let to = sim.nodes.address(at, to);
                self.send_control(sim, at, to, Purpose::Propose(number), request);
            }
            Effect::Join { to, number, join } => {
                let request = Request::Join(join);
                let to = sim.nodes.address(at, to);
                self.send_control(sim, at, to, Purpose::Probe(number), request);
            }
            Effect::PullChunk {
                partition,
                number,
                source,
                path,
            } => {
                if path == Path::Full && sim.hits(Aim::RepairWhileFilled, 0.3) {
                    self.request_page(sim, at, &node, (partition, NO_NUMBER), source, Path::Fast);
                }
                self.request_page(sim, at, &node, (partition, number), source, path);
            }
            Effect::RequestStatus {
                to,
                number,
                request,
            } => {
                let (to, request) = (sim.nodes.address(at, to), Request::Status(request));
                self.send_control(sim, at, to, Purpose::Status(number), request);
            }
            Effect::RequestVersion { to, number } => {
                let purpose = Purpose::Version(number);
                let to = sim.nodes.address(at, to);
                self.send_control(sim, at, to, purpose, Request::Version);
            }
            Effect::PlanRebalance(topology) => {
                sim.report.rebalances += u64::from(sim.began > 0);
                let plan = Box::new(Plan::balance(&topology));
                schedule_input(sim, at, Input::RebalancePlanned(plan));
            }
            Effect::DeliverHints { number, queue } => {
                match node.hints().next_page(node.now(), queue) {
                    Ok(page) => {
                        let to = sim.nodes.address(at, page.target());
                        let request = Request::HandOver(page.request());
                        self.send_control(sim, at, to, Purpose::HandOver(number, page), request);
                    }
                    Err(result) => {
                        schedule_input(sim, at, Input::HintsDelivered { number, result })
                    }
                }
            }
            Effect::Scrub { partition, after } => {
                self.continue_scrub(sim, at, node.scrub().begin(node.now(), partition, after));
            }
            Effect::Purge {
                partition,
                stable,
                after,
            } => {
                self.statuses.check_purge(sim, &node, partition, &stable);
                let purged = node
                    .streaming()
                    .purge(node.now(), partition, &stable, after.as_ref());
                let purged = sim.nodes[at].unless_faulty(purged).unwrap_or_default();
                sim.report.purged += purged.keys;
                schedule_input(sim, at, Input::Purged(purged));
            }
            Effect::CleanUp { partition } => {
                sim.nodes[at].said.remove(&partition);
                let epoch = node.view().map(|view| view.epoch());
                let gone =
                    sim.nodes[at].unless_faulty(node.streaming().clean_up(partition)) == Some(true);
                let applied = epoch.filter(|_| gone);
                schedule_input(sim, at, Input::CleanedUp { partition, applied });
            }
            Effect::ReplyToPropose { call_id, answer } => {
                self.reply(sim, at, call_id, Response::Proposed(answer));
            }
            Effect::ReplyToJoin { call_id, answer } => {
                self.reply(sim, at, call_id, Response::Joined(answer))
            }
            Effect::Write { number, ticket } => {
                sim.persist(at, ticket, Waiting::Cluster(number));
            }
            Effect::View { view, namespaces } => {
                self.epochs.check_committed(sim, at);
                let changes = std::mem::take(&mut self.epochs.changes);
                sim.report.given_up += changes.given_up;
                sim.report.returned += changes.returned;
                if changes.has_move {
                    sim.note_possible_loss();
                }
                let life = sim.nodes[at].life;
                let up = sim.nodes[at].up.as_mut().expect("it is up");
                up.news.view = Some(view);
                if namespaces.is_some() {
                    up.news.namespaces = namespaces;
                }
                let takes = 1 + sim.random.below(sim.mix.disk_max);
                let event = Event::ApplyView { member: at, life };
                sim.schedule(takes, event);
            }
            Effect::Unhealthy(unwell) => {
                #[cfg(feature = "plant")]
                planted::on_suspicion(sim, unwell.keys());
                node.placement().set_health(unwell);
            }
            Effect::ProposalEnded { .. } | Effect::Addresses => {}
            Effect::Stopped(why) => self.on_self_stop(sim, at, why),
        }
    }

    fn request_page(
        &mut self,
        sim: &mut Sim,
        at: usize,
        node: &Node,
        (partition, number): (PartitionId, u64),
        source: Source,
        path: Path,
    ) {
        match node
            .streaming()
            .next_pull(partition, source.incarnation, path, PAGE_LEN)
        {
            Ok(pull) => {
                let purpose = Purpose::Page(partition, number, pull.clone());
                let to = sim.nodes.address(at, source.node);
                self.send_control(sim, at, to, purpose, Request::Pull(pull));
            }
            Err(failure) => schedule_input(sim, at, paged(partition, number, Err(failure))),
        }
    }

    fn continue_scrub(&mut self, sim: &mut Sim, at: usize, step: Result<ScrubStep, Failure>) {
        match step {
            Ok(ScrubStep::Request(to, request, session)) => {
                let request = Request::Scrub(request);
                let to = sim.nodes.address(at, to);
                self.send_control(sim, at, to, Purpose::Scrub(session), request);
            }
            Ok(ScrubStep::Done(found)) => {
                sim.report.audited += 1;
                check_scrub_outcome(sim, at, &found);
                schedule_input(sim, at, Input::Scrubbed(Ok(found)));
            }
            Err(failure) => schedule_input(sim, at, Input::Scrubbed(Err(failure))),
        }
    }

    /// Sends a request. Without a destination, the request times out immediately.
    fn send_control(
        &mut self,
        sim: &mut Sim,
        from: usize,
        to: Option<usize>,
        purpose: Purpose,
        request: Request,
    ) {
        self.last_request += 1;
        let number = self.last_request;
        let life = sim.nodes[from].life;
        let asked = PendingRequest {
            from: (from, life),
            purpose,
        };
        let patience = match (to, &asked.purpose) {
            (None, _) => 1,
            (Some(_), Purpose::Welcome(_)) => JOIN_TIMEOUT,
            _ => PATIENCE,
        };
        self.pending.insert(number, asked);
        sim.schedule(patience, Event::ControlTimeout { number });
        if let Some(to) = to {
            let message = ControlMessage::Request(number, request);
            sim.send(from, to, Message::Control(message));
        }
    }

    fn reply(&mut self, sim: &mut Sim, at: usize, number: u64, answer: Response) {
        if let Some(PendingRequest { from, .. }) = self.pending.get(&number) {
            let message = ControlMessage::Response(number, answer);
            sim.send(at, from.0, Message::Control(message));
        }
    }

    pub(super) fn on_message(&mut self, sim: &mut Sim, at: usize, message: ControlMessage) {
        match message {
            ControlMessage::OneWay(from, place, message) => {
                let address = place.to_string();
                let node = from;
                self.input(sim, at, Input::PeerAddress { node, address });
                self.input(sim, at, Input::Received { from, message });
            }
            ControlMessage::Request(call_id, request) => self.on_request(sim, at, call_id, request),
            ControlMessage::Response(number, answer) => self.on_response(sim, number, Some(answer)),
        }
    }

    fn on_request(&mut self, sim: &mut Sim, at: usize, call_id: u64, request: Request) {
        let Some(node) = sim.node(at) else {
            // The node is down, so the connection is refused.
            return sim.schedule(sim.delay(), Event::ControlTimeout { number: call_id });
        };
        match request {
            Request::Propose(from, propose) => {
                let input = Input::ProposeRequested {
                    call_id,
                    from,
                    propose,
                };
                self.input(sim, at, input);
            }
            Request::Join(join) => self.input(sim, at, Input::JoinRequested { call_id, join }),
            Request::Version if at == OLD_PEER && sim.began == 0 && sim.mix.strong.is_none() => {}
            Request::Version => {
                let up = sim.nodes[at].up.as_ref().expect("it is up");
                let report = up.cluster.version_report();
                self.reply(sim, at, call_id, Response::Version(report));
            }
            Request::Pull(pull) => {
                let pulled = node.streaming().pull(&pull);
                #[cfg(feature = "plant")]
                let pulled = planted::alter_page(sim, &node, &pull, pulled);
                self.reply(
                    sim,
                    at,
                    call_id,
                    Response::Pulled(node.streaming().compress(pulled)),
                );
            }
            Request::Scrub(request) => {
                let response = node.scrub().respond(&request);
                self.reply(sim, at, call_id, Response::Scrub(response));
            }
            Request::Status(query) => {
                if let Some(report) = sim.nodes[at].unless_faulty(node.streaming().status(&query)) {
                    record_reported(sim, at, &report);
                    self.statuses.note_statuses(sim, &report);
                    sim.aim_crash(Aim::CrashAfterWord, at);
                    self.reply(sim, at, call_id, Response::Status(report));
                }
            }
            Request::HandOver(hints) => {
                let arrived = &hints;
                #[cfg(feature = "plant")]
                let arrived = &planted::alter_hints(sim, arrived);
                let taken = node.hints().receive(node.now(), arrived);
                check_hints_stored(sim, at, &hints, &taken);
                if let Some(is_gap) = taken.needs_repair(&hints) {
                    let partition = hints.partition;
                    self.input(sim, at, Input::HintsReceived { partition, is_gap });
                }
                self.reply(sim, at, call_id, Response::HandedOver(taken));
            }
        }
    }

    /// Handles the response to a request, or its timeout if `answer` is `None`.
    pub(super) fn on_response(&mut self, sim: &mut Sim, number: u64, answer: Option<Response>) {
        let Some(PendingRequest { from, purpose }) = self.pending.remove(&number) else {
            return;
        };
        let (at, life) = from;
        if sim.nodes[at].life != life {
            return;
        }
        let input = match (purpose, answer) {
            (Purpose::Propose(number), Some(Response::Proposed(answer))) => {
                let answer = Some(answer);
                Input::ProposeReplied { number, answer }
            }
            (Purpose::Propose(number), _) => Input::ProposeReplied {
                number,
                answer: None,
            },
            (Purpose::Probe(number), Some(Response::Joined(answer))) => {
                let answer = Some(answer);
                Input::JoinReplied { number, answer }
            }
            (Purpose::Probe(number), _) => Input::JoinReplied {
                number,
                answer: None,
            },
            (Purpose::Welcome(newcomer), Some(Response::Joined(answer))) => {
                return self.on_join_response(sim, at, newcomer, answer);
            }
            (Purpose::Welcome(_), _) => return self.request_join(sim, at, life, None),
            (Purpose::Page(partition, number, pull), Some(Response::Pulled(pulled))) => {
                let Some(node) = sim.node(at) else { return };
                let result = node.streaming().apply(node.now(), &pull, &pulled);
                if result.is_ok_and(|page| page.ended.is_some()) {
                    check_contents(sim, at);
                } else if pull.path == Path::Full {
                    super::streams::disturb(sim, at, &node, &pull);
                }
                paged(partition, number, result)
            }
            (Purpose::Page(partition, number, _), _) => {
                paged(partition, number, Err(Failure::Unreachable))
            }
            (Purpose::Scrub(session), Some(Response::Scrub(response))) => {
                let Some(node) = sim.node(at) else { return };
                let step = session.on_response(&node, node.now(), response);
                return self.continue_scrub(sim, at, step);
            }
            (Purpose::Version(number), Some(Response::Version(report))) => {
                let report = Some(report);
                Input::VersionReplied { number, report }
            }
            (Purpose::Version(number), _) => Input::VersionReplied {
                number,
                report: None,
            },
            (Purpose::Scrub(_), _) => Input::Scrubbed(Err(Failure::Unreachable)),
            (Purpose::Status(number), Some(Response::Status(response))) => {
                let response = Some(response);
                Input::StatusReplied { number, response }
            }
            (Purpose::Status(number), _) => Input::StatusReplied {
                number,
                response: None,
            },
            (Purpose::HandOver(number, page), Some(Response::HandedOver(answer))) => {
                let Some(node) = sim.node(at) else { return };
                let result = node.hints().acknowledge(&page, answer);
                Input::HintsDelivered { number, result }
            }
            (Purpose::HandOver(number, _), _) => Input::HintsDelivered {
                number,
                result: HandoffResult::NotNow,
            },
        };
        self.input(sim, at, input);
    }

    /// Sends a new node's join request to `address`, or to a random node.
    pub(super) fn request_join(
        &mut self,
        sim: &mut Sim,
        at: usize,
        life: u64,
        address: Option<usize>,
    ) {
        let member = &sim.nodes[at];
        let Some(newcomer) = member.newcomer.filter(|_| member.life == life) else {
            return;
        };
        let anywhere = || sim.random.index(sim.nodes.len());
        let to = address.unwrap_or_else(anywhere);
        let join = JoinRequest(member.site.to_new_node(newcomer.id, newcomer.start));
        sim.log(|| format!("n{at} asks n{to} to admit it"));
        let to = Some(to).filter(|&to| !sim.nodes[to].is_outgrown);
        self.send_control(sim, at, to, Purpose::Welcome(newcomer), Request::Join(join));
    }

    fn on_join_response(
        &mut self,
        sim: &mut Sim,
        at: usize,
        newcomer: Newcomer,
        answer: JoinResponse,
    ) {
        let life = sim.nodes[at].life;
        sim.log(|| match &answer {
            JoinResponse::Accepted(welcome) => format!("n{at} is admitted as {}", welcome.node),
            answer => format!("n{at} is told {answer:?}"),
        });
        let address = match answer {
            JoinResponse::Accepted(welcome) => {
                let joins = ClusterParams::of(*welcome, newcomer.start);
                return self.start_node(sim, at, Some(joins));
            }
            JoinResponse::Redirect(_, address) => address.parse().ok(),
            // The node was admitted, missed the response and was then removed. Its process exits,
            // and the next one joins with a new identity.
            JoinResponse::Refused(Refused::NodeRemoved { .. }) => {
                return self.wipe_and_join(sim, at);
            }
            // The contacted node may still consider the previous process on this machine to be
            // running.
            JoinResponse::Refused(_)
            | JoinResponse::MemberRunning(_)
            | JoinResponse::RetryLater => None,
        };
        let event = Event::Join(at, life, address);
        sim.schedule(PAUSE, event);
    }

    pub(super) fn start_node(&mut self, sim: &mut Sim, at: usize, joins: Option<ClusterParams>) {
        sim.nodes[at].start(sim.now, joins);
        if !sim.nodes[at].is_up() {
            return sim.schedule(SECOND, Event::Start { member: at });
        }
        sim.log(|| format!("n{at} is up"));
        check_reported(sim, at);
        self.tokens.note_token_floor(at);
        for group in std::mem::take(&mut sim.nodes[at].minted_groups).into_values() {
            check_group(sim, at, &group);
        }
        self.run_effects(sim, at);
        sim.request_turn(at);
    }

    /// Handles a node that stops itself.
    fn on_self_stop(&mut self, sim: &mut Sim, at: usize, why: StopReason) {
        sim.note_stop(at);
        sim.log(|| format!("n{at} stops: {why}"));
        sim.nodes[at].crash(CrashMode::LoseAll);
        match why {
            StopReason::Removed => sim.nodes[at].is_spare = true,
            // The operator restarts the node, as its message advises.
            StopReason::Superseded { generation }
                if sim.nodes[at].may_be_superseded_by(generation) =>
            {
                sim.schedule(SECOND, Event::Start { member: at });
            }
            // The operator also follows the advice of these two messages.
            StopReason::Diverged if sim.nodes[at].is_outgrown => {
                sim.report.diverged += 1;
                self.wipe_and_join(sim, at);
            }
            StopReason::StaleSoleVoter if sim.nodes[at].is_outgrown => {
                sim.schedule(SECOND, Event::Start { member: at });
            }
            why => sim.violation = OnceCell::from((20, format!("{at} stops: {why}"))),
        }
    }

    /// Gives a node an empty disk and makes it ask to join.
    pub(super) fn wipe_and_join(&mut self, sim: &mut Sim, at: usize) {
        let newcomer = draw_newcomer(sim);
        sim.note_stop(at);
        sim.log(|| format!("n{at} has an empty disk"));
        sim.nodes[at].begin_anew(sim.random.next_u64(), newcomer);
        let life = sim.nodes[at].life;
        self.request_join(sim, at, life, None);
    }

    /// Proposes a topology command on a random node.
    pub(super) fn propose(&mut self, sim: &mut Sim, command: Command) {
        let at = sim.random.index(sim.nodes.len());
        self.propose_at(sim, at, command, Duration::from_micros(CHANGES_WITHIN));
    }

    /// Proposes a topology command on one node, which retries it for `patience`.
    pub(super) fn propose_at(
        &mut self,
        sim: &mut Sim,
        at: usize,
        command: Command,
        patience: Duration,
    ) {
        if sim.nodes[at].is_outgrown {
            return;
        }
        let until = sim.time().after(patience);
        let propose = Input::Propose {
            tag: 0,
            command,
            until,
        };
        self.input(sim, at, propose);
    }

    /// Requests a repair and scrub of all partitions on one node, as `ringwood cluster repair`
    /// does.
    pub(super) fn request_scrub(&mut self, sim: &mut Sim, at: usize) {
        let view = sim.nodes[at].serving().and_then(Node::view);
        for partition in view.iter().flat_map(|view| view.ring().partitions().iter()) {
            let is_gap = true;
            self.input(sim, at, Input::HintsReceived { partition, is_gap });
        }
    }

    pub(super) fn restart(&mut self, sim: &mut Sim, member: usize) {
        let one = &sim.nodes[member];
        if !one.is_up() && !one.is_spare && one.newcomer.is_none() {
            sim.lifetimes.first_restart.get_or_insert(sim.now);
            self.start_node(sim, member, None);
        }
    }
}

/// Schedules the result of local work as an input to the cluster state machine.
fn schedule_input(sim: &mut Sim, member: usize, input: Input) {
    let life = sim.nodes[member].life;
    let event = Event::LocalResult(member, life, input);
    sim.schedule(1, event);
}

pub(super) fn apply_view(sim: &mut Sim, at: usize, life: u64) {
    let until = sim.nodes[at].keeps_view_until;
    if until > sim.now {
        return sim.queue.push(until, Event::ApplyView { member: at, life });
    }
    if sim.nodes[at].life == life
        && let Some(up) = &mut sim.nodes[at].up
    {
        let learned = up.learn();
        if sim.nodes[at].unless_faulty(learned).is_none() {
            sim.schedule(SECOND, Event::ApplyView { member: at, life });
        }
        check_contents(sim, at);
        sim.request_turn(at);
    }
}

/// Prepares member 0 to found a cluster of the previous release together with members 1 and 2,
/// which must be asking to join.
pub(super) fn prepare_old_cluster(sim: &mut Sim) -> ClusterParams {
    sim.nodes[0].newcomer = Some(draw_newcomer(sim));
    let founder = |member: &Member| {
        let Newcomer { id, start } = member.newcomer.expect("it has not joined");
        member.site.to_new_node(id, start)
    };
    let founders = sim.nodes[..3].iter().map(founder).collect();
    sim.nodes[0].prepare_founding(founders)
}

fn draw_newcomer(sim: &Sim) -> Newcomer {
    Newcomer {
        id: NodeId::new(sim.random.next_u64()),
        start: sim.random.next_u64(),
    }
}

fn record_reported(sim: &mut Sim, at: usize, report: &StatusResponse) {
    for status in &report.statuses {
        sim.nodes[at].said.insert(status.partition, status.clone());
    }
}

fn paged(
    partition: PartitionId,
    number: u64,
    result: Result<ringwood_protocol::streaming::Page, Failure>,
) -> Input {
    Input::ChunkPulled {
        partition,
        number,
        result,
    }
}
