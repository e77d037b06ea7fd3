//! The driver of each node's cluster state machine.
//!
//! Delivers inputs, timers and the requests of peers to the state machine, and handles joins. The
//! server's runner performs the effects, and `host` connects it to the simulated network and disks.

mod host;

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ringwood_control::topology::{Command, Refused};
use ringwood_env::Random;
use ringwood_env::faulty::CrashMode;
use ringwood_node::cluster::runner::{
    self, Request, Response, Resume, Step, ViewMailbox, WorkContext,
};
use ringwood_node::{
    ClusterInput as Input, ClusterMessage, ClusterParams, JoinRequest, JoinResponse, Node,
    PullRequest, StatusResponse, StopReason,
};
use ringwood_protocol::causality::Path;
use ringwood_types::NodeId;

use super::checks::changes::{check_checkpoints, check_page};
use super::checks::contents::{
    check_contents, check_group, check_hints_stored, check_reported, check_scrub_outcome,
};
use super::checks::epochs::Epochs;
use super::checks::purges::Statuses;
use super::checks::tokens::{SPREADS_WITHIN, TokenHistory, tokens_must_spread};
#[cfg(feature = "plant")]
use super::planted;
use super::state::Sim;
use super::{Event, Message, OLD_PEER};
use crate::member::Newcomer;
use crate::mix::Aim;
use crate::queue::{MILLI, Moment, SECOND};
use host::SimHost;

/// How long a proposed topology change is retried.
pub(crate) const CHANGES_WITHIN: Moment = 5 * SECOND;
/// The timeout of a control-plane request. A new node's join request has a longer one.
const PATIENCE: Moment = 2 * SECOND;
const JOIN_TIMEOUT: Moment = 10 * SECOND;
/// The delay before a new node retries its join request.
const PAUSE: Moment = 200 * MILLI;
/// The page size for streaming, in bytes. It is small so that a transfer takes several pages.
const PAGE_LEN: u32 = 64;

/// A control-plane message between nodes.
#[derive(Clone)]
pub(crate) enum ControlMessage {
    /// A one-way message, with the sender's id and index.
    OneWay(NodeId, usize, ClusterMessage),
    /// A request, with the sender's id. The response carries the same number.
    Request(NodeId, u64, Request),
    Response(u64, Response),
}

impl ControlMessage {
    pub(super) const fn carries_data(&self) -> bool {
        matches!(
            self,
            Self::Request(
                _,
                _,
                Request::Pull(_) | Request::Hints(_) | Request::Scrub(_) | Request::Refill(_)
            ) | Self::Response(
                _,
                Response::Pull(_) | Response::Hints(_) | Response::Scrub(_) | Response::Refill(_)
            )
        )
    }
}

/// A request that awaits its response.
pub(crate) struct PendingRequest {
    /// The sender's index and its `life` counter.
    from: (usize, u64),
    purpose: Purpose,
}

enum Purpose {
    /// A call of a task. A pull is kept for the faults that follow its response.
    Task(Resume, Option<Arc<PullRequest>>),
    /// A new node's join request.
    Welcome(Newcomer),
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
        let control = self;
        runner::run_effects(&mut SimHost { control, sim, at });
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

    /// Runs a task until it waits for a response, or until it ends with the returned input.
    fn advance(&mut self, sim: &mut Sim, at: usize, step: Step) -> Option<Input> {
        let member = &sim.nodes[at];
        let node = &member.up.as_ref()?.node;
        match step {
            Step::Work(work) => {
                let next = (work.run)(WorkContext {
                    node,
                    chunk_len: PAGE_LEN,
                    on_error: &|error| assert!(member.may_fail, "no disk fault: {error:?}"),
                });
                self.advance(sim, at, next)
            }
            Step::Call(to, request, resume) => {
                let pull = match &request {
                    Request::Pull(pull) => Some(Arc::clone(pull)),
                    _ => None,
                };
                let from = (at, node.identity().node);
                let to = sim.nodes.address(at, to);
                self.send_control(sim, from, to, Purpose::Task(resume, pull), request);
                None
            }
            Step::Done(input) => Some(input),
        }
    }

    /// Sends a request. Without a destination, the request times out immediately.
    fn send_control(
        &mut self,
        sim: &mut Sim,
        (from, sender): (usize, NodeId),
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
            let message = ControlMessage::Request(sender, number, request);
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
            ControlMessage::Request(from, call_id, request) => {
                self.on_request(sim, at, from, call_id, request)
            }
            ControlMessage::Response(number, answer) => self.on_response(sim, number, Some(answer)),
        }
    }

    fn on_request(
        &mut self,
        sim: &mut Sim,
        at: usize,
        from: NodeId,
        call_id: u64,
        request: Request,
    ) {
        let Some(node) = sim.node(at) else {
            // The node is down, so the connection is refused.
            return sim.schedule(sim.delay(), Event::ControlTimeout { number: call_id });
        };
        let is_old_peer = at == OLD_PEER && sim.began == 0 && sim.mix.strong.is_none();
        match request {
            Request::Propose(propose) => {
                let input = Input::ProposeRequested {
                    call_id,
                    from,
                    propose,
                };
                self.input(sim, at, input);
            }
            Request::Join(join) => self.input(sim, at, Input::JoinRequested { call_id, join }),
            Request::Version(_) if is_old_peer => {}
            Request::Version(_) => {
                let up = sim.nodes[at].up.as_ref().expect("it is up");
                let report = up.cluster.version_report();
                self.reply(sim, at, call_id, Response::Version(report));
            }
            Request::Space(_) => {
                let report = super::disks::report(sim, at, &node);
                self.reply(sim, at, call_id, Response::Space(report));
            }
            Request::Pull(pull) => {
                let before = node.statistics();
                let pulled = node.streaming().pull(&pull);
                let after = node.statistics();
                sim.report.full_scans += after.repair_scans_full - before.repair_scans_full;
                if after.repair_scans_incremental > before.repair_scans_incremental {
                    sim.report.incremental_scans += 1;
                    check_page(sim, at, &pull, &pulled);
                }
                #[cfg(feature = "plant")]
                let pulled = planted::alter_page(sim, &node, &pull, pulled);
                let response = Response::Pull(node.streaming().compress(pulled));
                self.reply(sim, at, call_id, response);
            }
            Request::Refill(request) => {
                let response = node.streaming().serve_refill(&request);
                self.reply(sim, at, call_id, Response::Refill(response));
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
            Request::Hints(hints) => {
                let arrived = &hints;
                #[cfg(feature = "plant")]
                let arrived = &planted::alter_hints(sim, arrived);
                let taken = node.hints().receive(node.now(), arrived);
                check_hints_stored(sim, at, &hints, &taken);
                if let Some(input) = Input::after_hints(&hints, &taken) {
                    self.input(sim, at, input);
                }
                self.reply(sim, at, call_id, Response::Hints(taken));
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
        let (resume, pull) = match purpose {
            Purpose::Task(resume, pull) => (resume, pull.filter(|_| answer.is_some())),
            Purpose::Welcome(newcomer) => {
                return match answer {
                    Some(Response::Join(answer)) => {
                        self.on_join_response(sim, at, newcomer, answer)
                    }
                    _ => self.request_join(sim, at, life, None),
                };
            }
        };
        let Some(node) = sim.node(at) else { return };
        let is_scrub = matches!(answer, Some(Response::Scrub(_)));
        let is_refill = matches!(answer, Some(Response::Refill(_)));
        let input = self.advance(sim, at, resume(answer));
        if is_refill {
            check_contents(sim, at);
        }
        let Some(input) = input else {
            return;
        };
        if let (Some(pull), Input::ChunkPulled { result, .. }) = (pull, &input) {
            if result.is_ok_and(|page| page.ended.is_some()) {
                check_contents(sim, at);
                // The end of such a session has just synced the log, so the check hides no loss.
                if pull.after.is_some() {
                    check_checkpoints(sim, at, pull.partition);
                }
            } else if pull.path == Path::Full {
                super::streams::disturb(sim, at, &node, &pull);
            }
        }
        if is_scrub {
            schedule_result(sim, at, input);
        } else {
            self.input(sim, at, input);
        }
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
        let purpose = Purpose::Welcome(newcomer);
        self.send_control(sim, (at, newcomer.id), to, purpose, Request::Join(join));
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
            self.input(sim, at, Input::ScrubRequested(partition));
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

/// Counts and checks the result of local work, and schedules it as an input to the state machine.
fn schedule_result(sim: &mut Sim, member: usize, input: Input) {
    match &input {
        Input::Purged(purged) => sim.report.purged += purged.keys,
        Input::Scrubbed(Ok(found)) => {
            sim.report.audited += 1;
            check_scrub_outcome(sim, member, found);
        }
        _ => {}
    }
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
        && let Some(up) = &sim.nodes[at].up
    {
        let installed = up.views.install(&up.node);
        if sim.nodes[at].unless_faulty(installed).is_none() {
            let retry = sim.time().after(ViewMailbox::RETRY_PAUSE).micros();
            sim.queue.push(retry, Event::ApplyView { member: at, life });
        }
        check_contents(sim, at);
        sim.request_turn(at);
    }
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
