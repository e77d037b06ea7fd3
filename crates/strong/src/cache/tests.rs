//! Tests of the evictor against simulated shards.

use std::collections::BTreeMap;

use ringwood_env::SeededRandom;
use ringwood_types::{PartitionCount, Routing};

use super::*;
use crate::model::{ShardId, Sharding};

const PAGE_KEYS: usize = 50;

#[derive(Default)]
struct Shard {
    keys: BTreeMap<Bytes, Candidate>,
    recency: Recency,
    last: Revision,
    is_down: bool,
}

/// A cache of four shards in which every key takes one byte.
struct Cache {
    sharding: Sharding,
    shards: BTreeMap<ShardId, Shard>,
    evictor: Evictor,
    goal: Goal,
    now: UnixMillis,
}

impl Cache {
    fn new(bytes_max: u64) -> Self {
        let sharding = Sharding::new(PartitionCount::new(4).unwrap(), 1, Routing::Braces);
        let mut cache = Self {
            shards: sharding.shards().map(|id| (id, Shard::default())).collect(),
            sharding,
            evictor: Evictor::default(),
            goal: Goal {
                bytes_max,
                ..Goal::default()
            },
            now: 1,
        };
        cache.settle();
        cache
    }

    fn shard_of(&mut self, key: &str) -> &mut Shard {
        self.shards
            .get_mut(&self.sharding.of_key(key.as_bytes()))
            .unwrap()
    }

    /// Reads `key`, and stores it if it is missing.
    fn get(&mut self, key: &str) -> &mut Candidate {
        self.now += 1;
        let (now, shard) = (self.now, self.shard_of(key));
        shard.recency.touch(key.as_bytes(), || now);
        shard
            .keys
            .entry(key.to_owned().into())
            .or_insert_with_key(|key| {
                shard.recency.mark(shard.last, now);
                shard.last = shard.last.next();
                Candidate {
                    key: key.clone(),
                    revision: shard.last,
                    len: 1,
                    ..Candidate::default()
                }
            })
    }

    fn fill(&mut self, prefix: &str, count: usize) {
        for number in 0..count {
            self.get(&format!("{prefix}{number}"));
        }
    }

    fn count(&self, prefix: &str) -> usize {
        let keys = self.shards.values().flat_map(|shard| shard.keys.keys());
        keys.filter(|key| key.starts_with(prefix.as_bytes()))
            .count()
    }

    fn settle(&mut self) {
        for _ in 0..4 {
            self.now += 500;
            while self.round() {}
        }
    }

    fn round(&mut self) -> bool {
        let mut asked = self.evictor.begin(self.goal, &self.sharding);
        asked.retain(|(id, _)| !self.shards[id].is_down);
        let censuses = asked
            .into_iter()
            .map(|(id, query)| (id, self.shards[&id].census(self.now, query)));
        let plan = self.evictor.plan(censuses.collect());
        for (id, victims) in plan.victims {
            let shard = self.shards.get_mut(&id).unwrap();
            for victim in victims {
                if shard.recency.used_at(&victim.key) <= victim.used_at {
                    shard.keys.remove(&victim.key);
                }
            }
        }
        plan.is_behind
    }
}

impl Shard {
    fn census(&self, now: UnixMillis, query: Query) -> Census {
        let keys = self.keys.len() as u64;
        let large_len = |key| self.keys.get::<Bytes>(key).map_or(0, |one| one.chunks_len);
        let rest = query
            .start
            .into_iter()
            .flat_map(|from| self.keys.range(from..));
        let mut rest = rest.map(|(key, one)| Candidate {
            used_at: self.recency.used_at(key),
            ..one.clone()
        });
        Census {
            now,
            last: self.last,
            keys,
            bytes: keys,
            is_warm: self.recency.renew(now, keys),
            page: rest.by_ref().take(PAGE_KEYS).collect(),
            next: rest.next().map(|one| one.key),
            large_lens: query.large_keys.iter().map(large_len).collect(),
            timeline: self.recency.timeline().clone(),
        }
    }
}

#[test]
fn old_keys_go_first_whatever_their_order_their_shard_and_its_leader() {
    for has_new_leader in [false, true] {
        let mut cache = Cache::new(2000);
        cache.fill("old", 1500);
        cache.settle();
        cache.fill("fresh{tag}", 1200);
        if has_new_leader {
            cache.shard_of("tag").recency.stop();
        }
        cache.settle();
        assert_eq!([cache.count("old"), cache.count("fresh")], [800, 1200]);
    }
}

#[test]
fn fresh_keys_survive_the_loss_of_the_evictor_and_their_leader() {
    let mut cache = Cache::new(2000);
    cache.fill("old", 1500);
    cache.settle();
    cache.fill("fresh{tag}", 1200);
    cache.shard_of("tag").recency.stop();
    cache.evictor = Evictor::default();
    cache.settle();
    assert_eq!([cache.count("old"), cache.count("fresh")], [800, 1200]);
}

#[test]
fn restarted_shard_loses_its_oldest_keys_at_the_rate_of_the_others() {
    let mut cache = Cache::new(2000);
    cache.fill("old", 1500);
    cache.fill("fresh", 500);
    cache.shard_of("tag").recency = Recency::default();
    cache.evictor = Evictor::default();
    cache.settle();
    cache.fill("later{other}", 1000);
    cache.settle();
    assert_eq!(
        ["old", "fresh", "later"].map(|one| cache.count(one)),
        [500, 500, 1000]
    );
}

#[test]
fn eviction_2_deleted_large_values_do_not_count() {
    for count in [1, 1000] {
        let mut cache = Cache::new(23_000);
        cache.goal.has_chunks = true;
        cache.fill("kept{tag}", 1000);
        for number in 0..count {
            cache.get(&format!("z{{tag}}{number}")).chunks_len = 20_000 / count;
        }
        (0..30).for_each(|_| cache.settle());
        cache
            .shard_of("tag")
            .keys
            .retain(|_, one| one.chunks_len == 0);
        cache.get("new").len = 20_000;
        cache.settle();
        assert_eq!(cache.count(""), 1001);
    }
}

#[test]
fn eviction_2_cache_that_fits_loses_nothing_and_a_full_one_shrinks_without_a_shard() {
    let mut cache = Cache::new(1000);
    cache.fill("{tag}", 900);
    cache.settle();
    cache.shard_of("tag").is_down = true;
    cache.fill("k", 90);
    cache.settle();
    assert_eq!(cache.count(""), 990);
    cache.fill("k", 2000);
    cache.settle();
    assert_eq!(cache.count("") - cache.shard_of("tag").keys.len(), 1000);
}

#[test]
fn volatile_cache_keeps_leased_keys_and_those_without_a_ttl() {
    let mut cache = Cache::new(10);
    cache.goal.is_volatile = true;
    cache.fill("kept", 20);
    cache.get("session").has_ttl = true;
    let lock = cache.get("lock");
    (lock.has_ttl, lock.has_lease) = (true, true);
    cache.settle();
    assert_eq!([cache.count("session"), cache.count("")], [0, 21]);
}

#[test]
fn volatile_cache_with_few_ttls_finds_its_victims_in_one_lap() {
    let mut cache = Cache::new(1020);
    cache.goal.is_volatile = true;
    cache.fill("kept{tag}", 1000);
    for number in 0..100 {
        let age = if number < 80 { "old" } else { "new" };
        cache.get(&format!("{age}{number}")).has_ttl = true;
    }
    let rounds = (0..1000).take_while(|_| cache.round()).count();
    assert!(rounds < 2 * 1000 / PAGE_KEYS, "{rounds} rounds");
    assert_eq!([cache.count("old"), cache.count("new")], [0, 20]);
}

#[test]
fn large_value_displaces_small_ones_and_is_evicted_in_its_turn() {
    let mut cache = Cache::new(100);
    cache.goal.has_chunks = true;
    cache.fill("old", 80);
    cache.get("large").chunks_len = 59;
    cache.settle();
    assert_eq!([cache.count("old"), cache.count("large")], [40, 1]);
    cache.fill("new", 50);
    cache.settle();
    assert_eq!([cache.count("new"), cache.count("")], [50, 50]);
}

#[test]
fn hit_rate_of_a_skewed_trace_is_that_of_an_exact_lru_cache() {
    const ROOM: usize = 200;
    let (random, mut cache) = (SeededRandom::new(1), Cache::new(ROOM as u64));
    let (mut exact, mut hits) = (Vec::new(), [0_u32; 2]);
    for _ in 0..10_000 {
        let number = random.index(2 << random.index(11));
        let key = number.to_string();
        hits[0] += u32::from(cache.shard_of(&key).keys.contains_key(key.as_bytes()));
        hits[1] += u32::from(exact.contains(&number));
        cache.get(&key);
        while cache.round() {}
        exact.retain(|&other| other != number);
        exact.insert(0, number);
        exact.truncate(ROOM);
    }
    assert!(hits[0].abs_diff(hits[1]) < 50, "{hits:?}");
}
