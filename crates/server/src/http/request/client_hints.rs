//! Decodes the headers with which a client reports its timeout and the epoch of its ring.
//!
//! A request without these headers pays only for the test that they are absent.

use std::time::Duration;

use hyper::header::{HeaderName, HeaderValue};
use ringwood_api::error::Code;

use super::headers::KnownHeaders;
use super::query::number;
use crate::http::response::problem::{Problem, Result};

pub(crate) const EPOCH: HeaderName = HeaderName::from_static("ringwood-epoch");

/// The values of the two headers. An invalid value counts as absent until [`check`] rejects it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClientHints {
    timeout_ms: Option<u32>,
    pub(crate) epoch: Option<u64>,
}

impl ClientHints {
    #[inline]
    pub(crate) fn of(headers: &KnownHeaders<'_>) -> Self {
        Self {
            timeout_ms: headers.timeout.and_then(parse),
            epoch: headers.epoch.and_then(parse),
        }
    }

    /// Returns the client's timeout, if it is shorter than the server's `limit`.
    #[inline]
    pub(crate) fn timeout_below(self, limit: Duration) -> Option<Duration> {
        let timeout = Duration::from_millis(self.timeout_ms?.into());
        (timeout < limit).then_some(timeout)
    }
}

/// Returns whether a request comes from one of the SDKs or the command line. Their released versions
/// have no `User-Agent` of their own, but send these headers.
pub(crate) fn is_from_sdk(headers: &KnownHeaders<'_>) -> bool {
    headers.timeout.is_some() || headers.epoch.is_some()
}

/// Rejects an invalid timeout, and one that leaves no time for the request.
#[inline]
pub(crate) fn check(headers: &KnownHeaders<'_>) -> Result<()> {
    match headers.timeout.map(parse::<u32>) {
        None | Some(Some(1..)) => Ok(()),
        Some(Some(0)) => Err(Problem::new(
            Code::DeadlineExceeded,
            "Ringwood-Timeout-Ms is 0, so the request was not started",
        )),
        Some(None) => Err(Problem::new(
            Code::HeaderInvalid,
            "Ringwood-Timeout-Ms must be a whole number of milliseconds up to 4294967295",
        )),
    }
}

fn parse<T: std::str::FromStr>(value: &HeaderValue) -> Option<T> {
    number(value.to_str().ok()?)
}
