//! Detects an unresponsive peer with echo requests, and an idle connection.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use ringwood_wire::frame::Head;
use tokio::time::Instant;

use super::error::ConnectionError;
use super::reachability::{Outage, Reachability};
use super::{IDLE_TIMEOUT, STALL_TIMEOUT};

/// The recent traffic of one outgoing connection.
pub(super) struct Keepalive {
    /// Total bytes received.
    received: Arc<AtomicU64>,
    received_before: u64,
    reachability: Arc<Reachability>,
    /// The time of the first echo request since bytes last arrived.
    silent_since: Option<Instant>,
    /// Whether a message was sent since the last tick.
    is_used: bool,
    /// Whether one of those messages gets no response.
    has_sent_one_way: bool,
    used_at: Instant,
}

impl Keepalive {
    pub(super) const INTERVAL: Duration = Duration::from_secs(1);
    /// A link counts as down after this much silence, long before its connection is closed.
    const DOWN_AFTER: Duration = Duration::from_millis(1500);

    pub(super) fn new(received: Arc<AtomicU64>, reachability: Arc<Reachability>) -> Self {
        Self {
            reachability,
            received,
            received_before: 0,
            silent_since: None,
            is_used: true,
            has_sent_one_way: false,
            used_at: Instant::now(),
        }
    }

    pub(super) const fn record_sent(&mut self, head: &Head) {
        self.is_used = true;
        self.has_sent_one_way |= head.request == 0;
    }

    /// Returns whether to send an echo request, or an error if the connection should close.
    pub(super) fn tick(&mut self, is_awaited: bool) -> Result<bool, ConnectionError> {
        let (now, received) = (Instant::now(), self.received.load(Relaxed));
        let has_received = received != self.received_before;
        if has_received {
            (self.received_before, self.silent_since) = (received, None);
            self.reachability.set_up();
        }
        let silence = self
            .silent_since
            .map_or(Duration::ZERO, |since| now - since);
        if silence > Self::DOWN_AFTER {
            self.reachability.set_down(Outage::Unreachable);
        }
        if silence > STALL_TIMEOUT {
            return Err(ConnectionError::Silent);
        }
        if mem::take(&mut self.is_used) || is_awaited {
            self.used_at = now;
            // Responses prove as much as an echo, which would cost a message per peer and second.
            let needs_echo = mem::take(&mut self.has_sent_one_way) || is_awaited || !has_received;
            if needs_echo {
                self.silent_since.get_or_insert(now);
            }
            return Ok(needs_echo);
        }
        match now - self.used_at > IDLE_TIMEOUT {
            true => Err(ConnectionError::Idle),
            false => Ok(false),
        }
    }
}

#[cfg(test)]
mod tests {
    use ringwood_wire::Kind;

    use super::*;

    #[test]
    fn only_a_link_whose_messages_were_all_answered_needs_no_echo() {
        let (request, one_way) = (Kind::Replica.head(1, false), Kind::Strong.head(0, false));
        for (head, received, is_awaited, needs_echo) in [
            (&request, 1, false, false),
            (&request, 1, true, true),
            (&request, 0, false, true),
            (&one_way, 1, false, true),
        ] {
            let mut keepalive = Keepalive::new(Arc::new(received.into()), Arc::default());
            keepalive.record_sent(head);
            assert_eq!(keepalive.tick(is_awaited).unwrap(), needs_echo);
        }
    }
}
