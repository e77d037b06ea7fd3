//! [`StreamRead`]: the arguments of `XREAD` and `XREADGROUP`.
//!
//! The interpreter, the routing and the access check all take the keys from this one parser, so a
//! group that is named `streams` cannot make them disagree.

use std::time::Duration;

use bytes::Bytes;

use super::args::{self, Options, SYNTAX};
use super::spec::Id;
use crate::resp::ErrorReply;

/// The parsed options of a read. The ids are checked when the command runs.
#[derive(Debug, Default)]
pub struct StreamRead<'a> {
    /// The keys of the streams.
    pub keys: &'a [Bytes],
    /// One id for each key. They are the last arguments of the command.
    pub ids: &'a [Bytes],
    /// The names of the group and of the consumer, in `XREADGROUP`.
    pub group: Option<(&'a Bytes, &'a Bytes)>,
    /// The maximum number of entries from each stream.
    pub(crate) count: Option<u64>,
    /// The time to wait. Zero has no limit.
    pub(crate) block: Option<Duration>,
    /// The entries do not become pending.
    pub(crate) no_ack: bool,
    /// A read that finds nothing writes nothing, not even the time at which the consumer was seen.
    pub(crate) no_touch: bool,
}

impl<'a> StreamRead<'a> {
    /// Parses all arguments of the command `id`.
    ///
    /// # Errors
    /// The reply for invalid options.
    pub fn parse(id: Id, args: &'a [Bytes]) -> Result<Self, ErrorReply> {
        let has_group = id == Id::XReadGroup;
        let only_with_group = |option: &str| match has_group {
            true => Ok(()),
            false => Err(ErrorReply::new(format!(
                "ERR The {option} option is only supported by XREADGROUP. You called XREAD instead."
            ))),
        };
        let (mut read, mut options) = (Self::default(), Options(&args[1..]));
        loop {
            match &*options.keyword().ok_or(SYNTAX)? {
                b"block" => read.block = Some(timeout(options.value()?)?),
                b"count" => {
                    let count = u64::try_from(args::integer(options.value()?)?);
                    read.count = count.ok().filter(|&count| count > 0);
                }
                b"group" => {
                    read.group = Some((options.value()?, options.value()?));
                    only_with_group("GROUP")?;
                }
                b"noack" => {
                    read.no_ack = true;
                    only_with_group("NOACK")?;
                }
                b"notouch" if has_group => read.no_touch = true,
                b"streams" if !options.0.is_empty() => break,
                _ => return Err(SYNTAX),
            }
        }
        (read.keys, read.ids) = options.0.split_at(options.0.len() / 2);
        if read.keys.len() != read.ids.len() {
            let (name, symbol) = if has_group {
                ("xreadgroup", '>')
            } else {
                ("xread", '$')
            };
            return Err(ErrorReply::new(format!(
                "ERR Unbalanced '{name}' list of streams: for each stream key an ID or '{symbol}' \
                 must be specified."
            )));
        }
        if has_group && read.group.is_none() {
            return Err(ErrorReply::constant(
                "ERR Missing GROUP option for XREADGROUP",
            ));
        }
        Ok(read)
    }

    /// Returns the keys, unless the options are invalid. Other commands must not pay for the parser.
    #[inline(never)]
    pub(super) fn keys_of(id: Id, args: &'a [Bytes]) -> Option<&'a [Bytes]> {
        Self::parse(id, args).ok().map(|read| read.keys)
    }
}

/// Parses a timeout in milliseconds.
fn timeout(arg: &[u8]) -> Result<Duration, ErrorReply> {
    // Redis refuses a timeout whose end overflows. This margin stands for the present time.
    const MAX: i64 = i64::MAX - (1 << 42);
    Err(ErrorReply::constant(match args::integer(arg) {
        Err(_) => "ERR timeout is not an integer or out of range",
        Ok(..0) => "ERR timeout is negative",
        Ok(MAX..) => "ERR timeout is out of range",
        Ok(millis) => return Ok(Duration::from_millis(millis.unsigned_abs())),
    }))
}
