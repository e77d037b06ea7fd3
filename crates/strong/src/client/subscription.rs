//! [`Subscription`]: one long poll per shard, shared by the watches of a namespace on one node.
//!
//! A client watches by repeating a request for the events after its cursor. Each such request is a [watch
//! step](super::watch). On its own, a step calls every shard twice, even if nothing happens, so 1,000 idle
//! watches of 8 shards would make 16,000 calls per round.
//!
//! A subscription instead polls each shard once for all of them, and keeps the recent events in the buffers
//! of a [`FanOut`]. A step that *joins* the subscription makes no call. It takes its events from the buffers, or
//! waits in the fan-out until one arrives. In every unusual case, such as a cursor that is older than
//! the buffers, the step *leaves*: it calls the shards on its own, and so finds the error or the older events
//! itself.
//!
//! # Invariants
//! - `subscription-1`: a step joins only if the buffers have all events after its cursor. It ends as
//!   soon as they have an event for it, so a buffer drops no event that a waiting step needs.
//! - `subscription-2`: a step ends without events only if every shard has answered a poll that began
//!   during the step. An unavailable shard thus never looks idle. No step gets a page while its cursor is
//!   ahead of a buffer, because the cursor may name a revision that does not exist.

use std::time::Duration;

use ringwood_protocol::Time;

use super::Call;
use super::cursor::WatchCursor;
use super::fan_out::{Buffer, FanOut, Watch};
use super::layout::Layout;
use super::request::{WatchPage, WatchRequest, end_of_wait, millis_until};
use crate::model::{Event, KeyRange, Revision, ShardId};
use crate::shard::ShardRequest;

/// The size of the buffered events of all shards together, in bytes.
const BUFFER_LEN: usize = 512 << 10;
/// The memory of an event without its key and value, in bytes.
const OVERHEAD: usize = size_of::<Event>();
/// The size of the events that one poll asks for, in bytes.
const POLL_LEN: u32 = 256 << 10;
/// The bounds of the wait of a poll.
const POLL_WAIT_MIN: Duration = Duration::from_millis(20);
pub(crate) const POLL_WAIT_MAX: Duration = Duration::from_secs(2);
/// A subscription ends once no step has used it for this long.
const LINGER: Duration = Duration::from_secs(10);
/// The calls of a step to one shard cost about as much as this many bytes of events.
const CALL_CREDIT: usize = 32 << 10;
/// The initial and the highest value of [`Subscription::credit`].
const CREDIT_MIN: usize = 4 << 20;
const CREDIT_MAX: usize = 1 << 30;

#[derive(Debug)]
pub(crate) struct Subscription {
    layout: Layout,
    /// A prefix that contains the ranges of all steps.
    range: KeyRange,
    poll_wait: Duration,
    /// The polls and the fan-out's buffers are in the order of the shards.
    polls: Vec<Polls>,
    fan_out: FanOut<Limits>,
    used_at: Time,
    /// The bytes of events that may still be read before sharing costs more than it has saved. The
    /// prefix can include busy keys that no step watches.
    credit: usize,
}

/// The polls of one shard.
#[derive(Debug, Default)]
struct Polls {
    /// The start of the running poll.
    began: Time,
    /// The start of the latest answered poll. The shard's buffer starts with the first answer.
    confirmed: Option<Time>,
}

type Step = Watch<Limits>;

/// The size and the wait that a step has asked for.
#[derive(Debug)]
struct Limits {
    len_max: u32,
    began: Time,
    until: Time,
}

/// The next thing to do for a watch step.
#[derive(Debug)]
pub(crate) enum Next {
    Respond(WatchPage),
    /// Call [`Subscription::end_wait`] at this time, unless the step has ended by then.
    WaitUntil(Time),
    /// Run this request without the subscription.
    Leave(WatchRequest),
}

impl Subscription {
    /// Returns whether `request` waits for all of several shards, so that sharing saves calls.
    pub(crate) fn suits(layout: &Layout, request: &WatchRequest) -> bool {
        request.cursor.is_some()
            && !request.wait.is_zero()
            && !Event::is_selector(request.len_max)
            && layout.only_shard_of(&request.range).is_none()
            && (!layout.sharding.is_ranged()
                || layout.sharding.of_range(&request.range).len()
                    == layout.sharding.count() as usize)
    }

    /// Creates a subscription for `request`, and for the keys of the subscription that it `replaces`.
    /// The caller then [polls](Self::poll) every shard.
    pub(crate) fn new(
        now: Time,
        layout: &Layout,
        request: &WatchRequest,
        replaces: Option<&Self>,
    ) -> Self {
        let mut prefix = request.range.common_prefix();
        if let Some(old) = replaces {
            let pairs = prefix.iter().zip(&old.range.start);
            let common = pairs.take_while(|(a, b)| a == b).count();
            prefix.truncate(common);
        }
        let polls = Vec::from_iter(layout.sharding.shards().map(|_| Polls::default()));
        Self {
            layout: layout.clone(),
            range: KeyRange::prefix(prefix),
            // A whole poll then lies within the wait of each step (`subscription-2`).
            poll_wait: (request.wait / 3).clamp(POLL_WAIT_MIN, POLL_WAIT_MAX),
            fan_out: FanOut::new(polls.len(), Revision::NONE, OVERHEAD),
            polls,
            used_at: now,
            credit: CREDIT_MIN,
        }
    }

    pub(crate) const fn layout(&self) -> &Layout {
        &self.layout
    }

    pub(crate) fn covers(&self, range: &KeyRange) -> bool {
        range.common_prefix().starts_with(&self.range.start)
    }

    pub(crate) fn is_unused(&self, now: Time) -> bool {
        self.fan_out.watches.is_empty() && now.since(self.used_at) >= LINGER
    }

    pub(crate) const fn is_wasteful(&self) -> bool {
        self.credit == 0
    }

    /// Returns the next call to `shard`.
    pub(crate) fn poll(&mut self, now: Time, shard: ShardId) -> Call {
        let at = self.index_of(shard);
        let polls = &mut self.polls[at];
        polls.began = now;
        let request = ShardRequest::Events {
            range: self.range.clone(),
            after: polls
                .confirmed
                .and(Some(self.fan_out.buffers[at].through())),
            len_max: POLL_LEN,
            wait_ms: millis_until(now, now.after(self.poll_wait)),
        };
        Call { shard, request }
    }

    /// Starts the step `id`, whose range the subscription [covers](Self::covers).
    pub(crate) fn join(
        &mut self,
        now: Time,
        id: u64,
        request: WatchRequest,
        deadline: Time,
    ) -> Next {
        self.used_at = now;
        self.add_credit(CALL_CREDIT * self.polls.len());
        // INVARIANT subscription-1: a step whose cursor is older than a buffer would miss the events that the
        // buffer lacks.
        let is_buffered = |positions: &Vec<Revision>| {
            let mut buffers = self.fan_out.buffers.iter().zip(positions);
            self.polls.iter().all(|polls| polls.confirmed.is_some())
                && buffers.all(|(buffer, &position)| !buffer.is_ahead_of(position))
        };
        let positions = request
            .cursor
            .as_ref()
            .and_then(|cursor| cursor.of_all(&self.layout));
        let Some(positions) = positions.filter(is_buffered) else {
            return Next::Leave(request);
        };
        let until = end_of_wait(now, request.wait, deadline);
        let mut step = Step {
            range: request.range,
            positions,
            data: Limits {
                len_max: request.len_max,
                began: now,
                until,
            },
        };
        let (events, positions) = self.read(&step);
        if !events.is_empty() {
            return self.deliver(now, step, events, positions);
        }
        step.positions = positions;
        self.fan_out.watches.insert(id, step);
        self.fan_out.set_idle(id);
        Next::WaitUntil(until)
    }

    /// Handles the response of `shard`, and returns the steps that it ends.
    pub(crate) fn on_events(
        &mut self,
        now: Time,
        shard: ShardId,
        events: Vec<Event>,
        through: Revision,
    ) -> Vec<(u64, Next)> {
        let at = self.index_of(shard);
        let polls = &mut self.polls[at];
        if polls.confirmed.replace(polls.began).is_none() {
            self.fan_out.skip_to(at, through);
        }
        if !events.is_empty() {
            let cost = CALL_CREDIT / 2 + events.iter().map(memory).sum::<usize>();
            self.credit = self.credit.saturating_sub(cost);
        }
        let woken = self.fan_out.publish(at, events, through);
        let ended = woken.into_iter().filter_map(|id| {
            let step = self.fan_out.remove(id)?;
            let (events, positions) = self.read(&step);
            Some((id, self.deliver(now, step, events, positions)))
        });
        let ended = ended.collect();
        self.fan_out.buffers[at].trim(BUFFER_LEN / self.polls.len());
        ended
    }

    /// Ends the step `id`, which has no events. Before the end of its wait, the step leaves.
    pub(crate) fn end_wait(&mut self, now: Time, id: u64) -> Option<Next> {
        let step = self.fan_out.remove(id)?;
        let (events, positions) = self.read(&step);
        // INVARIANT subscription-2: without a recent response from every shard, an empty page could hide an
        // outage. The step then leaves, and gets the error from its own call.
        let is_confirmed =
            (self.polls.iter()).all(|polls| polls.confirmed >= Some(step.data.began));
        Some(match is_confirmed && now >= step.data.until {
            true => self.deliver(now, step, events, positions),
            false => self.leave(now, Step { positions, ..step }),
        })
    }

    pub(crate) fn cancel(&mut self, id: u64) {
        self.fan_out.remove(id);
    }

    /// Returns the steps that wait.
    pub(crate) fn waiting(&self) -> Vec<u64> {
        self.fan_out.watches.keys().copied().collect()
    }

    /// INVARIANT subscription-2: responds with `events` and the new `positions`, unless the step's cursor is
    /// ahead of a buffer.
    ///
    /// Such a cursor may name a revision that does not exist. The step then leaves, so that the shard checks
    /// it.
    fn deliver(&self, now: Time, step: Step, events: Vec<Event>, positions: Vec<Revision>) -> Next {
        let mut buffers = self.fan_out.buffers.iter().zip(&step.positions);
        if buffers.any(|(buffer, &position)| position > buffer.through()) {
            return self.leave(now, step);
        }
        let cursor = self.cursor(positions);
        Next::Respond(WatchPage { events, cursor })
    }

    fn leave(&self, now: Time, step: Step) -> Next {
        Next::Leave(WatchRequest {
            range: step.range,
            cursor: Some(self.cursor(step.positions)),
            len_max: step.data.len_max,
            wait: step.data.until.since(now),
        })
    }

    fn cursor(&self, positions: Vec<Revision>) -> WatchCursor {
        WatchCursor::new(&self.layout, self.layout.sharding.shards().zip(positions))
    }

    fn index_of(&self, shard: ShardId) -> usize {
        let table = self.layout.sharding.table();
        table.map_or(shard.index(), |table| {
            table.serving().partition_point(|&id| id < shard.get())
        })
    }

    /// Returns the buffered events of `step`, and its positions after them. Each shard gets an equal part of
    /// the page.
    fn read(&mut self, step: &Step) -> (Vec<Event>, Vec<Revision>) {
        let share = (step.data.len_max as usize).div_ceil(self.polls.len());
        let mut events = Vec::new();
        let read = |(buffer, &position): (&Buffer, &Revision)| {
            let mut len = 0;
            buffer.read(&step.range, position, buffer.through(), |event| {
                events.push(Event::clone(event));
                len += event.size();
                len >= share.max(1)
            })
        };
        let buffers = self.fan_out.buffers.iter().zip(&step.positions);
        let positions = buffers.map(read).collect();
        self.add_credit(events.iter().map(memory).sum());
        (events, positions)
    }

    fn add_credit(&mut self, len: usize) {
        self.credit = self.credit.saturating_add(len).min(CREDIT_MAX);
    }
}

fn memory(event: &Event) -> usize {
    OVERHEAD + event.size()
}
