//! Striped key locks, which serialise the read-modify-write updates of a key.
//!
//! # Invariants
//! - key-lock-1: a thread holds at most one key lock per store, so key locks cannot deadlock.

use std::cell::RefCell;
use std::sync::{Mutex, MutexGuard};

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::batch::KeyspaceNumber;
use crate::error::{Error, Result};
use crate::util::locks::lock;

const STRIPES: usize = 256;

/// A fixed set of locks. Keys that hash to the same stripe share a lock.
#[derive(Debug)]
pub(crate) struct KeyLocks {
    stripes: Box<[Mutex<()>]>,
}

thread_local! {
    /// The stores in which this thread holds a key lock.
    static UPDATING: RefCell<Vec<usize>> = const { RefCell::new(Vec::new()) };
}

/// A guard that excludes other updates of the key.
pub(crate) struct KeyLock<'a> {
    locks: &'a KeyLocks,
    _stripe: MutexGuard<'a, ()>,
}

impl Default for KeyLocks {
    fn default() -> Self {
        Self {
            stripes: (0..STRIPES).map(|_| Mutex::default()).collect(),
        }
    }
}

impl KeyLocks {
    /// Locks `key`.
    ///
    /// INVARIANT key-lock-1: nesting is rejected even if the two keys are in different stripes.
    ///
    /// # Errors
    /// [`Error::NestedUpdate`] if this thread already holds a key lock of the store.
    pub(crate) fn lock(&self, keyspace: KeyspaceNumber, key: &[u8]) -> Result<KeyLock<'_>> {
        if UPDATING.with_borrow(|updating| updating.contains(&self.address())) {
            return Err(Error::NestedUpdate);
        }
        let hash = xxh3_64_with_seed(key, u64::from(keyspace.0));
        let stripe = usize::try_from(hash % STRIPES as u64).expect("a small number");
        let stripe = lock(&self.stripes[stripe]);
        UPDATING.with_borrow_mut(|updating| updating.push(self.address()));
        Ok(KeyLock {
            locks: self,
            _stripe: stripe,
        })
    }

    fn address(&self) -> usize {
        std::ptr::from_ref(self).addr()
    }
}

impl Drop for KeyLock<'_> {
    fn drop(&mut self) {
        let this = self.locks.address();
        UPDATING.with_borrow_mut(|updating| updating.retain(|&store| store != this));
    }
}
