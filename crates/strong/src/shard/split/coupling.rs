//! [`Coupling`]: estimates whether a split would slow the clients of a shard down.
//!
//! A Redis command, script or transaction with keys of several routing groups needs a two-phase commit once
//! a split separates them. That costs several times as much, so a split would add load instead of sharing it.

/// The estimate covers about this many requests.
const WINDOW: u32 = 1024;

/// A moving average of the share of requests that span routing groups. `WINDOW` squared is all requests.
#[derive(Debug, Default)]
pub(in crate::shard) struct Coupling(u32);

impl Coupling {
    /// Counts a request.
    #[inline]
    pub(in crate::shard) const fn count(&mut self) {
        self.0 -= self.0 / WINDOW;
    }

    /// Notes that a counted request spans routing groups.
    pub(in crate::shard) const fn mark(&mut self) {
        self.0 = self.0.saturating_add(WINDOW);
    }

    /// Returns whether over a tenth of the recent requests span routing groups.
    pub(in crate::shard) const fn is_tight(&self) -> bool {
        self.0 > WINDOW * WINDOW / 10
    }
}
