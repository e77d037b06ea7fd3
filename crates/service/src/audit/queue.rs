//! The bounded queue between requests and the writer thread, and the counters that both update.
//!
//! A request holds the lock only to copy its fields. The writer takes all queued entries at once, by
//! swapping buffers.
//!
//! A guaranteed entry is queued even beyond the capacity (invariant audit-3). Memory stays bounded,
//! because [`Queue::admit`] lets no further operation start while the queue is full. Half of the
//! capacity is reserved for such entries, so a flood of denied requests cannot block the others.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ringwood_env::{Clock, SystemClock, UnixMillis};

use super::config::OnFailure;

/// The memory, in bytes, that a buffer keeps between batches.
pub(super) const RETAINED_LEN: usize = 1 << 20;

/// The entries that wait for the writer.
#[derive(Debug)]
pub(super) struct Queue {
    capacity: usize,
    on_failure: OnFailure,
    state: Mutex<State>,
    /// Whether the queue is full or the log is failing. Requests read it without the lock.
    is_blocked: AtomicBool,
    /// Signals the first entry of a batch, the request to close, and the end of the writer.
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    batch: Batch,
    stats: Stats,
    is_closing: bool,
    is_closed: bool,
}

/// The counters of a log since it was opened.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Stats {
    pub(super) written: u64,
    pub(super) lost: Lost,
    pub(super) is_failing: bool,
    pub(super) is_refusing: bool,
    pub(super) queued_bytes: usize,
}

/// The numbers of requests that have no line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Lost {
    pub(super) dropped: u64,
    pub(super) refused: u64,
}

/// The fields of a sequence of entries, in one buffer.
#[derive(Debug, Default)]
pub(super) struct Batch {
    fields: Vec<u8>,
    /// The time of each entry, and the offset at which its fields end.
    entries: Vec<(UnixMillis, usize)>,
}

impl Batch {
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns the time and the fields of the entry at `index`.
    pub(super) fn get(&self, index: usize) -> Option<(UnixMillis, &[u8])> {
        let &(time, end) = self.entries.get(index)?;
        let start = index.checked_sub(1).map_or(0, |last| self.entries[last].1);
        Some((time, &self.fields[start..end]))
    }

    fn clear(&mut self) {
        self.fields.clear();
        self.fields.shrink_to(RETAINED_LEN);
        self.entries.clear();
        (self.entries).shrink_to(RETAINED_LEN / size_of::<(UnixMillis, usize)>());
    }
}

impl Queue {
    pub(super) fn new(capacity: usize, on_failure: OnFailure) -> Self {
        Self {
            capacity,
            on_failure,
            state: Mutex::default(),
            is_blocked: AtomicBool::new(false),
            changed: Condvar::new(),
        }
    }

    pub(super) fn on_failure(&self) -> OnFailure {
        self.on_failure
    }

    /// Returns whether an operation with a guaranteed entry may start. Counts a refusal.
    pub(super) fn admit(&self) -> bool {
        let is_blocked = self.is_blocked.load(Relaxed);
        if is_blocked {
            self.lock().stats.lost.refused += 1;
        }
        !is_blocked
    }

    /// Queues the fields of an entry, or counts the entry as dropped.
    pub(super) fn push(&self, fields: &[u8], is_guaranteed: bool) {
        let now = SystemClock.wall();
        let mut state = self.lock();
        let is_reserved =
            self.on_failure == OnFailure::Refuse && state.batch.fields.len() >= self.capacity / 2;
        if !is_guaranteed && (is_reserved || self.is_blocked.load(Relaxed)) {
            state.stats.lost.dropped += 1;
            return;
        }
        let batch = &mut state.batch;
        batch.fields.extend_from_slice(fields);
        batch.entries.push((now, batch.fields.len()));
        let is_first = batch.len() == 1;
        self.update_blocked(&state);
        drop(state);
        if is_first {
            self.changed.notify_all();
        }
    }

    /// Waits up to `timeout` for an entry or for the request to close, and then replaces `batch` with
    /// the queued entries.
    pub(super) fn take(&self, batch: &mut Batch, timeout: Duration) {
        batch.clear();
        let is_idle = |state: &mut State| state.batch.len() == 0 && !state.is_closing;
        let waited = self
            .changed
            .wait_timeout_while(self.lock(), timeout, is_idle);
        let (mut state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        std::mem::swap(&mut state.batch, batch);
        self.update_blocked(&state);
    }

    /// Lets the writer update the counters.
    pub(super) fn report(&self, update: impl FnOnce(&mut Stats)) {
        let mut state = self.lock();
        update(&mut state.stats);
        self.update_blocked(&state);
    }

    pub(super) fn stats(&self) -> Stats {
        let state = self.lock();
        Stats {
            is_refusing: self.on_failure == OnFailure::Refuse && self.is_blocked.load(Relaxed),
            queued_bytes: state.batch.fields.len(),
            ..state.stats
        }
    }

    /// Asks the writer to finish, and waits up to `timeout` for it. Returns `false` if this call
    /// made the request and the writer did not finish in time.
    pub(super) fn close(&self, timeout: Duration) -> bool {
        let mut state = self.lock();
        if std::mem::replace(&mut state.is_closing, true) {
            return true;
        }
        self.changed.notify_all();
        let waited = (self.changed).wait_timeout_while(state, timeout, |state| !state.is_closed);
        waited.unwrap_or_else(PoisonError::into_inner).0.is_closed
    }

    pub(super) fn is_closing(&self) -> bool {
        self.lock().is_closing
    }

    /// Records that the writer has ended.
    pub(super) fn set_closed(&self) {
        let mut state = self.lock();
        state.is_closed = true;
        self.update_blocked(&state);
        self.changed.notify_all();
    }

    fn update_blocked(&self, state: &State) {
        let is_full = state.batch.fields.len() >= self.capacity;
        let is_blocked = is_full || state.stats.is_failing || state.is_closed;
        self.is_blocked.store(is_blocked, Relaxed);
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
