//! Finds the keys that the options of `SORT`, `GEORADIUS` and `GEORADIUSBYMEMBER` name.

use bytes::Bytes;

use super::Id;
use super::args::{Keyword, Options};

/// Returns the argument of the last `STORE` or `STOREDIST`.
pub(super) fn destination(id: Id, args: &[Bytes]) -> Option<&[Bytes]> {
    let stores = each(id, args).filter(|(name, _)| matches!(&**name, b"store" | b"storedist"));
    stores.last().map(|(_, values)| values)
}

/// Returns the prefix that the keys of all patterns of `BY` and `GET` share, if they name any keys.
pub(super) fn pattern_prefix(id: Id, args: &[Bytes]) -> Option<&[u8]> {
    let patterns = each(id, args).filter(|(name, _)| matches!(&**name, b"by" | b"get"));
    let prefixes =
        patterns.filter_map(|(_, values)| values[0].get(..memchr::memchr(b'*', &values[0])?));
    prefixes.reduce(|a, b| &a[..a.iter().zip(b).take_while(|(a, b)| a == b).count()])
}

/// Returns the options with their values. A command with an option that it does not have fails
/// before it uses any of them, so one table serves all commands.
fn each(id: Id, args: &[Bytes]) -> impl Iterator<Item = (Keyword, &[Bytes])> {
    let mut options = Options(match id {
        Id::GeoRadius => &args[6..],
        Id::GeoRadiusByMember => &args[5..],
        _ => &args[2..],
    });
    std::iter::from_fn(move || {
        let name = options.keyword()?;
        let count = match &*name {
            b"limit" => 2,
            b"by" | b"count" | b"get" | b"store" | b"storedist" => 1,
            _ => 0,
        };
        Some((name, options.values(count).ok()?))
    })
}
