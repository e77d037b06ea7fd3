//! Compares the Redis protocol of one node with Valkey and Kvrocks, under `valkey-benchmark`.

use std::cell::Cell;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use ringwood_bench_report::cluster::{KVROCKS, Row, Sample, VALKEY};

use super::Arguments;
use super::requests::VALUE_LEN;
use super::rounds::Contender;
use super::system::System;
use crate::cluster::{Program, free_addresses};
use crate::load::PATIENCE;
use crate::valkey::Valkey;

/// The default of `valkey-benchmark`.
const CONNECTIONS: usize = 50;
/// The number of requests from which the rate of a load is estimated before its first round.
const TRIAL_REQUESTS: u64 = 20_000;

/// A command of `valkey-benchmark`, and the depth of its pipelines.
#[derive(Clone, Copy)]
struct Load(&'static str, usize);

pub(super) fn measure(
    arguments: &Arguments,
    builds: &[(String, &Path)],
    directory: &Path,
) -> Result<Vec<Row>> {
    let mut servers = Vec::new();
    for (name, binary) in builds {
        let address = free_addresses(1)?[0];
        let flags = ["--resp-listen", &address.to_string()];
        let system = System::start(name, Program::Single, binary, 1, directory, &flags)?;
        servers.push((system, address));
    }
    for (name, program, binary) in [
        (VALKEY, Program::Valkey, Some(&arguments.valkey)),
        (KVROCKS, Program::Kvrocks, arguments.kvrocks.as_ref()),
    ] {
        if let Some(binary) = binary.filter(|_| !arguments.only_ringwood) {
            let system = System::start(name, program, binary, 1, directory, &[])?;
            let address = system.cluster.address(0);
            servers.push((system, address));
        }
    }
    for (_, address) in &servers {
        fill(*address, arguments.keys)?;
    }
    let mut rows = Vec::new();
    for load in [
        Load("set", 1),
        Load("get", 1),
        Load("set", 16),
        Load("get", 16),
    ] {
        let contenders = servers
            .iter()
            .map(|(system, at)| arguments.contender(load, system, *at));
        rows.extend(arguments.rounds.compare(&contenders.collect::<Vec<_>>())?);
    }
    Ok(rows)
}

/// Stores every key that `valkey-benchmark` can draw, so that no `GET` misses.
fn fill(server: SocketAddr, keys: u64) -> Result<()> {
    const KEYS_PER_COMMAND: usize = 500;
    let mut connection = Valkey::connect(server, PATIENCE)?;
    let keys: Vec<_> = (0..keys).map(|key| format!("key:{key:012}")).collect();
    let value = [b'x'; VALUE_LEN];
    for keys in keys.chunks(KEYS_PER_COMMAND) {
        let mut words: Vec<&[u8]> = vec![b"MSET"];
        words.extend(keys.iter().flat_map(|key| [key.as_bytes(), &value]));
        connection.call(&words)?;
    }
    Ok(())
}

impl Arguments {
    /// `valkey-benchmark` takes a number of requests, so each round uses the rate of the last.
    fn contender<'a>(&'a self, load: Load, system: &'a System, at: SocketAddr) -> Contender<'a> {
        let last_rate = Cell::new(None);
        let run = move |duration: Duration| {
            let rate = match last_rate.get() {
                Some(rate) => rate,
                None => self.generate(load, at, TRIAL_REQUESTS)?.per_second,
            };
            let requests = (rate * duration.as_secs_f64()) as u64;
            let sample =
                system.with_cpu_time(|| Ok((self.generate(load, at, requests)?, requests)))?;
            last_rate.set(Some(sample.per_second));
            Ok(sample)
        };
        let load = match load {
            Load(command, 1) => format!("redis-{command}"),
            Load(command, depth) => format!("redis-{command}-{depth}"),
        };
        let run = Box::new(run);
        Contender { load, system, run }
    }

    /// Runs the load generator, which exits at the first error reply.
    fn generate(&self, load: Load, server: SocketAddr, requests: u64) -> Result<Sample> {
        let Load(command, depth) = load;
        let output = Command::new(&self.valkey_benchmark)
            .args(["--csv", "-t", command, "-P", &depth.to_string()])
            .args(["-h", &server.ip().to_string()])
            .args(["-p", &server.port().to_string()])
            .args(["-c", &CONNECTIONS.to_string(), "-n", &requests.to_string()])
            .args(["-r", &self.keys.to_string(), "-d", &VALUE_LEN.to_string()])
            .output()
            .with_context(|| format!("{} does not start", self.valkey_benchmark.display()))?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "valkey-benchmark: {errors}");
        let table = String::from_utf8(output.stdout)?;
        let cells = table.lines().last().unwrap_or_default().split(',').skip(1);
        let figures = cells.map(|cell| cell.trim_matches('"').parse());
        let figures = figures.collect::<Result<Vec<f64>, _>>()?;
        let [per_second, _mean, _min, p50_ms, _p95, p99_ms, _max] = figures[..] else {
            bail!("valkey-benchmark printed an unknown table: {table}");
        };
        Ok(Sample {
            per_second,
            p50_ms,
            p99_ms,
            ..Sample::default()
        })
    }
}
