//! The requests that use lists which are stored as collections, through the programs of `interpreter`.
//!
//! A program appends without a condition, and its output reveals the version that it created.

use std::collections::BTreeSet;

use bytes::Bytes;
use ringwood_strong::client::{Request, Response};
use ringwood_strong::model::{Check, OpResult, Program, ReadMode, ShardId, Verdict};
use ringwood_wire::Encoded;

use super::Broken;
use super::invariant::{SERIALIZABILITY, TRUE_OUTCOMES};
use super::keys::Key;
use super::requests::{Draft, mismatched};
use super::session::{Phase, Session};
use crate::interpreter::{Action, Command, Output, decode};
use crate::queue::MILLI;

/// The range of key numbers that each list has for its two names.
const NAMES_PER_LIST: u32 = 1000;
const WRITES: [Action; 8] = {
    use Action::{Append, Peek, Recreate, Rename};
    [
        Append, Append, Append, Rename, Rename, Rename, Recreate, Peek,
    ]
};

/// Sends one random transaction on up to three lists.
pub(super) async fn transact(session: &Session) -> Result<(), Broken> {
    let random = session.random();
    let mut lists: Vec<u32> = (0..session.mix().keys).collect();
    random.shuffle(&mut lists);
    lists.truncate(1 + random.index(3));
    let mut draft = Draft::new(session);
    match random.below(8) {
        0..=2 => return append_if_unchanged(session, &lists).await,
        3 => (lists.iter()).for_each(|&list| add(session, &mut draft, list, Action::Read)),
        _ => (lists.iter()).for_each(|&list| add(session, &mut draft, list, *random.pick(&WRITES))),
    }
    if random.chance(0.2) {
        draft.increment(Key::Counter(lists[0]));
    }
    draft.commit(session).await.map(drop)
}

/// Writes lists on condition that one name of the first is unchanged since a read.
///
/// A rename writes both names. If the condition holds, the list was therefore not renamed, even if
/// the name is absent both times. If the name was present, the list was not written at all.
async fn append_if_unchanged(session: &Session, lists: &[u32]) -> Result<(), Broken> {
    let random = session.random();
    let name = *random.pick(&names(session, lists[0]).1);
    let (key, mode) = (name.name(), ReadMode::Leader);
    let Ok(Response::Record { record, revision }) = session.send(Request::Get { key, mode }).await
    else {
        return Ok(());
    };
    let Some(earlier) = run(session, lists[0], Action::Peek).await? else {
        return Ok(());
    };
    session.pause(4 * session.mix().pause_max).await;
    let mut draft = Draft::new(session);
    draft.require(name, Check::unchanged(record.as_ref(), revision));
    for &list in lists {
        add(session, &mut draft, list, Action::Append);
    }
    let Some(later) = first_output(draft.commit(session).await?)? else {
        return Ok(());
    };
    let (earlier, later) = (earlier.before, later.before);
    match earlier.renames == later.renames && (record.is_none() || earlier == later) {
        true => Ok(()),
        false => Err((
            SERIALIZABILITY,
            format!("{name} counts as unchanged since {revision}, from {earlier:?} to {later:?}"),
        )),
    }
}

/// The client that reads the final state of all lists. No request may have appended twice.
pub(super) async fn read_final_state(session: Session) -> Result<(), Broken> {
    for list in 0..session.mix().keys {
        let Output { before, elements } = loop {
            if session.phase() == Phase::Verifying
                && let Some(output) = run(&session, list, Action::Read).await?
            {
                break output;
            }
            session.sleep(100 * MILLI).await;
        };
        let key = Key::Collection(list);
        let ids: BTreeSet<_> = elements.chunks(size_of::<u32>()).collect();
        if ids.len() != before.len as usize {
            return Err((TRUE_OUTCOMES, format!("{key} repeats an id: {elements:?}")));
        }
        session.history().set_latest(key, before.len.into());
    }
    Ok(())
}

/// Runs one program. Returns `None` after an error.
async fn run(session: &Session, list: u32, action: Action) -> Result<Option<Output>, Broken> {
    let mut draft = Draft::new(session);
    add(session, &mut draft, list, action);
    first_output(draft.commit(session).await?)
}

fn first_output(verdict: Option<Verdict>) -> Result<Option<Output>, Broken> {
    let Some(verdict) = verdict.filter(|verdict| verdict.failed.is_none()) else {
        return Ok(None);
    };
    match verdict.results.first() {
        Some(OpResult::Ran { output }) => decode(output).map(Some).map_err(|_| mismatched(output)),
        _ => Err(mismatched(&verdict)),
    }
}

fn add(session: &Session, draft: &mut Draft, list: u32, action: Action) {
    let (shard, [first, second]) = names(session, list);
    let command = Command {
        list,
        names: (first.name(), second.name()),
        action,
        id: draft.id(),
    };
    let code = vec![Bytes::from(command.to_vec())];
    draft.run(
        Key::Collection(list),
        Program::new(shard, code, action.is_read_only()),
    );
}

/// Returns the shard of a list, and its two names there.
fn names(session: &Session, list: u32) -> (ShardId, [Key; 2]) {
    let shard_of = |key: &Key| session.layout().sharding.of_key(&key.name());
    let mut keys = (list * NAMES_PER_LIST..).map(Key::Head);
    let first = keys.next().expect("the range is endless");
    let shard = shard_of(&first);
    let second = match session.mix().splits {
        Some(_) => Some(Key::Alias(list * NAMES_PER_LIST)),
        None => keys.find(|key| shard_of(key) == shard),
    };
    (shard, [first, second.expect("every shard has keys")])
}
