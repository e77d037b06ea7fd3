//! The cursor and the options of `SCAN`, `HSCAN`, `SSCAN` and `ZSCAN`.

use bytes::Bytes;

use super::Id;
use super::args::{self, Options, SYNTAX};
use super::glob::Glob;
use crate::resp::ErrorReply;

const ONLY_HSCAN: ErrorReply =
    ErrorReply::constant("ERR NOVALUES option can only be used in HSCAN");
const ONLY_ZSCAN: ErrorReply =
    ErrorReply::constant("ERR NOSCORES option can only be used in ZSCAN");

/// The options that follow a cursor.
#[derive(Debug)]
pub struct ScanOptions {
    /// `MATCH`. The default matches everything.
    pub pattern: Glob,
    /// `COUNT`: the number of items to examine. At least 1, and 10 by default.
    pub count: u64,
    /// `TYPE`: the name of a type, in any letter case.
    pub type_name: Option<Bytes>,
    /// `NOVALUES` or `NOSCORES`.
    pub omits_values: bool,
}

impl ScanOptions {
    /// Returns whether `MATCH` and `TYPE` select a key.
    #[must_use]
    pub fn accepts(&self, key: &[u8], type_name: &str) -> bool {
        (self.type_name.as_ref()).is_none_or(|name| name.eq_ignore_ascii_case(type_name.as_bytes()))
            && self.pattern.matches(key)
    }

    /// Parses a cursor.
    ///
    /// # Errors
    /// If it is not an unsigned 64-bit integer.
    pub fn cursor(arg: &[u8]) -> Result<u64, ErrorReply> {
        let cursor = str::from_utf8(arg).ok().and_then(|text| text.parse().ok());
        cursor.ok_or(ErrorReply::constant("ERR invalid cursor"))
    }

    /// Parses the arguments after the cursor of the command `id`.
    ///
    /// # Errors
    /// If an option is unknown or has an invalid value.
    pub fn parse(options: &[Bytes], id: Id) -> Result<Self, ErrorReply> {
        let mut parsed = Self {
            pattern: Glob::new(b"*")?,
            count: 10,
            type_name: None,
            omits_values: false,
        };
        let mut options = Options(options);
        while let Some(option) = options.keyword() {
            match &*option {
                b"match" => parsed.pattern = Glob::new(options.value()?)?,
                b"count" => match args::integer(options.value()?)? {
                    ..1 => return Err(SYNTAX),
                    count => parsed.count = count.unsigned_abs(),
                },
                b"type" if id == Id::Scan => parsed.type_name = Some(options.value()?.clone()),
                b"novalues" if id != Id::HScan => return Err(ONLY_HSCAN),
                b"noscores" if id != Id::ZScan => return Err(ONLY_ZSCAN),
                b"novalues" | b"noscores" => parsed.omits_values = true,
                _ => return Err(SYNTAX),
            }
        }
        Ok(parsed)
    }
}
