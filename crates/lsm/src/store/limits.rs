//! What an open store may take of memory, of the disk's room and of its time, and what holds writers back.
//!
//! # Invariants
//! - limits-1: the pressure on writers is that of the latest views: an older picture never replaces a newer one.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use ringwood_env::{Clock, LatchedDisk};

use crate::compaction::{self, WritePressure};
use crate::memory::budget::{Consumer, MemoryBudget};
use crate::options::Options;
use crate::space::reserve::Reserve;
use crate::space::{Share, Space};
use crate::store::keyspaces::{Keyspaces, OpenKeyspace};
use crate::util::locks::lock;
use crate::util::rate_limiter::RateLimiter;
use crate::write::throttle::Pressure;

/// Memtables that may wait to be written out before writes must wait for them.
const SEALED_MAX: usize = 3;
/// With one less, writes are held to this. The flush has its next memtable already, so little is lost by it, and one of the
/// default length takes a second to fill: writers wait a millisecond now and then, not for a whole flush at once.
const BEHIND_A_FLUSH: WritePressure = WritePressure::Delay {
    bytes_per_second: 64 << 20,
};

pub(crate) struct Limits {
    pub(crate) budget: Arc<MemoryBudget>,
    pub(crate) share: Share,
    pub(crate) space: Space,
    pub(crate) reserve: Reserve,
    pub(crate) rate: RateLimiter,
    pub(crate) pressure: Pressure,
    pressure_update: Mutex<()>,
    /// The least that memtables were seen to take since [`Limits::memtables_have_grown`] last said so.
    memtables_least: AtomicUsize,
}

impl Limits {
    pub(crate) fn new(
        options: &Options,
        budget: Arc<MemoryBudget>,
        share: Share,
        reserve: Reserve,
    ) -> Self {
        Self {
            budget,
            share,
            space: Space::default(),
            reserve,
            rate: RateLimiter::new(
                options.background_rate,
                Arc::clone(&options.clock),
                std::thread::sleep,
            ),
            pressure: Pressure::new(options.threads > 0),
            pressure_update: Mutex::default(),
            memtables_least: AtomicUsize::new(0),
        }
    }

    /// Whether they take so much more than before that it is worth walking all keyspaces.
    pub(super) fn memtables_have_grown(&self) -> bool {
        let (_, len) = self.budget.usage()[Consumer::Memtables as usize];
        let least = self.memtables_least.fetch_min(len, Relaxed);
        let have_grown = len >= least + self.budget.total() / 64;
        if have_grown {
            self.memtables_least.store(len, Relaxed);
        }
        have_grown
    }

    /// Recomputes how far background work is behind.
    pub(super) fn update_pressure(&self, keyspaces: &Keyspaces, clock: &dyn Clock) {
        // INVARIANT limits-1.
        let _turn = lock(&self.pressure_update);
        let keyspaces = keyspaces.all();
        let wanted = keyspaces.values().flat_map(|keyspace| {
            let view = keyspace.view();
            let by_memtables = match SEALED_MAX.saturating_sub(view.sealed.len()) {
                0 => WritePressure::Stop,
                1 => BEHIND_A_FLUSH,
                _ => WritePressure::None,
            };
            [
                by_memtables,
                compaction::pressure(&view.version, &keyspace.options),
            ]
        });
        let by_budget = self.pressure_of_budget(keyspaces.values());
        self.pressure
            .update(wanted.chain([by_budget]), clock.monotonic());
    }

    /// Many keyspaces can overrun the budget while none of them is behind. One alone is stopped by [`SEALED_MAX`].
    fn pressure_of_budget<'a>(
        &self,
        keyspaces: impl Iterator<Item = &'a Arc<OpenKeyspace>>,
    ) -> WritePressure {
        // INVARIANT space-3: deletes do not wait for flushes that wait for them. Puts are refused then.
        let is_in_vain = self.space.is_short() && self.space.blocks_flushes();
        if self.budget.available() > 0 || is_in_vain {
            return WritePressure::None;
        }
        let (mut waiting, mut len) = (0, 0);
        for view in keyspaces.map(|one| one.view()) {
            if !view.sealed.is_empty() {
                waiting += view.sealed.len();
                // The active one too: it is not sealed for the budget before they are written out.
                len += view
                    .memtables()
                    .map(|one| one.table.memory_used())
                    .sum::<usize>();
            }
        }
        if waiting >= SEALED_MAX && len >= self.budget.total() / 4 {
            WritePressure::Stop
        } else {
            WritePressure::None
        }
    }

    /// Whether the disk has room for puts, where `in_memory_len` bytes are still to be written out.
    pub(super) fn look_for_space(
        &self,
        disk: &LatchedDisk,
        options: &Options,
        in_memory_len: u64,
    ) -> bool {
        self.share.follow_quota(disk, &options.path);
        // INVARIANT space-1
        let wanted = self.share.kept_free() + in_memory_len + self.reserve.lacks();
        let look = || self.space.look(disk, &options.path, wanted);
        look() || self.asks_for_more(disk, options, wanted) && look()
    }

    /// Whether a quota that once refused a write gives more by now. Asked now and then.
    fn asks_for_more(&self, disk: &LatchedDisk, options: &Options, wanted: u64) -> bool {
        if disk.withheld() == 0 || !self.space.may_ask(options.clock.monotonic()) {
            return false;
        }
        // Others are left as much meanwhile.
        let free = options.disk.available_space(&options.path);
        let gives = free.is_ok_and(|free| free / 2 >= wanted) && self.reserve.could_hold(wanted);
        if gives {
            disk.forget_withheld();
        }
        gives
    }
}
