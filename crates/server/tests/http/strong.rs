//! Strong namespaces over HTTP, and the helpers that their tests share.

mod cluster;
mod collections;
mod keys;
mod leases;
mod overload;
mod transactions;
mod watches;

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::Running;
use crate::client::{Answer, Client};

/// An upper bound on every wait in these tests.
const PATIENCE: Duration = Duration::from_secs(60);

/// A connection that addresses the routes of one strong namespace.
struct Strong {
    client: Client,
    address: SocketAddr,
    /// The path of the namespace.
    base: String,
}

/// Starts a standalone node with the strong namespace `s`.
async fn standalone(policy: Value) -> (Running, Strong) {
    let server = Running::start().await;
    let strong = Strong::create(server.address, "s", policy).await;
    (server, strong)
}

impl Strong {
    async fn create(address: SocketAddr, name: &str, mut policy: Value) -> Self {
        let mut strong = Self::connect(address, name).await;
        policy["mode"] = "strong".into();
        let body = json!({"name": name, "policy": policy});
        strong.client.create_namespace(&body).await;
        strong
    }

    async fn connect(address: SocketAddr, name: &str) -> Self {
        Self {
            client: Client::connect(address).await,
            address,
            base: format!("/v1/namespaces/{name}"),
        }
    }

    /// Opens another connection to the same namespace.
    async fn another(&self) -> Self {
        Self {
            client: Client::connect(self.address).await,
            address: self.address,
            base: self.base.clone(),
        }
    }

    async fn call(&mut self, method: &str, path: &str, headers: Headers<'_>, body: &str) -> Answer {
        let path = format!("{}{path}", self.base);
        let body = body.as_bytes();
        self.client.call(method, &path, headers, body).await
    }

    async fn get(&mut self, path: &str) -> Answer {
        self.call("GET", path, &[], "").await
    }

    async fn delete(&mut self, path: &str) -> Answer {
        self.call("DELETE", path, &[], "").await
    }

    async fn post(&mut self, path: &str, body: Value) -> Answer {
        self.call("POST", path, &[], &body.to_string()).await
    }

    /// Runs a transaction whose values are text.
    async fn txn(&mut self, body: Value) -> Answer {
        self.post("/txn?encoding=utf8", body).await
    }

    /// Stores a value and returns its revision. `key` may be followed by a query.
    async fn put(&mut self, key: &str, value: &str) -> u64 {
        let answer = self.call("PUT", &format!("/raw/{key}"), &[], value).await;
        assert_eq!(answer.status, 204, "{}", answer.json());
        revision(&answer)
    }

    /// Returns the value of a key, or `None` if it is missing.
    async fn value(&mut self, key: &str) -> Option<String> {
        let answer = self.get(&format!("/raw/{key}")).await;
        if answer.status != 200 {
            assert_eq!(answer.code(), "KEY_NOT_FOUND", "{}", answer.json());
            return None;
        }
        Some(String::from_utf8(answer.body).unwrap())
    }

    /// Grants a lease for `key` and returns its id.
    async fn grant(&mut self, key: &str, ttl: u32) -> String {
        let body = json!({"ttl": ttl, "for_key": key});
        text(&ok(self.post("/leases", body).await)["lease"])
    }

    /// Opens a watch on a new connection, and reads its first line.
    async fn watch(&self, query: &str) -> Watch {
        let mut other = self.another().await;
        let head = other.get(&format!("/watch?encoding=utf8&{query}")).await;
        assert_eq!(head.status, 200, "{}", head.json());
        assert_eq!(head.header("content-type"), Some("application/x-ndjson"));
        let mut watch = Watch {
            client: other.client,
            cursor: String::new(),
            unread: Vec::new(),
        };
        assert_eq!(watch.read_line().await, None);
        watch
    }
}

type Headers<'a> = &'a [(&'a str, &'a str)];

/// The stream of a watch.
struct Watch {
    client: Client,
    /// The cursor of the latest line.
    cursor: String,
    unread: Vec<Value>,
}

impl Watch {
    /// Reads one line, and returns its error code if it has one.
    async fn read_line(&mut self) -> Option<String> {
        let line = self.client.chunk().await;
        assert_eq!(line.iter().position(|&b| b == b'\n'), Some(line.len() - 1));
        let mut line: Value = serde_json::from_slice(&line).unwrap();
        self.cursor = text(&line["cursor"]);
        self.unread.append(line["events"].as_array_mut().unwrap());
        line["error"]["code"].as_str().map(str::to_owned)
    }

    /// Returns the next `count` events.
    async fn events(&mut self, count: usize) -> Vec<Value> {
        let mut patience = Patience::new();
        while self.unread.len() < count {
            patience.check();
            assert_eq!(self.read_line().await, None);
        }
        self.unread.drain(..count).collect()
    }

    /// Reads to the end of the stream, and returns the code of its error.
    async fn end(&mut self) -> String {
        let mut patience = Patience::new();
        loop {
            patience.check();
            if let Some(code) = self.read_line().await {
                assert!(self.client.chunk().await.is_empty(), "the error is last");
                return code;
            }
        }
    }
}

/// Fails a test that has polled for too long.
struct Patience(Instant);

impl Patience {
    fn new() -> Self {
        Self(Instant::now() + PATIENCE)
    }

    fn check(&mut self) {
        assert!(Instant::now() < self.0, "timed out waiting for a condition");
    }

    async fn pause(&mut self) {
        self.check();
        sleep(Duration::from_millis(20)).await;
    }
}

/// Returns the body of a successful response.
#[track_caller]
fn ok(answer: Answer) -> Value {
    assert_eq!(answer.status, 200, "{}", answer.json());
    answer.json()
}

/// Checks that a write failed with `code` and had no effect.
#[track_caller]
fn assert_refused(answer: &Answer, status: u16, code: &str) {
    assert!(answer.status >= 400, "{answer:?} instead of {code}");
    let expected = (status, code.to_owned(), "not_applied".to_owned());
    assert_eq!(answer.refusal(), expected, "{}", answer.json());
}

fn revision(answer: &Answer) -> u64 {
    let etag = answer.header("etag").unwrap();
    etag.trim_matches('"').parse().unwrap()
}

#[track_caller]
fn text(value: &Value) -> String {
    value.as_str().expect("a string").to_owned()
}

/// Returns one field of each element of a list.
fn column(list: &[Value], field: &str) -> Value {
    list.iter().map(|one| one[field].clone()).collect()
}

/// Returns the value of a metric without labels.
async fn metric(address: SocketAddr, name: &str) -> u64 {
    let page = Client::connect(address).await.get("/metrics").await.body;
    let page = String::from_utf8(page).unwrap();
    let mut values = page.lines().filter_map(|line| line.strip_prefix(name));
    values.next().unwrap().trim().parse().unwrap()
}
