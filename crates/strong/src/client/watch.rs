//! One step of a watch: a request that reads the events after a cursor from the logs of all its shards.
//!
//! The cursor has one *position* for each shard, the revision up to which the client has received its events.
//! A step returns the next events and the advanced cursor, with which the client starts the next step.
//!
//! If the step ended with the first response that has events, a busy local shard would starve the others.
//! Every shard is therefore first asked for the events that it already has, without waiting, and a step with
//! events ends once all have responded. A shard without such events is then asked to wait for new ones.
//!
//! A split replaces a shard with two *children*, and a merge replaces two shards with one. The *seal* is the
//! entry after which the old shard changes no key. A child is *filled* at the revision at which it has
//! received all the old shard's rows, and its own events follow that revision.
//!
//! # Invariants
//! - `watch-1`: a shard's position advances only together with the events that it passes, and never
//!   moves back, even if the replica that responds is behind it.
//! - `watch-2`: the children of a shard replace it in the cursor only once its position has reached its
//!   seal. They start where they were filled, so every event of a key arrives once and in order.
//!   The child of a merge waits for the seals of both parents, unless one is outside the range.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::time::Duration;

use ringwood_protocol::Time;

use crate::injected_bugs::{Plant, is_planted};
use crate::model::{Error, Event, KeyRange, Revision, ShardId};
use crate::shard::{ShardRequest, ShardResponse};

use super::cursor::WatchCursor;
use super::layout::Layout;
use super::request::{Response, WatchPage, WatchRequest, end_of_wait, millis_until};
use super::{Call, Outcome};

/// How long events wait for the backlog of a shard that does not respond.
const BACKLOG_WAIT: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(super) struct Watch {
    pub(super) layout: Layout,
    range: KeyRange,
    len_max: u32,
    /// The part of `len_max` that one shard is asked for.
    share: u32,
    wait_until: Time,
    positions: BTreeMap<ShardId, Revision>,
    /// The shards that have not responded to their first call.
    unread: BTreeSet<ShardId>,
    /// The parents of merges that are read to their seals, and wait for the other parent.
    parked: BTreeSet<ShardId>,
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
        let (positions, wait) = match &request.cursor {
            Some(cursor) => (cursor.select(layout, &request.range)?, request.wait),
            None => (BTreeMap::new(), Duration::ZERO),
        };
        let shards = match request.cursor {
            Some(_) => positions.keys().copied().collect(),
            None => layout.sharding.of_range(&request.range),
        };
        let count = u32::try_from(shards.len()).unwrap_or(u32::MAX);
        let mut watch = Self {
            layout: layout.clone(),
            range: request.range,
            len_max: request.len_max,
            share: match request.len_max {
                selector if Event::is_selector(selector) => selector,
                len => len.div_ceil(count),
            },
            wait_until: end_of_wait(now, wait, deadline),
            positions,
            unread: BTreeSet::new(),
            parked: BTreeSet::new(),
            unanswered_calls: 0,
            events: Vec::new(),
            events_len: 0,
            deliver_at: None,
            error: None,
        };
        let first_wait = if count == 1 { watch.wait_until } else { now };
        for shard in shards {
            watch.read_backlog(shard, millis_until(now, first_wait), calls);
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
                if self.events.is_empty() && self.successors(shard).is_some() {
                    self.read_backlog(shard, 0, calls);
                } else if self.events.is_empty() && now < self.wait_until {
                    // A shard responds early and without events if its backlog is too long for one call.
                    self.call(shard, millis_until(now, self.wait_until), calls);
                }
            }
            Err(Error::Moved) => match self.layout.sharding.sealed_at(shard) {
                // The group is gone, with events that this watch has not read.
                Some(floor) if self.successors(shard).is_none() => {
                    return Some(Err(Error::HistoryCompacted { floor }));
                }
                _ => self.read_backlog(shard, 0, calls),
            },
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
        // A watch without a cursor has no position in a shard that was already retired.
        for &shard in &self.parked {
            if let Some(sealed) = self.layout.sharding.sealed_at(shard) {
                self.positions.entry(shard).or_insert(sealed);
            }
        }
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
        let len_max = match self.len_max {
            selector if Event::is_selector(selector) => 8 * Event::KEYS_LEN_MAX,
            len => len as usize,
        };
        let is_full = !self.events.is_empty() && self.events_len >= len_max;
        if !is_full {
            self.events_len += events.iter().map(Event::size).sum::<usize>();
            self.events.extend(events);
        } else if !events.is_empty() && !is_planted(Plant::SlowWatcherLosesEvents) {
            return;
        }
        let position = self.positions.entry(shard).or_insert(through);
        if through > *position || is_planted(Plant::ResumeGoesBackwards) {
            *position = through;
        }
    }

    /// Makes the first call to `shard`, or to its descendants if all its events are read.
    fn read_backlog(&mut self, shard: ShardId, wait_ms: u32, calls: &mut Vec<Call>) {
        let Some(children) = self.successors(shard) else {
            self.unread.insert(shard);
            return self.call(shard, wait_ms, calls);
        };
        let mut position = None;
        if let Some(other) = self.other_parent(shard, children[0]) {
            if !self.parked.remove(&other) {
                self.parked.insert(shard);
                return;
            }
            position = self.positions.remove(&other);
        }
        position = self.positions.remove(&shard).or(position);
        for child in BTreeSet::from(children) {
            if self.layout.sharding.overlaps(child, &self.range) {
                let filled = position.and(self.layout.sharding.filled_at(child));
                self.positions.extend(filled.map(|at| (child, at)));
                self.read_backlog(child, 0, calls);
            }
        }
    }

    /// Returns the shard that has merged with `shard` into `child`, if this watch reads it.
    fn other_parent(&self, shard: ShardId, child: ShardId) -> Option<ShardId> {
        let sharding = &self.layout.sharding;
        let parents = sharding.merge_of(child)?.parents.map(ShardId::new);
        parents
            .into_iter()
            .find(|&one| one != shard && sharding.overlaps(one, &self.range))
    }

    /// INVARIANT watch-2: returns the children of `shard` if it has no further event for this watch.
    fn successors(&self, shard: ShardId) -> Option<[ShardId; 2]> {
        let sealed = self.layout.sharding.sealed_at(shard)?;
        let is_read = self.positions.get(&shard).is_none_or(|&at| at >= sealed)
            || is_planted(Plant::WatchSkipsOtherParent) && !self.parked.is_empty();
        self.layout
            .sharding
            .successors(shard)
            .filter(|_| is_read || is_planted(Plant::WatchSkipsParentTail))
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
