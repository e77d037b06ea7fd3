//! The clients that write keys with a TTL, and read them on all replicas.
//!
//! A key must exist before its deadline and be gone afterwards, within the difference between the
//! clocks. Whatever the clocks show, it must never reappear.
//!
//! A run that checks progress has at most one wrong clock. Its error does not widen the tolerance,
//! because a key may expire only when a majority of the clocks have reached its deadline.

use bytes::Bytes;
use ringwood_strong::client::{Request, Response};
use ringwood_strong::model::{Expiry, Operation, Put, ReadMode, Revision};

use super::Broken;
use super::invariant::EXPIRY;
use super::keys::Key;
use super::requests::{Draft, mismatched, oldest_allowed};
use super::serializability::Access;
use super::session::Session;
use crate::queue::{MILLI, Moment, SECOND};

const TTL: Moment = 400 * MILLI;
/// A TTL that outlasts the run, but is shorter than the jump of a wrong clock.
const LONG_TTL: Moment = 20 * 60 * SECOND;
/// The number of reads of each key.
const READS: usize = 8;

/// An acknowledged put.
struct Written {
    key: Key,
    revision: Revision,
    ttl: Moment,
    /// The TTL began between these times.
    span: (Moment, Moment),
}

pub(super) async fn run(session: Session) -> Result<(), Broken> {
    while session.is_working() {
        if let Some(written) = put(&session, Key::Expiring, TTL).await? {
            session.pause(TTL).await;
            let mut is_gone = false;
            for _ in 0..READS {
                is_gone |= read(&session, &written).await?;
                session.pause(TTL / 8).await;
            }
            session.history().counts.expired += u64::from(is_gone);
        }
        session.pause(10 * session.mix().pause_max).await;
    }
    Ok(())
}

/// Writes keys with a long TTL, and reads earlier ones. At the end, all of them must exist.
pub(super) async fn keep_lasting_keys(session: Session) -> Result<(), Broken> {
    let mut keys = Vec::new();
    while session.is_working() {
        keys.extend(put(&session, Key::Lasting, LONG_TTL).await?);
        if !keys.is_empty() {
            read(&session, session.random().pick(&keys)).await?;
        }
        session.pause(10 * session.mix().pause_max).await;
    }
    for written in &keys {
        read(&session, written).await?;
    }
    Ok(())
}

async fn put(
    session: &Session,
    kind: fn(u32) -> Key,
    ttl: Moment,
) -> Result<Option<Written>, Broken> {
    let (id, began) = (session.history().next_id(), session.now());
    let key = kind(id);
    let put = Put {
        key: key.name(),
        value: Bytes::new(),
        expiry: Expiry::After {
            millis: ttl / MILLI,
        },
        ..Put::default()
    };
    let mut draft = Draft::new(session);
    draft.add(Operation::Put { put });
    let Some(verdict) = draft.commit(session).await? else {
        return Ok(None);
    };
    let (revision, span) = (verdict.revision, (began, session.now()));
    let mut history = session.history();
    history.set_latest(key, 2);
    history.complete(id, span, vec![Access::Wrote(key, 1)]);
    Ok(Some(Written {
        key,
        revision,
        ttl,
        span,
    }))
}

/// Reads the key from a replica that has applied the put. Returns whether the key is gone.
async fn read(session: &Session, written: &Written) -> Result<bool, Broken> {
    let stale = ReadMode::Stale {
        max_stale_ms: None,
        min_revision: written.revision,
    };
    let mode = *session
        .random()
        .pick(&[ReadMode::Leader, ReadMode::Follower, stale]);
    let (id, began) = (session.history().next_id(), oldest_allowed(session, mode));
    let Written { key, ttl, span, .. } = *written;
    let is_gone = match session
        .send(Request::Get {
            key: key.name(),
            mode,
        })
        .await
    {
        Ok(Response::Record { record, .. }) => record.is_none(),
        Ok(response) => return Err(mismatched(&response)),
        Err(_) => return Ok(false),
    };
    let (ended, doubt) = (session.now(), session.clock_doubt());
    let is_wrong = match is_gone {
        true => ended.saturating_add(doubt) < span.0 + ttl,
        false => (span.1 + ttl).saturating_add(session.expiry_delay_max()) < began,
    };
    if is_wrong {
        let what = format!(
            "{key} was put within {span:?} for {ttl} µs; is it gone from {began} to {ended}: {is_gone}"
        );
        return Err((EXPIRY, what));
    }
    let access = Access::Read(key, 1 + u64::from(is_gone));
    session.history().complete(id, (began, ended), vec![access]);
    Ok(is_gone)
}
