//! The cursor and the options of `SCAN`, `HSCAN`, `SSCAN` and `ZSCAN`.

use bytes::Bytes;

use super::args::{self, Options, SYNTAX};
use super::glob::Glob;
use crate::resp::ErrorReply;

/// The options that follow a cursor.
#[derive(Debug)]
pub struct ScanOptions {
    /// `MATCH`. The default matches everything.
    pub pattern: Glob,
    /// `COUNT`: the number of items to examine. At least 1, and 10 by default.
    pub count: u64,
    /// `TYPE`: the name of a type, in any letter case.
    pub type_name: Option<Bytes>,
}

impl ScanOptions {
    /// Parses a cursor.
    ///
    /// # Errors
    /// If it is not an unsigned 64-bit integer.
    pub fn cursor(arg: &[u8]) -> Result<u64, ErrorReply> {
        let cursor = str::from_utf8(arg).ok().and_then(|text| text.parse().ok());
        cursor.ok_or(ErrorReply::constant("ERR invalid cursor"))
    }

    /// Parses the arguments after the cursor. Only `SCAN` allows the option `TYPE`.
    ///
    /// # Errors
    /// If an option is unknown or has an invalid value.
    pub fn parse(options: &[Bytes], allows_type: bool) -> Result<Self, ErrorReply> {
        let mut parsed = Self {
            pattern: Glob::new(b"*")?,
            count: 10,
            type_name: None,
        };
        let mut options = Options(options);
        while let Some(option) = options.keyword() {
            let value = options.value()?;
            match &*option {
                b"match" => parsed.pattern = Glob::new(value)?,
                b"count" => match args::integer(value)? {
                    ..1 => return Err(SYNTAX),
                    count => parsed.count = count.unsigned_abs(),
                },
                b"type" if allows_type => parsed.type_name = Some(value.clone()),
                _ => return Err(SYNTAX),
            }
        }
        Ok(parsed)
    }
}
