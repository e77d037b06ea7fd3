//! A page of a range, over the replicas of all its partitions.
//!
//! Each partition is read from as many replicas as the level asks for, and few nodes are asked: each is a *source*
//! of several partitions. What sources have is merged by key, and of each key the latest version counts. A source
//! of which nothing is left is asked for more. One that fails gives its partitions to others, which begin where
//! the merge stands.
//!
//! # Invariants
//! - `coordinate-scan-1` (23): a key is told once every source has said all that it has up to there.
//! - `coordinate-scan-2` (23): for each partition speak as many readers as its level needs, all in one epoch of
//!   it, each of what it holds when it is asked.
//!
//! *Not here*: which partitions a range is in, and what clients are shown (`page`).

mod cover;

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_protocol::Time;
use ringwood_protocol::coordinator::read::{Joinable, Why};
use ringwood_protocol::coordinator::{Attempt, Failure, Level, Standing};
use ringwood_types::{NamespaceId, NodeId, PartitionId, Ring, Routing};

use super::{About, Coordinate, Effect, KeyState, Tag};
use crate::eventual::replica::{Found, PeerReply, PeerRequest, RangePart, RangeRequest};

pub use cover::Gap;
use cover::{Cover, Lack};

/// How long a source may be silent before others speak in its place, if there are any.
const PATIENCE: Duration = Duration::from_millis(300);
/// Fewest bytes that a source is asked for.
const ASKED_LEN_LEAST: usize = 64 << 10;

/// A page as it is asked for.
#[derive(Clone, Debug)]
pub struct RangePage {
    /// This node: asked first, for whatever it has.
    pub me: NodeId,
    /// Where the range is.
    pub namespace: NamespaceId,
    /// Where keys belong.
    pub ring: Ring,
    /// By which part of them.
    pub routing: Routing,
    /// How many replicas have to speak for each partition.
    pub level: Level,
    /// The first key.
    pub lower: Bytes,
    /// The key before which it ends; `None`: with the last one.
    pub upper: Option<Bytes>,
    /// From the end to the beginning.
    pub reverse: bool,
    /// Leave the values out.
    pub keys_only: bool,
    /// Most keys to tell, at least one.
    pub limit: usize,
    /// The page ends when it has so many bytes; the last value may go beyond.
    pub len_max: usize,
    /// What has expired by then is not told.
    pub now: UnixMillis,
    /// When it ends at the latest.
    pub deadline: Time,
}

/// What became of a scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RangeOutcome {
    /// The keys that have a value.
    Page {
        /// In the order of the scan.
        keys: Vec<(Bytes, Found)>,
        /// The last key that was looked at; `None`: there are no more.
        up_to: Option<Bytes>,
    },
    /// Nothing can be said at this level.
    Refused(Gap),
}

/// A page of a range on its way to its replicas and back.
#[derive(Debug)]
pub struct ScanOf {
    page: RangePage,
    cover: Cover,
    sources: Vec<Source>,
    /// Nodes that did not do what they were asked, and why.
    failures: Vec<(NodeId, Failure)>,
    /// The last key that was merged.
    last: Option<Bytes>,
    keys: Vec<(Bytes, Found)>,
    len: usize,
    attempt: Attempt,
    /// Waits for the replicas of this partition in a later epoch.
    renewing: Option<PartitionId>,
    effects: VecDeque<Effect<RangeOutcome>>,
    is_over: bool,
}

/// A node that speaks for some partitions.
#[derive(Debug)]
struct Source {
    node: NodeId,
    /// In their order.
    partitions: Vec<PartitionId>,
    /// What it has behind the last key that was merged, as far as it has said.
    ahead: VecDeque<(Bytes, KeyState)>,
    /// It has nothing more behind that.
    is_at_end: bool,
    /// Keys that it was last asked for; none yet: 0.
    limit: usize,
    asked: Option<Asked>,
}

#[derive(Debug)]
struct Asked {
    attempt: Attempt,
    /// Until when it is waited for, if others can take its place.
    patience: Time,
}

impl RangePage {
    pub(super) fn partition(&self, key: &[u8]) -> PartitionId {
        self.ring.partition(key, self.routing)
    }
}

impl Source {
    fn speaks_for(&self, partition: PartitionId) -> bool {
        self.partitions.binary_search(&partition).is_ok()
    }
}

impl ScanOf {
    /// Begins to read from these partitions, which are in their order; what is to be done first is there at once.
    #[must_use]
    pub fn new(
        page: RangePage,
        partitions: impl IntoIterator<Item = (PartitionId, Standing)>,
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
            is_over: false,
        };
        let mut partitions = partitions.into_iter();
        match partitions.try_for_each(|(partition, standing)| scan.cover.add(partition, standing)) {
            Ok(()) => scan.proceed(now),
            Err(gap) => scan.end(RangeOutcome::Refused(gap)),
        }
        scan
    }

    pub(super) const fn page(&self) -> &RangePage {
        &self.page
    }

    /// Nodes that did not do what they were asked, and why.
    pub fn failures(&self) -> impl Iterator<Item = (NodeId, Failure)> + '_ {
        self.failures.iter().copied()
    }

    /// Has all partitions spoken for, and merges what is there.
    fn proceed(&mut self, now: Time) {
        if self.is_over {
            return;
        }
        while let Some((node, partitions)) = self.cover.choose() {
            self.sources.push(Source {
                node,
                partitions,
                ahead: VecDeque::new(),
                is_at_end: false,
                limit: 0,
                asked: None,
            });
        }
        match self.cover.lack() {
            None => self.merge(now),
            Some(_) if self.renewing.is_some() => {}
            Some(Lack::Epoch(partition, epoch)) => {
                self.renewing = Some(partition);
                self.effects.push_back(Effect::Renew { partition, epoch });
            }
            Some(Lack::Readers(gap)) => self.refuse(gap),
        }
    }

    fn merge(&mut self, now: Time) {
        while self.keys.len() < self.page.limit && self.len < self.page.len_max {
            // INVARIANT coordinate-scan-1: whoever has nothing at hand may have the next key.
            let silent = |source: &Source| source.ahead.is_empty() && !source.is_at_end;
            if self.sources.iter().any(silent) {
                return self.ask_for_more(now);
            }
            let Some((key, state)) = self.next_key() else {
                break;
            };
            self.last = Some(key.clone());
            self.tell(key, &state);
        }
        self.end_merged();
    }

    /// The next key of any source, with all that sources have of it.
    fn next_key(&mut self) -> Option<(Bytes, KeyState)> {
        let heads = self.sources.iter().filter_map(|one| one.ahead.front());
        let heads = heads.map(|(key, _)| key);
        let key = match self.page.reverse {
            true => heads.max(),
            false => heads.min(),
        };
        let key = key?.clone();
        let mut joined = KeyState::default();
        for source in &mut self.sources {
            if source.ahead.front().is_some_and(|(head, _)| *head == key) {
                let (_, state) = source.ahead.pop_front().expect("it was there");
                joined.join(&state);
            }
        }
        Some((key, joined))
    }

    /// Adds a key to the page, if it has a value.
    fn tell(&mut self, key: Bytes, state: &KeyState) {
        if state.has_value(self.page.now)
            && let Some(found) = state.stored()
        {
            self.len += key.len() + found.record.len();
            self.keys.push((key, found));
        }
    }

    /// Asks those of whom nothing is left, and who were not asked yet.
    fn ask_for_more(&mut self, now: Time) {
        for at in 0..self.sources.len() {
            let source = &self.sources[at];
            if source.ahead.is_empty() && !source.is_at_end && source.asked.is_none() {
                self.ask(now, at);
            }
        }
    }

    fn ask(&mut self, now: Time, at: usize) {
        self.attempt.0 += 1;
        let limit = self.limit_of(at);
        let len_max = self.len_of(at);
        let Self { page, last, .. } = self;
        let source = &mut self.sources[at];
        source.limit = limit;
        source.asked = Some(Asked {
            attempt: self.attempt,
            patience: now.after(PATIENCE),
        });
        let (lower, upper) = match (last, page.reverse) {
            (None, _) => (page.lower.clone(), page.upper.clone()),
            (Some(last), true) => (page.lower.clone(), Some(last.clone())),
            (Some(last), false) => ([last, &b"\0"[..]].concat().into(), page.upper.clone()),
        };
        let epoch = |&partition: &PartitionId| (partition, self.cover.epoch(partition));
        let request = PeerRequest::Range(RangeRequest {
            namespace: page.namespace,
            partitions: source.partitions.iter().map(epoch).collect(),
            lower,
            upper,
            reverse: page.reverse,
            keys_only: page.keys_only,
            limit: u32::try_from(limit).unwrap_or(u32::MAX),
            len_max: u32::try_from(len_max).unwrap_or(u32::MAX),
        });
        let tag = Tag::new(source.node, self.attempt, About::Range);
        self.effects.push_back(Effect::Ask {
            to: source.node,
            tag,
            request,
        });
    }

    /// How many keys a source is to send: what the page may need of it, or more where that was not enough.
    fn limit_of(&self, at: usize) -> usize {
        let source = &self.sources[at];
        let left = self.page.limit - self.keys.len() + 1; // one more says whether it was the last page
        let share = left * source.partitions.len() / self.cover.len();
        // Keys are spread by chance: rarely has a source more than this.
        let likely = share + 3 * share.isqrt() + 2;
        likely.min(left).max(2 * source.limit)
    }

    fn len_of(&self, at: usize) -> usize {
        let left = self.page.len_max.saturating_sub(self.len);
        let share = left / self.cover.len() * self.sources[at].partitions.len();
        (2 * share).clamp(ASKED_LEN_LEAST.min(left), left)
    }

    fn take(&mut self, at: usize, part: RangePart) {
        if !self.is_sound(&part) {
            return self.lose(at, Failure::Refused);
        }
        let Self { page, cover, .. } = self;
        let source = &mut self.sources[at];
        for (partition, failure) in part.left_out {
            if let Ok(place) = source.partitions.binary_search(&partition) {
                source.partitions.remove(place);
                cover.refused(source.node, partition, failure);
            }
        }
        source.asked = None;
        source.is_at_end = !part.has_more;
        // What it spoke for when it was asked, and does no more, is read in another epoch by now.
        let keys = part.keys.into_iter();
        let keys = keys.filter(|(key, _)| source.speaks_for(page.partition(key)));
        let states = keys.map(|(key, found)| Some((key, KeyState::new(Some(found)).ok()?)));
        let states: Option<VecDeque<_>> = states.collect();
        match states {
            Some(ahead) => source.ahead = ahead,
            None => self.lose(at, Failure::Refused),
        }
    }

    /// Whether these are keys behind the last one, in order: another node may send anything.
    fn is_sound(&self, part: &RangePart) -> bool {
        let RangePage {
            lower,
            upper,
            reverse,
            ..
        } = &self.page;
        let keys = || part.keys.iter().map(|(key, _)| key);
        let in_order = self
            .last
            .iter()
            .chain(keys())
            .is_sorted_by(|a, b| match reverse {
                true => a > b,
                false => a < b,
            });
        let in_range = |key: &Bytes| key >= lower && upper.as_ref().is_none_or(|upper| key < upper);
        in_order && keys().all(in_range) && !(part.has_more && part.keys.is_empty())
    }

    /// Nobody speaks for a partition any more: it is read anew, in another epoch.
    fn forget(&mut self, partition: PartitionId) {
        for source in &mut self.sources {
            source.partitions.retain(|&one| one != partition);
            let page = &self.page;
            source
                .ahead
                .retain(|(key, _)| page.partition(key) != partition);
        }
        self.sources.retain(|source| !source.partitions.is_empty());
    }

    /// A source says nothing more: others speak for its partitions, if there are any.
    fn lose(&mut self, at: usize, failure: Failure) {
        let source = self.sources.swap_remove(at);
        for partition in source.partitions {
            self.cover.refused(source.node, partition, failure);
        }
        self.failures.retain(|(node, _)| *node != source.node);
        self.failures.push((source.node, failure));
    }

    /// Where those who are silent can be replaced, they are.
    fn replace_silent(&mut self, now: Time) {
        for at in (0..self.sources.len()).rev() {
            let Source {
                partitions, asked, ..
            } = &mut self.sources[at];
            let Some(asked) = asked.as_mut().filter(|asked| asked.patience <= now) else {
                continue;
            };
            match self.cover.can_spare(partitions) {
                true => self.lose(at, Failure::Silent),
                false => asked.patience = self.page.deadline,
            }
        }
    }

    fn end_merged(&mut self) {
        let has_more = |source: &Source| !source.is_at_end || !source.ahead.is_empty();
        let has_more = self.sources.iter().any(has_more);
        let last = self.last.clone();
        self.end_page(last.filter(|_| has_more));
    }

    fn end_page(&mut self, up_to: Option<Bytes>) {
        let keys = std::mem::take(&mut self.keys);
        self.end(RangeOutcome::Page { keys, up_to });
    }

    /// What was merged by now is a page, if it is anything at all.
    fn deadline_passed(&mut self) {
        // Whoever is waited for may have more, also where all others are at their end.
        if let Some(last) = self.last.clone() {
            return self.end_page(Some(last));
        }
        let silent = self.sources.iter().filter(|source| source.asked.is_some());
        let late = silent.flat_map(|source| &source.partitions).next();
        let partition = late.copied().or(self.renewing);
        let partition = partition.expect("it waits for an answer, or for another epoch");
        self.refuse(self.cover.gap(partition, Why::Deadline));
    }

    fn refuse(&mut self, gap: Gap) {
        let has_answered = |source: &&Source| source.limit > 0 && source.asked.is_none();
        let sources = self.sources.iter().filter(has_answered);
        let answered = sources
            .filter(|source| source.speaks_for(gap.partition))
            .count();
        self.end(RangeOutcome::Refused(Gap { answered, ..gap }));
    }

    fn end(&mut self, outcome: RangeOutcome) {
        self.effects.push_back(Effect::Reply(outcome));
        self.stop();
    }

    fn stop(&mut self) {
        self.is_over = true;
        self.sources.clear();
    }
}

impl Coordinate for ScanOf {
    type Outcome = RangeOutcome;

    fn told(&mut self, now: Time, tag: Tag, reply: PeerReply) {
        let asked = |source: &Source| {
            let asked = source.asked.as_ref();
            asked.is_some_and(|asked| asked.attempt == tag.attempt)
        };
        let Some(at) = self.sources.iter().position(asked) else {
            return;
        };
        match reply {
            PeerReply::Range(part) => self.take(at, part),
            PeerReply::Failed(failure) => self.lose(at, failure),
            _ => self.lose(at, Failure::Refused),
        }
        self.proceed(now);
    }

    fn wake(&mut self, now: Time) {
        if now >= self.page.deadline && !self.is_over {
            return self.deadline_passed();
        }
        self.replace_silent(now);
        self.proceed(now);
    }

    fn renewed(&mut self, now: Time, partition: PartitionId, standing: Standing) {
        if self.is_over || self.renewing != Some(partition) {
            return;
        }
        self.renewing = None;
        match self.cover.renew(partition, standing) {
            Err(gap) => self.end(RangeOutcome::Refused(gap)),
            Ok(()) => {
                self.forget(partition);
                self.proceed(now);
            }
        }
    }

    fn abandoned(&mut self, _: Time) {
        self.stop();
    }

    fn poll_effect(&mut self) -> Option<Effect<RangeOutcome>> {
        self.effects.pop_front()
    }

    fn next_deadline(&self) -> Option<Time> {
        let patience = self
            .sources
            .iter()
            .filter_map(|source| source.asked.as_ref());
        let patience = patience.map(|asked| asked.patience);
        let first = patience.chain([self.page.deadline]).min();
        first.filter(|_| !self.is_over)
    }

    fn bytes_held(&self) -> usize {
        let ahead = self.sources.iter().flat_map(|source| &source.ahead);
        self.len + ahead.map(|(_, state)| state.len()).sum::<usize>()
    }
}

#[cfg(test)]
mod tests;
