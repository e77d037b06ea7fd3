//! Many clients put and get one key through three real nodes.
//!
//! `RINGWOOD_HOT_KEY_CLIENTS` and `RINGWOOD_HOT_KEY_SECONDS` set the size of the run.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use ringwood_testkit::http;
use serde_json::{Value, json};
use ureq::http::Response;
use ureq::{Agent, Body};

use crate::cluster::{is_replicated, start_nodes, wait_until};
use crate::support::Server;

/// The puts that each client makes even if the time is up, so that a slow machine has contention.
const PUTS_MIN: usize = 10;

/// The responses so far. Versions are hexadecimal strings that sort in version order.
#[derive(Default)]
struct History {
    latest_acknowledged: String,
    latest_read: String,
    /// The acknowledged version of each value.
    acknowledged: HashMap<String, String>,
    /// The latest version with which each value was read.
    read: HashMap<String, String>,
}

struct Client<'a> {
    agent: Agent,
    nodes: &'a [Server; 3],
    history: &'a Mutex<History>,
}

impl Client<'_> {
    fn url(&self, node: usize) -> String {
        format!("{}/v1/kv/hot?encoding=utf8", self.nodes[node % 3].url)
    }

    fn put(&self, node: usize, value: String) {
        let before = self.history.lock().unwrap().latest_acknowledged.clone();
        let body = json!({ "value": value, "encoding": "utf8" }).to_string();
        let stored = accepted(self.agent.put(self.url(node)).send(body).unwrap());
        let version = text(&stored, "version");
        assert!(version > before, "invariant 28: {version} after {before}");
        let mut history = self.history.lock().unwrap();
        raise(&mut history.latest_acknowledged, &version);
        history.acknowledged.insert(value, version);
    }

    fn get(&self, node: usize) {
        let (acknowledged, read) = {
            let history = self.history.lock().unwrap();
            (
                history.latest_acknowledged.clone(),
                history.latest_read.clone(),
            )
        };
        let found = accepted(self.agent.get(self.url(node)).call().unwrap());
        let version = text(&found, "version");
        assert!(
            version >= acknowledged,
            "invariant 1: {version} after {acknowledged}"
        );
        assert!(version >= read, "invariant 16: {version} after {read}");
        let mut history = self.history.lock().unwrap();
        raise(&mut history.latest_read, &version);
        raise(
            history.read.entry(text(&found, "value")).or_default(),
            &version,
        );
    }
}

#[test]
#[ignore = "slow"]
fn concurrent_puts_of_one_key_are_all_accepted_and_keep_their_order() {
    let directory = tempfile::tempdir().unwrap();
    let nodes = start_cluster(directory.path());
    let history = Mutex::default();
    let until = Instant::now() + Duration::from_secs(setting("RINGWOOD_HOT_KEY_SECONDS", 1));
    thread::scope(|scope| {
        for number in 0..setting("RINGWOOD_HOT_KEY_CLIENTS", 24_usize) {
            let client = Client {
                agent: http::agent(),
                nodes: &nodes,
                history: &history,
            };
            scope.spawn(move || {
                for turn in (0..).take_while(|&turn| turn < PUTS_MIN || Instant::now() < until) {
                    client.put(number + turn, format!("{number}/{turn}"));
                    client.get(number + turn + 1);
                }
            });
        }
    });
    let history: History = history.into_inner().unwrap();
    // A version above the acknowledged one could win over a write that began later.
    for (value, version) in &history.read {
        assert!(
            *version <= history.acknowledged[value],
            "invariant 28: {value} has {version}"
        );
    }
    println!("{} puts and as many gets", history.acknowledged.len());
}

fn start_cluster(directory: &Path) -> [Server; 3] {
    let nodes = start_nodes(directory, "4", &["--set", "limits.request_timeout=20s"]);
    wait_until("every partition has three replicas", || {
        nodes.iter().all(is_replicated)
    });
    nodes
}

fn setting<T: std::str::FromStr<Err: std::fmt::Debug>>(name: &str, default: T) -> T {
    std::env::var(name).map_or(default, |text| text.parse().unwrap())
}

fn accepted(mut response: Response<Body>) -> Value {
    let body = response.body_mut().read_to_string().unwrap();
    assert!(response.status().is_success(), "refused: {body}");
    serde_json::from_str(&body).unwrap()
}

fn text(body: &Value, field: &str) -> String {
    body[field].as_str().unwrap().to_owned()
}

fn raise(latest: &mut String, version: &str) {
    if version > latest.as_str() {
        version.clone_into(latest);
    }
}
