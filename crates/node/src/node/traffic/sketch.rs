//! A Space-Saving sketch of the most frequent keys, whose counts decay over time.
//!
//! The sketch has [`SLOTS`] slots. A key without a slot takes the one with the lowest weight and
//! inherits that weight, so a key with more than one in [`SLOTS`] of the samples is never evicted.
//! The reported counts leave out the inherited weight: a cold key never appears to be hot.
//!
//! All counts are halved every [`HALF_LIFE`]. At a steady rate, a count then equals the requests of
//! one half-life plus the time since the last halving. That time is the report's window.

use std::cmp::Reverse;
use std::time::Duration;

use ringwood_types::{NamespaceId, PartitionId};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::report::{HotKey, HotKeysReport};
use super::{Access, SAMPLE_INTERVAL};

const SLOTS: usize = 256;
const HALF_LIFE: Duration = Duration::from_secs(5);

/// One sampled request.
pub(super) struct Sample<'a> {
    pub(super) namespace: NamespaceId,
    pub(super) partition: PartitionId,
    pub(super) key: &'a [u8],
    pub(super) access: Access,
}

/// The most frequent keys among the recent samples. It occupies less than 100 KiB.
#[derive(Debug, Default)]
pub(super) struct Sketch {
    slots: Vec<Slot>,
    /// The number of half-lives from the clock's origin to the last halving.
    halvings: u64,
}

#[derive(Debug)]
struct Slot {
    /// The hash of the namespace and the whole key.
    hash: u64,
    /// An upper bound on the requests for the key.
    weight: u64,
    reads: u64,
    writes: u64,
    namespace: NamespaceId,
    partition: PartitionId,
    key_len: u64,
    /// The start of the key. The next key of this slot reuses the buffer.
    key: Vec<u8>,
}

impl Sketch {
    /// Adds a sample. `now` is a monotonic time.
    pub(super) fn add(&mut self, sample: &Sample<'_>, now: Duration) {
        self.decay(now);
        let hash = xxh3_64_with_seed(sample.key, sample.namespace.get().into());
        let found = self.slots.iter().position(|slot| slot.hash == hash);
        let index = found.unwrap_or_else(|| self.claim_slot(sample, hash));
        let slot = &mut self.slots[index];
        slot.weight += SAMPLE_INTERVAL;
        match sample.access {
            Access::Read => slot.reads += SAMPLE_INTERVAL,
            Access::Write => slot.writes += SAMPLE_INTERVAL,
        }
    }

    /// Returns the keys with the highest counts.
    pub(super) fn report(&mut self, now: Duration) -> HotKeysReport {
        self.decay(now);
        let counted = self
            .slots
            .iter()
            .filter(|slot| slot.reads + slot.writes > 0);
        let mut slots: Vec<_> = counted.collect();
        slots.sort_by_key(|slot| Reverse(slot.reads + slot.writes));
        let keys = slots
            .iter()
            .take(HotKeysReport::KEYS_MAX)
            .map(|slot| HotKey {
                namespace: slot.namespace,
                partition: slot.partition,
                hash: slot.hash,
                key: slot.key.as_slice().into(),
                key_len: slot.key_len,
                reads: slot.reads,
                writes: slot.writes,
            });
        let window = HALF_LIFE.as_millis() + now.as_millis() % HALF_LIFE.as_millis();
        HotKeysReport {
            window_ms: u64::try_from(window).unwrap_or(u64::MAX),
            keys: keys.collect(),
        }
    }

    /// Assigns a free slot, or else the lightest one, to the key of `sample`.
    fn claim_slot(&mut self, sample: &Sample<'_>, hash: u64) -> usize {
        let lightest = (0..self.slots.len()).min_by_key(|&index| self.slots[index].weight);
        let evicted = lightest.filter(|_| self.slots.len() == SLOTS);
        let (weight, mut key) = match evicted.map(|index| self.slots.swap_remove(index)) {
            Some(slot) => (slot.weight, slot.key),
            None => (0, Vec::with_capacity(HotKey::PREFIX_LEN_MAX)),
        };
        key.clear();
        key.extend_from_slice(&sample.key[..sample.key.len().min(HotKey::PREFIX_LEN_MAX)]);
        self.slots.push(Slot {
            hash,
            weight,
            reads: 0,
            writes: 0,
            namespace: sample.namespace,
            partition: sample.partition,
            key_len: sample.key.len() as u64,
            key,
        });
        self.slots.len() - 1
    }

    fn decay(&mut self, now: Duration) {
        let halvings = now.as_secs() / HALF_LIFE.as_secs();
        if halvings <= self.halvings {
            return;
        }
        let shift = (halvings - self.halvings).min(63);
        for slot in &mut self.slots {
            slot.weight >>= shift;
            slot.reads >>= shift;
            slot.writes >>= shift;
        }
        self.halvings = halvings;
    }
}

#[cfg(test)]
mod tests {
    use super::super::merge_hot_keys;
    use super::*;

    fn add(sketch: &mut Sketch, key: &[u8], access: Access, ms: u64) {
        let sample = Sample {
            namespace: NamespaceId::new(1),
            partition: PartitionId::new(3),
            key,
            access,
        };
        sketch.add(&sample, Duration::from_millis(ms));
    }

    #[test]
    fn hot_key_is_measured_among_cold_keys_and_fades_when_idle() {
        let mut sketch = Sketch::default();
        for ms in (0..42_000_u64).step_by(10) {
            add(&mut sketch, &ms.to_be_bytes(), Access::Write, ms);
            if ms % 100 == 0 {
                add(&mut sketch, b"hot", Access::Read, ms);
            }
        }
        assert_eq!(sketch.slots.len(), SLOTS);
        let hot = merge_hot_keys([sketch.report(Duration::from_secs(42))]);
        assert_eq!(hot.len(), 1, "{hot:?}");
        // Ten samples a second represent 640 requests.
        assert!((620..=660).contains(&hot[0].reads_per_second), "{hot:?}");
        assert_eq!((&*hot[0].key, hot[0].writes_per_second), (&b"hot"[..], 0));
        assert!(merge_hot_keys([sketch.report(Duration::from_secs(72))]).is_empty());
        assert!(sketch.report(Duration::from_secs(9999)).keys.is_empty());
    }

    #[test]
    fn long_keys_are_truncated_but_counted_separately() {
        let mut sketch = Sketch::default();
        for last in [b"a", b"b"] {
            add(
                &mut sketch,
                &[&[7; 999][..], last].concat(),
                Access::Read,
                0,
            );
        }
        let keys = sketch.report(Duration::ZERO).keys;
        let sizes: Vec<_> = keys
            .iter()
            .map(|one| (one.key.len(), one.key_len))
            .collect();
        assert_eq!(sizes, [(HotKey::PREFIX_LEN_MAX, 1000); 2]);
    }
}
