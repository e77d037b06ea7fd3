//! Reads and writes whole RDB files.

use std::io::{self, Read, Write};

use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest};

use super::encode::{Dialect, Encoder, put_lengths};
use super::input::Input;
use super::{Error, Item, REDIS_VERSION_MAX, VALKEY_VERSION, value};

const SLOT_SIZES: u8 = 0xf4;
const FUNCTIONS: u8 = 0xf5;
const MODULE_DATA: u8 = 0xf7;
const IDLE_TIME: u8 = 0xf8;
const FREQUENCY: u8 = 0xf9;
const PROPERTY: u8 = 0xfa;
const DATABASE_SIZES: u8 = 0xfb;
const EXPIRY: u8 = 0xfc;
const DATABASE: u8 = 0xfe;
const END: u8 = 0xff;

const PORTABLE_HEADER: &[u8] = b"REDIS0011";

/// A key of a file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Key {
    /// The number of its database.
    pub database: u64,
    /// Its name.
    pub name: Bytes,
    /// Its expiry, as a Unix time in milliseconds.
    pub expires_at: Option<u64>,
}

/// One step through a file.
#[derive(Debug)]
pub enum Event<'a> {
    /// The next item of a key.
    Item(&'a Key, Item),
    /// The key has no further items.
    End(&'a Key),
    /// The source code of a library of functions.
    Functions(Bytes),
    /// The module of this type has data outside of any key.
    ModuleData(String),
    /// The name and the value of a property of the file, such as `aof-base`.
    Property(Bytes, Bytes),
}

/// Writes a file that Redis 7.2, Valkey and their later releases can load.
#[derive(Debug)]
pub struct FileWriter<W> {
    out: W,
    checksum: Digest,
    database: Option<u64>,
    allows_expiring_fields: bool,
}

/// Passes the contents of a file to `sink`. Only the end of the file has a checksum.
///
/// # Errors
/// If the file is invalid or cannot be read, or if `sink` fails.
pub fn read_file<E: From<Error>>(
    mut reader: impl Read,
    sink: impl FnMut(Event<'_>) -> Result<(), E>,
) -> Result<(), E> {
    Ok(finish(read_to_checksum(&mut reader, sink)?)?)
}

/// Like [`read_file`], for a snapshot that other data may follow. Returns its size in bytes.
pub(crate) fn read_preamble<E: From<Error>>(
    reader: &mut dyn Read,
    sink: impl FnMut(Event<'_>) -> Result<(), E>,
) -> Result<u64, E> {
    Ok(read_to_checksum(reader, sink)?.offset)
}

fn read_to_checksum<E: From<Error>>(
    reader: &mut dyn Read,
    mut sink: impl FnMut(Event<'_>) -> Result<(), E>,
) -> Result<Input<'_>, E> {
    let mut input = Input::new(reader, u64::MAX);
    let (version, mut key) = (version_of(&input.array()?)?, Key::default());
    loop {
        match input.array::<1>()? {
            [END] => break,
            [DATABASE] => key.database = input.length()?,
            [EXPIRY] => key.expires_at = Some(input.time()?.unwrap_or(0)),
            [FUNCTIONS] => sink(Event::Functions(input.string()?))?,
            [MODULE_DATA] => sink(Event::ModuleData(value::skip_module(&mut input)?))?,
            // These are hints for the server that loads the file.
            [FREQUENCY] => _ = input.array::<1>()?,
            [IDLE_TIME] => _ = input.length()?,
            [DATABASE_SIZES] => _ = (input.length()?, input.length()?),
            [SLOT_SIZES] => _ = (input.length()?, input.length()?, input.length()?),
            [PROPERTY] => sink(Event::Property(input.string()?, input.string()?))?,
            [opcode @ 0x80..=0xff] => return Err(Error::UnknownType(opcode, input.offset).into()),
            [code] => {
                key.name = input.string()?;
                value::read(&mut input, code, version, &mut |item| {
                    sink(Event::Item(&key, item))
                })?;
                sink(Event::End(&key))?;
                key.expires_at = None;
            }
        }
    }
    // A server with `rdbchecksum no` writes 0.
    let accepted = [input.checksum.finalize(), 0];
    if !accepted.contains(&u64::from_le_bytes(input.array()?)) {
        return Err(Error::Checksum.into());
    }
    Ok(input)
}

/// Checks that the file has ended. In a pipe, `redis-cli --rdb` also writes the 40 hexadecimal digits
/// with which the server ends its transfer.
fn finish(mut input: Input<'_>) -> Result<(), Error> {
    let end = input.offset;
    match input.array::<40>() {
        Ok(mark) if mark.iter().all(u8::is_ascii_hexdigit) => input.finish(),
        Err(Error::Truncated(len)) if len == end => Ok(()),
        Err(error @ Error::Io(_)) => Err(error),
        _ => Err(Error::Damaged("trailing data", end + 1)),
    }
}

fn version_of(header: &[u8; 9]) -> Result<u16, Error> {
    let digits = header
        .strip_prefix(b"REDIS")
        .or(header.strip_prefix(b"VALKEY"));
    match digits.and_then(|digits| str::from_utf8(digits).ok()?.parse().ok()) {
        Some(version @ (8..=REDIS_VERSION_MAX | VALKEY_VERSION)) => Ok(version),
        other => Err(other.map_or(Error::NotRdb, Error::Version)),
    }
}

#[allow(clippy::missing_errors_doc)] // Every error is one of the output.
impl<W: Write> FileWriter<W> {
    /// Writes the header of a file in which no field of a hash expires.
    pub fn new(out: W) -> io::Result<Self> {
        Self::with_header(out, PORTABLE_HEADER)
    }

    /// Writes the header of a file that may have expiring fields. Only the servers of `dialect` load it.
    pub fn with_expiring_fields(out: W, dialect: Dialect) -> io::Result<Self> {
        Self::with_header(
            out,
            match dialect {
                Dialect::Valkey => b"VALKEY080",
                Dialect::Redis | Dialect::Redis7 => b"REDIS0012",
            },
        )
    }

    fn with_header(out: W, header: &[u8]) -> io::Result<Self> {
        let mut writer = Self {
            out,
            checksum: Digest::new(CrcAlgorithm::Crc64Redis),
            database: None,
            allows_expiring_fields: header != PORTABLE_HEADER,
        };
        writer.put(header).and(Ok(writer))
    }

    /// Returns the output, so that the caller can drain a buffer.
    pub const fn output(&mut self) -> &mut W {
        &mut self.out
    }

    /// Writes the source code of a library of functions.
    pub fn write_functions(&mut self, source: &[u8]) -> io::Result<()> {
        let mut start = vec![FUNCTIONS];
        put_lengths(&mut start, [source.len() as u64]);
        self.put(&start)?;
        self.put(source)
    }

    /// Returns whether the version in the header allows `value`.
    pub fn accepts(&self, value: &Encoder) -> bool {
        self.allows_expiring_fields || !value.has_expiring_fields()
    }

    /// Writes a key whose value is [accepted](Self::accepts), and returns the size of its encoded value.
    pub fn write(&mut self, key: &Key, value: Encoder) -> io::Result<usize> {
        let mut opcodes = Vec::new();
        if self.database.replace(key.database) != Some(key.database) {
            opcodes.push(DATABASE);
            put_lengths(&mut opcodes, [key.database]);
        }
        if let Some(time) = key.expires_at {
            opcodes.push(EXPIRY);
            opcodes.extend(i64::try_from(time).unwrap_or(i64::MAX).to_le_bytes());
        }
        let [start, body] = value.finish(Some(&key.name[..]));
        [&opcodes, &start, &body]
            .into_iter()
            .try_for_each(|bytes| self.put(bytes))?;
        Ok(body.len())
    }

    /// Writes the checksum, and flushes the output. Nothing may be written afterwards.
    pub fn finish(&mut self) -> io::Result<()> {
        self.put(&[END])?;
        self.out
            .write_all(&self.checksum.finalize().to_le_bytes())?;
        self.out.flush()
    }

    fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.checksum.update(bytes);
        self.out.write_all(bytes)
    }
}
