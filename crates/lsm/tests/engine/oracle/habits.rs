//! The operation mix of a run. Each seed has its own mix (swarm testing), so that some runs often
//! perform operations that others never do.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use ringwood_env::SeededRandom;
use ringwood_lsm::{ExpiryFilter, ReadTier};

use super::steps::ALPHABET;

/// The operation weights and options of one run.
#[derive(Debug)]
pub struct Habits {
    /// The relative weight of each operation in `ALPHABET`.
    weights: [u64; ALPHABET.len()],
    /// The factor by which the number of operations between restarts is multiplied.
    pub endurance: u64,
    /// The probability that a write is synced.
    pub synced: f64,
    /// The probability that other operations run in the middle of a job.
    pub interludes: f64,
    /// The probability that a read uses the memory tier.
    in_memory: f64,
    /// The minimum number of keyspaces.
    pub spaces_min: usize,
    pub refuses_direct: bool,
    /// Whether the run keeps one deep keyspace, which no manual compaction flattens.
    pub is_tiered: bool,
    filter: Option<Arc<Hesitant>>,
}

impl Habits {
    pub fn new(random: &SeededRandom) -> Self {
        // The first operation is a write. Never disable it, or there would be no data to lose.
        let like = |at: usize| match at {
            0 => *random.pick(&[1, 1, 2]),
            _ => *random.pick(&[0, 1, 1, 1, 4]),
        };
        let weights = std::array::from_fn(|at| ALPHABET[at].0 * like(at));
        Self {
            weights,
            endurance: *random.pick(&[1, 1, 1, 1, 6]),
            synced: *random.pick(&[0.0, 0.02, 0.3, 0.3, 0.8]),
            interludes: *random.pick(&[0.0, 0.2, 0.8]),
            in_memory: *random.pick(&[0.0, 0.2, 0.8]),
            spaces_min: *random.pick(&[1, 1, 2, 3]),
            refuses_direct: random.chance(0.25),
            is_tiered: false,
            filter: random.chance(0.5).then(|| Hesitant::new(random)),
        }
    }

    /// Draws the next operation, as an index into `ALPHABET`.
    pub fn letter(&self, random: &SeededRandom) -> usize {
        let mut left = random.below(self.weights.iter().sum());
        let is_drawn = |weight: &u64| {
            let drawn = left < *weight;
            left = left.saturating_sub(*weight);
            drawn
        };
        let drawn = self.weights.iter().position(is_drawn);
        drawn.expect("it is below their sum")
    }

    pub fn tier(&self, random: &SeededRandom) -> ReadTier {
        if random.chance(self.in_memory) {
            ReadTier::Memory
        } else {
            ReadTier::Disk
        }
    }

    /// Returns the expiry filters for the keyspaces that the run will create.
    pub fn expiry_filters(&self) -> BTreeMap<String, Arc<dyn ExpiryFilter>> {
        let Some(filter) = &self.filter else {
            return BTreeMap::new();
        };
        let names = (1..200).map(|n| format!("space-{n}"));
        names
            .map(|name| (name, Arc::clone(filter) as Arc<dyn ExpiryFilter>))
            .collect()
    }

    /// Returns the number of filter calls since the last call of this method.
    pub fn times_filter_was_asked(&self) -> u64 {
        let filter = self.filter.as_ref();
        filter.map_or(0, |filter| filter.asked.swap(0, Ordering::Relaxed))
    }
}

/// An expiry filter that lets about one in `one_of` expired keys be dropped.
#[derive(Debug)]
struct Hesitant {
    one_of: u64,
    asked: AtomicU64,
}

impl Hesitant {
    fn new(random: &SeededRandom) -> Arc<Self> {
        Arc::new(Self {
            one_of: *random.pick(&[1, 2, 1 << 40]),
            asked: AtomicU64::new(0),
        })
    }
}

impl ExpiryFilter for Hesitant {
    fn may_forget(&self, _key: &[u8], deadline: u64) -> bool {
        self.asked.fetch_add(1, Ordering::Relaxed);
        deadline.is_multiple_of(self.one_of)
    }
}
