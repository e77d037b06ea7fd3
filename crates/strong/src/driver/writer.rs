//! The one engine batch that all groups of a lane share.
//!
//! Only one batch is in flight, and the groups collect their next writes meanwhile. The engine can
//! refuse a batch and accept the next one, which would leave a gap in a log. A refused batch is
//! therefore submitted again, unchanged.
//!
//! # Invariant
//! - `writer-1`: no batch is submitted before the previous one is stored.

use std::mem;
use std::time::Duration;

use ringwood_lsm::{Batch, Db, Durability, Error, Ticket};
use ringwood_protocol::Time;

use crate::injected_bugs::{Plant, invariant, is_planted};

/// The pause before a refused batch is submitted again.
const RETRY_PAUSE: Duration = Duration::from_millis(10);
/// The longest pause for backpressure. It is far below the election timeout, since votes wait too.
const DELAY_MAX: Duration = Duration::from_millis(100);
/// A pending batch becomes overdue at this interval. New entries wait no longer to be replicated.
const OVERDUE_INTERVAL: Duration = Duration::from_millis(20);
/// A larger batch gives its memory back once it is stored.
const KEPT_LEN_MAX: usize = 2 << 20;

/// The batch and its progress.
#[derive(Debug)]
pub(super) struct BatchWriter {
    batch: Batch,
    state: State,
}

#[derive(Clone, Copy, Debug)]
enum State {
    Idle,
    Pending {
        since: Time,
        overdue_at: Time,
        durability: Durability,
        /// When to submit the batch. `None` while the engine has it.
        submit_at: Option<Time>,
    },
}

/// The state of the batch after an attempt to store it.
#[derive(Debug)]
pub(super) enum Progress {
    /// The engine has accepted the batch. The ticket tells when it is stored.
    Submitted(Ticket),
    /// The batch is as durable as requested.
    Stored,
    /// The batch will be submitted again.
    Refused,
    /// The engine will never store the batch.
    Failed(Error),
}

impl BatchWriter {
    pub(super) fn new() -> Self {
        Self {
            batch: Batch::new().allow_on_full_disk(),
            state: State::Idle,
        }
    }

    /// Returns the empty batch to fill, unless the previous one is pending (INVARIANT writer-1).
    pub(super) fn open_batch(&mut self) -> Option<&mut Batch> {
        self.is_idle().then_some(&mut self.batch)
    }

    /// Marks the batch as complete, so that [`Self::poll`] submits it. The batch first waits
    /// for the engine's backpressure, because no admission control has delayed the entries and
    /// requests of other nodes.
    pub(super) fn close_batch(&mut self, now: Time, db: &Db, durability: Durability) {
        invariant!(
            self.is_idle(),
            "writer-1: a batch is closed only after the previous one is stored"
        );
        let delay = db.write_delay().unwrap_or_default().min(DELAY_MAX);
        self.state = State::Pending {
            since: now,
            overdue_at: now.after(OVERDUE_INTERVAL),
            durability,
            submit_at: Some(now.after(delay)),
        };
    }

    /// Submits the batch if that is due.
    pub(super) fn poll(&mut self, now: Time, db: &Db) -> Option<Progress> {
        let State::Pending {
            durability,
            submit_at,
            ..
        } = &mut self.state
        else {
            return None;
        };
        submit_at.take_if(|at| *at <= now)?;
        Some(match db.submit(&self.batch, *durability) {
            Ok(ticket) => Progress::Submitted(ticket),
            Err(error) => self.finish(now, db, Err(error)),
        })
    }

    /// Handles the result of the submitted batch.
    pub(super) fn finish(&mut self, now: Time, db: &Db, result: Result<(), Error>) -> Progress {
        match result {
            Err(error) if !is_temporary(&error) || db.failure().is_some() => {
                self.reset();
                Progress::Failed(error)
            }
            Err(error) if !is_planted(Plant::RefusedBatchSkipped) => {
                tracing::debug!(%error, "the engine refused a batch of strong shards; retrying");
                if let State::Pending { submit_at, .. } = &mut self.state {
                    *submit_at = Some(now.after(RETRY_PAUSE));
                }
                Progress::Refused
            }
            _ => {
                self.reset();
                Progress::Stored
            }
        }
    }

    pub(super) const fn is_idle(&self) -> bool {
        matches!(self.state, State::Idle)
    }

    /// Returns whether a batch that needs a sync is pending.
    pub(super) fn is_syncing(&self) -> bool {
        matches!(self.state, State::Pending { durability, .. } if durability == Durability::Synced)
    }

    /// Returns how long the pending batch has been waiting for the disk, or zero without one.
    pub(super) const fn pending_for(&self, now: Time) -> Duration {
        match self.state {
            State::Idle => Duration::ZERO,
            State::Pending { since, .. } => now.since(since),
        }
    }

    pub(super) const fn overdue_at(&self) -> Option<Time> {
        match self.state {
            State::Idle => None,
            State::Pending { overdue_at, .. } => Some(overdue_at),
        }
    }

    /// Returns whether the pending batch is overdue, and if so starts the next interval.
    pub(super) fn take_overdue(&mut self, now: Time) -> bool {
        match &mut self.state {
            State::Pending { overdue_at, .. } if *overdue_at <= now => {
                *overdue_at = now.after(OVERDUE_INTERVAL);
                true
            }
            _ => false,
        }
    }

    pub(super) const fn next_deadline(&self) -> Option<Time> {
        match self.state {
            State::Idle => None,
            State::Pending { submit_at, .. } => submit_at,
        }
    }

    fn reset(&mut self) {
        let mut batch = mem::take(&mut self.batch);
        if batch.encoded_len() > KEPT_LEN_MAX {
            batch = Batch::new();
        }
        batch.clear();
        // Groups refuse growing writes themselves, so that votes and deletes pass on a full disk.
        self.batch = batch.allow_on_full_disk();
        self.state = State::Idle;
    }
}

/// Returns whether the batch was not applied, and the engine may accept it later.
const fn is_temporary(error: &Error) -> bool {
    matches!(
        error,
        Error::Stalled | Error::Blocked { .. } | Error::DiskFull { .. } | Error::Io { .. }
    )
}
