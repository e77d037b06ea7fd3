//! Records the waits of the slow and the traced requests of one lane.
//!
//! The state of a driver changes only in a turn. A sample at the start of a turn therefore describes
//! the whole time since the previous turn, and needs no timer. A fast request is never sampled.

use ringwood_protocol::Time;
use ringwood_strong::driver::{Awaited, ClientId, Driver};
use ringwood_strong::model::Revision;
use tokio::time::Instant;

use crate::waits::{self, Wait, WaitKind, WaitTag};

const NEVER: Time = Time::from_micros(u64::MAX);
/// With more requests than this, a lane samples each of them less often.
const CROWDED: usize = 64;
/// The list may hold about this many requests that have ended.
const SLACK: usize = 256;

/// The tag of a request, and the time from which it has been waiting for its lane.
#[derive(Clone, Copy)]
pub(super) struct Arrival {
    pub(super) tag: WaitTag,
    pub(super) at: Time,
}

impl Arrival {
    pub(super) const UNTAGGED: Self = Self {
        tag: WaitTag::NONE,
        at: Time::ZERO,
    };
}

pub(super) struct Sampler {
    /// The origin of all [`Time`] values.
    started: Instant,
    requests: Vec<Sampled>,
    /// No sample is due before this time.
    due: Time,
    /// The length of `requests` at which the ended ones are removed.
    len_max: usize,
}

struct Sampled {
    id: ClientId,
    arrival: Arrival,
    /// The end of the time that has been explained.
    sampled_at: Time,
    due: Time,
    barrier: Option<Revision>,
}

impl Sampler {
    pub(super) fn new(started: Instant) -> Self {
        Self {
            started,
            requests: Vec::new(),
            due: NEVER,
            len_max: SLACK,
        }
    }

    /// Registers a request that the turn at `now` has taken from the queue.
    #[inline]
    pub(super) fn add(&mut self, now: Time, id: ClientId, arrival: Arrival) {
        let Some(floor_us) = arrival.tag.floor_us() else {
            return;
        };
        let due = Time::from_micros(arrival.at.micros() + u64::from(floor_us));
        if due <= now {
            let [start, end] = [arrival.at, now].map(|time| self.started + time.since(Time::ZERO));
            arrival.tag.note(WaitKind::Queue, start, end);
        }
        self.due = self.due.min(due);
        self.requests.push(Sampled {
            id,
            arrival,
            sampled_at: now,
            due,
            barrier: None,
        });
    }

    /// Forgets all requests, because none is running.
    #[inline]
    pub(super) fn clear(&mut self) {
        self.requests.clear();
        self.due = NEVER;
    }

    /// Takes the samples that are due. Call it before the driver gets the inputs of a turn.
    #[inline]
    pub(super) fn sample(
        &mut self,
        now: Time,
        driver: &Driver,
        is_running: impl Fn(ClientId) -> bool,
    ) {
        if now < self.due && self.requests.len() < self.len_max {
            return;
        }
        self.requests.retain(|request| is_running(request.id));
        self.len_max = 2 * self.requests.len() + SLACK;
        // The pause grows with the age, so that sampling adds little to an overload.
        let share = if self.requests.len() > CROWDED { 2 } else { 16 };
        self.due = NEVER;
        for request in &mut self.requests {
            if request.due <= now {
                request.sample(now, self.started, driver);
                request.due = now.after(now.since(request.arrival.at) / share);
            }
            self.due = self.due.min(request.due);
        }
    }
}

impl Sampled {
    #[cold]
    fn sample(&mut self, now: Time, started: Instant, driver: &Driver) {
        let [start, end] = [self.sampled_at, now].map(|time| started + time.since(Time::ZERO));
        self.sampled_at = now;
        let wait = |awaited| {
            let (kind, node, is_unanswered) = match awaited {
                Awaited::Election => (WaitKind::Election, None, false),
                Awaited::OtherLane => (WaitKind::Shard, None, false),
                Awaited::Link => (WaitKind::Queue, None, false),
                Awaited::Leader(node) => (WaitKind::Leader, Some(node), false),
                Awaited::Follower { node, is_active } => {
                    (WaitKind::Replica, Some(node), !is_active)
                }
            };
            Wait {
                kind,
                node,
                start,
                end,
                is_unanswered,
            }
        };
        let awaited = driver.awaited(self.id, &mut self.barrier);
        waits::record(self.arrival.tag.number(), awaited.into_iter().map(wait));
    }
}
