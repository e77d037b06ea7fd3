//! The description of one request, which can be sent to any node any number of times.

use std::fmt::{Display, Write};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use hyper::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use hyper::{HeaderMap, Method, Uri};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use ringwood_api::error::Code;
use serde::Serialize;

use crate::error::{Error, Result};
use crate::routing::Target;
use crate::transport::Expected;

const COMPONENT: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'~');
/// The characters to escape in a key. Dots are escaped so that nothing normalizes `a/../b`.
const KEY: &AsciiSet = &COMPONENT.remove(b'/');
const URI_LEN_MAX: usize = 65_534;
/// The longest query that leaves room for the other headers.
const QUERY_LEN_MAX: usize = 120 << 10;

/// What a second copy of a request would do. It decides the retries after an unknown outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// Nothing, because the request changes nothing.
    Read,
    /// The write could apply twice.
    Write,
    /// A second copy is harmless.
    Idempotent,
    /// The request has an idempotency key, and only a strong namespace accepts it.
    Keyed,
    /// The request has an idempotency key, which an eventual namespace would ignore.
    KeyedIfStrong,
}

#[derive(Clone, Debug)]
pub(crate) struct Call {
    pub(crate) method: Method,
    /// The path and the query.
    pub(crate) path: String,
    /// The position of the key in `path`, if it has one.
    pub(crate) key_at: Option<usize>,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
    pub(crate) expected: Expected,
    /// The error codes whose responses are results, such as `KEY_NOT_FOUND`.
    pub(crate) accepted: &'static [Code],
    pub(crate) effect: Effect,
    pub(crate) target: Target,
    /// Whether a slow read is also sent to a second node.
    pub(crate) hedges: bool,
    /// Whether failures other than that of a node are retried, if the client allows retries.
    pub(crate) retries: bool,
    /// How long the server may wait for other clients, in addition to its request timeout.
    pub(crate) server_wait: Duration,
    /// The first invalid argument. It fails the call before anything is sent.
    pub(crate) invalid: Option<Error>,
}

impl Call {
    /// Describes a `GET` with a JSON response.
    pub(crate) fn read(path: String) -> Self {
        Self {
            method: Method::GET,
            path,
            key_at: None,
            headers: HeaderMap::new(),
            body: Bytes::new(),
            expected: Expected::Json,
            accepted: &[],
            effect: Effect::Read,
            target: Target::default(),
            hedges: true,
            retries: true,
            server_wait: Duration::ZERO,
            invalid: None,
        }
    }

    /// Describes a write with a JSON response.
    pub(crate) fn write(method: Method, path: String) -> Self {
        Self {
            method,
            effect: Effect::Write,
            ..Self::read(path)
        }
    }

    pub(crate) fn is_write(&self) -> bool {
        self.effect != Effect::Read
    }

    /// Appends a slash and a key to the path.
    pub(crate) fn push_key(&mut self, key: &[u8]) {
        let end = self.path.find('?').unwrap_or(self.path.len());
        let query = self.path.split_off(end);
        self.key_at.get_or_insert(end + 1);
        let _ = write!(self.path, "/{}{query}", percent_encode(key, KEY));
    }

    pub(crate) fn query(&mut self, name: &str, value: impl AsRef<[u8]>) {
        let separator = if self.path.contains('?') { '&' } else { '?' };
        let name = percent_encode(name.as_bytes(), COMPONENT);
        let value = percent_encode(value.as_ref(), COMPONENT);
        let _ = write!(self.path, "{separator}{name}={value}");
    }

    /// Sets a header, or records that its name or value is invalid.
    pub(crate) fn header(&mut self, name: &str, text: &str) {
        let value = HeaderValue::from_str(text).ok().filter(|_| text.is_ascii());
        match HeaderName::try_from(name).ok().zip(value) {
            Some((name, value)) => drop(self.headers.insert(name, value)),
            None => self.reject(
                Code::HeaderInvalid,
                format_args!("the {name} {text:?} may contain only printable ASCII characters"),
            ),
        }
    }

    pub(crate) fn json(&mut self, body: &impl Serialize) {
        match serde_json::to_vec(body) {
            Ok(body) => self.body = body.into(),
            Err(error) => self.reject(Code::JsonInvalid, error),
        }
        let json = HeaderValue::from_static("application/json");
        self.headers.insert(CONTENT_TYPE, json);
    }

    pub(crate) fn reject(&mut self, code: Code, detail: impl Display) {
        let error = || Error::new(code, &detail.to_string());
        self.invalid.get_or_insert_with(error);
    }

    /// Validates the call and returns its request target.
    pub(super) fn uri(&mut self) -> Result<Uri> {
        if self.path.len() > URI_LEN_MAX {
            self.move_query_to_header();
        }
        let not_applied =
            |error: Error| error.with_write_outcome(self.is_write().then(Default::default));
        if let Some(error) = &self.invalid {
            return Err(not_applied(error.clone()));
        }
        let uri = Uri::try_from(&self.path).ok();
        uri.filter(|_| self.path.starts_with('/')).ok_or_else(|| {
            let detail = format!("{:?} is not an absolute, percent-encoded path", self.path);
            not_applied(Error::new(Code::ParameterInvalid, &detail))
        })
    }

    /// Shortens a request target that a long key or cursor has taken beyond the limit.
    fn move_query_to_header(&mut self) {
        let end = self.path.find('?').unwrap_or(self.path.len());
        if let Some(start) = self.key_at.take() {
            let key = Vec::from_iter(percent_decode_str(self.path.drain(start..end).as_str()));
            self.query("key64", URL_SAFE_NO_PAD.encode(key));
        }
        let target = std::mem::take(&mut self.path);
        let (path, query) = target.split_once('?').unwrap_or((&target, ""));
        if query.len() > QUERY_LEN_MAX || path.len() > URI_LEN_MAX {
            let detail = "the escaped keys do not fit in a request; a key has at most 65536 bytes";
            return self.reject(Code::KeyTooLarge, detail);
        }
        self.header("ringwood-query", query);
        self.path = format!("{path}?query_in_header");
    }
}

/// Returns the path that describes a namespace.
pub(crate) fn namespace_path(name: &str) -> String {
    let name = percent_encode(name.as_bytes(), COMPONENT);
    format!("/v1/namespaces/{name}")
}

/// Returns the path of the dropped namespaces that had this name.
pub(crate) fn trash_path(name: &str) -> String {
    let name = percent_encode(name.as_bytes(), COMPONENT);
    format!("/v1/trash/{name}")
}

/// Returns the path of a region.
pub(crate) fn region_path(name: &str) -> String {
    let name = percent_encode(name.as_bytes(), COMPONENT);
    format!("/v1/cluster/regions/{name}")
}

/// Returns the path that revokes a token.
pub(crate) fn token_path(name: &str) -> String {
    format!("/v1/tokens/{}", percent_encode(name.as_bytes(), COMPONENT))
}
