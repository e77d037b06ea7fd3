//! [`Barrier`]: lets the switches of several namespaces pass each checkpoint together.
//!
//! An application may write to one namespace because of what it has written to another. No standby is therefore
//! promoted before all sources are stopped, and no source is stopped before all standbys have caught up. Unlike
//! `std::sync::Barrier`, this one ends every wait when a switch fails, and lets a waiting switch keep following.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;

use super::host::Checkpoint;

const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How often a switch applies the feed while it waits for the others to catch up.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(500);

/// The switches that have not reached each checkpoint.
pub(super) struct Barrier {
    not_caught_up: AtomicUsize,
    not_drained: AtomicUsize,
    has_failed: AtomicBool,
}

/// The error of a switch that ends only because another one has failed.
#[derive(Debug, thiserror::Error)]
#[error("another namespace cannot switch")]
pub(super) struct OtherFailed;

/// The place of one switch. Dropping it without [`Ticket::finish`] fails the others.
pub(super) struct Ticket<'a> {
    barrier: &'a Barrier,
    reached: Vec<Checkpoint>,
}

impl Barrier {
    /// Creates a barrier for `count` tickets.
    pub(super) const fn new(count: usize) -> Self {
        Self {
            not_caught_up: AtomicUsize::new(count),
            not_drained: AtomicUsize::new(count),
            has_failed: AtomicBool::new(false),
        }
    }

    pub(super) const fn ticket(&self) -> Ticket<'_> {
        Ticket {
            barrier: self,
            reached: Vec::new(),
        }
    }

    const fn missing(&self, checkpoint: Checkpoint) -> &AtomicUsize {
        match checkpoint {
            Checkpoint::CaughtUp => &self.not_caught_up,
            Checkpoint::Drained => &self.not_drained,
        }
    }
}

impl Ticket<'_> {
    /// Waits until all switches have reached `checkpoint`. Before the stop, it calls `follow` meanwhile.
    pub(super) fn wait(
        &mut self,
        checkpoint: Checkpoint,
        mut follow: impl FnMut() -> Result<()>,
    ) -> Result<()> {
        self.arrive(checkpoint);
        let mut followed_at = Instant::now();
        while self.barrier.missing(checkpoint).load(SeqCst) > 0 {
            if self.barrier.has_failed.load(SeqCst) {
                return Err(OtherFailed.into());
            }
            if checkpoint == Checkpoint::CaughtUp && followed_at.elapsed() >= FOLLOW_INTERVAL {
                follow()?;
                followed_at = Instant::now();
            }
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Reports a successful switch. One that continues an earlier command passes no checkpoint.
    pub(super) fn finish(mut self) {
        self.arrive(Checkpoint::CaughtUp);
        self.arrive(Checkpoint::Drained);
    }

    fn arrive(&mut self, checkpoint: Checkpoint) {
        if !self.reached.contains(&checkpoint) {
            self.reached.push(checkpoint);
            self.barrier.missing(checkpoint).fetch_sub(1, SeqCst);
        }
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        if !self.reached.contains(&Checkpoint::Drained) {
            self.barrier.has_failed.store(true, SeqCst);
        }
    }
}
