//! The client whose keys come and go, so that range shards become empty and writes race with merges.
//!
//! The keys fall into a few *slots*, between which the operator splits and merges. Each round uses two new
//! keys, so a late request of an earlier round cannot affect its checks.

use bytes::Bytes;
use ringwood_env::SeededRandom;
use ringwood_strong::client::{Request, Response};
use ringwood_strong::model::{KeyRange, OpResult, Operation, ReadMode, Transaction, Verdict};

use super::Broken;
use super::invariant::{IDEMPOTENCY, SERIALIZABILITY};
use super::keys::Key;
use super::requests;
use super::session::Session;
use crate::mix::MergeMix;
use crate::queue::MILLI;

const SLOTS: [u32; 4] = [1, 2, 3, 4];
/// This exceeds the number of requests in a run.
const SLOT_LEN: u32 = 10_000_000;

/// Two ascending boundaries above all keys of the clients.
pub(crate) const UNUSED_BOUNDARIES: [&[u8]; 2] = [b"unused-1", b"unused-2"];

/// Returns the start of a random slot.
pub(crate) fn draw_slot(random: &SeededRandom) -> Bytes {
    Key::Transient(*random.pick(&SLOTS)).name()
}

pub(super) async fn run(session: Session, mix: MergeMix) -> Result<(), Broken> {
    let random = session.random();
    while session.is_working() {
        let keys = [(); 2]
            .map(|()| Key::Transient(random.pick(&SLOTS) * SLOT_LEN + session.history().next_id()));
        let mut write = Transaction {
            then: keys.map(requests::increment).into(),
            independent: random.chance(0.5),
            ..Transaction::default()
        };
        let spares_shard =
            mix.is_required && keys.iter().any(|&key| is_in_last_shard(&session, key));
        if random.chance(mix.idempotent) && !spares_shard {
            write = write.with_idempotency_key(keys[0].name());
        }
        let is_written = send(&session, &write).await.is_some();
        session.pause(100 * MILLI).await;
        if is_written {
            expect(&session, keys, &[1]).await?;
        }
        let is_deleted = delete(&session, keys).await;
        session.pause(800 * MILLI).await;
        if is_written && is_deleted {
            expect(&session, keys, &[]).await?;
        }
        if is_written
            && write.idempotency.is_some()
            && send(&session, &write)
                .await
                .is_some_and(|one| !one.replayed)
        {
            return Err((IDEMPOTENCY, format!("{write:?} has run twice")));
        }
    }
    Ok(())
}

fn is_in_last_shard(session: &Session, key: Key) -> bool {
    let layout = session.layout();
    layout.sharding.of_key(&key.name()) == layout.sharding.of_key(UNUSED_BOUNDARIES[0])
}

/// Returns the verdict of `transaction` if all its operations have succeeded.
async fn send(session: &Session, transaction: &Transaction) -> Option<Verdict> {
    let has_failed = |result: &OpResult| matches!(result, OpResult::Failed { .. });
    match session.send(Request::Transact(transaction.clone())).await {
        Ok(Response::Verdict(verdict)) if !verdict.results.iter().any(has_failed) => Some(verdict),
        _ => None,
    }
}

/// Deletes `keys`, and returns whether that was acknowledged before the clients stopped.
async fn delete(session: &Session, keys: [Key; 2]) -> bool {
    let transaction = Transaction {
        then: keys.map(|key| Operation::Delete { key: key.name() }).into(),
        independent: session.random().chance(0.5),
        ..Transaction::default()
    };
    while session.is_working() {
        if send(session, &transaction).await.is_some() {
            return true;
        }
        session.sleep(50 * MILLI).await;
    }
    false
}

/// Checks that a scan of all slots lists exactly these `versions` of each key.
async fn expect(session: &Session, keys: [Key; 2], versions: &[u64]) -> Result<(), Broken> {
    let (range, random) = (KeyRange::prefix("transient-".into()), session.random());
    let mode = *random.pick(&[ReadMode::Leader, ReadMode::Follower]);
    let Some(page) = requests::scan(session, range, mode, random.chance(0.1)).await? else {
        return Ok(());
    };
    for key in keys {
        let items = page.items.iter().filter(|item| item.key == key.name());
        let found = Vec::from_iter(items.map(|item| item.record.version));
        if found != versions {
            return Err((
                SERIALIZABILITY,
                format!("a scan lists the versions {found:?} of {key}, not {versions:?}"),
            ));
        }
    }
    Ok(())
}
