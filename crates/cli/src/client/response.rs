//! Checks that a response comes from Ringwood and answers the request that was sent.
//!
//! A successful status proves nothing. A login page, a proxy's default site or another program on
//! the port may answer every request with 200. The client therefore accepts a response only if it
//! has the status, headers and body that every release of Ringwood sends for that request.

use ringwood_api::error::ProblemBody;
use serde::de::DeserializeOwned;
use ureq::http::header::{CONTENT_TYPE, LOCATION};
use ureq::http::{self, HeaderMap, StatusCode};
use ureq::{Body, BodyReader};

use super::error::{Access, ClientError};
use super::{Result, connection};

/// Largest body that the client reads, in bytes.
pub(super) const RESPONSE_LEN_MAX: u64 = 1 << 30;
/// Every response of Ringwood has this header.
const REQUEST_ID: &str = "x-request-id";
/// Every successful response of the raw API has this header.
const REPLICAS: &str = "ringwood-replicas";
/// The header with which a server confirms a preference (RFC 7240).
const PREFERENCE_APPLIED: &str = "preference-applied";

/// The kind of response that Ringwood sends for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expected {
    /// The acknowledgement of a raw put or delete.
    Acknowledgement,
    /// A raw value.
    Value,
    Json,
    /// The empty response to `Prefer: return=minimal`, or JSON if the preference was ignored.
    Minimal,
    /// A stream of newline-delimited JSON.
    Lines,
    Text,
    /// An error.
    Problem,
}

impl Expected {
    /// Returns whether a response with this status and these headers is of the expected kind.
    pub(crate) fn matches(self, status: StatusCode, headers: &HeaderMap) -> bool {
        let has_type = |wanted| media_type(headers).is_some_and(|found| found == wanted);
        match self {
            // A proxy that turns the write into a GET returns Ringwood's headers too, but with 200.
            Self::Acknowledgement => {
                status == StatusCode::NO_CONTENT && headers.contains_key(REPLICAS)
            }
            Self::Value => status == StatusCode::OK && headers.contains_key(REPLICAS),
            _ if !headers.contains_key(REQUEST_ID) => false,
            Self::Minimal if status == StatusCode::NO_CONTENT => {
                headers.contains_key(PREFERENCE_APPLIED)
            }
            Self::Json | Self::Minimal => status.is_success() && has_type("application/json"),
            Self::Lines => status.is_success() && has_type("application/x-ndjson"),
            Self::Text => status.is_success() && has_type("text/plain"),
            Self::Problem => status.as_u16() >= 400 && has_type("application/problem+json"),
        }
    }
}

/// A complete response of the expected kind.
#[derive(Debug)]
pub(super) struct Response {
    server: String,
    access: Access,
    status: StatusCode,
    headers: HeaderMap,
    pub(super) body: Vec<u8>,
}

impl Response {
    /// Checks the head of a response from `server`, and reads its body.
    ///
    /// # Errors
    /// `Rejected` for an error response of Ringwood, `Redirected` or `UnexpectedResponse` for any
    /// other response that is not `expected`, and `Lost` if the body is incomplete.
    pub(super) fn receive(
        response: http::Response<Body>,
        expected: Expected,
        server: &str,
        access: Access,
    ) -> Result<Self> {
        let (head, mut body) = response.into_parts();
        let mut response = Self {
            server: server.to_owned(),
            access,
            status: head.status,
            headers: head.headers,
            body: Vec::new(),
        };
        let is_problem = Expected::Problem.matches(response.status, &response.headers);
        if !is_problem && !expected.matches(response.status, &response.headers) {
            return Err(response.foreign());
        }
        let body = body.with_config().limit(RESPONSE_LEN_MAX).read_to_vec();
        response.body = body.map_err(|error| connection::classify(&error, server, access))?;
        if !is_problem {
            return Ok(response);
        }
        match serde_json::from_slice::<ProblemBody>(&response.body) {
            Ok(problem) if problem.r#type.starts_with("urn:ringwood:") => {
                Err(ClientError::Rejected(Box::new(problem)))
            }
            _ => Err(response.foreign()),
        }
    }

    /// Like [`Response::receive`] for [`Expected::Lines`], but returns the body unread.
    pub(super) fn stream(
        response: http::Response<Body>,
        server: &str,
    ) -> Result<BodyReader<'static>> {
        match Expected::Lines.matches(response.status(), response.headers()) {
            true => Ok(response.into_body().into_reader()),
            false => Err(Self::receive(response, Expected::Lines, server, Access::Read)?.foreign()),
        }
    }

    /// Returns the value of a header, if it is text.
    pub(super) fn header(&self, name: &str) -> Option<String> {
        Some(self.headers.get(name)?.to_str().ok()?.to_owned())
    }

    /// Returns whether the status is 204.
    pub(super) fn has_no_content(&self) -> bool {
        self.status == StatusCode::NO_CONTENT
    }

    /// Decodes the body.
    pub(super) fn json<T: DeserializeOwned>(&self) -> Result<T> {
        serde_json::from_slice(&self.body)
            .map_err(|error| self.unexpected(format!("unexpected JSON ({error})")))
    }

    /// Builds the error for a response that Ringwood would not send. `content` describes it.
    pub(super) fn unexpected(&self, content: impl Into<String>) -> ClientError {
        ClientError::UnexpectedResponse {
            url: self.server.clone(),
            status: self.status,
            content: content.into(),
            access: self.access,
        }
    }

    fn foreign(&self) -> ClientError {
        match self.headers.get(LOCATION) {
            // A 303 reports the result of a request that may have been processed.
            Some(location) if matches!(self.status.as_u16(), 301 | 302 | 307 | 308) => {
                ClientError::Redirected {
                    url: self.server.clone(),
                    status: self.status,
                    location: String::from_utf8_lossy(location.as_bytes()).into_owned(),
                }
            }
            _ => self.unexpected(media_type(&self.headers).unwrap_or("no content type")),
        }
    }
}

/// Returns the content type without its parameters.
fn media_type(headers: &HeaderMap) -> Option<&str> {
    let content_type = headers.get(CONTENT_TYPE)?.to_str().ok()?;
    content_type.split(';').next().map(str::trim)
}
