//! Whose turn it is, of all transfers of a node.
//!
//! # Invariants
//! - `throttle-1`: all together take no more than the rate allows, but for the few pages that are under way.
//! - `throttle-2`: a source that is silent holds up no transfer but its own for long.

use core::time::Duration;

use super::rate::Rate;
use super::{Page, Transfer};
use crate::time::Time;

/// Pages that are under way at once: so where disks or cores are busy, fewer come.
const AT_ONCE_MAX: usize = 4;
/// A page that takes longer is not among them any more.
const PLACE_KEPT: Duration = Duration::from_secs(1);
/// While requests wait, transfers have this part of the rate. Never nothing: replicas are missing meanwhile.
const PARTS_WHILE_REQUESTS_WAIT: u64 = 4;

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

    /// A page has come, for whichever transfer. `requests_wait`: for its source, or for this node.
    pub fn pay(&mut self, now: Time, page: &Page, requests_wait: bool) {
        let cost = match requests_wait {
            true => page.cost.saturating_mul(PARTS_WHILE_REQUESTS_WAIT),
            false => page.cost,
        };
        let until = self.rate.take(now, cost).max(now.after(page.rest));
        self.closed_until = self.closed_until.max(Some(until));
    }

    /// Who is to be given a turn now: the first that wants one. So a few come to their end before others begin.
    pub fn next<'a, Who>(
        &mut self,
        now: Time,
        mut transfers: impl Iterator<Item = (Who, &'a Transfer)> + Clone,
    ) -> Option<Who> {
        self.closed_until = self.closed_until.filter(|until| now < *until);
        let asking = transfers.clone().filter_map(|(_, one)| one.asking);
        let under_way = asking.filter(|&(_, since)| now.since(since) < PLACE_KEPT);
        if self.closed_until.is_some() || under_way.count() >= AT_ONCE_MAX {
            return None;
        }
        let (who, _) = transfers.find(|(_, one)| one.ready_at().is_some_and(|at| at <= now))?;
        Some(who)
    }

    /// When the rate allows the next page. Call [`Throttle::next`] then, after each answer, and a few times a second.
    #[must_use]
    pub const fn next_deadline(&self) -> Option<Time> {
        self.closed_until
    }
}
