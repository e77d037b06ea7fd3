//! Tests that the segment size adapts to the write rate.

use std::time::Duration;

use ringwood_env::faulty::Operation;

use super::*;

const OLD: FileNumber = FileNumber::new(7);
const SECOND: Duration = Duration::from_secs(1);

fn pool() -> SegmentPool {
    let (disk, random) = (Arc::new(FaultyDisk::new(0)), Arc::new(SeededRandom::new(0)));
    SegmentPool::new(disk, random, Path::new(""), 64 * FIRST_LEN, 8 * FIRST_LEN)
}

/// A segment of the pool's length is full at `now`; how many times the first the next one is.
fn fill(pool: &mut SegmentPool, now: Duration) -> u64 {
    pool.note(OLD, pool.next_len());
    pool.begun(Some(OLD), now);
    pool.next_len() / FIRST_LEN
}

#[test]
fn segments_last_four_seconds_and_change_fourfold_at_most() {
    let (mut pool, mut now) = (pool(), Duration::ZERO);
    let lens = [0, 2, 4, 0, 0, 8, 100, 100, 100].map(|lasted| {
        now += lasted * SECOND;
        fill(&mut pool, now)
    });
    assert_eq!(lens, [4, 8, 8, 32, 64, 32, 8, 2, 1]);
}

#[test]
fn segments_keep_their_length_where_the_rate_is_near_a_step() {
    let (mut pool, mut now) = (pool(), Duration::ZERO);
    let lens = [0, 3900, 4100, 3100, 2900, 7900].map(|lasted_ms| {
        now += Duration::from_millis(lasted_ms);
        fill(&mut pool, now)
    });
    assert_eq!(lens, [4, 4, 4, 4, 8, 8]);
}

#[test]
fn zeros_are_synced_piece_by_piece() {
    let disk = FaultyDisk::new(0);
    Segment::prepare(&disk, Path::new(""), OLD, 12 << 20, 1, Synced).unwrap();
    let calls = disk.trace().into_iter();
    let syncs = calls.filter(|call| call.operation == Operation::Sync);
    assert_eq!(syncs.count(), 3);
}

#[test]
fn a_long_log_gets_longer_segments_however_slowly_it_grows() {
    let mut pool = pool();
    for number in 0..64 {
        pool.note(FileNumber::new(number), FIRST_LEN);
    }
    assert_eq!(fill(&mut pool, 100 * SECOND), 4);
}

#[test]
fn space_kept_for_a_higher_rate_is_released_after_thirty_seconds() {
    let mut pool = pool();
    assert!(!pool.is_idle(30 * SECOND) && !pool.has_obsolete());
    assert!(pool.retire(OLD, FIRST_LEN) && pool.has_obsolete());
    assert!(pool.is_idle(30 * SECOND) && !pool.is_idle(29 * SECOND));
    assert_eq!(pool.shrink(), [OLD]);

    assert_eq!(fill(&mut pool, SECOND), 4);
    assert!(pool.is_idle(31 * SECOND) && !pool.is_idle(30 * SECOND));
    assert_eq!((pool.shrink(), pool.next_len()), (vec![], FIRST_LEN));
}

#[test]
fn obsolete_segments_go_once_the_log_has_outgrown_them() {
    let mut pool = pool();
    assert!(pool.retire(OLD, FIRST_LEN));
    assert_eq!(fill(&mut pool, SECOND), 4);
    assert_eq!(pool.misfits(), []);
    assert_eq!(fill(&mut pool, 3 * SECOND), 8);
    assert_eq!(pool.misfits(), [OLD]);
    assert!(!pool.holds(OLD));
}

#[test]
fn obsolete_segments_are_limited_by_their_total_size() {
    let mut pool = pool();
    let kept = [(1, 8), (2, 4), (3, 2), (4, 4), (5, 2), (6, 1)]
        .map(|(number, len)| pool.retire(FileNumber::new(number), len * FIRST_LEN));
    assert_eq!(kept, [false, true, true, false, true, false]);
}

#[test]
fn truncated_segments_are_not_recycled() {
    for len in [0, FIRST_LEN / 2, FIRST_LEN + 1] {
        assert!(!pool().retire(OLD, len), "{len}");
    }
}

#[test]
fn a_long_group_gets_the_shortest_segment_that_takes_it() {
    let filling = 300 * PAGE_LEN - FRAME_HEADER_LEN;
    for payload_len in [filling, filling + 1] {
        let mut log = Log::of_segments(SEGMENT_LEN);
        let segment = log
            .pool
            .begin(OLD, segment_len_for(payload_len))
            .run()
            .unwrap();
        let len = log.disk.read_file(&segment.path).unwrap().len() as u64;
        assert!((payload_len..payload_len + PAGE_LEN).contains(&payload_len_max(len)));
    }
}

#[test]
fn the_next_segment_is_due_at_a_quarter_of_this_one() {
    let mut log = Log::of_segments(8 * PAGE_LEN as u64);
    assert!(!log.writer.needs_successor());
    log.put_bytes(100, Synced);
    assert!(log.writer.needs_successor());
}

#[test]
fn a_segment_is_made_without_direct_writes_but_not_past_a_failure() {
    let mut log = Log::of_segments(SEGMENT_LEN);
    for (call, nth) in [(Operation::Remove, 1), (Operation::Open, 2)] {
        let failure = Failure::once(Class::Only(call), nth, Fault::Io);
        log.disk.set_plan(FaultPlan::fail(failure));
        assert!(log.rotate().is_err(), "{call:?}");
    }
    log.disk.refuse_direct(true);
    log.rotate().unwrap();
}
