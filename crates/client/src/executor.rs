//! Runs a call to completion: chooses nodes, makes attempts, hedges slow reads and retries.
//!
//! `call` describes a request, `attempt` sends it once, `retry` decides what follows a failure, and
//! `discovery` keeps the ring current. `upload` sends a large value, which it takes from a `source`.
//! `liveness` detects a frozen node, and `cut_off` leaves a node that cannot reach its peers.

mod attempt;
mod call;
mod cut_off;
mod discovery;
mod liveness;
mod retry;
mod source;
mod upload;

use std::hash::{BuildHasher, RandomState};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use ringwood_api::json::NamespaceReply;
use tokio::time::{Instant, sleep_until};

pub(crate) use self::attempt::Received;
pub(crate) use self::call::{Call, Effect, namespace_path, region_path, token_path, trash_path};
use self::discovery::Discovery;
pub(crate) use self::liveness::Liveness;
use self::retry::{Next, Retry};
pub(crate) use self::source::{Reader, Source};
use crate::config::Config;
use crate::error::Result;
use crate::routing::Router;
use crate::transport::{Address, Endpoint, Response};

/// The most attempts of one read that are in flight together.
const HEDGED_MAX: usize = 3;

/// The state that all handles of one client share.
pub(crate) struct Executor {
    pub(crate) config: Config,
    pub(crate) router: Router,
    discovery: Discovery,
    /// The operating system seeds this hasher with 128 random bits.
    key_source: RandomState,
    keys_issued: AtomicU64,
}

impl Executor {
    pub(crate) fn new(addresses: Vec<Address>, config: Config) -> Arc<Self> {
        Arc::new(Self {
            router: Router::new(addresses, &config),
            discovery: Discovery::default(),
            key_source: RandomState::new(),
            keys_issued: AtomicU64::new(0),
            config,
        })
    }

    /// Returns an idempotency key that no other request has. Its prefix marks it as automatic, so that
    /// servers use it only in strong namespaces.
    pub(crate) fn new_idempotency_key(&self) -> String {
        let number = self.keys_issued.fetch_add(1, Relaxed);
        // A client that was built before a fork has the same source and number in each process.
        let process = std::process::id();
        let half = |part: u8| {
            self.key_source
                .hash_one((process, number, part))
                .to_le_bytes()
        };
        let random = [half(0), half(1)];
        let mut key = String::with_capacity(32) + "rw-auto:";
        URL_SAFE_NO_PAD.encode_string(random.as_flattened(), &mut key);
        key
    }

    /// Runs a call whose response is not a stream.
    pub(crate) async fn send(self: &Arc<Self>, call: Call, timeout: Duration) -> Result<Response> {
        Ok(self.run(call, timeout).await?.response)
    }

    /// Runs a call. All its attempts and pauses share `timeout`.
    pub(crate) async fn run(
        self: &Arc<Self>,
        mut call: Call,
        timeout: Duration,
    ) -> Result<Received> {
        let uri = call.uri()?;
        self.poll_leaders(&call.target);
        let mut retry = Retry::new(&call, &self.config, Instant::now(), timeout);
        let mut tried: Vec<Arc<Endpoint>> = Vec::new();
        let mut running = FuturesUnordered::new();
        // The time of the next attempt. `None` waits for an attempt that is running.
        let mut next_start = None;
        let mut start_now = true;
        loop {
            if std::mem::take(&mut start_now) {
                if running.is_empty() {
                    self.leave_suspect(retry.deadline).await;
                }
                let (endpoint, now) = (self.pick(&call, &mut tried), Instant::now());
                let until = retry.attempt_deadline(now);
                let earlier = tried[..tried.len() - 1].to_vec();
                running.push(self.attempt(endpoint, earlier, &call, &uri, until));
                next_start = retry.hedge_at(now).filter(|_| running.len() < HEDGED_MAX);
            }
            let mut timer = pin!(sleep_until(next_start.unwrap_or(retry.deadline)));
            let failure = tokio::select! {
                biased;
                Some(result) = running.next() => match result {
                    Ok(mut received) => {
                        received.response.is_after_doubt = retry.is_unsettled();
                        self.demote_overtaken(&tried, running.len(), &received.response);
                        return Ok(received);
                    }
                    Err(failure) => failure,
                },
                () = &mut timer, if next_start.is_some() => {
                    start_now = true;
                    continue;
                }
            };
            let has_untried = self.router.pick(&call.target, &tried).is_some();
            let mut next = retry.after(&failure, has_untried, Instant::now());
            if next == Next::RetryIfStrong {
                let is_strong = self.is_strong(&call, retry.deadline).await;
                next = retry.after_mode_check(is_strong, Instant::now());
            }
            let may_pass = failure.error.is_transient() || failure.error.is_node_failure();
            match next {
                Next::RetryAt(time) => next_start = Some(time),
                _ if may_pass && !running.is_empty() => next_start = None,
                _ => return Err(retry.conclude(failure.error)),
            }
        }
    }

    /// Chooses an endpoint that has not been tried, or else starts a new round.
    fn pick(&self, call: &Call, tried: &mut Vec<Arc<Endpoint>>) -> Arc<Endpoint> {
        let endpoint = self.router.pick(&call.target, tried).unwrap_or_else(|| {
            tried.clear();
            self.router.pick_any(&call.target)
        });
        tried.push(Arc::clone(&endpoint));
        endpoint
    }

    /// Marks the first node down if a hedged read has overtaken it. If that node hangs, writes
    /// then avoid it too. If it was only slow, a probe brings it back shortly.
    fn demote_overtaken(&self, tried: &[Arc<Endpoint>], unfinished: usize, winner: &Response) {
        if let [first, ..] = tried
            && unfinished > 0
            && !Arc::ptr_eq(first, &winner.endpoint)
        {
            self.router.report_slow(first);
        }
    }

    /// Asks the cluster whether the namespace of `call` is strong. The ring is no evidence, because
    /// the namespace may have been dropped and created again in the other mode.
    fn is_strong<'a>(
        self: &'a Arc<Self>,
        call: &'a Call,
        deadline: Instant,
    ) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let Some(name) = &call.target.namespace else {
                return false;
            };
            let lookup = Call::read(namespace_path(name));
            let response = self.send(lookup, deadline - Instant::now()).await;
            let namespace = response.and_then(|response| response.json::<NamespaceReply>());
            namespace.is_ok_and(|namespace| namespace.policy.mode == "strong")
        })
    }
}
