//! Drives the lanes in which the nodes run their coordinators.
//!
//! Every node has several lanes, and a request takes a random one. A turn starts a little after its
//! first input, so that it can have several. While the network is unreliable, clients also
//! disconnect, and the memory for work after a response runs out.

use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;

use ringwood_node::{
    CancelReads, Coordinator, Execution, Lane, LaneInput, LaneIo, LaneRequest, LatencySample, Node,
    OpClass, PeerReply, PeerRequest, ReplicaCall, ReplicaExecution, SentBatch, StreamTuning,
};
use ringwood_protocol::Time;
use ringwood_protocol::quorum::Failure;
use ringwood_types::NodeId;

use super::{Call, DataPlane};
use crate::history::OpId;
use crate::member::{CallId, Waiting};
use crate::mix::Aim;
use crate::queue::Moment;
use crate::world::checks::epochs::is_fenced;
use crate::world::checks::group::stored;
#[cfg(feature = "plant")]
use crate::world::planted;
use crate::world::requester::{Outcome, Requester, is_intent_task, is_task_request};
use crate::world::state::Sim;
use crate::world::{CALL_TIMEOUT, Event, Message};

/// The default number of lanes of a node.
const LANES: usize = 2;
/// The longest time from an input to its turn, in microseconds.
const TURN_DELAY_MAX: Moment = 200;

/// The deadline of a request to the replicas.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(2500);

/// The index of a member, and the number of one of its lanes.
pub(crate) type LaneId = (usize, usize);

type Input = LaneInput<(OpId, Outcome)>;

/// The lanes of all running nodes.
#[derive(Default)]
pub(crate) struct Lanes {
    lanes: BTreeMap<LaneId, LaneState>,
    /// The request of each coordinator, by the coordinator's id.
    ops: BTreeMap<u64, OpId>,
}

#[derive(Default)]
struct LaneState {
    /// `None` before the first turn and during a turn.
    lane: Option<Lane<(OpId, Outcome), ()>>,
    inputs: Vec<Input>,
    next_turn: Option<Moment>,
    /// The end of the latest pause that the lane has noticed.
    resumed_at: Moment,
}

/// A scheduled event of a lane.
pub(crate) enum LaneEvent {
    /// A turn may be due.
    Turn(LaneId),
    /// The client of the coordinator with this id disconnects.
    Disconnect(LaneId, u64),
}

impl Lanes {
    /// Drops the lanes of a member that has stopped.
    pub(crate) fn drop_member(&mut self, member: usize) {
        self.lanes.retain(|id, _| id.0 != member);
    }
}

/// Returns an id for a request to a replica that is unique within the run.
pub(crate) fn call_id(call: &ReplicaCall) -> CallId {
    CallId(call.coordinator() << 32 | call.number as u64)
}

impl DataPlane {
    /// Runs the coordinator of the request `op` on member `at`.
    pub(crate) fn run_coordinator<C: Coordinator + Send + 'static>(
        &mut self,
        sim: &mut Sim,
        owner: &mut dyn Requester,
        (at, op): (usize, OpId),
        coordinator: C,
        until: Time,
        convert: fn(C::Outcome) -> Outcome,
    ) {
        let Some(node) = sim.node(at) else { return };
        let id = self.lanes.ops.len() as u64;
        self.lanes.ops.insert(id, op);
        let convert = move |outcome| (op, convert(outcome));
        let mut request = LaneRequest::new(id, coordinator, until, convert);
        request.timing.queued_at = sim.time();
        if let Some((op, outcome)) = request.read_locally(&node, sim.time()) {
            owner.on_outcome(sim, at, op, outcome);
        }
        if request.is_finished() {
            return;
        }
        let lane = (
            at,
            sim.random.index(sim.mix.threads.map_or(LANES, usize::from)),
        );
        self.lanes.lanes.entry(lane).or_default();
        self.lane_input(sim, lane, LaneInput::Start(request));
        if owner.may_disconnect(op) && has_lane_fault(sim) {
            let disconnect = Event::Lane(LaneEvent::Disconnect(lane, id));
            sim.schedule(sim.delay(), disconnect);
        }
    }

    /// Passes the response to a request outside a batch to its lane.
    pub(crate) fn on_reply(&mut self, sim: &mut Sim, call: CallId, reply: PeerReply) {
        #[cfg(feature = "plant")]
        let reply = planted::alter_reply(sim, reply);
        if let Some(Call { lane, call, .. }) = self.calls.remove(&call) {
            self.lane_input(sim, lane, LaneInput::Reply(call, reply));
        }
    }

    pub(crate) fn on_timeout(&mut self, sim: &mut Sim, call: CallId) {
        self.on_reply(sim, call, PeerReply::Failed(Failure::NoResponse));
    }

    pub(super) fn lane_input(&mut self, sim: &mut Sim, id: LaneId, input: Input) {
        if let Some(state) = self.lanes.lanes.get_mut(&id) {
            state.inputs.push(input);
            self.schedule_lane(sim, id, sim.now + sim.random.below(TURN_DELAY_MAX));
        }
    }

    /// Makes sure that a lane has a turn at or before `at`.
    pub(crate) fn schedule_lane(&mut self, sim: &mut Sim, id: LaneId, at: Moment) {
        if let Some(state) = self.lanes.lanes.get_mut(&id)
            && state.next_turn.is_none_or(|next| at < next)
        {
            state.next_turn = Some(at);
            sim.queue.push(at, Event::Lane(LaneEvent::Turn(id)));
        }
    }

    pub(crate) fn on_lane_event(
        &mut self,
        sim: &mut Sim,
        owner: &mut dyn Requester,
        event: LaneEvent,
    ) {
        match event {
            LaneEvent::Turn(lane) => self.run_lane(sim, owner, lane),
            LaneEvent::Disconnect(lane, id) => self.lane_input(sim, lane, LaneInput::Abandon(id)),
        }
    }

    fn run_lane(&mut self, sim: &mut Sim, owner: &mut dyn Requester, id: LaneId) {
        let (Some(node), Some(state)) = (sim.node(id.0), self.lanes.lanes.get_mut(&id)) else {
            return;
        };
        if state.next_turn.take_if(|at| *at <= sim.now).is_none() {
            return;
        }
        let paused_until = sim.nodes[id.0].paused_until;
        if paused_until > sim.now {
            return self.schedule_lane(sim, id, paused_until);
        }
        let mut inputs = mem::take(&mut state.inputs);
        if sim.mix.notices_pauses && state.resumed_at < paused_until {
            state.resumed_at = paused_until;
            inputs.insert(0, LaneInput::Paused(Time::from_micros(paused_until)));
        }
        let mut lane = (state.lane.take()).unwrap_or_else(|| Lane::new(tuning(sim.mix.streams)));
        let mut io = Io {
            sim,
            data: self,
            owner,
            node: &node,
            id,
        };
        lane.turn(&node, &mut inputs, &mut io);
        if let Some(deadline) = lane.next_deadline() {
            self.schedule_lane(sim, id, deadline.micros().max(sim.now + 1));
        }
        if let Some(state) = self.lanes.lanes.get_mut(&id) {
            state.lane = Some(lane);
        }
    }

    pub(crate) fn execute_for_task(
        &mut self,
        sim: &mut Sim,
        owner: &mut dyn Requester,
        member: usize,
        op: OpId,
        step: Execution,
    ) {
        let (now, deadline) = (sim.time(), sim.time().after(REQUEST_TIMEOUT));
        let (request, answered) = ((member, op), Outcome::Answered);
        match step {
            Execution::Reply(reply) => owner.on_outcome(sim, member, op, answered(reply)),
            Execution::Blocking(step) => self.execute_for_task(sim, owner, member, op, step.run()),
            Execution::Pending(_) => unreachable!("no simulated cluster has a single replica"),
            Execution::ReplicatedKey(step) => {
                let step = step.begin(now, deadline);
                self.run_coordinator(sim, owner, request, step, deadline, answered);
            }
            Execution::ReplicatedScan(step) => {
                let step = step.begin(now, deadline);
                self.run_coordinator(sim, owner, request, step, deadline, answered);
            }
            Execution::ReplicatedChanges(step) => {
                let step = step.begin(now, deadline);
                self.run_coordinator(sim, owner, request, step, deadline, answered);
            }
            Execution::ReplicatedBatch(step) => {
                let step = step.begin(now, deadline);
                self.run_coordinator(sim, owner, request, step, deadline, answered);
            }
        }
    }
}

/// Draws whether a client disconnects, or a reservation fails.
fn has_lane_fault(sim: &Sim) -> bool {
    !sim.healing && sim.random.chance(sim.mix.drop / 2.0)
}

/// Returns the tuning of the streams. A run without batches holds no request back.
fn tuning(has_batches: bool) -> StreamTuning {
    match has_batches {
        true => StreamTuning::default(),
        false => StreamTuning {
            read_hold: Duration::ZERO,
            write_hold: Duration::ZERO,
            spare_interval: Duration::ZERO,
        },
    }
}

/// The I/O of one turn.
struct Io<'a> {
    sim: &'a mut Sim,
    data: &'a mut DataPlane,
    owner: &'a mut dyn Requester,
    node: &'a Node,
    id: LaneId,
}

impl Io<'_> {
    /// Returns the record of a request to a replica. The first call starts its timeout.
    fn track(&mut self, call: ReplicaCall) -> &mut Call {
        let (lane, id) = (self.id, call_id(&call));
        self.data.calls.entry(id).or_insert_with(|| {
            self.sim
                .schedule(CALL_TIMEOUT, Event::CallTimeout { call: id });
            Call {
                lane,
                call,
                stores: None,
                is_fenced: false,
            }
        })
    }
}

impl LaneIo<(OpId, Outcome)> for Io<'_> {
    type Reservation = ();

    fn now(&self) -> Time {
        self.sim.time()
    }

    fn reply(&mut self, (op, outcome): (OpId, Outcome)) {
        self.owner.on_outcome(self.sim, self.id.0, op, outcome);
    }

    fn send_batch(&mut self, to: NodeId, batch: SentBatch<ReplicaCall>) {
        self.data.send_batch(self.sim, self.id, to, batch);
    }

    fn send_alone(&mut self, to: NodeId, call: ReplicaCall, request: PeerRequest) {
        let (from, call) = (self.id.0, call_id(&call));
        if let Some(to) = self.sim.nodes.address(from, to)
            && self.data.calls.contains_key(&call)
        {
            let message = Message::Request {
                call,
                from,
                request,
            };
            self.sim.send(from, to, message);
        }
    }

    fn defer(&mut self, call: ReplicaCall, execution: ReplicaExecution) {
        self.track(call);
        self.data
            .continue_execution(self.sim, self.id.0, self.id.0, call_id(&call), execution);
    }

    /// Simulated replicas have no queue from which a read could be dropped.
    fn cancel_reads(&mut self, _: NodeId, _: CancelReads) {}

    /// Simulated coordinators keep using overdue replicas, which exercises their timeouts.
    fn set_slow(&mut self, _: NodeId, _: OpClass, _: bool) {}

    fn record_latency(&mut self, sample: LatencySample) {
        if self.sim.mix.avoids_outliers {
            self.node.placement().record_latency(sample);
        }
    }

    fn reserve(&mut self, _: usize) -> Option<()> {
        (!has_lane_fault(self.sim)).then_some(())
    }

    fn inspect_request(&mut self, to: NodeId, call: ReplicaCall, request: &mut PeerRequest) {
        let (op, id) = (self.data.lanes.ops[&call.coordinator()], call_id(&call));
        self.owner.check_target(self.sim, op, to);
        // The history, which these checks need, has only the requests of clients.
        let mut stores = None;
        if is_intent_task(op) {
            self.data.note_delivery(id, request);
        } else if !is_task_request(op) {
            self.data.note_minting(self.sim, id, op, request);
            let at = self.id.0;
            let receiver = self.sim.nodes.address(at, to).unwrap_or(at);
            self.data.note_intent(self.sim, op, receiver, request);
            stores = stored(request);
        }
        #[cfg(feature = "plant")]
        {
            *request = planted::alter_request(self.sim, op, request.clone());
        }
        let is_fenced = is_fenced(self.node, request);
        let call = self.track(call);
        (call.stores, call.is_fenced) = (stores, is_fenced);
    }

    fn inspect_execution(&mut self, call: ReplicaCall, execution: &ReplicaExecution) {
        let ((at, lane), call) = (self.id, call_id(&call));
        if let ReplicaExecution::Reply(reply) | ReplicaExecution::Pending(_, reply) = execution
            && let PeerReply::Minted(version) = reply
        {
            self.data.record_minted(self.sim, at, call, *version);
            self.sim.aim_crash(Aim::CrashBeforeSync, at);
        }
        if let ReplicaExecution::Pending(ticket, reply) = execution {
            if self.data.calls[&call].is_fenced {
                let what = format!("n{at} answers {reply:?} for an earlier epoch");
                self.sim.violate(3, what);
            }
            #[cfg(feature = "plant")]
            if planted::replies_before_sync(self.sim, reply) {
                self.data.send_reply(self.sim, at, at, call, reply.clone());
            }
            self.sim.persist(at, ticket.clone(), Waiting::Lane(lane));
        }
    }

    fn inspect_reply(&mut self, call: ReplicaCall, reply: &PeerReply) {
        let call = call_id(&call);
        self.data
            .check_reply(self.sim, self.id.0, self.node, call, reply);
        self.data.calls.remove(&call);
    }
}
