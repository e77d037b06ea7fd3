//! Requests to any route of the HTTP API, for operations that have no method of their own.

use bytes::Bytes;
use serde::Serialize;

use crate::error::Result;
use crate::executor::{Call, Effect};
use crate::routing::Place;
use crate::scope::{Scope, WriteOptions};
use crate::transport::{Expected, Response};

/// The method of a [`RawRequest`]. The client treats every method but `Get` as a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Method {
    /// `GET`
    Get,
    /// `PUT`
    Put,
    /// `POST`
    Post,
    /// `DELETE`
    Delete,
}

impl Method {
    fn to_write(self) -> Option<hyper::Method> {
        match self {
            Self::Get => None,
            Self::Put => Some(hyper::Method::PUT),
            Self::Post => Some(hyper::Method::POST),
            Self::Delete => Some(hyper::Method::DELETE),
        }
    }
}

/// A request to any route, with the client's failover, retries and checks. By default, the response
/// must be JSON. An error response becomes an [`Error`](crate::Error).
#[must_use = "a request does nothing until it is awaited"]
pub struct RawRequest {
    scope: Scope,
    call: Call,
}

awaitable!(RawRequest => Response);

impl RawRequest {
    pub(crate) fn of_path(scope: Scope, method: Method, path: String) -> Self {
        let mut call = match method.to_write() {
            Some(method) => Call::write(method, path),
            None => Call::read(path),
        };
        // Reports on the cluster can be slow and costly.
        call.hedges = false;
        Self { scope, call }
    }

    pub(crate) fn of_resource(scope: Scope, method: Method, resource: &str) -> Self {
        let mut call = scope.read(resource, Place::Anywhere);
        if let Some(method) = method.to_write() {
            call = scope.write(method, call, &WriteOptions::default());
            // Not every route of a strong namespace has idempotency keys.
            call.headers.remove("idempotency-key");
            call.effect = Effect::Write;
        }
        Self { scope, call }
    }

    /// Appends a slash and the escaped key to the path, and routes the request by that key.
    pub fn key(mut self, key: impl AsRef<[u8]>) -> Self {
        self.call.push_key(key.as_ref());
        self.call.target.place = Place::Key(Bytes::copy_from_slice(key.as_ref()));
        self
    }

    /// Appends a query parameter, and escapes it.
    pub fn query(mut self, name: &str, value: impl AsRef<[u8]>) -> Self {
        self.call.query(name, value);
        self
    }

    /// Sets a header. An invalid one fails the request with `HEADER_INVALID`.
    pub fn header(mut self, name: &str, value: &str) -> Self {
        self.call.header(name, value);
        self
    }

    /// Sets a JSON body.
    pub fn json(mut self, body: &impl Serialize) -> Self {
        self.call.json(body);
        self
    }

    /// Replaces the body, and keeps its content type.
    #[cfg(feature = "unstable-admin")]
    pub(crate) fn replace_body(mut self, body: Vec<u8>) -> Self {
        self.call.body = body.into();
        self
    }

    /// Sends an idempotency key. The client then repeats the write after an unknown outcome, if the
    /// request belongs to a strong namespace.
    pub fn idempotency_key(mut self, key: impl Into<String>) -> Self {
        if self.call.effect == Effect::Write {
            self.call.effect = Effect::KeyedIfStrong;
        }
        // Without this header, a server of release 0.19.0 could mistake the key for an automatic one.
        if !self.call.headers.contains_key("user-agent") {
            self.call.header("user-agent", "ringwood-client");
        }
        self.header("idempotency-key", &key.into())
    }

    /// Declares that applying this write twice is harmless, so that the client may repeat it.
    pub fn idempotent(mut self) -> Self {
        if self.call.is_write() {
            self.call.effect = Effect::Idempotent;
        }
        self
    }

    /// Asks for a response with the status 204 and no body.
    pub fn prefer_minimal(mut self) -> Self {
        self.call.expected = Expected::Minimal;
        self.header("prefer", "return=minimal")
    }

    /// Expects plain text instead of JSON.
    pub fn text(mut self) -> Self {
        self.call.expected = Expected::Text;
        self
    }

    async fn send(self) -> Result<Response> {
        match self.call.is_write() {
            true => self.scope.send_write(self.call, None).await,
            false => self.scope.send(self.call).await,
        }
    }
}
