//! Tests of the merge within L0 that runs shortly before writes would stall.

use std::ops::Range;

use super::*;

const TABLE_ENTRIES: u32 = 10;
/// Seven eighths of the `l0_stop` of these tests.
const NEAR_STALL: u32 = 21;

/// Returns a tree with `depth` sublevels. `keys` gives the keys of each flush.
fn tree_with(depth: u32, keys: impl Fn(u32) -> Range<u32>) -> Tree {
    let mut tree = Tree::new(TABLE_ENTRIES.into());
    tree.options.l0_stop = 24;
    for flush in 0..depth {
        tree.flush(keys(flush).map(|key| (key, true)));
    }
    assert_eq!(tree.version.sublevels().len(), depth as usize);
    tree
}

/// Returns the number of merged tables if all flushes write the same keys.
fn merged_tables(depth: u32, tables_per_flush: u32) -> Option<usize> {
    let tree = tree_with(depth, |_| 0..tables_per_flush * TABLE_ENTRIES);
    let plan = tree.picker().pick_before_stall()?;
    assert_eq!(plan.kind, CompactionKind::IntraL0);
    Some(plan.tables().count())
}

#[test]
fn merge_starts_near_a_stall_and_reads_at_most_eight_tables() {
    assert_eq!(merged_tables(NEAR_STALL - 1, 1), None);
    assert_eq!(merged_tables(NEAR_STALL, 1), Some(8));
}

#[test]
fn merge_exceeds_its_size_limit_if_no_smaller_one_helps() {
    assert!(merged_tables(NEAR_STALL, 5) > Some(8));
}

#[test]
fn merge_needs_three_tables_that_overlap_at_one_key() {
    for (overlapping, is_merged) in [(2, false), (3, true)] {
        let tree = tree_with(NEAR_STALL, |flush| flush..flush + overlapping);
        assert_eq!(tree.picker().pick_before_stall().is_some(), is_merged);
    }
}
