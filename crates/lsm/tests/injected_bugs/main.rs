//! Checks that the engine's tests detect the bugs that the feature `plant` injects.
//!
//! An injected bug affects every store in the process. These tests therefore have their own binary,
//! and each of them holds the lock returned by [`exclusive`].
#![allow(clippy::unwrap_used, missing_docs, unreachable_pub, dead_code)]

mod many_keys;
#[path = "../engine/oracle/mod.rs"]
mod oracle;
mod orders;
mod plants;

use std::sync::{Mutex, MutexGuard, PoisonError};

// These tests allocate heavily, and the system allocator is slower.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Waits until no other test is running, then removes any bug that a failed test left injected.
fn exclusive() -> MutexGuard<'static, ()> {
    static RUNNING: Mutex<()> = Mutex::new(());
    let guard = RUNNING.lock().unwrap_or_else(PoisonError::into_inner);
    ringwood_lsm::plant::plant(None);
    guard
}
