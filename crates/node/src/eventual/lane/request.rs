//! A request on its way to a lane, and the part of it that runs on its client's thread.
//!
//! A lookup in this node's store gains nothing from a turn. A get therefore reads the local replica
//! before it enters a lane. If that replica is enough, it enters none.

use ringwood_protocol::Time;
use ringwood_protocol::quorum::ReplicaTargets;
use ringwood_types::PartitionId;

use super::timing::LaneTiming;
use crate::eventual::coordinator::{Coordinator, Effect, Tag};
use crate::eventual::replica::{PeerReply, PeerRequest, ReplicaExecution};
use crate::node::Node;

/// A coordinator of any kind, whose outcome is converted to `O`.
#[must_use = "the request is not answered yet"]
pub struct LaneRequest<O> {
    pub(super) id: u64,
    pub(super) until: Time,
    pub(super) coordinator: Box<dyn LaneCoordinator<Outcome = O> + Send>,
    /// Asks for a report if the request turns out to be slow.
    pub timing: LaneTiming,
    pub(super) is_answered: bool,
    /// The box keeps the request cheap to move through a queue.
    pub(super) first: Option<Box<FirstStep<O>>>,
}

/// The step at which [`LaneRequest::read_locally`] has stopped.
pub(super) enum FirstStep<O> {
    Effect(Effect<O>),
    /// The local read could not complete from memory.
    Deferred(Tag, ReplicaExecution),
}

impl<O> LaneRequest<O> {
    /// Wraps a coordinator that has just begun. `id` must be unique within the process. All work,
    /// including the work after the reply, ends at `until`.
    pub fn new<C, F>(id: u64, coordinator: C, until: Time, convert: F) -> Self
    where
        C: Coordinator + Send + 'static,
        F: FnOnce(C::Outcome) -> O + Send + 'static,
    {
        Self {
            id,
            until,
            coordinator: Box::new(Converted {
                inner: coordinator,
                convert: Some(convert),
            }),
            timing: LaneTiming::NONE,
            is_answered: false,
            first: None,
        }
    }

    /// Serves the coordinator's first request, if that reads a key from this node's memory. Returns
    /// the outcome if that was enough. `now` is the time at which the coordinator began.
    pub fn read_locally(&mut self, node: &Node, now: Time) -> Option<O> {
        let (mut outcome, mut is_first) = (None, true);
        while self.first.is_none()
            && let Some(effect) = self.coordinator.poll_effect()
        {
            match effect {
                Effect::Send {
                    to,
                    tag,
                    request: request @ PeerRequest::Key(_),
                } if is_first && to == node.identity().node && request.is_read() => {
                    is_first = false;
                    // The read of a key does not use the wall-clock time.
                    match node.replica().serve(0, request) {
                        ReplicaExecution::Reply(reply) => {
                            self.coordinator.on_reply(now, tag, reply);
                        }
                        waiting => self.first = Some(Box::new(FirstStep::Deferred(tag, waiting))),
                    }
                }
                Effect::Reply(reply) => (outcome, self.is_answered) = (Some(reply), true),
                effect => self.first = Some(Box::new(FirstStep::Effect(effect))),
            }
        }
        outcome
    }

    /// Returns whether [`Self::read_locally`] has left no work for a lane.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.is_answered && self.first.is_none() && self.coordinator.next_deadline().is_none()
    }
}

/// A coordinator in a lane. The conversion of its outcome may already wake the client.
pub(super) trait LaneCoordinator: Coordinator {
    /// Like [`Coordinator::poll_effect`], but calls `before_reply` before it converts the outcome.
    fn poll_announced(&mut self, before_reply: &mut dyn FnMut()) -> Option<Effect<Self::Outcome>>;
}

/// A coordinator whose outcome passes through a function.
struct Converted<C, F> {
    inner: C,
    convert: Option<F>,
}

impl<C: Coordinator, O, F: FnOnce(C::Outcome) -> O> LaneCoordinator for Converted<C, F> {
    fn poll_announced(&mut self, before_reply: &mut dyn FnMut()) -> Option<Effect<O>> {
        Some(self.inner.poll_effect()?.map(|outcome| {
            before_reply();
            self.convert.take().expect("a coordinator replies once")(outcome)
        }))
    }
}

impl<C: Coordinator, O, F: FnOnce(C::Outcome) -> O> Coordinator for Converted<C, F> {
    type Outcome = O;

    fn on_reply(&mut self, now: Time, tag: Tag, reply: PeerReply) {
        self.inner.on_reply(now, tag, reply);
    }

    fn wake(&mut self, now: Time) {
        self.inner.wake(now);
    }

    fn on_renewed(&mut self, now: Time, partition: PartitionId, targets: ReplicaTargets) {
        self.inner.on_renewed(now, partition, targets);
    }

    fn on_abandoned(&mut self, now: Time) {
        self.inner.on_abandoned(now);
    }

    fn poll_effect(&mut self) -> Option<Effect<O>> {
        if !self.inner.may_have_effect() {
            return None;
        }
        let convert = |outcome| self.convert.take().expect("a coordinator replies once")(outcome);
        Some(self.inner.poll_effect()?.map(convert))
    }

    fn next_deadline(&self) -> Option<Time> {
        self.inner.next_deadline()
    }

    fn bytes_held(&self) -> usize {
        self.inner.bytes_held()
    }

    fn are_requests_overdue(&self, now: Time) -> bool {
        self.inner.are_requests_overdue(now)
    }
}
