//! Arithmetic that several families of commands share: sums, and ranges of indexes.

use std::ops::Range;

use bytes::Bytes;

use crate::command::args;
use crate::resp::ErrorReply;

/// The number of decimal places in the result of `INCRBYFLOAT`.
const PLACES: usize = 17;

/// Adds two integers.
pub(super) fn integer_sum(old: i64, change: i64) -> Result<i64, ErrorReply> {
    let error = "ERR increment or decrement would overflow";
    old.checked_add(change).ok_or(ErrorReply::constant(error))
}

/// Adds two numbers in text form. The sum is decimal where possible, so that 0.1 + 0.2 is 0.3.
pub(super) fn decimal_sum(old: &[u8], change: &[u8]) -> Result<Bytes, ErrorReply> {
    let (old_float, change_float) = (args::float(old)?, args::float(change)?);
    if !(old_float + change_float).is_finite() {
        let error = "ERR increment would produce NaN or Infinity";
        return Err(ErrorReply::constant(error));
    }
    let Some((old, change)) = fixed(old, old_float).zip(fixed(change, change_float)) else {
        return Ok((old_float + change_float).to_string().into());
    };
    let sign = if old + change < 0 { "-" } else { "" };
    let digits = format!("{:0>1$}", (old + change).abs(), PLACES + 1);
    let (whole, fraction) = digits.split_at(digits.len() - PLACES);
    let text = format!("{sign}{whole}.{}", fraction.trim_end_matches('0'));
    Ok(text.trim_end_matches('.').to_owned().into())
}

/// Returns `text`, whose approximate value is `float`, in units of the last decimal place.
fn fixed(text: &[u8], float: f64) -> Option<i128> {
    if float.abs() >= 1e20 {
        return None;
    }
    let plain = match text.iter().any(|byte| b"eE".contains(byte)) {
        true => float.to_string(),
        false => String::from_utf8(text.to_vec()).ok()?,
    };
    let (whole, fraction) = plain.split_once('.').unwrap_or((&plain, ""));
    let tenths = format!("{whole}{fraction:0<0$.0$}", PLACES + 1);
    let tenths: i128 = tenths.parse().ok()?;
    Some((tenths + 5 * tenths.signum()) / 10)
}

/// Converts inclusive indexes, which count from the end if they are negative, to ranks among `len`
/// elements.
pub(super) fn ranks(start: i64, stop: i64, len: u64) -> Range<u64> {
    let end = position(stop, len).map_or(0, |stop| stop.saturating_add(1).min(len));
    position(start, len).unwrap_or(0).min(end)..end
}

/// Converts an index that counts from the end if it is negative. The result can exceed `len`.
pub(super) fn position(index: i64, len: u64) -> Option<u64> {
    u64::try_from(index).ok().or(len.checked_add_signed(index))
}

/// Converts a number that is known to be small, such as an offset into a value.
pub(super) fn index(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}
