//! Locks in a strong namespace, each held under a lease of its own.

use std::slice;
use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use ringwood_api::error::Code;
use ringwood_api::json::{LockBody, LockReply};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::get::Get;
use super::lease::{GrantLease, KeepAlive, Lease};
use super::txn::Condition;
use crate::error::{Error, Result};
use crate::executor::Effect;
use crate::model::{Consistency, value64};
use crate::scope::Scope;
use crate::time::after;

const DEFAULT_TTL: Duration = Duration::from_secs(10);
/// The wait of one request. It is short, so that the client leaves a node that hangs.
const WAIT_STEP: Duration = Duration::from_secs(10);
/// The time between two reads of the key of a held lock.
const KEY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A request for a lock. Its timeout applies in addition to the wait for other holders.
#[must_use = "a request does nothing until it is awaited"]
pub struct AcquireLock {
    scope: Scope,
    key: Bytes,
    ttl: Duration,
    wait: Duration,
    value: Bytes,
}

awaitable!(AcquireLock => Lock);

impl AcquireLock {
    pub(crate) fn new(scope: Scope, key: Bytes) -> Self {
        Self {
            scope,
            key,
            ttl: DEFAULT_TTL,
            wait: Duration::MAX,
            value: Bytes::new(),
        }
    }

    /// Sets the time after which the lock of a dead holder is released. The default is 10 seconds.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// Fails with `LOCK_HELD` if the lock is still held after `wait`. The default has no limit.
    pub fn wait_at_most(mut self, wait: Duration) -> Self {
        self.wait = wait;
        self
    }

    /// Sets the value of the lock's key, such as the holder's address.
    pub fn value(mut self, value: impl Into<Bytes>) -> Self {
        self.value = value.into();
        self
    }

    async fn send(self) -> Result<Lock> {
        let until = after(Instant::now(), self.wait);
        loop {
            let grant = GrantLease::new(self.scope.clone(), self.ttl);
            let lease = grant.for_key(&self.key).await?;
            let (announce, acquired) = oneshot::channel();
            let deleted = key_deleted(self.scope.clone(), self.key.clone(), acquired);
            // From here on, an error or a cancellation revokes the lease, and with it the lock.
            let keep_alive = lease.hold_then(true, deleted).await?;
            let token = tokio::select! {
                biased;
                error = keep_alive.lost() => Err(error),
                token = self.wait_with(&lease, until) => token,
            };
            match token {
                Ok(token) => {
                    // The receiver is gone only if the lease is already lost.
                    let _ = announce.send(token);
                    return Ok(Lock {
                        key: self.key,
                        token,
                        lease,
                        keep_alive,
                    });
                }
                // The lease has guarded nothing yet, so a new one can take its place.
                Err(error)
                    if (keep_alive.is_lost() || error.is(Code::LeaseNotFound))
                        && Instant::now() < until => {}
                Err(error) => return Err(error),
            }
        }
    }

    async fn wait_with(&self, lease: &Lease, until: Instant) -> Result<u64> {
        loop {
            let left = until - Instant::now();
            match self.try_for(lease, left.min(WAIT_STEP)).await {
                Err(error) if error.is(Code::LockHeld) && left > WAIT_STEP => {}
                result => return result,
            }
        }
    }

    async fn try_for(&self, lease: &Lease, wait: Duration) -> Result<u64> {
        let mut call = self.scope.read_key("locks", &self.key);
        // The holder's lease gets the same token again.
        (call.method, call.effect) = (Method::POST, Effect::Idempotent);
        (call.server_wait, call.target.any_replica) = (wait, false);
        call.json(&LockBody {
            lease: lease.id.to_string().into(),
            wait_ms: wait.as_millis().try_into().unwrap_or_default(),
            value: value64(&self.value),
            encoding: None,
        });
        let keys = Some(slice::from_ref(&self.key));
        let response = self.scope.send_write(call, keys).await?;
        let token = response.json::<LockReply>()?.token.parse();
        token.map_err(|_| response.unexpected("an invalid fencing token"))
    }
}

/// Completes when `key` no longer has the fencing token from `acquired`. A delete releases a lock and
/// leaves its lease alive, so keep-alives do not reveal it.
async fn key_deleted(mut scope: Scope, key: Bytes, acquired: oneshot::Receiver<u64>) -> Error {
    let Ok(token) = acquired.await else {
        return std::future::pending().await;
    };
    // A stale read could miss a lock that was just acquired.
    scope.consistency = Some(Consistency::Quorum);
    loop {
        sleep(KEY_CHECK_INTERVAL).await;
        let entry = Get::new(scope.clone(), key.clone()).await;
        if entry.is_ok_and(|entry| entry.and_then(|entry| entry.create_revision) != Some(token)) {
            let detail = "the lock's key was deleted or its lease has ended, so the lock is lost";
            return Error::new(Code::LeaseNotFound, detail);
        }
    }
}

/// A lock that is held. A background task keeps its lease alive, and releases it after a drop.
///
/// A paused holder can continue after it has lost the lock. Guard its writes with
/// [`Lock::condition`], or pass [`Lock::token`] to the system that the lock protects.
#[derive(Debug)]
#[must_use = "dropping the lock releases it"]
pub struct Lock {
    key: Bytes,
    token: u64,
    lease: Lease,
    keep_alive: KeepAlive,
}

impl Lock {
    /// Returns the fencing token. Every later holder of the lock has a greater one.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Returns the condition of a transaction that this lock is still held.
    pub fn condition(&self) -> Condition {
        Condition::create_revision(&self.key, self.token)
    }

    /// Returns the lease of the lock. Keys that you attach to it are deleted with the lock.
    #[must_use]
    pub fn lease(&self) -> &Lease {
        &self.lease
    }

    /// Waits until the lease has ended or may have ended, as [`KeepAlive::lost`] does, or until the
    /// lock's key is gone. The client reads that key once a second.
    pub async fn lost(&self) -> Error {
        self.keep_alive.lost().await
    }

    /// Returns whether the lock is lost or may be lost, as for [`Lock::lost`].
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.keep_alive.is_lost()
    }

    /// Releases the lock, and waits for the confirmation.
    ///
    /// # Errors
    /// `LEASE_NOT_FOUND` if the lock was already lost, or the errors of any write.
    pub async fn release(self) -> Result<()> {
        self.lease.revoke().await?;
        self.keep_alive.skip_revoke();
        Ok(())
    }
}
