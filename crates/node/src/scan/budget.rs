//! The limits on the work of one page, apart from the size of its result.

use ringwood_env::UnixMillis;
use ringwood_lsm::Db;

/// The number of keys between two readings of the clock.
const CLOCK_INTERVAL: usize = 64;

/// The work that a page may still do.
///
/// A new budget is never spent, so every page examines at least one key.
#[derive(Debug)]
pub(crate) struct Budget {
    skips_left: usize,
    until: Option<UnixMillis>,
    /// The number of keys since the clock was last read.
    unclocked: usize,
}

impl Budget {
    /// Allows `skips` deleted or expired keys, and work until the engine's clock reaches `until`.
    pub(crate) fn new(skips: usize, until: Option<UnixMillis>) -> Self {
        Self {
            skips_left: skips.max(1),
            until,
            unclocked: 0,
        }
    }

    /// Accounts for one step of a merge that passed `skipped` deleted or expired keys.
    pub(super) fn charge(&mut self, db: &Db, skipped: usize) {
        self.skips_left = self.skips_left.saturating_sub(skipped);
        self.unclocked += 1 + skipped;
        if self.unclocked >= CLOCK_INTERVAL {
            self.unclocked = 0;
            if self.until.is_some_and(|until| db.now() >= until) {
                self.skips_left = 0;
            }
        }
    }

    /// Returns whether the page must end.
    pub(crate) fn is_spent(&self) -> bool {
        self.skips_left == 0
    }
}
