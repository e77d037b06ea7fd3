//! Finds the end of the chain when a log is opened.
//!
//! A crash can leave the beginning of a line at the end of the file, and a power failure can leave
//! zeros. Recovery removes those bytes and nothing else. Any other text stays in the file, where
//! verification reports it.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::head::Head;
use super::rotated_files;
use crate::audit::chain::{LINE_LEN_MAX, LINE_START, Line};
use crate::audit::sink::Position;

/// The size, in bytes, of the end of a file in which its last whole line is looked for.
const TAIL_LEN: u64 = 2 * LINE_LEN_MAX as u64;

/// Rejects a file that does not start like an audit log, because its path is probably a mistake.
pub(super) fn check_is_audit_log(file: &File) -> io::Result<()> {
    let start = read(file, 0, file.metadata()?.len().min(LINE_START.len() as u64))?;
    if is_torn_line(&start) {
        return Ok(());
    }
    Err(io::Error::other(
        "the file has other contents, and was left unchanged; choose a new file",
    ))
}

/// Repairs the end of `file`, the current file of the log at `path`, and returns the position.
pub(super) fn recover(path: &Path, mut file: &File) -> io::Result<Position> {
    let end = len_without_zeros(file)?;
    let tail = read(file, end.saturating_sub(TAIL_LEN), end)?;
    let rest = tail.rsplit(|&byte| byte == b'\n').next().unwrap_or(&[]);
    let is_torn = Line::parse(rest).is_none() && is_torn_line(rest);
    let len = end - if is_torn { rest.len() as u64 } else { 0 };
    // An append-only file (`chattr +a`) rejects even a truncation that changes nothing.
    if len < file.metadata()?.len() {
        file.set_len(len)?;
    }
    if !is_torn {
        io::Write::write_all(&mut file, b"\n")?;
    }
    Ok(match (last_line(&tail), Head::read(path)) {
        (Some(found), Some(head)) if head.last.seq > found.last.seq => Position {
            missing: head.last.seq - found.last.seq,
            after_crash: head.after_crash,
            ..found
        },
        (Some(position), _) | (None, Some(position)) => position,
        (None, None) => last_rotated_line(path)?.unwrap_or_default(),
    })
}

/// Returns whether `bytes` can be the result of an interrupted write of a line.
pub(in crate::audit) fn is_torn_line(bytes: &[u8]) -> bool {
    let written = bytes.split(|&byte| byte == 0).next().unwrap_or(&[]);
    written.starts_with(LINE_START) || LINE_START.starts_with(written)
}

/// Returns whether the last of `lines` is a `stop` event.
pub(super) fn ends_with_stop(lines: &[u8]) -> bool {
    last_line(lines).is_some_and(|position| !position.after_crash)
}

fn last_line(bytes: &[u8]) -> Option<Position> {
    let mut lines = bytes.rsplit(|&byte| byte == b'\n');
    let line = lines.find_map(|line| Line::parse(line.trim_ascii_end()))?;
    Some(Position {
        last: line.link,
        after_crash: line.event().is_none_or(|event| event.event != "stop"),
        missing: 0,
    })
}

fn last_rotated_line(path: &Path) -> io::Result<Option<Position>> {
    let Some(newest) = rotated_files(path)?.pop() else {
        return Ok(None);
    };
    let file = File::open(newest)?;
    let end = file.metadata()?.len();
    Ok(last_line(&read(&file, end.saturating_sub(TAIL_LEN), end)?))
}

fn len_without_zeros(file: &File) -> io::Result<u64> {
    let mut end = file.metadata()?.len();
    while end > 0 {
        let start = end.saturating_sub(TAIL_LEN);
        match read(file, start, end)?.iter().rposition(|&byte| byte != 0) {
            Some(index) => return Ok(start + index as u64 + 1),
            None => end = start,
        }
    }
    Ok(0)
}

fn read(file: &File, start: u64, end: u64) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; usize::try_from(end - start).map_err(io::Error::other)?];
    file.read_exact_at(&mut bytes, start)?;
    Ok(bytes)
}
