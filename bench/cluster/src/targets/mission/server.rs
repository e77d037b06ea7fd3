//! The server of the scale model: its directory, its process and the cores that it runs on.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use ringwood_testkit::{log_tail, ports, wait};
use rustix::thread::{CpuSet, gettid, sched_getaffinity, sched_setaffinity};
use serde_json::json;

use super::Arguments;
use crate::cluster::{Cluster, Program};
use crate::load::{self, PATIENCE};
use crate::targets::requests::{HALVED_LEN, halved_value};
use crate::targets::system::System;
use crate::targets::{batches, cold, disk};
use crate::valkey::Valkey;

pub(super) const NAMESPACE: &str = "data";
/// The file that has the number of keys once the load is complete.
const LOADED: &str = "loaded";
const EVICTION_INTERVAL: Duration = Duration::from_millis(200);
const LOWEST_PRIORITY: i32 = 19;

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Kind {
    /// Ringwood with an eventual namespace, over HTTP.
    Http,
    /// Ringwood over the Redis protocol.
    Redis,
    Kvrocks,
}

impl Kind {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Redis => "redis",
            Self::Kvrocks => "kvrocks",
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Cores {
    /// The server and the generator share all cores.
    All,
    /// The server has one core, and the generator has another.
    One,
}

pub(super) struct Server {
    pub(super) kind: Kind,
    pub(super) directory: PathBuf,
    /// The address of the Redis protocol, unless the loads use HTTP.
    pub(super) redis: Option<SocketAddr>,
    binary: PathBuf,
    flags: Vec<String>,
    keys: u64,
    batch_connections: usize,
    /// The cores that the benchmark may use.
    allowed: CpuSet,
    running: Option<(System, Cores)>,
}

impl Server {
    /// Creates the server's directory in `parent`, or checks the one of an earlier run.
    pub(super) fn prepare(
        arguments: &Arguments,
        kind: Kind,
        ringwood: &Path,
        parent: &Path,
    ) -> Result<Self> {
        let directory = parent.join(kind.name());
        fs::create_dir_all(&directory)?;
        if let Ok(kept) = fs::read_to_string(directory.join(LOADED)) {
            let keys = arguments.keys.to_string();
            ensure!(kept == keys, "the kept store has {kept} keys, not {keys}");
        }
        let memory_mib = arguments.memory_mib();
        let (binary, flags) = if kind == Kind::Kvrocks {
            let binary = arguments.kvrocks.clone().context("--kvrocks is missing")?;
            let flags = cold::kvrocks_flags(memory_mib);
            (binary, flags.split(' ').map(String::from).collect())
        } else {
            let mut flags = vec![format!("--memory-budget={memory_mib}MiB")];
            flags.extend(arguments.settings.iter().map(|one| format!("--set={one}")));
            (ringwood.to_owned(), flags)
        };
        let allowed = sched_getaffinity(None)?;
        ensure!(allowed.count() >= 2, "this benchmark needs two cores");
        Ok(Self {
            kind,
            directory,
            redis: None,
            binary,
            flags,
            keys: arguments.keys,
            batch_connections: arguments.batch_connections.get(),
            allowed,
            running: None,
        })
    }

    /// Starts the server on these cores, unless it runs on them. A change needs a restart, because a
    /// server derives its number of threads from its cores.
    pub(super) fn run_on(&mut self, cores: Cores) -> Result<()> {
        if self.cores() == Some(cores) {
            return Ok(());
        }
        self.stop()?;
        // The server inherits the cores of this thread.
        self.pin(cores, 0)?;
        let system = self.start()?;
        self.pin(cores, 1)?;
        self.running = Some((system, cores));
        Ok(())
    }

    pub(super) fn stop(&mut self) -> Result<()> {
        if let Some((mut system, _)) = self.running.take() {
            system.cluster.stop(0)?;
        }
        self.pin(Cores::All, 0)
    }

    pub(super) fn cores(&self) -> Option<Cores> {
        self.running.as_ref().map(|(_, cores)| *cores)
    }

    pub(super) fn system(&self) -> Result<&System> {
        Ok(&self.running.as_ref().context("the server is stopped")?.0)
    }

    pub(super) fn pid(&self) -> Result<u32> {
        Ok(self.system()?.cluster.pid(0))
    }

    pub(super) fn is_loaded(&self) -> bool {
        self.directory.join(LOADED).exists()
    }

    pub(super) fn record_load(&self) -> Result<()> {
        let file = self.directory.join(LOADED);
        Ok(fs::write(file, self.keys.to_string())?)
    }

    /// Sends `count` puts in batches. `key` maps the number of a put to the number of its key.
    pub(super) fn store(&self, count: u64, key: impl Fn(u64) -> u64 + Sync) -> Result<()> {
        let entry = |number| (load::name(key(number)), halved_value(load::next(number)));
        let connections = self.batch_connections;
        if let Some(server) = self.redis {
            return batches::store_with_mset(server, count, HALVED_LEN, connections, entry);
        }
        let system = self.system()?;
        batches::store_text(system, NAMESPACE, count, HALVED_LEN, connections, entry)
    }

    /// Runs `work` while a thread keeps the server's tables out of the page cache.
    pub(super) fn while_evicting(&self, work: impl FnOnce() -> Result<()>) -> Result<()> {
        let directory = &self.directory;
        disk::evict_tables(directory)?;
        let (running, ended) = mpsc::channel::<()>();
        thread::scope(|scope| {
            let evictions = scope.spawn(move || -> Result<()> {
                // The thread shares the generator's core, and must not delay its requests.
                rustix::process::setpriority_process(Some(gettid()), LOWEST_PRIORITY)?;
                while ended.recv_timeout(EVICTION_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    disk::evict_tables(directory)?;
                }
                Ok(())
            });
            let result = work();
            drop(running);
            result.and(evictions.join().expect("the evictions do not panic"))
        })
    }

    fn start(&mut self) -> Result<System> {
        let program = match self.kind {
            Kind::Http | Kind::Redis => Program::Single,
            Kind::Kvrocks => Program::Kvrocks,
        };
        let [first, second] = [ports::free_address()?, ports::free_address()?];
        let mut cluster = Cluster::at(program, vec![first, second]);
        let resp_flag = format!("--resp-listen={second}");
        let mut flags = Vec::from_iter(self.flags.iter().map(String::as_str));
        self.redis = match self.kind {
            Kind::Http => None,
            Kind::Redis => {
                flags.push(&resp_flag);
                Some(second)
            }
            Kind::Kvrocks => Some(first),
        };
        cluster.spawn_next(&self.binary, &self.directory, &flags)?;
        let log = self.directory.join(format!("{program:?}-0.log"));
        cluster.until_whole().with_context(|| log_tail(&log))?;
        let system = System::adopt(self.kind.name(), 1, cluster, self.directory.clone(), None)?;
        if let Some(server) = self.redis {
            // Commands can fail until the database has a leader.
            wait::retry(PATIENCE, Duration::from_millis(100), || {
                Valkey::connect(server, PATIENCE)?.call(&[b"SET", b"ready", b"yes"])
            })?;
        } else if !system.has_namespace(NAMESPACE) {
            system.create_namespace(NAMESPACE, &json!({"mode": "eventual"}))?;
        }
        Ok(system)
    }

    /// Moves this thread to all allowed cores, or to the allowed core with this index.
    fn pin(&self, cores: Cores, index: usize) -> Result<()> {
        let mut set = self.allowed;
        if cores == Cores::One {
            let mut allowed = (0..CpuSet::MAX_CPU).filter(|&core| self.allowed.is_set(core));
            set = CpuSet::new();
            set.set(allowed.nth(index).context("too few cores")?);
        }
        Ok(sched_setaffinity(None, &set)?)
    }
}
