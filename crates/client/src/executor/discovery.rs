//! Keeps the client's copy of the ring current.
//!
//! Each request carries the epoch of the copy, and a node with another epoch returns its own. That
//! starts a refresh in the background, so an idle client and a stable cluster cause no traffic. A
//! server that has no ring to offer never returns an epoch.
//!
//! All clients notice a change at the same time. Each therefore runs at most one refresh, after a
//! random delay. The delay grows while the epoch keeps changing, as it does during a rebalance. An
//! outdated copy costs only an extra hop.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use hyper::Uri;
use ringwood_api::json::RingReply;
use tokio::time::{Instant, sleep};

use super::Executor;
use super::call::Call;
use crate::error::Result;
use crate::routing::Target;
use crate::time::backoff;
use crate::transport::Response;

pub(super) const RING_PATH: &str = "/v1/cluster/ring";
const LEADERSHIP_PATH: &str = "/v1/cluster/nodes/self/leadership";
const DELAY_FIRST: Duration = Duration::from_millis(500);
const DELAY_MAX: Duration = Duration::from_secs(30);
/// After this time without a refresh, the delay starts again at [`DELAY_FIRST`].
const QUIET: Duration = Duration::from_secs(10);
const FETCH_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(super) struct Discovery {
    /// The epoch of the copy, or 0 without one.
    epoch: AtomicU64,
    /// The highest epoch that a node has reported since the copy was made.
    highest_epoch: AtomicU64,
    schedule: Mutex<Schedule>,
}

#[derive(Default)]
struct Schedule {
    is_running: bool,
    /// The number of refreshes without a quiet time between them.
    streak: u32,
    last_ended: Option<Instant>,
}

/// Ends a refresh, even if the runtime drops its task.
struct Refresh(Weak<Executor>);

impl Drop for Refresh {
    fn drop(&mut self) {
        if let Some(executor) = self.0.upgrade() {
            let mut schedule = executor.discovery.schedule();
            (schedule.is_running, schedule.last_ended) = (false, Some(Instant::now()));
        }
    }
}

impl Discovery {
    pub(super) fn epoch(&self) -> u64 {
        self.epoch.load(Relaxed)
    }

    /// Claims the refresh and returns its delay, unless one is already running.
    fn begin(&self) -> Option<Duration> {
        let mut schedule = self.schedule();
        if std::mem::replace(&mut schedule.is_running, true) {
            return None;
        }
        let Some(last_ended) = schedule.last_ended else {
            return Some(match self.epoch() {
                0 => Duration::ZERO,
                _ => backoff(DELAY_FIRST, DELAY_MAX, 0),
            });
        };
        schedule.streak = match last_ended.elapsed() < QUIET {
            true => schedule.streak.saturating_add(1),
            false => 0,
        };
        Some(backoff(DELAY_FIRST, DELAY_MAX, schedule.streak))
    }

    fn schedule(&self) -> MutexGuard<'_, Schedule> {
        self.schedule.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Executor {
    /// Fetches the ring, and tries each address once.
    pub(crate) fn fetch_ring(self: &Arc<Self>, timeout: Duration) -> BoxFuture<'_, Result<()>> {
        let call = Call {
            retries: false,
            ..Call::read(RING_PATH.to_owned())
        };
        Box::pin(async move {
            let response = self.send(call, timeout).await?;
            if !self.config.routing.discovers() {
                return Ok(());
            }
            let reply: RingReply = response.json()?;
            if self.router.install(&reply, &self.config) {
                self.discovery.epoch.store(reply.epoch, Relaxed);
                self.discovery.highest_epoch.store(reply.epoch, Relaxed);
            }
            Ok(())
        })
    }

    /// Handles the epoch in the response to a request that carried `sent`. Returns whether the node
    /// is behind another node.
    pub(super) fn observe_epoch(self: &Arc<Self>, sent: u64, response: &Response) -> bool {
        let discovery = &self.discovery;
        let Some(epoch) = response.number::<u64>("ringwood-epoch") else {
            return sent < discovery.highest_epoch.load(Relaxed);
        };
        // A lower epoch at a configured address may be that of a cluster that replaced ours.
        let is_configured = response.endpoint.identity.is_none();
        if epoch > discovery.epoch() || (is_configured && epoch < sent) {
            self.refresh_later();
        }
        epoch < discovery.highest_epoch.fetch_max(epoch, Relaxed)
    }

    /// Asks the voters of the shard of `target` in the background which shards they lead, unless
    /// they were asked recently.
    pub(super) fn poll_leaders(self: &Arc<Self>, target: &Target) {
        for (endpoint, leadership) in self.router.leadership_polls(target) {
            let executor = Arc::clone(self);
            tokio::spawn(async move {
                let call = Call::read(LEADERSHIP_PATH.to_owned());
                let uri = Uri::from_static(LEADERSHIP_PATH);
                let until = Instant::now() + FETCH_TIMEOUT;
                let received = executor
                    .attempt(endpoint, Vec::new(), &call, &uri, until)
                    .await
                    .ok();
                let reply = received.and_then(|received| received.response.json().ok());
                leadership.set(reply.unwrap_or_default());
            });
        }
    }

    fn refresh_later(self: &Arc<Self>) {
        let Some(delay) = self.discovery.begin() else {
            return;
        };
        let refresh = Refresh(Arc::downgrade(self));
        tokio::spawn(async move {
            sleep(delay).await;
            if let Some(executor) = refresh.0.upgrade() {
                // After a failure, the next response with another epoch starts a new refresh.
                let _ = executor.fetch_ring(FETCH_TIMEOUT).await;
            }
            drop(refresh);
        });
    }
}
