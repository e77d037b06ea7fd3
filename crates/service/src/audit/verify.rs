//! Checks the hash chain of an audit log, and names the first line that breaks it.
//!
//! The numbers of the lines tell a changed line from a removed or a moved one. The chain has no
//! secret, so a person who can write the files can also recompute every hash. Only a hash that was
//! stored elsewhere reveals that, and it vouches for the lines up to its own.

mod reader;

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use super::chain::{Hash, LINE_START, Line, Link};
use super::files::{self, Head};
use reader::Reader;

/// A line of a file. Lines are counted from 1.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    /// The file.
    pub path: PathBuf,
    /// The line.
    pub line: u64,
}

/// The summary of a log whose chain is intact.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The files that have lines, oldest first.
    pub files: Vec<PathBuf>,
    /// The number of the first line. It is above 1 if older files were deleted or not given.
    pub first_seq: u64,
    /// The last line.
    pub last: Link,
    /// The number of operations that `gap` lines report as missing.
    pub dropped: u64,
    /// The number of requests that `gap` lines report as refused.
    pub refused: u64,
    /// The first `gap` line that reports missing operations.
    pub first_gap: Option<Location>,
    /// The number of starts that followed a crash.
    pub crashes: u64,
    /// An incomplete line at the end of a file. It is not part of the chain.
    pub torn_line: Option<Location>,
}

/// The way in which a line breaks the chain.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// The line does not match its hash.
    #[error("the line was changed: it does not match its hash")]
    Changed,
    /// The text is not an audit line.
    #[error("the line was changed or inserted: it is not a line of an audit log")]
    Malformed,
    /// Lines are missing before this one.
    #[error("{} removed before this line", count_lines(*.0))]
    Removed(u64),
    /// The line that belongs here is at the given location.
    #[error("lines were reordered: the line that belongs here is at {0}")]
    Reordered(Location),
    /// The line belongs earlier in the chain.
    #[error("the line was repeated or moved: it has the number {found}, but {expected} is next")]
    Repeated {
        /// The number of the line.
        found: u64,
        /// The number that the chain requires.
        expected: u64,
    },
    /// The line starts another chain.
    #[error(
        "a new chain starts here: the line is from another node, or the node did not find its \
         earlier log"
    )]
    NewChain,
    /// The oldest file lacks its `start` or `continue` line.
    #[error("lines were removed before this line: a log file begins with an event")]
    BeginningRemoved,
    /// The head file records lines after this one.
    #[error("{} removed after this line, or lost in a power failure", count_lines(*.0))]
    EndRemoved(u64),
}

/// The reason why a log did not pass.
#[derive(Debug, thiserror::Error)]
pub enum VerifyError {
    /// The chain is broken.
    #[error("{0}: {1}")]
    Broken(Location, Fault),
    /// The chain is intact, but lacks the hash that the caller expected.
    #[error(
        "no line has the hash {0}: the log was rewritten or cut short, or the file with that line \
         was not checked"
    )]
    HashNotFound(Hash),
    /// The files have no whole line.
    #[error("the audit log has no lines")]
    Empty,
    /// A file is compressed.
    #[error("{} is compressed; decompress it first", .0.display())]
    Compressed(PathBuf),
    /// A file cannot be read.
    #[error("cannot read {path}: {1}", path = .0.display())]
    Io(PathBuf, io::Error),
}

/// Checks the files of one log, which may be given in any order. A single path also brings in the
/// rotated files beside it. With `expected`, one of the lines must have that hash.
///
/// A node may write to the log during the check.
///
/// # Errors
/// The first fault of the chain, or the reason why a file cannot be read.
pub fn verify(paths: &[PathBuf], expected: Option<Hash>) -> Result<Report, VerifyError> {
    // Read the head first: the log then has at least that line, even if it grows.
    let head_of = |path: &PathBuf| Some(Head::read(&path.canonicalize().ok()?)?.last.seq);
    let head_seq = paths.iter().filter_map(head_of).max().unwrap_or(0);
    let mut reader = Reader::default();
    paths.iter().try_for_each(|path| reader.add(path))?;
    if let [path] = paths {
        rotated_beside(path)?
            .iter()
            .try_for_each(|path| reader.add(path))?;
    }
    let mut chain = Chain {
        report: Report {
            files: reader.sort(),
            ..Report::default()
        },
        expected,
    };
    chain.follow(&mut reader)?;
    let Chain { report, expected } = chain;
    match (head_seq.saturating_sub(report.last.seq), expected) {
        _ if report.first_seq == 0 => Err(VerifyError::Empty),
        (0, None) => Ok(report),
        (0, Some(hash)) => Err(VerifyError::HashNotFound(hash)),
        (missing, _) => Err(VerifyError::Broken(
            reader.location(),
            Fault::EndRemoved(missing),
        )),
    }
}

/// Lists the files that the node or logrotate has rotated, such as `audit.log.1` and
/// `audit.log-YYYYMMDD`.
fn rotated_beside(path: &Path) -> Result<Vec<PathBuf>, VerifyError> {
    let is_rotated = |suffix: &[u8]| match suffix {
        [b'.' | b'-', digits @ ..] => !digits.is_empty() && digits.iter().all(u8::is_ascii_digit),
        _ => false,
    };
    let path = match path.canonicalize() {
        Ok(target) if path.is_symlink() => target,
        Ok(_) => path.to_owned(),
        // A pipe has no name, and no files beside it.
        Err(_) => return Ok(Vec::new()),
    };
    files::siblings(&path, is_rotated).map_err(|error| VerifyError::Io(path, error))
}

/// The part of a chain that has been checked.
struct Chain {
    report: Report,
    /// The hash that is still to be found.
    expected: Option<Hash>,
}

impl Chain {
    fn follow(&mut self, reader: &mut Reader) -> Result<(), VerifyError> {
        while reader.advance()? {
            let fault = match Line::parse(reader.text()) {
                Some(line) => match self.extend(&line, reader) {
                    Ok(()) => continue,
                    Err(fault) => fault,
                },
                None if reader.is_unterminated() && files::is_torn_line(reader.text()) => {
                    self.report.torn_line = Some(reader.location());
                    continue;
                }
                None => Fault::Malformed,
            };
            let location = reader.location();
            let fault = match fault {
                Fault::Removed(_) => {
                    find(reader, self.report.last.seq + 1)?.map_or(fault, Fault::Reordered)
                }
                _ => fault,
            };
            return Err(VerifyError::Broken(location, fault));
        }
        Ok(())
    }

    fn extend(&mut self, line: &Line<'_>, reader: &Reader) -> Result<(), Fault> {
        let (report, event) = (&mut self.report, line.event().unwrap_or_default());
        let prev = event.prev.and_then(|prev| prev.parse::<Hash>().ok());
        if report.first_seq == 0 {
            let seq = line.link.seq.checked_sub(1).ok_or(Fault::Changed)?;
            let hash = match prev {
                Some(hash) => hash,
                None if seq == 0 => return Err(Fault::Changed),
                None => return Err(Fault::BeginningRemoved),
            };
            (report.first_seq, report.last) = (line.link.seq, Link { seq, hash });
            self.expected.take_if(|expected| *expected == hash);
        }
        check_link(report.last, line, prev)?;
        report.last = line.link;
        self.expected.take_if(|hash| *hash == line.link.hash);
        report.dropped = report.dropped.saturating_add(event.dropped);
        report.refused = report.refused.saturating_add(event.refused);
        report.crashes += u64::from(event.after_crash);
        if event.dropped > 0 {
            report.first_gap.get_or_insert_with(|| reader.location());
        }
        Ok(())
    }
}

/// Checks that `line` follows `last`. `prev` is the predecessor that the line names, if any.
fn check_link(last: Link, line: &Line<'_>, prev: Option<Hash>) -> Result<(), Fault> {
    let (found, expected) = (line.link.seq, last.seq.saturating_add(1));
    let matches = |body: &[u8]| last.hash.followed_by(body) == line.link.hash;
    if found == expected {
        return matches(line.body).then_some(()).ok_or(Fault::Changed);
    }
    let renumbered = [LINE_START, expected.to_string().as_bytes(), line.after_seq].concat();
    Err(match found.checked_sub(expected) {
        _ if matches(&renumbered) => Fault::Changed,
        Some(missing) => Fault::Removed(missing),
        None if prev == Some(Hash::default()) => Fault::NewChain,
        None => Fault::Repeated { found, expected },
    })
}

/// Searches the remaining lines for the one with the number `seq`.
fn find(reader: &mut Reader, seq: u64) -> Result<Option<Location>, VerifyError> {
    while reader.advance()? {
        if Line::parse(reader.text()).is_some_and(|line| line.link.seq == seq) {
            return Ok(Some(reader.location()));
        }
    }
    Ok(None)
}

fn count_lines(count: u64) -> String {
    match count {
        1 => "1 line was".to_owned(),
        _ => format!("{count} lines were"),
    }
}

impl fmt::Display for Location {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}, line {}", self.path.display(), self.line)
    }
}
