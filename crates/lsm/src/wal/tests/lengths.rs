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

/// Fills the current segment at `now`. Returns the next segment's size as a multiple of
/// `FIRST_LEN`.
fn fill(pool: &mut SegmentPool, now: Duration) -> u64 {
    pool.note(OLD, pool.next_len());
    pool.begun(Some(OLD), now);
    pool.next_len() / FIRST_LEN
}

#[test]
fn segment_size_targets_four_seconds_and_changes_at_most_fourfold() {
    let (mut pool, mut now) = (pool(), Duration::ZERO);
    let lens = [0, 2, 4, 0, 0, 8, 100, 100, 100].map(|lasted| {
        now += lasted * SECOND;
        fill(&mut pool, now)
    });
    assert_eq!(lens, [4, 8, 8, 32, 64, 32, 8, 2, 1]);
}

#[test]
fn segment_size_is_stable_when_the_rate_is_near_a_threshold() {
    let (mut pool, mut now) = (pool(), Duration::ZERO);
    let lens = [0, 3900, 4100, 3100, 2900, 7900].map(|lasted_ms| {
        now += Duration::from_millis(lasted_ms);
        fill(&mut pool, now)
    });
    assert_eq!(lens, [4, 4, 4, 4, 8, 8]);
}

#[test]
fn zero_filling_is_synced_in_pieces() {
    let disk = FaultyDisk::new(0);
    Segment::prepare(&disk, Path::new(""), OLD, 12 << 20, 1, Synced).unwrap();
    let calls = disk.trace().into_iter();
    let syncs = calls.filter(|call| call.operation == Operation::Sync);
    assert_eq!(syncs.count(), 3);
}

#[test]
fn large_log_gets_larger_segments_even_at_a_low_write_rate() {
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
fn obsolete_segments_are_dropped_once_they_are_too_small() {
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
fn large_group_gets_the_smallest_segment_that_fits_it() {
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
fn next_segment_is_needed_when_the_current_one_is_a_quarter_full() {
    let mut log = Log::of_segments(8 * PAGE_LEN as u64);
    assert!(!log.writer.needs_successor());
    log.put_bytes(100, Synced);
    assert!(log.writer.needs_successor());
}

#[test]
fn preparation_fails_on_io_errors_but_works_without_direct_io() {
    let mut log = Log::of_segments(SEGMENT_LEN);
    for (call, nth) in [(Operation::Remove, 1), (Operation::Open, 2)] {
        let failure = Failure::once(Class::Only(call), nth, Fault::Io);
        log.disk.set_plan(FaultPlan::fail(failure));
        assert!(log.rotate().is_err(), "{call:?}");
    }
    log.disk.refuse_direct(true);
    log.rotate().unwrap();
}
