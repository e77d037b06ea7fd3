//! Tests of encryption at rest on the status page.

use ringwood_api::json::{BackupStatus, EncryptionState, JobReply, NodeState, RewriteState};

use super::{BUSY, reading, text};

/// Returns the page of a node that is being encrypted in place, as one line.
fn page_with(change: impl FnOnce(&mut EncryptionState, &mut JobReply)) -> String {
    let mut state = EncryptionState {
        master_key: "0123456789abcdef".to_owned(),
        key_file_usable: true,
        rewrite: Some(RewriteState {
            has_plain_files: true,
            files: 12,
            files_done: 3,
            bytes: 4 << 30,
            bytes_done: 1 << 30,
            problem: None,
        }),
        ..EncryptionState::default()
    };
    let mut job = JobReply {
        kind: "backup".to_owned(),
        state: "succeeded".to_owned(),
        key_id: Some("fedcba9876543210".to_owned()),
        ..JobReply::default()
    };
    change(&mut state, &mut job);
    let mut now = reading(NodeState::Ready, BUSY);
    now.node.encryption = Some(state);
    now.backups = Some(BackupStatus {
        jobs: vec![job],
        ..BackupStatus::default()
    });
    Vec::from_iter(text(&now, None, 80).split_whitespace()).join(" ")
}

#[test]
fn progress_and_master_key_are_shown() {
    let page = page_with(|_, _| {});
    let expected = "encrypting: 1.0 GiB of 4.0 GiB, 3 of 12 files; master key 0123456789abcdef";
    assert!(page.contains(expected), "{page}");
    assert!(page.contains("nothing needs attention"), "{page}");
}

#[test]
fn unusable_key_file_blocked_rewrite_and_plain_backup_need_attention() {
    let unusable = page_with(|state, _| {
        (state.key_file_usable, state.problem) = (false, Some("no key".to_owned()));
    });
    let blocked = page_with(|state, _| {
        state.rewrite.as_mut().unwrap().problem = Some("the disk is full".to_owned());
    });
    for (page, expected) in [
        (unusable, "could not start again: no key."),
        (blocked, "held up: the disk is full."),
        (
            page_with(|_, job| job.key_id = None),
            "but the latest backup is not",
        ),
    ] {
        assert!(page.contains(expected), "{expected}: {page}");
    }
}
