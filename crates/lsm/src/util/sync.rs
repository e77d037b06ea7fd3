//! Synchronisation primitives that can be replaced by those of the Shuttle model checker.
//!
//! With `RUSTFLAGS='--cfg shuttle'`, every operation on them is a point at which the checker may
//! switch threads. Only modules whose interleavings are checked import from here.

#[cfg(not(shuttle))]
pub(crate) use std::{
    hint,
    sync::{Condvar, Mutex, MutexGuard, OnceLock, atomic},
    thread_local,
};

#[cfg(shuttle)]
pub(crate) use shuttle::{
    hint,
    sync::{Condvar, Mutex, MutexGuard, atomic},
    thread_local,
};

#[cfg(all(test, shuttle))]
pub(crate) use shuttle::thread;
#[cfg(all(test, not(shuttle)))]
pub(crate) use std::thread;

/// A stand-in for [`std::sync::OnceLock`], which Shuttle does not provide.
#[cfg(shuttle)]
pub(crate) struct OnceLock<T> {
    value: std::sync::OnceLock<T>,
    turn: Mutex<()>,
    is_set: Condvar,
}

#[cfg(shuttle)]
impl<T> Default for OnceLock<T> {
    fn default() -> Self {
        Self {
            value: std::sync::OnceLock::new(),
            turn: Mutex::new(()),
            is_set: Condvar::new(),
        }
    }
}

#[cfg(shuttle)]
impl<T> OnceLock<T> {
    pub(crate) fn set(&self, value: T) -> Result<(), T> {
        let _turn = self.turn.lock();
        self.is_set.notify_all();
        self.value.set(value)
    }

    pub(crate) fn get(&self) -> Option<&T> {
        let _turn = self.turn.lock();
        self.value.get()
    }

    pub(crate) fn wait(&self) -> &T {
        let turn = self.turn.lock().expect("nothing panics with it");
        drop(
            self.is_set
                .wait_while(turn, |()| self.value.get().is_none()),
        );
        self.value.get().expect("it was waited for")
    }
}
