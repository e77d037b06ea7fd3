//! Tests that the log performs no unnecessary I/O.

use ringwood_env::faulty::Operation::{self, Open, Read, Sync, Write};

use super::*;

fn calls_of(log: &mut Log, act: impl FnOnce(&mut Log)) -> Vec<Operation> {
    let before = log.disk.operations();
    act(log);
    let calls = log
        .disk
        .trace()
        .into_iter()
        .filter(|call| call.index > before);
    calls.map(|call| call.operation).collect()
}

#[test]
fn wal_5_synced_group_is_one_direct_write_unless_buffered_groups_are_unsynced() {
    let mut log = Log::of_segments(SEGMENT_LEN);
    let put = |log: &mut Log| log.put_bytes(100, Synced);
    log.put_bytes(100, Buffered);
    assert_eq!(calls_of(&mut log, put), [Write, Sync]);
    assert_eq!(calls_of(&mut log, put), [Write]);
}

#[test]
fn buffered_groups_fill_new_pages_once() {
    let mut log = Log::of_segments(SEGMENT_LEN);
    let written = [0; 2].map(|_| {
        log.put_bytes(1000 - FRAME_HEADER_LEN, Buffered);
        log.writer.statistics().bytes_written
    });
    assert_eq!(written, [12 << 10, (12 << 10) + 1000]);
}

#[test]
fn sync_skips_only_released_segments() {
    let mut log = Log::of_segments(SEGMENT_LEN);
    for _ in 0..2 {
        log.put_bytes(100, Buffered);
        log.rotate().unwrap();
    }
    log.drop_oldest();
    assert_eq!(
        calls_of(&mut log, |log| log.sync().unwrap()),
        [Write, Sync, Sync]
    );
    log.disk.crash(CrashMode::LoseAll);
    assert_eq!(log.recover().unwrap().0, log.groups);
}

#[test]
fn wal_6_recovery_rewrites_unsynced_frames_in_one_write_and_only_reads_sealed_ones() {
    let mut log = Log::of_segments(SEGMENT_LEN);
    for _ in 0..3 {
        log.put_bytes(1000, Buffered);
    }
    let recover = |log: &mut Log| assert_eq!(log.recover().unwrap().0, log.groups);
    let mut changes = calls_of(&mut log, recover);
    changes.retain(|call| !Class::Reads.contains(*call));
    assert_eq!(changes, [Write, Sync]);
    log.live[0].end = Some(log.writer.position().offset);
    assert_eq!(calls_of(&mut log, recover), [Open, Read, Read]);
}

#[test]
fn new_segment_is_zero_filled_only_for_synced_writes_or_without_preallocation() {
    let writes_of_the_next = |first, fault: Option<Fault>| {
        let mut log = Log::of_segments(SEGMENT_LEN);
        log.put_bytes(100, first);
        log.put_bytes(100, Buffered);
        log.pool.expect(log.writer.durability());
        let failure = fault.map(|fault| Failure::once(Class::Only(Operation::SetLen), 1, fault));
        log.disk
            .set_plan(failure.map(FaultPlan::fail).unwrap_or_default());
        let calls = calls_of(&mut log, |log| drop(log.rotate()));
        calls.into_iter().filter(|call| *call == Write).count()
    };
    assert_eq!(writes_of_the_next(Buffered, None), 1, "its header");
    assert_eq!(writes_of_the_next(Synced, None), 2);
    assert_eq!(writes_of_the_next(Buffered, Some(Fault::Unsupported)), 2);
    assert_eq!(writes_of_the_next(Buffered, Some(Fault::NoSpace)), 0);
}
