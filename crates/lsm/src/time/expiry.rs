//! What has expired, and that it stays so for whoever was told.
//!
//! A clock may be set back while the machine is down. The time of the last write is in the log, but the
//! time at which a *reader* was told that a key is gone would be nowhere, and the key would be back. So
//! the manifest has a bound below which the store's clock never starts again, and no deadline beyond it
//! has passed before a higher bound is on the disk. The new one lies [`AHEAD_MS`] ahead, and is moved on
//! in the background ([`Expiry::note_ahead`]) before the time comes near it, while anything is about to
//! expire: readers find what has just expired noted, and wait for nothing.
//!
//! Where the clock takes a step, or the disk is slow to take the note, deadlines pass when it is taken, and a
//! value is shown until then: who holds a lease has it a moment longer, and nobody waits. Only a reader of
//! a store without threads notes it himself, as nobody else may come to do so; and the first of one that
//! was closed for so long that its clock is doubted, as nothing is to rest on that before somebody asks.
//!
//! The price: a store that is open again within [`AHEAD_MS`] has a clock that is ahead by what is left of it.
//!
//! # Invariants
//! - expiry-1: a deadline that a reader was told has passed, has passed after every later open.
//! - expiry-2: where threads work in the background and the clock is not doubted, no reader waits for the
//!   disk to be told so.
//!
//! Where the disk has no room for the bound, the answer is given all the same: a full disk must not keep
//! anybody from reading.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ringwood_env::{Clock, UnixMillis};

use crate::error::Result;
use crate::injected_bugs::{Plant, is_planted};
use crate::manifest::{Edit, Manifest};
use crate::time::clock::ForwardClock;
use crate::util::locks::lock;

/// How far ahead of the clock a new bound lies.
pub(crate) const AHEAD_MS: u64 = 5000;
/// The bound is moved on when it is no further ahead than this: several looks for work before it is needed.
const RENEW_MS: u64 = 3000;
/// How often what is about to expire is looked for.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Knows up to when deadlines have passed for good.
#[derive(Debug)]
pub(crate) struct Expiry {
    clock: Arc<ForwardClock>,
    manifest: Arc<Mutex<Manifest>>,
    /// On the disk: no later clock shows less.
    noted: AtomicU64,
    /// Whether somebody needs a higher bound now.
    wanted: AtomicBool,
    /// Whether the clock may be wrong, and nothing rests on it yet.
    doubted: AtomicBool,
    /// When what expires was last looked for, on the monotonic clock.
    looked: Mutex<Option<Duration>>,
}

impl Expiry {
    pub(crate) fn new(
        clock: Arc<ForwardClock>,
        manifest: Arc<Mutex<Manifest>>,
        doubted: bool,
    ) -> Self {
        let noted = AtomicU64::new(lock(&manifest).state().clock_high);
        Self {
            clock,
            manifest,
            noted,
            wanted: AtomicBool::new(false),
            doubted: AtomicBool::new(doubted),
            looked: Mutex::default(),
        }
    }

    /// Asks for a bound beyond `deadline`, which has passed or is close; whether somebody must be woken for it.
    #[must_use]
    pub(crate) fn want(&self, deadline: UnixMillis) -> bool {
        let is_close = || deadline <= self.ahead(RENEW_MS);
        !self.is_noted(deadline) && is_close() && !self.wanted.swap(true, Ordering::Relaxed)
    }

    /// Whether the bound should be moved on, where `expires_within` says whether anything expires behind a
    /// first and up to a second moment.
    pub(crate) fn is_due(&self, expires_within: impl Fn(UnixMillis, UnixMillis) -> bool) -> bool {
        if self.wanted.load(Ordering::Relaxed) {
            return true;
        }
        let noted = self.noted.load(Ordering::Relaxed);
        if self.is_doubted() || noted >= self.ahead(RENEW_MS) || !self.may_look() {
            return false;
        }
        expires_within(noted, self.ahead(AHEAD_MS))
    }

    /// Whether the clock may be wrong, and nothing rests on it yet.
    pub(crate) fn is_doubted(&self) -> bool {
        self.doubted.load(Ordering::Relaxed)
    }

    /// To look through all tables takes a while.
    fn may_look(&self) -> bool {
        let (now, mut looked) = (self.clock.monotonic(), lock(&self.looked));
        let may = looked.is_none_or(|last| now >= last + LOOK_EVERY);
        if may {
            *looked = Some(now);
        }
        may
    }

    /// A moment so far ahead of the machine's clock, or now where the store's time is ahead of that: bounds
    /// of many short runs do not add up.
    fn ahead(&self, ms: u64) -> UnixMillis {
        let (now, machine) = self.clock.both();
        machine.saturating_add(ms).max(now)
    }

    /// Moves the bound on.
    ///
    /// # Errors
    /// As an append to the manifest.
    pub(crate) fn note_ahead(&self) -> Result<()> {
        self.wanted.store(false, Ordering::Relaxed);
        self.note(self.ahead(RENEW_MS))
    }

    /// Whether `deadline` is past at every later open.
    #[inline]
    pub(crate) fn is_noted(&self, deadline: UnixMillis) -> bool {
        deadline <= self.noted.load(Ordering::Relaxed) || is_planted(Plant::ExpiryNotNoted)
    }

    /// Makes sure that `deadline` is past at every later open.
    ///
    /// # Errors
    /// As an append to the manifest.
    #[cold]
    pub(crate) fn note(&self, deadline: UnixMillis) -> Result<()> {
        let mut manifest = lock(&self.manifest);
        if self.is_noted(deadline) {
            return Ok(()); // while we waited
        }
        let bound = self.ahead(AHEAD_MS).max(deadline);
        match manifest.append(&[Edit::ClockHigh(bound)]) {
            Err(error) if error.is_disk_full() && !manifest.has_failed() => {
                tracing::debug!(%error, "that values have expired could not be noted");
            }
            noted => noted?,
        }
        self.noted.store(bound, Ordering::Relaxed);
        self.doubted.store(false, Ordering::Relaxed);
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

    fn expiry(disk: &FaultyDisk, doubted: bool) -> (Arc<ManualClock>, Expiry) {
        let machine = Arc::new(ManualClock::new(NOW));
        let hour = Duration::from_secs(3600);
        let clock = ForwardClock::new(Arc::clone(&machine) as Arc<dyn Clock>, 0, hour);
        let manifest = Manifest::create(Arc::new(disk.clone()), Path::new(""), 1);
        let manifest = manifest.expect("nothing is there yet");
        let manifest = Arc::new(Mutex::new(manifest));
        (machine, Expiry::new(Arc::new(clock), manifest, doubted))
    }

    #[test]
    fn a_bound_is_wanted_once_and_only_for_what_is_close() {
        let (machine, expiry) = expiry(&FaultyDisk::new(0), false);
        assert!(!expiry.want(NOW + RENEW_MS + 1));
        assert!(!expiry.is_due(|_, _| false));
        assert!(expiry.want(NOW + RENEW_MS));
        assert!(!expiry.want(NOW), "somebody was woken already");
        assert!(expiry.is_due(|_, _| false));

        expiry.note_ahead().unwrap();
        assert!(expiry.is_noted(NOW + AHEAD_MS) && !expiry.is_noted(NOW + AHEAD_MS + 1));
        assert!(!expiry.is_due(|_, _| false));
        machine.advance(Duration::from_millis(AHEAD_MS));
        assert!(!expiry.want(NOW + AHEAD_MS), "it is noted");
        assert!(expiry.want(NOW + AHEAD_MS + 1));
    }

    #[test]
    fn what_is_about_to_expire_is_looked_for_now_and_then_until_it_is_noted() {
        let (machine, expiry) = expiry(&FaultyDisk::new(0), false);
        let is_due = || {
            expiry.is_due(|after, until| {
                assert_eq!((after, until), (0, machine.wall() + AHEAD_MS));
                true
            })
        };
        assert!(is_due());
        machine.advance(LOOK_EVERY - Duration::from_millis(1));
        assert!(!is_due(), "it was looked for just now");
        machine.advance(Duration::from_millis(1));
        assert!(is_due());

        expiry.note_ahead().unwrap();
        machine.advance(Duration::from_millis(AHEAD_MS - RENEW_MS));
        assert!(!expiry.is_due(|_, _| true), "the bound is far enough ahead");
        machine.advance(Duration::from_millis(1));
        assert!(expiry.is_due(|_, _| true));
    }

    #[test]
    fn nothing_rests_on_a_doubted_clock_before_somebody_asks() {
        let (_, expiry) = expiry(&FaultyDisk::new(0), true);
        assert!(expiry.is_doubted() && !expiry.is_due(|_, _| true));
        expiry.note(NOW).unwrap();
        assert!(!expiry.is_doubted());
    }

    // expiry-1
    #[test]
    fn only_a_full_disk_lets_a_deadline_pass_that_is_not_noted() {
        let note_where = |on, fault| {
            let disk = FaultyDisk::new(0);
            let (_, expiry) = expiry(&disk, false);
            disk.set_plan(FaultPlan::fail(Failure::once(on, 1, fault)));
            (expiry.note(NOW).is_ok(), expiry.is_noted(NOW))
        };
        assert_eq!(note_where(Class::Writes, Fault::NoSpace), (true, true));
        assert_eq!(note_where(Class::Writes, Fault::Io), (false, false));
        // Nobody knows what is on the disk then.
        assert_eq!(note_where(Class::Syncs, Fault::NoSpace), (false, false));
    }
}
