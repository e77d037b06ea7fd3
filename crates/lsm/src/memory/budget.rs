//! The memory budget of a store: consumers reserve memory, and the block cache gets the remainder.
//!
//! A reservation never fails. It shrinks the cache, down to a floor, so that a write never waits
//! for memory that only cached blocks occupy. Consumers that can free memory, by flushing a
//! memtable, poll [`MemoryBudget::available`]. The shared [heap](crate::memory::heap) ensures that
//! freed memory can be reused.
//!
//! Two things are not counted. One is blocks that readers still hold after eviction, or that were
//! never cached. Counting them would add a contended write to every cache hit, so
//! [`Slice`](crate::Slice) documents the exception instead. The other is iterator read-ahead, which
//! is at most 256 KiB per level and 4 MiB for value logs.
//!
//! # Invariants
//! - `budget-1`: the cache's capacity is the unreserved memory minus the headroom, or the floor if
//!   that is larger.
//! - `budget-2`: when a reservation has grown, the cache has already shrunk.

use std::fmt;
use std::sync::Arc;

use crate::util::sync::Mutex;

/// The cache keeps at least a sixteenth of the budget. Without cached index blocks, every lookup
/// would take several disk reads.
const FLOOR_SHARE: usize = 16;
/// A reservation that grows by more bytes than this evicts before it locks the budget.
const LOCKED_EVICTION_MAX: usize = 1 << 20;

/// The purpose of a reservation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Consumer {
    /// Active and sealed memtables, and those pinned by readers.
    Memtables,
    /// The memory of open tables outside the block cache.
    OpenTables,
    /// Commit groups that are queued or being written.
    LogBuffers,
    /// The I/O buffers of flushes and compactions.
    Compactions,
    /// Memory outside the engine that the application has reported.
    Application,
}

impl Consumer {
    const ALL: [Self; 5] = [
        Self::Memtables,
        Self::OpenTables,
        Self::LogBuffers,
        Self::Compactions,
        Self::Application,
    ];

    /// The name used in statistics.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Memtables => "memtables",
            Self::OpenTables => "open_tables",
            Self::LogBuffers => "log_buffers",
            Self::Compactions => "compactions",
            Self::Application => "application",
        }
    }
}

/// A cache whose capacity can change at any time.
pub(crate) trait Resizable: Send + Sync {
    /// Sets the capacity, and evicts down to it before returning.
    fn set_capacity(&self, bytes: usize);

    /// Evicts down to a capacity that will be set soon. Inserts find free space meanwhile, and do not wait.
    fn prepare_for(&self, _capacity: usize) {}
}

/// Tracks the engine's memory by consumer.
pub(crate) struct MemoryBudget {
    total: usize,
    cache: Arc<dyn Resizable>,
    /// Locked while the cache is resized, so that resizes apply in order.
    claims: Mutex<Claims>,
}

/// The memory that the cache does not get.
#[derive(Default)]
struct Claims {
    /// Reserved bytes by consumer.
    reserved: [usize; Consumer::ALL.len()],
    /// Bytes that the cache leaves unused. The other consumers may still reserve them.
    headroom: usize,
}

impl MemoryBudget {
    /// Creates a budget of `total` bytes, all initially assigned to the cache.
    pub(crate) fn new(total: usize, cache: Arc<dyn Resizable>) -> Arc<Self> {
        cache.set_capacity(total);
        Arc::new(Self {
            total,
            cache,
            claims: Mutex::default(),
        })
    }

    /// Takes `bytes` from the cache until the reservation is dropped.
    pub(crate) fn reserve(self: &Arc<Self>, consumer: Consumer, bytes: usize) -> Reservation {
        let mut reservation = Reservation {
            budget: Arc::clone(self),
            consumer,
            bytes: 0,
        };
        reservation.set(bytes);
        reservation
    }

    /// Replaces the application's reservation. Memtables need the rest, so at most a quarter counts.
    pub(crate) fn set_application(&self, bytes: usize) {
        self.change(Consumer::Application, |_| bytes.min(self.total / 4));
    }

    pub(crate) fn set_headroom(&self, bytes: usize) {
        let mut claims = self.claims.lock().expect("adapting does not panic");
        claims.headroom = bytes;
        self.resize_cache(&claims);
    }

    pub(crate) const fn total(&self) -> usize {
        self.total
    }

    /// Bytes that can still be reserved within the budget. 0 means that memtables should be
    /// flushed.
    pub(crate) fn available(&self) -> usize {
        let reserved: usize = self.usage().iter().map(|(_, bytes)| bytes).sum();
        (self.total - self.floor()).saturating_sub(reserved)
    }

    /// The reserved bytes of each consumer.
    pub(crate) fn usage(&self) -> [(Consumer, usize); Consumer::ALL.len()] {
        let claims = self.claims.lock().expect("adapting does not panic");
        Consumer::ALL.map(|consumer| (consumer, claims.reserved[consumer as usize]))
    }

    const fn floor(&self) -> usize {
        self.total / FLOOR_SHARE
    }

    fn change(&self, consumer: Consumer, new: impl FnOnce(usize) -> usize) {
        let mut claims = self.claims.lock().expect("adapting does not panic");
        let of_consumer = &mut claims.reserved[consumer as usize];
        *of_consumer = new(*of_consumer);
        self.resize_cache(&claims);
    }

    /// Frees `bytes` in the cache without holding the lock, which writers need for their own
    /// reservations. The buffers of one compaction can displace tens of thousands of blocks.
    fn prepare_growth(&self, bytes: usize) {
        let capacity = self.cache_capacity(&self.claims.lock().expect("adapting does not panic"));
        (self.cache).prepare_for(capacity.saturating_sub(bytes).max(self.floor()));
    }

    fn resize_cache(&self, claims: &Claims) {
        self.cache.set_capacity(self.cache_capacity(claims));
    }

    fn cache_capacity(&self, claims: &Claims) -> usize {
        let unreserved = self.total.saturating_sub(claims.reserved.iter().sum());
        unreserved.saturating_sub(claims.headroom).max(self.floor())
    }
}

impl fmt::Debug for MemoryBudget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryBudget")
            .field("total", &self.total)
            .finish_non_exhaustive()
    }
}

/// Memory charged to the budget. Dropping it returns the memory to the cache.
#[derive(Debug)]
pub(crate) struct Reservation {
    budget: Arc<MemoryBudget>,
    consumer: Consumer,
    bytes: usize,
}

impl Reservation {
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn set(&mut self, bytes: usize) {
        if bytes != self.bytes {
            let growth = bytes.saturating_sub(self.bytes);
            if growth > LOCKED_EVICTION_MAX {
                self.budget.prepare_growth(growth);
            }
            self.budget
                .change(self.consumer, |sum| sum - self.bytes + bytes);
            self.bytes = bytes;
        }
    }

    /// Reserves `bytes` more for the same consumer, separately.
    pub(crate) fn another(&self, bytes: usize) -> Self {
        self.budget.reserve(self.consumer, bytes)
    }

    pub(crate) fn grow(&mut self, by: usize) {
        self.set(self.bytes + by);
    }

    /// # Panics
    /// If fewer than `by` bytes are reserved.
    pub(crate) fn shrink(&mut self, by: usize) {
        let rest = self.bytes.checked_sub(by);
        self.set(rest.expect("no more is returned than was reserved"));
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// Estimates the real size of an allocation of `len` bytes. The allocator adds a header and rounds
/// up, to whole pages for large allocations.
pub(crate) const fn allocated_len(len: usize) -> usize {
    const HEADER_LEN: usize = 8;
    const PAGE_LEN: usize = 4096;
    match len {
        0 => 0,
        1..24 => 32,
        24..0x2_0000 => (len + HEADER_LEN).next_multiple_of(16),
        _ => (len + 2 * HEADER_LEN).next_multiple_of(PAGE_LEN),
    }
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use super::*;

    #[derive(Default)]
    struct Capacity(AtomicUsize);

    impl Resizable for Capacity {
        fn set_capacity(&self, bytes: usize) {
            self.0.store(bytes, Relaxed);
        }
    }

    #[test]
    fn application_memory_replaces_its_previous_figure_and_takes_at_most_a_quarter() {
        let cache = Arc::new(Capacity::default());
        let budget = MemoryBudget::new(1600, Arc::clone(&cache) as Arc<dyn Resizable>);
        for (bytes, capacity) in [(100, 1500), (50, 1550), (usize::MAX, 1200), (0, 1600)] {
            budget.set_application(bytes);
            assert_eq!(cache.0.load(Relaxed), capacity);
        }
    }

    #[test]
    fn headroom_shrinks_only_the_cache() {
        let cache = Arc::new(Capacity::default());
        let budget = MemoryBudget::new(1600, Arc::clone(&cache) as Arc<dyn Resizable>);
        for (bytes, capacity) in [(200, 1400), (usize::MAX, 100), (0, 1600), (300, 1300)] {
            budget.set_headroom(bytes);
            assert_eq!(
                (cache.0.load(Relaxed), budget.available()),
                (capacity, 1500)
            );
        }
        let _memtable = budget.reserve(Consumer::Memtables, 400);
        assert_eq!(cache.0.load(Relaxed), 900);
    }

    #[test]
    fn cache_gets_the_unreserved_memory_budget_1() {
        let cache = Arc::new(Capacity::default());
        let capacity = || cache.0.load(Relaxed);
        let budget = MemoryBudget::new(1600, Arc::clone(&cache) as Arc<dyn Resizable>);
        assert_eq!((capacity(), budget.available()), (1600, 1500));

        let mut memtable = budget.reserve(Consumer::Memtables, 300);
        let tables = budget.reserve(Consumer::OpenTables, 200);
        assert_eq!((capacity(), budget.available()), (1100, 1000));
        memtable.grow(200);
        memtable.shrink(100);
        assert_eq!((capacity(), memtable.bytes()), (1000, 400));
        assert_eq!(budget.usage()[0], (Consumer::Memtables, 400));

        memtable.set(5000);
        assert_eq!((capacity(), budget.available()), (100, 0), "the floor");
        drop(memtable);
        assert_eq!(capacity(), 1400);
        drop(tables);
        assert_eq!((capacity(), budget.total()), (1600, 1600));
    }

    #[test]
    fn allocated_len_includes_the_allocator_overhead() {
        for len in [1, 24, 25, 1000, 4096, 0x1_ffff, 0x2_0000, 1 << 20] {
            let taken = allocated_len(len);
            assert!(taken >= len + 8 && taken <= len + 4112, "{len}: {taken}");
        }
        assert_eq!(allocated_len(0), 0);
    }
}
