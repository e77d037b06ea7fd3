//! When the garbage of value logs has its turn.

use super::*;
use crate::manifest::{ValueLog, ValueLogs};
use crate::options::ValueLogOptions;
use crate::sstable::ValueLogMeta;

const LOG: FileNumber = FileNumber::new(9);
const LIVE_LEN: u64 = 10_000;

/// A table of deletes above one that points into a log with so many bytes of garbage.
fn version(garbage_len: u64) -> Version {
    let (mut upper, mut lower) = (meta(1, [b"a", b"z"], [2, 2]), meta(2, [b"a", b"z"], [1, 1]));
    upper.deletes = upper.entries;
    lower.references.add(LOG, LIVE_LEN);
    let tables = [(5, of(upper)), (6, of(lower))];
    let len = LIVE_LEN + garbage_len;
    let log = ValueLog::new(Arc::new(ValueLogMeta { number: LOG, len }), Arc::default());
    let (logs, _) = ValueLogs::default().with([log], &tables, &[]);
    Version::load(tables).unwrap().pointing_into(logs)
}

fn a_fifth_may_be_garbage() -> KeyspaceOptions {
    KeyspaceOptions {
        value_log: Some(ValueLogOptions {
            garbage_percent: 20,
            ..ValueLogOptions::default()
        }),
        ..KeyspaceOptions::default()
    }
}

#[test]
fn garbage_is_what_no_table_points_to() {
    let version = version(3 * LIVE_LEN);
    assert_eq!(version.value_logs().len(), 4 * LIVE_LEN);
    let usage = version.value_logs().get(LOG).unwrap();
    assert_eq!(usage.garbage(), 0.75);
    assert_eq!(
        usage.cost(),
        11.0 / 30.0,
        "its values and their table are written"
    );
}

#[test]
fn garbage_goes_before_other_work_once_there_is_twice_too_much() {
    let (options, running) = (a_fifth_may_be_garbage(), InProgress::default());
    for (garbage_len, is_first) in [(LIVE_LEN / 2, false), (LIVE_LEN, true)] {
        let version = version(garbage_len);
        let plan = Picker::new(&version, &options, &running, REST_MS, SeqNo::MAX).pick();
        assert_eq!(plan.unwrap().kind == CompactionKind::Collect(LOG), is_first);
    }
}

#[test]
fn values_move_along_with_a_compaction_only_where_there_is_room() {
    let (options, running) = (a_fifth_may_be_garbage(), InProgress::default());
    let version = version(LIVE_LEN);
    let plan = |room| {
        let picker = Picker::new(&version, &options, &running, 0, SeqNo::MAX);
        Picker { room, ..picker }
            .down(5, 0, CompactionKind::Leveled)
            .unwrap()
    };
    let needed = plan(None).input_len();
    assert_eq!(plan(Some(needed)).drained.len(), LIVE_LEN);
    assert_eq!(plan(Some(needed - 1)).drained.len(), 0);
}
