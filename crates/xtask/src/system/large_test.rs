//! The test of large values, on five encrypted nodes.
//!
//! 1. An interrupted and an oversized upload must leave the old value, and their disk space must
//!    come back.
//! 2. A large value must keep its SHA-256, while one node is killed during the upload and another
//!    one during the download.
//! 3. No node may exceed its memory budget by more than [`MEMORY_ALLOWANCE`], and no file may hold
//!    the value's plain text.

mod cluster;
mod transfer;

use std::fs;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use ringwood_testkit::wait;
use serde_json::{Value, json};

use crate::{binary, http, process};
use cluster::{Cluster, MEMORY_BUDGET};
use transfer::{Content, MARKER, MIB};

const MEMORY_ALLOWANCE: u64 = 128 * MIB;
const KEY: &str = "/kv/large";
const UPLOADS_RECLAIMED: &str = "ringwood_large_uploads_reclaimed_total";
const OLD_VALUE: &str = "the old value";
/// The size of each upload that fails.
const FAILED_LEN: u64 = 48 * MIB;
/// The size of the chunks of both failed uploads, on their three replicas.
const FAILED_STORED_LEN: u64 = 2 * 3 * FAILED_LEN;
/// The namespace whose limit the oversized upload exceeds.
const LIMITED_KEY: &str = "/v1/namespaces/limited/raw/large";

/// Options of `cargo xtask large-test`.
#[derive(clap::Args, Debug)]
pub(crate) struct Arguments {
    /// Size of the value, in MiB.
    #[arg(long, default_value_t = 2048)]
    mebibytes: u64,
    /// The longest wait for the disk space of the failed uploads, in seconds. With 0, the test only
    /// checks that their chunks are deleted.
    #[arg(long, default_value_t = 900)]
    reclaim_seconds: u64,
    /// Use this `ringwood` binary instead of building one.
    #[arg(long)]
    binary: Option<PathBuf>,
}

/// Runs the test, and prints its figures as JSON.
pub(crate) fn run(root: &Path, arguments: &Arguments) -> Result<()> {
    let binary = binary::given_or_built(root, arguments.binary.as_deref(), "release")?;
    // A failed run keeps its directories and logs.
    let directory = tempfile::Builder::new().disable_cleanup(true).tempdir()?;
    eprintln!("large test: in {}", directory.path().display());
    let mut cluster = Cluster::start(&binary, directory.path(), 5, true)?;
    fail_uploads(&cluster)?;
    let reclaimed = match Duration::from_secs(arguments.reclaim_seconds) {
        Duration::ZERO => Value::Null,
        patience => wait_for_space(&cluster, patience)?,
    };
    let transfers = transfer_under_faults(&mut cluster, arguments.mebibytes * MIB)?;
    let peak = cluster.stop()?;
    let figures = json!({
        "transfers": transfers, "failed_uploads": reclaimed,
        "memory_budget_mib": MEMORY_BUDGET / MIB, "peak_rss_mib": peak / MIB,
    });
    println!("{figures:#}");
    ensure!(
        peak <= MEMORY_BUDGET + MEMORY_ALLOWANCE,
        "a node has exceeded its memory budget by more than 128 MiB"
    );
    process::check_no_panic(directory.path())?;
    check_no_plain_text(directory.path())?;
    Ok(fs::remove_dir_all(directory.path())?)
}

/// Interrupts one upload, and lets another exceed the limit of its namespace. The chunks of both
/// must be deleted.
fn fail_uploads(cluster: &Cluster) -> Result<()> {
    let (url, agent) = (cluster.url(), http::agent());
    let policy = json!({ "value_len_max": FAILED_LEN });
    cluster.urls().create_namespace("limited", &policy)?;
    for (key, len, code) in [
        (KEY, Some(2 * FAILED_LEN), "BODY_INCOMPLETE"),
        (LIMITED_KEY, None, "VALUE_TOO_LARGE"),
    ] {
        let stored = agent.put(format!("{url}{key}")).send(OLD_VALUE)?;
        ensure!(stored.status().is_success(), "a put failed: {stored:?}");
        let reclaimed = cluster.sum_of(UPLOADS_RECLAIMED)?;
        let problem = transfer::upload_part(url, key, len, Content::new(FAILED_LEN + MIB))?;
        ensure!(
            problem["code"] == code && problem["outcome"] == "not_applied",
            "expected {code} and not_applied: {problem}"
        );
        let mut found = agent.get(format!("{url}{key}?r=3")).call()?;
        ensure!(
            found.body_mut().read_to_vec()? == OLD_VALUE.as_bytes(),
            "a failed upload has changed {key}"
        );
        wait_for_reclamation(cluster, reclaimed)?;
    }
    Ok(())
}

/// Waits until the cluster has reclaimed more than `earlier` uploads. The uploading node or a replica
/// may be the first to do it.
fn wait_for_reclamation(cluster: &Cluster, earlier: u64) -> Result<()> {
    let (limit, pause) = (Duration::from_secs(60), Duration::from_millis(250));
    let is_reclaimed = || Ok(cluster.sum_of(UPLOADS_RECLAIMED)? > earlier);
    wait::until(limit, pause, "a failed upload is reclaimed", is_reclaimed).map(drop)
}

/// Waits until the data directories are smaller than a tenth of the chunks of the failed uploads.
///
/// The size before the uploads is no baseline, because it includes logs that are released at rest.
fn wait_for_space(cluster: &Cluster, patience: Duration) -> Result<Value> {
    let (began, used) = (Instant::now(), cluster.stored_bytes());
    ensure!(
        used > FAILED_STORED_LEN,
        "the failed uploads stored only {used} bytes"
    );
    loop {
        let left = cluster.stored_bytes();
        if left < FAILED_STORED_LEN / 10 {
            let seconds = began.elapsed().as_secs();
            return Ok(
                json!({ "used_mib": used / MIB, "left_mib": left / MIB, "seconds": seconds }),
            );
        }
        ensure!(
            began.elapsed() < patience,
            "the nodes still use {left} of {used} bytes after the failed uploads"
        );
        thread::sleep(Duration::from_millis(500));
    }
}

/// Uploads and downloads `len` bytes through the first node. A third of the way through each
/// transfer, another node is killed.
fn transfer_under_faults(cluster: &mut Cluster, len: u64) -> Result<Value> {
    let url = format!("{}{KEY}", cluster.url());
    let began = Instant::now();
    let sent = transfer::upload(&url, Content::new(len), || cluster.kill(1))?;
    let upload = began.elapsed();
    cluster.restart(1)?;
    // The restarted node may still lack chunks, so a read of one needs the only other copy.
    let began = Instant::now();
    let received = transfer::download(&url, len, || cluster.kill(2))?;
    let download = began.elapsed();
    ensure!(sent == received, "sent {sent}, but received {received}");
    cluster.restart(2)?;
    Ok(json!({
        "mib": len / MIB, "sha256": sent,
        "upload_seconds": upload.as_secs_f64(), "download_seconds": download.as_secs_f64(),
    }))
}

fn check_no_plain_text(directory: &Path) -> Result<()> {
    for entry in walkdir::WalkDir::new(directory) {
        let entry = entry?;
        if entry.file_type().is_file() {
            let bytes = fs::read(entry.path())?;
            let has_marker = memchr::memmem::find(&bytes, MARKER).is_some();
            ensure!(!has_marker, "{} holds plain text", entry.path().display());
        }
    }
    Ok(())
}
