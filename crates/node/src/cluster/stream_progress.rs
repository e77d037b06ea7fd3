//! How much has come to this node since it began to be filled, and how fast: for people.

use std::collections::VecDeque;
use std::time::Duration;

use ringwood_protocol::Time;

use crate::report::Filled;

/// The rate is that of so long; and after so long without work the count begins anew.
const WINDOW: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Meter {
    /// When this node last had nothing to get.
    since: Time,
    /// When pages came lately, and their bytes.
    pages: VecDeque<(Time, u64)>,
    filled: Filled,
}

impl Meter {
    pub(super) fn page(&mut self, now: Time, len: u64) {
        let old = self
            .pages
            .partition_point(|(at, _)| now.since(*at) > WINDOW);
        self.pages.drain(..old);
        self.pages.push_back((now, len));
    }

    pub(super) fn partition(&mut self, len: u64) {
        self.filled.partitions += 1;
        self.filled.len += len;
    }

    /// One that was counted lacks something after all, and will be counted again.
    pub(super) fn reopened(&mut self, len: u64) {
        self.filled.partitions = self.filled.partitions.saturating_sub(1);
        self.filled.len = self.filled.len.saturating_sub(len);
    }

    /// Nothing moves.
    pub(super) fn rest(&mut self, now: Time) {
        if self
            .pages
            .back()
            .is_none_or(|(at, _)| now.since(*at) > WINDOW)
        {
            *self = Self {
                since: now,
                ..Self::default()
            };
        }
    }

    pub(super) fn read(&self, now: Time) -> Filled {
        let lately = self.pages.iter().filter(|(at, _)| now.since(*at) <= WINDOW);
        let rate = rate(
            lately.map(|(_, len)| len).sum(),
            now.since(self.since).min(WINDOW),
        );
        Filled {
            rate,
            ..self.filled
        }
    }
}

/// Bytes a second.
pub(super) fn rate(len: u64, time: Duration) -> u64 {
    u64::try_from(u128::from(len) * 1000 / time.as_millis().max(1)).unwrap_or(u64::MAX)
}
