//! Tests of the audit log through its public interface, and the helpers that they share.

mod failures;
mod files;
mod lines;
mod tampering;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_json::Value;
use tempfile::TempDir;

use super::verify::{Report, VerifyError, verify};
use super::{AuditConfig, AuditLog, Class, Request};

/// A temporary directory with the settings of a log in it.
struct Folder {
    config: AuditConfig,
    directory: TempDir,
}

impl Folder {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let config = AuditConfig::new(directory.path().join("audit.log"));
        Self { config, directory }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn open(&self) -> AuditLog {
        AuditLog::open(&self.config).unwrap()
    }

    /// Opens the log, logs a put of each key, and closes the log.
    fn run(&self, keys: &[&str]) {
        let log = self.open();
        keys.iter().for_each(|key| put(&log, key));
    }

    fn text(&self) -> String {
        fs::read_to_string(&self.config.path).unwrap()
    }

    fn lines(&self) -> Vec<Value> {
        parse(&self.text())
    }

    fn verify(&self) -> Result<Report, VerifyError> {
        verify_file(&self.config.path)
    }
}

fn verify_file(path: &Path) -> Result<Report, VerifyError> {
    verify(&[path.to_owned()], None)
}

fn request(class: Class) -> Request<'static> {
    Request {
        certificate: None,
        principal: Some("app"),
        address: Some("::ffff:192.0.2.7".parse().unwrap()),
        protocol: "http",
        operation: "put",
        class,
        namespace: Some("default"),
        request_id: "r1",
    }
}

fn put(log: &AuditLog, key: &str) {
    let mut entry = log.begin(&request(Class::Write)).unwrap().unwrap();
    entry.key(key.as_bytes());
    entry.finish(None);
}

/// Logs a put, and waits until its line is written.
fn put_and_wait(log: &AuditLog, key: &str) {
    let before = log.0.queue.stats().written;
    put(log, key);
    wait_until(|| log.0.queue.stats().written > before);
}

fn wait_until(mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !condition() {
        assert!(Instant::now() < deadline, "the condition never held");
        std::thread::sleep(Duration::from_millis(2));
    }
}

fn parse(text: &str) -> Vec<Value> {
    let lines = text.lines().map(serde_json::from_str);
    lines.collect::<Result<_, _>>().unwrap()
}

/// Returns the event or the first key of each line.
fn outline(lines: &[Value]) -> Vec<&str> {
    let labels = (lines.iter()).map(|line| line["event"].as_str().or(line["keys"][0].as_str()));
    labels.map(Option::unwrap_or_default).collect()
}
