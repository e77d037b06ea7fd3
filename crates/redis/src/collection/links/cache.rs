//! Shares the decoded branches of large collections between the commands of a process.
//!
//! Every command on a large collection reads the same few branches. A hit compares all stored bytes, so
//! the cache needs no invalidation: it cannot return the branch of another key, of an undone command or
//! of a deposed leader.

use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};

use xxhash_rust::xxh3::xxh3_64;

use super::Links;

/// The memory of the largest branch that is cached, in bytes.
pub(super) const SLOT_LEN: usize = 4 << 10;
const SLOTS: usize = 256;
/// Decoding fewer children costs less than a lookup.
const CACHED_COUNT_MIN: usize = 12;
/// The bytes that choose a slot. They exclude the first and the last children, which change most often.
const HASHED: Range<usize> = 9..30;

type Slot = Option<Arc<Links>>;

static CACHE: [Mutex<Slot>; SLOTS] = [const { Mutex::new(None) }; SLOTS];

/// Returns the memory of the cached branches in bytes, at most 1 MiB. A node counts it towards its budget.
#[must_use]
pub fn branch_cache_memory() -> usize {
    let len = |slot: &Mutex<Slot>| Some(slot.lock().ok()?.as_ref()?.allocated());
    CACHE.iter().filter_map(len).sum()
}

/// Locks the slot for the `count` children with which `bytes` starts, unless another thread has it.
pub(super) fn slot(bytes: &[u8], count: usize) -> Option<MutexGuard<'static, Slot>> {
    let hashed = bytes.get(HASHED).filter(|_| count >= CACHED_COUNT_MIN)?;
    CACHE[usize::from(xxh3_64(hashed).to_le_bytes()[0])]
        .try_lock()
        .ok()
}
