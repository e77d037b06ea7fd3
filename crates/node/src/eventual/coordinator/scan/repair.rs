//! Read repair for a page of a quorum scan.
//!
//! The merge may find a version on too few replicas, for example after a write that failed. If the
//! page returned it, a later read could miss that version. A removal from a set would then be
//! acknowledged without removing the element. A tombstone on too few replicas has the same problem,
//! because a later scan could list its key again.
//!
//! Such a key is *unsettled*. [`PageRepair`] reads it again with a monotonic [`QuorumRead`], which
//! repairs the replicas before it returns, and uses that result in place of the merged one. If a
//! read fails or the time runs out, the page ends before the key.

use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;

use bytes::Bytes;
use ringwood_protocol::Time;
use ringwood_protocol::quorum::read::{self, Outcome};
use ringwood_protocol::quorum::{Failure, ReplicaTargets};
use ringwood_types::{NodeId, PartitionId};

use super::cover::{Cover, CoverageGap};
use super::source::SOURCE_TIMEOUT;
use super::{RangeOutcome, RangeQuery};
use crate::eventual::coordinator::{Coordinator, Effect, KeyLocation, KeyState, QuorumRead, Tag};
use crate::eventual::replica::{PeerReply, ReplicaRecord};

/// The maximum number of reads whose results are not in the page yet. It bounds their memory.
const READS_MAX: usize = 32;

/// Completes a merged page that has unsettled keys.
#[derive(Debug)]
pub(super) struct PageRepair {
    /// The merged keys with a value that are not in `page` yet, in scan order.
    merged: VecDeque<(Bytes, ReplicaRecord)>,
    /// The unsettled keys, in scan order. Those with a value are also in `merged`.
    unsettled: Vec<Bytes>,
    /// The cursor of the merged page.
    up_to: Option<Bytes>,
    /// The reads, by the position of their key in `unsettled`.
    reads: BTreeMap<usize, Reread>,
    /// The position of the first unsettled key that `page` does not cover.
    next: usize,
    page: Vec<(Bytes, ReplicaRecord)>,
    /// The size of `page` in bytes.
    len: usize,
    /// The last key that `page` covers.
    last: Option<Bytes>,
    /// From this time on, a page that has made progress starts no further reads.
    wrap_up_at: Time,
}

/// The second read of an unsettled key.
#[derive(Debug)]
struct Reread {
    partition: PartitionId,
    read: QuorumRead,
    outcome: Option<Outcome<KeyState>>,
}

impl PageRepair {
    /// Takes over the result of a merge. [`PageRepair::advance`] starts the reads.
    pub(super) fn new(
        merged: Vec<(Bytes, ReplicaRecord)>,
        unsettled: Vec<Bytes>,
        up_to: Option<Bytes>,
        wrap_up_at: Time,
    ) -> Self {
        Self {
            page: Vec::with_capacity(merged.len()),
            merged: merged.into(),
            unsettled,
            up_to,
            reads: BTreeMap::new(),
            next: 0,
            len: 0,
            last: None,
            wrap_up_at,
        }
    }

    /// Adds the requests of the reads to `effects`, and extends the page as far as their results
    /// allow. Returns the outcome once the page has ended.
    pub(super) fn advance(
        &mut self,
        (query, cover): (&RangeQuery, &Cover),
        now: Time,
        effects: &mut VecDeque<Effect<RangeOutcome>>,
    ) -> Option<RangeOutcome> {
        loop {
            if self.merged.is_empty() && self.next == self.unsettled.len() {
                self.last = self.up_to.take();
                break;
            }
            // A second read can return a larger value than the merge, or one for a deleted key.
            if self.page.len() >= query.limit || self.len >= query.len_max {
                break;
            }
            let unsettled = self.unsettled.get(self.next);
            let is_next = |(key, _): &mut (Bytes, ReplicaRecord)| {
                unsettled.is_none_or(|unsettled| query.precedes(key, unsettled))
            };
            if let Some((key, found)) = self.merged.pop_front_if(is_next) {
                self.extend(key, Some(found));
                continue;
            }
            if now < self.wrap_up_at || self.last.is_none() {
                self.start_reads(query, cover, now);
            }
            self.poll_reads(effects);
            let Some(first) = self.reads.get_mut(&self.next) else {
                break;
            };
            match first.outcome.take()? {
                Outcome::Read { state, .. } => self.settle(query.listed(&state)),
                Outcome::Refused { .. } if self.last.is_some() => break,
                Outcome::Refused {
                    why,
                    answered,
                    needed,
                } => {
                    return Some(RangeOutcome::Refused(CoverageGap {
                        partition: first.partition,
                        why,
                        answered,
                        needed,
                        region: first.read.short_regions().next(),
                    }));
                }
            }
        }
        let (keys, up_to) = (std::mem::take(&mut self.page), self.last.take());
        Some(RangeOutcome::Page { keys, up_to })
    }

    pub(super) fn on_reply(&mut self, now: Time, tag: Tag, reply: PeerReply) {
        if let Some(reread) = self.reads.get_mut(&tag.part) {
            reread.read.on_reply(now, tag, reply);
        }
    }

    pub(super) fn wake(&mut self, now: Time) {
        self.reads.values_mut().for_each(|one| one.read.wake(now));
    }

    pub(super) fn on_renewed(
        &mut self,
        now: Time,
        partition: PartitionId,
        targets: ReplicaTargets,
    ) {
        for reread in self
            .reads
            .values_mut()
            .filter(|one| one.partition == partition)
        {
            reread.read.on_renewed(now, partition, targets);
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Time> {
        let reads = self.reads.values();
        reads.filter_map(|one| one.read.next_deadline()).min()
    }

    /// Returns the size of the values that the reads keep in memory, in bytes.
    pub(super) fn bytes_held(&self) -> usize {
        self.reads.values().map(|one| one.read.bytes_held()).sum()
    }

    /// Returns the replicas that have failed the read of the first unsettled key.
    pub(super) fn failures(&self) -> impl Iterator<Item = (NodeId, Failure)> + '_ {
        let first = self.reads.get(&self.next).into_iter();
        first.flat_map(|one| one.read.failures())
    }

    fn start_reads(&mut self, query: &RangeQuery, cover: &Cover, now: Time) {
        let end = self.unsettled.len().min(self.next + READS_MAX);
        for position in self.next + self.reads.len()..end {
            let key = self.unsettled[position].clone();
            let (namespace, partition) = (query.namespace, query.partition(&key));
            let request = cover.read_request(partition, query.deadline);
            let tuning = read::Tuning {
                hedge: SOURCE_TIMEOUT,
            };
            let location = KeyLocation {
                namespace,
                partition,
                key,
            };
            let read = QuorumRead::new(request, tuning, now, location);
            self.reads.insert(
                position,
                Reread {
                    partition,
                    read,
                    outcome: None,
                },
            );
        }
    }

    fn poll_reads(&mut self, effects: &mut VecDeque<Effect<RangeOutcome>>) {
        for (&part, reread) in &mut self.reads {
            while let Some(effect) = reread.read.poll_effect() {
                match effect.of_part(part) {
                    ControlFlow::Continue(effect) => effects.push_back(effect),
                    ControlFlow::Break(outcome) => reread.outcome = Some(outcome),
                }
            }
        }
    }

    /// Replaces the merged record of the first unsettled key with the result of its read.
    fn settle(&mut self, found: Option<ReplicaRecord>) {
        let key = self.unsettled[self.next].clone();
        self.reads.remove(&self.next);
        self.next += 1;
        self.merged.pop_front_if(|(merged, _)| *merged == key);
        self.extend(key, found);
    }

    /// Extends the page up to `key`, and lists that key if it has a value.
    fn extend(&mut self, key: Bytes, found: Option<ReplicaRecord>) {
        self.last = Some(key.clone());
        if let Some(found) = found {
            self.len += key.len() + found.record.len();
            self.page.push((key, found));
        }
    }
}
