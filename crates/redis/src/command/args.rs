//! Parsers for the arguments of commands, with the errors that Redis returns.

use std::ops::{Deref, RangeInclusive};

use bytes::Bytes;

use crate::resp::ErrorReply;

/// An option is unknown, incomplete or in conflict with another one.
pub const SYNTAX: ErrorReply = ErrorReply::constant("ERR syntax error");
/// An argument or a value is not a signed 64-bit integer.
pub const NOT_INTEGER: ErrorReply =
    ErrorReply::constant("ERR value is not an integer or out of range");
/// An argument or a value is not a number.
pub const NOT_FLOAT: ErrorReply = ErrorReply::constant("ERR value is not a valid float");
/// The key has another type than the command needs.
pub const WRONG_TYPE: ErrorReply =
    ErrorReply::constant("WRONGTYPE Operation against a key holding the wrong kind of value");

/// An argument in lower case, to match against keywords. An overlong argument is empty.
#[derive(Debug)]
pub struct Keyword {
    bytes: [u8; 12],
    len: usize,
}

impl Keyword {
    /// Converts `arg` without an allocation.
    #[must_use]
    pub fn new(arg: &[u8]) -> Self {
        let mut bytes = [0; 12];
        let len = if arg.len() <= bytes.len() {
            arg.len()
        } else {
            0
        };
        bytes[..len].copy_from_slice(&arg[..len]);
        bytes.make_ascii_lowercase();
        Self { bytes, len }
    }
}

impl Deref for Keyword {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

/// The options of a command that have not been read yet.
#[derive(Debug)]
pub(crate) struct Options<'a>(pub(crate) &'a [Bytes]);

impl<'a> Options<'a> {
    /// Reads the name of the next option.
    pub(crate) fn keyword(&mut self) -> Option<Keyword> {
        self.0.split_off_first().map(|arg| Keyword::new(arg))
    }

    /// Reads the value of an option.
    pub(crate) fn value(&mut self) -> Result<&'a Bytes, ErrorReply> {
        self.0.split_off_first().ok_or(SYNTAX)
    }

    /// Reads the `count` values of an option.
    pub(crate) fn values(&mut self, count: usize) -> Result<&'a [Bytes], ErrorReply> {
        self.0.split_off(..count).ok_or(SYNTAX)
    }
}

/// Parses a decimal integer in its shortest form: without a plus sign, spaces or leading zeros.
///
/// # Errors
/// [`NOT_INTEGER`] for any other text.
pub fn integer(text: &[u8]) -> Result<i64, ErrorReply> {
    let is_shortest = matches!(text, [b'0'] | [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..]);
    let text = (is_shortest && text.len() <= 20).then_some(text);
    let number = text.and_then(|text| str::from_utf8(text).ok()?.parse().ok());
    number.ok_or(NOT_INTEGER)
}

/// Parses an integer in `range`, and returns `error` for any other text.
pub(crate) fn count(
    text: &[u8],
    range: RangeInclusive<u64>,
    error: &'static str,
) -> Result<u64, ErrorReply> {
    let number = integer(text).ok().and_then(|n| u64::try_from(n).ok());
    (number.filter(|number| range.contains(number))).ok_or(ErrorReply::constant(error))
}

/// Parses the number of elements that a command removes.
pub(crate) fn pop_count(text: &[u8]) -> Result<u64, ErrorReply> {
    let error = "ERR value is out of range, must be positive";
    count(text, 0..=u64::MAX, error)
}

/// Parses an integer whose negation is also an integer.
pub(crate) fn symmetric(text: &[u8]) -> Result<i64, ErrorReply> {
    match integer(text)? {
        i64::MIN => Err(ErrorReply::constant(
            "ERR value is out of range, value must between -9223372036854775807 and \
             9223372036854775807",
        )),
        number => Ok(number),
    }
}

/// Parses a decimal number or an infinity. Rejects NaN, and numbers that overflow or underflow.
pub(crate) fn float(text: &[u8]) -> Result<f64, ErrorReply> {
    let number = str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    let mut mantissa = text.iter().take_while(|byte| !b"eE".contains(byte));
    let has_digits = mantissa.any(|byte| (b'1'..=b'9').contains(byte));
    let is_valid = |number: &f64| match has_digits {
        true => number.is_finite() && *number != 0.0,
        false => !number.is_nan(),
    };
    number.filter(is_valid).ok_or(NOT_FLOAT)
}
