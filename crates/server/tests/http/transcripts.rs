//! Runs the transcripts in `tests/transcripts` against a standalone server, over HTTP and the Redis
//! protocol. `docs/internals/transcripts.md` lists the requests.

use std::collections::HashMap;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use ringwood_server::{ApiStyle, RespMode, RoleListener, ServerConfig, Tokens};
use ringwood_testkit::ports;
use ringwood_testkit::transcript::{Adapter, Request, Variables, escape};
use tokio::runtime::Runtime;

use crate::Running;
use crate::client::{self, Answer, Client};
use crate::resp::{self, Redis};

ringwood_testkit::transcript_tests!(ServerAdapter::new; access, bad_input, conflicts, etcd, headers, keys, past, redis, standby, strong, tracking, transactions);

struct ServerAdapter {
    session: Option<Session>,
    runtime: Runtime,
}

/// A server and the connections to it.
struct Session {
    server: Running,
    options: Vec<String>,
    http: Client,
    redis: HashMap<String, Redis>,
    roles: Vec<RoleListener>,
    /// The namespace of relative paths.
    namespace: String,
}

impl ServerAdapter {
    fn new() -> Self {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        Self {
            session: None,
            runtime: builder.worker_threads(2).enable_all().build().unwrap(),
        }
    }
}

impl Adapter for ServerAdapter {
    fn run(&mut self, request: &Request, variables: &mut Variables) -> Result<String> {
        self.runtime.block_on(async {
            let words = request.words();
            let (directory, options) = match words[..] {
                ["server", ref options @ ..] => {
                    if let Some(previous) = self.session.take() {
                        previous.stop().await?;
                    }
                    let options = options.iter().map(ToString::to_string);
                    (tempfile::tempdir()?, options.collect())
                }
                ["restart"] => {
                    let previous = self.session.take().context("no server is running")?;
                    let options = previous.options.clone();
                    (previous.stop().await?, options)
                }
                _ => {
                    let session = self.session.as_mut().context("no server is running")?;
                    return session.run(request).await;
                }
            };
            variables.set("data", directory.path().to_str().unwrap());
            self.session = Some(Session::start(directory, options).await?);
            Ok(String::new())
        })
    }

    fn pipeline(&mut self, requests: &[Request]) -> Result<Vec<String>> {
        let session = self.session.as_mut().context("no server is running")?;
        self.runtime.block_on(session.redis(requests))
    }
}

impl Session {
    async fn start(directory: tempfile::TempDir, options: Vec<String>) -> Result<Self> {
        let config = config(&options)?;
        let roles = config.resp.roles.clone();
        let server = Running::in_directory(directory, config).await;
        Ok(Self {
            http: Client::connect(server.address).await,
            server,
            options,
            redis: HashMap::new(),
            roles,
            namespace: "default".to_owned(),
        })
    }

    async fn stop(self) -> Result<tempfile::TempDir> {
        drop((self.http, self.redis));
        let (cut, directory) = self.server.stop().await;
        ensure!(cut == 0, "the server had to close {cut} connections");
        Ok(directory)
    }

    async fn run(&mut self, request: &Request) -> Result<String> {
        let answer = match request.words()[..] {
            ["use", name] => {
                self.namespace = name.to_owned();
                return Ok(String::new());
            }
            ["namespace", name, policy] => {
                let policy: serde_json::Value = policy.parse()?;
                let body = serde_json::json!({"name": name, "policy": policy});
                self.http.create_namespace(&body).await;
                self.namespace = name.to_owned();
                return Ok(String::new());
            }
            [connection, ..] if connection.ends_with('>') => {
                return Ok(self.redis(std::slice::from_ref(request)).await?.remove(0));
            }
            ["etcd", path, ref rest @ ..] => {
                let (method, path) = if path.starts_with('/') {
                    ("GET", path.to_owned())
                } else {
                    ("POST", format!("/v3/{path}"))
                };
                let mut other = Client::connect(self.server.etcd_address.unwrap()).await;
                std::mem::swap(&mut self.http, &mut other);
                let mut answer = self.http(method, &path, rest, &request.input).await?;
                if answer.header("transfer-encoding").is_some() {
                    answer.body = self.http.chunk().await;
                }
                self.http = other;
                answer
            }
            ["raw"] => {
                let mut client = Client::connect(self.server.address).await;
                // The server may reject the request before it has read all of it.
                client.try_send(&request.input).await;
                client.answer(false).await
            }
            [method, path, ref rest @ ..] if method.bytes().all(|b| b.is_ascii_uppercase()) => {
                self.http(method, path, rest, &request.input).await?
            }
            _ => bail!("unknown request"),
        };
        show(request, &answer)
    }

    /// Sends an HTTP request. `words` are its headers and its body.
    async fn http(
        &mut self,
        method: &str,
        path: &str,
        words: &[&str],
        input: &[u8],
    ) -> Result<Answer> {
        let is_name = |name: &str| name.bytes().all(|b| b.is_ascii_alphabetic() || b == b'-');
        let mut headers = Vec::new();
        let mut body = input;
        for &word in words {
            match word.split_once(':') {
                Some(header) if is_name(header.0) => headers.push(header),
                _ if word == "--json" => headers.push(("Content-Type", "application/json")),
                _ if body.is_empty() => body = word.as_bytes(),
                _ => bail!("the request has two bodies"),
            }
        }
        let path = if path.starts_with('/') {
            path.to_owned()
        } else {
            format!("/v1/namespaces/{}/{path}", self.namespace)
        };
        let bytes = client::request(method, &path, &headers, body);
        self.http.send(&bytes).await;
        Ok(self.http.answer(method == "HEAD").await)
    }

    /// Sends Redis commands in one write, and reads one reply for each. The first word names the
    /// connection. A request without a command only reads.
    async fn redis(&mut self, requests: &[Request]) -> Result<Vec<String>> {
        let mut commands: Vec<_> = requests.iter().map(Request::words).collect();
        let is_redis = commands[0].first().is_some_and(|word| word.ends_with('>'));
        ensure!(is_redis, "only Redis commands form a pipeline");
        let name = commands[0].remove(0);
        if !self.redis.contains_key(name) {
            let role = self
                .roles
                .iter()
                .find(|role| name.starts_with(role.mode.name()));
            let address = role.map(|role| role.listen).or(self.server.resp_address);
            let redis = Redis::connect(address).await;
            self.redis.insert(name.to_owned(), redis);
        }
        let redis = self.redis.get_mut(name).unwrap();
        let commands = commands.iter().filter(|words| !words.is_empty());
        let bytes: String = commands.map(|words| resp::encode_words(words)).collect();
        redis.write(bytes).await;
        let mut outputs = Vec::new();
        for request in requests {
            let reply = redis.reply().await.into_bytes();
            let selected = request.select(&reply, |_| None)?;
            outputs.push(selected.unwrap_or_else(|| escape(&reply)));
        }
        Ok(outputs)
    }
}

/// Returns the configuration for the options of a `server` request.
fn config(options: &[String]) -> Result<ServerConfig> {
    let mut config = resp::config();
    // No transcript depends on these timeouts, which a loaded machine must not reach.
    config.limits.request_timeout = Duration::from_secs(60);
    config.resp.tracking_lag = Duration::from_secs(60);
    for option in options {
        match option.split_once('=').unwrap_or((option, "")) {
            ("style", "classic") => config.api_style = ApiStyle::Classic,
            ("style", "native") => config.api_style = ApiStyle::Native,
            ("cluster-mode", "") => config.resp.cluster_mode = true,
            ("roles", "") => {
                for mode in [RespMode::Sentinel, RespMode::Cluster] {
                    config.resp.roles.push(RoleListener {
                        mode,
                        listen: ports::free_address()?,
                        advertise: None,
                    });
                }
            }
            ("resp-advertise", address) => {
                let (host, port) = address.split_once(':').context("the port is missing")?;
                config.resp.advertise = Some((host.to_owned(), port.parse()?));
            }
            ("tracking-lag-ms", time) => {
                config.resp.tracking_lag = Duration::from_millis(time.parse()?)
            }
            ("etcd-advertise", address) => config.etcd_advertise = Some(address.to_owned()),
            ("advertise", address) => config.allow_advertised(address),
            ("token", token) => config.tokens = Some(Tokens::parse(token.as_bytes()).unwrap()),
            ("script-bytes", len) => config.limits.script_bytes = len.parse()?,
            _ => bail!("unknown option `{option}`"),
        }
    }
    Ok(config)
}

/// Shows the status, the code and outcome of a problem, and then the body or its selected parts.
fn show(request: &Request, answer: &Answer) -> Result<String> {
    let mut parts = vec![answer.status.to_string()];
    let mut body = escape(&answer.body);
    if answer.header("content-type") == Some("application/problem+json") && !body.is_empty() {
        parts.push(answer.code());
        parts.extend(answer.json()["outcome"].as_str().map(str::to_owned));
        body.clear();
    }
    let selected = request.select(&answer.body, |name| answer.header(name))?;
    parts.push(selected.unwrap_or(body));
    parts.retain(|part| !part.is_empty());
    Ok(parts.join(" "))
}
