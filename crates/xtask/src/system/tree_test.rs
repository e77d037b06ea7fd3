//! The tree test: imports a real directory tree into a cluster during failures and membership
//! changes.
//!
//! One node is killed, wiped and replaced, and another joins. Every file must then read back with
//! the right hash from every node.

use std::path::{Path, PathBuf};
use std::thread;
use std::time::Instant;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::binary;
use crate::system::kill_test::{Files, Importing, POLL, Reader, Watch};
use crate::system::ring_test::Nodes;

/// The demo commands to run, each after a percentage of the files is acknowledged.
const EVENTS: [(usize, &[&str]); 4] = [
    (15, &["kill", "n2"]),
    (35, &["wipe", "n2"]),
    (55, &["add"]),
    (75, &["replace", "n2"]),
];

/// Options of `cargo xtask tree-test`.
#[derive(clap::Args, Debug)]
pub(crate) struct Arguments {
    /// Take files from this directory instead of the Rust toolchain and cargo's registry.
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Number of files to import.
    #[arg(long, default_value_t = 50_000)]
    files: usize,
    #[command(flatten)]
    binary: binary::Choice,
}

/// Runs the test, and prints its figures as JSON.
pub(crate) fn run(root: &Path, arguments: &Arguments) -> Result<()> {
    let binary = arguments.binary.path(root)?;
    let directory = tempfile::Builder::new().disable_cleanup(true).tempdir()?;
    let path = directory.path();
    let files = Files::gather(
        arguments.dir.as_deref(),
        arguments.files,
        &path.join("files"),
    )?;
    eprintln!(
        "tree test: {} files, {} bytes, in {}",
        files.len(),
        files.bytes(),
        path.display()
    );
    let mut nodes = Nodes::start(&binary, path, 5)?;
    nodes.urls().until_whole()?;
    let import_seconds = import(&binary, path, &files, &mut nodes)?;
    let whole_after = nodes.urls().until_whole()?;
    let everything = files.by_key();
    let mut read = 0;
    for url in nodes.urls().get() {
        read += Reader::new(&url).check(&everything, &[])?;
    }
    let figures: Value = json!({
        "files": files.len(),
        "bytes": files.bytes(),
        "import_seconds": import_seconds,
        "whole_after_seconds": whole_after.as_secs_f64(),
        "nodes": nodes.names(),
        "files_read": read,
    });
    println!("{figures:#}");
    nodes.stop()?;
    // Clean up only on success, so that a failed run can be inspected.
    std::fs::remove_dir_all(path)?;
    Ok(())
}

/// Imports all files while running `EVENTS`, and returns the seconds taken.
fn import(binary: &Path, directory: &Path, files: &Files, nodes: &mut Nodes) -> Result<f64> {
    let began = Instant::now();
    let urls = nodes.urls().get().join(",");
    let mut importing = Importing::start(binary, &urls, files, directory)?;
    let mut watch = Watch::new();
    let mut events = EVENTS.iter();
    let mut next = events.next();
    loop {
        let acknowledged = importing.acknowledged();
        watch.see(acknowledged)?;
        if let Some((percent, order)) = next
            && acknowledged >= (files.len() * percent / 100) as u64
        {
            eprintln!(
                "tree test: {acknowledged} files are in; {}",
                order.join(" ")
            );
            nodes.change(order)?;
            next = events.next();
        }
        if importing.is_done()? {
            ensure!(next.is_none(), "the import was over before {next:?}");
            return Ok(began.elapsed().as_secs_f64());
        }
        thread::sleep(POLL);
    }
}
