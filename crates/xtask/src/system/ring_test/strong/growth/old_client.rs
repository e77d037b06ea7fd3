//! Runs the client commands of an earlier release, and thus its SDK, on the split namespace.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::super::account::PREFIX;
use super::super::{NAME, bank};
use super::probe;
use crate::process;

pub(super) fn check(binary: &Path, url: &str, directory: &Path, has_locks: bool) -> Result<()> {
    let binary = fs::canonicalize(binary)?;
    let run = |line: &str| {
        let mut command = Command::new(&binary);
        command
            .args(["--quiet", "--url", url, "-n", NAME])
            .args(line.split(' '));
        process::stdout(command.current_dir(directory).stdin(Stdio::null()))
    };
    let expect = |line: &str, text: &str, count: usize| {
        let output = run(line)?;
        ensure!(
            output.matches(text).count() == count,
            "`{line}` should print {text:?} {count} times:\n{output}"
        );
        Ok(())
    };
    let accounts = probe::keys().len() + bank::keys().count() + 1;
    expect(&format!("scan {PREFIX}"), PREFIX, accounts)?;

    // These keys belong to several shards, by hash and by range.
    let keys = Vec::from_iter(bank::keys().map(|key| format!("{key}-old")));
    let watch = format!("watch --prefix {PREFIX}");
    let start: Value = serde_json::from_str(&run(&format!("{watch} --limit 0 -o json"))?)?;
    let cursor = start["cursor"].as_str().context("a watch has a cursor")?;
    for key in &keys {
        run(&format!("put {key} 41 --if-absent"))?;
    }
    let increments = keys
        .iter()
        .map(|key| json!({ "op": "increment", "key": key }));
    fs::write(
        directory.join("txn.json"),
        json!({ "then": Vec::from_iter(increments) }).to_string(),
    )?;
    expect("txn txn.json", "incremented", keys.len())?;
    for key in &keys {
        expect(&format!("get {key}"), "42", 1)?;
        run(&format!("delete {key}"))?;
    }
    let events = 3 * keys.len();
    expect(
        &format!("{watch} --limit {events} --cursor={cursor}"),
        "-old",
        events,
    )?;
    if has_locks {
        expect("lock old -- echo ran", "ran", 1)?;
    }
    for line in [
        "namespace list",
        "cluster shards",
        "cluster where key",
        "export ndjson old.ndjson",
    ] {
        run(line)?;
    }
    eprintln!("the commands of {} work", binary.display());
    Ok(())
}
