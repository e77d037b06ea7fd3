//! [`Evictor`]: chooses the keys that a cache deletes, among all its shards.
//!
//! The evictor reads all keys in *laps*, and keeps the oldest ones in a bounded *pool*. Neighbouring keys
//! often have the same age, so a part of a lap does not show which keys are old. Only a whole lap therefore
//! sets the *cutoff*, which the oldest eighth of the keys do not exceed. The evictor deletes the pool's keys
//! up to the cutoff, oldest first, and reads further pages when it has none left.

use std::collections::BTreeMap;
use std::mem;

use bytes::Bytes;
use ringwood_env::UnixMillis;

use super::timeline::Timeline;
use super::{Candidate, Census};
use crate::model::{KeyRange, Revision, ShardId, Sharding};

/// One lap finds victims among this fraction of the keys.
const OLDEST_DIVISOR: usize = 8;
/// The maximum memory of the pool, and that of one candidate apart from its key, in bytes.
const POOL_LEN_MAX: usize = 4 << 20;
const CANDIDATE_OVERHEAD: usize = 200;
/// The sample of a lap is halved when it has this many ranks.
const SAMPLE_MAX: usize = 4096;
/// The maximum number of victims in one plan, for each shard of the cache.
const VICTIMS_PER_SHARD: usize = 1000;
/// A cache that exceeds its quota by this many bytes no longer waits for its leaders to warm up.
const URGENT_LEN: u64 = 16 << 20;

/// The time of a key's latest use, and its revision. The key with the lowest rank is evicted first.
type Rank = (UnixMillis, Revision);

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
}

#[derive(Debug, Default)]
struct Tracked {
    timeline: Timeline,
    /// The sizes of the large values.
    chunks: BTreeMap<Bytes, u64>,
}

/// The search for old keys. It starts again when their ranks or their shards change.
#[derive(Debug, Default)]
struct Search {
    /// The start of each shard's next page in this lap, or `None` after its last one.
    hands: BTreeMap<ShardId, Option<Bytes>>,
    pool: BTreeMap<(Rank, Bytes), (ShardId, Candidate)>,
    pool_len: usize,
    /// The rank of one in `2^halvings` of the `seen` candidates of this lap.
    sample: Vec<Rank>,
    halvings: u32,
    seen: u64,
    cutoff: Option<Rank>,
    /// The highest rank of a victim.
    evicted: Option<Rank>,
    needs_pages: bool,
    /// Whether the latest lap found no key that may be deleted.
    is_fruitless: bool,
    /// Whether all leaders had warmed up in the latest round.
    is_warm: bool,
}

impl Evictor {
    /// Begins a round for the ascending `shards`. Returns each one with the start of the page that its
    /// census needs, if any.
    pub fn begin(
        &mut self,
        goal: Goal,
        sharding: &Sharding,
        shards: &[ShardId],
    ) -> Vec<(ShardId, Option<Bytes>)> {
        if !self.shards.keys().eq(shards) || goal.is_volatile != self.goal.is_volatile {
            let earlier = mem::take(self).shards;
            for &shard in shards {
                // Keys keep their revisions in a split.
                let ancestor = sharding.lineage(shard).find_map(|one| earlier.get(&one));
                self.shards.entry(shard).or_default().timeline =
                    ancestor.map(|one| one.timeline.clone()).unwrap_or_default();
            }
        }
        self.goal = goal;
        Vec::from_iter(shards.iter().map(|&shard| (shard, self.page_start(shard))))
    }

    /// Ends the round.
    pub fn plan(&mut self, mut censuses: BTreeMap<ShardId, Census>) -> Plan {
        let keys: u64 = censuses.values().map(|census| census.keys).sum();
        let pool_max = usize::try_from(keys).unwrap_or(usize::MAX) / OLDEST_DIVISOR + 1;
        // INVARIANT eviction-2
        let mut bytes = 0;
        for (&shard, census) in &mut censuses {
            bytes += self.absorb(shard, census);
        }
        let search = &mut self.search;
        search.shrink_pool(pool_max);
        if !censuses.is_empty()
            && censuses
                .keys()
                .all(|shard| search.hands.get(shard) == Some(&None))
        {
            search.end_lap();
        }
        let is_warm = censuses.values().all(|census| census.is_warm);
        if search.is_warm != is_warm {
            *search = Search {
                is_warm,
                ..Search::default()
            };
        }
        let excess = bytes.saturating_sub(self.goal.bytes_max);
        match is_warm || excess >= URGENT_LEN {
            true => self.choose(excess, &censuses),
            false => Plan::default(),
        }
    }

    fn page_start(&self, shard: ShardId) -> Option<Bytes> {
        let hand = self.search.hands.get(&shard).cloned();
        hand.unwrap_or(Some(Bytes::new()))
            .filter(|_| self.search.needs_pages || self.goal.has_chunks)
    }

    /// Takes the page out of `census`, and returns the size of the shard with its large values.
    fn absorb(&mut self, shard: ShardId, census: &mut Census) -> u64 {
        let start = self.page_start(shard);
        let Tracked { timeline, chunks } = self.shards.entry(shard).or_default();
        timeline.mark(census.last, census.now);
        if let Some(start) = start {
            let range = KeyRange {
                start,
                end: census.next.take(),
            };
            chunks.retain(|key, _| !range.contains(key));
            self.search.hands.insert(shard, range.end);
        } else if !self.goal.has_chunks {
            chunks.clear();
        }
        for one in mem::take(&mut census.page) {
            if one.chunks_len > 0 {
                chunks.insert(one.key.clone(), one.chunks_len);
            }
            // A key with a lease may be a lock.
            if !one.has_lease && (one.has_ttl || !self.goal.is_volatile) {
                let used_at = one.used_at.max(timeline.time_of(one.revision));
                self.search.add((used_at, one.revision), shard, one);
            }
        }
        census.bytes + chunks.values().sum::<u64>()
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
                tracked.chunks.remove(&victim.key);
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

impl Search {
    fn add(&mut self, rank: Rank, shard: ShardId, candidate: Candidate) {
        if self.seen.is_multiple_of(1 << self.halvings) {
            self.sample.push(rank);
        }
        if self.sample.len() == SAMPLE_MAX {
            self.sample = self.sample.iter().copied().step_by(2).collect();
            self.halvings += 1;
        }
        self.seen += 1;
        self.is_fruitless = false;
        let (key, len) = (candidate.key.clone(), memory(&candidate));
        if self.pool.insert((rank, key), (shard, candidate)).is_none() {
            self.pool_len += len;
        }
    }

    fn shrink_pool(&mut self, keys_max: usize) {
        while (self.pool.len() > keys_max || self.pool_len > POOL_LEN_MAX)
            && let Some((_, (_, youngest))) = self.pool.pop_last()
        {
            self.pool_len -= memory(&youngest);
        }
    }

    fn end_lap(&mut self) {
        let mut ranks = mem::take(&mut self.sample);
        self.is_fruitless = ranks.is_empty();
        ranks.retain(|&rank| Some(rank) > self.evicted);
        ranks.sort_unstable();
        // If few keys may be deleted, the pool has them all in order, and they need no further lap.
        let cutoff = match self.seen <= self.pool.len() as u64 {
            true => ranks.last(),
            false => ranks.get(ranks.len() / OLDEST_DIVISOR),
        };
        self.cutoff = cutoff.copied().or(self.evicted);
        (self.seen, self.halvings) = (0, 0);
        self.hands.clear();
    }

    /// Removes the oldest key of the pool, unless it is above the cutoff.
    fn pop_oldest(&mut self) -> Option<(ShardId, Candidate)> {
        let oldest = self
            .pool
            .first_entry()
            .filter(|one| Some(one.key().0) <= self.cutoff)?;
        let ((rank, _), (shard, victim)) = oldest.remove_entry();
        self.evicted = self.evicted.max(Some(rank));
        self.pool_len -= memory(&victim);
        Some((shard, victim))
    }
}

fn memory(candidate: &Candidate) -> usize {
    CANDIDATE_OVERHEAD + candidate.key.len()
}
