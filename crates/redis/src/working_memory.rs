//! [`WorkingMemory`]: bounds the memory of all running commands and scripts of a process.
//!
//! A command learns its size only as it reads, and may hold back the writes of its shard meanwhile.
//! It therefore never waits for memory. It fails without effect, which frees its share for the others.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use ringwood_strong::model::Error;

/// The bytes that a command may read without a reservation, so that small commands are never refused.
pub(crate) const FREE_LEN: usize = 4 << 20;
/// Reservations grow in steps of this many bytes.
const STEP_LEN: usize = 64 << 10;

/// The memory of the commands in this process. It is unlimited until its capacity is set.
pub static WORKING_MEMORY: WorkingMemory = WorkingMemory::new(usize::MAX);

/// A number of bytes from which running commands reserve.
#[derive(Debug)]
pub struct WorkingMemory {
    capacity: AtomicUsize,
    used: AtomicUsize,
}

/// The reservation of one command, which ends when this value is dropped.
#[derive(Debug)]
pub(crate) struct Share {
    memory: &'static WorkingMemory,
    len: AtomicUsize,
    /// The bytes that the same command holds in another share.
    held_elsewhere: usize,
}

impl WorkingMemory {
    pub(crate) const fn new(capacity: usize) -> Self {
        Self {
            capacity: AtomicUsize::new(capacity),
            used: AtomicUsize::new(0),
        }
    }

    /// Sets the capacity, in bytes.
    pub fn set_capacity(&self, capacity: usize) {
        self.capacity.store(capacity, Relaxed);
    }

    pub(crate) const fn share(&'static self) -> Share {
        Share {
            memory: self,
            len: AtomicUsize::new(0),
            held_elsewhere: 0,
        }
    }
}

impl Share {
    /// Returns a second share for the same command. This one must not grow while that one exists.
    pub(crate) fn second(&self) -> Self {
        let mut second = self.memory.share();
        second.held_elsewhere = self.len.load(Relaxed);
        second
    }

    /// Enlarges the reservation to `len` bytes. The error is temporary if other commands hold them.
    #[inline]
    pub(crate) fn cover(&self, len: usize) -> Result<(), Error> {
        match len <= FREE_LEN || len <= self.len.load(Relaxed) {
            true => Ok(()),
            false => self.grow(len),
        }
    }

    /// Reserves up to `wanted` bytes for a script, beside the `used` ones, and returns their number.
    /// A script gets at most half of the capacity, so that its commands can still read.
    pub(crate) fn cover_script(&self, used: usize, wanted: usize) -> Result<usize, Error> {
        let len = wanted.min(FREE_LEN.max(self.memory.capacity.load(Relaxed) / 2));
        if len > FREE_LEN {
            self.cover(used + len)?;
        }
        Ok(len)
    }

    #[cold]
    fn grow(&self, len: usize) -> Result<(), Error> {
        let capacity = self.memory.capacity.load(Relaxed);
        let len_max = capacity.saturating_sub(self.held_elsewhere);
        if len > len_max {
            return Err(Error::invalid(format!(
                "the command would need more than {} MiB; work on smaller parts of the data, or \
                 raise limits.command_bytes",
                capacity >> 20
            )));
        }
        let len = len.next_multiple_of(STEP_LEN).min(len_max);
        let add =
            |used: usize| Some(used + len - self.len.load(Relaxed)).filter(|&sum| sum <= capacity);
        self.memory
            .used
            .try_update(Relaxed, Relaxed, add)
            .map_err(|_| Error::Overloaded)?;
        self.len.store(len, Relaxed);
        Ok(())
    }
}

impl Default for Share {
    fn default() -> Self {
        WORKING_MEMORY.share()
    }
}

impl Drop for Share {
    #[inline]
    fn drop(&mut self) {
        if self.len.load(Relaxed) > 0 {
            self.memory.used.fetch_sub(self.len.load(Relaxed), Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_commands_share_the_capacity_and_small_ones_always_run() {
        const CAPACITY: usize = 3 * FREE_LEN + 1;
        static MEMORY: WorkingMemory = WorkingMemory::new(CAPACITY);
        let (first, second) = (MEMORY.share(), MEMORY.share());
        first.cover(2 * FREE_LEN).unwrap();
        first.cover(CAPACITY).unwrap();
        let error = first.cover(CAPACITY + 1).unwrap_err();
        assert!(error.to_string().contains("limits.command_bytes"));
        assert_eq!(first.second().cover(FREE_LEN + 1), Err(error));
        second.cover(FREE_LEN).unwrap();
        assert_eq!(second.cover(FREE_LEN + 1), Err(Error::Overloaded));
        drop(first);
        second.cover(CAPACITY).unwrap();
    }

    #[test]
    fn script_reserves_at_most_half_of_the_capacity() {
        const HALF: usize = 2 * FREE_LEN;
        static MEMORY: WorkingMemory = WorkingMemory::new(2 * HALF);
        let (first, second) = (MEMORY.share(), MEMORY.share());
        assert_eq!(first.cover_script(1, usize::MAX), Ok(HALF));
        assert_eq!(second.cover_script(0, HALF), Err(Error::Overloaded));
        assert_eq!(second.cover_script(HALF, FREE_LEN), Ok(FREE_LEN));
        drop(first);
        assert_eq!(second.cover_script(0, HALF), Ok(HALF));
    }
}
