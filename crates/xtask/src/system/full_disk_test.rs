//! The full-disk test: repeatedly fills a server's small file system and empties it with deletes.
//!
//! After the deletes the server must soon accept writes again. No acknowledged write may be lost,
//! even if the server is killed while the disk is full. If the store is encrypted, each kill also
//! interrupts a key rotation. At the end, another program fills the disk.
//!
//! The file systems are mounted in a private mount namespace and disappear with it. This requires
//! root.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use ringwood_testkit::{Launch, log_tail};
use serde_json::{Value, json};
use ureq::Agent;

use super::encryption::{Encryption, Mode};
use super::mount::{self, Mounted};
use crate::server::Server;
use crate::{binary, http};

/// The limit on a response body, larger than any value.
const BODY_MAX: u64 = 1 << 26;
/// How long to retry after status 429 or 503.
const PATIENCE: Duration = Duration::from_secs(60);

/// Options of `cargo xtask full-disk-test`.
#[derive(clap::Args, Debug)]
pub(crate) struct Arguments {
    /// Sizes of the file systems to test, in megabytes.
    #[arg(long, value_delimiter = ',', default_values_t = [64, 160, 420, 1200])]
    megabytes: Vec<u64>,
    /// Number of times to fill and empty each file system.
    #[arg(long, default_value_t = 10)]
    cycles: u64,
    /// Size of a value, in bytes.
    #[arg(long, default_value_t = 600_000)]
    value_bytes: usize,
    /// Maximum time after the deletes until writes succeed again, in milliseconds.
    #[arg(long, default_value_t = 10_000)]
    limit_ms: u64,
    /// File system type: `ext4` or `btrfs` (on a loop device), or `tmpfs`. Btrfs needs 160 MB or more.
    #[arg(long, default_value = "ext4")]
    file_system: String,
    /// Seed for the encryption mode of each file system, and for the key rotations.
    #[arg(long)]
    seed: Option<u64>,
    /// Encryption at rest. By default, the seed chooses a mode.
    #[arg(long, value_enum)]
    encryption: Option<Mode>,
    #[command(flatten)]
    binary: binary::Choice,
}

/// Runs the test, and prints its figures as JSON.
pub(crate) fn run(root: &Path, arguments: &Arguments) -> Result<()> {
    if !mount::is_in_namespace() {
        return mount::enter_namespace();
    }
    let binary = arguments.binary.path(root)?;
    let directory = tempfile::tempdir()?;
    let mut figures = Vec::new();
    let seed = (arguments.seed).unwrap_or_else(|| u64::from(std::process::id()));
    for megabytes in &arguments.megabytes {
        let encryption = Encryption::new(arguments.encryption, seed ^ megabytes, directory.path())?;
        let mode = encryption.mode();
        eprintln!("full disk test: seed {seed}, {megabytes} MB, encryption {mode:?}");
        let mounted = Mounted::new(directory.path(), &arguments.file_system, *megabytes)?;
        let log = directory.path().join("server.log");
        let of_size = fill_and_empty(&binary, &mounted, &log, *megabytes, encryption, arguments)
            .with_context(|| format!("{megabytes} MB; {}", log_tail(&log)))?;
        eprintln!("full disk test: {of_size}");
        figures.push(of_size);
    }
    println!("{:#}", Value::from(figures));
    Ok(())
}

fn fill_and_empty(
    binary: &Path,
    mounted: &Mounted,
    log: &Path,
    megabytes: u64,
    mut encryption: Encryption,
    arguments: &Arguments,
) -> Result<Value> {
    let mut launch = Launch::serve(binary, &mounted.at)?;
    // The log must stay writable while the disk is full.
    launch.log = log.to_owned();
    launch.add_settings(["storage.memory_budget=64MiB"]);
    launch.add_settings(encryption.setting());
    let mut server = Server::launch(launch)?;
    let mut client = Client::new(server.url(), arguments.value_bytes);
    let kept: Vec<_> = (0..4)
        .map(|_| client.put())
        .collect::<Result<Vec<_>>>()?
        .into_iter()
        .flatten()
        .collect();
    ensure!(kept.len() == 4, "an empty disk takes four values");
    let (mut stored, mut waits) = (Vec::new(), Vec::new());
    for cycle in 0..arguments.cycles {
        let mut keys = Vec::new();
        while let Some(key) = client.put_while_any()? {
            keys.push(key);
        }
        stored.push(keys.len());
        let state = client.readiness()?;
        ensure!(state.contains("full"), "it is full, and says {state:?}");
        if cycle % 3 == 1 {
            encryption.crash(&mut server)?;
            client.url = server.url().to_owned();
        }
        client.check_all()?;
        // Delete every other key first, and then the rest.
        let (half, rest): (Vec<u64>, Vec<u64>) =
            keys.iter().partition(|key| **key % 2 == cycle % 2);
        for part in [half, rest] {
            for key in part {
                client.delete(key)?;
            }
            let (key, took) = client.put_within(Duration::from_millis(arguments.limit_ms))?;
            waits.push(u64::try_from(took.as_millis())?);
            client.check_all()?;
            client.delete(key)?;
        }
    }
    encryption.wait_for_rewrite(&server)?;
    fill_from_outside(&mut client, mounted, kept[0])?;
    client.check_all()?;
    client.check_gone()?;
    server.stop()?;
    let (least, most) = (stored.iter().min(), stored.iter().max());
    let (least, most) = (least.context("a cycle")?, most.context("a cycle")?);
    ensure!(
        least * 10 >= most * 8,
        "it took {most} values once, and {least} another time: {stored:?}"
    );
    Ok(json!({
        "megabytes": megabytes,
        "encryption": encryption.figures(),
        "cycles": arguments.cycles,
        "values_least": least,
        "values_most": most,
        "filled_percent": least * arguments.value_bytes * 100 / usize::try_from(megabytes * 1_000_000)?,
        "writable_again_ms": waits.iter().max(),
        "kills": server.kills(),
        "starts_slowest_ms": u64::try_from(server.slowest_start().as_millis())?,
    }))
}

/// Takes all free space again and again, as another program would. The delete of `key` must succeed,
/// later writes may only be refused, and puts must resume without a restart.
fn fill_from_outside(client: &mut Client, mounted: &Mounted, key: u64) -> Result<()> {
    let path = mounted.at.join("filler");
    let mut filler = File::create(&path)?;
    let mut fill = || while filler.write_all(&[7; 4096]).is_ok() {};
    fill();
    client.delete(key)?;
    for _ in 0..20 {
        fill();
        let status = client.agent.delete(client.path(key)).call()?.status();
        ensure!(
            status.is_success() || status == 507,
            "a delete was answered with {status}"
        );
    }
    drop(filler);
    fs::remove_file(&path)?;
    // Btrfs reports the space only after its next commit.
    client.put_within(PATIENCE).map(drop)
}

/// A client that records its acknowledged writes.
struct Client {
    agent: Agent,
    url: String,
    value_len: usize,
    next: u64,
    /// For each key that was ever acknowledged, whether it must currently exist.
    keys: BTreeMap<u64, bool>,
}

impl Client {
    fn new(url: &str, value_len: usize) -> Self {
        Self {
            agent: http::agent(),
            url: url.to_owned(),
            value_len,
            next: 0,
            keys: BTreeMap::new(),
        }
    }

    fn path(&self, key: u64) -> String {
        // Spread the keys over the key space, as in real workloads.
        let spread = key.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        format!("{}/kv/{spread:016x}", self.url)
    }

    /// Returns the key's value, which is incompressible.
    fn value(&self, key: u64) -> Vec<u8> {
        let mut state = key ^ 0x2545_f491_4f6c_dd1d;
        let mut value = Vec::with_capacity(self.value_len + 8);
        while value.len() < self.value_len {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            value.extend_from_slice(&state.to_le_bytes());
        }
        value.truncate(self.value_len);
        value
    }

    /// Stores the next value and returns its key, or `None` if the disk is full.
    fn put(&mut self) -> Result<Option<u64>> {
        let key = self.next;
        let value = self.value(key);
        let begun = Instant::now();
        loop {
            let answer = self.agent.put(self.path(key)).send(&value)?;
            match answer.status().as_u16() {
                200 | 201 | 204 => {
                    self.next += 1;
                    self.keys.insert(key, true);
                    return Ok(Some(key));
                }
                507 => return Ok(None),
                429 | 503 if begun.elapsed() < PATIENCE => {
                    thread::sleep(Duration::from_millis(20));
                }
                status => bail!("a put was answered with {status}"),
            }
        }
    }

    /// Stores the next value, or returns `None` if the disk stays full for three seconds. That is
    /// enough time to reclaim the space of earlier deletes.
    fn put_while_any(&mut self) -> Result<Option<u64>> {
        const WHILE: Duration = Duration::from_secs(3);
        let begun = Instant::now();
        loop {
            let put = self.put()?;
            if put.is_some() || begun.elapsed() >= WHILE {
                return Ok(put);
            }
            thread::sleep(Duration::from_millis(100));
        }
    }

    /// Retries a put until it succeeds, and returns the key and the time taken.
    fn put_within(&mut self, limit: Duration) -> Result<(u64, Duration)> {
        let begun = Instant::now();
        loop {
            if let Some(key) = self.put()? {
                return Ok((key, begun.elapsed()));
            }
            ensure!(
                begun.elapsed() < limit,
                "still full {limit:?} after the deletes"
            );
            thread::sleep(Duration::from_millis(20));
        }
    }

    fn delete(&mut self, key: u64) -> Result<()> {
        let begun = Instant::now();
        loop {
            let answer = self.agent.delete(self.path(key)).call()?;
            match answer.status().as_u16() {
                200 | 204 => break,
                429 | 503 if begun.elapsed() < PATIENCE => {
                    thread::sleep(Duration::from_millis(20));
                }
                status => bail!("a delete was answered with {status}"),
            }
        }
        self.keys.insert(key, false);
        Ok(())
    }

    /// Checks that every acknowledged value that was not deleted reads back correctly.
    fn check_all(&self) -> Result<()> {
        for (key, _) in self.keys.iter().filter(|(_, is_there)| **is_there) {
            let (status, body) = self.get(*key)?;
            ensure!(status == 200, "{key} was acknowledged, and reads {status}");
            ensure!(
                body == self.value(*key),
                "{key} was acknowledged, and differs"
            );
        }
        Ok(())
    }

    /// Checks that no deleted key has reappeared.
    fn check_gone(&self) -> Result<()> {
        for (key, _) in self.keys.iter().filter(|(_, is_there)| !**is_there) {
            let (status, _) = self.get(*key)?;
            ensure!(status == 404, "{key} was deleted, and reads {status}");
        }
        Ok(())
    }

    fn get(&self, key: u64) -> Result<(u16, Vec<u8>)> {
        let mut answer = self.agent.get(self.path(key)).call()?;
        let status = answer.status().as_u16();
        let body = answer.body_mut().with_config().limit(BODY_MAX);
        Ok((status, body.read_to_vec()?))
    }

    fn readiness(&self) -> Result<String> {
        let mut answer = self.agent.get(format!("{}/readyz", self.url)).call()?;
        Ok(answer.body_mut().read_to_string()?)
    }
}
