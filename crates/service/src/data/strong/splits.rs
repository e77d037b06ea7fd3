//! Follows a split with the requests that name their shard: programs, and waits in queues.
//!
//! The driver plans other requests again by itself. It cannot do so for a program, whose keys it does not
//! know, and reports that the shard has moved. That error guarantees that the request had no effect.

use std::time::Duration;

use ringwood_strong::model::ShardId;
use tokio::time::{Instant, sleep};

use super::Strong;
use crate::admission::Deadline;
use crate::error::{Result, ServiceError};

/// How often to check whether a finished split has reached this node's view.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

impl Strong<'_> {
    /// Runs `attempt` with the shard of `key`, and again if that shard has split.
    pub(crate) async fn on_shard_of<T, F: Future<Output = Result<T>>>(
        self,
        key: &[u8],
        deadline: &Deadline,
        attempt: impl Fn(ShardId) -> F,
    ) -> Result<T> {
        loop {
            let sharding = self.sharding();
            match attempt(sharding.of_key(key)).await {
                Err(error) => {
                    self.follow_split(error, sharding.version(), deadline)
                        .await?
                }
                done => return done,
            }
        }
    }

    /// Waits until a request that was planned for this `version` of the shards can use a later one.
    ///
    /// # Errors
    /// Returns `error` if a split has not caused it, or at the deadline.
    pub(crate) async fn follow_split(
        self,
        error: ServiceError,
        version: u32,
        deadline: &Deadline,
    ) -> Result<()> {
        // A handle that predates the conversion of its namespace never shows a split.
        while error.is_moved
            && self.namespace.policy().auto_split
            && Instant::now() < deadline.expires_at()
        {
            if self.sharding().version() > version {
                return Ok(());
            }
            Box::pin(sleep(POLL_INTERVAL)).await;
        }
        Err(error)
    }
}
