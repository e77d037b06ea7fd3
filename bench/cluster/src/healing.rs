//! Damages one block on one of three nodes, and measures the time and the traffic until it has healed.
//!
//! The traffic is that of the whole loopback interface, so nothing else may use it.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use ringwood_bench_report::machine;
use ringwood_testkit::{http, run_client, wait};

use crate::cluster::{Cluster, Program};

const PATIENCE: Duration = Duration::from_secs(600);
const PAUSE: Duration = Duration::from_millis(100);
const SETTLING: Duration = Duration::from_secs(5);
const MODES: [(&str, &str); 2] = [
    ("256 partitions", ""),
    ("16 shards", "--mode strong --shards 16 --history 0"),
];

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// The size of all values on each node, in MB.
    #[arg(long, default_value_t = 2000)]
    megabytes: u64,
    /// The size of each value, in bytes. It must be small enough to stay out of the value logs.
    #[arg(long, default_value_t = 2000)]
    value_len: u64,
    /// The number of blocks to damage on each cluster, one after another.
    #[arg(long, default_value_t = 6)]
    trials: u32,
}

/// Prints a table for `docs/benchmarks.md`.
pub(crate) fn measure(arguments: &Arguments, binary: &Path, directory: &Path) -> Result<()> {
    let Arguments {
        megabytes,
        value_len,
        trials,
    } = *arguments;
    println!(
        "{}\n\n| Data | Seconds | Traffic | Share of the data |\n|---|--:|--:|--:|",
        machine()
    );
    for (name, flags) in MODES {
        let directory = tempfile::tempdir_in(directory)?;
        let cluster = Cluster::start(Program::Ringwood, binary, directory.path())?;
        let (url, records) = (
            format!("http://{}", cluster.address(0)),
            megabytes * 1_000_000 / value_len,
        );
        for words in [
            format!("namespace create data {flags}"),
            format!(
                "-n data bench c --keep --operations 1 --connections 128 --records {records} --value-len {value_len}"
            ),
            "compact --timeout 10m".to_owned(),
        ] {
            run_client(binary, &url, &Vec::from_iter(words.split_whitespace()))?;
        }
        for trial in 1..=trials {
            // No check reads a table that a compaction has replaced, so the node must delete those first.
            std::thread::sleep(SETTLING);
            let table = damage_largest_table(&directory.path().join("n0"))?;
            let (time, bytes) = heal(&url, &table, trial)?;
            let moved = bytes as f64 / 1e6;
            let share = 100.0 * moved / megabytes as f64;
            println!(
                "| {name} | {:.1} | {moved:.0} MB | {share:.1} % |",
                time.as_secs_f64()
            );
        }
    }
    Ok(())
}

fn damage_largest_table(data: &Path) -> Result<PathBuf> {
    let paths = fs::read_dir(data)?.flatten().map(|entry| entry.path());
    let tables = paths.filter(|path| path.extension().is_some_and(|end| end == "sst"));
    let sized = tables.filter_map(|path| Some((path.metadata().ok()?.len(), path)));
    let (len, path) = sized.max().context("the node has no table")?;
    File::options()
        .write(true)
        .open(&path)?
        .write_all_at(b"damage", len / 2)?;
    Ok(path)
}

/// Lets the node find the damage. Returns the time and the traffic from then until the node has all
/// its replicas again and has deleted the table.
fn heal(url: &str, table: &Path, trial: u32) -> Result<(Duration, u64)> {
    let metric = |name| http::call("GET", url, &format!("/metrics?names={name}"), "");
    std::thread::scope(|scope| {
        scope.spawn(|| {
            http::agent_with(PATIENCE)
                .post(format!("{url}/v1/cluster/nodes/self/verify"))
                .send_empty()
        });
        wait::until(PATIENCE, PAUSE, "the damage is found", || {
            Ok(metric("ringwood_damage_found_total")?.contains(&format!("_total {trial}")))
        })?;
        let (began, before) = (Instant::now(), loopback_bytes()?);
        wait::until(PATIENCE, PAUSE, "the damage is gone", || {
            Ok(!table.exists() && !metric("ringwood_healing_file")?.contains("_file{"))
        })?;
        Ok((began.elapsed(), loopback_bytes()? - before))
    })
}

fn loopback_bytes() -> Result<u64> {
    let table = fs::read_to_string("/proc/net/dev")?;
    let row = table
        .lines()
        .find_map(|line| line.trim().strip_prefix("lo:"));
    let received = row.and_then(|row| row.split_whitespace().next());
    Ok(received
        .context("there is no loopback interface")?
        .parse()?)
}
