//! [`Inbox`]: the invalidations that wait for one connection.
//!
//! Unlike a subscriber, a client that reads too slowly keeps its connection. One reset replaces all its
//! waiting invalidations.

use std::collections::VecDeque;
use std::mem;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use ringwood_redis::pubsub::{encode_broken_redirect, encode_invalidation};
use ringwood_redis::resp::Protocol;
use ringwood_strong::model::Revision;
use ringwood_types::NamespaceId;
use tokio::sync::Notify;

/// A backlog of up to this many bytes stays even if the pool is full.
const BACKLOG_LEN_MIN: usize = 1 << 10;

/// Together with a key, this identifies a log entry, also across splits and restores.
pub(crate) type EntryId = (NamespaceId, Revision);

/// The change of one key.
#[derive(Clone)]
pub(super) struct Change {
    key: Bytes,
    /// `None` if the invalidation does not depend on a registration.
    pub(super) hash: Option<u64>,
    pub(super) entry: Option<EntryId>,
}

/// Counts memory that many owners share.
pub(super) struct Pool {
    capacity: usize,
    used: AtomicUsize,
    resets: AtomicU64,
}

/// Bytes that count against a [`Pool`] until this value is dropped.
pub(super) struct Charge {
    pool: Arc<Pool>,
    len: usize,
}

/// A queue of changes that turns into a reset if it grows too large.
#[derive(Default)]
pub(super) struct Backlog {
    changes: VecDeque<(Change, Charge)>,
    len: usize,
    is_reset: bool,
    /// The number of changes that [`Backlog::take_unreleased`] has returned.
    released: usize,
    /// Whether that function has yet to return the reset.
    has_unreleased_reset: bool,
}

/// A queue with many senders and one receiver.
#[derive(Default)]
pub(crate) struct Inbox {
    state: Mutex<State>,
    is_ready: AtomicBool,
    is_closed: AtomicBool,
    arrived: Notify,
}

#[derive(Default)]
struct State {
    backlog: Backlog,
    /// The id of a closed connection to which this one redirects.
    broken_redirect: Option<u64>,
}

impl Change {
    /// Copies `key`, which may be a slice of a far larger buffer.
    pub(super) fn new(key: &[u8], hash: Option<u64>, entry: Option<EntryId>) -> Self {
        Self {
            key: Bytes::copy_from_slice(key),
            hash,
            entry,
        }
    }
}

impl Pool {
    pub(super) fn new(capacity: usize) -> Arc<Self> {
        Arc::new(Self {
            capacity,
            used: AtomicUsize::new(0),
            resets: AtomicU64::new(0),
        })
    }

    pub(super) fn is_full(&self) -> bool {
        self.free() == 0
    }

    pub(super) fn free(&self) -> usize {
        self.capacity.saturating_sub(self.used.load(Relaxed))
    }

    pub(super) fn charge(self: &Arc<Self>, len: usize) -> Charge {
        self.used.fetch_add(len, Relaxed);
        Charge {
            pool: Arc::clone(self),
            len,
        }
    }

    /// Returns the number of resets that have reached an inbox.
    pub(super) fn resets(&self) -> u64 {
        self.resets.load(Relaxed)
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.pool.used.fetch_sub(self.len, Relaxed);
    }
}

impl Backlog {
    pub(super) fn push(&mut self, change: Change, pool: &Arc<Pool>) {
        let len = size_of::<(Change, Charge)>() + change.key.len();
        let len_max = if pool.is_full() {
            BACKLOG_LEN_MIN
        } else {
            pool.capacity / 4
        };
        if self.is_reset || self.len + len > len_max {
            return self.reset();
        }
        self.len += len;
        self.changes.push_back((change, pool.charge(len)));
    }

    pub(super) fn reset(&mut self) {
        *self = Self {
            is_reset: true,
            has_unreleased_reset: true,
            ..Self::default()
        };
    }

    pub(super) fn take_reset(&mut self) -> bool {
        mem::take(&mut self.is_reset)
    }

    pub(super) fn pop(&mut self) -> Option<Change> {
        let (change, charge) = self.changes.pop_front()?;
        self.len -= charge.len;
        Some(change)
    }

    /// Returns copies of the changes since the previous call. `None` is a reset.
    pub(super) fn take_unreleased(&mut self) -> Vec<Option<Change>> {
        if mem::take(&mut self.has_unreleased_reset) {
            return vec![None];
        }
        let first = mem::replace(&mut self.released, self.changes.len());
        self.changes
            .range(first..)
            .map(|(change, _)| Some(change.clone()))
            .collect()
    }
}

impl Inbox {
    /// Returns whether [`Inbox::take`] has work.
    #[inline]
    pub(crate) fn is_ready(&self) -> bool {
        self.is_ready.load(Acquire)
    }

    /// Waits until the inbox has become ready since the previous wait.
    pub(crate) async fn arrival(&self) {
        self.arrived.notified().await;
    }

    /// Removes and encodes invalidations until they reach `len_max` bytes.
    pub(crate) fn take(&self, len_max: usize, protocol: Protocol) -> Vec<u8> {
        let mut state = self.lock();
        let mut frames = Vec::new();
        if let (Some(id), Protocol::Resp3) = (state.broken_redirect.take(), protocol) {
            encode_broken_redirect(id, &mut frames);
        }
        if state.backlog.take_reset() {
            encode_invalidation(None, protocol, &mut frames);
        }
        while frames.len() < len_max
            && let Some(change) = state.backlog.pop()
        {
            encode_invalidation(Some(&change.key), protocol, &mut frames);
        }
        if state.backlog.changes.is_empty() {
            state.backlog = Backlog::default();
            self.is_ready.store(false, Release);
        }
        frames
    }

    /// Notes that the connection has closed.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Relaxed);
        *self.lock() = State::default();
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.load(Relaxed)
    }

    /// Queues an invalidation. `None` is a reset.
    pub(super) fn push(&self, change: Option<Change>, pool: &Arc<Pool>) {
        let mut state = self.lock();
        if state.backlog.is_reset {
            return;
        }
        match change {
            Some(change) => state.backlog.push(change, pool),
            None => state.backlog.reset(),
        }
        pool.resets
            .fetch_add(state.backlog.is_reset.into(), Relaxed);
        self.wake();
    }

    pub(super) fn report_broken_redirect(&self, id: u64) {
        let mut state = self.lock();
        state.broken_redirect = Some(id);
        self.wake();
    }

    /// The caller holds the lock, so `take` cannot clear the flag in between.
    fn wake(&self) {
        if !self.is_ready.swap(true, Release) {
            self.arrived.notify_one();
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
