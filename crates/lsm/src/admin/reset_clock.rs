//! Resets a store's time to the system clock, after the store has run with a clock that was far
//! ahead.
//!
//! The manifest holds a lower bound for the store's time, and every log frame has a timestamp. The
//! reset therefore flushes the log to tables, using the system clock, and then installs a manifest
//! with the new bound and no log. An interrupted reset can be run again.

use std::sync::Arc;
use std::time::Duration;

use ringwood_env::{Clock, Disk, UnixMillis};

use crate::background::pool::Pool;
use crate::error::Result;
use crate::manifest::{Edit, Manifest};
use crate::options::Options;
use crate::recovery::{self, TimeSource};

/// The lead of the store's time over the system clock that [`reset_clock`] treats
/// as normal.
///
/// A store records a time a few seconds in the future, so its time can be slightly ahead after a
/// quick restart. The system clock catches up with such a lead by itself.
pub const CLOCK_LEAD_TOLERANCE: Duration = Duration::from_mins(1);

/// The result of [`reset_clock`]. Times are in milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClockReset {
    /// The store's time before the call.
    pub before: UnixMillis,
    /// The time of the system clock, which is the store's new time if `taken_back` is set.
    pub now: UnixMillis,
    /// Whether the store's time was more than [`CLOCK_LEAD_TOLERANCE`] ahead and was reset.
    pub taken_back: bool,
}

/// Resets a store's time to `options.clock` if it is more than [`CLOCK_LEAD_TOLERANCE`] ahead.
///
/// The store must not be open. The reset is durable on return.
///
/// Values that expired only because of the wrong time become visible again, unless compaction has
/// already removed them. This deliberately breaks the guarantee that expiry is permanent. Expiry
/// times are not adjusted: a value given a TTL of one hour while the clock was years ahead still
/// expires years from now.
///
/// # Errors
/// [`Error::ReadOnly`](crate::Error::ReadOnly), or an error of [`Db::open`](crate::Db::open) or
/// [`Db::flush`](crate::Db::flush), for example on a full disk. The store's time is unchanged, no
/// data is lost, and the call can be repeated.
pub fn reset_clock(options: &Options) -> Result<ClockReset> {
    if options.read_only {
        return Err(crate::error::Error::ReadOnly);
    }
    let options = Options {
        create: false,
        threads: 0,
        ..options.clone()
    };
    let (store, _lock, report) = recovery::open(&options, &[], false, TimeSource::Machine)?;
    let pool = Pool::start(&store, 0)?;
    let (before, now) = (report.known_time, store.clock.wall());
    let is_ahead = Duration::from_millis(before.saturating_sub(now)) > CLOCK_LEAD_TOLERANCE;
    if is_ahead {
        store.flush_all()?;
    }
    pool.stop();
    store.close()?;
    if is_ahead {
        let disk = Arc::clone(&store.disk) as Arc<dyn Disk>;
        let directory = &store.options.path;
        let manifest = Manifest::open(Arc::clone(&disk), directory)?;
        let mut state = manifest.state().clone();
        state.clock_high = now;
        let next = manifest.numbers().next();
        // The flush has moved the whole log into tables.
        for edit in [
            Edit::LastSeq(store.commit.published()),
            Edit::NextFile(next),
            Edit::MinLog { number: next },
        ] {
            state.apply(&edit).expect("a bound contradicts nothing");
        }
        Manifest::create_with(disk, directory, state)?;
    }
    Ok(ClockReset {
        before,
        now,
        taken_back: is_ahead,
    })
}
