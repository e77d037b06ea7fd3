//! Refuses calls to shards that have long had no leader.
//!
//! A call waits for a leader until its deadline, which hides elections from clients. In a long outage,
//! that wait only ties up the resources of the node and of the client. The lane therefore records
//! since when the calls to a group have found no leader. A call that arrives in a long outage still
//! tries the replicas briefly, so the first call after an election succeeds and ends the outage.
//!
//! # Invariants
//! - `calls-4`: an early refusal is definite. It never ends a call that arrived before the outage was
//!   long, or a call with an attempt that may take effect.

use std::time::Duration;

use ringwood_protocol::Time;

use super::{CallKey, Calls};
use crate::driver::interface::OnOutage;
use crate::model::Error;

/// An outage is long after this time, or after half of the call's timeout if that is more. The lane
/// also forgets an outage that no call has met for this time.
const LONG_OUTAGE: Duration = Duration::from_secs(5);
/// How long a call looks for a leader in a long outage. This also paces a client that retries at once.
const SEARCH_TIME: Duration = Duration::from_millis(250);

/// The period in which the calls to one group have found no leader.
#[derive(Debug)]
pub(super) struct Outage {
    since: Time,
    latest: Time,
}

impl Calls {
    /// Parks a call that has found no leader, or refuses it if its shard has long had none.
    #[cold]
    pub(in crate::driver) fn await_leader(&mut self, now: Time, key: CallKey) {
        let Some(call) = self.calls.get_mut(&key) else {
            return;
        };
        let is_current = |outage: &Outage| now.since(outage.latest) < LONG_OUTAGE;
        if !self.outages.get(&call.group).is_some_and(is_current) {
            self.outages.retain(|_, outage| is_current(outage));
        }
        let outage = self.outages.entry(call.group).or_insert(Outage {
            since: now,
            latest: now,
        });
        outage.latest = now;
        let is_long = now.since(outage.since) >= LONG_OUTAGE.max(call.deadline.since(now) / 2);
        let search_until = *call.search_until.get_or_insert(match call.on_outage {
            OnOutage::Refuse if is_long => now.after(SEARCH_TIME),
            _ => call.deadline,
        });
        // INVARIANT calls-4
        match is_long && search_until < call.deadline.min(now) && !call.is_uncertain {
            true => self.finish(key, Err(Error::NoLeader)),
            false => self.park(now, key, &Error::NoLeader),
        }
    }

    /// Ends the outage of a call's group if the call's success shows that the group serves again.
    #[cold]
    pub(super) fn end_outage(&mut self, key: CallKey) {
        if let Some(call) = self.calls.get(&key)
            && (call.request.needs_leader() || call.search_until.is_some())
        {
            self.outages.remove(&call.group);
        }
    }
}
