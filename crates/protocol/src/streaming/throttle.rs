//! Whose turn it is, of all transfers of a node.
//!
//! # Invariants
//! - `throttle-1`: all together take no more than the rate allows, but for the few pages that are under way.
//! - `throttle-2`: a source that is silent holds up no other for long, and questions do not pile up at it.

use alloc::vec::Vec;
use core::time::Duration;

use super::rate::Rate;
use super::{Failure, Page, Transfer};
use crate::time::Time;

/// Pages that are under way at once: so where disks or cores are busy, fewer come.
const AT_ONCE_MAX: usize = 4;
/// A page that takes longer counts only against its own source.
const PLACE_KEPT: Duration = Duration::from_secs(1);
/// While requests wait, transfers have this part of the rate. Never nothing: replicas are missing meanwhile.
const PARTS_WHILE_REQUESTS_WAIT: u64 = 4;
/// What a page costs that came and was not applied.
const COST_IN_VAIN: u64 = 1 << 20;

/// What the transfers of a node may take together.
#[derive(Clone, Debug)]
pub struct Throttle {
    rate: Rate,
    closed_until: Option<Time>,
}

impl Throttle {
    /// With so many bytes a second.
    #[must_use]
    pub const fn new(now: Time, throughput: u64) -> Self {
        Self {
            rate: Rate::new(now, throughput),
            closed_until: None,
        }
    }

    /// An answer has come, for whichever transfer. `requests_wait`: for its source, or for this node.
    pub fn pay(&mut self, now: Time, result: Result<Page, Failure>, requests_wait: bool) {
        let (cost, rest) = match result {
            Ok(page) => (page.cost, page.rest),
            Err(Failure::Destination | Failure::Skew | Failure::Malformed) => {
                (COST_IN_VAIN, Duration::ZERO)
            }
            Err(_) => return,
        };
        let times = if requests_wait {
            PARTS_WHILE_REQUESTS_WAIT
        } else {
            1
        };
        let until = self
            .rate
            .take(now, cost.saturating_mul(times))
            .max(now.after(rest));
        self.closed_until = self.closed_until.max(Some(until));
    }

    /// Who is to be given a turn now: the first that wants one. So a few come to their end before others begin.
    pub fn next<'a, Who>(
        &mut self,
        now: Time,
        mut transfers: impl Iterator<Item = (Who, &'a Transfer)> + Clone,
    ) -> Option<Who> {
        self.closed_until = self.closed_until.filter(|until| now < *until);
        if self.closed_until.is_some() {
            return None;
        }
        let asking = transfers
            .clone()
            .filter_map(|(_, one)| Some((one.asking?.1, one.source())));
        let asking: Vec<_> = asking.collect();
        if asking
            .iter()
            .filter(|(since, _)| now.since(*since) < PLACE_KEPT)
            .count()
            >= AT_ONCE_MAX
        {
            return None;
        }
        let is_free =
            |source| asking.iter().filter(|(_, asked)| *asked == source).count() < AT_ONCE_MAX;
        let (who, _) = transfers
            .find(|(_, one)| one.ready_at().is_some_and(|at| at <= now) && is_free(one.source()))?;
        Some(who)
    }

    /// When the rate allows the next page. Call [`Throttle::next`] then, after each answer, and a few times a second.
    #[must_use]
    pub const fn next_deadline(&self) -> Option<Time> {
        self.closed_until
    }
}
