//! Encryption at rest and encrypted backups, with real processes.
//!
//! `keys` covers key files, their rotation and the offline commands on one node. `backups` covers
//! backup keys, and `markers` searches the files of a cluster for plain data. This file has their
//! helpers.

mod backups;
mod keys;
mod markers;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;
use tempfile::TempDir;

use crate::support::{Ran, Server, ringwood, run};

/// A directory for the nodes, keys and backups of one test.
///
/// In a command, a word `@NAME` stands for a path in it, and `file:NAME` for a backup target.
struct Site(TempDir);

impl Site {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn words(&self, command: &str) -> Vec<String> {
        let path = |name| self.path(name).display().to_string();
        let expand = |word| match (str::strip_prefix(word, '@'), word.strip_prefix("file:")) {
            (Some(name), _) => path(name),
            (_, Some(name)) => format!("file://{}", path(name)),
            _ => word.to_owned(),
        };
        command.split_whitespace().map(expand).collect()
    }

    fn start(&self, name: &str, flags: &str) -> Server {
        let flags = self.words(&format!("--partitions 4 {flags}"));
        let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
        Server::start_with(&self.path(name), &flags)
    }

    /// Runs a command, against `node` if there is one.
    fn attempt<'a>(&self, node: impl Into<Option<&'a Server>>, command: &str) -> Ran {
        let mut program = node
            .into()
            .map_or_else(|| ringwood(&[]), |one| one.command(&[]));
        run(program.args(self.words(command)))
    }

    /// Runs a command that must succeed.
    #[track_caller]
    fn run<'a>(&self, node: impl Into<Option<&'a Server>>, command: &str) -> Ran {
        let ran = self.attempt(node, command);
        assert_eq!(ran.code, 0, "{command}: {ran:?}");
        ran
    }

    /// Runs a command that must exit with `code` and print `expected` to stderr.
    #[track_caller]
    fn fails<'a>(
        &self,
        node: impl Into<Option<&'a Server>>,
        command: &str,
        code: i32,
        expected: &str,
    ) {
        let ran = self.attempt(node, command);
        let is_expected = ran.code == code && ran.err.contains(expected);
        assert!(is_expected, "{command}: {ran:?}");
    }

    /// Runs `encryption create-key` or `add-key`, and returns the id of the new key.
    fn new_key(&self, verb: &str, name: &str) -> String {
        let done = self.run(None, &format!("-o json encryption {verb}-key @{name}"));
        done.json()["id"].as_str().unwrap().to_owned()
    }

    /// Runs an `encryption` command, and returns the state of the node.
    #[track_caller]
    fn state(&self, node: &Server, command: &str) -> Value {
        let done = self.run(node, &format!("-o json encryption {command}"));
        done.json()["nodes"][0]["encryption"].take()
    }
}

/// Returns the files below a directory. A file that a node removes meanwhile is left out.
fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let entries = walkdir::WalkDir::new(directory).into_iter().flatten();
    let read = |path: PathBuf| fs::read(&path).ok().map(|content| (path, content));
    entries
        .filter_map(|entry| read(entry.into_path()))
        .collect()
}
