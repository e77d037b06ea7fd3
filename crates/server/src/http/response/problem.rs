//! Error responses in the format of RFC 9457 (`application/problem+json`).
//!
//! A [`Problem`] is a service error together with the parts that only HTTP has: extra headers, and
//! extension members of the body, such as the siblings that a raw read cannot return.

use std::borrow::Cow;

use bytes::Bytes;
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper::{Response, StatusCode};
use ringwood_api::error::{Code, ProblemBody};
use ringwood_redis::collection::stream::InvalidRecord;
use ringwood_service::ServiceError;
use ringwood_service::data::Missing;
use serde::Serialize;

use super::headers::{CONTEXT, REPLAYED, add_replicas};
use crate::http::transport::response_body::ResponseBody;

/// The result of a handler. The error is boxed to keep the successful case small.
pub(crate) type Result<T, E = Box<Problem>> = std::result::Result<T, E>;

/// An error that becomes an HTTP response.
#[derive(Clone, Debug)]
pub(crate) struct Problem {
    pub(crate) error: ServiceError,
    pub(super) headers: HeaderMap,
    /// A JSON object with the extension members of the body, or empty.
    extensions: Vec<u8>,
}

impl From<InvalidRecord> for Box<Problem> {
    fn from(error: InvalidRecord) -> Self {
        Problem::new(Code::ParameterInvalid, error.to_string())
    }
}

impl From<ServiceError> for Box<Problem> {
    fn from(error: ServiceError) -> Self {
        Self::new(Problem {
            error,
            headers: HeaderMap::new(),
            extensions: Vec::new(),
        })
    }
}

impl From<Box<Problem>> for ServiceError {
    fn from(problem: Box<Problem>) -> Self {
        problem.error
    }
}

impl Problem {
    pub(crate) fn new(code: Code, detail: impl Into<Cow<'static, str>>) -> Box<Self> {
        ServiceError::new(code, detail).into()
    }

    /// Returns the 404 for a key without a value.
    pub(crate) fn no_value() -> Box<Self> {
        Self::new(Code::KeyNotFound, "the key has no value")
    }

    /// Returns the 404 for a key of an eventual namespace. It carries the causal context of a
    /// delete, so that a following write can supersede the tombstone.
    pub(crate) fn key_not_found(missing: &Missing) -> Box<Self> {
        let mut problem = Self::no_value();
        if let Some(context) = &missing.context {
            let context =
                HeaderValue::from_str(context.as_str()).expect("base64 is valid in a header");
            problem.headers.append(CONTEXT, context);
        }
        add_replicas(&mut problem.headers, &missing.acks);
        problem
    }

    /// Adds the fields of `object`, which must have at least one, to the body.
    pub(crate) fn with_fields(mut self: Box<Self>, object: &impl Serialize) -> Box<Self> {
        self.extensions = super::json::to_vec(object, 0);
        self
    }

    pub(crate) fn header(mut self: Box<Self>, name: HeaderName, value: HeaderValue) -> Box<Self> {
        self.headers.append(name, value);
        self
    }

    /// Applies [`ServiceError::with_streaming_hint`].
    pub(crate) fn with_streaming_hint(mut self: Box<Self>) -> Box<Self> {
        self.error = self.error.with_streaming_hint();
        self
    }

    pub(crate) fn code(&self) -> Code {
        self.error.code()
    }

    /// Returns the body. Only the error of a write reports an outcome.
    pub(crate) fn to_json(&self, request_id: &str, is_write: bool) -> Vec<u8> {
        let outcome = is_write.then(|| self.error.outcome());
        let body = ProblemBody {
            parameter: self.error.parameter().map(str::to_owned),
            reason: self.error.reason().map(str::to_owned),
            ..ProblemBody::new(self.code(), self.error.detail(), outcome, request_id)
        };
        let mut json = serde_json::to_vec(&body).expect("strings and numbers serialize");
        if let Some(fields) = self.extensions.strip_prefix(b"{") {
            json.pop();
            json.push(b',');
            json.extend_from_slice(fields);
        }
        json
    }

    pub(crate) fn into_response(self, request_id: &str, is_write: bool) -> Response<ResponseBody> {
        let body = Bytes::from(self.to_json(request_id, is_write));
        let mut response = Response::new(ResponseBody::from(body));
        *response.status_mut() =
            StatusCode::from_u16(self.code().status()).expect("every code has a valid status");
        let headers = response.headers_mut();
        headers.insert(
            header::CONTENT_TYPE,
            HeaderValue::from_static("application/problem+json"),
        );
        if self.code() == Code::Unauthorized {
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        if self.error.is_replayed() {
            headers.insert(REPLAYED, HeaderValue::from_static("true"));
        }
        if let Some(wait) = self.error.retry_after() {
            // The header has whole seconds. Round up, because an early retry would fail again.
            let seconds = u16::try_from(wait.as_millis().div_ceil(1000).max(1));
            headers.insert(
                header::RETRY_AFTER,
                HeaderValue::from(seconds.unwrap_or(u16::MAX)),
            );
        }
        for (name, value) in &self.headers {
            headers.append(name, value.clone());
        }
        response
    }
}
