//! Reads the files of a log as one sequence of lines, in bounded memory.
//!
//! All files are opened before the first one is checked, so that a rotation during the check changes
//! nothing. A copy that went through Windows is accepted: byte order marks, UTF-16, CRLF and blank
//! lines do not alter the text of a line.

use std::collections::{HashSet, VecDeque};
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use encoding_rs_io::{DecodeReaderBytes, DecodeReaderBytesBuilder};

use super::{Location, VerifyError};
use crate::audit::chain::{LINE_LEN_MAX, Line};

/// The first bytes of gzip, Zstandard, xz and bzip2 files.
const COMPRESSED: [&[u8]; 4] = [b"\x1f\x8b", b"\x28\xb5\x2f\xfd", b"\xfd7zXZ", b"BZh"];

/// The lines of several files.
#[derive(Default)]
pub(super) struct Reader {
    /// The files that have lines left. The first one holds the current line.
    files: VecDeque<Input>,
    /// The device and inode of each file, because a file can be reached by several names.
    seen: HashSet<(u64, u64)>,
    is_started: bool,
}

struct Input {
    path: PathBuf,
    reader: BufReader<DecodeReaderBytes<File, Vec<u8>>>,
    /// The current line and its number.
    text: Vec<u8>,
    line: u64,
    /// Whether the file ended within the current line.
    is_unterminated: bool,
}

impl Reader {
    /// Opens a file and reads its first line.
    pub(super) fn add(&mut self, path: &Path) -> Result<(), VerifyError> {
        let failed = |error| VerifyError::Io(path.to_owned(), error);
        let file = File::open(path).map_err(failed)?;
        let identity = file.metadata().map_err(failed)?;
        if !self.seen.insert((identity.dev(), identity.ino())) {
            return Ok(());
        }
        let mut decoder = DecodeReaderBytesBuilder::new();
        let mut input = Input {
            path: path.to_owned(),
            reader: BufReader::new(decoder.utf8_passthru(true).strip_bom(true).build(file)),
            text: Vec::new(),
            line: 0,
            is_unterminated: false,
        };
        let has_line = input.advance().map_err(failed)?;
        if COMPRESSED.iter().any(|magic| input.text.starts_with(magic)) {
            return Err(VerifyError::Compressed(input.path));
        }
        self.files.extend(has_line.then_some(input));
        Ok(())
    }

    /// Orders the files by the numbers of their first lines, and returns their paths. A file that
    /// starts with other text comes first, so that it is reported instead of its absence.
    pub(super) fn sort(&mut self) -> Vec<PathBuf> {
        let first_seq = |input: &Input| Line::parse(input.text.trim_ascii()).map(|l| l.link.seq);
        self.files.make_contiguous().sort_by_key(first_seq);
        self.files.iter().map(|input| input.path.clone()).collect()
    }

    /// Moves to the next line, and returns whether there is one.
    pub(super) fn advance(&mut self) -> Result<bool, VerifyError> {
        let Some(input) = self.files.front_mut() else {
            return Ok(false);
        };
        let failed = |input: &Input, error| VerifyError::Io(input.path.clone(), error);
        if !std::mem::replace(&mut self.is_started, true)
            || input.advance().map_err(|error| failed(input, error))?
        {
            return Ok(true);
        }
        // The last file stays, so that `location` names the last line.
        Ok(self.files.len() > 1 && self.files.pop_front().is_some())
    }

    /// Returns the current line without its ending.
    pub(super) fn text(&self) -> &[u8] {
        self.files[0].text.trim_ascii_end()
    }

    pub(super) fn is_unterminated(&self) -> bool {
        self.files[0].is_unterminated
    }

    pub(super) fn location(&self) -> Location {
        Location {
            path: self.files[0].path.clone(),
            line: self.files[0].line,
        }
    }
}

impl Input {
    /// Reads the next line that is not blank, and returns whether there is one.
    fn advance(&mut self) -> io::Result<bool> {
        let mut line = self.line;
        // A node may complete an unterminated line at any moment. Its rest is not another line.
        while !self.is_unterminated {
            self.text.clear();
            let mut bounded = (&mut self.reader).take(LINE_LEN_MAX as u64);
            let len = bounded.read_until(b'\n', &mut self.text)?;
            self.is_unterminated = len < LINE_LEN_MAX && !self.text.ends_with(b"\n");
            line += 1;
            if !self.text.trim_ascii().is_empty() {
                self.line = line;
                return Ok(true);
            }
        }
        Ok(false)
    }
}
