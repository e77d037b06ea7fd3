//! Tells a frozen node from a slow request.
//!
//! The kernel of a frozen node still accepts connections and data, so only silence reveals the fault.
//! A short timeout would also end every slow request. Instead, a request that waits has the node
//! pinged on another connection. The node counts as frozen if it sends no response at all while
//! another node does. A pause of the client or of its network therefore condemns no node.
//!
//! A request leaves a frozen node after about a second, and an open stream after 1.75 s at most.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, sleep, sleep_until};

use super::Executor;
use super::call::{Call, Effect};
use crate::error::{Error, ErrorKind, Result};
use crate::routing::Target;
use crate::transport::{Connection, Endpoint, PING_INTERVAL};

/// A request that is faster than this causes no ping.
const FIRST_PING: Duration = Duration::from_millis(250);
/// The time that a node has for a ping before other nodes are pinged.
const PATIENCE: Duration = Duration::from_millis(700);
/// How often the results of those pings are compared.
const TICK: Duration = Duration::from_millis(50);
/// The most other nodes that are pinged.
const WITNESSES_MAX: usize = 3;

/// Watches the node of one attempt or stream.
#[derive(Clone, Copy)]
pub(crate) struct Liveness<'a> {
    pub(crate) executor: &'a Arc<Executor>,
    pub(crate) endpoint: &'a Arc<Endpoint>,
    pub(crate) target: &'a Target,
    /// The nodes of earlier attempts, which are no alternative to this one.
    pub(crate) earlier: &'a [Arc<Endpoint>],
}

impl<'a> Liveness<'a> {
    /// Awaits a step that is safe to abandon, or fails with `kind` if the node is frozen.
    pub(crate) async fn unless_frozen<T>(
        self,
        kind: ErrorKind,
        step: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        tokio::select! {
            biased;
            result = step => result,
            () = self.frozen() => Err(frozen_error(kind)),
        }
    }

    /// Waits for a slot and a connection for `call`, unless the node is frozen.
    pub(super) async fn connect(
        self,
        call: &Call,
        has_slot: &mut bool,
    ) -> Result<(Option<SemaphorePermit<'a>>, Connection)> {
        let connecting = async {
            // Requests that wait for a lock must not keep its holder from releasing it.
            let slot = match call.server_wait.is_zero() {
                true => self.endpoint.slot().await,
                false => None,
            };
            *has_slot = true;
            if self.needs_ping(call) {
                Box::pin(self.endpoint.ping()).await?;
            }
            Ok((slot, self.endpoint.connection().await?))
        };
        self.unless_frozen(ErrorKind::Unreachable, connecting).await
    }

    /// A write that is not repeated cannot fail over once it is sent, so a configured address that
    /// has been quiet must first respond to a ping.
    fn needs_ping(self, call: &Call) -> bool {
        let is_repeatable = match call.effect {
            Effect::Read => true,
            Effect::Idempotent | Effect::Keyed => self.executor.config.retries,
            Effect::Write | Effect::KeyedIfStrong => false,
        };
        !is_repeatable
            && self.endpoint.identity.is_none()
            && self.endpoint.next_ping().is_none()
            && !self.alternatives().is_empty()
    }

    /// Completes when the node is frozen and `call`, which it may have received, is safe to repeat.
    /// Any other write keeps waiting, because only this node can report its outcome.
    pub(super) async fn abandons(self, call: &Call, until: Instant) -> Error {
        self.frozen().await;
        self.executor.router.report_slow(self.endpoint);
        match call.effect {
            Effect::Write => pending().await,
            Effect::KeyedIfStrong if !self.executor.is_strong(call, until).await => pending().await,
            _ => frozen_error(ErrorKind::TimedOut),
        }
    }

    /// Completes when the node is frozen.
    async fn frozen(self) {
        sleep(FIRST_PING).await;
        while !Box::pin(self.misses_ping()).await {}
    }

    async fn misses_ping(self) -> bool {
        while let Some(due) = self.endpoint.next_ping() {
            sleep_until(due).await;
        }
        if self.alternatives().is_empty() {
            sleep(PING_INTERVAL).await;
            return false;
        }
        let pinged = Instant::now();
        self.endpoint.start_ping();
        sleep(PATIENCE).await;
        let (suspected, witnesses) = (Instant::now(), self.alternatives());
        while !self.endpoint.has_responded_since(pinged) {
            if witnesses
                .iter()
                .any(|one| one.has_responded_since(suspected))
            {
                return true;
            }
            (witnesses.iter().chain([self.endpoint])).for_each(Endpoint::start_ping);
            sleep(TICK).await;
        }
        false
    }

    /// Returns the nodes that the next attempts would use.
    fn alternatives(self) -> Vec<Arc<Endpoint>> {
        let mut tried = Vec::from_iter(self.earlier.iter().chain([self.endpoint]).cloned());
        let first = tried.len();
        for _ in 0..WITNESSES_MAX {
            tried.extend(self.executor.router.pick(self.target, &tried));
        }
        // A configured address may also have been discovered.
        let is_other = |one: &Arc<Endpoint>| one.address.url != self.endpoint.address.url;
        tried.into_iter().skip(first).filter(is_other).collect()
    }
}

fn frozen_error(kind: ErrorKind) -> Error {
    Error::of_kind(kind, "the node is silent while another node responds")
}
