//! Moves [`Routing::Failover`](crate::Routing::Failover) away from a node that may be cut off from its peers.
//!
//! Such a node responds, but only with errors such as `INSUFFICIENT_REPLICAS`. Later requests must stay
//! in the node's region, because a read in another region can miss acknowledged writes. This routing has
//! no copy of the ring, so the client asks each address for its region before it moves. The retries of
//! the failed request itself may use any configured address.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use hyper::Uri;
use ringwood_api::json::RingReply;
use tokio::time::{Instant, timeout_at};

use super::Executor;
use super::call::Call;
use super::discovery::RING_PATH;

/// The longest delay of a request by the addresses that do not respond.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

impl Executor {
    /// Moves to the next address of the same region, if the current one may be cut off. It leaves at
    /// least half of the time until `deadline`.
    pub(super) async fn leave_suspect(self: &Arc<Self>, deadline: Instant) {
        if let Some(suspect) = self.router.take_suspect() {
            let now = Instant::now();
            let limit = LOOKUP_TIMEOUT.min(self.config.attempt_timeout);
            let until = now + limit.min((deadline - now) / 2);
            if let Some(next) = Box::pin(self.next_in_region(suspect, until)).await {
                self.router.switch_seed(suspect, next);
            }
        }
    }

    /// Returns the first seed after `first` that responds in time and has the same region.
    async fn next_in_region(self: &Arc<Self>, first: usize, until: Instant) -> Option<usize> {
        let indexes = (first..self.router.seeds.len()).chain(0..first);
        let lookups =
            indexes.map(|index| async move { (index, self.region_of(index, until).await) });
        let mut regions = FuturesOrdered::from_iter(lookups);
        let wanted = regions.next().await?.1?;
        loop {
            let (index, region) = regions.next().await?;
            if region.as_ref() == Some(&wanted) {
                return Some(index);
            }
        }
    }

    async fn region_of(self: &Arc<Self>, seed: usize, until: Instant) -> Option<String> {
        let endpoint = Arc::clone(&self.router.seeds[seed]);
        let (call, uri) = (
            Call::read(RING_PATH.to_owned()),
            Uri::from_static(RING_PATH),
        );
        // An attempt that reaches its own deadline marks the node as down, and the client would then
        // move to the next address of any region. Abandon the attempt before that deadline.
        let attempt = self.attempt(endpoint, Vec::new(), &call, &uri, until + LOOKUP_TIMEOUT);
        let received = timeout_at(until, attempt).await.ok()?;
        let ring: RingReply = received.ok()?.response.json().ok()?;
        Some(ring.region)
    }
}
