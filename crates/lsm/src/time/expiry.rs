//! Makes TTL expiry permanent across restarts.
//!
//! The clock may be set back while the machine is down. The log records the time of the last write,
//! but not the time at which a read reported a key as expired, so that key could reappear. The
//! manifest therefore holds a lower bound for the store's clock, and a deadline counts as passed
//! only once a bound at or beyond it is on disk.
//!
//! A new bound lies [`AHEAD_MS`] in the future. While any value is about to expire, a background
//! job advances the bound early ([`Expiry::persist_ahead`]), so readers normally do not wait. If
//! the clock jumps or the disk is slow, a value stays visible until the bound is written: a lease
//! lasts slightly longer, but no reader blocks.
//!
//! A reader writes the bound itself in two cases. One is a store without threads. The other is the
//! first such read after an implausibly long downtime, when the clock is suspect and must not be
//! persisted before a read depends on it.
//!
//! The cost is that a store reopened within [`AHEAD_MS`] has a clock that is ahead by the
//! remainder. If the disk has no space for the bound, the value is reported as expired anyway,
//! because a full disk must not prevent reads.
//!
//! # Invariants
//! - expiry-1: once a reader has seen a deadline as passed by the confirmed time, it has passed
//!   after every later open.
//! - expiry-2: if the store has worker threads and the clock is not suspect, no reader waits for
//!   the disk in order to check expiry.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ringwood_env::{Clock, UnixMillis};

use crate::error::Result;
use crate::injected_bugs::{Plant, is_planted};
use crate::manifest::{Edit, Manifest};
use crate::time::clock::ForwardClock;
use crate::util::locks::lock;

/// The lead of a new bound over the clock, in milliseconds.
pub(crate) const AHEAD_MS: u64 = 5000;
/// The bound is renewed when its lead falls to this. That leaves time for several worker polls.
const RENEW_MS: u64 = 3000;
/// The interval between searches for values that are about to expire.
const SEARCH_INTERVAL: Duration = Duration::from_millis(500);

/// Tracks the time up to which deadlines have passed permanently.
#[derive(Debug)]
pub(crate) struct Expiry {
    clock: Arc<ForwardClock>,
    manifest: Arc<Mutex<Manifest>>,
    /// The bound on disk. The clock never starts below it.
    persisted: AtomicU64,
    /// Whether a higher bound has been requested.
    wanted: AtomicBool,
    /// Whether the clock may be wrong and has not been persisted yet.
    suspect: AtomicBool,
    /// The monotonic time of the last search for expiring values.
    searched: Mutex<Option<Duration>>,
}

impl Expiry {
    pub(crate) fn new(
        clock: Arc<ForwardClock>,
        manifest: Arc<Mutex<Manifest>>,
        suspect: bool,
    ) -> Self {
        let persisted = AtomicU64::new(lock(&manifest).state().clock_high);
        Self {
            clock,
            manifest,
            persisted,
            wanted: AtomicBool::new(false),
            suspect: AtomicBool::new(suspect),
            searched: Mutex::default(),
        }
    }

    /// Requests a bound beyond `deadline` if that has passed or is close. Returns whether a worker
    /// must be woken.
    #[must_use]
    pub(crate) fn want(&self, deadline: UnixMillis) -> bool {
        let is_close = || deadline <= self.ahead(RENEW_MS);
        !self.is_persisted(deadline) && is_close() && !self.wanted.swap(true, Ordering::Relaxed)
    }

    /// Whether the bound should be advanced. `expires_within(after, until)` must return whether any
    /// value expires in that interval.
    pub(crate) fn is_due(&self, expires_within: impl Fn(UnixMillis, UnixMillis) -> bool) -> bool {
        if self.wanted.load(Ordering::Relaxed) {
            return true;
        }
        let persisted = self.persisted.load(Ordering::Relaxed);
        if self.is_suspect() || persisted >= self.ahead(RENEW_MS) || !self.may_search() {
            return false;
        }
        expires_within(persisted, self.ahead(AHEAD_MS))
    }

    /// Whether the clock may be wrong and has not been persisted yet.
    pub(crate) fn is_suspect(&self) -> bool {
        self.suspect.load(Ordering::Relaxed)
    }

    /// Rate-limits the search, which visits all tables.
    fn may_search(&self) -> bool {
        let (now, mut searched) = (self.clock.monotonic(), lock(&self.searched));
        let may = searched.is_none_or(|last| now >= last + SEARCH_INTERVAL);
        if may {
            *searched = Some(now);
        }
        may
    }

    /// The time `ms` ahead of the system clock, or the store's time if that is later. Using the
    /// system clock keeps the leads of many short runs from adding up.
    fn ahead(&self, ms: u64) -> UnixMillis {
        let (now, machine) = self.clock.both();
        machine.saturating_add(ms).max(now)
    }

    /// Advances the bound.
    ///
    /// # Errors
    /// If the manifest cannot be written.
    pub(crate) fn persist_ahead(&self) -> Result<()> {
        self.wanted.store(false, Ordering::Relaxed);
        self.persist(self.ahead(RENEW_MS))
    }

    /// Whether the bound on disk covers `deadline`.
    #[inline]
    pub(crate) fn is_persisted(&self, deadline: UnixMillis) -> bool {
        deadline <= self.persisted.load(Ordering::Relaxed) || is_planted(Plant::ExpiryNotNoted)
    }

    /// Ensures that the bound on disk covers `deadline`.
    ///
    /// # Errors
    /// If the manifest cannot be written.
    #[cold]
    pub(crate) fn persist(&self, deadline: UnixMillis) -> Result<()> {
        let mut manifest = lock(&self.manifest);
        if self.is_persisted(deadline) {
            return Ok(()); // another thread persisted it meanwhile
        }
        let bound = self.ahead(AHEAD_MS).max(deadline);
        match manifest.append(&[Edit::ClockHigh(bound)]) {
            Err(error) if error.is_disk_full() && !manifest.has_failed() => {
                tracing::debug!(%error, "no disk space to persist the expiry bound");
            }
            persisted => persisted?,
        }
        self.persisted.store(bound, Ordering::Relaxed);
        self.suspect.store(false, Ordering::Relaxed);
        Ok(())
    }
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use std::path::Path;

    use ringwood_env::ManualClock;
    use ringwood_env::faulty::{Class, Failure, Fault, FaultPlan, FaultyDisk};

    use super::*;

    const NOW: UnixMillis = 1_700_000_000_000;

    fn expiry(disk: &FaultyDisk, suspect: bool) -> (Arc<ManualClock>, Expiry) {
        let machine = Arc::new(ManualClock::new(NOW));
        let hour = Duration::from_secs(3600);
        let clock = ForwardClock::new(Arc::clone(&machine) as Arc<dyn Clock>, 0, hour);
        let manifest = Manifest::create(Arc::new(disk.clone()), Path::new(""), 1);
        let manifest = manifest.expect("nothing is there yet");
        let manifest = Arc::new(Mutex::new(manifest));
        (machine, Expiry::new(Arc::new(clock), manifest, suspect))
    }

    #[test]
    fn time_bound_is_requested_once_and_only_for_an_imminent_expiry() {
        let (machine, expiry) = expiry(&FaultyDisk::new(0), false);
        assert!(!expiry.want(NOW + RENEW_MS + 1));
        assert!(!expiry.is_due(|_, _| false));
        assert!(expiry.want(NOW + RENEW_MS));
        assert!(!expiry.want(NOW), "somebody was woken already");
        assert!(expiry.is_due(|_, _| false));

        expiry.persist_ahead().unwrap();
        assert!(expiry.is_persisted(NOW + AHEAD_MS) && !expiry.is_persisted(NOW + AHEAD_MS + 1));
        assert!(!expiry.is_due(|_, _| false));
        machine.advance(Duration::from_millis(AHEAD_MS));
        assert!(!expiry.want(NOW + AHEAD_MS), "it is noted");
        assert!(expiry.want(NOW + AHEAD_MS + 1));
    }

    #[test]
    fn upcoming_expiries_are_searched_periodically_until_a_bound_is_persisted() {
        let (machine, expiry) = expiry(&FaultyDisk::new(0), false);
        let is_due = || {
            expiry.is_due(|after, until| {
                assert_eq!((after, until), (0, machine.wall() + AHEAD_MS));
                true
            })
        };
        assert!(is_due());
        machine.advance(SEARCH_INTERVAL - Duration::from_millis(1));
        assert!(!is_due(), "it was looked for just now");
        machine.advance(Duration::from_millis(1));
        assert!(is_due());

        expiry.persist_ahead().unwrap();
        machine.advance(Duration::from_millis(AHEAD_MS - RENEW_MS));
        assert!(!expiry.is_due(|_, _| true), "the bound is far enough ahead");
        machine.advance(Duration::from_millis(1));
        assert!(expiry.is_due(|_, _| true));
    }

    #[test]
    fn suspect_clock_is_persisted_only_on_demand() {
        let (_, expiry) = expiry(&FaultyDisk::new(0), true);
        assert!(expiry.is_suspect() && !expiry.is_due(|_, _| true));
        expiry.persist(NOW).unwrap();
        assert!(!expiry.is_suspect());
    }

    // expiry-1
    #[test]
    fn only_a_write_to_a_full_disk_allows_expiry_without_a_persisted_bound() {
        let note_where = |on, fault| {
            let disk = FaultyDisk::new(0);
            let (_, expiry) = expiry(&disk, false);
            disk.set_plan(FaultPlan::fail(Failure::once(on, 1, fault)));
            (expiry.persist(NOW).is_ok(), expiry.is_persisted(NOW))
        };
        assert_eq!(note_where(Class::Writes, Fault::NoSpace), (true, true));
        assert_eq!(note_where(Class::Writes, Fault::Io), (false, false));
        // After a failed sync, the contents of the disk are unknown.
        assert_eq!(note_where(Class::Syncs, Fault::NoSpace), (false, false));
    }
}
