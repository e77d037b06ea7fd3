//! Describes the encryption of a node in words, for the `encryption` commands and for `status`.

use ringwood_api::human;
use ringwood_api::json::{EncryptionState, RewriteState};

/// Describes the progress of a rewrite, such as `rewriting: 1.0 GiB of 4.0 GiB, 3 of 12 files`.
pub fn rewrite(rewrite: &RewriteState) -> String {
    let activity = match rewrite.has_plain_files {
        true => "encrypting",
        false => "rewriting",
    };
    // The engine lists its files only after it has replaced its log.
    if rewrite.files == 0 {
        return format!("{activity}: the write-ahead log");
    }
    format!(
        "{activity}: {} of {}, {} of {} files",
        human::bytes(rewrite.bytes_done),
        human::bytes(rewrite.bytes),
        human::count(rewrite.files_done),
        human::count(rewrite.files)
    )
}

/// Returns each condition that needs an operator, with the next action.
pub fn problems(state: &EncryptionState) -> impl Iterator<Item = (String, &'static str)> {
    let key_file = (state.problem.as_ref()).map(|problem| match state.key_file_usable {
        true => (
            format!("The master key was not rotated: {problem}."),
            "Keep the previous key in the key file. The node keeps trying.",
        ),
        false => (
            format!("The node could not start again: {problem}."),
            "Restore the key file. If its first key is meant to replace the master key, run \
             `ringwood encryption rotate-master-key` before the node stops.",
        ),
    });
    let obstacle = state.rewrite.as_ref().and_then(|one| one.problem.as_ref());
    let rewrite = obstacle.map(|problem| {
        (
            format!("The rewrite with the current data key is held up: {problem}."),
            "Free disk space if the disk is full, or else run `ringwood verify`. The node keeps \
             trying.",
        )
    });
    key_file.into_iter().chain(rewrite)
}
