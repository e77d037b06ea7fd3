//! The start of a replication stream, which is a server's answer to `PSYNC`.
//!
//! ```text
//! stream    "+CONTINUE" [id] | commands
//!           "+FULLRESYNC" id offset | snapshot | commands
//! snapshot  "$" size | RDB file
//!           "$EOF:" mark | RDB file | mark          the mark has 40 bytes
//! ```

use std::io::{self, BufRead, Read, Write};

use super::{Error, Reader};
use crate::command::args::integer;

const MARK_LEN: usize = 40;

/// The status with which a server accepts a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SyncStart {
    /// The commands continue at the requested offset. The history may have a new id.
    Continue(Option<String>),
    /// A snapshot follows. It is the state of the history with this id, at this offset.
    Full(String, u64),
}

impl SyncStart {
    /// Returns `None` if `status` is malformed.
    #[must_use]
    pub fn parse(status: &[u8]) -> Option<Self> {
        match Vec::from_iter(str::from_utf8(status).ok()?.split(' '))[..] {
            ["CONTINUE"] => Some(Self::Continue(None)),
            ["CONTINUE", id] => Some(Self::Continue(Some(id.to_owned()))),
            ["FULLRESYNC", id, offset] => Some(Self::Full(
                id.to_owned(),
                offset.parse::<i64>().ok()?.try_into().ok()?,
            )),
            _ => None,
        }
    }
}

/// Copies the RDB file of a snapshot to `out`, and leaves `from` at the first command.
///
/// # Errors
/// If the input or the output fails, or the input ends early or is malformed.
pub fn copy_snapshot(from: &mut Reader<impl BufRead>, out: &mut impl Write) -> Result<(), Error> {
    let line = from.line()?;
    if let Some(mark) = line
        .strip_prefix(b"$EOF:")
        .filter(|mark| mark.len() == MARK_LEN)
    {
        return copy_to_mark(from, mark, out);
    }
    let len = line
        .strip_prefix(b"$")
        .and_then(|text| u64::try_from(integer(text).ok()?).ok());
    let len = len.ok_or(from.damaged("start of the snapshot"))?;
    let copied = io::copy(&mut from.input.by_ref().take(len), out)?;
    from.offset += copied;
    (copied == len)
        .then_some(())
        .ok_or(Error::Truncated(from.offset))
}

fn copy_to_mark(
    from: &mut Reader<impl BufRead>,
    mark: &[u8],
    out: &mut impl Write,
) -> Result<(), Error> {
    // The end of one read is held back, because the mark may start in it.
    let mut held = Vec::new();
    loop {
        let old_len = held.len();
        held.extend_from_slice(from.input.fill_buf()?);
        let found = memchr::memmem::find(&held, mark);
        let end = found.map_or(held.len(), |at| at + MARK_LEN);
        if end == old_len {
            return Err(Error::Truncated(from.offset));
        }
        from.input.consume(end - old_len);
        from.offset += (end - old_len) as u64;
        out.write_all(held.drain(..end.saturating_sub(MARK_LEN)).as_slice())?;
        if found.is_some() {
            return Ok(());
        }
    }
}
