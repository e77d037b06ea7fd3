//! The client that writes a key with a TTL, and reads it on all replicas while it expires.
//!
//! The key must exist before its deadline and be gone afterwards, within the difference between the
//! clocks. Whatever the clocks show, it must never reappear.

use bytes::Bytes;
use ringwood_strong::client::{Request, Response};
use ringwood_strong::model::{Expiry, Operation, Put, ReadMode, Revision};

use super::Broken;
use super::invariant::EXPIRY;
use super::keys::Key;
use super::requests::{Draft, mismatched, oldest_allowed};
use super::serializability::Access;
use super::session::Session;
use crate::queue::{MILLI, Moment};

const TTL: Moment = 400 * MILLI;
/// The number of reads of each key.
const READS: usize = 8;

/// An acknowledged put.
struct Written {
    key: Key,
    revision: Revision,
    /// The TTL began between these times.
    span: (Moment, Moment),
}

pub(super) async fn run(session: Session) -> Result<(), Broken> {
    while session.is_working() {
        if let Some(written) = put(&session).await? {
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

async fn put(session: &Session) -> Result<Option<Written>, Broken> {
    let (id, began) = (session.history().next_id(), session.now());
    let key = Key::Expiring(id);
    let put = Put {
        key: key.name(),
        value: Bytes::new(),
        expiry: Expiry::After {
            millis: TTL / MILLI,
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
    let Written { key, span, .. } = *written;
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
        true => ended.saturating_add(doubt) < span.0 + TTL,
        false => (span.1 + TTL).saturating_add(doubt) < began,
    };
    if is_wrong {
        let what = format!(
            "{key} was put within {span:?} for {TTL} µs; is it gone from {began} to {ended}: {is_gone}"
        );
        return Err((EXPIRY, what));
    }
    let access = Access::Read(key, 1 + u64::from(is_gone));
    session.history().complete(id, (began, ended), vec![access]);
    Ok(is_gone)
}
