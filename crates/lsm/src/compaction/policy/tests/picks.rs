//! Tests of the picker's choices for small sets of tables.

use super::*;
use crate::error::{Corruption, CorruptionKind};
use crate::key::{InternalKey, Kind};
use crate::manifest::testing::table;
use crate::options::{Compression, ExpiryFilter};
use crate::sstable::{ExpiryBucket, ExpiryHistogram};

pub(super) fn version(tables: &[(usize, &Arc<Table>)]) -> Version {
    Version::load(
        tables
            .iter()
            .map(|(level, table)| (*level, Arc::clone(table))),
    )
    .unwrap()
}

fn pick_at(version: &Version, now_ms: u64, oldest_snapshot: u64) -> Option<CompactionPlan> {
    let (options, running) = (KeyspaceOptions::default(), InProgress::default());
    let oldest_snapshot = SeqNo::new(oldest_snapshot);
    Picker::new(version, &options, &running, now_ms, oldest_snapshot).pick()
}

pub(super) fn numbers(tables: &[Arc<Table>]) -> Vec<u64> {
    tables.iter().map(|table| table.number.get()).collect()
}

/// Tables are full with 1000 bytes, as many as those of these tests have.
pub(super) fn small_tables() -> KeyspaceOptions {
    KeyspaceOptions {
        table_len: 1000,
        ..KeyspaceOptions::default()
    }
}

/// Of ten entries so many are deletes.
fn with_deletes(number: u64, keys: [u32; 2], deletes: u64) -> Arc<Table> {
    let [from, to] = keys.map(u32::to_be_bytes);
    of(TableMeta {
        deletes,
        ..meta(number, [&from, &to], [1, 1])
    })
}

#[test]
fn tables_go_as_they_are_unless_that_is_dear_later_or_something_could_be_dropped() {
    let others: Vec<_> = (0..11_u32)
        .map(|n| table(10 + u64::from(n), [n; 2], [0, 0]))
        .collect();
    let may_move_with = |options: &KeyspaceOptions, meta: TableMeta, level, below: usize| {
        let moved = of(meta);
        let below = others[..below].iter().map(|table| (6, table));
        let tables: Vec<_> = below.chain([(4, &moved)]).collect();
        let (version, running) = (version(&tables), InProgress::default());
        Picker::new(&version, options, &running, 500, SeqNo::MAX).may_move(&moved, level)
    };
    let mut options = small_tables();
    let may_move = |meta, below| may_move_with(&options, meta, 5, below);
    let [from, to] = [0_u32, 20].map(u32::to_be_bytes);
    let plain = || meta(1, [&from, &to], [1, 1]);
    assert!(may_move(plain(), 0) && may_move(plain(), 10));
    assert!(!may_move(plain(), 11), "more than ten full tables");

    let deletes = || TableMeta {
        deletes: 1,
        ..plain()
    };
    let range_deletes = || TableMeta {
        range_deletes: 1,
        ..plain()
    };
    let expiring = |deadline| TableMeta {
        deadlines: Some((deadline, u64::MAX)),
        ..plain()
    };
    for droppable in [deletes(), range_deletes(), expiring(499)] {
        assert!(!may_move(droppable.clone(), 0) && may_move(droppable, 1));
    }
    assert!(may_move(expiring(500), 0));

    options.bottom_compression = Compression::Zstd(3);
    assert!(may_move_with(&options, plain(), 5, 0));
    assert!(!may_move_with(&options, plain(), 6, 0));
}

#[test]
fn deletes_that_reach_the_bottom_are_dropped_and_not_moved() {
    for (deletes, is_moved) in [(0, true), (1, false)] {
        let version = version(&[(5, &with_deletes(1, [0, 9], deletes))]);
        let (mut options, running) = (small_tables(), InProgress::default());
        options.bottom_compression = options.compression;
        let picker = Picker::new(&version, &options, &running, 0, SeqNo::MAX);
        let kind = picker.pick_for_space().unwrap().kind;
        assert_eq!(kind == CompactionKind::TrivialMove, is_moved);
    }
}

#[test]
fn neighbours_go_along_where_that_rewrites_no_more_below_and_there_is_room() {
    let upper = (1..=5).zip([10, 20, 30, 40, 50]);
    let upper: Vec<_> = upper.map(|(n, key)| table(n, [key; 2], [1, 1])).collect();
    let down = |lower: &[[u32; 2]], space_left: Option<u64>, damaged: Option<usize>| {
        let lower = lower
            .iter()
            .map(|keys| table(10 + u64::from(keys[0]), *keys, [0, 0]));
        let lower: Vec<_> = lower.collect();
        let upper_level = upper.iter().map(|table| (5, table));
        let all: Vec<_> = upper_level.chain(lower.iter().map(|t| (6, t))).collect();
        let (version, options) = (version(&all), small_tables());
        let mut running = InProgress::default();
        if let Some(at) = damaged {
            let damage = Corruption::new("1.sst".as_ref(), 0, CorruptionKind::Checksum);
            running.set_aside(upper[at].number, damage);
        }
        let picker = Picker::new(&version, &options, &running, 0, SeqNo::MAX);
        let picker = Picker {
            space_left,
            ..picker
        };
        let plan = picker.down(5, 2, CompactionKind::Leveled).unwrap();
        numbers(&plan.inputs[0].1)
    };
    assert_eq!(down(&[[0, 60]], None, None), [1, 2, 3, 4, 5]);
    assert_eq!(down(&[[0, 60]], Some(4000), None), [1, 2, 3]);
    assert_eq!(down(&[[0, 29], [30, 60]], None, None), [3, 4, 5]);
    assert_eq!(down(&[[0, 60]], None, Some(3)), [1, 2, 3, 5]);
}

#[test]
fn deletes_rest_before_they_are_driven_down() {
    let below = table(1, [0, 10], [0, 0]);
    let made = 5_000;
    let pick = |deletes, range_deletes, now_ms, rests: bool| {
        let [from, to] = [0_u32, 10].map(u32::to_be_bytes);
        let upper = of(TableMeta {
            deletes,
            range_deletes,
            created_at_ms: made,
            ..meta(2, [&from, &to], [1, 1])
        });
        let (version, options) = (version(&[(5, &upper), (6, &below)]), small_tables());
        let running = InProgress::default();
        let mut picker = Picker::new(&version, &options, &running, now_ms, SeqNo::MAX);
        if !rests {
            picker = picker.without_delay();
        }
        picker.pick().map(|plan| plan.kind)
    };
    let driven_down = Some(CompactionKind::Tombstones);
    for (deletes, range_deletes) in [(5, 0), (0, 1)] {
        let pick = |now_ms, rests| pick(deletes, range_deletes, now_ms, rests);
        assert_eq!(pick(made, true), None);
        assert_eq!(pick(made + MIN_AGE_MS - 1, true), None);
        assert_eq!(pick(made + MIN_AGE_MS, true), driven_down);
        assert_eq!(pick(made - 1, true), driven_down, "made by a wrong clock");
        assert_eq!(pick(made, false), driven_down);
    }
    assert_eq!(pick(4, 0, u64::MAX, true), None, "too few");
}

#[test]
fn for_room_deletes_go_first_and_then_all_that_may_hide_something() {
    let pick = |tables: &[(usize, &Arc<Table>)]| {
        let (version, options) = (version(tables), small_tables());
        let running = InProgress::default();
        let picker = Picker::new(&version, &options, &running, 0, SeqNo::MAX);
        let plan = picker.pick_for_space()?;
        Some((plan.kind, numbers(&plan.inputs[0].1)))
    };
    let lower = [[0, 9], [10, 19]].map(|keys| table(10 + u64::from(keys[0]), keys, [0, 0]));
    let plain = table(1, [0, 5], [1, 1]);
    let of_both =
        |other: &Arc<Table>| pick(&[(5, &plain), (5, other), (6, &lower[0]), (6, &lower[1])]);
    let one_delete = with_deletes(2, [10, 15], 1);
    assert_eq!(
        of_both(&one_delete),
        Some((CompactionKind::Tombstones, vec![2]))
    );
    let without = table(2, [10, 15], [1, 1]);
    let range_delete = of(TableMeta {
        range_deletes: 1,
        ..TableMeta::clone(&without)
    });
    assert_eq!(of_both(&range_delete), of_both(&one_delete));
    assert_eq!(of_both(&without), Some((CompactionKind::Leveled, vec![1])));

    assert_eq!(pick(&[(6, &plain)]), None);
    assert_eq!(pick(&[(6, &one_delete)]), None, "too few to write it anew");
    let half = with_deletes(3, [0, 9], 5);
    assert_eq!(pick(&[(6, &half)]), Some((CompactionKind::Bottom, vec![3])));
}

#[test]
fn a_manual_compaction_takes_what_was_there_when_it_was_wished_for() {
    let request = ManualCompaction {
        start: b"c".to_vec(),
        end: Bound::Included(b"m".to_vec()),
        upto: SeqNo::new(5),
        since: FileNumber::new(9),
        with_history: [].into(),
    };
    let next = |tables: &[(usize, TableMeta)]| {
        let tables = tables
            .iter()
            .map(|(level, meta)| (*level, of(meta.clone())));
        let version = Version::load(tables).unwrap();
        let (options, running) = (small_tables(), InProgress::default());
        match Picker::new(&version, &options, &running, 500, SeqNo::MAX).manual(&request) {
            ManualStep::Run(plan) => numbers(&plan.inputs[0].1),
            ManualStep::Wait => panic!("nothing runs"),
            ManualStep::Done => Vec::new(),
        }
    };
    for level in [0, 5] {
        let outside = (level, meta(1, [b"a", b"b"], [1, 1]));
        let since = (level, meta(2, [b"c", b"d"], [6, 6]));
        let before = (level, meta(3, [b"e", b"f"], [5, 7]));
        let tables = [outside, since, before];
        assert_eq!(next(&tables), [3]);
        assert_eq!(next(&tables[..2]), [0; 0]);
    }

    // What is in the lowest level is written anew only where something goes by that.
    let lowest = |number, first_seq, change: &dyn Fn(&mut TableMeta)| {
        let mut meta = meta(number, [b"c", b"d"], [first_seq, 7]);
        change(&mut meta);
        next(&[(6, meta)])
    };
    let deletes = |meta: &mut TableMeta| meta.deletes = 1;
    assert_eq!(lowest(8, 5, &|_| ()), [0; 0]);
    assert_eq!(lowest(8, 5, &deletes), [8]);
    assert_eq!(lowest(8, 5, &|meta| meta.range_deletes = 1), [8]);
    assert_eq!(lowest(8, 5, &|meta| meta.deadlines = Some((499, 900))), [8]);
    assert_eq!(
        lowest(8, 5, &|meta| meta.deadlines = Some((500, 900))),
        [0; 0]
    );
    assert_eq!(lowest(8, 6, &deletes), [0; 0], "written since");
    assert_eq!(lowest(9, 5, &deletes), [0; 0], "made since");
}

#[test]
fn what_leaves_l0_takes_everything_older_along() {
    // The newest overlaps the second only; that one overlaps the oldest; the fourth stands aside.
    let oldest = table(1, [0, 10], [1, 1]);
    let second = table(2, [10, 20], [2, 2]);
    let aside = table(3, [50, 60], [3, 3]);
    let newest = table(4, [20, 30], [4, 4]);
    let below = table(5, [5, 6], [0, 0]);
    let version = version(&[
        (0, &oldest),
        (0, &second),
        (0, &aside),
        (0, &newest),
        (6, &below),
    ]);
    let options = KeyspaceOptions {
        l0_trigger: 3,
        ..KeyspaceOptions::default()
    };
    let running = InProgress::default();
    let plan = Picker::new(&version, &options, &running, 0, SeqNo::MAX)
        .pick()
        .unwrap();
    let [(0, l0), (6, bottom)] = &*plan.inputs else {
        panic!("{plan:?}");
    };
    assert_eq!(numbers(l0), [4, 2, 1]);
    assert_eq!(numbers(bottom), [5]);
    assert!(plan.is_bottom);
}

#[test]
fn an_expired_table_is_rewritten_once_and_again_after_as_long_as_it_waited() {
    let expiring = |created_at_ms| {
        let keys = [&b"a"[..], b"b"];
        of(TableMeta {
            deadlines: Some((500_000, 1_000_000)),
            created_at_ms,
            ..meta(1, keys, [1, 1])
        })
    };
    let kind_at = |table: &Arc<Table>, now_ms| {
        pick_at(&version(&[(6, table)]), now_ms, 9).map(|plan| plan.kind)
    };
    let fresh = expiring(0);
    assert_eq!(kind_at(&fresh, 1_000_000), None);
    assert_eq!(kind_at(&fresh, 1_000_001), Some(CompactionKind::Expired));
    let tried = expiring(1_200_000);
    assert_eq!(kind_at(&tried, 1_400_000), None);
    assert_eq!(kind_at(&tried, 1_400_001), Some(CompactionKind::Expired));
}

fn expiring(level: usize, buckets: &[(u64, u64)], created_at_ms: u64) -> (usize, Arc<Table>) {
    let buckets = buckets.iter();
    let buckets = buckets.map(|&(deadline, len)| ExpiryBucket { deadline, len });
    let bounds = (500_000, 1 << 50);
    let table = TableMeta {
        deadlines: Some(bounds),
        expiry_histogram: ExpiryHistogram::from_buckets(buckets.collect()).unwrap(),
        created_at_ms,
        ..meta(level as u64 + 1, [b"a", b"b"], [1, 1])
    };
    (level, of(table))
}

#[test]
fn a_table_is_compacted_when_enough_of_it_has_expired() {
    let kind_at = |table: &(usize, Arc<Table>), now_ms| {
        pick_at(&version(&[(table.0, &table.1)]), now_ms, 9).map(|plan| plan.kind)
    };
    // Of 1000 bytes.
    let enough = [(500_000, 200), (600_000, 100), (1 << 50, 700)];
    for level in [6, 0] {
        let table = expiring(level, &enough, 0);
        assert_eq!(kind_at(&table, 600_000), None, "a fifth");
        assert_eq!(kind_at(&table, 600_001), Some(CompactionKind::Expired));
    }
    let young = expiring(6, &enough, 600_000);
    assert_eq!(kind_at(&young, 659_999), None, "it rests first");
    assert_eq!(kind_at(&young, 660_000), Some(CompactionKind::Expired));
    let too_little = expiring(6, &[(500_000, 299), (1 << 50, 700)], 0);
    assert_eq!(kind_at(&too_little, 1 << 40), None);
    let unknown = expiring(6, &[], 0);
    assert_eq!(kind_at(&unknown, 1 << 40), None, "of an earlier build");
    let ahead = expiring(6, &enough, 1 << 45);
    assert_eq!(
        kind_at(&ahead, 600_001),
        Some(CompactionKind::Expired),
        "made by a wrong clock"
    );
}

#[test]
fn what_lies_below_counts_as_it_is_read_too() {
    let kind_with = |level, upper: &[(u64, u64)], lower: &[(u64, u64)], lower_made| {
        let (upper, lower) = (expiring(level, upper, 0), expiring(6, lower, lower_made));
        let version = version(&[(upper.0, &upper.1), (lower.0, &lower.1)]);
        pick_at(&version, 1_000_000, 9).map(|plan| (plan.kind, plan.inputs.len()))
    };
    for level in [0, 5] {
        let half = [(500_000, 500)];
        assert_eq!(kind_with(level, &half, &[], 0), None, "500 of 2000");
        let both = kind_with(level, &half, &[(600_000, 100)], 0);
        assert_eq!(both, Some((CompactionKind::Expired, 2)));
    }
    let young = kind_with(5, &[], &[(600_000, 900)], 999_999);
    assert_eq!(young, None, "what lies above has nothing to give");
}

#[test]
fn what_an_expiry_filter_held_back_is_no_reason_to_ask_it_again() {
    let (_, table) = expiring(6, &[(500_000, 300), (800_000, 300)], 700_000);
    let version = version(&[(6, &table)]);
    let mut options = KeyspaceOptions::default();
    let running = InProgress::default();
    let pick = |options: &KeyspaceOptions, now_ms| {
        let picker = Picker::new(&version, options, &running, now_ms, SeqNo::MAX);
        picker.pick().is_some()
    };
    assert!(pick(&options, 800_000));
    options.expiry_filter = Some(Arc::new(Hold { values: true }));
    assert!(!pick(&options, 800_000) && pick(&options, 800_001));
}

#[test]
fn deletes_at_the_bottom_wait_for_the_snapshot_that_needs_them() {
    let deletes = of(TableMeta {
        range_deletes: 1,
        ..meta(1, [b"a", b"b"], [5, 7])
    });
    let version = version(&[(6, &deletes)]);
    assert!(pick_at(&version, 0, 6).is_none());
    let plan = pick_at(&version, 0, 7).unwrap();
    assert_eq!(plan.kind, CompactionKind::Bottom);
    assert!(plan.is_bottom);
}

/// Lets nothing go, be it with its values or as deletes.
#[derive(Debug)]
struct Hold {
    values: bool,
}

impl ExpiryFilter for Hold {
    fn may_forget(&self, _: &[u8], _: u64) -> bool {
        false
    }

    fn keeps_values(&self) -> bool {
        self.values
    }
}

#[test]
fn deletes_that_an_expiry_filter_may_hold_back_are_not_rewritten_in_a_loop() {
    let held = of(TableMeta {
        deletes: 10,
        created_at_ms: 5,
        ..meta(1, [b"a", b"b"], [5, 7])
    });
    let version = version(&[(6, &held)]);
    let mut options = KeyspaceOptions::default();
    let running = InProgress::default();
    let pick = |options: &KeyspaceOptions, now_ms| {
        Picker::new(&version, options, &running, now_ms, SeqNo::MAX).pick()
    };
    assert!(pick(&options, 6).is_some());
    options.expiry_filter = Some(Arc::new(Hold { values: false }));
    assert!(pick(&options, 6).is_none());
    assert!(pick(&options, 5 + ASK_AGAIN_MS).is_some());
    // One that keeps values holds no deletes.
    options.expiry_filter = Some(Arc::new(Hold { values: true }));
    assert!(pick(&options, 6).is_some());
}

#[test]
fn spans_that_touch_at_an_excluded_end_do_not_overlap() {
    let touching = of(TableMeta {
        largest: InternalKey::new(b"k", SeqNo::MAX, Kind::RangeDelete).to_vec(),
        ..meta(1, [b"a", b"k"], [1, 1])
    });
    let next = of(meta(2, [b"k", b"z"], [1, 1]));
    let (a, b) = (Span::of(&touching), Span::of(&next));
    assert!(!a.overlaps(b) && !b.overlaps(a));
    let both = a.union(b);
    assert_eq!(
        (both.start, both.end),
        (&b"a"[..], Bound::Included(&b"z"[..]))
    );
    assert!(a.is_within(both) && b.is_within(both) && !both.is_within(a));
    let longer = of(meta(3, [b"a", b"k"], [1, 1]));
    assert!(a.is_within(Span::of(&longer)) && !Span::of(&longer).is_within(a));
}

#[test]
fn few_deletes_do_not_rewrite_a_large_level_unless_space_is_low() {
    let (mut upper, mut lower) = (meta(1, [b"a", b"z"], [2, 2]), meta(2, [b"a", b"z"], [1, 1]));
    upper.deletes = upper.entries;
    for (times, is_due) in [(DELETES_ONE_IN, true), (2 * DELETES_ONE_IN, false)] {
        lower.entries = times * upper.deletes;
        let upper = of(upper.clone());
        let version = version(&[(5, &upper), (6, &of(lower.clone()))]);
        let (options, running) = (small_tables(), InProgress::default());
        let picker = Picker::new(&version, &options, &running, MIN_AGE_MS, SeqNo::MAX);
        assert_eq!(picker.has_many_tombstones(5, &upper), is_due);
        assert!(picker.within(u64::MAX).has_many_tombstones(5, &upper));
    }
}

#[test]
fn deletes_that_clear_an_eighth_of_what_lies_below_do_not_rest() {
    let (mut upper, mut lower) = (meta(1, [b"a", b"z"], [2, 2]), meta(2, [b"a", b"z"], [1, 1]));
    (upper.deletes, upper.entries) = (CLEARING_DELETES, CLEARING_DELETES);
    for (times, weigh) in [(8, true), (9, false)] {
        lower.entries = times * CLEARING_DELETES;
        let upper = of(upper.clone());
        let version = version(&[(5, &upper), (6, &of(lower.clone()))]);
        let (options, running) = (small_tables(), InProgress::default());
        let picker = Picker::new(&version, &options, &running, 0, SeqNo::MAX);
        assert_eq!(picker.has_many_tombstones(5, &upper), weigh);
    }
}

#[test]
fn a_version_without_work_is_left_alone_for_a_while() {
    let [quiet, other] = [0; 2].map(|_| Arc::new(Version::default()));
    let (mut running, until) = (InProgress::default(), std::time::Duration::from_secs(2));
    running.note_quiet(&quiet, until);
    assert!(running.is_quiet(&quiet, until / 2));
    assert!(!running.is_quiet(&quiet, until) && !running.is_quiet(&other, until / 2));
}

#[test]
fn l0_gathers_three_times_as_much_while_writes_go_on_unless_that_holds_writers_back() {
    let goes_down = |options: &KeyspaceOptions, depth, is_written, now_ms| {
        let tables: Vec<_> = (1..=depth).map(|n| table(n, [0, 9], [n, n])).collect();
        let version = version(&tables.iter().map(|table| (0, table)).collect::<Vec<_>>());
        let running = InProgress::default();
        let picker = Picker::new(&version, options, &running, now_ms, SeqNo::MAX);
        picker.while_written(is_written).pick().is_some()
    };
    let mut options = KeyspaceOptions::default();
    assert!(goes_down(&options, 4, false, 0));
    assert!(!goes_down(&options, 11, true, GATHERS_MS - 1));
    assert!(goes_down(&options, 4, true, GATHERS_MS));
    assert!(goes_down(&options, 12, true, 0));
    options.l0_stop = 5;
    assert!(goes_down(&options, 5, true, 0));
}
