//! Drives the lanes in which the nodes run their coordinators.
//!
//! Every node has several lanes, and a request takes a random one. A turn starts a little after its
//! first input, so that it can have several. While the network is unreliable, clients also
//! disconnect, and the memory for work after a response runs out.

use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;

use ringwood_node::{
    CancelReads, Coordinator, Lane, LaneInput, LaneIo, LaneRequest, Node, OpClass, PeerReply,
    PeerRequest, ReplicaCall, ReplicaExecution, SentBatch, StreamTuning,
};
use ringwood_protocol::Time;
use ringwood_protocol::quorum::Failure;
use ringwood_types::NodeId;

use super::backup::is_task_request;
use super::epochs::is_fenced;
use super::intents::is_intent_task;
use super::{CALL_PATIENCE, Call, Event, Message, Outcome, World, group};
use crate::history::OpId;
use crate::member::{CallId, Waiting};
use crate::mix::Aim;
use crate::queue::Moment;

/// The number of lanes of a node.
const LANES: usize = 2;
/// The longest time from an input to its turn, in microseconds.
const TURN_DELAY_MAX: Moment = 200;

/// The index of a member, and the number of one of its lanes.
pub(super) type LaneId = (usize, usize);
type Input = LaneInput<(OpId, Outcome)>;

/// The lanes of all running nodes.
#[derive(Default)]
pub(super) struct Lanes {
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
}

/// A scheduled event of a lane.
pub(super) enum LaneEvent {
    /// A turn may be due.
    Turn(LaneId),
    /// The client of the coordinator with this id disconnects.
    Disconnect(LaneId, u64),
}

impl Lanes {
    /// Drops the lanes of a member that has stopped.
    pub(super) fn drop_member(&mut self, member: usize) {
        self.lanes.retain(|id, _| id.0 != member);
    }
}

/// Returns an id for a request to a replica that is unique within the run.
pub(super) fn call_id(call: &ReplicaCall) -> CallId {
    CallId(call.coordinator() << 32 | call.number as u64)
}

impl World {
    /// Runs the coordinator of the request `op` on member `at`.
    pub(super) fn run_coordinator<C: Coordinator + Send + 'static>(
        &mut self,
        (at, op): (usize, OpId),
        coordinator: C,
        until: Time,
        convert: fn(C::Outcome) -> Outcome,
    ) {
        let Some(node) = self.node(at) else { return };
        let id = self.lanes.ops.len() as u64;
        self.lanes.ops.insert(id, op);
        let convert = move |outcome| (op, convert(outcome));
        let mut request = LaneRequest::new(id, coordinator, until, convert);
        if let Some((op, outcome)) = request.read_locally(&node, self.time()) {
            self.on_outcome(at, op, outcome);
        }
        if request.is_finished() {
            return;
        }
        let lane = (at, self.random.index(LANES));
        self.lanes.lanes.entry(lane).or_default();
        self.tell_lane(lane, LaneInput::Start(request));
        if self.waiting.contains(&Some(op)) && self.has_lane_fault() {
            let disconnect = Event::Lane(LaneEvent::Disconnect(lane, id));
            self.queue.push(self.now + self.delay(), disconnect);
        }
    }

    /// Passes the response to a request outside a batch to its lane.
    pub(super) fn told(&mut self, call: CallId, reply: PeerReply) {
        #[cfg(feature = "plant")]
        let reply = self.planted_reply(reply);
        if let Some(Call { lane, call, .. }) = self.calls.remove(&call) {
            self.tell_lane(lane, LaneInput::Reply(call, reply));
        }
    }

    pub(super) fn call_over(&mut self, call: CallId) {
        self.told(call, PeerReply::Failed(Failure::NoResponse));
    }

    pub(super) fn tell_lane(&mut self, id: LaneId, input: Input) {
        if let Some(state) = self.lanes.lanes.get_mut(&id) {
            state.inputs.push(input);
            self.schedule_lane(id, self.now + self.random.below(TURN_DELAY_MAX));
        }
    }

    /// Makes sure that a lane has a turn at or before `at`.
    pub(super) fn schedule_lane(&mut self, id: LaneId, at: Moment) {
        if let Some(state) = self.lanes.lanes.get_mut(&id)
            && state.next_turn.is_none_or(|next| at < next)
        {
            state.next_turn = Some(at);
            self.queue.push(at, Event::Lane(LaneEvent::Turn(id)));
        }
    }

    pub(super) fn on_lane_event(&mut self, event: LaneEvent) {
        match event {
            LaneEvent::Turn(lane) => self.run_lane(lane),
            LaneEvent::Disconnect(lane, id) => self.tell_lane(lane, LaneInput::Abandon(id)),
        }
    }

    fn run_lane(&mut self, id: LaneId) {
        let (Some(node), Some(state)) = (self.node(id.0), self.lanes.lanes.get_mut(&id)) else {
            return;
        };
        if state.next_turn.take_if(|at| *at <= self.now).is_none() {
            return;
        }
        let paused_until = self.members[id.0].paused_until;
        if paused_until > self.now {
            return self.schedule_lane(id, paused_until);
        }
        let mut inputs = mem::take(&mut state.inputs);
        let mut lane = (state.lane.take()).unwrap_or_else(|| Lane::new(tuning(self.mix.streams)));
        let (world, node) = (&mut *self, &node);
        lane.turn(node, &mut inputs, &mut Io { world, node, id });
        if let Some(deadline) = lane.next_deadline() {
            self.schedule_lane(id, deadline.micros().max(self.now + 1));
        }
        if let Some(state) = self.lanes.lanes.get_mut(&id) {
            state.lane = Some(lane);
        }
    }

    /// Draws whether a client disconnects, or a reservation fails.
    fn has_lane_fault(&self) -> bool {
        !self.healing && self.random.chance(self.mix.drop / 2.0)
    }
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
    world: &'a mut World,
    node: &'a Node,
    id: LaneId,
}

impl Io<'_> {
    /// Returns the record of a request to a replica. The first call starts its timeout.
    fn track(&mut self, call: ReplicaCall) -> &mut Call {
        let (world, lane, id) = (&mut *self.world, self.id, call_id(&call));
        world.calls.entry(id).or_insert_with(|| {
            (world.queue).push(world.now + CALL_PATIENCE, Event::CallOver { call: id });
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
        self.world.time()
    }

    fn reply(&mut self, (op, outcome): (OpId, Outcome)) {
        self.world.on_outcome(self.id.0, op, outcome);
    }

    fn send_batch(&mut self, to: NodeId, batch: SentBatch<ReplicaCall>) {
        self.world.send_batch(self.id, to, batch);
    }

    fn send_alone(&mut self, to: NodeId, call: ReplicaCall, request: PeerRequest) {
        let (from, call) = (self.id.0, call_id(&call));
        if let Some(to) = self.world.address(from, to)
            && self.world.calls.contains_key(&call)
        {
            let message = Message::Question {
                call,
                from,
                request,
            };
            self.world.send(from, to, message);
        }
    }

    fn defer(&mut self, call: ReplicaCall, execution: ReplicaExecution) {
        self.track(call);
        (self.world).serving(self.id.0, self.id.0, call_id(&call), execution);
    }

    /// Simulated replicas have no queue from which a read could be dropped.
    fn cancel_reads(&mut self, _: NodeId, _: CancelReads) {}

    /// Simulated coordinators keep using slow replicas, which exercises their timeouts.
    fn set_slow(&mut self, _: NodeId, _: OpClass, _: bool) {}

    fn reserve(&mut self, _: usize) -> Option<()> {
        (!self.world.has_lane_fault()).then_some(())
    }

    fn inspect_request(&mut self, to: NodeId, call: ReplicaCall, request: &mut PeerRequest) {
        let world = &mut *self.world;
        let (op, id) = (world.lanes.ops[&call.coordinator()], call_id(&call));
        world.check_stays_local(op, to);
        // The history, which these checks need, has only the requests of clients.
        let mut stores = None;
        if is_intent_task(op) {
            world.note_delivery(id, request);
        } else if !is_task_request(op) {
            world.note_minting(id, op, request);
            world.note_intent(op, request);
            stores = group::stored(request);
        }
        #[cfg(feature = "plant")]
        {
            *request = world.planted_question(op, request.clone());
        }
        let is_fenced = is_fenced(self.node, request);
        let call = self.track(call);
        (call.stores, call.is_fenced) = (stores, is_fenced);
    }

    fn inspect_execution(&mut self, call: ReplicaCall, execution: &ReplicaExecution) {
        let (world, (at, lane), call) = (&mut *self.world, self.id, call_id(&call));
        if let ReplicaExecution::Reply(reply) | ReplicaExecution::Pending(_, reply) = execution
            && let PeerReply::Minted(version) = reply
        {
            world.minted(at, call, *version);
            world.aim_crash(Aim::CrashBeforeSync, at);
        }
        if let ReplicaExecution::Pending(ticket, reply) = execution {
            if world.calls[&call].is_fenced {
                let what = format!("n{at} answers {reply:?} for an earlier epoch");
                world.broken.get_or_insert((3, what));
            }
            #[cfg(feature = "plant")]
            if world.is_hasty(reply) {
                world.answer(at, at, call, reply.clone());
            }
            world.persist(at, ticket.clone(), Waiting::Lane(lane));
        }
    }

    fn inspect_reply(&mut self, call: ReplicaCall, reply: &PeerReply) {
        let call = call_id(&call);
        self.world.check_reply(self.id.0, self.node, call, reply);
        self.world.calls.remove(&call);
    }
}
