//! Parses the query string strictly.
//!
//! A handler takes each parameter that it knows and then calls [`Query::finish`], which rejects any
//! parameter that is left. A misspelled or repeated parameter is therefore an error.

use std::borrow::Cow;
use std::str::FromStr;

use hyper::{HeaderMap, Uri};
use ringwood_api::error::Code;
use ringwood_service::ServiceError;
use ringwood_service::operations::StrongOnly;

use crate::http::response::problem::{Problem, Result};

/// The query parameters that have not been taken yet.
///
/// All methods fail with [`Code::ParameterInvalid`] if the parameter is repeated or invalid.
pub(crate) struct Query<'a> {
    pairs: Vec<(&'a str, &'a str)>,
}

impl<'a> Query<'a> {
    /// Returns the query of a request. The longest keys and cursors do not fit in a request target,
    /// so the query `query_in_header` stands for the header `Ringwood-Query`.
    #[inline]
    pub(crate) fn of(uri: &'a Uri, headers: &'a HeaderMap) -> Self {
        let query @ Some(_) = uri.query() else {
            return Self { pairs: Vec::new() };
        };
        let moved =
            query.filter(|&query| matches!(query, "query_in_header" | "query_in_header=true"));
        Self::new(
            moved
                .and_then(|_| headers.get("ringwood-query")?.to_str().ok())
                .or(query),
        )
    }

    pub(crate) fn new(query: Option<&'a str>) -> Self {
        let pairs = query.unwrap_or_default().split('&');
        Self {
            pairs: pairs
                .filter(|pair| !pair.is_empty())
                .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
                .collect(),
        }
    }

    /// Takes a parameter as bytes.
    pub(crate) fn take_bytes(&mut self, name: &str) -> Result<Option<Cow<'a, [u8]>>> {
        let Some(at) = self.pairs.iter().position(|pair| pair.0 == name) else {
            return Ok(None);
        };
        let (_, value) = self.pairs.swap_remove(at);
        if self.pairs.iter().any(|pair| pair.0 == name) {
            return Err(invalid_parameter(name, "is given twice"));
        }
        percent_decode(value, true)
            .map(Some)
            .ok_or_else(|| invalid_parameter(name, "has a % without two hexadecimal digits"))
    }

    /// Takes a parameter as UTF-8 text.
    #[inline]
    pub(crate) fn take(&mut self, name: &str) -> Result<Option<Cow<'a, str>>> {
        match self.is_empty() {
            true => Ok(None),
            false => self.take_text(name),
        }
    }

    fn take_text(&mut self, name: &str) -> Result<Option<Cow<'a, str>>> {
        let text = match self.take_bytes(name)? {
            None => return Ok(None),
            Some(Cow::Borrowed(bytes)) => std::str::from_utf8(bytes).ok().map(Cow::Borrowed),
            Some(Cow::Owned(bytes)) => String::from_utf8(bytes).ok().map(Cow::Owned),
        };
        text.map(Some)
            .ok_or_else(|| invalid_parameter(name, "is not UTF-8"))
    }

    /// Takes an integer in `least..=most`.
    pub(crate) fn take_number(&mut self, name: &str, least: u64, most: u64) -> Result<Option<u64>> {
        let Some(text) = self.take(name)? else {
            return Ok(None);
        };
        match number(&text) {
            Some(number) if (least..=most).contains(&number) => Ok(Some(number)),
            _ => Err(invalid_parameter(
                name,
                &format!("must be an integer from {least} to {most}"),
            )),
        }
    }

    /// Takes a boolean that defaults to `false`.
    pub(crate) fn take_flag(&mut self, name: &str) -> Result<bool> {
        Ok(self.take_switch(name)? == Some(true))
    }

    /// Takes an optional boolean: `true`, `1` or an empty value, or else `false` or `0`.
    pub(crate) fn take_switch(&mut self, name: &str) -> Result<Option<bool>> {
        match self.take(name)?.as_deref() {
            None => Ok(None),
            Some("false" | "0") => Ok(Some(false)),
            Some("true" | "1" | "") => Ok(Some(true)),
            Some(_) => Err(invalid_parameter(name, "must be true or false")),
        }
    }

    /// Takes the parameters `names`, which only a strong namespace has. Calls `decode` if the query
    /// has one of them.
    #[inline]
    pub(crate) fn take_strong_only<T>(
        &mut self,
        names: &[&'static str],
        decode: impl FnOnce(&mut Self) -> Result<T>,
    ) -> StrongOnly<T> {
        let known = |pair: &(&str, &str)| names.iter().copied().find(|&name| name == pair.0);
        let refuse = |name: &str| unsupported(name).error;
        StrongOnly::new(self.pairs.iter().find_map(known), refuse, || {
            let decoded = decode(self);
            // An error can leave some of the parameters.
            self.pairs.retain(|pair| known(pair).is_none());
            Ok(decoded?)
        })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pairs.is_empty()
    }

    /// Fails if any parameter has not been taken.
    pub(crate) fn finish(&self) -> Result<()> {
        match self.pairs.first() {
            None => Ok(()),
            Some(&(name @ "query_in_header", _)) => Err(invalid_parameter(
                name,
                "must be true and the only parameter, and needs the header Ringwood-Query",
            )),
            Some((name, _)) => Err(unsupported(name)),
        }
    }
}

fn unsupported(name: &str) -> Box<Problem> {
    let requests = match name {
        "max_stale_ms" => "gets of keys, and to counters and scans",
        "read" | "min_revision" => "gets and scans",
        "snapshot" => "scans",
        "lease" => "puts",
        _ => return invalid_parameter(name, "is not supported by this route"),
    };
    let why = format!("applies only to {requests} in a strong namespace");
    invalid_parameter(name, &why)
}

/// Decodes percent-encoding. Returns `None` if a `%` is not followed by two hexadecimal digits.
pub(crate) fn percent_decode(text: &str, plus_is_space: bool) -> Option<Cow<'_, [u8]>> {
    let bytes = text.as_bytes();
    let plain = |byte: &u8| *byte != b'%' && !(plus_is_space && *byte == b'+');
    if bytes.iter().all(plain) {
        return Some(Cow::Borrowed(bytes));
    }
    let digit = |at: usize| char::from(*bytes.get(at)?).to_digit(16);
    let mut out = Vec::with_capacity(bytes.len());
    let mut at = 0;
    while at < bytes.len() {
        match bytes[at] {
            b'%' => {
                out.push(u8::try_from(digit(at + 1)? << 4 | digit(at + 2)?).ok()?);
                at += 2;
            }
            b'+' if plus_is_space => out.push(b' '),
            byte => out.push(byte),
        }
        at += 1;
    }
    Some(Cow::Owned(out))
}

/// Parses an integer. Unlike [`str::parse`], it rejects a leading `+`.
pub(crate) fn number<T: FromStr>(text: &str) -> Option<T> {
    let text = (!text.starts_with('+')).then_some(text)?;
    text.parse().ok()
}

pub(crate) fn invalid_parameter(name: &str, why: &str) -> Box<Problem> {
    let shown: String = name.chars().take(64).collect();
    let error = ServiceError::new(Code::ParameterInvalid, format!("parameter {shown:?} {why}"));
    error.with_parameter(&shown).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn code<T>(result: Result<T>) -> Option<Code> {
        result.err().map(|problem| problem.code())
    }

    #[test]
    fn percent_encoding_is_strict_and_gives_any_bytes() {
        let decode = |text| percent_decode(text, false).map(Cow::into_owned);
        assert_eq!(decode("a%2Fb%00%ff+"), Some(b"a/b\0\xff+".to_vec()));
        for bad in ["%", "a%2", "%zz", "%+1", "%%20"] {
            assert_eq!(decode(bad), None, "{bad}");
        }
        assert_eq!(percent_decode("a+b", true).as_deref(), Some(&b"a b"[..]));
    }

    #[test]
    fn parameters_must_be_known_unique_and_in_range() {
        let mut query = Query::new(Some("limit=7&reverse&x=%ff&y=1&y=2"));
        assert_eq!(query.take_number("limit", 1, 9).unwrap(), Some(7));
        assert!(query.take_flag("reverse").unwrap());
        assert!(!query.take_flag("keys_only").unwrap());
        assert_eq!(code(query.take("x")), Some(Code::ParameterInvalid));
        assert_eq!(code(query.take("y")), Some(Code::ParameterInvalid));
        assert_eq!(code(query.finish()), Some(Code::ParameterInvalid));
        for bad in ["0", "10", "-1", "1.0", "%2B5", "99999999999999999999", ""] {
            let text = format!("limit={bad}");
            let mut query = Query::new(Some(&text));
            assert_eq!(
                code(query.take_number("limit", 1, 9)),
                Some(Code::ParameterInvalid),
                "{bad}"
            );
        }
    }
}
