//! How late the keys of a partition can be. Nearly every write that arrives is later than that, and wins without a look at
//! what it replaces, which may lie on the disk.
//!
//! # Invariants
//! - `ceiling-1` (9): where the last write wins, no version of a key, held or under way, is later than both its ceiling and the
//!   mark of `ahead`. A write raises the ceiling of all keys, unless it says which ones it is for.

use ringwood_env::UnixMillis;
use xxhash_rust::xxh3::xxh3_64;

/// Writes to a partition overtake each other all the time; those to such a part of it seldom do.
const SLOTS: usize = 64;

#[derive(Debug)]
pub(super) struct Ceiling {
    all: UnixMillis,
    slots: Box<[UnixMillis; SLOTS]>,
}

/// Some keys, and those that share a slot with them: a bit for each.
#[derive(Clone, Copy, Debug)]
pub(super) struct Slots(u64);

impl Slots {
    pub(super) fn of<'k>(keys: impl Iterator<Item = &'k [u8]>) -> Self {
        Self(keys.fold(0, |slots, key| slots | 1 << slot(key)))
    }
}

impl Ceiling {
    pub(super) fn at(time: UnixMillis) -> Self {
        Self {
            all: time,
            slots: Box::new([0; SLOTS]),
        }
    }

    pub(super) fn of(&self, key: &[u8]) -> UnixMillis {
        self.all.max(self.slots[slot(key)])
    }

    /// `None`: for all keys.
    pub(super) fn raise(&mut self, slots: Option<Slots>, time: UnixMillis) {
        let Some(Slots(bits)) = slots else {
            self.all = self.all.max(time);
            return;
        };
        for slot in (0..SLOTS).filter(|slot| bits >> slot & 1 == 1) {
            self.slots[slot] = self.slots[slot].max(time);
        }
    }
}

/// Of the middle of a hash: keys of one partition may have an end of theirs in common.
fn slot(key: &[u8]) -> usize {
    usize::from(xxh3_64(key).to_le_bytes()[3]) % SLOTS
}
