//! The client that reads and changes lists and counters, in transactions within and across shards.
//!
//! The store has no operation that appends. The client therefore reads a list, and writes it back
//! with one more element on condition that it is unchanged. Conditions on lists that it does not
//! write expose write skew. Increments have no condition, so they expose a write that is applied
//! twice.

use bytes::Bytes;
use ringwood_strong::client::{Request, Response};
use ringwood_strong::model::{Check, KeyRange, OpResult, Operation, ReadMode, Transaction};

use super::history::{Fate, Write};
use super::invariant::IDEMPOTENCY;
use super::keys::{Key, LISTS};
use super::requests::{self, Draft, access_of, draw_mode, mismatched};
use super::session::Session;
use super::{Broken, collections};
use crate::queue::SECOND;

const GATE: Key = Key::Gate(0);

pub(super) async fn run(session: Session) -> Result<(), Broken> {
    while session.is_working() {
        match session.random().below(20) {
            _ if session.mix().programs > 0.0
                && session.random().chance(session.mix().programs) =>
            {
                collections::transact(&session).await?;
            }
            0..=6 => append(&session).await?,
            7..=10 => read_one(&session).await?,
            11 | 12 => read_several(&session).await?,
            13 | 14 => increment(&session).await?,
            15 => toggle_gate(&session).await?,
            16 => batch(&session).await?,
            17 => append_to_range(&session).await?,
            _ => scan(&session).await?,
        }
        session.pause(session.mix().pause_max).await;
    }
    Ok(())
}

/// Reads up to three lists, and appends to some of them if none has changed.
async fn append(session: &Session) -> Result<(), Broken> {
    let random = session.random();
    let mut lists = Vec::new();
    for key in draw_keys(session, Key::List) {
        match requests::get(session, key, draw_mode(session)).await? {
            Some(record) => lists.push((key, record)),
            None => return Ok(()),
        }
    }
    let mut draft = Draft::new(session);
    let written = random.index(lists.len());
    for (index, (key, record)) in lists.iter().enumerate() {
        draft.assume(session, *key, record);
        if index == written || random.chance(0.4) {
            draft.append(*key, record);
        }
    }
    let counter = draw_key(session, Key::Counter);
    match random.below(4) {
        0 => draft.increment(counter),
        1 => draft.add(get(counter)),
        _ => {}
    }
    draft.commit(session).await.map(drop)
}

/// Scans all lists, and appends to one on condition that the whole range is unchanged.
async fn append_to_range(session: &Session) -> Result<(), Broken> {
    let range = KeyRange::prefix(LISTS);
    let Some(page) = requests::scan(session, range, draw_mode(session), false).await? else {
        return Ok(());
    };
    let conditions = page.token.conditions(&session.layout());
    let conditions = conditions.map_err(|error| mismatched(&error))?;
    let read = |key| (key, requests::find(&page, key).cloned().unwrap_or_default());
    let lists: Vec<_> = (0..session.mix().keys).map(Key::List).map(read).collect();
    let mut draft = Draft::new(session);
    draft.assume_range(conditions, &lists);
    let (key, record) = session.random().pick(&lists);
    draft.append(*key, record);
    draft.commit(session).await.map(drop)
}

async fn read_one(session: &Session) -> Result<(), Broken> {
    let key = draw_key(session, draw_kind(session));
    requests::get(session, key, draw_mode(session))
        .await
        .map(drop)
}

async fn read_several(session: &Session) -> Result<(), Broken> {
    let mut draft = Draft::new(session);
    for key in draw_keys(session, draw_kind(session)) {
        draft.add(get(key));
    }
    draft.commit(session).await.map(drop)
}

async fn scan(session: &Session) -> Result<(), Broken> {
    let may_pin = session.mix().progress.is_none_or(|mix| mix.pins_snapshots);
    let (mode, snapshot) = match may_pin && session.random().chance(0.5) {
        true => (ReadMode::Leader, true),
        false => (draw_mode(session), false),
    };
    requests::scan(session, KeyRange::ALL, mode, snapshot)
        .await
        .map(drop)
}

/// Increments up to three counters, in half of the cases only if the gate exists.
async fn increment(session: &Session) -> Result<(), Broken> {
    let mut draft = Draft::new(session);
    if session.random().chance(0.5) {
        draft.require(GATE, Check::Exists { exists: true });
    }
    for key in draw_keys(session, Key::Counter) {
        draft.increment(key);
    }
    draft.commit(session).await.map(drop)
}

async fn toggle_gate(session: &Session) -> Result<(), Broken> {
    let mut draft = Draft::new(session);
    draft.add(match session.random().below(4) {
        0 => Operation::Delete { key: GATE.name() },
        1 => Operation::DeleteRange {
            range: KeyRange::prefix(GATE.name()),
        },
        _ => Operation::put(GATE.name(), Bytes::new()),
    });
    draft.commit(session).await.map(drop)
}

/// Increments counters in a batch. Each item has its own outcome, and counts as a transaction.
async fn batch(session: &Session) -> Result<(), Broken> {
    let (id, began) = (session.history().next_id(), session.now());
    let keys = draw_keys(session, Key::Counter);
    let mut batch = Transaction {
        then: keys.iter().copied().map(requests::increment).collect(),
        independent: true,
        ..Transaction::default()
    };
    if session.mix().splits.is_some() && session.random().chance(session.mix().idempotent) {
        batch = batch.with_idempotency_key(id.to_string().into());
    }
    let results = match session.send(Request::Transact(batch.clone())).await {
        Ok(Response::Verdict(verdict)) if verdict.results.len() == keys.len() => verdict.results,
        Ok(response) => return Err(mismatched(&response)),
        Err(error) => vec![OpResult::Failed { error }; keys.len()],
    };
    for ((key, operation), result) in keys.into_iter().zip(&batch.then).zip(&results) {
        let fate = match result {
            OpResult::Failed { error } if error.is_outcome_unknown() => Fate::Unknown,
            OpResult::Failed { .. } => Fate::NotApplied,
            _ => {
                let accesses = Vec::from_iter(access_of(session, operation, result)?);
                session
                    .history()
                    .complete(id, (began, session.now()), accesses);
                Fate::Applied
            }
        };
        session.history().add_write(Write {
            id,
            began,
            assumes: Vec::new(),
            appends: Vec::new(),
            increments: vec![key],
            fate,
        });
    }
    if batch.idempotency.is_some() && !results.iter().any(has_failed) {
        check_batch_replay(session, batch, &results).await?;
    }
    Ok(())
}

/// Repeats a batch whose items may have moved to several shards. Each must keep its result.
async fn check_batch_replay(
    session: &Session,
    batch: Transaction,
    first: &[OpResult],
) -> Result<(), Broken> {
    session.pause(SECOND).await;
    let Ok(Response::Verdict(second)) = session.send(Request::Transact(batch)).await else {
        return Ok(());
    };
    let mut pairs = first.iter().zip(&second.results);
    match first.len() == second.results.len()
        && pairs.all(|(old, new)| old == new || has_failed(new))
    {
        true => Ok(()),
        false => Err((
            IDEMPOTENCY,
            format!("the retry of {first:?} got {second:?}"),
        )),
    }
}

const fn has_failed(result: &OpResult) -> bool {
    matches!(result, OpResult::Failed { .. })
}

fn get(key: Key) -> Operation {
    Operation::Get { key: key.name() }
}

fn draw_kind(session: &Session) -> fn(u32) -> Key {
    match session.random().chance(0.6) {
        true => Key::List,
        false => Key::Counter,
    }
}

pub(super) fn draw_key(session: &Session, kind: fn(u32) -> Key) -> Key {
    draw_keys(session, kind)[0]
}

/// Draws one to three distinct keys of one kind, in random order.
fn draw_keys(session: &Session, kind: fn(u32) -> Key) -> Vec<Key> {
    let mut keys: Vec<_> = (0..session.mix().keys).map(kind).collect();
    session.random().shuffle(&mut keys);
    keys.truncate(1 + session.random().index(3));
    keys
}
