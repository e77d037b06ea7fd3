//! Roles, scopes, revocation and the audit lines of the gate, with a server that these tests share.

mod audit;
mod certificates;
mod matrix;
mod oracle;
mod revocation;
mod scripts;
mod slow_log;
mod tenants;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use http_body_util::BodyExt;
use hyper::Response;
use hyper::body::Incoming;
use prost::Message;
use ringwood_control::topology::{Role, Token, TokenScope};
use ringwood_env::{Clock, SystemClock, UnixMillis};
use ringwood_node::{Node, hash_token};
use ringwood_server::{ServerConfig, Tokens};
use ringwood_service::audit::{AuditConfig, AuditLog};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::time::{Instant, sleep, timeout};

use crate::client::{Answer, Client, Http2, request};
use crate::resp::{self, Redis};
use crate::{Running, settings};

/// An upper bound on every wait in these tests.
const PATIENCE: Duration = Duration::from_secs(60);
/// The token in the token file.
const ROOT: &str = "0123456789abcdef0123456789abcdef";
/// The strong namespace of every server, which is also Redis database 0.
const STRONG: &str = "redis";
const STRONG_PATH: &str = "/v1/namespaces/redis";

/// A clock that a test can advance, in milliseconds.
#[derive(Debug, Default)]
struct Skipping(AtomicU64);

impl Clock for Skipping {
    fn wall(&self) -> UnixMillis {
        SystemClock.wall() + self.0.load(Relaxed)
    }

    fn monotonic(&self) -> Duration {
        SystemClock.monotonic() + Duration::from_millis(self.0.load(Relaxed))
    }
}

/// A standalone server with a token file, a Redis listener and an audit log. Every data request enters
/// its slow log.
struct Secured {
    server: Running,
    file: Tokens,
    clock: Arc<Skipping>,
    log: AuditLog,
    log_directory: TempDir,
}

impl Secured {
    async fn start() -> Self {
        Self::start_with(|_| {}).await
    }

    async fn start_with(configure: impl FnOnce(&mut ServerConfig)) -> Self {
        let (directory, log_directory) =
            (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (clock, mut settings) = (Arc::<Skipping>::default(), settings(&directory));
        settings.engine.clock = Arc::clone(&clock) as _;
        let file = Tokens::parse(ROOT.as_bytes()).unwrap();
        let log = AuditLog::open(&AuditConfig::new(log_directory.path().join("audit"))).unwrap();
        let mut config = ServerConfig {
            tokens: Some(file.clone()),
            audit: Some(log.clone()),
            ..resp::config()
        };
        config.tracing.slow_threshold = Duration::ZERO;
        configure(&mut config);
        let secured = Self {
            server: Running::over(Node::open(settings).unwrap(), directory, config),
            file,
            clock,
            log,
            log_directory,
        };
        secured.create(STRONG, json!({"mode": "strong"})).await;
        let mut root = secured.user(ROOT).await;
        (root.ok(
            "PUT",
            "/v1/namespaces/default",
            json!({"durability": "buffered"}),
        ))
        .await;
        secured
    }

    async fn create(&self, name: &str, mut policy: Value) {
        policy["durability"] = "buffered".into();
        let body = json!({"name": name, "policy": policy});
        self.user(ROOT)
            .await
            .ok("POST", "/v1/namespaces", body)
            .await;
    }

    /// Issues a token and returns its secret. `scope` is a namespace and a prefix.
    fn issue(&self, name: &str, role: Role, scope: Option<(&str, &str)>) -> String {
        self.issue_until(name, role, scope, None)
    }

    fn issue_until(
        &self,
        name: &str,
        role: Role,
        scope: Option<(&str, &str)>,
        expires_at: Option<UnixMillis>,
    ) -> String {
        let (node, secret) = (&self.server.node, format!("rwt_{name:-<48}"));
        let scope = scope.map(|(namespace, prefix)| TokenScope {
            namespace: namespace.into(),
            namespace_id: node.namespace(namespace).unwrap().id(),
            prefix: prefix.into(),
        });
        let token = Token {
            name: name.into(),
            hash: hash_token(secret.as_bytes()),
            role,
            scope,
            created_at: 0,
            expires_at,
            certificate: None,
            issuer: None,
        };
        node.create_token_locally(token).unwrap();
        secret
    }

    fn revoke(&self, name: &str) {
        self.server.node.revoke_token_locally(name).unwrap();
    }

    async fn user(&self, token: &str) -> User {
        User {
            client: Client::connect(self.server.address).await,
            bearer: format!("Bearer {token}"),
        }
    }

    /// Returns a writer for the keys of [`STRONG`] that start with `name` and a slash.
    async fn tenant(&self, name: &str) -> User {
        let token = self.issue(name, Role::Writer, Some((STRONG, &format!("{name}/"))));
        self.user(&token).await
    }

    async fn redis(&self, token: &str) -> Redis {
        let mut redis = Redis::connect(self.server.resp_address).await;
        assert_eq!(redis.call(&format!("AUTH {token}")).await, "OK");
        redis
    }

    /// Waits until `/metrics` has `line`.
    async fn until_metric(&self, token: &str, line: &str) {
        let (mut user, until) = (self.user(token).await, Instant::now() + PATIENCE);
        loop {
            let page = String::from_utf8(user.get("/metrics").await.body).unwrap();
            if page.lines().any(|found| found == line) {
                return;
            }
            assert!(Instant::now() < until, "{line} is missing");
            sleep(Duration::from_millis(10)).await;
        }
    }

    /// Stops the server, and returns the audit log's lines about operations.
    async fn audit_lines(self) -> Vec<Value> {
        self.server.stop().await;
        self.log.close();
        #[allow(clippy::disallowed_methods, reason = "the log is not stored data")]
        let text = std::fs::read_to_string(self.log_directory.path().join("audit")).unwrap();
        let lines = text.lines().map(|line| serde_json::from_str(line).unwrap());
        lines
            .filter(|line: &Value| line["operation"].is_string())
            .collect()
    }
}

/// An HTTP connection that sends a token.
struct User {
    client: Client,
    bearer: String,
}

impl User {
    /// Sends a request without waiting for its response. A null body is omitted.
    async fn send(&mut self, method: &str, path: &str, extra: &[(&str, &str)], body: &Value) {
        let mut headers = vec![("Authorization", &*self.bearer)];
        headers.extend(extra);
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let bytes = request(method, path, &headers, body.as_bytes());
        self.client.send(&bytes).await;
    }

    async fn call(&mut self, method: &str, path: &str, body: Value) -> Answer {
        self.send(method, path, &[], &body).await;
        self.client.answer(false).await
    }

    async fn get(&mut self, path: &str) -> Answer {
        self.call("GET", path, Value::Null).await
    }

    /// Sends a request that must succeed, and returns its JSON response.
    async fn ok(&mut self, method: &str, path: &str, body: Value) -> Value {
        let answer = self.call(method, path, body).await;
        assert!(answer.status < 300, "{method} {path}: {}", answer.json());
        answer.json()
    }

    /// Stores `key` as its own value in [`STRONG`].
    async fn put(&mut self, key: &str) {
        let body = json!({"value": key, "encoding": "utf8"});
        self.ok("PUT", &format!("{STRONG_PATH}/kv/{key}"), body)
            .await;
    }

    /// Grants a lease in [`STRONG`].
    async fn lease(&mut self) -> String {
        let (path, body) = (format!("{STRONG_PATH}/leases"), json!({"ttl": 86_400}));
        text(&self.ok("POST", &path, body).await["lease"])
    }

    /// Returns the next line of a watch.
    async fn line(&mut self) -> Value {
        serde_json::from_slice(&self.client.chunk().await).unwrap()
    }
}

fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

/// Starts a gRPC call with one encoded request.
async fn grpc(
    connection: &mut Http2,
    method: &str,
    headers: &[(&str, &str)],
    message: &[u8],
) -> Response<Incoming> {
    let len = u32::try_from(message.len()).unwrap().to_be_bytes();
    let headers = [headers, &[("content-type", "application/grpc")]].concat();
    let (uri, body) = (
        format!("http://localhost{method}"),
        [&[0][..], &len, message].concat(),
    );
    connection.call("POST", &uri, &headers, &body).await
}

/// Reads a gRPC call to its end, and returns its status code.
async fn grpc_status(response: Response<Incoming>) -> tonic::Code {
    let (head, body) = response.into_parts();
    let body = timeout(PATIENCE, body.collect()).await.unwrap().unwrap();
    let status = &body.trailers().unwrap_or(&head.headers)["grpc-status"];
    tonic::Code::from_bytes(status.as_bytes())
}
