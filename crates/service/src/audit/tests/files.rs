//! The chain across restarts, crashes, rotation and logrotate (invariant audit-2).

use std::fs;

use super::{Folder, outline, put_and_wait, verify_file};
use crate::audit::AuditLog;
use crate::audit::verify::verify;

const HEAD: &str = ".audit.log.head";

#[test]
fn audit_2_chain_continues_after_a_restart() {
    let folder = Folder::new();
    folder.run(&["a"]);
    folder.run(&["b"]);
    let expected = ["start", "a", "stop", "start", "b", "stop"];
    assert_eq!(outline(&folder.lines()), expected);
    let report = folder.verify().unwrap();
    assert_eq!((report.first_seq, report.last.seq), (1, 6));
    assert_eq!((report.crashes, report.dropped), (0, 0));
}

#[test]
fn audit_2_chain_continues_after_a_torn_line() {
    let original = Folder::new();
    let log = original.open();
    put_and_wait(&log, "a");
    let (start, head) = (
        original.text().len(),
        fs::read(original.path(HEAD)).unwrap(),
    );
    put_and_wait(&log, "b");
    let text = original.text().into_bytes();
    let whole = text.len() - 1;
    for (len, zeros) in [(start, 5000), (start + 3, 0), (whole - 1, 9), (whole, 0)] {
        let folder = Folder::new();
        fs::write(
            &folder.config.path,
            [&text[..len], &vec![0; zeros]].concat(),
        )
        .unwrap();
        fs::write(folder.path(HEAD), &head).unwrap();
        assert_eq!(folder.verify().unwrap().torn_line.is_some(), len < whole);
        folder.run(&["c"]);
        let mut expected = vec!["start", "a", "b", "start", "c", "stop"];
        expected.retain(|label| *label != "b" || len == whole);
        assert_eq!(outline(&folder.lines()), expected);
        assert_eq!(folder.verify().unwrap().crashes, 1);
    }
}

#[test]
fn lines_missing_from_the_end_become_a_gap_at_the_next_start() {
    let folder = Folder::new();
    folder.run(&["a", "b"]);
    let kept: String = folder.text().split_inclusive('\n').take(2).collect();
    fs::write(&folder.config.path, kept).unwrap();
    folder.run(&[]);
    let expected = ["start", "a", "start", "gap", "stop"];
    assert_eq!(outline(&folder.lines()), expected);
    assert_eq!(folder.verify().unwrap().dropped, 2);
}

#[test]
fn audit_2_rotation_keeps_the_newest_files_and_one_chain() {
    let mut folder = Folder::new();
    (folder.config.rotate_size, folder.config.keep_files) = (4096, 2);
    fs::write(folder.path("audit.log.notes"), "not a log").unwrap();
    let log = folder.open();
    for _ in 0..5 {
        put_and_wait(&log, &"k".repeat(4096));
    }
    drop(log);
    let report = folder.verify().unwrap();
    let names = [
        "audit.log.0000000000000008",
        "audit.log.0000000000000010",
        "audit.log",
    ];
    assert_eq!(report.files, names.map(|name| folder.path(name)));
    assert_eq!((report.first_seq, report.last.seq), (7, 12));
    assert!(folder.path("audit.log.notes").exists());
    assert_eq!(verify_file(&report.files[1]).unwrap().first_seq, 9);

    // Without the current file and the head file, the newest rotated file has the chain.
    fs::remove_file(&folder.config.path).unwrap();
    fs::remove_file(folder.path(HEAD)).unwrap();
    folder.run(&[]);
    assert_eq!(folder.verify().unwrap().last.seq, 12);
}

#[test]
fn audit_2_chain_continues_when_logrotate_renames_or_truncates() {
    let folder = Folder::new();
    let (log, current) = (folder.open(), &folder.config.path);
    put_and_wait(&log, "a");
    fs::rename(current, folder.path("audit.log-20260131")).unwrap();
    put_and_wait(&log, "b");
    fs::copy(current, folder.path("audit.log.2")).unwrap();
    fs::write(current, "").unwrap();
    put_and_wait(&log, "c");
    assert_eq!(outline(&folder.lines()), ["continue", "c"]);
    drop(log);

    // The node is stopped, and does not find the rotated file.
    fs::rename(current, folder.path("elsewhere")).unwrap();
    folder.run(&["d"]);
    let names = [
        "audit.log",
        "audit.log.2",
        "elsewhere",
        "audit.log-20260131",
    ];
    let report = verify(&names.map(|name| folder.path(name)), None).unwrap();
    assert_eq!((report.first_seq, report.last.seq), (1, 10));
    fs::rename(folder.path("elsewhere"), folder.path("audit.log.1")).unwrap();
    assert_eq!(folder.verify().unwrap().files.len(), 4);
}

#[test]
fn second_writer_and_foreign_file_are_rejected_unchanged() {
    let folder = Folder::new();
    let log = folder.open();
    let error = AuditLog::open(&folder.config).unwrap_err().to_string();
    assert!(error.contains("another process"), "{error}");
    assert_eq!(outline(&folder.lines()), ["start"]);
    drop(log);

    fs::write(&folder.config.path, "listen = 7400").unwrap();
    let error = AuditLog::open(&folder.config).unwrap_err().to_string();
    assert!(error.contains("other contents"), "{error}");
    assert_eq!(folder.text(), "listen = 7400");
}

#[test]
fn foreign_text_at_the_end_stays_as_evidence() {
    let folder = Folder::new();
    folder.run(&["a"]);
    fs::write(&folder.config.path, folder.text() + "a note").unwrap();
    folder.run(&["b"]);
    assert!(folder.text().contains("\na note\n{\"seq\":4,"));
    assert!(folder.verify().is_err());
}
