//! Backup and restore with real processes and `file://` targets.
//!
//! `restore`, `retention`, `jobs` and `collections` use one node, `bad_targets` adds damaged and unusable targets, `large` and `shards` use three
//! nodes and `cluster` five. This file has their helpers.

mod bad_targets;
mod clock;
mod cluster;
mod collections;
mod guard;
mod jobs;
mod large;
mod leases;
mod losses;
mod lost_majority;
mod lost_records;
mod merges;
mod mistakes;
mod overwrite;
mod points;
mod protection;
mod replies;
mod restore;
mod retention;
mod selection;
mod shards;
mod tenants;
mod trash;
mod unmounts;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ringwood_testkit::http;
use serde_json::{Value, json};
use tempfile::TempDir;
use ureq::Agent;

use crate::support::{Ran, Server};

/// A directory for the nodes of one test and for their backup target.
struct Site {
    directory: TempDir,
    /// The URL of the target.
    url: String,
}

impl Site {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let url = format!("file://{}/target", directory.path().display());
        Self { directory, url }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn node(&self, name: &str) -> Server {
        Server::start(&self.path(name))
    }

    /// Splits a command into words, and replaces the word `URL` with the target.
    fn words<'a>(&'a self, command: &'a str) -> Vec<&'a str> {
        let replace = |word| if word == "URL" { &*self.url } else { word };
        command.split(' ').map(replace).collect()
    }

    /// Runs a command that must succeed.
    #[track_caller]
    fn run(&self, node: &Server, command: &str) -> Ran {
        let ran = node.run(&self.words(command));
        assert_eq!(ran.code, 0, "{command}: {ran:?}");
        ran
    }

    /// Runs a command that must succeed, and returns its JSON output.
    #[track_caller]
    fn json(&self, node: &Server, command: &str) -> Value {
        self.run(node, &format!("-o json {command}")).json()
    }

    /// Runs a command that must exit with `code` and print `expected` to stderr.
    #[track_caller]
    fn fails(&self, node: &Server, command: &str, code: i32, expected: &str) -> Ran {
        let ran = node.run(&self.words(command));
        let is_expected = ran.code == code && ran.err.contains(expected);
        assert!(is_expected, "{command}: {ran:?}");
        ran
    }

    /// Takes a backup, and returns its id.
    #[track_caller]
    fn back_up(&self, node: &Server) -> String {
        let job = self.json(node, "backup create URL");
        job["backup"].as_str().unwrap().to_owned()
    }

    /// Returns the ids of the complete backups, oldest first.
    fn backups(&self, node: &Server) -> Vec<String> {
        let list = self.json(node, "backup list URL");
        let rows = list["backups"].as_array().unwrap().iter();
        let complete = rows.filter(|row| row["state"] == "complete");
        Vec::from_iter(complete.map(|row| row["id"].as_str().unwrap().to_owned()))
    }
}

fn agent() -> Agent {
    let config = Agent::config_builder().proxy(None);
    let config = config.timeout_global(Some(Duration::from_secs(30)));
    config.build().into()
}

/// Sends a `GET` request that must succeed.
fn get(node: &Server, path: &str) -> Value {
    http::ask(&node.url, path).unwrap()
}

/// Returns the running job, or else the latest.
fn latest_job(node: &Server) -> Value {
    get(node, "/v1/backups/status")["jobs"][0].clone()
}

/// Returns the `status` page as one line.
fn status_page(site: &Site, node: &Server) -> String {
    let page = site.run(node, "status").out;
    page.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn key(number: usize) -> String {
    format!("key/{number:04}")
}

/// Returns a value of `len` bytes that differs for each number.
fn value(number: usize, len: usize) -> String {
    format!("{number:0len$}")
}

/// Runs batch items that must all succeed.
fn batch(node: &Server, namespace: &str, items: impl Iterator<Item = Value>) {
    let url = format!("{}/v1/namespaces/{namespace}/batch?encoding=utf8", node.url);
    for items in items.collect::<Vec<_>>().chunks(100) {
        // A loaded machine can miss a deadline, and the items can be repeated.
        crate::cluster::wait_until("the batch succeeds", || {
            let request = agent().post(&url).content_type("application/json");
            let response = request.send(json!({ "items": items }).to_string());
            response.is_ok_and(|mut response| {
                let reply: Value =
                    serde_json::from_reader(response.body_mut().as_reader()).unwrap();
                reply["failed"] == 0
            })
        });
    }
}

fn put_keys(node: &Server, namespace: &str, numbers: impl Iterator<Item = usize>, len: usize) {
    let put = |number| json!({ "op": "put", "key": key(number), "value": value(number, len) });
    batch(node, namespace, numbers.map(put));
}

fn delete_keys(node: &Server, numbers: impl Iterator<Item = usize>) {
    let delete = |number| json!({ "op": "delete", "key": key(number) });
    batch(node, "default", numbers.map(delete));
}

/// Returns the entries of a namespace by key, without the fields that a restore changes.
fn entries(node: &Server, namespace: &str) -> BTreeMap<String, Value> {
    entries_from(namespace, |path| get(node, path))
}

/// Like [`entries`]. `get_page` sends the request for each page.
fn entries_from(namespace: &str, get_page: impl Fn(&str) -> Value) -> BTreeMap<String, Value> {
    fn without_versions(entry: &mut Value) {
        let fields = entry.as_object_mut().unwrap();
        fields.retain(|name, _| !["version", "context", "ttl"].contains(&name.as_str()));
        if let Some(Value::Array(siblings)) = fields.get_mut("values") {
            siblings.iter_mut().for_each(without_versions);
            siblings.sort_by_key(Value::to_string);
        }
    }
    let first_page = format!("/v1/namespaces/{namespace}/kv?encoding=utf8&limit=1000");
    let (mut entries, mut path) = (BTreeMap::new(), first_page.clone());
    loop {
        let mut page = get_page(&path);
        for entry in page["items"].as_array_mut().unwrap() {
            without_versions(entry);
            let key = entry["key"].as_str().or(entry["key64"].as_str()).unwrap();
            entries.insert(key.to_owned(), entry.take());
        }
        match page["cursor"].as_str() {
            Some(cursor) => path = format!("{first_page}&cursor={cursor}"),
            None => return entries,
        }
    }
}

/// Returns the policy and the entries of every namespace.
fn contents(node: &Server) -> Value {
    let mut namespaces = get(node, "/v1/namespaces")["namespaces"].take();
    for namespace in namespaces.as_array_mut().unwrap() {
        // A restore gives a namespace another uid.
        namespace["uid"].take();
        namespace["entries"] = json!(entries(node, namespace["name"].as_str().unwrap()));
    }
    namespaces
}

/// Returns the files below a directory, in the order of their names.
fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = walkdir::WalkDir::new(directory).sort_by_file_name();
    let entries = entries.into_iter().map(Result::unwrap);
    let files = entries.filter(|entry| entry.file_type().is_file());
    files.map(walkdir::DirEntry::into_path).collect()
}
