//! Serves the long polls of watches from the committed log (`group-6`).
//!
//! A poll collects the events of the entries that are applied while it waits. If it starts behind
//! the applied revision, a job reads the entries in between from the history.
//!
//! The events of one turn are sorted by key, so that each poll finds its events with one binary
//! search per turn, however many entries the turn has applied.
//!
//! An entry that clears the shard does not list the keys that it deletes. A poll that meets one fails
//! as if the history had been compacted up to it.

use std::collections::BTreeMap;

use ringwood_protocol::Time;

use crate::format::{Effects, Slot};
use crate::injected_bugs::{Plant, is_planted};
use crate::log::{self, Command, Entry, Store};
use crate::model::{Change, Error, Event, KeyRange, Revision};
use crate::shard::{RequestId, ShardResponse};

/// The bytes of history that one job reads at most, whether or not they contain events.
const SCAN_LEN_MAX: usize = 4 << 20;
/// The bytes that an event counts in addition to its key and value.
const EVENT_OVERHEAD: usize = 32;

/// The list to which finished polls are added.
type Responses = Vec<(RequestId, Result<ShardResponse, Error>)>;

/// The polls that wait on one replica.
#[derive(Debug, Default)]
pub(super) struct Watchers {
    polls: BTreeMap<RequestId, Poll>,
    /// The events of this turn, and the last entry that it has applied.
    applied: Option<(Vec<Event>, Revision)>,
    /// No poll has to be answered before this time.
    due: Option<Time>,
}

#[derive(Debug)]
struct Poll {
    events: Collector,
    until: Time,
    /// While a job reads the backlog, the revision at which the backlog ends.
    backlog_end: Option<Revision>,
}

/// The events of consecutive entries that match a range.
#[derive(Clone, Debug)]
pub(super) struct Collector {
    range: KeyRange,
    len_max: usize,
    events: Vec<Event>,
    len: usize,
    /// The last revision that has been examined.
    through: Revision,
}

/// The result of the job that reads a poll's backlog.
#[derive(Debug)]
pub(super) struct Backlog(Collector);

impl Collector {
    pub(super) const fn new(range: KeyRange, after: Revision, len_max: usize) -> Self {
        Self {
            range,
            len_max,
            events: Vec::new(),
            len: 0,
            through: after,
        }
    }

    /// Reads the history up to `last`, or less if there is too much of it.
    pub(super) fn read(
        mut self,
        store: &Store,
        slot: Slot,
        last: Revision,
    ) -> Result<Backlog, Error> {
        let snapshot = store.db.snapshot();
        let options = ringwood_lsm::ReadOptions {
            snapshot: Some(&snapshot),
            ..Default::default()
        };
        // The log may keep earlier entries for a replay, but the history ends at the floor.
        let floor = log::revision(store.record(slot, &options)?.floor.index);
        if self.through < floor.min(last) {
            if is_planted(Plant::EventLostAtFloor) {
                self.through = floor.min(last);
                return Ok(Backlog(self));
            }
            return Err(Error::HistoryCompacted { floor });
        }
        let range = (log::index(self.through), log::index(last));
        let entries = store.entries(slot, range, SCAN_LEN_MAX, &options)?;
        for entry in &entries.ok_or_else(|| log::unreadable("the log has a gap"))? {
            if !self.is_full() {
                let floor = log::revision(entry.index);
                let events = events_of(entry)?.ok_or(Error::HistoryCompacted { floor })?;
                self.add(floor, &events);
            }
        }
        if is_planted(Plant::ProgressBeforeEvents) {
            self.through = last;
        }
        Ok(Backlog(self))
    }

    const fn is_full(&self) -> bool {
        !self.events.is_empty() && self.len >= self.len_max
    }

    /// Examines the next entry, unless the events are already large enough.
    fn add<'a>(&mut self, revision: Revision, events: impl IntoIterator<Item = &'a Event>) {
        if self.is_full() || revision <= self.through {
            return;
        }
        self.through = revision;
        for event in events
            .into_iter()
            .filter(|one| self.range.contains(&one.key))
        {
            self.len += EVENT_OVERHEAD + event.key.len();
            if let Change::Put { record } = &event.change {
                self.len += record.value.len();
            }
            self.events.push(event.clone());
        }
    }

    /// Examines the entries up to `through`. `by_key` lists the positions of their `events` in the
    /// order of the keys.
    fn add_all(&mut self, events: &[Event], by_key: &[usize], through: Revision) {
        let first = by_key.partition_point(|&at| events[at].key < self.range.start);
        let from_first = by_key[first..].iter().copied();
        let mut found =
            Vec::from_iter(from_first.take_while(|&at| self.range.contains(&events[at].key)));
        found.sort_unstable();
        for entry in found.chunk_by(|&one, &other| events[one].revision == events[other].revision) {
            self.add(
                events[entry[0]].revision,
                entry.iter().map(|&at| &events[at]),
            );
        }
        self.add(through, []);
    }

    fn into_response(self) -> ShardResponse {
        ShardResponse::Events {
            events: self.events,
            through: self.through,
        }
    }
}

impl Watchers {
    /// Starts a poll on a replica at the revision `applied`. Returns the collector of the backlog,
    /// if there is one. A job must [read](Collector::read) it up to `applied`.
    pub(super) fn start(
        &mut self,
        id: RequestId,
        mut events: Collector,
        applied: Revision,
        until: Time,
    ) -> Option<Collector> {
        let backlog = (events.through < applied).then(|| events.clone());
        if backlog.is_some() || is_planted(Plant::ResumeGoesBackwards) {
            events.through = applied;
        }
        let poll = Poll {
            events,
            until,
            backlog_end: backlog.as_ref().map(|_| applied),
        };
        self.polls.insert(id, poll);
        self.make_due(until);
        backlog
    }

    pub(super) fn on_backlog(
        &mut self,
        now: Time,
        id: RequestId,
        result: Result<Backlog, Error>,
        responses: &mut Responses,
    ) {
        let Some(mut poll) = self.polls.remove(&id) else {
            return;
        };
        let mut backlog = match result {
            Ok(Backlog(backlog)) => backlog,
            Err(error) => return responses.push((id, Err(error))),
        };
        let reaches_live_events = poll.backlog_end.take() == Some(backlog.through);
        if !reaches_live_events || backlog.is_full() {
            return responses.push((id, Ok(backlog.into_response())));
        }
        backlog.events.append(&mut poll.events.events);
        poll.events.events = backlog.events;
        if poll.is_ready(now) {
            responses.push((id, Ok(poll.events.into_response())));
        } else {
            self.make_due(poll.until);
            self.polls.insert(id, poll);
        }
    }

    /// Keeps the events of the next applied entry until the end of the turn.
    pub(super) fn on_applied(
        &mut self,
        entry: &Entry,
        responses: &mut Responses,
    ) -> Result<(), Error> {
        if self.polls.is_empty() {
            return Ok(());
        }
        let floor = log::revision(entry.index);
        let Some(mut new) = events_of(entry)? else {
            for (id, _) in self
                .polls
                .extract_if(.., |_, poll| poll.events.through < floor)
            {
                responses.push((id, Err(Error::HistoryCompacted { floor })));
            }
            return Ok(());
        };
        let (events, through) = self.applied.get_or_insert_default();
        events.append(&mut new);
        *through = floor;
        Ok(())
    }

    /// Ends a turn. Answers the polls that have events or have waited long enough.
    pub(super) fn answer(&mut self, now: Time, responses: &mut Responses) {
        if let Some((events, through)) = self.applied.take() {
            let mut by_key = Vec::from_iter(0..events.len());
            by_key.sort_unstable_by_key(|&at| &events[at].key);
            for poll in self.polls.values_mut() {
                poll.events.add_all(&events, &by_key, through);
                if poll.is_ready(now) {
                    self.due = Some(now);
                }
            }
        }
        if self.due.is_none_or(|due| now < due) {
            return;
        }
        for (id, poll) in self.polls.extract_if(.., |_, poll| poll.is_ready(now)) {
            responses.push((id, Ok(poll.events.into_response())));
        }
        let waiting = self.polls.values().filter(|one| one.backlog_end.is_none());
        self.due = waiting.map(|poll| poll.until).min();
    }

    /// Sends the polls to other replicas, because this one receives no entries. With `all` unset, a
    /// poll that has events or is reading its backlog stays.
    pub(super) fn redirect(&mut self, all: bool, responses: &mut Responses) {
        let is_idle = |poll: &Poll| poll.backlog_end.is_none() && poll.events.events.is_empty();
        for (id, _) in self.polls.extract_if(.., |_, poll| all || is_idle(poll)) {
            responses.push((id, Err(Error::NotLeader)));
        }
    }

    pub(super) fn cancel(&mut self, id: RequestId) {
        self.polls.remove(&id);
    }

    pub(super) const fn next_deadline(&self) -> Option<Time> {
        self.due
    }

    /// Returns the number of waiting polls.
    pub(super) fn len(&self) -> usize {
        self.polls.len()
    }

    fn make_due(&mut self, time: Time) {
        self.due = Some(self.due.map_or(time, |due| due.min(time)));
    }
}

impl Poll {
    fn is_ready(&self, now: Time) -> bool {
        self.backlog_end.is_none() && (self.until <= now || !self.events.events.is_empty())
    }
}

/// Returns the events of an entry, or `None` if it clears the shard.
fn events_of(entry: &Entry) -> Result<Option<Vec<Event>>, Error> {
    let Some(effects) = Command::effects_of(entry)? else {
        return Ok(Some(Vec::new()));
    };
    let effects: Effects = log::decode("log entry", effects)?;
    let revision = log::revision(entry.index);
    Ok((!effects.clears()).then(|| effects.into_events(revision, &KeyRange::ALL).collect()))
}
