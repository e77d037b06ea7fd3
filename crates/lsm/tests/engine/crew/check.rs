//! Compares the store's contents with the models, allowing for values that expire during a read.

use std::ops::Bound;

use ringwood_lsm::{Db, Keyspace, Snapshot};

use super::writer::Writer;
use crate::oracle::model::{Entry, State};
use crate::oracle::world::{ALL, Found, walk};
use crate::store_kit::read_at;

/// Runs `read`, and returns its result with the store's time before and after.
pub fn timed<T>(db: &Db, read: impl FnOnce() -> T) -> (T, u64, u64) {
    let before = db.now();
    let shown = read();
    (shown, before, db.now())
}

/// T1, T3, T4: compares `found` with the sorted entries that were visible before the read. Entries
/// that have expired by `after` may be missing.
pub fn compare<'a>(
    what: &str,
    expected: impl Iterator<Item = (&'a Vec<u8>, &'a Entry)>,
    found: &Found,
    after: u64,
) {
    let mut found = found.iter().peekable();
    for (key, entry) in expected {
        let next = found.next_if(|(found, ..)| found == key);
        if next.is_none() && !entry.is_visible(after) {
            continue;
        }
        let shown = next.map(|(_, value, deadline)| (&value[..], *deadline));
        let key = key.escape_ascii();
        assert!(
            shown == Some((&entry.value[..], entry.deadline)),
            "{what}: {key} is {shown:?}, not {entry:?}"
        );
    }
    let more = found.next();
    assert!(more.is_none(), "{what}: nobody wrote {more:?}");
}

/// Checks a range of one keyspace against `states`, which must be in writer order.
pub fn compare_range(
    db: &Db,
    space: &Keyspace,
    bounds: (Bound<&[u8]>, Bound<&[u8]>),
    snapshot: Option<&Snapshot>,
    states: &[&State],
) {
    let options = read_at(snapshot);
    for forward in [true, false] {
        let read = || walk(space, bounds, &options, forward).unwrap();
        let (found, before, after) = timed(db, read);
        let expected = states
            .iter()
            .flat_map(|state| state.range(space.id().number(), bounds, before));
        let what = format!("{}, forward {forward}", space.name());
        compare(&what, expected, &found, after);
    }
}

/// T3, T4: checks the whole store against the models. Either no writer is running, or `snapshot`
/// was taken while none was.
pub fn compare_all<'a>(
    db: &Db,
    spaces: impl Iterator<Item = &'a Keyspace>,
    snapshot: Option<&Snapshot>,
    states: &[&State],
) {
    for space in spaces {
        compare_range(db, space, ALL, snapshot, states);
    }
}

/// Returns the current model of each writer.
pub fn states(writers: &[Writer]) -> Vec<&State> {
    writers.iter().map(|writer| &writer.state).collect()
}
