//! One node with up to a billion keys.
//!
//! The driver loads each size into its own directory, and resumes an interrupted load. A real server
//! then overwrites keys in all partitions, is killed, and starts with an empty page cache. One client
//! reads random keys over HTTP, and checks each value.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context, Result, ensure};
use fastrand::Rng;
use ringwood_testkit::generator::{self, Pace};
use ringwood_testkit::usage;
use serde_json::{Value, json};

use super::device;
use super::driver::{self, Driver};
use crate::server::Server;
use crate::{binary, http, process};

/// The driver stores a key's number modulo this prime.
const VALUES: u64 = 9973;
/// These overwrites nearly fill a memtable of 256 MiB, which the start after the kill must replay.
const OVERWRITES_MAX: u64 = 2_000_000;
const BATCH_KEYS: usize = 2000;
const WARMED_ONE_IN: u64 = 4000;

#[derive(clap::Args)]
pub(super) struct Arguments {
    /// Keep the stores in this directory. A billion keys need 30 GB.
    directory: PathBuf,
    /// The numbers of keys.
    #[arg(long, value_delimiter = ',', default_value = "10000000,100000000,1000000000",
        value_parser = clap::value_parser!(u32).range(1..))]
    keys: Vec<u32>,
    /// Number of gets in each phase.
    #[arg(long, default_value_t = 5000, value_parser = clap::value_parser!(u32).range(1..))]
    gets: u32,
    /// The server's `storage.memory_budget`.
    #[arg(long, default_value = "8GiB")]
    memory_budget: String,
    #[command(flatten)]
    binary: binary::Choice,
    #[command(flatten)]
    driver: driver::Source,
}

pub(super) fn run(root: &Path, arguments: &Arguments) -> Result<()> {
    let (binary, driver) = (arguments.binary.path(root)?, arguments.driver.build(root)?);
    let settings = [
        format!("storage.memory_budget={}", arguments.memory_budget),
        "limits.request_timeout=1m".to_owned(),
    ];
    for &keys in &arguments.keys {
        let directory = arguments.directory.join(keys.to_string());
        let load_rate = load(&driver, &directory, keys)?;
        let mut server = Server::start_with(&binary, &directory, &settings)?;
        let mut client = Client::new(keys.into(), arguments.gets)?;
        client.overwrite(&server)?;
        server.kill()?;
        device::evict(server.data_dir())?;
        server.restart()?;
        let metric = "ringwood_table_entries{keyspace=\"data\"}";
        let entries: u64 = http::metric(server.url(), metric)?;
        ensure!(
            entries >= keys.into(),
            "the tables hold only {entries} of {keys} keys"
        );
        let first_gets = client.measure(&server, 0)?;
        client.warm_up(&server)?;
        let figures = json!({
            "keys": keys,
            "loaded_per_second": load_rate.round(),
            "disk_bytes": process::bytes_below(server.data_dir()),
            "start_after_kill_ms": server.last_start().as_millis(),
            "first_gets": first_gets,
            "later_gets": client.measure(&server, 0)?,
            "missing_gets": client.measure(&server, keys.into())?,
            "peak_memory_mib": usage::peak_rss_kib(server.pid())? >> 10,
        });
        println!("{figures}");
        server.stop()?;
    }
    Ok(())
}

/// Completes the load, and returns the keys per second over all of its runs.
fn load(driver: &Driver, directory: &Path, keys: u32) -> Result<f64> {
    let (running, finished) = (
        directory.join("loading.jsonl"),
        directory.join("loaded.jsonl"),
    );
    if !finished.exists() {
        eprintln!(
            "loading; each partition adds a line to {}",
            running.display()
        );
        fs::create_dir_all(directory)?;
        let progress = File::options().create(true).append(true).open(&running)?;
        let mut command = driver.command(&directory.join("data"), "load", &[keys]);
        process::stdout(command.stdout(progress))?;
        fs::rename(running, &finished)?;
    }
    let progress = fs::read_to_string(finished)?;
    let steps: Vec<Value> = progress.lines().flat_map(serde_json::from_str).collect();
    let sum = |field: &str| -> f64 { steps.iter().filter_map(|step| step[field].as_f64()).sum() };
    Ok(sum("keys") / sum("seconds"))
}

struct Client {
    keys: u64,
    gets: u32,
    /// The keys whose number is a multiple of this are overwritten.
    stride: u64,
    /// Distinguishes these overwrites from those of earlier runs.
    run: u64,
    draw: Rng,
}

impl Client {
    fn new(keys: u64, gets: u32) -> Result<Self> {
        let run = SystemTime::UNIX_EPOCH.elapsed()?.as_secs();
        Ok(Self {
            keys,
            gets,
            stride: (keys / OVERWRITES_MAX).max(5),
            run,
            draw: Rng::with_seed(run),
        })
    }

    fn expected(&self, key: u64) -> Option<String> {
        (key < self.keys).then(|| match key % self.stride {
            0 => self.run.to_string(),
            _ => format!("{:04}", key % VALUES),
        })
    }

    fn overwrite(&self, server: &Server) -> Result<()> {
        let item = |key| format!(r#"{{"op":"put","key":"{key:016}","value":"{}"}}"#, self.run);
        send_batches(
            server,
            (0..self.keys).step_by(self.stride.try_into()?).map(item),
        )
    }

    /// Brings the indexes into the block cache, and with them about 2 % of the data.
    fn warm_up(&mut self, server: &Server) -> Result<()> {
        let keys = (0..self.keys / WARMED_ONE_IN).map(|_| self.draw.u64(..self.keys));
        send_batches(
            server,
            keys.map(|key| format!(r#"{{"op":"get","key":"{key:016}"}}"#)),
        )
    }

    /// Reads random keys from `first` on, one at a time.
    fn measure(&mut self, server: &Server, first: u64) -> Result<Value> {
        let reads = || device::counters(server.data_dir()).map(|device| device.reads);
        let (reads_before, bytes_before) = (reads()?, read_bytes(server)?);
        let keys = Vec::from_iter((0..self.gets).map(|_| first + self.draw.u64(..self.keys)));
        let url = server.url();
        let pace = Pace::Count(self.gets.into());
        let tally = generator::run([http::agent()], pace, |agent, number| {
            let key = keys[usize::try_from(number)?];
            let mut response = agent.get(format!("{url}/kv/{key:016}")).call()?;
            let status = response.status();
            let body = response.body_mut().read_to_string()?;
            let expected = self.expected(key);
            let is_right = expected.map_or(status == 404, |value| value == body);
            ensure!(is_right, "key {key} has the wrong value: {status} {body}");
            Ok(())
        })?;
        Ok(json!({
            "p50_us": tally.percentile(50).as_micros(),
            "p99_us": tally.percentile(99).as_micros(),
            "device_reads_each": (reads()? - reads_before) as f64 / f64::from(self.gets),
            "read_bytes_each": (read_bytes(server)? - bytes_before) / u64::from(self.gets),
        }))
    }
}

fn send_batches(server: &Server, items: impl Iterator<Item = String>) -> Result<()> {
    for batch in Vec::from_iter(items).chunks(BATCH_KEYS) {
        let body = format!(r#"{{"items":[{}]}}"#, batch.join(","));
        let reply = http::call("POST", server.url(), "/v1/batch?encoding=utf8", &body)?;
        // Parsing the results would take longer than the server needs for the batch.
        ensure!(
            reply.rfind(r#""failed":0"#).is_some(),
            "a batch failed: {reply:.500}"
        );
    }
    Ok(())
}

/// Returns the bytes that devices have read for the server.
fn read_bytes(server: &Server) -> Result<u64> {
    let io = fs::read_to_string(format!("/proc/{}/io", server.pid()))?;
    let count = io
        .lines()
        .find_map(|line| line.strip_prefix("read_bytes: "));
    Ok(count.context("the kernel has no I/O accounting")?.parse()?)
}
