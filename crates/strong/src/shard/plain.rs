//! The leader's short path for a get or a put of one key.
//!
//! A general evaluation builds a task, a draft, an undo log and a set of locks. A request needs none of
//! them if the shard has no locks, the key is in memory, and no row but the key's own changes. In every
//! other case, including every error, this path changes nothing and leaves the request to `serve`.
//!
//! # Invariant
//! - `plain-1`: the short path yields the entry, the response and the barrier of a general evaluation.

use bytes::Bytes;
use ringwood_lsm::ReadTier;

use super::interface::Barrier;
use super::request::{RequestId, ShardRequest, ShardResponse};
use super::state::Through;
use super::turn::Turn;
use crate::format::{Effect, Effects};
use crate::model::{
    Expiry, OpResult, Operation, Program, ReadMode, Record, Revision, Transaction, Usage, Verdict,
    limits,
};
use crate::program::PlainPut;

/// Serves `request` on a leader that holds no locks. Returns `None` if it needs a general evaluation.
pub(super) fn serve(turn: &mut Turn<'_>, id: RequestId, request: &ShardRequest) -> Option<()> {
    match request {
        ShardRequest::Get {
            key,
            mode: ReadMode::Leader | ReadMode::Follower,
        } => get(turn, id, key),
        ShardRequest::Transact { transaction } => transact(turn, id, transaction),
        _ => None,
    }
}

fn get(turn: &mut Turn<'_>, id: RequestId, key: &[u8]) -> Option<()> {
    let view = turn.state.view(Through::Proposed, ReadTier::Memory);
    let (record, revision) = (view.record(key).ok()?, view.revision());
    if (record.as_ref())
        .is_some_and(|record| record.is_chunked() || record.is_overdue(turn.context.now.wall))
    {
        return None;
    }
    if record.is_some() {
        turn.touch(key);
    }
    let response = ShardResponse::Record { record, revision };
    turn.respond(id, Ok(response), Barrier::Confirmed(revision));
    Some(())
}

fn transact(turn: &mut Turn<'_>, id: RequestId, transaction: &Transaction) -> Option<()> {
    let ([], [operation], [], None) = (
        &transaction.conditions[..],
        &transaction.then[..],
        &transaction.otherwise[..],
        &transaction.idempotency,
    ) else {
        return None;
    };
    let (revision, result) = match operation {
        Operation::Put { put } if put.expiry == Expiry::Never && put.lease.is_none() => {
            let content_type = put.content_type.clone();
            let effects = effects_of_put(turn, put.key.clone(), put.value.clone(), content_type)?;
            let (revision, expires_at) = (turn.append(effects, true), None);
            (
                revision,
                OpResult::Stored {
                    revision,
                    expires_at,
                },
            )
        }
        Operation::Run { program } => {
            let put = put_of_program(turn, program)?;
            let effects = effects_of_put(turn, put.key, put.value, None)?;
            let (grows, output) = (effects.usage.bytes >= 0, vec![put.output]);
            (turn.append(effects, grows), OpResult::Ran { output })
        }
        _ => return None,
    };
    let verdict = Verdict {
        results: vec![result],
        revision,
        ..Verdict::default()
    };
    let response = ShardResponse::Verdict { verdict };
    turn.respond(id, Ok(response), Barrier::Appended(revision));
    Some(())
}

/// Returns the put that `program` consists of, if that is valid and gets no expiry time.
fn put_of_program(turn: &Turn<'_>, program: &Program) -> Option<PlainPut> {
    if program.is_read_only || program.default_ttl_ms.is_some() {
        return None;
    }
    let put = turn.context.interpreter.as_plain_put(&program.code)?;
    let is_valid = (1..=limits::KEY_LEN_MAX).contains(&put.key.len())
        && put.value.len() as u64 <= program.value_len_max
        && turn.sharding.of_key(&put.key) == turn.shard;
    is_valid.then_some(put)
}

/// Returns the effects of a put, if it changes only the key's row and no limit or waiter is in its way.
#[inline(always)]
fn effects_of_put(
    turn: &Turn<'_>,
    key: Bytes,
    value: Bytes,
    content_type: Option<String>,
) -> Option<Effects> {
    let context = &turn.context;
    if context.is_disk_full || context.is_quota_reached || turn.tenure.queues.contains(&key) {
        return None;
    }
    let view = turn.state.view(Through::Proposed, ReadTier::Memory);
    let old = view.inspect(&key, |old, value| {
        let is_one_row =
            old.lease.is_none() && old.expires_at.is_none() && old.collection.is_none();
        is_one_row.then_some((old.created, old.version, key.len() + value.len()))
    });
    let old = old.ok()?;
    let (created, version, old_len) = old.unwrap_or(Some((Revision::NONE, 0, 0)))?;
    let usage = Usage {
        keys: old.is_none().into(),
        bytes: i64::try_from(key.len() + value.len()).ok()? - i64::try_from(old_len).ok()?,
    };
    let record = Record {
        created,
        version: version + 1,
        content_type,
        value,
        ..Record::default()
    };
    let changes = vec![Effect::Put { key, record }];
    let effects = Effects { changes, usage };
    // The general evaluation has the exact limits.
    let len_max = context.entry_len_max.min(limits::TRANSACTION_LEN_MAX) / 2;
    (effects.size() <= len_max).then_some(effects)
}
