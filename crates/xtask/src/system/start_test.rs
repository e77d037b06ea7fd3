//! The start-up test: measures how long a server takes to become ready.
//!
//! It covers a new store, a store of several gigabytes after kills during writes, and the same
//! store after clean shutdowns.

use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::server::Server;
use crate::{binary, load, process};

/// Options of `cargo xtask start-test`.
#[derive(clap::Args, Debug)]
pub(crate) struct Arguments {
    /// Gigabytes of values to load first.
    #[arg(long, default_value_t = 5)]
    gigabytes: u64,
    /// Number of times to kill the server.
    #[arg(long, default_value_t = 5)]
    kills: u64,
    /// Maximum start-up time after a kill, in milliseconds.
    #[arg(long, default_value_t = 2000)]
    limit_ms: u64,
    #[command(flatten)]
    binary: binary::Choice,
    /// Work in this directory and keep it. An existing store there is reused without loading.
    #[arg(long)]
    work_dir: Option<PathBuf>,
}

/// Runs the test, and prints its figures as JSON.
pub(crate) fn run(root: &Path, arguments: &Arguments) -> Result<()> {
    let binary = arguments.binary.path(root)?;
    let temporary = tempfile::tempdir()?;
    let directory = arguments.work_dir.as_deref().unwrap_or(temporary.path());
    std::fs::create_dir_all(directory)?;
    let bytes = arguments.gigabytes * 1_000_000_000;
    let is_filled = directory.join("data").exists();
    let mut server = Server::start(&binary, directory)?;
    let new = json!({
        "start_ms": server.last_start().as_secs_f64() * 1000.0,
        "disk_bytes": process::bytes_below(server.data_dir()),
    });
    if !is_filled {
        load::fill(&binary, server.url(), bytes, load::VALUE_LEN)?;
    }
    let mut starts_ms = Vec::new();
    for round in 0..arguments.kills {
        let mut writer = load::keep_writing(&binary, server.url(), bytes)?;
        thread::sleep(Duration::from_millis(2000 + 700 * round));
        server.kill()?;
        writer.kill()?;
        writer.wait()?;
        server.restart()?;
        let took = u64::try_from(server.last_start().as_millis())?;
        eprintln!("start test: ready after {took} ms");
        starts_ms.push(took);
    }
    let mut closed_ms = Vec::new();
    for _ in 0..arguments.kills {
        server.stop()?;
        server.restart()?;
        closed_ms.push(server.last_start().as_secs_f64() * 1000.0);
    }
    let figures = json!({
        "gigabytes": arguments.gigabytes,
        "new": if is_filled { Value::Null } else { new },
        "closed_in_order_starts_ms": closed_ms,
        "store_bytes": process::bytes_below(server.data_dir()),
        "starts_ms": starts_ms,
    });
    println!("{figures:#}");
    server.stop()?;
    let slowest = starts_ms
        .into_iter()
        .max()
        .context("there is no start without a kill")?;
    ensure!(
        slowest <= arguments.limit_ms,
        "a start took {slowest} ms; the limit is {} ms",
        arguments.limit_ms
    );
    Ok(())
}
