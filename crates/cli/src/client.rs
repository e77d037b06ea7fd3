//! A blocking HTTP client for the Ringwood API, with failover between the nodes of a cluster.
//!
//! The client keeps a pool of keep-alive connections and can be shared between threads. It never
//! retries a request on the same server, because only the caller knows whether that is safe. If a
//! server is down and another one is configured, the client fails over: always for a read, and for
//! a write only if the write is known not to have been applied.
//!
//! `data`, `batch`, `strong` and `watch` hold the operations, and `types` and `consistency` their
//! arguments and results. `servers` tracks the current server, `connection` opens connections,
//! `response` rejects responses that are not Ringwood's, and `error` classifies failures.

mod batch;
mod connection;
mod consistency;
mod data;
mod error;
mod response;
mod servers;
mod strong;
mod types;
mod watch;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ringwood_api::json::{LimitsReply, NodeReply};
use ringwood_node::DEFAULT_NAMESPACE;
use serde::Serialize;
use serde::de::DeserializeOwned;
use ureq::http::header::{AUTHORIZATION, CONTENT_TYPE};
use ureq::http::{self, HeaderMap, HeaderValue, Method};
use ureq::{Agent, Body};

pub(crate) use batch::{batch_capacity, len_in_batch};
pub(crate) use consistency::{Consistency, Level};
pub(crate) use error::ClientError;
pub(crate) use response::Expected;
pub(crate) use strong::new_idempotency_key;
pub(crate) use types::{Precondition, PutOptions, Range, Reply, split_siblings};
pub(crate) use watch::{Watch, Watched};

use error::Access;
use response::Response;
use servers::Servers;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Request timeout when there is another server to fail over to. It exceeds the server's default
/// request timeout.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(15);

/// A client for one namespace. Clones share connections and failover state.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    agent: Agent,
    servers: Arc<Servers>,
    /// The `Authorization` header, if a token is configured.
    authorization: Option<HeaderValue>,
    namespace: String,
    consistency: Consistency,
    /// The server's limits, fetched on first use.
    limits: Arc<OnceLock<LimitsReply>>,
}

pub(crate) type Result<T> = std::result::Result<T, ClientError>;

/// A request that can be sent to any of the servers.
struct Request<'a> {
    method: Method,
    /// The path and the query.
    path: &'a str,
    headers: HeaderMap,
    body: Option<&'a [u8]>,
    expected: Expected,
}

impl<'a> Request<'a> {
    fn new(method: Method, path: &'a str, expected: Expected) -> Self {
        Self {
            method,
            path,
            headers: HeaderMap::new(),
            body: None,
            expected,
        }
    }

    fn access(&self) -> Access {
        match self.method == Method::GET {
            true => Access::Read,
            false => Access::Write,
        }
    }
}

impl Client {
    /// Creates a client for the default namespace of `base` (`http://host:port`), without a token.
    pub(crate) fn for_server(base: String) -> Self {
        Self::new(vec![base], None, DEFAULT_NAMESPACE.to_owned())
    }

    /// Creates a client for `servers`, each given as `http://host:port`. It connects on first use.
    pub(crate) fn new(
        servers: Vec<String>,
        authorization: Option<HeaderValue>,
        namespace: String,
    ) -> Self {
        let timeout = match servers.len() {
            1 => REQUEST_TIMEOUT,
            _ => FAILOVER_TIMEOUT,
        };
        Self {
            agent: connection::pool(Some(timeout)),
            servers: Arc::new(Servers::new(servers)),
            authorization,
            namespace,
            consistency: Consistency::default(),
            limits: Arc::default(),
        }
    }

    /// Returns the server's request limits, fetching them on the first call.
    pub(crate) fn limits(&self) -> Result<LimitsReply> {
        if let Some(limits) = self.limits.get() {
            return Ok(*limits);
        }
        let NodeReply { limits, .. } = self.get_json("/v1/cluster/nodes/self")?;
        Ok(*self.limits.get_or_init(|| limits))
    }

    /// Returns the namespace that this client addresses.
    pub(crate) fn namespace(&self) -> &str {
        &self.namespace
    }

    /// Returns a client that reads and writes with these options.
    pub(crate) fn with_consistency(self, consistency: Consistency) -> Self {
        Self {
            consistency,
            ..self
        }
    }

    /// Returns a client whose requests never time out.
    pub(crate) fn without_timeout(self) -> Self {
        Self {
            agent: connection::pool(None),
            ..self
        }
    }

    /// Returns a client with the given request timeout and its own connection pool.
    pub(crate) fn with_timeout(self, time: Duration) -> Self {
        Self {
            agent: connection::pool(Some(time)),
            ..self
        }
    }

    /// Returns the URL of the current server, as `http://host:port`.
    pub(crate) fn base(&self) -> &str {
        self.servers.current()
    }

    /// Returns the URLs of all configured servers.
    pub(crate) fn bases(&self) -> &[String] {
        self.servers.all()
    }

    /// Returns one client for each configured server.
    pub(crate) fn each(&self) -> impl Iterator<Item = Self> {
        let bases = self.bases().iter();
        let for_server = |base: &String| {
            let (authorization, namespace) = (self.authorization.clone(), self.namespace.clone());
            Self::new(vec![base.clone()], authorization, namespace)
                .with_consistency(self.consistency)
        };
        bases.map(for_server)
    }

    /// Adds the token and the consistency level to the headers of a request.
    pub(crate) fn add_headers(&self, headers: &mut HeaderMap) {
        if let Some(authorization) = &self.authorization {
            headers.insert(AUTHORIZATION, authorization.clone());
        }
        if let Some(level) = self.consistency.level {
            let level = HeaderValue::from_static(level.as_str());
            headers.insert("ringwood-consistency", level);
        }
    }

    /// Sends a `GET` request and decodes the JSON response.
    pub(crate) fn get_json<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        let request = Request::new(Method::GET, path, Expected::Json);
        self.send(&request)?.json()
    }

    /// Sends a `GET` request and returns the response as text.
    pub(crate) fn get_text(&self, path: &str) -> Result<String> {
        let response = self.send(&Request::new(Method::GET, path, Expected::Text))?;
        Ok(String::from_utf8_lossy(&response.body).into_owned())
    }

    /// Sends a JSON body with `POST` and decodes the JSON response.
    pub(crate) fn post<T: DeserializeOwned>(&self, path: &str, body: &impl Serialize) -> Result<T> {
        self.send_json("POST", path, body)
    }

    /// Sends a JSON body with `POST`, and asks for a response without a body. An older server
    /// ignores that preference, and must then return a `T`.
    pub(crate) fn post_minimal<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> Result<()> {
        let mut request = Request::new(Method::POST, path, Expected::Minimal);
        let minimal = HeaderValue::from_static("return=minimal");
        request.headers.insert("prefer", minimal);
        let response = self.send_with_body(request, body)?;
        match response.has_no_content() {
            true => Ok(()),
            false => response.json::<T>().map(drop),
        }
    }

    /// Sends a JSON body with `POST` or `PUT` and decodes the JSON response. The required fields of
    /// `T` are the evidence that Ringwood made the change, so `T` must have some.
    pub(crate) fn send_json<T: DeserializeOwned>(
        &self,
        method: &str,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T> {
        let method = match method {
            "PUT" => Method::PUT,
            _ => Method::POST,
        };
        self.send_body(method, path, body)?.json()
    }

    /// Sends a `DELETE` request and decodes the JSON response, as [`Self::send_json`] does.
    pub(crate) fn delete_json<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        let request = Request::new(Method::DELETE, path, Expected::Json);
        self.send(&request)?.json()
    }

    fn send_body(&self, method: Method, path: &str, body: &impl Serialize) -> Result<Response> {
        self.send_with_body(Request::new(method, path, Expected::Json), body)
    }

    fn send_with_body(&self, mut request: Request<'_>, body: &impl Serialize) -> Result<Response> {
        let body = serde_json::to_vec(body).expect("request bodies are serializable");
        let json = HeaderValue::from_static("application/json");
        request.headers.insert(CONTENT_TYPE, json);
        self.send(&Request {
            body: Some(&body),
            ..request
        })
    }

    fn send(&self, request: &Request<'_>) -> Result<Response> {
        self.send_and(request, |response, server| {
            Response::receive(response, request.expected, server, request.access())
        })
    }

    /// Sends a request to the current server, and fails over to the others while that is safe.
    /// `receive` gets the response and the server that sent it.
    fn send_and<T>(
        &self,
        request: &Request<'_>,
        receive: impl Fn(http::Response<Body>, &str) -> Result<T>,
    ) -> Result<T> {
        let mut left = self.bases().len();
        loop {
            let server = self.base();
            let sent = self.send_to(server, request);
            let result = sent.and_then(|response| receive(response, server));
            left -= 1;
            let Err(error) = &result else { return result };
            if !error.is_server_down() {
                return result;
            }
            // Later requests use the next server, even if this one cannot be resent.
            self.servers.skip(server);
            if left == 0 || (request.access() == Access::Write && !error.had_no_effect()) {
                return result;
            }
        }
    }

    fn send_to(&self, server: &str, request: &Request<'_>) -> Result<http::Response<Body>> {
        let mut head = http::Request::builder()
            .method(request.method.clone())
            .uri(format!("{server}{}", request.path));
        if let Some(headers) = head.headers_mut() {
            headers.clone_from(&request.headers);
            self.add_headers(headers);
        }
        let run = || match request.body {
            Some(body) => self.agent.run(head.body(body)?),
            None => self.agent.run(head.body(())?),
        };
        run().map_err(|error| connection::classify(&error, server, request.access()))
    }
}
