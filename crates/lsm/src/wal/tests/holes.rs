//! Tests of salvaging a corrupt log and of the losses that it reports.

use super::*;
use crate::wal::salvage::LostFrames;

/// Returns a log of two segments. Each has three groups of one change, on pages 1 to 3.
fn six_groups() -> Log {
    let mut log = Log::of_segments(SEGMENT_LEN);
    for _ in 0..6 {
        log.put_bytes(100, Synced);
    }
    log
}

/// Salvages the log, and returns the saved sequence numbers and the reported losses.
fn saved(disk: &FaultyDisk, live: &[LiveSegment]) -> (Vec<u64>, Vec<LostFrames>) {
    let mut seqs = Vec::new();
    let salvaged = salvage(disk, live, &mut |frame| {
        seqs.push(frame.first_seq.get());
        Ok(())
    });
    (seqs, salvaged.unwrap().lost)
}

fn wipe(log: &Log, segment: usize, page: usize) {
    let path = &log.live[segment].path;
    let mut bytes = log.disk.read_file(path).unwrap();
    bytes[page * PAGE_LEN..][..PAGE_LEN].fill(0);
    log.disk.write_file(path, bytes);
}

fn lost(
    segment: &LiveSegment,
    pages: Range<u64>,
    kind: CorruptionKind,
    entries: Option<u64>,
) -> Vec<LostFrames> {
    vec![LostFrames {
        file: segment.path.clone(),
        bytes: pages.start * PAGE_LEN as u64..pages.end * PAGE_LEN as u64,
        kind,
        entries,
    }]
}

#[test]
fn zeroed_last_frame_is_detected_from_the_next_segment() {
    let log = six_groups();
    wipe(&log, 0, 3);
    let lost = lost(&log.live[0], 3..3, CorruptionKind::MissingRecord, Some(1));
    assert_eq!(saved(&log.disk, &log.live()), (vec![1, 2, 4, 5, 6], lost));
}

#[test]
fn hole_at_the_start_of_a_segment_is_not_attributed_to_the_previous_one() {
    let log = six_groups();
    wipe(&log, 1, 1);
    wipe(&log, 1, 2);
    let lost = lost(&log.live[1], 1..3, CorruptionKind::Checksum, Some(2));
    assert_eq!(saved(&log.disk, &log.live()), (vec![1, 2, 3, 6], lost));
}

#[test]
fn zeroed_last_frame_of_the_log_is_detected_only_with_a_seal() {
    let mut log = six_groups();
    wipe(&log, 1, 3);
    assert_eq!(saved(&log.disk, &log.live()).1, []);
    log.live[1].end = Some(log.writer.position().offset);
    let lost = lost(&log.live[1], 3..4, CorruptionKind::Checksum, None);
    assert_eq!(saved(&log.disk, &log.live()).1, lost);
}

#[test]
fn corrupt_last_frame_is_reported_as_lost() {
    for at in [20, FRAME_HEADER_LEN + 20] {
        let log = six_groups();
        spoil(&log.disk, &log.live[1], 3 * PAGE_LEN + at);
        let lost = lost(&log.live[1], 3..6, CorruptionKind::Checksum, None);
        assert_eq!(saved(&log.disk, &log.live()), (vec![1, 2, 3, 4, 5], lost));
    }
}

#[test]
fn salvage_of_a_truncated_segment_keeps_every_complete_frame() {
    let mut log = Log::of_segments(SEGMENT_LEN);
    log.put_bytes(101, Buffered);
    log.put_bytes(101, Buffered);
    log.sync().unwrap();
    let path = &log.live[0].path;
    let bytes = log.disk.read_file(path).unwrap();
    // The third frame is the sync mark.
    for (before, frame) in frames(&log.disk, &log.live[0]).into_iter().enumerate() {
        for (whole, missing) in [
            (before, frame.start..frame.end - 1),
            (before + 1, frame.end..frame.end),
        ] {
            log.disk.write_file(path, &bytes[..missing.end]);
            let (seqs, lost) = saved(&log.disk, &log.live());
            assert_eq!((seqs.len(), lost.len()), (whole.min(2), 1));
            assert_eq!(lost[0].kind, CorruptionKind::Truncated);
            assert_eq!(lost[0].bytes, missing.start as u64..missing.end as u64);
        }
    }
}
