//! Measures the memory and the restart of one node that holds more data than etcd's limit.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use ringwood_bench_report::number;
use ringwood_testkit::generator::{self, Pace};
use ringwood_testkit::{Launch, Server, ports, usage, wait};

use super::calls;
use crate::grpc::Grpc;
use crate::load::{self, PATIENCE};
use crate::targets::requests::VALUE_LEN;

const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// These reads are meant to fill the node's cache.
const GETS: u64 = 400_000;
const LISTED_KEYS: u64 = 500_000;

pub(super) fn measure(binary: &Path, directory: &Path, megabytes: u64) -> Result<()> {
    let keys = megabytes * 1_000_000 / VALUE_LEN as u64;
    let endpoint = ports::free_address()?;
    let address = endpoint.to_string();
    let mut launch = Launch::serve(binary, directory)?;
    launch.add_flags(&["--memory-budget", "1GiB", "--etcd-listen", address.as_str()]);
    let mut server = Server::launch(launch)?;
    wait::retry(PATIENCE, POLL_INTERVAL, || calls::exists(endpoint, 0))?;

    println!("\n| One node with {megabytes} MB and a budget of 1,024 MiB | |\n|---|--:|");
    let elapsed = calls::fill(&[endpoint], keys)?.elapsed;
    println!("| Fill | {elapsed:.0?} |");
    print_peak(&server, "the fill")?;

    // The kill follows the last write at once, so the start has a log to replay.
    server.kill()?;
    let began = Instant::now();
    server.restart()?;
    let exists = wait::retry(PATIENCE, POLL_INTERVAL, || {
        calls::exists(endpoint, keys - 1)
    })?;
    ensure!(exists, "the last key is lost");
    println!(
        "| Start after a kill, until the first get | {:.2?} |",
        began.elapsed()
    );

    let clients = calls::connect(&[endpoint], 32)?;
    let gets = generator::run(
        clients,
        Pace::Count(GETS.min(keys)),
        |client: &mut Grpc, seed: u64| {
            let key = load::next(seed) % keys;
            ensure!(calls::get(client, key)?, "key {key} is lost");
            Ok(())
        },
    )?;
    println!("| Random gets per second | {} |", number(gets.rate()));
    calls::list(endpoint, LISTED_KEYS.min(keys), 10_000)?;
    print_peak(&server, "the start, the gets and a list")
}

fn print_peak(server: &Server, phase: &str) -> Result<()> {
    let mebibytes = usage::peak_rss_kib(server.pid())? / 1024;
    println!("| Peak resident memory during {phase} | {mebibytes} MiB |");
    Ok(())
}
