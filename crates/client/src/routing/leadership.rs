//! The shards that one node has reported to lead.
//!
//! An election does not change the epoch, so the ring cannot name the present leaders. Instead, the
//! client asks the voters of the shards that it uses, every few seconds. An outdated answer costs
//! one hop.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ringwood_api::json::LeadershipReply;
use tokio::time::Instant;

use crate::time::backoff;

/// The longest time between two polls of a node that is in use.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct Leadership(Mutex<State>);

#[derive(Default)]
struct State {
    /// The sorted numbers of the shards, by namespace.
    shards: BTreeMap<String, Vec<u16>>,
    next_poll: Option<Instant>,
}

impl Leadership {
    pub(crate) fn set(&self, reply: LeadershipReply) {
        self.state().shards = reply.shards;
    }

    pub(super) fn leads(&self, namespace: &str, shard: usize) -> bool {
        let state = self.state();
        let shards = state.shards.get(namespace).map_or(&[][..], Vec::as_slice);
        u16::try_from(shard).is_ok_and(|shard| shards.binary_search(&shard).is_ok())
    }

    /// Returns whether the caller should poll the node. It is true once for each interval.
    pub(super) fn claim_poll(&self, now: Instant) -> bool {
        let mut state = self.state();
        let is_due = state.next_poll.is_none_or(|time| time <= now);
        if is_due {
            state.next_poll = Some(now + backoff(POLL_INTERVAL, POLL_INTERVAL, 0));
        }
        is_due
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
