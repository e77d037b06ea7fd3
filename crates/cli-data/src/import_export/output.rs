//! The file or pipe that an export writes.
//!
//! A file has a temporary name until it is complete, so an interrupted export leaves nothing that looks
//! like a whole one. A name that ends in `.gz` selects gzip. An export with a journal ends a gzip member
//! at each length that the journal records, so a later run can truncate the file there and append.

use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::io::{self, BufWriter, Seek, SeekFrom, Write};
use std::mem;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use flate2::Compression;
use flate2::write::GzEncoder;
use ringwood_cli_core::outcome::UsageError;
use ringwood_cli_core::part_file::PartFile;

use super::journal::Progress;

/// The size of the writes to the output.
const BUFFER_LEN: usize = 128 << 10;
/// The extensions of the compressed formats that an export cannot write.
pub(super) const OTHER_COMPRESSIONS: [&str; 6] = ["bz2", "lz4", "tgz", "xz", "zip", "zst"];

/// The buffered output of an export. Dropping it leaves an earlier file unchanged.
pub(super) struct Output {
    buffer: BufWriter<Sink>,
    part: Option<PartFile>,
}

/// Compresses the bytes if necessary, and counts those that reach the file.
struct Sink {
    out: Box<dyn Write>,
    len: u64,
    member: Option<GzEncoder<Vec<u8>>>,
}

impl Output {
    pub(super) fn stdout() -> Self {
        Self::new(Box::new(io::stdout().lock()), 0, false, None)
    }

    /// Opens the file at `path`. An export with a `journal` continues at the length that it records.
    ///
    /// # Errors
    /// If the file cannot be written or resumed, or its name asks for another compression than gzip.
    pub(super) fn open(path: &Path, journal: Option<&mut Progress>) -> Result<Self> {
        let is_gzip = is_gzip(path)?;
        let about = || format!("cannot write {}", path.display());
        let len = journal.as_ref().map_or(0, |progress| progress.offset);
        let begun = match &journal {
            None => begin(path, PartFile::begin),
            Some(_) if len == 0 => begin(path, PartFile::resumable),
            Some(progress) if progress.has_part_file => PartFile::resumable(path).map(Some),
            Some(_) => Ok(None),
        };
        let (part, file) = begun.with_context(about)?.unzip();
        if let Some(progress) = journal {
            progress.has_part_file = part.is_some();
        }
        let in_place = || OpenOptions::new().write(true).open(path);
        let mut file = file.map_or_else(in_place, Ok).with_context(about)?;
        let found = file.metadata()?;
        // Only a regular file can be truncated.
        if found.is_file() {
            ensure!(
                found.len() >= len,
                "{} is shorter than its journal records; remove the journal to start over",
                path.display()
            );
            file.set_len(len).with_context(about)?;
            file.seek(SeekFrom::End(0))?;
        }
        Ok(Self::new(Box::new(file), len, is_gzip, part))
    }

    /// Writes out all bytes so far, and returns the length at which a later run can continue the file.
    pub(super) fn checkpoint(&mut self) -> io::Result<u64> {
        self.buffer.flush()?;
        let sink = self.buffer.get_mut();
        if let Some(member) = &mut sink.member {
            let rest = mem::replace(member, new_member()).finish()?;
            sink.emit(&rest)?;
            sink.flush()?;
        }
        Ok(sink.len)
    }

    /// Completes the output, and gives a file its final name.
    ///
    /// # Errors
    /// If the output cannot be written or renamed.
    pub(super) fn finish(mut self) -> Result<()> {
        self.checkpoint()?;
        self.part.map_or(Ok(()), PartFile::finish)
    }

    fn new(out: Box<dyn Write>, len: u64, is_gzip: bool, part: Option<PartFile>) -> Self {
        let member = is_gzip.then(new_member);
        let buffer = BufWriter::with_capacity(BUFFER_LEN, Sink { out, len, member });
        Self { buffer, part }
    }
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.buffer.write(bytes)
    }

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.buffer.write_all(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.buffer.flush()
    }
}

impl Sink {
    fn emit(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.len += bytes.len() as u64;
        self.out.write_all(bytes)
    }
}

impl Write for Sink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(member) = &mut self.member {
            member.write_all(bytes)?;
            let compressed = mem::take(member.get_mut());
            self.emit(&compressed)?;
        } else {
            self.emit(bytes)?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// Returns the extension of `path` in lower case. For a name that ends in `.gz`, it is the one before that.
pub(super) fn format_extension(path: &Path) -> OsString {
    let extension = |path: &Path| path.extension().unwrap_or_default().to_ascii_lowercase();
    match extension(path) {
        last if last == "gz" => extension(&path.with_extension("")),
        last => last,
    }
}

fn new_member() -> GzEncoder<Vec<u8>> {
    GzEncoder::new(Vec::new(), Compression::default())
}

fn is_gzip(path: &Path) -> Result<bool, UsageError> {
    let extension = path.extension().unwrap_or_default().to_ascii_lowercase();
    if OTHER_COMPRESSIONS.iter().any(|&other| extension == other) {
        let message = format!(
            "an export cannot write the format .{}; nothing was exported",
            extension.display()
        );
        let help = "use a name that ends in .gz, or export to `-` and pipe that into a compressor";
        return Err(UsageError::new(message).with_help(help));
    }
    Ok(extension == "gz")
}

/// Creates the temporary file for `path`. Returns `None` if `path` must be written in place.
fn begin(
    path: &Path,
    create: fn(&Path) -> io::Result<(PartFile, File)>,
) -> io::Result<Option<(PartFile, File)>> {
    if path.exists() {
        PartFile::replacing(path, create)
    } else {
        create(path).map(Some)
    }
}
