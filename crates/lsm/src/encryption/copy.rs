//! [`FileCopy`]: copies an immutable file to the active data key, in small steps.
//!
//! The copy has the same data, including any corruption: a page that fails authentication fails in
//! the copy too. A corrupt file therefore never keeps an old key in use. The copy replaces the
//! original, so a passing read error must not become part of it. Bytes that no tag confirms are
//! read twice.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ringwood_env::{Disk, DiskFile, OpenMode};

use super::keyring::Keyring;
use super::pages::{
    DATA_LEN, PageReader, PageWriter, altered_page, confirm, sample_key, search_key,
};
use crate::error::{Error, Result};
use crate::files::{FileNumber, SYNCED_EVERY};

/// The bytes of data that one step copies: about 1 MiB.
const STEP_LEN: usize = 256 * DATA_LEN;

/// A copy in progress.
pub(crate) struct FileCopy {
    path: PathBuf,
    source: Source,
    len: u64,
    target_path: PathBuf,
    /// Created by the first step.
    target: Option<Arc<dyn DiskFile>>,
    pages: PageWriter,
    copied: u64,
    synced: u64,
}

/// The original file.
enum Source {
    Plain(Arc<dyn DiskFile>),
    Encrypted(Box<PageReader>),
}

impl Source {
    fn data(&self) -> &dyn DiskFile {
        match self {
            Self::Plain(file) => &**file,
            Self::Encrypted(pages) => &**pages,
        }
    }
}

impl FileCopy {
    /// Prepares a copy of `path` in the new file `target_path`. Returns `None` if the file is gone,
    /// or has neither the retiring key nor plain data that the store accepts.
    pub(crate) fn new(
        disk: &dyn Disk,
        keyring: &Keyring,
        path: &Path,
        number: FileNumber,
        target_path: &Path,
    ) -> Result<Option<Self>> {
        let file = match disk.open(path, OpenMode::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => file.map_err(|error| Error::io("open", path, error))?,
        };
        let Some(source) =
            retiring_data(file, keyring, number).map_err(|error| Error::io("read", path, error))?
        else {
            return Ok(None);
        };
        Ok(Some(Self {
            path: path.to_owned(),
            len: (source.data().len()).map_err(|error| Error::io("read", path, error))?,
            source,
            target_path: target_path.to_owned(),
            target: None,
            pages: PageWriter::new(keyring, number),
            copied: 0,
            synced: 0,
        }))
    }

    /// The bytes of data copied so far.
    pub(crate) fn copied(&self) -> u64 {
        self.copied
    }

    /// Copies the next part. Returns whether the copy is complete and synced. After an error, the
    /// caller must drop the copy and remove its file.
    pub(crate) fn step(&mut self, disk: &dyn Disk) -> Result<bool> {
        let target = match self.target.take() {
            Some(target) => target,
            None => (disk.open(&self.target_path, OpenMode::CreateNew))
                .map_err(|error| Error::io("create", &self.target_path, error))?,
        };
        let end = self.len.min(self.copied + STEP_LEN as u64);
        while self.copied < end {
            self.copy_part(&*target, end)?;
        }
        let is_complete = self.copied == self.len;
        let failed = |error| Error::io("write", &self.target_path, error);
        if is_complete {
            self.pages.finish(&*target).map_err(failed)?;
        }
        if is_complete || self.copied - self.synced >= SYNCED_EVERY {
            target.sync().map_err(failed)?;
            self.synced = self.copied;
        }
        self.target = Some(target);
        Ok(is_complete)
    }

    /// Copies the data up to `end`, or a part of it that ends at a page boundary.
    fn copy_part(&mut self, target: &dyn DiskFile, end: u64) -> Result<()> {
        let (data, altered_len) =
            (self.read_part(end)).map_err(|error| Error::io("read", &self.path, error))?;
        let written = match altered_len {
            0 => self.pages.write(target, &data),
            len => self.pages.write_altered(target, len),
        };
        self.copied += (data.len() + altered_len) as u64;
        written.map_err(|error| Error::io("write", &self.target_path, error))
    }

    /// Returns either the next data before `end`, or the size of the data in an altered page.
    fn read_part(&self, end: u64) -> io::Result<(Vec<u8>, usize)> {
        let (pages, error) = match (&self.source, self.read_to(end)) {
            (Source::Plain(file), data) => {
                let data = data?;
                confirm(&**file, &data, self.copied)?;
                return Ok((data, 0));
            }
            (Source::Encrypted(_), Ok(data)) => return Ok((data, 0)),
            (Source::Encrypted(pages), Err(error)) => (pages, error),
        };
        match altered_page(&error) {
            Some(page) if page.start > self.copied => Ok((self.read_to(page.start)?, 0)),
            Some(page) if pages.is_altered(page.start)? => {
                Ok((Vec::new(), self.len_to(page.end.min(end))))
            }
            _ => Err(error),
        }
    }

    fn read_to(&self, end: u64) -> io::Result<Vec<u8>> {
        let mut data = vec![0; self.len_to(end)];
        match self.source.data().read_at(&mut data, self.copied)? == data.len() {
            true => Ok(data),
            false => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }

    fn len_to(&self, end: u64) -> usize {
        usize::try_from(end - self.copied).expect("at most one step")
    }
}

/// Returns `None` unless the file needs a copy.
fn retiring_data(
    file: Arc<dyn DiskFile>,
    keyring: &Keyring,
    number: FileNumber,
) -> io::Result<Option<Source>> {
    let keys = keyring.data_keys();
    if keys.accepts_plain() {
        let is_plain = sample_key(&*file, &keys)?.is_none();
        return Ok(is_plain.then_some(Source::Plain(file)));
    }
    // INVARIANT crypt-1: a single intact page is a reason to keep the data readable.
    match search_key(&*file, &keys)? {
        Some(id) if id != keys.active.id() => {
            let pages = PageReader::new(file, keys, number)?;
            Ok(Some(Source::Encrypted(Box::new(pages))))
        }
        _ => Ok(None),
    }
}
