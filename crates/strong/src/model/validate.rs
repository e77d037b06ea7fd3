//! The checks of the keys and ranges in conditions and operations.

use super::collection::is_scratch_key;
use super::error::{Error, Limit};
use super::limits;
use super::range::KeyRange;

pub(crate) fn validate_key(key: &[u8]) -> Result<(), Error> {
    match key.len() {
        0 => Err(Error::invalid("a key must not be empty")),
        // INVARIANT scratch-2
        _ if is_scratch_key(key) => Err(Error::invalid(
            "the last 16 bytes of the key are reserved for copies of collections",
        )),
        1..=limits::KEY_LEN_MAX => Ok(()),
        _ => Err(Limit::KeyLen.into()),
    }
}

pub(super) fn validate_bounds(range: &KeyRange) -> Result<(), Error> {
    // The bound that follows a key is one byte longer than the key.
    let mut bounds = range.end.iter().chain([&range.start]);
    if bounds.any(|bound| bound.len() > limits::KEY_LEN_MAX + 1) {
        return Err(Limit::KeyLen.into());
    }
    Ok(())
}

pub(super) fn validate_range(range: &KeyRange) -> Result<(), Error> {
    validate_bounds(range)?;
    match range.end.as_ref().is_some_and(|end| *end < range.start) {
        true => Err(Error::invalid("the start of a range is after its end")),
        false => Ok(()),
    }
}
