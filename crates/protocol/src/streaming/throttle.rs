//! Limits the throughput and concurrency of all transfers of a node, and chooses the next transfer
//! to run.
//!
//! # Invariants
//! - `throttle-1`: all transfers together exceed the rate limit by at most the pages in flight.
//! - `throttle-2`: an unresponsive source delays other sources only briefly, and the number of
//!   requests outstanding to it is bounded.

use alloc::vec::Vec;
use core::time::Duration;

use super::rate::Rate;
use super::{Failure, Page, Transfer};
use crate::time::Time;

/// Maximum number of pages in flight. This slows streaming down when disks or CPUs are busy.
const IN_FLIGHT_MAX: usize = 4;
/// A request older than this counts only against the limit of its own source.
const SLOT_TIMEOUT: Duration = Duration::from_secs(1);
/// While client requests are queueing, the rate is divided by this factor. Streaming never stops
/// entirely, because partitions are under-replicated in the meantime.
const BUSY_RATE_DIVISOR: u64 = 4;
/// The bytes charged for a page that was received but not applied.
const WASTED_PAGE_COST: u64 = 1 << 20;

/// The shared streaming budget of a node.
#[derive(Clone, Debug)]
pub struct Throttle {
    rate: Rate,
    closed_until: Option<Time>,
}

impl Throttle {
    /// Creates a throttle with a limit of `throughput` bytes per second.
    #[must_use]
    pub const fn new(now: Time, throughput: u64) -> Self {
        Self {
            rate: Rate::new(now, throughput),
            closed_until: None,
        }
    }

    /// Charges for the result of a page request. `requests_wait` indicates that client requests are
    /// queueing on the source or on this node.
    pub fn pay(&mut self, now: Time, result: Result<Page, Failure>, requests_wait: bool) {
        let (cost, rest) = match result {
            Ok(page) => (page.cost, page.rest),
            Err(Failure::Destination | Failure::Skew | Failure::Malformed) => {
                (WASTED_PAGE_COST, Duration::ZERO)
            }
            Err(_) => return,
        };
        let times = if requests_wait { BUSY_RATE_DIVISOR } else { 1 };
        let until = self
            .rate
            .take(now, cost.saturating_mul(times))
            .max(now.after(rest));
        self.closed_until = self.closed_until.max(Some(until));
    }

    /// Returns the key of the transfer that may request a page, if any.
    ///
    /// The first ready transfer is chosen, so that a few transfers finish before others begin.
    pub fn next<'a, K>(
        &mut self,
        now: Time,
        mut transfers: impl Iterator<Item = (K, &'a Transfer)> + Clone,
    ) -> Option<K> {
        self.closed_until = self.closed_until.filter(|until| now < *until);
        if self.closed_until.is_some() {
            return None;
        }
        let in_flight = transfers
            .clone()
            .filter_map(|(_, one)| Some((one.in_flight?.1, one.source())));
        let in_flight: Vec<_> = in_flight.collect();
        if in_flight
            .iter()
            .filter(|(since, _)| now.since(*since) < SLOT_TIMEOUT)
            .count()
            >= IN_FLIGHT_MAX
        {
            return None;
        }
        let is_free = |source| {
            in_flight
                .iter()
                .filter(|(_, asked)| *asked == source)
                .count()
                < IN_FLIGHT_MAX
        };
        let (key, _) = transfers
            .find(|(_, one)| one.ready_at().is_some_and(|at| at <= now) && is_free(one.source()))?;
        Some(key)
    }

    /// Returns when the rate limit allows the next page.
    ///
    /// Call [`Throttle::next`] at that time, after each response, and a few times per second.
    #[must_use]
    pub const fn next_deadline(&self) -> Option<Time> {
        self.closed_until
    }
}
