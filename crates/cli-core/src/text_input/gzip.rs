//! Decompresses the data files that have the format of gzip, whatever their names are.

use std::fs::File;
use std::io::{self, Cursor, ErrorKind, Read, Seek};

use flate2::read::MultiGzDecoder;

const MAGIC: [u8; 2] = [0x1f, 0x8b];

/// Returns the content of `input`, which is decompressed if it starts like gzip.
///
/// # Errors
/// If the start of `input` cannot be read.
pub fn decompressed<'a>(mut input: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let head = read_head(&mut input)?;
    let is_gzip = head == MAGIC;
    let input = Cursor::new(head).chain(input);
    Ok(match is_gzip {
        true => Box::new(MultiGzDecoder::new(input)),
        false => Box::new(input),
    })
}

/// Reads a compressed regular file to its end, and rewinds it. The checksum of gzip follows the data,
/// so a command would otherwise act on damaged text before it fails.
pub(super) fn checked(mut file: File) -> io::Result<File> {
    if !file.metadata()?.is_file() {
        return Ok(file);
    }
    let start = file.stream_position()?;
    let head = read_head(&mut file)?;
    if head == MAGIC {
        let mut content = MultiGzDecoder::new(head.as_slice().chain(&file));
        io::copy(&mut content, &mut io::sink()).map_err(|error| match error.raw_os_error() {
            Some(_) => error,
            None => io::Error::new(
                ErrorKind::InvalidData,
                format!("the gzip file is damaged or incomplete ({error})"),
            ),
        })?;
    }
    file.seek(io::SeekFrom::Start(start))?;
    Ok(file)
}

fn read_head(input: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut head = Vec::new();
    input.take(MAGIC.len() as u64).read_to_end(&mut head)?;
    Ok(head)
}
