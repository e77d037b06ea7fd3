//! Chooses the style of a response from the header `Ringwood-Api-Style` and the node's default.

use ringwood_api::error::Code;

use super::client_hints::is_from_sdk;
use super::headers::KnownHeaders;
use crate::http::response::problem::{Problem, Result};

/// The form of the responses to gets, puts, deletes and scans.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ApiStyle {
    /// Versions are text, and times are Unix milliseconds.
    #[default]
    Native,
    /// Versions are numbers, and times follow RFC 3339.
    Classic,
}

impl ApiStyle {
    /// Returns the style of a request to a node whose default is `self`. The default does not apply
    /// to the SDKs, which read only native responses.
    #[inline]
    pub(crate) fn of_request(self, headers: &KnownHeaders<'_>) -> Result<Self> {
        match headers.api_style {
            None if self == Self::Native || is_from_sdk(headers) => Ok(Self::Native),
            None => Ok(self),
            Some(name) => Self::parse(name.as_bytes()),
        }
    }

    fn parse(name: &[u8]) -> Result<Self> {
        if name.eq_ignore_ascii_case(b"native") {
            Ok(Self::Native)
        } else if name.eq_ignore_ascii_case(b"classic") {
            Ok(Self::Classic)
        } else {
            let detail = "Ringwood-Api-Style must be native or classic";
            Err(Problem::new(Code::HeaderInvalid, detail))
        }
    }
}
