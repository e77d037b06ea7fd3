//! [`Reader`]: reads RESP2 from a server or from its log, and counts the bytes.
//!
//! Unlike the parser of requests, it accepts no inline commands, so damage cannot pass as a command. It
//! never allocates by a length that the input only claims.

use std::io::{BufRead, Read};

use bytes::Bytes;

use super::Error;
use crate::command::args::integer;

const LINE_LEN_MAX: u64 = 64 << 10;
/// Twice the default limit of Redis on a string.
const STRING_LEN_MAX: i64 = 1 << 30;
const DEPTH_MAX: usize = 8;

/// A reply of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// A string or a status.
    Text(Bytes),
    /// An error.
    Error(String),
    /// An integer.
    Integer(i64),
    /// A missing string or array.
    Null,
    /// An array.
    Array(Vec<Response>),
}

/// An input and the position in it.
#[derive(Debug)]
pub struct Reader<R> {
    /// The input.
    pub input: R,
    /// The position of the next byte.
    pub offset: u64,
}

impl Response {
    /// Returns the bytes of a string.
    #[must_use]
    pub const fn bytes(&self) -> Option<&Bytes> {
        match self {
            Self::Text(bytes) => Some(bytes),
            _ => None,
        }
    }

    /// Returns an integer, which may be written as a string.
    #[must_use]
    pub fn integer(&self) -> Option<i64> {
        match self {
            Self::Integer(number) => Some(*number),
            other => integer(other.bytes()?).ok(),
        }
    }

    /// Returns the items of an array. Any other reply has none.
    #[must_use]
    pub fn items(&self) -> &[Self] {
        match self {
            Self::Array(items) => items,
            _ => &[],
        }
    }

    /// Returns the strings in an array.
    #[must_use]
    pub fn strings(&self) -> Vec<Bytes> {
        self.items()
            .iter()
            .filter_map(Self::bytes)
            .cloned()
            .collect()
    }

    /// Returns the names and values in a reply to `INFO`.
    pub fn fields(&self) -> impl Iterator<Item = (&str, &str)> {
        let lines = self
            .bytes()
            .into_iter()
            .flat_map(|text| text.split(|&byte| byte == b'\n'));
        lines.filter_map(|line| str::from_utf8(line).ok()?.trim_end().split_once(':'))
    }

    /// Returns one of the [`fields`](Self::fields).
    #[must_use]
    pub fn field(&self, name: &str) -> Option<&str> {
        self.fields()
            .find_map(|(found, value)| (found == name).then_some(value))
    }
}

#[allow(clippy::missing_errors_doc)] // Each method fails if its input does, ends or is malformed.
impl<R: BufRead> Reader<R> {
    /// Reads a reply.
    pub fn response(&mut self) -> Result<Response, Error> {
        self.nested(DEPTH_MAX)
    }

    /// Reads a logged command, which has at least its name.
    pub fn command(&mut self) -> Result<Vec<Bytes>, Error> {
        let response = self.nested(1)?;
        let args = response.strings();
        match !args.is_empty() && args.len() == response.items().len() {
            true => Ok(args),
            false => Err(self.damaged("command")),
        }
    }

    /// Reads a line without its end. A server sends bare line feeds while it prepares a snapshot.
    pub(super) fn line(&mut self) -> Result<Vec<u8>, Error> {
        loop {
            let mut line = Vec::new();
            let len = self
                .input
                .by_ref()
                .take(LINE_LEN_MAX)
                .read_until(b'\n', &mut line)? as u64;
            self.offset += len;
            match line[..] {
                [b'\n'] => {}
                [.., b'\r', b'\n'] => {
                    line.truncate(line.len() - 2);
                    return Ok(line);
                }
                _ if len < LINE_LEN_MAX && !line.ends_with(b"\n") => {
                    return Err(Error::Truncated(self.offset));
                }
                _ => return Err(self.damaged("line")),
            }
        }
    }

    pub(super) const fn damaged(&self, name: &'static str) -> Error {
        Error::Damaged(name, self.offset)
    }

    fn nested(&mut self, depth: usize) -> Result<Response, Error> {
        let line = self.line()?;
        let (marker, text) = line.split_first().ok_or(self.damaged("line"))?;
        Ok(match (marker, integer(text)) {
            (b'+', _) => Response::Text(Bytes::copy_from_slice(text)),
            (b'-', _) => Response::Error(String::from_utf8_lossy(text).into_owned()),
            (b':', Ok(number)) => Response::Integer(number),
            (b'$' | b'*', Ok(-1)) => Response::Null,
            (b'$', Ok(len @ 0..=STRING_LEN_MAX)) => {
                Response::Text(self.string(len.unsigned_abs())?)
            }
            (b'*', Ok(count @ 0..)) if depth > 0 => Response::Array(
                (0..count)
                    .map(|_| self.nested(depth - 1))
                    .collect::<Result<_, _>>()?,
            ),
            _ => return Err(self.damaged("type or length")),
        })
    }

    fn string(&mut self, len: u64) -> Result<Bytes, Error> {
        let mut bytes = Vec::new();
        let read = self.input.by_ref().take(len + 2).read_to_end(&mut bytes)? as u64;
        self.offset += read;
        if read < len + 2 {
            return Err(Error::Truncated(self.offset));
        }
        let len = bytes
            .strip_suffix(b"\r\n")
            .ok_or(self.damaged("string"))?
            .len();
        bytes.truncate(len);
        Ok(bytes.into())
    }
}
