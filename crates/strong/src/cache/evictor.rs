//! [`Evictor`]: chooses the keys that a cache deletes, among all its shards.
//!
//! In each round it adds up the sizes of the shards, and takes the excess from the oldest keys that its
//! [`Search`] has found. A *census* is a shard's response in one round, with its size and a page of its keys.
//! A *lap* is one pass of these pages over all keys.

use std::collections::BTreeMap;
use std::mem;

use bytes::Bytes;

use super::large_values::LargeValues;
use super::search::Search;
use super::timeline::Timeline;
use super::{Candidate, Census, Query};
use crate::model::{ShardId, Sharding};

/// The maximum number of victims in one plan, for each shard of the cache.
const VICTIMS_PER_SHARD: usize = 1000;
/// A cache that exceeds its quota by this many bytes no longer waits for its leaders to warm up.
const URGENT_LEN: u64 = 16 << 20;

/// The state that an [`Evictor`] works towards.
#[derive(Clone, Copy, Debug, Default)]
pub struct Goal {
    /// The quota of the shards together, in bytes.
    pub bytes_max: u64,
    /// Whether only keys with a TTL may be deleted.
    pub is_volatile: bool,
    /// Whether the namespace may have large values. Only laps find their sizes.
    pub has_chunks: bool,
}

/// The result of one round.
#[derive(Debug, Default)]
pub struct Plan {
    /// The keys to delete.
    pub victims: BTreeMap<ShardId, Vec<Candidate>>,
    /// Whether the next round should follow without a pause.
    pub is_behind: bool,
}

/// The eviction of one namespace. Losing this state is harmless.
///
/// In each round, call [`begin`](Self::begin), take a census of each shard, and pass those that arrive to
/// [`plan`](Self::plan).
#[derive(Debug, Default)]
pub struct Evictor {
    goal: Goal,
    shards: BTreeMap<ShardId, Tracked>,
    search: Search,
    /// The number of this round, from 1 on, and that of the latest one in which the cache fitted.
    round: u64,
    fitted_in: u64,
}

#[derive(Debug, Default)]
struct Tracked {
    timeline: Timeline,
    large: LargeValues,
}

impl Evictor {
    /// Begins a round for all shards. Returns each one with the query for its census.
    pub fn begin(&mut self, goal: Goal, sharding: &Sharding) -> Vec<(ShardId, Query)> {
        let shards = Vec::from_iter(sharding.shards());
        if !self.shards.keys().eq(&shards) || goal.is_volatile != self.goal.is_volatile {
            let earlier = mem::take(self).shards;
            for &shard in &shards {
                // Keys keep their revisions in a split.
                let ancestor = sharding.lineage(shard).find_map(|one| earlier.get(&one));
                self.shards.entry(shard).or_default().timeline =
                    ancestor.map(|one| one.timeline.clone()).unwrap_or_default();
            }
        }
        self.goal = goal;
        self.round += 1;
        Vec::from_iter(shards.iter().map(|&shard| {
            let start = self.page_start(shard);
            let large_keys = self.shards.entry(shard).or_default().large.next_keys();
            (shard, Query { start, large_keys })
        }))
    }

    /// Ends the round.
    pub fn plan(&mut self, mut censuses: BTreeMap<ShardId, Census>) -> Plan {
        for (&shard, census) in &mut censuses {
            self.absorb(shard, census);
        }
        let search = &mut self.search;
        search.shrink_pool(censuses.values().map(|census| census.keys).sum());
        if !censuses.is_empty()
            && censuses
                .keys()
                .all(|shard| search.hands.get(shard) == Some(&None))
        {
            search.end_lap(|shard| self.shards[&shard].timeline.start());
        }
        let is_warm = censuses.values().all(|census| census.is_warm);
        if search.is_warm != is_warm {
            *search = Search::default();
            search.is_warm = is_warm;
        }
        // INVARIANT eviction-2: `estimate` counts all known large values, some of which may have been deleted
        // since. Only `excess`, which counts those confirmed since the cache last fitted, causes evictions.
        let [estimate, excess] = [0, self.fitted_in].map(|round| self.excess(&censuses, round));
        if estimate == 0 {
            self.fitted_in = self.round;
        }
        let mut plan = match is_warm || excess >= URGENT_LEN {
            true => self.choose(excess, &censuses),
            false => Plan::default(),
        };
        plan.is_behind |= estimate > excess;
        plan
    }

    /// Returns the bytes above the quota. Only the large values that were reported after `round` count.
    fn excess(&self, censuses: &BTreeMap<ShardId, Census>, round: u64) -> u64 {
        let sizes = censuses
            .iter()
            .map(|(shard, census)| census.bytes + self.shards[shard].large.len_after(round));
        sizes.sum::<u64>().saturating_sub(self.goal.bytes_max)
    }

    fn page_start(&self, shard: ShardId) -> Option<Bytes> {
        let hand = self.search.hands.get(&shard).cloned();
        hand.unwrap_or(Some(Bytes::new()))
            .filter(|_| self.search.needs_pages || self.goal.has_chunks)
    }

    /// Takes the page out of `census`.
    fn absorb(&mut self, shard: ShardId, census: &mut Census) {
        if self.page_start(shard).is_some() {
            self.search.hands.insert(shard, census.next.take());
        }
        let Tracked { timeline, large } = self.shards.entry(shard).or_default();
        timeline.extend_back(&census.timeline);
        timeline.mark(census.last, census.now);
        large.confirm(&census.large_lens, self.round);
        for one in mem::take(&mut census.page) {
            large.set(&one.key, one.chunks_len, self.round);
            // A key with a lease may be a lock.
            if !one.has_lease && (one.has_ttl || !self.goal.is_volatile) {
                let used_at = one.used_at.max(timeline.time_of(one.revision));
                self.search.add((used_at, one.revision), shard, one);
            }
        }
    }

    /// Takes victims of `excess` bytes from the pool, among the shards that have responded.
    fn choose(&mut self, mut excess: u64, censuses: &BTreeMap<ShardId, Census>) -> Plan {
        let (mut plan, mut room) = (Plan::default(), VICTIMS_PER_SHARD * censuses.len());
        while excess > 0
            && room > 0
            && let Some((shard, victim)) = self.search.pop_oldest()
        {
            if !censuses.contains_key(&shard) {
                continue;
            }
            if let Some(tracked) = self.shards.get_mut(&shard) {
                tracked.large.set(&victim.key, 0, self.round);
            }
            excess = excess.saturating_sub(victim.len + victim.chunks_len);
            room -= 1;
            plan.victims.entry(shard).or_default().push(victim);
        }
        self.search.needs_pages = excess > 0 && room > 0;
        plan.is_behind = excess > 0 && !self.search.is_fruitless;
        plan
    }
}
