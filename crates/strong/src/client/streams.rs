//! [`WatchStreams`]: serves long-lived watches of one shard, which are grouped into streams, as in etcd's API.
//!
//! A *watch* asks for the changes in one key range. A *stream* is a client's channel, which carries the
//! events of several watches. The watches read one buffer of recent events in a [`FanOut`]. This module decides
//! what each stream sends next, and does no I/O itself:
//!
//! 1. The caller runs one long poll of all keys, and passes each result to `publish`.
//! 2. The caller asks `next` what to send on a stream, whose watches take turns.
//! 3. A watch that has fallen behind the buffer reads the missing events, its *backlog*, from the shard's log.
//!    For example, if the buffer holds the revisions 91 to 100, a watch at 95 reads the buffer, and a watch
//!    at 80 reads the log first.
//!
//! A client can request a *progress* report: one revision that all watches of its stream have reached. Until
//! the report is sent, no watch of the stream reads beyond that revision, so the slower ones can catch up.
//!
//! # Invariants
//! - `progress-1`: when a stream reports progress to a revision, its watches have received all events up to that
//!   revision, and no later one. A client can therefore resume all of them from there.
//! - `progress-2`: a stream's revision is that of an event, or one that its caller has passed in. It therefore
//!   never exceeds the revision of a later read, which ignores the entries without events.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use super::fan_out::{Buffer, FanOut, Watch};
use crate::injected_bugs::{Plant, invariant, is_planted};
use crate::model::{Event, KeyRange, Revision};

/// One delivery has about this fraction of the buffer's size.
const DELIVERIES_PER_BUFFER: usize = 8;
/// The approximate memory of a watch or an event without its keys and values, in bytes.
const OVERHEAD: usize = 512;
const NOT_REMOVED: &str = "the id has not been removed";

/// The streams of watches of one shard.
///
/// A method that takes the id of a stream or a watch panics if that one has been removed.
#[derive(Debug)]
pub struct WatchStreams {
    /// It has one buffer. The data of a watch is the id of its stream.
    fan_out: FanOut<u64>,
    /// The revision of the last event.
    changed: Revision,
    len_max: usize,
    streams: BTreeMap<u64, Stream>,
    watches_len: usize,
    last_id: u64,
}

#[derive(Debug, Default)]
struct Stream {
    watches: BTreeSet<u64>,
    /// The watches that may have unread events. Removed ones are skipped.
    ready: VecDeque<u64>,
    /// The watches that wait until the stream has reported its progress.
    held: Vec<u64>,
    /// The highest revision that the stream has seen.
    revision: Revision,
    /// Whether progress to `revision` is due. No watch reads beyond that revision meanwhile.
    owes_progress: bool,
}

/// The next thing that a stream has to do.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // Each variant describes its fields.
pub enum Delivery {
    /// Send `events` to `watch`.
    Events { watch: u64, events: Vec<Arc<Event>> },
    /// Read the events in `range` that follow `after` from the shard, and [pass them on](WatchStreams::accept_backlog).
    Backlog {
        watch: u64,
        range: KeyRange,
        after: Revision,
    },
    /// Report progress to the [revision](WatchStreams::revision) of the stream.
    Progress,
}

impl Default for WatchStreams {
    fn default() -> Self {
        Self::new(Revision::NONE, 0)
    }
}

impl WatchStreams {
    /// Starts without streams after `revision`. The buffer holds about `len_max` bytes.
    #[must_use]
    pub fn new(revision: Revision, len_max: usize) -> Self {
        Self {
            fan_out: FanOut::new(1, revision, OVERHEAD),
            changed: Revision::NONE,
            len_max,
            streams: BTreeMap::new(),
            watches_len: 0,
            last_id: 0,
        }
    }

    /// Returns the revision after which the next poll starts.
    #[must_use]
    pub fn through(&self) -> Revision {
        self.fan_out.buffers[0].through()
    }

    /// Returns whether a report of progress waits for the next poll, which should then not wait for events.
    #[must_use]
    pub fn is_behind(&self) -> bool {
        self.streams
            .values()
            .any(|stream| stream.owes_progress && stream.revision > self.through())
    }

    /// Returns the approximate memory of the watches, in bytes.
    #[must_use]
    pub const fn watches_len(&self) -> usize {
        self.watches_len
    }

    /// Adds the result of a poll. Its events stay until further ones arrive, even if they exceed the buffer.
    pub fn publish(&mut self, events: Vec<Event>, through: Revision) {
        if let Some(last) = events.last() {
            self.changed = last.revision;
            self.fan_out.buffers[0].trim(self.len_max);
        }
        let woken = self.fan_out.publish(0, events, through);
        self.set_ready(woken);
    }

    /// Continues after `floor`, because the poll has found the log compacted. Each watch that needs the
    /// missing events gets that error when it reads its backlog.
    pub fn skip_to(&mut self, floor: Revision) {
        let woken = self.fan_out.skip_to(0, floor);
        self.set_ready(woken);
    }

    /// Returns the streams for which [`next`](Self::next) has work.
    pub fn ready_streams(&self) -> impl Iterator<Item = u64> {
        let ready = self
            .streams
            .iter()
            .filter(|(_, stream)| stream.owes_progress || !stream.ready.is_empty());
        ready.map(|(&id, _)| id)
    }

    /// Creates a stream, and returns its id.
    pub fn add_stream(&mut self) -> u64 {
        self.last_id += 1;
        self.streams.insert(self.last_id, Stream::default());
        self.last_id
    }

    /// Removes a stream with its watches.
    pub fn remove_stream(&mut self, stream: u64) {
        while let Some(&watch) = self.streams[&stream].watches.first() {
            self.remove_watch(watch);
        }
        self.streams.remove(&stream);
    }

    /// Returns the highest revision that a stream has seen.
    #[must_use]
    pub fn revision(&self, stream: u64) -> Revision {
        self.streams[&stream].revision
    }

    /// Creates a watch of the events that follow `after`, and returns its id. `present` is a committed
    /// revision, which `after` can exceed.
    pub fn add_watch(
        &mut self,
        stream: u64,
        range: KeyRange,
        after: Revision,
        present: Revision,
    ) -> u64 {
        self.last_id += 1;
        self.watches_len += OVERHEAD + range.size();
        let watch = Watch {
            range,
            positions: vec![after],
            data: stream,
        };
        self.fan_out.watches.insert(self.last_id, watch);
        let stream = existing(&mut self.streams, stream);
        stream.advance(present);
        stream.watches.insert(self.last_id);
        stream.ready.push_back(self.last_id);
        self.last_id
    }

    /// Removes a watch.
    pub fn remove_watch(&mut self, id: u64) {
        let watch = self.fan_out.remove(id).expect(NOT_REMOVED);
        self.watches_len -= OVERHEAD + watch.range.size();
        existing(&mut self.streams, watch.data).watches.remove(&id);
    }

    /// Requests a report of progress to the committed revision `present`, or to a later one.
    pub fn request_progress(&mut self, stream: u64, present: Revision) {
        let stream = existing(&mut self.streams, stream);
        stream.advance(present.max(self.changed));
        stream.owes_progress = true;
    }

    /// Returns the next delivery of a stream, whose watches take turns. `None` waits for the next poll.
    pub fn next(&mut self, stream: u64) -> Option<Delivery> {
        let through = self.through();
        let stream = existing(&mut self.streams, stream);
        let last = stream.admit(through, self.changed);
        while let Some(id) = stream.ready.pop_front() {
            let Some(watch) = self.fan_out.watches.get_mut(&id) else {
                continue;
            };
            let (buffer, after) = (&self.fan_out.buffers[0], watch.positions[0]);
            let has_backlog = buffer.is_ahead_of(after);
            if after >= through {
                self.fan_out.set_idle(id);
            } else if after >= last
                || has_backlog && stream.owes_progress && is_planted(Plant::ProgressSkipsBacklog)
            {
                stream.held.push(id);
            } else {
                stream.ready.push_back(id);
                if has_backlog {
                    return Some(Delivery::Backlog {
                        watch: id,
                        range: watch.range.clone(),
                        after,
                    });
                }
                let events = read(watch, buffer, last, self.len_max / DELIVERIES_PER_BUFFER);
                if !events.is_empty() {
                    return Some(Delivery::Events { watch: id, events });
                }
            }
        }
        // INVARIANT progress-1: no watch is ready, so each has read up to the stream's revision, provided that
        // the poll has reached it. An earlier report would make a client that resumes there skip events.
        (stream.owes_progress && stream.revision <= through).then(|| {
            stream.owes_progress = false;
            stream.ready.extend(stream.held.drain(..));
            Delivery::Progress
        })
    }

    /// Takes the result of a [`Delivery::Backlog`], and returns the events to send.
    pub fn accept_backlog(
        &mut self,
        watch: u64,
        events: Vec<Event>,
        through: Revision,
    ) -> Vec<Arc<Event>> {
        let watch = existing(&mut self.fan_out.watches, watch);
        let position = &mut watch.positions[0];
        invariant!(
            events.iter().all(|event| event.revision > *position),
            "fan-out-1: a backlog starts at the position of its watch"
        );
        let changed = events.last().map_or(Revision::NONE, |event| event.revision);
        let last = existing(&mut self.streams, watch.data).admit(through, changed);
        *position = last.max(*position);
        events
            .into_iter()
            .filter(|event| event.revision <= last)
            .map(Arc::new)
            .collect()
    }

    fn set_ready(&mut self, watches: Vec<u64>) {
        for id in watches {
            let stream = self.fan_out.watches[&id].data;
            existing(&mut self.streams, stream).ready.push_back(id);
        }
    }
}

impl Stream {
    /// Raises the stream's revision. The watches that had stopped at the old one must then read on, before
    /// a pending progress report can be sent.
    fn advance(&mut self, revision: Revision) {
        self.revision = self.revision.max(revision);
        self.ready.extend(self.held.drain(..));
    }

    /// INVARIANT progress-1: returns the last of the revisions up to `available` that the stream may deliver now.
    /// `changed` is the revision of their last event.
    fn admit(&mut self, available: Revision, changed: Revision) -> Revision {
        if self.owes_progress {
            return self.revision.min(available);
        }
        // INVARIANT progress-2: `available` can be an entry without events, which a later read does not count.
        // That read would then seem older than the stream.
        self.advance(changed);
        available
    }
}

/// Takes about `len_max` bytes of events from `buffer`, in whole revisions and up to the revision `last`.
fn read(
    watch: &mut Watch<u64>,
    buffer: &Buffer,
    last: Revision,
    len_max: usize,
) -> Vec<Arc<Event>> {
    let (mut events, mut len) = (Vec::new(), 0);
    watch.positions[0] = buffer.read(&watch.range, watch.positions[0], last, |event| {
        events.push(Arc::clone(event));
        len += OVERHEAD + event.size();
        len > len_max
    });
    events
}

fn existing<T>(map: &mut BTreeMap<u64, T>, id: u64) -> &mut T {
    map.get_mut(&id).expect(NOT_REMOVED)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{Change, DeleteCause, Previous};

    fn publish(streams: &mut WatchStreams, revision: u64) {
        let revision = Revision::new(revision);
        let change = Change::Delete {
            cause: DeleteCause::Requested,
        };
        streams.publish(
            vec![Event {
                revision,
                key: "k".into(),
                change,
                previous: Previous::Unknown,
                rows: None,
            }],
            revision,
        );
    }

    #[test]
    fn fan_out_1_an_idle_watch_does_not_skip_a_gap_in_the_log() {
        let start = Revision::new(5);
        let mut streams = WatchStreams::new(start, 1);
        let stream = streams.add_stream();
        let watch = streams.add_watch(stream, KeyRange::ALL, start, start);
        publish(&mut streams, 6);
        assert!(matches!(
            streams.next(stream),
            Some(Delivery::Events { .. })
        ));
        assert_eq!(streams.next(stream), None);
        let after = Revision::new(7);
        streams.publish(Vec::new(), after);
        assert_eq!(streams.ready_streams().count(), 0);

        streams.skip_to(Revision::new(20));
        publish(&mut streams, 21);
        assert_eq!(
            streams.next(stream),
            Some(Delivery::Backlog {
                watch,
                range: KeyRange::ALL,
                after
            })
        );
        streams.remove_stream(stream);
        assert_eq!(streams.watches_len(), 0);
    }
}
