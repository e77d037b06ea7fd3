//! Clients that read a key and then overwrite it, and the checks of their results.
//!
//! Each key has one writer. If a write is acknowledged, the namespace was a primary since the handle was made, so the
//! preceding read must have returned the last acknowledged write or one with an unknown outcome. No lost write can
//! therefore be overwritten unnoticed.

use std::sync::Arc;
use std::time::Duration;

use ringwood_env::SeededRandom;
use ringwood_node::large::LargeIo;
use ringwood_node::{Namespace, Outcome, StoredRole};

use super::store::{self, Value};
use super::{FIRST, INVARIANT, SECOND, Shared, best_informed};
use crate::world::large::Port;

pub(super) const WRITERS: usize = 3;
/// The number of keys. A key belongs to the writer with the number `key % WRITERS`.
pub(super) const KEYS: usize = 2 * WRITERS;
/// The writes after which a writer moves to another node.
const BURST: usize = 12;
const PAUSE_MS_MAX: u64 = 600;

/// The states that a key may have.
#[derive(Default)]
pub(super) struct KeyHistory {
    acknowledged: Value,
    /// The number of the last acknowledged write.
    written_at: u64,
    /// The numbers and the values of the writes whose outcome is unknown.
    unknown: Vec<(u64, Value)>,
}

pub(super) async fn run(port: &Port, shared: &Shared, writer: usize, seed: u64) {
    let random = SeededRandom::new(seed);
    for _ in 0..BURST {
        let key = writer + WRITERS * random.index(KEYS / WRITERS);
        // Each node shows the client the primary that it knows, which may be out of date.
        let handles = [FIRST, SECOND].map(|name| port.node().namespace(name).ok());
        let is_primary = |one: &Arc<Namespace>| one.policy().role == StoredRole::Primary;
        if let Some(namespace) = handles.into_iter().flatten().find(is_primary) {
            overwrite(port, shared, &namespace, key, random.chance(0.85)).await;
        }
        let is_hurried = {
            let mut model = shared.lock();
            model.hurried_writes = model.hurried_writes.saturating_sub(1);
            model.hurried_writes > 0
        };
        let pause = random.below(if is_hurried { 3 } else { PAUSE_MS_MAX });
        port.sleep(Duration::from_millis(pause)).await;
    }
}

/// Returns whether every key has an acknowledged write with a number above `since`.
pub(super) fn has_written_all(shared: &Shared, since: u64) -> bool {
    let model = shared.lock();
    (0..KEYS).all(|key| {
        model
            .keys
            .get(&key)
            .is_some_and(|one| one.written_at > since)
    })
}

async fn overwrite(
    port: &Port,
    shared: &Shared,
    namespace: &Arc<Namespace>,
    key: usize,
    is_put: bool,
) {
    let Ok(read) = store::read(port, namespace, key).await else {
        return;
    };
    let id = namespace.id();
    let is_superseded = port.with(move |cx| {
        let node = best_informed(cx.sim);
        let handles = [FIRST, SECOND].map(|name| node?.namespace(name).ok());
        let mut handles = handles.into_iter().flatten();
        handles.any(|one| one.id() != id && one.policy().role == StoredRole::Primary)
    });
    let is_superseded = is_superseded.await;
    let (number, value, is_explained) = {
        let mut model = shared.lock();
        model.last_value += 1;
        let number = model.last_value;
        let history = model.keys.entry(key).or_default();
        let is_explained =
            read == history.acknowledged || history.unknown.iter().any(|one| one.1 == read);
        let value = is_put.then_some(number);
        history.unknown.push((number, value));
        (number, value, is_explained)
    };
    let result = store::write(port, namespace, key, value).await;
    let line = format!("key {key} of {id}: read {read:?}, wrote {value:?}: {result:?}");
    port.with(move |cx| cx.sim.log(|| line)).await;
    let expected = {
        let mut model = shared.lock();
        let history = model.keys.entry(key).or_default();
        if result
            .as_ref()
            .is_err_and(|error| error.outcome() != Outcome::NotApplied)
        {
            return;
        }
        history.unknown.retain(|one| one.0 != number);
        if result.is_err() {
            return;
        }
        history.written_at = number;
        std::mem::replace(&mut history.acknowledged, value)
    };
    port.with(move |cx| {
        cx.sim.report.switched_writes += 1;
        if is_superseded {
            let what =
                format!("{id} acknowledges write {number} after another namespace has taken over");
            cx.sim.violate(INVARIANT, what);
        } else if !is_explained {
            let what =
                format!("key {key} of {id} is {read:?}, although {expected:?} was acknowledged");
            cx.sim.violate(INVARIANT, what);
        }
    })
    .await;
}
