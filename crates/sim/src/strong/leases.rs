//! The client that takes a lock under a lease, writes with its fencing token, and then releases or
//! abandons it.
//!
//! A successful grant or keep-alive guarantees the lease for one TTL from the time at which the
//! request was sent. Simulated monotonic clocks do not drift, so that guarantee is exact: within it
//! the lease must not end, and no other client may get the lock.

pub(super) mod long;

use std::time::Duration;

use bytes::Bytes;
use ringwood_strong::client::{LockRequest, Request, Response};
use ringwood_strong::model::{
    Check, Error, LeaseId, NewLease, OpResult, Operation, Put, Revision, Transaction,
};

use super::Broken;
use super::history::Tenure;
use super::invariant::LEASES;
use super::keys::Key;
use super::requests::{Draft, mismatched};
use super::session::Session;
use super::transactions::draw_key;
use crate::queue::{Moment, SECOND};

/// The time to live of the lease of a lock.
pub(crate) const LEASE_TTL: Moment = TTL_SECONDS as Moment * SECOND;
const TTL_SECONDS: u32 = 1;
const LOCK: Key = Key::Lock(0);

/// A lease, as its holder knows it.
struct Holder<'a> {
    session: &'a Session,
    lease: LeaseId,
    ttl: Moment,
    guaranteed_until: Moment,
    has_ended: bool,
}

pub(super) async fn run(session: Session) -> Result<(), Broken> {
    let position = session.layout().sharding.position(&LOCK.name());
    while session.is_working() {
        if let Some(mut holder) = Holder::grant(&session, position, TTL_SECONDS).await? {
            // Sometimes the lease has expired by the time of the lock request.
            if session.random().chance(0.15) {
                session.pause(2 * LEASE_TTL).await;
            }
            if let Some(token) = holder.lock().await? {
                holder.hold(token).await?;
            }
        }
        session.pause(5 * session.mix().pause_max).await;
    }
    Ok(())
}

impl<'a> Holder<'a> {
    async fn grant(
        session: &'a Session,
        position: u16,
        ttl_seconds: u32,
    ) -> Result<Option<Self>, Broken> {
        let grant = Transaction::of(Operation::Grant {
            lease: NewLease::At { position },
            ttl_seconds,
        });
        let ttl = Moment::from(ttl_seconds) * SECOND;
        let guaranteed_until = session.now() + ttl;
        let Ok(response) = session.send(Request::Transact(grant)).await else {
            return Ok(None);
        };
        let Some(OpResult::Granted { lease }) = only_result(&response) else {
            return Err(mismatched(&response));
        };
        Ok(Some(Self {
            session,
            lease: lease.id,
            ttl,
            guaranteed_until,
            has_ended: false,
        }))
    }

    /// Waits for the lock, and returns its token.
    async fn lock(&mut self) -> Result<Option<Revision>, Broken> {
        let request = LockRequest {
            key: LOCK.name(),
            lease: self.lease,
            value: Bytes::new(),
            wait: Duration::from_micros(2 * LEASE_TTL),
            term: 0,
        };
        let Some(response) = self.send(Request::Lock(request)).await? else {
            return Ok(None);
        };
        match only_result(&response) {
            Some(&OpResult::Locked { token }) => Ok(Some(token)),
            Some(OpResult::Busy { .. }) => Ok(None),
            _ => Err(mismatched(&response)),
        }
    }

    /// Uses the lock for a while, and records how long it was guaranteed.
    async fn hold(&mut self, token: Revision) -> Result<(), Broken> {
        let (session, acquired) = (self.session, self.session.now());
        let random = session.random();
        for _ in 0..random.below(12) {
            if !session.is_working() {
                break;
            }
            match random.below(4) {
                0 => self.write(token).await?,
                _ => self.keep_alive().await?,
            }
            session.pause(LEASE_TTL / 3).await;
        }
        if random.chance(0.6) {
            self.guaranteed_until = self.guaranteed_until.min(session.now());
            let revoke = Transaction::of(Operation::Revoke { lease: self.lease });
            if self.send(Request::Transact(revoke)).await?.is_some() {
                self.has_ended = true;
                self.keep_alive().await?;
            }
        }
        let tenure = Tenure {
            acquired,
            guaranteed_until: self.guaranteed_until,
        };
        session.history().add_tenure(LOCK, token, tenure)
    }

    async fn keep_alive(&mut self) -> Result<(), Broken> {
        let (lease, sent) = (self.lease, self.session.now());
        let request = Request::Lease {
            lease,
            keep_alive: true,
        };
        match self.send(request).await? {
            Some(_) => self.guarantee(sent + self.ttl),
            None => Ok(()),
        }
    }

    /// Increments a counter on any shard. The same transaction checks the token, or attaches a key
    /// to the lease.
    async fn write(&mut self, token: Revision) -> Result<(), Broken> {
        let (session, sent) = (self.session, self.session.now());
        let mut draft = Draft::new(session);
        draft.increment(draw_key(session, Key::Counter));
        if session.random().chance(0.5) {
            draft.add(Operation::Put {
                put: self.leased_put(),
            });
        } else {
            draft.require(LOCK, Check::token(token));
        }
        match draft.commit(session).await? {
            Some(verdict) if verdict.succeeded() => self.guarantee(sent),
            Some(_) => self.end(),
            None => Ok(()),
        }
    }

    /// Returns a put under the lease, of a key in the lease's shard.
    fn leased_put(&self) -> Put {
        let sharding = &self.session.layout().sharding;
        let mut names = (0..).map(|number| Key::Leased(number).name());
        let key = match sharding.is_splittable() {
            true => Some(Key::Guarded(0).name()),
            false => names.find(|key| sharding.of_key(key) == sharding.of_lease(self.lease)),
        };
        Put {
            key: key.expect("every shard has keys"),
            lease: Some(self.lease),
            ..Put::default()
        }
    }

    /// Sends a request that names the lease. Returns `None` after an error.
    async fn send(&mut self, request: Request) -> Result<Option<Response>, Broken> {
        match self.session.send(request).await {
            // The shard of a key does not know a lease that ended before a split could move it.
            Err(Error::LeaseNotFound { .. } | Error::LeaseOfOtherShard { .. }) => {
                self.end().map(|()| None)
            }
            outcome => Ok(outcome.ok()),
        }
    }

    /// Handles a response that shows the lease to last until at least `until`.
    fn guarantee(&mut self, until: Moment) -> Result<(), Broken> {
        self.guaranteed_until = self.guaranteed_until.max(until);
        match self.has_ended {
            true => Err((
                LEASES,
                format!("lease {} returns after its end", self.lease),
            )),
            false => Ok(()),
        }
    }

    /// Handles a response that shows the lease to have ended.
    fn end(&mut self) -> Result<(), Broken> {
        self.has_ended = true;
        let (lease, until) = (self.lease, self.guaranteed_until);
        match self.session.now() < until {
            true => Err((
                LEASES,
                format!("lease {lease} was guaranteed until {until}, but has ended"),
            )),
            false => Ok(()),
        }
    }
}

pub(super) fn only_result(response: &Response) -> Option<&OpResult> {
    match response {
        Response::Verdict(verdict) if verdict.results.len() == 1 => verdict.results.first(),
        _ => None,
    }
}
