//! Fetches the reports of a debug bundle.
//!
//! Only the routes in the two tables and the list of namespaces are read. None of them returns a
//! secret or a value. The errors of backup jobs and the bounds of shards can name keys, which are
//! removed here.
//!
//! Each node is asked directly, so that a node which is cut off from its
//! peers still gives its own view. An advertised address gets the token only after it has named the
//! expected node.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use ringwood_admin::backup::without_keys;
use ringwood_api::error::Code;
use ringwood_api::json::NodeRow;
use ringwood_cli_core::client::{Client, ClientError, Result};
use ringwood_client::blocking::Wait;
use serde_json::Value;

/// The files about the whole cluster, and their routes.
const OF_CLUSTER: &[(&str, &str)] = &[
    ("settings.json", "/v1/cluster/settings"),
    ("partitions.json", "/v1/cluster/partitions"),
    ("shards.json", "/v1/cluster/shards"),
    ("moves.json", "/v1/cluster/moves"),
    ("quotas.json", "/v1/cluster/quotas"),
    ("backups.json", "/v1/backups/status"),
    ("history.json", "/v1/cluster/history"),
    ("events.json", "/v1/cluster/events?limit=500"),
];
/// The files of each node, and their routes. `NODE` stands for its name.
const OF_NODE: &[(&str, &str)] = &[
    ("status.json", "/v1/cluster/nodes/self"),
    ("config.json", "/v1/cluster/nodes/self/config"),
    ("metrics.txt", "/metrics"),
    ("stats.json", "/v1/cluster/node-stats"),
    ("cluster.json", "/v1/cluster"),
    ("nodes.json", "/v1/cluster/nodes"),
    ("events.json", "/v1/cluster/events?limit=500&node=NODE"),
    (
        "slow-requests.json",
        "/v1/cluster/slow-requests?limit=1000&node=NODE",
    ),
];
const ITEMS_AT_ONCE: usize = 8;
/// A node name may be any text, so these bytes are escaped in the name of its folder.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');

/// The contents of a bundle.
#[derive(Default)]
pub(super) struct Reports {
    /// The path and the text of each file.
    pub(super) files: Vec<(String, String)>,
    /// The files and folders that could not be fetched, with the reasons.
    pub(super) missing: BTreeMap<String, String>,
}

/// A server of `--url`, with its response to [`Client::identity`].
type Named = (Client, Result<Option<String>>);

/// Fetches all reports. Fails only if the token is refused, or if no server supplies any report.
pub(super) fn all(client: &Client, timeout: Duration) -> Result<Reports> {
    let servers = Vec::from_iter(client.each());
    let named: Vec<Named> = in_parallel(&servers, |one| {
        (one.with_timeout(timeout), one.identity(timeout))
    });
    let client = client.starting_at(
        named.iter().position(|(_, id)| id.is_ok()).unwrap_or(0),
        timeout,
    );
    let mut reports = Reports::default();
    match client.admin().nodes().wait() {
        Ok(mut members) => {
            members.nodes.retain(|node| node.state != "removed");
            let fetch =
                |node: &NodeRow| of_node(&node.name, connect(&client, &named, node, timeout));
            thread::scope(|scope| {
                let nodes = scope.spawn(|| in_parallel(&members.nodes, fetch));
                reports.fetch(&client, "cluster", OF_CLUSTER, "");
                reports.add("cluster/namespaces.json".to_owned(), namespaces(&client));
                reports.extend(nodes.join().expect("a request does not panic"));
            });
        }
        Err(error) if error.is(Code::Unauthorized) || error.is(Code::Forbidden) => {
            return Err(error);
        }
        // A node without a topology still has a configuration and metrics.
        Err(error) => {
            reports.extend(in_parallel(&named, |(server, identity)| {
                of_node(server.base(), identity.clone().map(|_| server.clone()))
            }));
            if reports.files.is_empty() {
                return Err(error);
            }
            reports.add("cluster".to_owned(), Err(error));
        }
    }
    Ok(reports)
}

/// Returns a client that reaches `node` and no other server.
fn connect(client: &Client, named: &[Named], node: &NodeRow, timeout: Duration) -> Result<Client> {
    let is_node = |identity: &str| identity.rsplit('/').next() == Some(&node.id);
    let given = named.iter().find(|(server, identity)| match identity {
        Ok(Some(identity)) => is_node(identity),
        // A standalone node has no identity and no advertised address.
        _ => node.client_address.is_empty() && server.base() == client.base(),
    });
    let advertised = || {
        let server = client.at(&node.client_address)?;
        if server.identity(timeout)?.as_deref().is_some_and(is_node) {
            return Ok(server.with_timeout(timeout));
        }
        let detail = format!(
            "{} leads to another node or program; name the node with --url",
            server.base()
        );
        Err(ClientError::new(Code::Unavailable, &detail))
    };
    // The advertised address comes first, because --url may name a load balancer.
    advertised().or_else(|error| given.map(|(server, _)| server.clone()).ok_or(error))
}

fn of_node(name: &str, client: Result<Client>) -> Reports {
    let name = utf8_percent_encode(name, ESCAPED).to_string();
    let (mut reports, folder) = (Reports::default(), format!("nodes/{name}"));
    match client {
        Ok(client) => reports.fetch(&client, &folder, OF_NODE, &name),
        Err(error) => reports.add(folder, Err(error)),
    }
    reports
}

fn namespaces(client: &Client) -> Result<String> {
    let (limit, mut all) = (client.limits()?.page_items, Vec::new());
    let mut call = client.admin().namespaces(limit);
    loop {
        let page = call.with_json().wait()?;
        all.extend(
            page.json["namespaces"]
                .as_array()
                .into_iter()
                .flatten()
                .cloned(),
        );
        match &page.cursor {
            Some(cursor) => call = client.admin().namespaces_at(cursor, limit),
            None => return Ok(Value::Array(all).to_string()),
        }
    }
}

impl Reports {
    fn fetch(&mut self, client: &Client, folder: &str, routes: &[(&str, &str)], node: &str) {
        let get = |(_, route): &(&str, &str)| client.get_text(&route.replace("NODE", node)).wait();
        for ((file, _), report) in routes.iter().zip(in_parallel(routes, get)) {
            self.add(format!("{folder}/{file}"), report);
        }
    }

    fn add(&mut self, path: String, report: Result<String>) {
        match report {
            Ok(text) => {
                let indented = serde_json::from_str::<Value>(&text).map(|mut json| {
                    hide_keys(&mut json);
                    format!("{json:#}\n")
                });
                self.files.push((path, indented.unwrap_or(text)));
            }
            Err(error) => _ = self.missing.insert(path, error.to_string()),
        }
    }

    fn extend(&mut self, parts: Vec<Self>) {
        for part in parts {
            self.files.extend(part.files);
            self.missing.extend(part.missing);
        }
    }
}

/// Removes the keys from all messages in a report, and the bounds from all shards.
fn hide_keys(json: &mut Value) {
    match json {
        Value::String(text) => *text = without_keys(text),
        Value::Array(items) => items.iter_mut().for_each(hide_keys),
        Value::Object(fields) => {
            fields.retain(|name, _| name != "bounds");
            fields.values_mut().for_each(hide_keys);
        }
        _ => {}
    }
}

/// Works on several nodes or routes at once, so that their timeouts overlap.
fn in_parallel<T: Sync, R: Send>(items: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let (mut results, work) = (Vec::new(), &work);
    for group in items.chunks(ITEMS_AT_ONCE) {
        thread::scope(|scope| {
            let threads = Vec::from_iter(group.iter().map(|item| scope.spawn(move || work(item))));
            results.extend(
                threads
                    .into_iter()
                    .map(|one| one.join().expect("a request does not panic")),
            );
        });
    }
    results
}
