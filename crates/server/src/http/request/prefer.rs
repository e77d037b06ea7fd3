//! Decodes the `return` preference of the `Prefer` header (RFC 7240).
//!
//! Preferences are optional, so an unknown or malformed one is ignored and never causes an error.

use hyper::header::{HeaderName, HeaderValue};

use super::headers::KnownHeaders;

const PREFER: HeaderName = HeaderName::from_static("prefer");
const PREFERENCE_APPLIED: HeaderName = HeaderName::from_static("preference-applied");

/// The response that a client prefers after a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Return {
    /// Only the status.
    Minimal,
    /// The state of the resource.
    Representation,
}

impl Return {
    /// Returns the preference of a request. If there are several, only the first one counts.
    pub(crate) fn of(headers: &KnownHeaders<'_>) -> Option<Self> {
        let lines = headers.prefer.into_iter();
        let lines = lines.chain(headers.further_lines(PREFER));
        let value = lines
            .flat_map(|line| split_list(line.as_bytes()))
            .find_map(return_value)?;
        match &*value.to_ascii_lowercase() {
            b"minimal" | b"\"minimal\"" => Some(Self::Minimal),
            b"representation" | b"\"representation\"" => Some(Self::Representation),
            _ => None,
        }
    }

    /// Returns the response header that confirms the preference.
    pub(crate) fn applied(self) -> (HeaderName, HeaderValue) {
        let value = match self {
            Self::Minimal => "return=minimal",
            Self::Representation => "return=representation",
        };
        (PREFERENCE_APPLIED, HeaderValue::from_static(value))
    }
}

/// Splits a header at the commas that are outside quoted strings.
fn split_list(line: &[u8]) -> impl Iterator<Item = &[u8]> {
    let (mut is_quoted, mut is_escaped) = (false, false);
    line.split(move |&byte| {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = is_quoted,
            b'"' => is_quoted = !is_quoted,
            _ => {}
        }
        byte == b',' && !is_quoted
    })
}

/// Returns the value of a preference without its parameters, if its name is `return`.
fn return_value(preference: &[u8]) -> Option<&[u8]> {
    let pair = preference.split(|&byte| byte == b';').next()?;
    let mut parts = pair.splitn(2, |&byte| byte == b'=').map(<[u8]>::trim_ascii);
    let is_return = parts.next()?.eq_ignore_ascii_case(b"return");
    is_return.then(|| parts.next().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use hyper::HeaderMap;

    use super::*;

    #[test]
    fn first_return_preference_counts() {
        let (minimal, full) = (Some(Return::Minimal), Some(Return::Representation));
        for (lines, expected) in [
            (&["return=minimal"][..], minimal),
            (&["wait=5, RETURN = \"minimal\"; a=b"], minimal),
            (&["respond-async", "return=minimal"], minimal),
            (&["return=representation, return=minimal"], full),
            (
                &[r#"a="b\", return=minimal,", return=representation"#],
                full,
            ),
            (&["return=nothing", "return=minimal"], None),
            (&["a; return=minimal", ",;=\""], None),
            (&[], None),
        ] {
            let mut headers = HeaderMap::new();
            for line in lines {
                headers.append(PREFER, HeaderValue::from_static(line));
            }
            let found = Return::of(&KnownHeaders::of(&headers));
            assert_eq!(found, expected, "{lines:?}");
        }
    }
}
