//! Counts subscribers for the scripts that run on this node.

use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use ringwood_redis::pubsub::{Audience, Message};

use super::Hub;

/// How often a waiting script checks for the peers' responses. The broker waits for them up to a second.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The subscribers that a hub knows. It does not keep the hub's node open.
#[derive(Clone, Debug, Default)]
pub(crate) struct HubAudience(Weak<Hub>);

impl Hub {
    pub(crate) fn audience(self: &Arc<Self>) -> HubAudience {
        HubAudience(Arc::downgrade(self))
    }
}

impl Audience for HubAudience {
    fn count(&self, message: &Message, may_wait: bool) -> Option<u64> {
        let hub = self.0.upgrade()?;
        // The requests to the peers need the runtime of their connections.
        let _runtime = hub.runtime.get().map(|runtime| runtime.enter());
        loop {
            let count = hub.turn(|state, now| {
                let is_known = state.broker.refresh(now).is_none();
                is_known.then(|| state.broker.receivers(now, message))
            });
            if count.is_some() || !may_wait {
                return count;
            }
            thread::sleep(POLL_INTERVAL);
        }
    }
}
