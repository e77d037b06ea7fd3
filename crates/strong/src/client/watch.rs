//! One step of a watch: reads the events after a cursor from the logs of all its shards.
//!
//! If the step ended with the first response that has events, a busy local shard would starve the
//! others. Every shard is therefore asked for its backlog first, without waiting, and a step with
//! events ends once all have responded. A shard without a backlog is then asked to wait.
//!
//! # Invariants
//! - `watch-1`: a shard's position advances only together with the events that it passes, and never
//!   moves back, even if the replica that responds is behind it.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::time::Duration;

use ringwood_protocol::Time;

use crate::injected_bugs::{Plant, is_planted};
use crate::model::{Change, Error, Event, KeyRange, Revision, ShardId};
use crate::shard::{ShardRequest, ShardResponse};

use super::cursor::WatchCursor;
use super::layout::Layout;
use super::request::{Response, WatchPage, WatchRequest, end_of_wait, millis_until};
use super::{Call, Outcome};

/// How long events wait for the backlog of a shard that does not respond.
const BACKLOG_WAIT: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(super) struct Watch {
    layout: Layout,
    range: KeyRange,
    len_max: u32,
    /// The part of `len_max` that one shard is asked for.
    share: u32,
    wait_until: Time,
    positions: BTreeMap<ShardId, Revision>,
    /// The shards that have not responded to their first call.
    unread: BTreeSet<ShardId>,
    unanswered_calls: usize,
    events: Vec<Event>,
    events_len: usize,
    /// When to deliver `events` although some shards are unread.
    deliver_at: Option<Time>,
    /// The error of an unavailable shard. Events of the other shards take precedence.
    error: Option<Error>,
}

impl Watch {
    pub(super) fn start(
        now: Time,
        layout: &Layout,
        request: WatchRequest,
        deadline: Time,
        calls: &mut Vec<Call>,
    ) -> Result<Self, Error> {
        let shards = layout.shards_of(&request.range);
        let (positions, wait) = match &request.cursor {
            Some(cursor) => (cursor.select(layout, &shards)?, request.wait),
            None => (BTreeMap::new(), Duration::ZERO),
        };
        let count = u32::try_from(shards.len()).unwrap_or(u32::MAX);
        let mut watch = Self {
            layout: layout.clone(),
            range: request.range,
            len_max: request.len_max,
            share: request.len_max.div_ceil(count),
            wait_until: end_of_wait(now, wait, deadline),
            positions,
            unread: shards.iter().copied().collect(),
            unanswered_calls: 0,
            events: Vec::new(),
            events_len: 0,
            deliver_at: None,
            error: None,
        };
        let first_wait = if count == 1 { watch.wait_until } else { now };
        for shard in shards {
            watch.call(shard, millis_until(now, first_wait), calls);
        }
        Ok(watch)
    }

    pub(super) fn on_response(
        &mut self,
        now: Time,
        shard: ShardId,
        result: Result<ShardResponse, Error>,
        calls: &mut Vec<Call>,
    ) -> Option<Outcome> {
        self.unanswered_calls -= 1;
        self.unread.remove(&shard);
        match result {
            Ok(ShardResponse::Events { events, through }) => {
                self.accept(shard, events, through);
                // A shard responds early and without events if its backlog is too long for one call.
                if self.events.is_empty() && now < self.wait_until {
                    self.call(shard, millis_until(now, self.wait_until), calls);
                }
            }
            Ok(_) => return Some(Err(Error::mismatched_response())),
            Err(error @ (Error::NoLeader | Error::TimedOut | Error::Overloaded)) => {
                self.error = Some(error);
            }
            Err(error) => return Some(Err(error)),
        }
        if self.events.is_empty() {
            return (self.unanswered_calls == 0).then(|| self.finish());
        }
        self.deliver_at.get_or_insert(now.after(BACKLOG_WAIT));
        self.unread.is_empty().then(|| self.finish())
    }

    pub(super) const fn next_deadline(&self) -> Option<Time> {
        self.deliver_at
    }

    pub(super) fn finish(&mut self) -> Outcome {
        match self.error.take() {
            Some(error) if self.events.is_empty() => Err(error),
            _ => Ok(Response::Events(WatchPage {
                events: mem::take(&mut self.events),
                cursor: WatchCursor::new(&self.layout, mem::take(&mut self.positions)),
            })),
        }
    }

    /// Adds the events of one shard, unless the response is full. The next step then reads them
    /// again.
    fn accept(&mut self, shard: ShardId, events: Vec<Event>, through: Revision) {
        let is_full = !self.events.is_empty() && self.events_len >= self.len_max as usize;
        if !is_full {
            self.events_len += events.iter().map(size).sum::<usize>();
            self.events.extend(events);
        } else if !events.is_empty() && !is_planted(Plant::SlowWatcherLosesEvents) {
            return;
        }
        let position = self.positions.entry(shard).or_insert(through);
        if through > *position || is_planted(Plant::ResumeGoesBackwards) {
            *position = through;
        }
    }

    fn call(&mut self, shard: ShardId, wait_ms: u32, calls: &mut Vec<Call>) {
        let request = ShardRequest::Events {
            range: self.range.clone(),
            after: self.positions.get(&shard).copied(),
            len_max: self.share,
            wait_ms,
        };
        calls.push(Call { shard, request });
        self.unanswered_calls += 1;
    }
}

pub(super) fn size(event: &Event) -> usize {
    match &event.change {
        Change::Put { record } => event.key.len() + record.value.len(),
        Change::Delete { .. } => event.key.len(),
    }
}
