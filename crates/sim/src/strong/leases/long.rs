//! The client that keeps one key under a lease that is long enough to get checkpoints.
//!
//! It renews the lease late, and reads the remaining time in between. That time must cover the latest
//! confirmed keep-alive, and must not return to the whole TTL once the client has abandoned the lease.
//! The client's first lease predates the conversion of the namespace, so splits must move it to its key.

use ringwood_strong::client::{Request, Response};
use ringwood_strong::model::{Operation, Put, Transaction};

use super::{Broken, Holder, Key, LEASES, Session};
use crate::queue::{MILLI, Moment, SECOND};

const TTL_SECONDS: u32 = 8;
/// The longest pause between two reads of the remaining time.
const POLL_MAX: Moment = SECOND / 2;

pub(in crate::strong) async fn run(session: Session, number: u32) -> Result<(), Broken> {
    let (key, mut position) = (Key::Leased(number), 0);
    while session.is_working() {
        if let Some(mut holder) = Holder::grant(&session, position, TTL_SECONDS).await? {
            if session.send(holder.put(key)).await.is_ok() {
                holder.renew_late(key).await?;
            }
            holder.abandon().await?;
        }
        position = session.layout().sharding.position(&key.name());
        session.pause(POLL_MAX).await;
    }
    Ok(())
}

impl Holder<'_> {
    /// Renews the lease and rewrites its key a few times, and sometimes revokes the lease.
    async fn renew_late(&mut self, key: Key) -> Result<(), Broken> {
        let (session, random) = (self.session, self.session.random());
        for _ in 0..random.below(4) {
            let renew_at = session.now() + random.below(self.ttl);
            while session.is_working() && session.now() < renew_at {
                self.poll().await?;
            }
            self.keep_alive().await?;
            self.send(self.put(key)).await?;
        }
        if random.chance(0.2) {
            let revoke = Transaction::of(Operation::Revoke { lease: self.lease });
            self.guaranteed_until = self.guaranteed_until.min(session.now());
            self.has_ended |= self.send(Request::Transact(revoke)).await?.is_some();
            self.poll().await?;
        }
        Ok(())
    }

    /// Waits for the end of the lease. In its last quarter, it has a checkpoint from its second half.
    async fn abandon(&mut self) -> Result<(), Broken> {
        let mut least = self.ttl;
        while !self.has_ended {
            let Some(remaining) = self.poll().await? else {
                continue;
            };
            if least < self.ttl / 4 && remaining > self.ttl / 2 {
                let lease = self.lease;
                return Err((
                    LEASES,
                    format!("abandoned lease {lease} had {least} µs left, and now has {remaining}"),
                ));
            }
            least = least.min(remaining);
        }
        Ok(())
    }

    /// Pauses, and then reads and checks the remaining time. Returns `None` after an error.
    async fn poll(&mut self) -> Result<Option<Moment>, Broken> {
        self.session.pause(POLL_MAX).await;
        let (lease, keep_alive, until) = (self.lease, false, self.guaranteed_until);
        let response = self.send(Request::Lease { lease, keep_alive }).await?;
        let Some(Response::Lease { remaining_ms, .. }) = response else {
            return Ok(None);
        };
        self.guarantee(until)?;
        // The leader rounds the time down.
        match self.session.now() + (remaining_ms + 1) * MILLI {
            end if end < until => Err((
                LEASES,
                format!("lease {lease} was guaranteed until {until}, but ends by {end}"),
            )),
            _ => Ok(Some(remaining_ms * MILLI)),
        }
    }

    fn put(&self, key: Key) -> Request {
        let put = Put {
            key: key.name(),
            lease: Some(self.lease),
            ..Put::default()
        };
        Request::Transact(Transaction::of(Operation::Put { put }))
    }
}
