//! Drives the batched streams of replica requests, on the sending and on the receiving node.
//!
//! A batch is lost, delayed or reordered as a whole. Its connection may also break before the
//! response arrives, while the replica still executes the batch. The requests in a batch get the
//! same checks as single requests.

use std::collections::BTreeMap;

use ringwood_node::{
    BatchExecution, Delivery, PeerReply, PeerRequest, ReplyBatch, RequestBatch, RequestStream,
    SentBatch, StreamTuning,
};
use ringwood_protocol::quorum::Failure;

use super::epochs::is_fenced;
use super::{CALL_PATIENCE, Event, Message, OLD_PEER, World};
use crate::member::{CallId, Waiting};
use crate::mix::Aim;

/// The indexes of the sending and the receiving member.
pub(super) type Link = (usize, usize);

/// The streams of all running nodes. Batches have numbers that are unique within a run.
#[derive(Default)]
pub(super) struct Streams {
    queues: BTreeMap<Link, RequestStream<CallId>>,
    /// The batches whose senders await a response.
    sent: BTreeMap<u64, (Link, SentBatch<CallId>)>,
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

/// A timer of a stream.
pub(super) enum StreamEvent {
    /// A batch may be due.
    Due(Link),
    /// The batch with this number times out, or its connection breaks.
    Unanswered(u64),
}

/// A frame of a stream, with the number of its batch.
#[derive(Clone)]
pub(super) enum StreamMessage {
    /// The sender's index and the calls are for the checks only.
    Requests(u64, usize, Vec<CallId>, RequestBatch),
    Replies(u64, ReplyBatch),
}

impl Streams {
    /// Drops the state of a member that has stopped.
    pub(super) fn drop_member(&mut self, member: usize) {
        self.queues.retain(|link, _| link.0 != member);
        self.sent.retain(|_, (link, _)| link.0 != member);
        self.received.retain(|_, batch| batch.link.1 != member);
    }
}

impl World {
    /// Queues a request for the next batch, or sends it alone if it cannot be batched.
    pub(super) fn push_to_stream(
        &mut self,
        link: Link,
        call: CallId,
        request: PeerRequest,
        is_spare: bool,
    ) {
        let new = || RequestStream::new(StreamTuning::default());
        let stream = self.streams.queues.entry(link).or_insert_with(new);
        let due_before = stream.next_deadline();
        match stream.push(request, is_spare, call) {
            Ok(()) if stream.next_deadline() == due_before => {}
            Ok(()) => self.schedule_stream(link),
            Err(rejected) => self.send_alone(link, call, rejected.0),
        }
    }

    pub(super) fn on_stream_event(&mut self, event: StreamEvent) {
        match event {
            StreamEvent::Due(link) => self.send_batches(link),
            StreamEvent::Unanswered(number) => self.end_batch(number, Err(Failure::NoResponse)),
        }
    }

    pub(super) fn on_stream_message(&mut self, at: usize, message: StreamMessage) {
        match message {
            StreamMessage::Requests(number, from, calls, requests) => {
                self.serve_batch(number, (from, at), calls, requests);
            }
            StreamMessage::Replies(number, replies) => {
                if let Some(node) = self.node(at) {
                    self.end_batch(number, Ok(node.replica().unwrap_batch(replies)));
                }
            }
        }
    }

    fn schedule_stream(&mut self, link: Link) {
        let stream = self.streams.queues.get(&link);
        if let Some(due) = stream.and_then(RequestStream::next_deadline) {
            let paused_until = self.members[link.0].paused_until;
            let due = due.micros().max(self.now).max(paused_until);
            self.queue.push(due, Event::Stream(StreamEvent::Due(link)));
        }
    }

    fn send_batches(&mut self, link: Link) {
        if self.members[link.0].paused_until > self.now {
            return self.schedule_stream(link);
        }
        let now = self.time();
        while let Some(stream) = self.streams.queues.get_mut(&link)
            && let Some(batch) = stream.poll_batch(now)
        {
            self.send_batch(link, batch);
            self.schedule_stream(link);
        }
    }

    fn send_batch(&mut self, link: Link, mut batch: SentBatch<CallId>) {
        batch.retain(|call| self.calls.contains_key(call));
        let (calls, requests) = (batch.senders().to_vec(), batch.requests().clone());
        self.streams.last_number += 1;
        let number = self.streams.last_number;
        self.streams.sent.insert(number, (link, batch));
        if link.1 == OLD_PEER {
            return self.end_batch(number, Err(Failure::Refused));
        }
        if calls.len() > 1 {
            self.report.batched += calls.len() as u64;
        }
        let patience = match !self.healing && self.random.chance(self.mix.drop / 4.0) {
            true => self.delay(),
            false => CALL_PATIENCE,
        };
        let unanswered = Event::Stream(StreamEvent::Unanswered(number));
        self.queue.push(self.now + patience, unanswered);
        let message = StreamMessage::Requests(number, link.0, calls, requests);
        self.send(link.0, link.1, Message::Stream(message));
    }

    /// Passes the result of a batch to the coordinators of its requests.
    fn end_batch(&mut self, number: u64, result: Result<Vec<Option<PeerReply>>, Failure>) {
        let Some((link, batch)) = self.streams.sent.remove(&number) else {
            return;
        };
        let stream = self.streams.queues.get_mut(&link);
        let deliveries = stream.expect("its sender is up").finish(batch, result);
        self.schedule_stream(link);
        for (call, delivery) in deliveries {
            match delivery {
                Delivery::Reply(reply) => self.told(call, reply),
                Delivery::SendAlone(request) if self.calls.contains_key(&call) => {
                    self.send_alone(link, call, request);
                }
                Delivery::SendAlone(_) => {}
            }
        }
    }

    fn serve_batch(&mut self, number: u64, link: Link, calls: Vec<CallId>, batch: RequestBatch) {
        let (from, at) = link;
        let Some(node) = self.node(at) else { return };
        let fenced: Vec<_> = batch.0.iter().map(|one| is_fenced(&node, one)).collect();
        let mut execution = node.replica().serve_batch(node.now(), batch);
        for ((&call, reply), is_fenced) in calls.iter().zip(execution.replies()).zip(fenced) {
            if is_fenced && matches!(reply, Some(PeerReply::Minted(_) | PeerReply::Stored(_))) {
                let what = format!("n{at} answers {reply:?} for an earlier epoch");
                self.broken.get_or_insert((3, what));
            }
            if let Some(PeerReply::Minted(version)) = *reply {
                self.minted(at, call, version);
                self.aim_crash(Aim::CrashBeforeSync, at);
            }
        }
        let deferred = execution.take_deferred();
        let positions = deferred.iter().map(|&(index, _)| (calls[index], index));
        let received = Received {
            link,
            deferred: positions.collect(),
            calls: calls.clone(),
            execution,
        };
        self.streams.received.insert(number, received);
        for (index, serving) in deferred {
            self.serving(at, from, calls[index], serving);
        }
        self.finish_batch(at, number);
    }

    /// Adds the response to a deferred request to its batch. Returns the response if the request
    /// came alone.
    pub(super) fn complete_in_batch(
        &mut self,
        at: usize,
        call: CallId,
        reply: PeerReply,
    ) -> Option<PeerReply> {
        for (&number, batch) in &mut self.streams.received {
            if let Some(index) = batch.deferred.remove(&call) {
                batch.execution.complete(index, reply);
                self.finish_batch(at, number);
                return None;
            }
        }
        Some(reply)
    }

    /// Sends the response to a batch, unless the batch must still wait for a request or a write.
    pub(super) fn finish_batch(&mut self, at: usize, number: u64) {
        let received = self.streams.received.get(&number);
        let Some(batch) = received.filter(|batch| batch.deferred.is_empty()) else {
            return;
        };
        if let Some(ticket) = batch.execution.pending_write() {
            return self.persist(at, ticket, Waiting::Batch(number));
        }
        let (Some(node), Some(batch)) = (self.node(at), self.streams.received.remove(&number))
        else {
            return;
        };
        let replies = node.replica().finish_batch(batch.execution);
        for (&call, reply) in batch.calls.iter().zip(&replies.replies) {
            if let Some(reply) = reply {
                self.check_reply(at, &node, call, reply);
            }
        }
        let message = StreamMessage::Replies(number, replies);
        self.send(at, batch.link.0, Message::Stream(message));
    }
}
