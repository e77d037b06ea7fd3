//! Reads the counters of the server and the host, and formats their changes as a row.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use ringwood_bench_report::number;
use ringwood_testkit::usage::peak_rss_kib;
use serde_json::Value;

use super::latencies::Latencies;
use super::server::{Kind, Server};
use crate::load::PATIENCE;
use crate::targets::{cpu, disk};
use crate::valkey::Valkey;

pub(super) const HEADER: &str = "\
| Server | Phase | Seconds | Per second | CPU, µs | Bytes read | Bytes written | Flushed per put \
| Compacted per put | Debt, MB | Space, MB | Peak memory, MiB | Steal, % | Get p50, p99, p99.9, ms \
| Put, ms | Page, ms | Late seconds | Failed, unsent |
|---|---|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|";

/// The counters and gauges at one moment. Sizes are in bytes.
pub(super) struct Usage {
    at: Instant,
    cpu: Duration,
    read: u64,
    written: u64,
    engine: Engine,
    space: u64,
    peak_kib: u64,
    /// The time that the host has taken from this virtual machine, and all its time, in ticks.
    stolen_ticks: u64,
    all_ticks: u64,
}

impl Usage {
    /// Like [`Self::of`], and resets the server's peak memory.
    pub(super) fn at_start(server: &Server) -> Result<Self> {
        fs::write(format!("/proc/{}/clear_refs", server.pid()?), "5")?;
        Self::of(server)
    }

    pub(super) fn of(server: &Server) -> Result<Self> {
        let pid = server.pid()?;
        let stat = fs::read_to_string("/proc/stat")?;
        // The eighth field is the stolen time. The later ones repeat parts of the first.
        let ticks = stat.split_whitespace().skip(1).take(8).map(str::parse);
        let ticks: Vec<u64> = ticks.collect::<Result<_, _>>()?;
        Ok(Self {
            engine: Engine::of(server)?,
            space: disk::sizes(&server.directory).iter().sum(),
            at: Instant::now(),
            cpu: cpu::of_process(pid)?,
            read: disk::bytes_read(pid)?,
            written: disk::bytes_written(pid)?,
            peak_kib: peak_rss_kib(pid)?,
            stolen_ticks: *ticks.last().context("the kernel counts no time")?,
            all_ticks: ticks.iter().sum(),
        })
    }
}

/// The figures of the storage engine, in bytes.
struct Engine {
    flushed: f64,
    compacted: f64,
    /// The engine's estimate of the bytes that compactions still have to write.
    debt: f64,
}

impl Engine {
    fn of(server: &Server) -> Result<Self> {
        let cluster = &server.system()?.cluster;
        if server.kind == Kind::Kvrocks {
            return Self::of_kvrocks(&mut Valkey::connect(cluster.address(0), PATIENCE)?);
        }
        let metric = |name| {
            let value = cluster.metric(0, name)?;
            value.with_context(|| format!("the metric {name} is missing"))
        };
        Ok(Self {
            flushed: metric("ringwood_flush_bytes_total")?,
            compacted: metric("ringwood_compaction_written_bytes_total")?,
            debt: metric("ringwood_compaction_debt_bytes")?,
        })
    }

    fn of_kvrocks(server: &mut Valkey) -> Result<Self> {
        let tickers: Value = serde_json::from_slice(&server.call(&[b"STATS"])?)?;
        let ticker = |name| {
            let value = tickers[name].as_f64();
            value.with_context(|| format!("the ticker {name} is missing"))
        };
        let info = String::from_utf8(server.call(&[b"INFO", b"rocksdb"])?)?;
        let debts = info.lines().filter_map(|line| {
            let family = line.strip_prefix("estimate_pending_compaction_bytes")?;
            family.rsplit(':').next()?.parse::<f64>().ok()
        });
        Ok(Self {
            flushed: ticker("rocksdb.flush.write.bytes")?,
            compacted: ticker("rocksdb.compact.write.bytes")?,
            debt: debts.sum(),
        })
    }
}

/// The work of one row.
pub(super) struct Row<'a> {
    name: &'a str,
    /// The number of successful requests. Each put of a batch counts as one.
    requests: u64,
    puts: u64,
    latency_cells: [String; 5],
}

impl<'a> Row<'a> {
    /// Describes puts that were sent in batches.
    pub(super) fn puts(name: &'a str, puts: u64) -> Self {
        Self {
            name,
            requests: puts,
            puts,
            latency_cells: Default::default(),
        }
    }

    pub(super) fn requests(name: &'a str, latencies: &Latencies) -> Self {
        Self {
            name,
            requests: latencies.succeeded(),
            puts: latencies.puts(),
            latency_cells: latencies.cells(),
        }
    }

    pub(super) fn cells(&self, before: &Usage, after: &Usage) -> String {
        let seconds = (after.at - before.at).as_secs_f64();
        let per = |count: u64, total: f64| match count {
            0 => String::new(),
            _ if total >= 100.0 * count as f64 => format!("{:.0}", total / count as f64),
            _ => number(total / count as f64),
        };
        let stolen = (after.stolen_ticks - before.stolen_ticks) as f64;
        let cells = [
            self.name.to_owned(),
            format!("{seconds:.0}"),
            format!("{:.0}", self.requests as f64 / seconds),
            per(self.requests, (after.cpu - before.cpu).as_secs_f64() * 1e6),
            per(self.requests, (after.read - before.read) as f64),
            per(self.requests, (after.written - before.written) as f64),
            per(self.puts, after.engine.flushed - before.engine.flushed),
            per(self.puts, after.engine.compacted - before.engine.compacted),
            format!("{:.0}", after.engine.debt / 1e6),
            (after.space / 1_000_000).to_string(),
            (after.peak_kib >> 10).to_string(),
            per(after.all_ticks - before.all_ticks, 100.0 * stolen),
        ];
        [&cells[..], &self.latency_cells].concat().join(" | ")
    }
}
