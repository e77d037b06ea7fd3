//! Limits how much the shipper sends to a region, and how soon it tries again after a failure.
//!
//! The bandwidth between regions is unknown. If the shipper sent more than the link carries within
//! the timeout of a request, every shipment would time out and be sent again. The [`Window`]
//! therefore starts small, grows with every acknowledgement and collapses after a failure.

use std::collections::BTreeMap;
use std::time::Duration;

use ringwood_protocol::Time;

/// The bounds of the window, in bytes. The upper one limits the shipper's memory for a region.
const WINDOW_MIN: u64 = 256 << 10;
const WINDOW_MAX: u64 = 16 << 20;
/// The maximum number of shipments in flight to one region.
const SHIPMENTS_MAX: usize = 16;
const WAIT_MIN: Duration = Duration::from_millis(50);
const WAIT_MAX: Duration = Duration::from_secs(2);

/// The shipments in flight to one region, and their limit.
#[derive(Debug)]
pub(super) struct Window {
    len_max: u64,
    len: u64,
    shipments: usize,
}

/// Exponential backoff for each of several things that can fail.
#[derive(Debug)]
pub(super) struct Backoff<K>(BTreeMap<K, (u32, Time)>);

impl Default for Window {
    fn default() -> Self {
        Self {
            len_max: WINDOW_MIN,
            len: 0,
            shipments: 0,
        }
    }
}

impl Window {
    /// Returns how many more bytes may be sent.
    pub(super) const fn room(&self) -> u64 {
        match self.shipments < SHIPMENTS_MAX {
            true => self.len_max.saturating_sub(self.len),
            false => 0,
        }
    }

    /// Returns whether so much is in flight that a backlog may be waiting for the responses.
    pub(super) const fn is_busy(&self) -> bool {
        self.len >= WINDOW_MIN / 2
    }

    /// Counts a new shipment. Its bytes are added with [`Self::fill`].
    pub(super) const fn open(&mut self) {
        self.shipments += 1;
    }

    pub(super) const fn fill(&mut self, len: u64) {
        self.len += len;
    }

    /// Ends a shipment of `len` bytes.
    pub(super) fn close(&mut self, len: u64, is_answered: bool) {
        self.shipments -= 1;
        self.len -= len;
        self.len_max = match is_answered {
            true => (self.len_max + len).min(WINDOW_MAX),
            false => WINDOW_MIN,
        };
    }
}

impl<K> Default for Backoff<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord> Backoff<K> {
    /// Returns whether the last attempt failed.
    pub(super) fn has_failed(&self, key: &K) -> bool {
        self.0.contains_key(key)
    }

    pub(super) fn is_due(&self, key: &K, now: Time) -> bool {
        self.0.get(key).is_none_or(|&(_, due)| due <= now)
    }

    pub(super) fn record(&mut self, key: K, now: Time, has_succeeded: bool) {
        if has_succeeded {
            self.0.remove(&key);
            return;
        }
        let (failures, due) = self.0.entry(key).or_default();
        *due = now.after((WAIT_MIN * (1 << (*failures).min(8))).min(WAIT_MAX));
        *failures = failures.saturating_add(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn send_all(window: &mut Window, is_answered: bool) -> u64 {
        let len = window.room();
        window.open();
        window.fill(len);
        assert_eq!(window.room(), 0);
        window.close(len, is_answered);
        len
    }

    #[test]
    fn window_doubles_up_to_its_limit_and_collapses_after_a_failure() {
        let mut window = Window::default();
        let sent = [(); 8].map(|()| send_all(&mut window, true) >> 18);
        assert_eq!(sent, [1, 2, 4, 8, 16, 32, 64, 64]);
        send_all(&mut window, false);
        assert_eq!(window.room(), WINDOW_MIN);
        (0..SHIPMENTS_MAX).for_each(|_| window.open());
        assert_eq!(window.room(), 0);
    }

    #[test]
    fn window_is_busy_only_while_much_is_in_flight() {
        let mut window = Window::default();
        window.open();
        window.fill(1000);
        assert!(!window.is_busy());
        window.fill(window.room());
        assert!(window.is_busy());
        window.close(WINDOW_MIN, true);
        assert!(!window.is_busy());
    }

    #[test]
    fn backoff_doubles_and_ends_with_a_success() {
        let at = |millis| Time::ZERO.after(Duration::from_millis(millis));
        let mut backoff = Backoff::default();
        for wait in [50, 100, 200, 400, 800, 1600, 2000, 2000] {
            backoff.record('a', at(0), false);
            assert!(!backoff.is_due(&'a', at(wait - 1)) && backoff.is_due(&'a', at(wait)));
        }
        assert!(backoff.is_due(&'b', at(0)));
        backoff.record('a', at(0), true);
        assert!(backoff.is_due(&'a', at(0)) && !backoff.has_failed(&'a'));
    }
}
