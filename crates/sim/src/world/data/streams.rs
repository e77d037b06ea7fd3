//! Carries the batches of replica requests that lanes send, and runs them on the receiving node.
//!
//! A batch is lost, delayed or reordered as a whole. Its connection may also break before the
//! response arrives, while the replica still executes the batch. The requests in a batch get the
//! same checks as single requests.

use std::collections::BTreeMap;

use ringwood_node::{
    BatchExecution, LaneInput, PeerReply, ReplicaCall, ReplyBatch, RequestBatch, SentBatch,
};
use ringwood_protocol::quorum::Failure;
use ringwood_types::NodeId;

use super::DataPlane;
use super::lanes::{LaneId, call_id};
use crate::member::{CallId, Waiting};
use crate::mix::Aim;
use crate::world::checks::epochs::is_fenced;
use crate::world::cold_data::complete_reads;
use crate::world::state::Sim;
use crate::world::{CALL_TIMEOUT, Event, Message, OLD_PEER};

/// The indexes of the sending and the receiving member.
type Link = (usize, usize);

/// The batches in flight. They have numbers that are unique within a run.
#[derive(Default)]
pub(crate) struct Streams {
    /// The batches whose senders await a response.
    sent: BTreeMap<u64, (LaneId, NodeId, SentBatch<ReplicaCall>)>,
    /// The batches that replicas are executing.
    received: BTreeMap<u64, Received>,
    last_number: u64,
}

struct Received {
    link: Link,
    calls: Vec<CallId>,
    execution: BatchExecution,
    /// The positions of the deferred requests that have not completed.
    deferred: BTreeMap<CallId, usize>,
}

/// A frame of a stream, with the number of its batch.
#[derive(Clone)]
pub(crate) enum StreamMessage {
    /// The sender's index and the calls are for the checks only.
    Requests(u64, usize, Vec<CallId>, RequestBatch),
    Replies(u64, ReplyBatch),
}

impl Streams {
    /// Drops the state of a member that has stopped.
    pub(crate) fn drop_member(&mut self, member: usize) {
        self.sent.retain(|_, (lane, ..)| lane.0 != member);
        self.received.retain(|_, batch| batch.link.1 != member);
    }
}

impl DataPlane {
    pub(crate) fn on_stream_message(&mut self, sim: &mut Sim, at: usize, message: StreamMessage) {
        match message {
            StreamMessage::Requests(number, from, calls, requests) => {
                self.serve_batch(sim, number, (from, at), calls, requests);
            }
            StreamMessage::Replies(number, replies) => {
                if let Some(node) = sim.node(at) {
                    self.end_batch(sim, number, Ok(node.replica().unwrap_batch(replies)));
                }
            }
        }
    }

    pub(super) fn send_batch(
        &mut self,
        sim: &mut Sim,
        lane: LaneId,
        to: NodeId,
        batch: SentBatch<ReplicaCall>,
    ) {
        let calls: Vec<_> = batch.senders().iter().map(call_id).collect();
        let requests = batch.requests().clone();
        self.streams.last_number += 1;
        let number = self.streams.last_number;
        self.streams.sent.insert(number, (lane, to, batch));
        let to = sim.nodes.address(lane.0, to);
        let Some(to) = to.filter(|&to| sim.mix.streams && to != OLD_PEER) else {
            return self.end_batch(sim, number, Err(Failure::Refused));
        };
        if calls.len() > 1 {
            sim.report.batched += calls.len() as u64;
        }
        let patience = match !sim.healing && sim.random.chance(sim.mix.drop / 4.0) {
            true => sim.delay(),
            false => CALL_TIMEOUT,
        };
        let unanswered = Event::BatchTimeout(number);
        sim.schedule(patience, unanswered);
        let message = StreamMessage::Requests(number, lane.0, calls, requests);
        sim.send(lane.0, to, Message::Stream(message));
    }

    /// Passes the result of a batch to the lane that sent it.
    pub(crate) fn end_batch(
        &mut self,
        sim: &mut Sim,
        number: u64,
        result: Result<Vec<Option<PeerReply>>, Failure>,
    ) {
        let Some((lane, from, batch)) = self.streams.sent.remove(&number) else {
            return;
        };
        for (call, reply) in batch.senders().iter().zip(result.iter().flatten()) {
            if reply.is_some() {
                self.calls.remove(&call_id(call));
            }
        }
        self.lane_input(
            sim,
            lane,
            LaneInput::Batch {
                from,
                batch,
                result,
            },
        );
    }

    fn serve_batch(
        &mut self,
        sim: &mut Sim,
        number: u64,
        link: Link,
        calls: Vec<CallId>,
        batch: RequestBatch,
    ) {
        let (_, at) = link;
        let Some(node) = sim.node(at) else { return };
        let fenced: Vec<_> = batch.0.iter().map(|one| is_fenced(&node, one)).collect();
        let execution = node.replica().serve_batch(node.now(), batch);
        for ((&call, reply), is_fenced) in calls.iter().zip(execution.replies()).zip(fenced) {
            if is_fenced && matches!(reply, Some(PeerReply::Minted(_) | PeerReply::Stored(_))) {
                let what = format!("n{at} answers {reply:?} for an earlier epoch");
                sim.violate(3, what);
            }
            if let Some(PeerReply::Minted(version)) = *reply {
                self.record_minted(sim, at, call, version);
                sim.aim_crash(Aim::CrashBeforeSync, at);
            }
        }
        let received = Received {
            link,
            deferred: BTreeMap::new(),
            calls,
            execution,
        };
        self.continue_batch(sim, number, received);
    }

    /// Resumes a batch with the blocks that it has named, unless the replica has stopped waiting for them.
    pub(crate) fn on_batch_read(&mut self, sim: &mut Sim, number: u64) {
        let Some(mut batch) = self.streams.received.remove(&number) else {
            return;
        };
        let at = batch.link.1;
        let Some(node) = sim.node(at) else { return };
        let fetch = batch.execution.fetch().expect("the batch waits for reads");
        if sim.random.chance(0.1) {
            fetch.take_reads();
            batch.execution.give_up_reads();
        } else {
            complete_reads(sim, fetch);
            let before = batch.execution.replies().to_vec();
            node.replica()
                .resume_batch(node.now(), &mut batch.execution);
            for (index, reply) in batch.execution.replies().iter().enumerate() {
                if let Some(PeerReply::Minted(version)) = *reply
                    && *reply != before[index]
                {
                    self.record_minted(sim, at, batch.calls[index], version);
                }
            }
        }
        self.continue_batch(sim, number, batch);
    }

    /// Waits for the reads of a batch, or else starts its deferred requests.
    fn continue_batch(&mut self, sim: &mut Sim, number: u64, mut batch: Received) {
        if sim.mix.cold_data && batch.execution.fetch().is_some() {
            self.streams.received.insert(number, batch);
            let delay = sim.random.below(sim.mix.disk_max);
            return sim.schedule(delay, Event::BatchRead(number));
        }
        let (from, at) = batch.link;
        let calls = batch.calls.clone();
        let deferred = batch.execution.take_deferred();
        batch
            .deferred
            .extend(deferred.iter().map(|&(index, _)| (calls[index], index)));
        self.streams.received.insert(number, batch);
        for (index, serving) in deferred {
            self.continue_execution(sim, at, from, calls[index], serving);
        }
        self.finish_batch(sim, at, number);
    }

    /// Adds the response to a deferred request to its batch. Returns the response if the request
    /// came alone.
    pub(super) fn complete_in_batch(
        &mut self,
        sim: &mut Sim,
        at: usize,
        call: CallId,
        reply: PeerReply,
    ) -> Option<PeerReply> {
        for (&number, batch) in &mut self.streams.received {
            if let Some(index) = batch.deferred.remove(&call) {
                batch.execution.complete(index, reply);
                self.finish_batch(sim, at, number);
                return None;
            }
        }
        Some(reply)
    }

    /// Sends the response to a batch, unless the batch must still wait for a request or a write.
    pub(crate) fn finish_batch(&mut self, sim: &mut Sim, at: usize, number: u64) {
        let received = self.streams.received.get(&number);
        let Some(batch) = received.filter(|batch| batch.deferred.is_empty()) else {
            return;
        };
        if let Some(ticket) = batch.execution.pending_write() {
            return sim.persist(at, ticket, Waiting::Batch(number));
        }
        let (Some(node), Some(batch)) = (sim.node(at), self.streams.received.remove(&number))
        else {
            return;
        };
        let replies = node.replica().finish_batch(batch.execution);
        for (&call, reply) in batch.calls.iter().zip(&replies.replies) {
            if let Some(reply) = reply {
                self.check_reply(sim, at, &node, call, reply);
            }
        }
        let message = StreamMessage::Replies(number, replies);
        sim.send(at, batch.link.0, Message::Stream(message));
    }
}
