//! The clients that measure how long watchers and lock waiters wait.
//!
//! Their requests ask to wait longer than a fault lasts. A node that leaves a waiter on a sick replica
//! is therefore not rescued by the client's next request.

use std::time::Duration;

use bytes::Bytes;
use ringwood_strong::client::{LockRequest, Request, Response, WatchRequest};
use ringwood_strong::model::{
    Change, Error, KeyRange, LeaseId, NewLease, OpResult, Operation, Revision, Transaction,
};

use super::Broken;
use super::history::Tenure;
use super::keys::Key;
use super::leases::only_result;
use super::progress::{EVENT_WITHIN, TURN_WITHIN};
use super::requests::mismatched;
use super::session::Session;
use crate::queue::{MILLI, Moment};

const BEACON: Key = Key::Beacon(0);
const LOCK: Key = Key::Lock(1);
const WAIT: Duration = Duration::from_secs(15);
/// How long a contender holds the lock.
const HOLD: Moment = 100 * MILLI;
/// The TTL of a contender's lease. It outlasts the run, so that a waiter needs no keep-alives.
const LEASE_SECONDS: u32 = 3600;
const RETRY_AFTER: Moment = 20 * MILLI;

/// Writes the current time to the beacon again and again, and finally an empty value.
pub(super) async fn write_beacon(session: Session) -> Result<(), Broken> {
    let put = |value| Request::Transact(Transaction::of(Operation::put(BEACON.name(), value)));
    while session.is_working() {
        let time = Bytes::copy_from_slice(&session.now().to_be_bytes());
        send_until_served(&session, put(time)).await?;
        session.pause(2 * session.mix().pause_max).await;
    }
    let last = put(Bytes::new());
    send_until_served(&session, last).await.map(drop)
}

/// Watches the beacon until it is empty, and checks the age of each event.
pub(super) async fn watch_beacon(session: Session) -> Result<(), Broken> {
    let mut cursor = None;
    loop {
        let request = Request::Watch(WatchRequest {
            range: KeyRange::key(BEACON.name()),
            cursor,
            len_max: 1 << 20,
            wait: WAIT,
        });
        let page = match send_until_served(&session, request).await? {
            Response::Events(page) => page,
            response => return Err(mismatched(&response)),
        };
        for event in &page.events {
            let Change::Put { record } = &event.change else {
                return Err(mismatched(event));
            };
            let Ok(time) = record.value[..].try_into() else {
                return Ok(());
            };
            session.check_wait("a watcher", Moment::from_be_bytes(time), EVENT_WITHIN)?;
            session.history().counts.events += 1;
        }
        cursor = Some(page.cursor);
    }
}

/// Takes the lock, holds it briefly, releases it and at once asks for it again.
pub(super) async fn contend(session: Session) -> Result<(), Broken> {
    while session.is_working() {
        let lease = grant(&session).await?;
        let token = lock(&session, lease).await?;
        let acquired = session.now();
        session.sleep(HOLD).await;
        let tenure = Tenure {
            acquired,
            guaranteed_until: session.now(),
        };
        session.history().add_tenure(LOCK, token, tenure)?;
        apply_once(&session, Operation::Revoke { lease }).await?;
    }
    Ok(())
}

async fn grant(session: &Session) -> Result<LeaseId, Broken> {
    let position = session.layout().sharding.position(&LOCK.name());
    let grant = Operation::Grant {
        lease: NewLease::At { position },
        ttl_seconds: LEASE_SECONDS,
    };
    let response = apply_once(session, grant).await?;
    match only_result(&response) {
        Some(OpResult::Granted { lease }) => Ok(lease.id),
        _ => Err(mismatched(&response)),
    }
}

async fn lock(session: &Session, lease: LeaseId) -> Result<Revision, Broken> {
    let began = session.now();
    let request = Request::Lock(LockRequest {
        key: LOCK.name(),
        lease,
        value: Bytes::new(),
        wait: WAIT,
        term: 0,
    });
    loop {
        let response = send_until_served(session, request.clone()).await?;
        session.check_wait("a lock waiter", began, TURN_WITHIN)?;
        match only_result(&response) {
            Some(&OpResult::Locked { token }) => return Ok(token),
            Some(OpResult::Busy { .. }) => {}
            _ => return Err(mismatched(&response)),
        }
    }
}

/// Repeats an operation under one idempotency key until it succeeds.
async fn apply_once(session: &Session, operation: Operation) -> Result<Response, Broken> {
    let key = session.history().next_id().to_string().into();
    let transaction = Transaction::of(operation).with_idempotency_key(key);
    send_until_served(session, Request::Transact(transaction)).await
}

async fn send_until_served(session: &Session, request: Request) -> Result<Response, Broken> {
    loop {
        match session.send(request.clone()).await {
            Ok(response) => return Ok(response),
            // Leases and the history outlast the run.
            Err(error @ (Error::LeaseNotFound { .. } | Error::HistoryCompacted { .. })) => {
                return Err(mismatched(&(request, error)));
            }
            Err(_) => session.sleep(RETRY_AFTER).await,
        }
    }
}
