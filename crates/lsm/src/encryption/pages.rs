//! The encrypted form of an immutable file: a table, a value log or a quarantined file.
//!
//! The file's *data*, which is its plain form, is cut into pages. Offsets everywhere else in the
//! engine refer to the data. Every page repeats the file's label, so a corrupt page never affects
//! another one.
//!
//! # Format
//! ```text
//! page     label 24 | ciphertext 4056 | tag 16        only the last page may be shorter
//! ```
//! The context is `file` and the file's number as a u64. A page's position is its index.

use std::fmt;
use std::io;
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use ringwood_env::encryption::{KeyId, Label, Opener, SEAL_OVERHEAD, Sealer};
use ringwood_env::{Disk, DiskFile, OpenMode};

use super::data_keys::DataKeys;
use super::keyring::{Keyring, data_keys_of, keyring_of};
use crate::files::FileNumber;

const PAGE_LEN: usize = 4096;
/// The bytes of data in a full page.
pub(super) const DATA_LEN: usize = PAGE_LEN - SEAL_OVERHEAD;
/// The most pages in one read, which bounds the memory that a large read needs in addition.
const READ_PAGES_MAX: usize = 72;

/// Encrypts the data of a new file.
pub(crate) struct PageWriter {
    sealer: Sealer,
    /// Keeps a rewrite from reading the incomplete file, and from dropping its key.
    _lease: Arc<()>,
    /// Finished pages that are not written yet, followed by the start of the next page.
    buffer: Vec<u8>,
    /// The file offset of `buffer`.
    offset: u64,
}

impl PageWriter {
    /// The bytes of data that fill a page.
    pub(crate) const DATA_LEN: usize = DATA_LEN;

    pub(crate) fn new(keyring: &Keyring, number: FileNumber) -> Self {
        let (sealer, lease) = keyring.start_file(&context(number));
        Self {
            sealer,
            _lease: lease,
            buffer: Vec::new(),
            offset: 0,
        }
    }

    /// Appends `data`, and writes the pages that are full.
    pub(crate) fn write(&mut self, file: &dyn DiskFile, mut data: &[u8]) -> io::Result<()> {
        let pages = data.len() / DATA_LEN + 2;
        self.buffer.reserve_exact(pages * PAGE_LEN);
        while !data.is_empty() {
            if self.unsealed_len() == 0 {
                self.buffer.extend_from_slice(&self.sealer.label().0);
            }
            let room = Label::LEN + DATA_LEN - self.unsealed_len();
            let (part, rest) = data.split_at(room.min(data.len()));
            self.buffer.extend_from_slice(part);
            if part.len() == room {
                self.seal_page();
            }
            data = rest;
        }
        self.write_out(file, self.buffer.len() - self.unsealed_len())
    }

    /// Writes a page of `len` bytes of data that fails authentication, like the page that it
    /// replaces. The data so far must fill whole pages.
    pub(super) fn write_altered(&mut self, file: &dyn DiskFile, len: usize) -> io::Result<()> {
        assert!(self.buffer.is_empty(), "the previous page is full");
        self.buffer.resize(len + SEAL_OVERHEAD, 0);
        self.write_out(file, self.buffer.len())
    }

    /// Writes the last page. Nothing may be appended afterwards.
    pub(crate) fn finish(&mut self, file: &dyn DiskFile) -> io::Result<()> {
        if self.unsealed_len() > 0 {
            self.seal_page();
        }
        self.write_out(file, self.buffer.len())
    }

    fn unsealed_len(&self) -> usize {
        self.buffer.len() % PAGE_LEN
    }

    fn seal_page(&mut self) {
        let start = self.buffer.len() - self.unsealed_len();
        let index = (self.offset + start as u64) / PAGE_LEN as u64;
        let data = &mut self.buffer[start + Label::LEN..];
        let tag = self.sealer.seal(index, &[], data);
        self.buffer.extend_from_slice(&tag);
    }

    fn write_out(&mut self, file: &dyn DiskFile, len: usize) -> io::Result<()> {
        if len > 0 {
            file.write_at(&self.buffer[..len], self.offset)?;
            self.buffer.drain(..len);
            self.offset += len as u64;
        }
        Ok(())
    }
}

/// Opens an immutable file for reading its data, whether or not it is encrypted.
///
/// A read fails with an [`altered_page`] error if it touches a page that fails authentication.
pub(crate) fn open_data(
    disk: &dyn Disk,
    path: &Path,
    number: FileNumber,
) -> io::Result<Arc<dyn DiskFile>> {
    let Some(keyring) = keyring_of(disk) else {
        return disk.open(path, OpenMode::Read);
    };
    loop {
        let keys = keyring.data_keys();
        let file = disk.open(path, OpenMode::Read)?;
        // A rewrite may have replaced both the file and the keys in between.
        if keys != keyring.data_keys() {
            continue;
        }
        if keys.accepts_plain() && sample_key(&*file, &keys)?.is_none() {
            return Ok(file);
        }
        return Ok(Arc::new(PageReader::new(file, keys, number)?));
    }
}

/// The size of the data in an immutable file of `file_len` bytes.
pub(crate) fn data_len(disk: &dyn Disk, path: &Path, file_len: u64) -> io::Result<u64> {
    let is_encrypted = match data_keys_of(disk) {
        None => false,
        Some(keys) if keys.accepts_plain() => {
            let file = disk.open(path, OpenMode::Read)?;
            // A rewrite may have replaced the file since it was measured.
            let len = file.len()?;
            return Ok(sample_key(&*file, &keys)?.map_or(len, |_| data_in(len)));
        }
        Some(_) => true,
    };
    Ok(if is_encrypted {
        data_in(file_len)
    } else {
        file_len
    })
}

/// The range of the data in the page that made a read fail, if that page failed authentication.
pub(crate) fn altered_page(error: &io::Error) -> Option<Range<u64>> {
    let AlteredPage(index) = error.get_ref()?.downcast_ref()?;
    Some(index * DATA_LEN as u64..(index + 1) * DATA_LEN as u64)
}

/// The data key that the first, the second or the last page names. Returns `None` for a plain file.
pub(super) fn sample_key(file: &dyn DiskFile, keys: &DataKeys) -> io::Result<Option<KeyId>> {
    let last = file.len()?.saturating_sub(1) / PAGE_LEN as u64;
    find_key(file, keys, [0, last.min(1), last])
}

/// The data key that any page names.
pub(super) fn search_key(file: &dyn DiskFile, keys: &DataKeys) -> io::Result<Option<KeyId>> {
    find_key(file, keys, 0..file.len()?.div_ceil(PAGE_LEN as u64))
}

/// Fails only if none of the pages is readable. A plain file cannot contain the id of the data key,
/// which is random and younger than the file.
fn find_key(
    file: &dyn DiskFile,
    keys: &DataKeys,
    pages: impl IntoIterator<Item = u64>,
) -> io::Result<Option<KeyId>> {
    let key_at = |offset| {
        let mut id = KeyId([0; 8]);
        file.read_at(&mut id.0, offset)?;
        // A passing read error must not make a rewrite skip the file, or encrypt it twice.
        if keys.get(id).is_none() {
            confirm(file, &id.0, offset)?;
        }
        Ok(keys.get(id).map(|_| id))
    };
    let mut outcome = None;
    for index in pages {
        match key_at(index * PAGE_LEN as u64) {
            Ok(Some(id)) => return Ok(Some(id)),
            Ok(None) => outcome = Some(Ok(None)),
            Err(error) => _ = outcome.get_or_insert(Err(error)),
        }
    }
    outcome.unwrap_or(Ok(None))
}

/// Fails unless a second read at `offset` also returns `bytes`. That read bypasses the page cache,
/// as far as the operating system allows.
pub(super) fn confirm(file: &dyn DiskFile, bytes: &[u8], offset: u64) -> io::Result<()> {
    file.will_not_need(offset, bytes.len().next_multiple_of(PAGE_LEN) as u64);
    let mut again = vec![0; bytes.len()];
    file.read_at(&mut again, offset)?;
    match again == bytes {
        true => Ok(()),
        false => Err(io::Error::other("two reads returned different bytes")),
    }
}

fn data_in(file_len: u64) -> u64 {
    let (full, rest) = (file_len / PAGE_LEN as u64, file_len % PAGE_LEN as u64);
    full * DATA_LEN as u64 + rest.saturating_sub(SEAL_OVERHEAD as u64)
}

fn context(number: FileNumber) -> Vec<u8> {
    [&b"file"[..], &number.get().to_le_bytes()].concat()
}

/// The index of a page that fails authentication.
#[derive(Debug, thiserror::Error)]
#[error("page {0} fails authentication")]
struct AlteredPage(u64);

/// The data of an encrypted file, as a file that can only be read.
pub(super) struct PageReader {
    file: Arc<dyn DiskFile>,
    keys: DataKeys,
    number: FileNumber,
    len: u64,
    /// The opener of the first authentic page. All pages must have its label, so that pages of two
    /// files with the same number cannot be mixed.
    opener: OnceLock<Opener>,
}

impl PageReader {
    pub(super) fn new(
        file: Arc<dyn DiskFile>,
        keys: DataKeys,
        number: FileNumber,
    ) -> io::Result<Self> {
        Ok(Self {
            len: data_in(file.len()?),
            file,
            keys,
            number,
            opener: OnceLock::new(),
        })
    }

    /// Reads data through `fetch`, which reads the file like [`DiskFile::read_at`].
    fn read_with(
        &self,
        buf: &mut [u8],
        offset: u64,
        fetch: impl Fn(&mut [u8], u64) -> io::Result<usize>,
    ) -> io::Result<usize> {
        let wanted = usize::try_from(self.len.saturating_sub(offset))
            .map_or(buf.len(), |rest| rest.min(buf.len()));
        let (mut done, mut pages) = (0, Vec::new());
        while done < wanted {
            let at = offset + done as u64;
            let span = self.pages_of(at, (wanted - done).min(READ_PAGES_MAX * DATA_LEN) as u64);
            pages.resize(
                usize::try_from(span.end - span.start).expect("a few pages"),
                0,
            );
            if fetch(&mut pages, span.start)? < pages.len() {
                break;
            }
            let mut skip = usize::try_from(at % DATA_LEN as u64).expect("less than a page");
            for (page, index) in pages.chunks_mut(PAGE_LEN).zip(at / DATA_LEN as u64..) {
                let altered = || io::Error::new(io::ErrorKind::InvalidData, AlteredPage(index));
                let data = &self.open_page(index, page).ok_or_else(altered)?[skip..];
                let len = data.len().min(wanted - done);
                buf[done..done + len].copy_from_slice(&data[..len]);
                (done, skip) = (done + len, 0);
            }
        }
        Ok(done)
    }

    /// Whether the page with the data at `offset` is altered on the disk, and not just in one read.
    pub(super) fn is_altered(&self, offset: u64) -> io::Result<bool> {
        let span = self.pages_of(offset, 1);
        let mut page = vec![0; usize::try_from(span.end - span.start).expect("one page")];
        self.file.read_at(&mut page, span.start)?;
        confirm(&*self.file, &page, span.start)?;
        Ok(self
            .open_page(offset / DATA_LEN as u64, &mut page)
            .is_none())
    }

    fn open_page<'a>(&self, index: u64, page: &'a mut [u8]) -> Option<&'a [u8]> {
        let (label, _) = Label::split(page)?;
        let sealed = &mut page[Label::LEN..];
        let (opener, data) = match self.opener.get() {
            Some(opener) => (opener, opener.open(index, &[], sealed).ok()?),
            None => {
                let opener = self.keys.opener(label, &context(self.number))?;
                let data = opener.open(index, &[], sealed).ok()?;
                (self.opener.get_or_init(|| opener), data)
            }
        };
        (opener.label() == label).then_some(data)
    }

    /// The bytes of the file that hold `len` bytes of data at `offset`.
    fn pages_of(&self, offset: u64, len: u64) -> Range<u64> {
        let (page_len, data_len) = (PAGE_LEN as u64, DATA_LEN as u64);
        let file_len = self.len + self.len.div_ceil(data_len) * SEAL_OVERHEAD as u64;
        let end = offset.saturating_add(len).min(self.len);
        let end = (end.div_ceil(data_len) * page_len).min(file_len);
        (offset.min(self.len) / data_len * page_len).min(end)..end
    }
}

impl DiskFile for PageReader {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.read_with(buf, offset, |pages, at| self.file.read_at(pages, at))
    }

    fn read_cached_at(&self, buf: &mut [u8], offset: u64) -> bool {
        let fetch = |pages: &mut [u8], at| match self.file.read_cached_at(pages, at) {
            true => Ok(pages.len()),
            false => Ok(0),
        };
        (self.read_with(buf, offset, fetch)).is_ok_and(|read| read == buf.len())
    }

    fn locate(&self, offset: u64, len: usize) -> Option<(BorrowedFd<'_>, Range<u64>)> {
        let span = self.pages_of(offset, len as u64);
        let span_len = usize::try_from(span.end - span.start).ok()?;
        self.file.locate(span.start, span_len)
    }

    fn decode(&self, stored: Vec<u8>, offset: u64, len: usize) -> Option<Vec<u8>> {
        let span = self.pages_of(offset, len as u64);
        let position = |at: u64| usize::try_from(at - span.start).expect("the span is in memory");
        let stored = self.file.decode(stored, span.start, position(span.end))?;
        let fetch = |pages: &mut [u8], at| io::Read::read(&mut &stored[position(at)..], pages);
        let mut data = vec![0; len];
        (self.read_with(&mut data, offset, fetch).ok()? == len).then_some(data)
    }

    fn write_at(&self, _buf: &[u8], _offset: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync()
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.len)
    }

    fn set_len(&self, _len: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn will_need(&self, offset: u64, len: u64) {
        let span = self.pages_of(offset, len);
        if !span.is_empty() {
            self.file.will_need(span.start, span.end - span.start);
        }
    }

    fn will_read_at_random(&self) {
        self.file.will_read_at_random();
    }
}

impl fmt::Debug for PageReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PageReader")
            .field("file", &self.file)
            .finish_non_exhaustive()
    }
}
