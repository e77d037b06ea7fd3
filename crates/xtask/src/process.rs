//! Runs commands to their end, and inspects the files that a server leaves.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};

/// Runs a command to its end, and fails unless it succeeds.
pub(crate) fn run(command: &mut Command) -> Result<()> {
    stdout(command.stdout(Stdio::inherit())).map(drop)
}

/// Like [`run`], and returns the standard output.
pub(crate) fn stdout(command: &mut Command) -> Result<String> {
    let output = command.stderr(Stdio::inherit()).output();
    let output = output.with_context(|| format!("cannot start {command:?}"))?;
    ensure!(output.status.success(), "{command:?} failed");
    Ok(String::from_utf8(output.stdout)?)
}

/// Fails if a server's log below `directory` reports a panic, which the server may have survived.
pub(crate) fn check_no_panic(directory: &Path) -> Result<()> {
    let entries = walkdir::WalkDir::new(directory).max_depth(2).into_iter();
    let is_log = |name: &std::ffi::OsStr| name == "log" || name == "server.log";
    for log in entries.flatten().filter(|one| is_log(one.file_name())) {
        let text = fs::read_to_string(log.path())?;
        if let Some(line) = text.lines().find(|line| line.contains("panicked")) {
            bail!("{}: {line}", log.path().display());
        }
    }
    Ok(())
}

/// Returns the total size of all files below a directory, in bytes.
pub(crate) fn bytes_below(directory: &Path) -> u64 {
    let entries = walkdir::WalkDir::new(directory).into_iter().flatten();
    entries
        .filter_map(|entry| entry.metadata().ok())
        .filter(walkdir::Metadata::is_file)
        .map(|metadata| metadata.len())
        .sum()
}
