//! The heavy work of each neighbour. Every turn leaves the same keys behind, so that the backups and
//! rebuilds of all turns copy the same amount of data.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use ringwood_bench_report::neighbours::Rate;
use ringwood_testkit::{ports, wait};
use serde_json::{Value, json};

use super::{Arguments, Neighbour};
use crate::cluster::Program;
use crate::load::{self, PATIENCE};
use crate::targets::generator::{self, Options, Pace, Tally};
use crate::targets::requests::{Operation, Requests};
use crate::targets::system::System;
use crate::targets::{MAIN_NODES, REBUILT_NODE, light};
use crate::{http, valkey};

const SCAN_CLIENTS: usize = 16;
/// The namespace of an upload or a restore, which is dropped after the turn.
const SCRATCH: &str = "scratch";
const REDIS_NODE: usize = 1;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const JOB_TIMEOUT: Duration = Duration::from_secs(300);

/// A cluster with the data that the selected neighbours need.
pub(super) struct Site<'a> {
    pub(super) system: System,
    arguments: &'a Arguments,
    redis: SocketAddr,
    backup_url: String,
}

impl<'a> Site<'a> {
    pub(super) fn start(
        arguments: &'a Arguments,
        name: &str,
        binary: &Path,
        parent: &Path,
    ) -> Result<Self> {
        let system = System::start(name, Program::Ringwood, binary, MAIN_NODES, parent, &[])?;
        let backups = system.directory.canonicalize()?.join("backups");
        let mut site = Self {
            system,
            arguments,
            redis: ports::free_address()?,
            backup_url: format!("file://{}", backups.display()),
        };
        if arguments.runs(Neighbour::Zunionstore) {
            site.fill_sets()?;
        }
        site.system.fill(arguments.keys)?;
        light::create(&site.system)?;
        if arguments.runs(Neighbour::Restore) && !arguments.runs(Neighbour::Backup) {
            site.run(Neighbour::Backup)?;
        }
        site.system.cpu_time_at_rest()?;
        Ok(site)
    }

    /// Takes the steps before a turn that are not measured.
    pub(super) fn prepare(&mut self, neighbour: Neighbour) -> Result<()> {
        match neighbour {
            Neighbour::Upload => self.system.create_namespace(SCRATCH, &json!({})),
            Neighbour::Rebuild => {
                self.system.cluster.stop(REBUILT_NODE)?;
                fs::remove_dir_all(self.system.directory.join(format!("n{REBUILT_NODE}")))?;
                // This waits for an election if the node led the light client's shard.
                light::fill(&self.system)?;
                self.system.cluster.restart(REBUILT_NODE, &[])?;
                wait::until(PATIENCE, POLL_INTERVAL / 4, "the rebuild starts", || {
                    self.is_rebuilding()
                })
                .map(drop)
            }
            _ => Ok(()),
        }
    }

    pub(super) fn run(&self, neighbour: Neighbour) -> Result<Rate> {
        let (began, duration) = (Instant::now(), self.arguments.rounds.duration());
        let saturate = |operation, connections| {
            let tally = self.load(operation, connections, Pace::Saturate(duration))?;
            Ok(Rate {
                per_second: match operation {
                    // Pages differ in length, so scans count bytes.
                    Operation::LongPage => {
                        tally.bytes as f64 / f64::from(1 << 20) / tally.elapsed.as_secs_f64()
                    }
                    _ => tally.rate(),
                },
                failed: tally.failed,
            })
        };
        let (url, mut amount, mut failed) = (&self.backup_url, self.arguments.keys, 0);
        match neighbour {
            Neighbour::Scans => return saturate(Operation::LongPage, SCAN_CLIENTS),
            Neighbour::Puts | Neighbour::Overload => {
                return saturate(Operation::Put, self.arguments.connections.get());
            }
            Neighbour::Upload => amount = self.upload(duration)?,
            Neighbour::Zunionstore => {
                amount = 0;
                while began.elapsed() < duration {
                    match self.union() {
                        Ok(()) => amount += 1,
                        Err(error) if failed == 0 => {
                            eprintln!("ZUNIONSTORE failed: {error}");
                            failed = 1;
                        }
                        Err(_) => failed += 1,
                    }
                }
            }
            Neighbour::Backup => self.job("/v1/backups", &json!({ "url": url, "full": true }))?,
            Neighbour::Restore => {
                let body = json!({ "url": url, "namespace": "default", "new_name": SCRATCH });
                self.job("/v1/backups/restore", &body)?;
            }
            Neighbour::Rebuild => {
                wait::until(JOB_TIMEOUT, POLL_INTERVAL, "the rebuild ends", || {
                    Ok(!self.is_rebuilding()?)
                })?;
            }
        }
        Ok(Rate {
            per_second: amount as f64 / began.elapsed().as_secs_f64(),
            failed,
        })
    }

    /// Removes the data of a turn, and waits until the cluster is healthy and idle.
    pub(super) fn clean_up(&self, neighbour: Neighbour) -> Result<()> {
        if matches!(neighbour, Neighbour::Upload | Neighbour::Restore) {
            let mut http = http::Connection::open(self.system.cluster.address(0), PATIENCE)?;
            http.ask("DELETE", &format!("/v1/namespaces/{SCRATCH}"), b"")?;
            // Releases before 0.18.0 have no trash, and reject this request.
            let _ = http.ask("DELETE", &format!("/v1/trash/{SCRATCH}"), b"");
        }
        self.system.cluster.until_whole()?;
        wait::until(
            JOB_TIMEOUT,
            POLL_INTERVAL,
            "all shards have their replicas",
            || {
                Ok(self
                    .system
                    .cluster
                    .count("ringwood_cluster_shards_moving")?
                    == 0.0)
            },
        )?;
        self.system.cpu_time_at_rest().map(drop)
    }

    /// Sends requests for random keys of the default namespace.
    pub(super) fn load(
        &self,
        operation: Operation,
        connections: usize,
        pace: Pace,
    ) -> Result<Tally> {
        let requests = Requests::random(operation, self.arguments.keys, 2);
        let options = Options {
            reconnects: true,
            ..Options::default()
        };
        let tally =
            generator::run_with(&self.system.cluster, connections, requests, pace, options)?;
        tally.report_failures()?;
        Ok(tally)
    }

    /// Opens a Redis port, and stores two disjoint sorted sets and their union.
    fn fill_sets(&mut self) -> Result<()> {
        let cluster = &mut self.system.cluster;
        cluster.stop(REDIS_NODE)?;
        cluster.restart(REDIS_NODE, &["--resp-listen", &self.redis.to_string()])?;
        cluster.until_whole()?;
        let members = Vec::from_iter(0..self.arguments.members.get());
        for (part, set) in members.chunks(2000).zip(["a", "b"].iter().cycle()) {
            let pairs: String = part.iter().map(|one| format!(" {one} m{one:08}")).collect();
            wait::retry(PATIENCE, POLL_INTERVAL, || {
                self.redis(&format!("ZADD {set}{pairs}"))
            })?;
        }
        wait::retry(PATIENCE, POLL_INTERVAL, || self.union())
    }

    fn union(&self) -> Result<()> {
        let members = self.redis("ZUNIONSTORE union 2 a b")?;
        ensure!(
            members == self.arguments.members.get(),
            "the union has {members} members"
        );
        Ok(())
    }

    /// Runs a Redis command whose reply is a number.
    fn redis(&self, command: &str) -> Result<usize> {
        let words = Vec::from_iter(command.split(' ').map(str::as_bytes));
        let reply = valkey::Valkey::connect(self.redis, PATIENCE)?.call(&words)?;
        Ok(String::from_utf8(reply)?.parse()?)
    }

    /// Streams one value for `duration`, and returns its size in MiB.
    fn upload(&self, duration: Duration) -> Result<u64> {
        let began = Instant::now();
        let mut chunk = b"100000\r\n".to_vec();
        chunk.extend((0..1 << 17).flat_map(|word| load::next(word).to_le_bytes()));
        chunk.extend(b"\r\n");
        let mut stream = http::connect(self.system.cluster.address(0), PATIENCE)?;
        let head = format!(
            "PUT /v1/namespaces/{SCRATCH}/raw/large HTTP/1.1\r\n\
             Host: localhost\r\nTransfer-Encoding: chunked\r\n\r\n"
        );
        stream.write_all(head.as_bytes())?;
        let mut sent = 0;
        // A value may have 5 GiB by default.
        while began.elapsed() < duration && sent < 5 << 10 {
            stream.write_all(&chunk)?;
            sent += 1;
        }
        stream.write_all(b"0\r\n\r\n")?;
        let mut status = String::new();
        BufReader::new(stream).read_line(&mut status)?;
        ensure!(
            status.starts_with("HTTP/1.1 2"),
            "the response is {status:?}"
        );
        Ok(sent)
    }

    /// Starts a backup or a restore, and waits until it has succeeded.
    fn job(&self, path: &str, body: &Value) -> Result<()> {
        let started = self.system.call(0, "POST", path, &body.to_string())?;
        let has_ended = || {
            let job = &self.system.call(0, "GET", "/v1/backups/status", "")?["jobs"][0];
            let has_ended = job["number"] == started["number"] && job["state"] != "running";
            ensure!(!has_ended || job["state"] == "succeeded", "{job}");
            Ok(has_ended)
        };
        wait::until(JOB_TIMEOUT, POLL_INTERVAL, "the job ends", has_ended).map(drop)
    }

    fn is_rebuilding(&self) -> Result<bool> {
        Ok(self.system.call(0, "GET", "/v1/cluster", "")?["rebuilding"] != 0)
    }
}
