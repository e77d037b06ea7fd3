//! A log that is unwritable or too slow (invariant audit-3).

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::{fs, io};

use ringwood_api::error::{Code, Outcome};

use super::{Folder, outline, put, put_and_wait, request, wait_until};
use crate::audit::files::LogFiles;
use crate::audit::sink::Sink;
use crate::audit::{AuditLog, Class, Link, OnFailure};

/// The capacity of the queue, in bytes: about ten entries.
const CAPACITY: usize = 1500;

/// The faults of a [`FaultySink`].
#[derive(Default)]
struct Faults {
    is_full: AtomicBool,
    /// Writes block while a test holds this lock.
    stall: Mutex<()>,
}

struct FaultySink(LogFiles, Arc<Faults>);

impl Sink for FaultySink {
    fn prepare(&mut self, last: Link) -> io::Result<bool> {
        self.0.prepare(last)
    }

    fn append(&mut self, lines: &[u8], last: Link) -> io::Result<()> {
        drop(self.1.stall.lock());
        match self.1.is_full.load(SeqCst) {
            true => Err(io::ErrorKind::StorageFull.into()),
            false => self.0.append(lines, last),
        }
    }

    fn sync(&mut self) -> io::Result<()> {
        self.0.sync()
    }
}

fn open(on_failure: OnFailure, is_full: bool) -> (Folder, AuditLog, Arc<Faults>) {
    let (mut folder, faults) = (Folder::new(), Arc::new(Faults::default()));
    folder.config.on_failure = on_failure;
    faults.is_full.store(is_full, SeqCst);
    let (files, position) = LogFiles::open(&folder.config).unwrap();
    let sink = FaultySink(files, Arc::clone(&faults));
    let log = AuditLog::start(&folder.config, sink, position, CAPACITY).unwrap();
    (folder, log, faults)
}

fn wait_until_failing(log: &AuditLog, is_failing: bool) {
    wait_until(|| log.0.queue.stats().is_failing == is_failing);
}

#[test]
fn audit_3_dropped_lines_are_counted_in_the_chain() {
    let (folder, log, faults) = open(OnFailure::Drop, false);
    put_and_wait(&log, "a");
    faults.is_full.store(true, SeqCst);
    put(&log, "lost");
    wait_until_failing(&log, true);
    put(&log, "lost too");
    faults.is_full.store(false, SeqCst);
    wait_until_failing(&log, false);
    put(&log, "b");
    log.close();
    let expected = ["start", "a", "gap", "b", "stop"];
    assert_eq!(outline(&folder.lines()), expected);
    let report = folder.verify().unwrap();
    assert_eq!((report.dropped, report.first_gap.unwrap().line), (2, 3));
    assert_eq!(log.0.queue.stats().lost.dropped, 2);
}

#[test]
fn audit_3_refusing_log_keeps_the_lines_of_operations_that_ran() {
    let (folder, log, faults) = open(OnFailure::Refuse, false);
    let mut running = log.begin(&request(Class::Write)).unwrap().unwrap();
    running.key(b"b");
    faults.is_full.store(true, SeqCst);
    put(&log, "a");
    wait_until_failing(&log, true);
    running.finish(None);
    let error = log.begin(&request(Class::Read)).unwrap_err();
    assert_eq!(error.code(), Code::AuditLogUnavailable);
    assert_eq!(error.outcome(), Outcome::NotApplied);
    assert!(log.begin(&request(Class::Monitoring)).is_ok());
    assert!(log.0.queue.stats().is_refusing);
    faults.is_full.store(false, SeqCst);
    wait_until_failing(&log, false);
    put(&log, "c");
    log.close();
    let expected = ["start", "gap", "a", "b", "c", "stop"];
    assert_eq!(outline(&folder.lines()), expected);
    let report = folder.verify().unwrap();
    assert_eq!((report.dropped, report.refused), (1, 1));
}

#[test]
fn audit_3_stalled_disk_fills_a_bounded_queue() {
    for on_failure in [OnFailure::Drop, OnFailure::Refuse] {
        let (folder, log, faults) = open(on_failure, false);
        let stall = faults.stall.lock().unwrap();
        let is_refused = |_: &u64| log.begin(&request(Class::Write)).is_err();
        let refused = (0..100).filter(is_refused).count() as u64;
        assert!(log.0.queue.stats().queued_bytes < CAPACITY + 200);
        drop(stall);
        log.close();
        let lines = folder.lines();
        let written = lines.iter().filter(|line| line["event"].is_null()).count() as u64;
        let report = folder.verify().unwrap();
        assert!((10..30).contains(&written), "{written}");
        let lost = match on_failure {
            OnFailure::Drop => (100 - written, 0),
            OnFailure::Refuse => (0, 100 - written),
        };
        assert_eq!((report.dropped, report.refused), lost);
        assert_eq!(report.refused, refused);
    }
}

#[test]
fn flood_of_denied_requests_does_not_block_operations() {
    let (_folder, log, faults) = open(OnFailure::Refuse, false);
    let stall = faults.stall.lock().unwrap();
    (0..100).for_each(|_| drop(log.begin_refusal(&request(Class::Read))));
    let is_admitted = log.begin(&request(Class::Write)).is_ok();
    drop(stall);
    assert!(is_admitted && log.0.queue.stats().lost.dropped > 80);
}

#[test]
fn log_opens_on_a_full_disk_and_starts_when_there_is_space() {
    let (folder, log, faults) = open(OnFailure::Refuse, true);
    assert!(log.begin(&request(Class::Write)).is_err());
    faults.is_full.store(false, SeqCst);
    wait_until_failing(&log, false);
    log.close();
    assert_eq!(outline(&folder.lines()), ["start", "gap", "stop"]);
    folder.verify().unwrap();
}

#[test]
fn deleted_directory_is_created_again() {
    let mut folder = Folder::new();
    let logs = folder.path("logs");
    folder.config.path = logs.join("audit.log");
    let log = folder.open();
    fs::rename(&logs, folder.path("moved")).unwrap();
    put_and_wait(&log, "a");
    assert_eq!(outline(&folder.lines()), ["continue", "a"]);
    assert!(AuditLog::open(&folder.config).is_err(), "the lock is held");
}
