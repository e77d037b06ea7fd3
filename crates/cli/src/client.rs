//! A blocking HTTP client for the Ringwood API, with failover between the nodes of a cluster.
//!
//! The client keeps a pool of keep-alive connections and can be shared between threads. It never
//! retries a request on the same server, because only the caller knows whether that is safe. If a
//! server is down and another one is configured, the client fails over: always for a read, and for
//! a write only if the write is known not to have been applied.
//!
//! `servers` tracks the current server, `types` holds the request and result types, `batch` handles
//! batch size limits, and `error` classifies failures.

mod batch;
mod error;
mod servers;
mod types;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, percent_encode, utf8_percent_encode};
use ringwood_api::error::{Code, ProblemBody};
use ringwood_api::json::{EntryReply, LimitsReply, NamespaceReply, NodeReply, PageReply};
use ringwood_node::DEFAULT_NAMESPACE;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use ureq::http::header::AUTHORIZATION;
use ureq::http::{HeaderValue, Request, Response, StatusCode};
use ureq::middleware::MiddlewareNext;
use ureq::{Agent, Body, SendBody};

pub(crate) use batch::{batch_capacity, len_in_batch};
pub(crate) use error::ClientError;
pub(crate) use types::{PutOptions, Range, Reply, Value, split_siblings};

use servers::Servers;
use types::keep_stored_fields;

/// Characters to escape in a path. Dots are escaped so that nothing normalizes `a/../b`.
const PATH: &percent_encoding::AsciiSet = &NON_ALPHANUMERIC
    .remove(b'/')
    .remove(b'-')
    .remove(b'_')
    .remove(b'~');
/// Generous for loopback and local networks.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Request timeout when there is another server to fail over to. It exceeds the server's default
/// request timeout.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(15);
/// Largest response body that the client reads, in bytes.
const RESPONSE_LEN_MAX: u64 = 1 << 30;
/// Values larger than this are sent with `Expect: 100-continue`.
const EXPECT_CONTINUE_LEN: usize = 256 << 10;
/// Page size for listing namespaces.
const NAMESPACES_PAGE: usize = 1000;
/// The header that carries the causal context.
const CONTEXT: &str = "Ringwood-Context";
const ERROR_LEN_MAX: u64 = 1 << 20;

/// A client for one namespace. Clones share connections and failover state.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    agent: Agent,
    servers: Arc<Servers>,
    /// The `Authorization` header, if a token is configured.
    authorization: Option<HeaderValue>,
    namespace: String,
    /// The server's limits, fetched on first use.
    limits: Arc<OnceLock<LimitsReply>>,
}

pub(crate) type Result<T> = std::result::Result<T, ClientError>;

type Sent = std::result::Result<Response<Body>, ureq::Error>;

/// The condition under which a failed request is sent to the next server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Failover {
    /// The request is a read, so repeating it is harmless.
    Always,
    IfNotApplied,
}

/// Builds the connection pool. `ureq` drops the `Authorization` header when it follows a redirect,
/// so the token never reaches another host.
fn agent(timeout: Option<Duration>, authorization: Option<&HeaderValue>) -> Agent {
    let authorization = authorization.cloned();
    let authorize = move |mut request: Request<SendBody<'_>>, next: MiddlewareNext<'_>| {
        if let Some(value) = &authorization {
            request.headers_mut().insert(AUTHORIZATION, value.clone());
        }
        next.handle(request)
    };
    let config = Agent::config_builder()
        .http_status_as_error(false)
        .proxy(None)
        .timeout_connect(Some(CONNECT_TIMEOUT))
        .timeout_global(timeout)
        .max_idle_connections(256)
        .max_idle_connections_per_host(256)
        .middleware(authorize)
        .build();
    config.into()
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
            agent: agent(Some(timeout), authorization.as_ref()),
            servers: Arc::new(Servers::new(servers)),
            authorization,
            namespace,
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

    /// Returns a client whose requests never time out.
    pub(crate) fn without_timeout(self) -> Self {
        Self {
            agent: agent(None, self.authorization.as_ref()),
            ..self
        }
    }

    /// Returns a client with the given request timeout and its own connection pool.
    pub(crate) fn with_timeout(self, time: Duration) -> Self {
        Self {
            agent: agent(Some(time), self.authorization.as_ref()),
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
        };
        bases.map(for_server)
    }

    /// Returns the `Authorization` header, for callers that send their own requests.
    pub(crate) fn authorization(&self) -> Option<&HeaderValue> {
        self.authorization.as_ref()
    }

    /// Returns the path of a key in the raw API.
    pub(crate) fn raw_path(&self, key: &[u8]) -> String {
        let key = percent_encode(key, PATH);
        match self.namespace.as_str() {
            "default" => format!("/kv/{key}"),
            name => format!(
                "/v1/namespaces/{}/raw/{key}",
                utf8_percent_encode(name, NON_ALPHANUMERIC)
            ),
        }
    }

    /// Returns the path and query of a scan of `limit` keys from `start`.
    pub(crate) fn range_path(&self, start: &[u8], limit: u64) -> String {
        let start = percent_encode(start, NON_ALPHANUMERIC);
        format!("{}?start={start}&limit={limit}", self.json_path("kv"))
    }

    /// Returns the JSON API path of a key. `kind` is `kv`, `counters` or `sets`.
    pub(crate) fn path_of(&self, kind: &str, key: &[u8]) -> String {
        self.json_path(&format!("{kind}/{}", percent_encode(key, PATH)))
    }

    /// Returns the path of `rest` in the JSON API of this namespace.
    fn json_path(&self, rest: &str) -> String {
        match self.namespace.as_str() {
            "default" => format!("/v1/{rest}"),
            name => format!(
                "/v1/namespaces/{}/{rest}",
                utf8_percent_encode(name, NON_ALPHANUMERIC)
            ),
        }
    }

    /// Stores a value and returns its version once the server has acknowledged the write.
    ///
    /// # Errors
    /// [`ClientError`]. After `Lost`, the write may have been applied.
    pub(crate) fn put(
        &self,
        key: &[u8],
        value: &[u8],
        options: &PutOptions,
    ) -> Result<Option<String>> {
        let mut query = Vec::new();
        if let Some(ttl) = &options.ttl {
            query.push(format!(
                "ttl={}",
                utf8_percent_encode(ttl, NON_ALPHANUMERIC)
            ));
        }
        if options.buffered {
            query.push("durability=buffered".to_owned());
        }
        let mut path = self.raw_path(key);
        if !query.is_empty() {
            path = format!("{path}?{}", query.join("&"));
        }
        let response = self.request(Failover::IfNotApplied, |server| {
            let mut request = self.agent.put(format!("{server}{path}"));
            if let Some(kind) = &options.content_type {
                request = request.header("Content-Type", kind);
            }
            if let Some(context) = &options.context {
                request = request.header(CONTEXT, context);
            }
            if value.len() > EXPECT_CONTINUE_LEN {
                // If the server rejects the value, its error arrives before the upload starts.
                // Otherwise the connection would break in mid-upload.
                request = request.header("Expect", "100-continue");
            }
            request.send(value)
        })?;
        Ok(version(&response))
    }

    /// Reads the value of a key.
    ///
    /// # Errors
    /// [`ClientError`]. A missing key yields the code `KEY_NOT_FOUND`.
    pub(crate) fn get(&self, key: &[u8]) -> Result<Value> {
        let mut response = self.read_from(&self.raw_path(key))?;
        let header = |name| response.headers().get(name)?.to_str().ok();
        let (content_type, expires_at) = (header("Content-Type"), header("Ringwood-Expires-At"));
        let (content_type, expires_at) = (
            content_type.map(str::to_owned),
            expires_at.and_then(|text| text.parse().ok()),
        );
        let version = version(&response);
        let context = response.headers().get(CONTEXT);
        let context = context.and_then(|context| Some(context.to_str().ok()?.to_owned()));
        let bytes = self.read(&mut response, RESPONSE_LEN_MAX)?;
        Ok(Value {
            context,
            bytes,
            content_type,
            version,
            expires_at,
        })
    }

    /// Reads all siblings of a key and their causal context.
    pub(crate) fn siblings(&self, key: &[u8]) -> Result<EntryReply> {
        let path = format!("{}?encoding=utf8", self.path_of("kv", key));
        let mut entry: EntryReply = self.get_json(&path)?;
        let context = entry.context.take();
        keep_stored_fields(&mut entry);
        Ok(EntryReply { context, ..entry })
    }

    /// Deletes a key; a missing key is not an error. With a causal context, deletes only the
    /// versions that the context covers.
    ///
    /// # Errors
    /// [`ClientError`]. After `Lost`, the delete may have been applied.
    pub(crate) fn delete(&self, key: &[u8], context: Option<&str>) -> Result<()> {
        let path = self.raw_path(key);
        self.request(Failover::IfNotApplied, |server| {
            let request = self.agent.delete(format!("{server}{path}"));
            match context {
                Some(context) => request.header(CONTEXT, context).call(),
                None => request.call(),
            }
        })?;
        Ok(())
    }

    /// Reads one page of a range, from its start or from `cursor`. The page size is capped at the
    /// server's limit.
    pub(crate) fn page(&self, range: &Range, cursor: Option<&str>) -> Result<PageReply> {
        let limit = range.page.min(self.limits()?.page_items);
        let mut query = vec![format!("limit={limit}")];
        for (name, key) in [
            ("start", &range.start),
            ("end", &range.end),
            ("prefix", &range.prefix),
        ] {
            if let Some(key) = key {
                query.push(format!("{name}={}", percent_encode(key, NON_ALPHANUMERIC)));
            }
        }
        for (flag, on) in [
            ("reverse=true", range.reverse),
            ("keys_only=true", range.keys_only),
            ("encoding=utf8", range.text),
        ] {
            if on {
                query.push(flag.to_owned());
            }
        }
        if let Some(cursor) = cursor {
            query.push(format!(
                "cursor={}",
                utf8_percent_encode(cursor, NON_ALPHANUMERIC)
            ));
        }
        let path = format!("{}?{}", self.json_path("kv"), query.join("&"));
        let mut page: PageReply = self.get_json(&path)?;
        page.items.iter_mut().for_each(keep_stored_fields);
        Ok(page)
    }

    /// Lists namespaces with their policies, sorted by name. Stops after the page that reaches
    /// `wanted` entries.
    pub(crate) fn namespaces(&self, wanted: usize) -> Result<Vec<Reply<NamespaceReply>>> {
        // A `NamespaceList` whose entries keep their unknown fields.
        #[derive(Deserialize)]
        struct List {
            namespaces: Vec<Reply<NamespaceReply>>,
            cursor: Option<String>,
        }
        let mut all = Vec::new();
        let limit = NAMESPACES_PAGE.min(self.limits()?.page_items);
        let mut path = format!("/v1/namespaces?limit={limit}");
        loop {
            let page: List = self.get_json(&path)?;
            all.extend(page.namespaces);
            let Some(cursor) = page.cursor.filter(|_| all.len() < wanted) else {
                return Ok(all);
            };
            path = format!("/v1/namespaces?limit={limit}&cursor={cursor}");
        }
    }

    /// Sends a `GET` request and decodes the JSON response.
    pub(crate) fn get_json<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        let mut response = self.read_from(path)?;
        self.parse(&mut response)
    }

    /// Sends a `GET` request and returns the response as text.
    pub(crate) fn get_text(&self, path: &str) -> Result<String> {
        let mut response = self.read_from(path)?;
        Ok(String::from_utf8_lossy(&self.read(&mut response, RESPONSE_LEN_MAX)?).into_owned())
    }

    /// Sends a JSON body with `POST` and decodes the JSON response.
    pub(crate) fn post<T: DeserializeOwned>(&self, path: &str, body: &impl Serialize) -> Result<T> {
        self.send_json("POST", path, body)
    }

    /// Sends a JSON body with `POST` or `PUT` and decodes the JSON response.
    pub(crate) fn send_json<T: DeserializeOwned>(
        &self,
        method: &str,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T> {
        let body = serde_json::to_vec(body).expect("request bodies are serializable");
        let mut response = self.request(Failover::IfNotApplied, |server| {
            let url = format!("{server}{path}");
            let request = if method == "PUT" {
                self.agent.put(url)
            } else {
                self.agent.post(url)
            };
            let request = request.header("Content-Type", "application/json");
            request.send(&body[..])
        })?;
        self.parse(&mut response)
    }

    /// Sends a `DELETE` request.
    pub(crate) fn delete_path(&self, path: &str) -> Result<()> {
        let delete = |server: &str| self.agent.delete(format!("{server}{path}")).call();
        self.request(Failover::IfNotApplied, delete)?;
        Ok(())
    }

    fn read_from(&self, path: &str) -> Result<Response<Body>> {
        let get = |server: &str| self.agent.get(format!("{server}{path}")).call();
        self.request(Failover::Always, get)
    }

    /// Sends a request to the current server, and fails over to the others as `failover` allows.
    fn request(&self, failover: Failover, send: impl Fn(&str) -> Sent) -> Result<Response<Body>> {
        let mut left = self.bases().len();
        loop {
            let server = self.base();
            let result = self.check(send(server));
            left -= 1;
            let Err(error) = &result else { return result };
            if !error.is_server_down() {
                return result;
            }
            // Later requests use the next server, even if this one cannot be resent.
            self.servers.skip(server);
            if left == 0 || (failover == Failover::IfNotApplied && !error.had_no_effect()) {
                return result;
            }
        }
    }

    fn check(&self, sent: Sent) -> Result<Response<Body>> {
        let mut response = sent.map_err(|error| self.transport_error(&error))?;
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        let body = self.read(&mut response, ERROR_LEN_MAX)?;
        match serde_json::from_slice::<ProblemBody>(&body) {
            Ok(problem) if !problem.code.is_empty() => {
                Err(ClientError::Rejected(Box::new(problem)))
            }
            _ => Err(self.unexpected_response(status)),
        }
    }

    fn unexpected_response(&self, status: StatusCode) -> ClientError {
        ClientError::UnexpectedResponse {
            url: self.base().to_owned(),
            response: format!("{status} without a problem description"),
        }
    }

    fn read(&self, response: &mut Response<Body>, limit: u64) -> Result<Vec<u8>> {
        let body = response.body_mut().with_config().limit(limit).read_to_vec();
        body.map_err(|error| self.transport_error(&error))
    }

    fn parse<T: DeserializeOwned>(&self, response: &mut Response<Body>) -> Result<T> {
        let body = self.read(response, RESPONSE_LEN_MAX)?;
        let unexpected_response = |error| ClientError::UnexpectedResponse {
            url: self.base().to_owned(),
            response: format!("unexpected JSON ({error})"),
        };
        serde_json::from_slice(&body).map_err(unexpected_response)
    }

    fn transport_error(&self, error: &ureq::Error) -> ClientError {
        let (url, why) = (self.base().to_owned(), error.to_string());
        let refused = match error {
            ureq::Error::Io(error) => error.kind() == std::io::ErrorKind::ConnectionRefused,
            ureq::Error::HostNotFound | ureq::Error::ConnectionFailed => true,
            ureq::Error::Timeout(ureq::Timeout::Connect | ureq::Timeout::Resolve) => true,
            ureq::Error::BadUri(_) => return ClientError::BadUrl { url, why },
            // `http` does not expose the kind of this error. A test pins the text.
            ureq::Error::Http(error) if error.to_string() == "uri too long" => {
                let detail = "the escaped key does not fit in a request path of 65534 bytes; \
                              a batch accepts keys of up to 65536 bytes";
                return ClientError::rejected_locally(Code::KeyTooLarge, detail);
            }
            _ => false,
        };
        if refused {
            ClientError::Unreachable { url, why }
        } else {
            ClientError::Lost { url, why }
        }
    }
}

/// Extracts the version from the `ETag` header.
fn version(response: &Response<Body>) -> Option<String> {
    let tag = response.headers().get("ETag")?.to_str().ok()?;
    Some(tag.trim_matches('"').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(namespace: &str) -> Client {
        Client::new(
            vec!["http://127.0.0.1:7400".to_owned()],
            None,
            namespace.to_owned(),
        )
    }

    #[test]
    fn binary_keys_are_escaped_in_paths() {
        assert_eq!(
            client("default").raw_path(b"a/b c\xff%.."),
            "/kv/a/b%20c%FF%25%2E%2E"
        );
        assert_eq!(client("pets").raw_path(b"x"), "/v1/namespaces/pets/raw/x");
    }
}
