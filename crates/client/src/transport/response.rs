//! Checks that a response comes from Ringwood and answers the request that was sent.
//!
//! A successful status proves nothing. A login page, a proxy's default site or another program on
//! the port may answer every request with 200. The client therefore accepts a response only if it
//! has the status, headers and body that every release of Ringwood sends for that request.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::header::{CONTENT_TYPE, LOCATION};
use hyper::http::response::Parts;
use hyper::{HeaderMap, StatusCode};
use ringwood_api::error::{Outcome, ProblemBody};
use serde::de::DeserializeOwned;

use super::endpoint::Endpoint;
use crate::error::{Error, ErrorKind, Result};

/// The largest body, or line of a stream, that the client reads.
pub(crate) const BODY_LEN_MAX: usize = 1 << 30;
/// A larger value is sent and received in pieces, and the timeout then applies to each piece.
pub(crate) const STREAMED_ABOVE: u64 = 1 << 20;
/// Every successful response of Ringwood has this header.
const REQUEST_ID: &str = "x-request-id";
/// Every successful response of the raw API has this header.
const REPLICAS: &str = "ringwood-replicas";

/// The kind of successful response that Ringwood sends for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expected {
    /// The acknowledgement of a raw put or delete.
    Acknowledgement,
    /// A raw value, a range of it, or the confirmation that it has not changed.
    Value,
    Json,
    /// The empty response to `Prefer: return=minimal`, or JSON if the preference was ignored.
    Minimal,
    /// A stream of newline-delimited JSON.
    Lines,
    Text,
}

/// The response to a [`RawRequest`](crate::request::RawRequest).
pub struct Response {
    status: StatusCode,
    headers: HeaderMap,
    pub(crate) body: Bytes,
    pub(crate) endpoint: Arc<Endpoint>,
    is_write: bool,
    /// An earlier attempt may have taken effect, and this response does not repeat its result.
    pub(crate) is_after_doubt: bool,
}

impl Response {
    /// Returns the HTTP status.
    #[must_use]
    pub fn status(&self) -> u16 {
        self.status.as_u16()
    }

    /// Returns the value of a header, if it is present and is text.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Returns the body.
    #[must_use]
    pub fn body(&self) -> &Bytes {
        &self.body
    }

    /// Decodes the body as JSON.
    ///
    /// # Errors
    /// [`ErrorKind::UnexpectedResponse`] if the body is not a `T`.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T> {
        serde_json::from_slice(&self.body)
            .map_err(|error| self.unexpected(format_args!("unexpected JSON ({error})")))
    }

    /// Builds the error for a response that Ringwood would not send. `content` describes the body.
    /// The outcome of a write is unknown.
    #[must_use]
    pub fn unexpected(&self, content: impl fmt::Display) -> Error {
        let detail = format_args!("{} with {content}", self.status);
        self.describe(Error::of_kind(ErrorKind::UnexpectedResponse, detail))
            .with_write_outcome(self.is_write.then_some(Outcome::Unknown))
    }

    /// Creates a response whose body has not been read yet.
    pub(crate) fn new(head: Parts, endpoint: Arc<Endpoint>, is_write: bool) -> Self {
        Self {
            status: head.status,
            headers: head.headers,
            body: Bytes::new(),
            endpoint,
            is_write,
            is_after_doubt: false,
        }
    }

    pub(crate) fn number<T: FromStr>(&self, header: &str) -> Option<T> {
        self.header(header)?.parse().ok()
    }

    /// Returns whether the head is that of a successful response of the `expected` kind.
    pub(crate) fn matches(&self, expected: Expected) -> bool {
        let (status, has) = (self.status(), |name: &str| self.headers.contains_key(name));
        let has_type = |wanted| self.status.is_success() && self.media_type() == Some(wanted);
        match expected {
            // A proxy that turns the write into a GET returns Ringwood's headers too, but with 200.
            Expected::Acknowledgement => status == 204 && has(REPLICAS),
            Expected::Value => matches!(status, 200 | 206 | 304) && has(REPLICAS),
            _ if !has(REQUEST_ID) => false,
            Expected::Minimal if status == 204 => has("preference-applied"),
            Expected::Json | Expected::Minimal => has_type("application/json"),
            Expected::Lines => has_type("application/x-ndjson"),
            Expected::Text => has_type("text/plain"),
        }
    }

    /// Returns whether the caller reads the body of a response of the `expected` kind in pieces.
    pub(crate) fn is_streamed(&self, expected: Expected) -> bool {
        match expected {
            Expected::Lines => true,
            Expected::Value => {
                self.status() != 304 && self.number::<u64>("content-length") > Some(STREAMED_ABOVE)
            }
            _ => false,
        }
    }

    /// Returns whether the head is that of an error response. Only its body shows its origin.
    pub(crate) fn is_problem(&self) -> bool {
        // A node at its limit of connections responds without a request id.
        self.status() >= 400 && self.media_type() == Some("application/problem+json")
    }

    /// Converts a response that is not the expected one.
    pub(crate) fn to_error(&self) -> Error {
        if let Ok(problem) = serde_json::from_slice::<ProblemBody>(&self.body)
            && problem.r#type.starts_with("urn:ringwood:")
        {
            let wait = self.number("retry-after").map(Duration::from_secs);
            return self.describe(Error::rejected(problem).with_retry_after(wait));
        }
        match self.headers.get(LOCATION) {
            // A 303 reports the result of a request that may have been processed.
            Some(location) if matches!(self.status(), 301 | 302 | 307 | 308) => {
                let location = String::from_utf8_lossy(location.as_bytes());
                let detail = format!("{location:?} ({})", self.status);
                self.describe(Error::of_kind(ErrorKind::Redirected, detail))
            }
            _ => self.unexpected(self.media_type().unwrap_or("no content type")),
        }
    }

    fn describe(&self, error: Error) -> Error {
        let error = error.with_status(self.status());
        error.at(&self.endpoint.address.url)
    }

    /// Returns the content type without its parameters.
    fn media_type(&self) -> Option<&str> {
        let content_type = self.headers.get(CONTENT_TYPE)?.to_str().ok()?;
        content_type.split(';').next().map(str::trim)
    }
}

impl fmt::Debug for Response {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Response")
            .field("status", &self.status)
            .field("headers", &self.headers)
            .finish_non_exhaustive()
    }
}
