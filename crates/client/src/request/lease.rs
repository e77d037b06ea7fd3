//! Leases in a strong namespace, and the background task that keeps one alive.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use ringwood_api::error::Code;
use ringwood_api::json::{LeaseBody, LeaseList, LeaseReply, RevokeReply};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::error::{Error, Result};
use crate::executor::Call;
use crate::model::{LeaseId, key64};
use crate::routing::Place;
use crate::scope::{Scope, WriteOptions};
use crate::time::whole_seconds;
use crate::transport::Response;

/// The pause after a keep-alive that failed.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A request for a new lease.
#[must_use = "a request does nothing until it is awaited"]
pub struct GrantLease {
    scope: Scope,
    options: WriteOptions,
    ttl: Duration,
    key: Option<Bytes>,
}

awaitable!(GrantLease => Lease);

impl GrantLease {
    pub(crate) fn new(scope: Scope, ttl: Duration) -> Self {
        Self {
            scope,
            options: WriteOptions::default(),
            ttl,
            key: None,
        }
    }

    options!(idempotency_key);

    /// Places the lease in the shard of `key`. A namespace with several shards requires this.
    pub fn for_key(mut self, key: impl AsRef<[u8]>) -> Self {
        self.key = Some(Bytes::copy_from_slice(key.as_ref()));
        self
    }

    async fn send(self) -> Result<Lease> {
        let place = self.key.clone().map_or(Place::Anywhere, Place::Key);
        let call = self.scope.read("leases", place);
        let mut call = self.scope.strong_write(Method::POST, call, &self.options);
        call.json(&LeaseBody {
            ttl: whole_seconds(self.ttl).into(),
            for_key64: self.key.as_deref().and_then(key64),
            ..LeaseBody::default()
        });
        let response = self.scope.send(call).await?;
        Ok(Lease {
            scope: self.scope,
            id: id_of(&response.json()?, &response)?,
        })
    }
}

/// A handle for one lease. Dropping the handle has no effect on the lease.
#[derive(Clone, Debug)]
pub struct Lease {
    pub(crate) scope: Scope,
    pub(crate) id: LeaseId,
}

/// The state of a lease that has not ended.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LeaseStatus {
    /// The time to live, which every keep-alive restarts in full.
    pub ttl: Duration,
    /// The time until the lease ends, unless it is kept alive.
    pub remaining: Duration,
    /// The number of keys that are attached to the lease.
    pub keys: u64,
}

impl Lease {
    /// Returns the id.
    #[must_use]
    pub fn id(&self) -> LeaseId {
        self.id
    }

    /// Returns the state of the lease.
    ///
    /// # Errors
    /// `LEASE_NOT_FOUND` if the lease has ended, or the errors of any read.
    pub async fn status(&self) -> Result<LeaseStatus> {
        decode(&self.scope.send(self.call("")).await?)
    }

    /// Restarts the timer of the lease once.
    ///
    /// # Errors
    /// As for [`Lease::status`].
    pub async fn keep_alive(&self) -> Result<LeaseStatus> {
        let mut call = self.call("/keep-alive");
        call.method = Method::POST;
        call.json(&serde_json::Map::new());
        decode(&self.scope.send(call).await?)
    }

    /// Keeps the lease alive in the background, until the returned guard is dropped.
    ///
    /// # Errors
    /// The error of the first keep-alive.
    pub async fn hold(&self) -> Result<KeepAlive> {
        self.hold_then(false, std::future::pending()).await
    }

    /// Ends the lease, and returns the number of keys that were deleted with it.
    ///
    /// # Errors
    /// `LEASE_NOT_FOUND` if the lease has ended, or the errors of any write.
    pub async fn revoke(&self) -> Result<u64> {
        let options = WriteOptions::default();
        let call = (self.scope).strong_write(Method::DELETE, self.call(""), &options);
        let response = self.scope.send_write(call, None).await?;
        Ok(response.json::<RevokeReply>()?.deleted)
    }

    /// Like [`Lease::hold`]. With `revokes`, dropping the guard also revokes the lease. The guard
    /// also counts as lost once `other_loss` completes.
    pub(super) async fn hold_then(
        &self,
        revokes: bool,
        other_loss: impl Future<Output = Error> + Send + 'static,
    ) -> Result<KeepAlive> {
        let sent_at = Instant::now();
        let ttl = self.keep_alive().await?.ttl;
        let (report, state) = watch::channel(Ok(sent_at + ttl));
        let revokes = Arc::new(AtomicBool::new(revokes));
        let (lease, must_revoke) = (self.clone(), Arc::clone(&revokes));
        tokio::spawn(async move {
            tokio::select! {
                error = lease.renew_until_lost(sent_at, ttl, &report) => drop(report.send(Err(error))),
                error = other_loss => drop(report.send(Err(error))),
                () = report.closed() => {}
            }
            report.closed().await;
            if must_revoke.load(SeqCst) {
                // If this fails, the lease expires.
                let _ = lease.revoke().await;
            }
        });
        Ok(KeepAlive { state, revokes })
    }

    /// A lease lasts at least `ttl` from the sending of its latest confirmed keep-alive.
    async fn renew_until_lost(
        &self,
        mut confirmed: Instant,
        ttl: Duration,
        report: &watch::Sender<Result<Instant>>,
    ) -> Error {
        let mut lease = self.clone();
        let mut next = confirmed + ttl / 3;
        loop {
            let expires = confirmed + ttl;
            sleep_until(next.min(expires)).await;
            let sent_at = Instant::now();
            // A node that hangs must leave time for another one.
            lease.scope.timeout = (ttl / 4).min(self.scope.timeout);
            let timely = timeout_at(expires, lease.keep_alive()).await.ok();
            match timely.filter(|_| sent_at < expires) {
                Some(Ok(_)) => {
                    (confirmed, next) = (sent_at, sent_at + ttl / 3);
                    report.send_modify(|state| *state = Ok(confirmed + ttl));
                }
                Some(Err(error)) if !error.is_transient() => return error,
                Some(Err(_)) => next = Instant::now() + RETRY_PAUSE,
                None => return unconfirmed(),
            }
        }
    }

    fn call(&self, suffix: &str) -> Call {
        let resource = format!("leases/{}{suffix}", self.id);
        let mut call = self.scope.read(&resource, Place::Lease(self.id.get()));
        call.target.any_replica = false;
        call
    }
}

/// Keeps a lease alive. After the guard is dropped, the lease expires.
#[derive(Debug)]
#[must_use = "dropping the guard stops the keep-alives"]
pub struct KeepAlive {
    /// The time until which the lease certainly lasts, or the reason why it is lost.
    state: watch::Receiver<Result<Instant>>,
    /// Whether the task revokes the lease after the guard is dropped.
    revokes: Arc<AtomicBool>,
}

impl KeepAlive {
    /// Waits until the lease has ended or may have ended, and returns the reason. That is at the
    /// latest one time to live after the last confirmed keep-alive was sent.
    pub async fn lost(&self) -> Error {
        let mut state = self.state.clone();
        let reason = state.wait_for(Result::is_err).await.ok();
        let reason = reason.and_then(|state| state.clone().err());
        reason.unwrap_or_else(unconfirmed)
    }

    /// Returns whether the lease has ended or may have ended. It reads the clock, so the result is
    /// also correct just after a pause of the process.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        !matches!(*self.state.borrow(), Ok(until) if Instant::now() < until)
    }

    pub(super) fn skip_revoke(&self) {
        self.revokes.store(false, SeqCst);
    }
}

fn unconfirmed() -> Error {
    let detail = "no keep-alive was confirmed within the time to live, so the lease may have ended";
    Error::new(Code::DeadlineExceeded, detail)
}

/// Reads all pages of the list of leases.
pub(crate) async fn list_leases(scope: &Scope) -> Result<Vec<(LeaseId, LeaseStatus)>> {
    let first_page = || scope.read("leases", Place::Anywhere);
    let (mut leases, mut call) = (Vec::new(), first_page());
    loop {
        let response = scope.send(call).await?;
        let page: LeaseList = response.json()?;
        for lease in &page.leases {
            leases.push((id_of(lease, &response)?, status_of(lease)));
        }
        let Some(cursor) = page.cursor else {
            return Ok(leases);
        };
        call = first_page();
        call.query("cursor", cursor);
    }
}

fn decode(response: &Response) -> Result<LeaseStatus> {
    Ok(status_of(&response.json()?))
}

fn id_of(reply: &LeaseReply, response: &Response) -> Result<LeaseId> {
    let id = reply.lease.parse().map(LeaseId::new);
    id.map_err(|_| response.unexpected("an invalid lease id"))
}

fn status_of(reply: &LeaseReply) -> LeaseStatus {
    LeaseStatus {
        ttl: Duration::from_secs(reply.ttl.into()),
        remaining: Duration::from_millis(reply.remaining_ms),
        keys: reply.keys,
    }
}
