//! `SCAN` in a script.
//!
//! Pages follow the order of the keys. A cursor must survive Lua's `tonumber` and `tostring`, which keep 14
//! digits, so it is only a hash of the next key. The process remembers the keys of its recent cursors. For a
//! cursor from another node, the scan searches for the key. If that is gone, the scan starts again, and
//! repeats some keys as Redis may.

use std::collections::BTreeMap;
use std::mem;
use std::ops::ControlFlow;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use ringwood_strong::model::KeyRange;
use ringwood_wire::Encoded;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::collection::Shape;
use crate::command::ScanOptions;
use crate::interpreter::db::{Db, Outcome};
use crate::resp::Reply;
use crate::script::Caller;

/// A page examines at least this many keys, so that a loop needs few pages.
const PAGE_KEYS_MIN: u64 = 1000;
const CURSOR_BITS: u32 = 46;
/// The maximum memory of one generation of positions, and that of a position apart from its key.
const GENERATION_LEN_MAX: usize = 1 << 20;
const POSITION_OVERHEAD: usize = 96;

static POSITIONS: Mutex<Positions> = Mutex::new(Positions {
    young: BTreeMap::new(),
    old: BTreeMap::new(),
    young_len: 0,
});

/// The next key for each recent cursor, by the seed of its caller and the cursor.
struct Positions {
    young: BTreeMap<(u64, u64), Bytes>,
    old: BTreeMap<(u64, u64), Bytes>,
    young_len: usize,
}

pub(super) fn run(db: &Db<'_>, caller: &Caller, cursor: u64, options: &ScanOptions) -> Outcome {
    let (own, wanted) = (&caller.prefix[..], options.pattern.prefix());
    let prefix = if wanted.starts_with(own) { wanted } else { own };
    let mut range = KeyRange::prefix(Bytes::copy_from_slice(prefix));
    // The seed keeps the cursors of different tenants apart.
    let namespace = caller.realm.as_ref().map(|realm| realm.namespace.clone());
    let seed = xxh3_64(&(namespace, caller.prefix.clone()).to_vec());
    if cursor != 0
        && let Some(start) = find(db, &range, seed, cursor)?
    {
        range.start = range.start.max(start);
    }
    let (mut page, mut next, mut charged) = (Vec::new(), 0, Ok(()));
    let mut left = options.count.max(PAGE_KEYS_MIN);
    db.store().keys(&range, &mut |key, kind| {
        if left == 0 || charged.is_err() {
            next = Positions::lock().issue(seed, key);
            return ControlFlow::Break(());
        }
        left -= 1;
        if options.accepts(key, Shape::of(kind).map_or("string", Shape::name)) {
            charged = db.charge(key.len() + size_of::<Reply>());
            page.push(Bytes::copy_from_slice(key).into());
        }
        ControlFlow::Continue(())
    })?;
    charged.and(Ok(Reply::Array(vec![
        Reply::bulk(next.to_string()),
        Reply::Array(page),
    ])))
}

/// Returns the key at which `cursor` continues.
fn find(db: &Db<'_>, range: &KeyRange, seed: u64, cursor: u64) -> Outcome<Option<Bytes>> {
    let mut found = Positions::lock().get((seed, cursor));
    if found.is_none() {
        db.store().keys(range, &mut |key, _| {
            if cursor_of(seed, key) != cursor {
                return ControlFlow::Continue(());
            }
            found = Some(Bytes::copy_from_slice(key));
            ControlFlow::Break(())
        })?;
    }
    Ok(found)
}

fn cursor_of(seed: u64, key: &[u8]) -> u64 {
    (xxh3_64_with_seed(key, seed) >> (u64::BITS - CURSOR_BITS)).max(1)
}

impl Positions {
    fn lock() -> MutexGuard<'static, Self> {
        POSITIONS.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn issue(&mut self, seed: u64, key: &[u8]) -> u64 {
        if self.young_len > GENERATION_LEN_MAX {
            (self.old, self.young_len) = (mem::take(&mut self.young), 0);
        }
        let cursor = cursor_of(seed, key);
        self.young
            .insert((seed, cursor), Bytes::copy_from_slice(key));
        self.young_len += POSITION_OVERHEAD + key.len();
        cursor
    }

    fn get(&self, id: (u64, u64)) -> Option<Bytes> {
        self.young.get(&id).or_else(|| self.old.get(&id)).cloned()
    }
}

#[cfg(test)]
mod tests {
    use ringwood_strong::program::{Head, MemoryStore, Store};

    use super::*;

    #[test]
    fn cursor_of_another_process_is_found_by_its_key() {
        let mut store = MemoryStore::new(1);
        for key in ["a", "b", "c"] {
            store.put(&key.into(), Head::default()).unwrap();
        }
        let db = Db::new(&mut store);
        let position = |key| find(&db, &KeyRange::ALL, 7, cursor_of(7, key)).unwrap();
        assert_eq!([position(b"b"), position(b"x")], [Some("b".into()), None]);
    }
}
