//! Tests of reading a segment at the edges of the read window and of the file.

use ringwood_env::OpenMode;
use ringwood_env::faulty::{BadSector, Operation};

use super::*;
use crate::wal::segment_reader::{READ_LEN, SegmentReader};

const LONG: u64 = 2 * READ_LEN as u64;

/// Tests wal-3. If recovery missed a later watermark, it would mistake corruption for a torn tail.
#[test]
fn frame_after_a_large_hole_is_found_at_any_read_boundary() {
    for hole_len in (READ_LEN - 24..READ_LEN + 24).step_by(8) {
        let mut log = Log::of_segments(LONG);
        log.put_bytes(hole_len - FRAME_HEADER_LEN, Buffered);
        log.put_bytes(8, Buffered);
        spoil(&log.disk, &log.live[0], PAGE_LEN + 8);
        let torn = log.recover().unwrap().1.torn.unwrap();
        let end = log.writer.position().offset;
        assert_eq!(torn.skipped_bytes, end - FIRST_FRAME, "{hole_len}");
    }
}

#[test]
fn recovery_stops_reading_at_the_close_mark() {
    let mut log = Log::of_segments(LONG);
    log.put_bytes(100, Synced);
    let path = log.live[0].path.display().to_string();
    log.disk.set_plan(FaultPlan {
        bad_sectors: vec![BadSector {
            path,
            offset: LONG - 1,
        }],
        ..FaultPlan::default()
    });
    assert!(matches!(log.recover(), Err(Error::Io { .. })));
    log.writer.close(1).unwrap();
    assert!(log.recover().unwrap().1.clean_close);
}

#[test]
fn segment_truncated_before_or_during_a_read_is_an_error() {
    let log = small_log();
    let (segment, cut) = (&log.live[0], FIRST_FRAME + 10);
    let open = || SegmentReader::open(&log.disk, segment, Vec::new());
    let mut reader = open().unwrap();
    let file = log.disk.open(&segment.path, OpenMode::Write).unwrap();
    file.set_len(cut).unwrap();
    let expected = Corruption::new(&segment.path, cut, CorruptionKind::Truncated);
    for error in [reader.frame(FIRST_FRAME).unwrap_err(), open().unwrap_err()] {
        assert_eq!(corruption(Err(error)), expected);
    }
}

#[test]
fn wal_7_corrupt_byte_below_the_watermark_is_corrected_on_disk() {
    for at in [20, FRAME_HEADER_LEN + 20] {
        let mut log = Log::of_segments(SEGMENT_LEN);
        log.put_bytes(100, Synced);
        log.put_bytes(100, Synced);
        let written = log.disk.durable_snapshot();
        log.disk.flip(&log.live[0].path, PAGE_LEN + at, 0);
        assert_eq!(log.recover().unwrap().0, log.groups);
        assert!(log.disk.durable_snapshot() == written);
    }
}

/// Tests wal-3 for a log that was opened without a segment because the disk was full. Its first
/// frame must not mark itself as durable.
#[test]
fn first_frame_of_a_log_opened_without_a_segment_may_be_torn() {
    for is_new in [false, true] {
        let mut log = Log::of_segments(SEGMENT_LEN);
        log.put_bytes(100, Synced);
        let end = log.writer.position();
        log.live[0].end = Some(end.offset);
        log.live.retain(|_| !is_new);
        let after = (!is_new).then_some(end);
        log.writer = LogWriter::without_segment(FileNumber::new(2), after, SeqNo::new(2));
        log.next_number = 3;
        log.put_bytes(100, Synced);
        assert_eq!(log.recover().unwrap().0.last(), log.groups.last());
        spoil(&log.disk, &live_segment(3), PAGE_LEN + FRAME_HEADER_LEN);
        assert!(log.recover().unwrap().1.torn.is_some());
    }
}

#[test]
fn tail_ignores_a_failed_sync_only_on_a_read_only_file_system() {
    let log = small_log();
    for (fault, goes_on) in [(Fault::ReadOnly, true), (Fault::Io, false)] {
        log.disk
            .set_plan(FaultPlan::fail(Failure::once(Class::Syncs, 1, fault)));
        assert_eq!(Tail::sync(&log.disk, &log.live[0]).is_ok(), goes_on);
    }
}

#[test]
fn wal_6_parallel_recovery_replays_corrects_and_syncs_the_log() {
    let mut log = Log::of_segments(SEGMENT_LEN);
    for _ in 0..3 {
        log.put_bytes(100, Buffered);
    }
    log.disk.flip(&log.live[0].path, PAGE_LEN + 80, 0);
    let mut replayed = 0;
    let recovered = recover_in_parallel(&log.disk, &log.live(), &mut |_| {
        replayed += 1;
        Ok(())
    });
    assert_eq!((replayed, recovered.unwrap().corrected.len()), (3, 1));
    log.disk.crash(CrashMode::LoseAll);
    let (groups, recovered) = log.recover().unwrap();
    assert_eq!((groups, recovered.corrected.len()), (log.groups, 0));
}

/// Tests wal-6. Without the error, the store would continue after changes that it has not replayed.
#[test]
fn parallel_recovery_fails_if_its_two_readers_see_different_logs() {
    let mut log = Log::of_segments(SEGMENT_LEN);
    log.put_bytes(100, Buffered);
    log.rotate().unwrap();
    log.put_bytes(100, Buffered);
    let syncs = || {
        let calls = log.disk.trace().into_iter();
        calls
            .filter(|call| call.operation == Operation::Sync)
            .count()
    };
    let before = syncs();
    let recovered = recover_in_parallel(&log.disk, &log.live(), &mut |_| {
        while syncs() < before + 2 {
            std::thread::yield_now();
        }
        spoil(&log.disk, &log.live[1], PAGE_LEN + FRAME_HEADER_LEN);
        Ok(())
    });
    assert!(matches!(recovered, Err(Error::Io { .. })));
}
