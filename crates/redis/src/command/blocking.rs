//! The arguments of the blocking commands, and of their counterparts that do not block.

use std::time::Duration;

use bytes::Bytes;

use super::args::{self, Keyword, Options, SYNTAX};
use super::spec::Id;
use crate::resp::ErrorReply;

/// One end of a list or a sorted set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    First,
    Last,
}

impl End {
    /// Parses `LEFT` or `RIGHT`.
    pub(crate) fn of_list(arg: &[u8]) -> Result<Self, ErrorReply> {
        Self::parse(arg, [b"left", b"right"])
    }

    fn parse(arg: &[u8], [first, last]: [&[u8]; 2]) -> Result<Self, ErrorReply> {
        match &*Keyword::new(arg) {
            name if name == first => Ok(Self::First),
            name if name == last => Ok(Self::Last),
            _ => Err(SYNTAX),
        }
    }
}

/// The arguments of `LMPOP`, `ZMPOP`, `BLMPOP` or `BZMPOP`.
#[derive(Debug)]
pub(crate) struct MultiPop<'a> {
    pub(crate) keys: &'a [Bytes],
    pub(crate) end: End,
    pub(crate) count: u64,
}

impl<'a> MultiPop<'a> {
    /// Parses all arguments of the command `id`, and checks the timeout if it has one.
    pub(crate) fn parse(id: Id, args: &'a [Bytes]) -> Result<Self, ErrorReply> {
        let blocks = matches!(id, Id::BLMPop | Id::BZMPop);
        let mut options = Options(&args[1 + usize::from(blocks)..]);
        let error = "ERR numkeys should be greater than 0";
        let keys = args::count(options.value()?, 1..=u64::MAX, error)?;
        let keys = options.values(usize::try_from(keys).unwrap_or(usize::MAX))?;
        let end = match id {
            Id::LMPop | Id::BLMPop => End::of_list(options.value()?)?,
            _ => End::parse(options.value()?, [b"min", b"max"])?,
        };
        let mut count = None;
        while let Some(option) = options.keyword() {
            if *option != *b"count" || count.is_some() {
                return Err(SYNTAX);
            }
            let error = "ERR count should be greater than 0";
            count = Some(args::count(options.value()?, 1..=u64::MAX, error)?);
        }
        if blocks {
            timeout(&args[1])?;
        }
        let count = count.unwrap_or(1);
        Ok(Self { keys, end, count })
    }
}

/// Returns the timeout of the blocking command `id`, or the first error in its arguments.
pub(super) fn limit(id: Id, args: &[Bytes]) -> Result<Duration, ErrorReply> {
    let last = &args[args.len() - 1];
    match id {
        Id::BLMPop | Id::BZMPop => MultiPop::parse(id, args).and(timeout(&args[1])),
        Id::BLMove => (End::of_list(&args[3]).and(End::of_list(&args[4]))).and(timeout(last)),
        _ => timeout(last),
    }
}

/// Parses a timeout in seconds, and rounds it up to whole milliseconds.
pub(crate) fn timeout(arg: &[u8]) -> Result<Duration, ErrorReply> {
    let error = match args::float(arg).map(|seconds| (seconds * 1000.0).ceil()) {
        Err(_) => "ERR timeout is not a float or out of range",
        Ok(millis) if millis < 0.0 => "ERR timeout is negative",
        Ok(millis) if millis >= i64::MAX as f64 => "ERR timeout is out of range",
        Ok(millis) => return Ok(Duration::from_secs_f64(millis.abs() / 1000.0)),
    };
    Err(ErrorReply::constant(error))
}
