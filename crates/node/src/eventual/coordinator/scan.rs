//! A quorum scan: reads one page of a range from the replicas of all its partitions.
//!
//! Each partition must be read from as many replicas as the consistency level requires. To keep the
//! number of requests low, one node serves as a *source* for many partitions. The sources' keys are
//! merged in scan order, and the versions of each key are joined. A source whose buffer is empty is
//! asked for more. The partitions of a failed source move to other nodes, which start at the
//! current position of the merge.
//!
//! `cover` chooses the sources, and `source` fetches from them. The conversion from and to the
//! client's page is in `scan_request`.
//!
//! # Invariants
//! - `coordinate-scan-1` (23): a key is emitted only after every source has returned all its keys
//!   up to that key.
//! - `coordinate-scan-2` (23): each partition is read from as many replicas as the level requires,
//!   all in one epoch of the partition. Each replica returns the data that it holds at the time of
//!   the request.

mod cover;
mod source;

use std::collections::VecDeque;

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_protocol::Time;
use ringwood_protocol::quorum::read::{Joinable, ReadFailure};
use ringwood_protocol::quorum::{Attempt, Failure, Level, ReplicaTargets};
use ringwood_types::{NamespaceId, NodeId, PartitionId, Ring, Routing};

use super::{Coordinator, Effect, KeyState, Tag};
use crate::eventual::replica::{PeerReply, ReplicaRecord};

pub use cover::CoverageGap;
use cover::{Cover, Shortfall};
use source::Source;

/// The parameters of one page of a quorum scan.
#[derive(Clone, Debug)]
pub struct RangeQuery {
    /// This node, which is the preferred source for the partitions that it holds.
    pub me: NodeId,
    /// The namespace.
    pub namespace: NamespaceId,
    /// The hash ring that maps keys to partitions.
    pub ring: Ring,
    /// The part of a key that determines its partition.
    pub routing: Routing,
    /// The number of replicas to read for each partition.
    pub level: Level,
    /// The inclusive lower bound.
    pub lower: Bytes,
    /// The exclusive upper bound, or `None` for no bound.
    pub upper: Option<Bytes>,
    /// Whether to return keys in descending order.
    pub reverse: bool,
    /// Whether to omit the values.
    pub keys_only: bool,
    /// The maximum number of keys to return, at least 1.
    pub limit: usize,
    /// The page ends once it reaches this many bytes. The last value may exceed the limit.
    pub len_max: usize,
    /// Values that have expired at this time are omitted.
    pub now: UnixMillis,
    /// The time by which the scan must reply.
    pub deadline: Time,
}

/// The result of a quorum scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RangeOutcome {
    /// The keys that have a value.
    Page {
        /// The keys with their records, in scan order.
        keys: Vec<(Bytes, ReplicaRecord)>,
        /// The last key that was examined, or `None` if the range is exhausted.
        up_to: Option<Bytes>,
    },
    /// A partition could not be read at the requested level.
    Refused(CoverageGap),
}

/// A quorum scan of one page.
#[derive(Debug)]
pub struct QuorumScan {
    page: RangeQuery,
    cover: Cover,
    sources: Vec<Source>,
    /// The nodes whose requests failed, with the reason.
    failures: Vec<(NodeId, Failure)>,
    /// The last key that was merged.
    last: Option<Bytes>,
    keys: Vec<(Bytes, ReplicaRecord)>,
    len: usize,
    attempt: Attempt,
    /// The partition whose replica set is being fetched for a later epoch.
    renewing: Option<PartitionId>,
    effects: VecDeque<Effect<RangeOutcome>>,
    is_finished: bool,
}

impl RangeQuery {
    pub(super) fn partition(&self, key: &[u8]) -> PartitionId {
        self.ring.partition(key, self.routing)
    }
}

impl QuorumScan {
    /// Starts a scan of `partitions`, which must be in ascending order. Its first effects can be
    /// polled immediately.
    #[must_use]
    pub fn new(
        page: RangeQuery,
        partitions: impl IntoIterator<Item = (PartitionId, ReplicaTargets)>,
        now: Time,
    ) -> Self {
        let mut scan = Self {
            cover: Cover::new(page.me, page.level),
            page,
            sources: Vec::new(),
            failures: Vec::new(),
            last: None,
            keys: Vec::new(),
            len: 0,
            attempt: Attempt::default(),
            renewing: None,
            effects: VecDeque::new(),
            is_finished: false,
        };
        let mut partitions = partitions.into_iter();
        match partitions.try_for_each(|(partition, targets)| scan.cover.add(partition, targets)) {
            Ok(()) => scan.advance(now),
            Err(gap) => scan.end(RangeOutcome::Refused(gap)),
        }
        scan
    }

    pub(super) const fn page(&self) -> &RangeQuery {
        &self.page
    }

    /// Returns the nodes whose requests failed, with the reason.
    pub fn failures(&self) -> impl Iterator<Item = (NodeId, Failure)> + '_ {
        self.failures.iter().copied()
    }

    /// Adds sources until every partition is covered, then merges the buffered keys.
    fn advance(&mut self, now: Time) {
        if self.is_finished {
            return;
        }
        while let Some((node, partitions)) = self.cover.choose() {
            self.sources.push(Source {
                node,
                partitions,
                buffer: VecDeque::new(),
                is_exhausted: false,
                limit: 0,
                in_flight: None,
            });
        }
        match self.cover.shortfall() {
            None => self.merge(now),
            Some(_) if self.renewing.is_some() => {}
            Some(Shortfall::Epoch(partition, epoch)) => {
                self.renewing = Some(partition);
                self.effects.push_back(Effect::Renew { partition, epoch });
            }
            Some(Shortfall::Readers(gap)) => self.refuse(gap),
        }
    }

    fn merge(&mut self, now: Time) {
        while self.keys.len() < self.page.limit && self.len < self.page.len_max {
            // INVARIANT coordinate-scan-1: a source with an empty buffer may hold the next key.
            let needs_refill = |source: &Source| source.buffer.is_empty() && !source.is_exhausted;
            if self.sources.iter().any(needs_refill) {
                return self.refill_sources(now);
            }
            let Some((key, state)) = self.next_key() else {
                break;
            };
            self.last = Some(key.clone());
            self.emit(key, &state);
        }
        self.end_merged();
    }

    /// Removes the next key in scan order from all buffers and joins its versions.
    fn next_key(&mut self) -> Option<(Bytes, KeyState)> {
        let heads = self.sources.iter().filter_map(|one| one.buffer.front());
        let heads = heads.map(|(key, _)| key);
        let key = match self.page.reverse {
            true => heads.max(),
            false => heads.min(),
        };
        let key = key?.clone();
        let mut joined = KeyState::default();
        for source in &mut self.sources {
            if source.buffer.front().is_some_and(|(head, _)| *head == key) {
                let (_, state) = source.buffer.pop_front().expect("the buffer has a head");
                joined.join(&state);
            }
        }
        Some((key, joined))
    }

    /// Adds a key to the page, if it has a value.
    fn emit(&mut self, key: Bytes, state: &KeyState) {
        if state.has_value(self.page.now)
            && let Some(found) = state.stored()
        {
            self.len += key.len() + found.record.len();
            self.keys.push((key, found));
        }
    }

    fn end_merged(&mut self) {
        let has_more = |source: &Source| !source.is_exhausted || !source.buffer.is_empty();
        let has_more = self.sources.iter().any(has_more);
        let last = self.last.clone();
        self.end_page(last.filter(|_| has_more));
    }

    fn end_page(&mut self, up_to: Option<Bytes>) {
        let keys = std::mem::take(&mut self.keys);
        self.end(RangeOutcome::Page { keys, up_to });
    }

    /// Returns the keys merged so far as a short page, or fails if nothing was merged.
    fn deadline_passed(&mut self) {
        // Always return a cursor: a pending source may have more keys even if all others are
        // exhausted.
        if let Some(last) = self.last.clone() {
            return self.end_page(Some(last));
        }
        let pending = self
            .sources
            .iter()
            .filter(|source| source.in_flight.is_some());
        let late = pending.flat_map(|source| &source.partitions).next();
        let partition = late.copied().or(self.renewing);
        let partition = partition.expect("the scan waits for a response or a new epoch");
        self.refuse(self.cover.gap(partition, ReadFailure::Deadline));
    }

    fn refuse(&mut self, gap: CoverageGap) {
        let has_answered = |source: &&Source| source.limit > 0 && source.in_flight.is_none();
        let sources = self.sources.iter().filter(has_answered);
        let answered = sources
            .filter(|source| source.serves(gap.partition))
            .count();
        self.end(RangeOutcome::Refused(CoverageGap { answered, ..gap }));
    }

    fn end(&mut self, outcome: RangeOutcome) {
        self.effects.push_back(Effect::Reply(outcome));
        self.stop();
    }

    fn stop(&mut self) {
        self.is_finished = true;
        self.sources.clear();
    }
}

impl Coordinator for QuorumScan {
    type Outcome = RangeOutcome;

    fn on_reply(&mut self, now: Time, tag: Tag, reply: PeerReply) {
        let in_flight = |source: &Source| {
            let in_flight = source.in_flight.as_ref();
            in_flight.is_some_and(|in_flight| in_flight.attempt == tag.attempt)
        };
        let Some(index) = self.sources.iter().position(in_flight) else {
            return;
        };
        match reply {
            PeerReply::Range(part) => self.buffer_response(index, part),
            PeerReply::Failed(failure) => self.remove_source(index, failure),
            _ => self.remove_source(index, Failure::Refused),
        }
        self.advance(now);
    }

    fn wake(&mut self, now: Time) {
        if now >= self.page.deadline && !self.is_finished {
            return self.deadline_passed();
        }
        self.replace_timed_out(now);
        self.advance(now);
    }

    fn on_renewed(&mut self, now: Time, partition: PartitionId, targets: ReplicaTargets) {
        if self.is_finished || self.renewing != Some(partition) {
            return;
        }
        self.renewing = None;
        match self.cover.renew(partition, targets) {
            Err(gap) => self.end(RangeOutcome::Refused(gap)),
            Ok(()) => {
                self.reset_partition(partition);
                self.advance(now);
            }
        }
    }

    fn on_abandoned(&mut self, _: Time) {
        self.stop();
    }

    fn poll_effect(&mut self) -> Option<Effect<RangeOutcome>> {
        self.effects.pop_front()
    }

    fn next_deadline(&self) -> Option<Time> {
        let in_flight = self
            .sources
            .iter()
            .filter_map(|source| source.in_flight.as_ref());
        let timeouts = in_flight.map(|in_flight| in_flight.timeout_at);
        let first = timeouts.chain([self.page.deadline]).min();
        first.filter(|_| !self.is_finished)
    }

    fn bytes_held(&self) -> usize {
        let buffer = self.sources.iter().flat_map(|source| &source.buffer);
        self.len + buffer.map(|(_, state)| state.len()).sum::<usize>()
    }
}

#[cfg(test)]
mod tests;
