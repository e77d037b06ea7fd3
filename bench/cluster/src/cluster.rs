//! Processes that are one store, ended with their handle.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
pub(crate) use ringwood_testkit::ports::ephemeral_addresses as free_addresses;
use ringwood_testkit::{Launch, Process, http, usage, wait};

use crate::client::Client;
use crate::http::Connection;
use crate::valkey;

/// How long the nodes may take to form a cluster.
const PATIENCE: Duration = Duration::from_secs(60);

/// What is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Program {
    Ringwood,
    /// Ringwood as it was before it knew of others.
    Single,
    Etcd,
    /// A primary with asynchronous replicas.
    Valkey,
    /// One server that syncs each write.
    Kvrocks,
}

pub(crate) struct Cluster {
    program: Program,
    nodes: Vec<Process>,
    /// How to restart each node. Only Ringwood has these.
    launches: Vec<Launch>,
    /// Where clients reach each.
    addresses: Vec<SocketAddr>,
    peers: Vec<SocketAddr>,
    /// The bearer token that the nodes require.
    pub(crate) token: Option<&'static str>,
}

impl Cluster {
    /// Starts nodes with these flags, and waits until all have data that one was given. All of it lies in `directory`.
    pub(crate) fn start_with(
        program: Program,
        binary: &Path,
        directory: &Path,
        nodes: usize,
        flags: &[&str],
    ) -> Result<Self> {
        let mut cluster = Self::at(program, free_addresses(2 * nodes)?);
        for _ in 0..nodes {
            cluster.spawn_next(binary, directory, flags)?;
        }
        cluster.until_whole()?;
        Ok(cluster)
    }

    /// Returns a cluster whose nodes are not started yet. The first half of the addresses is for
    /// clients, and the second half is for peers.
    pub(crate) fn at(program: Program, mut addresses: Vec<SocketAddr>) -> Self {
        Self {
            program,
            nodes: Vec::new(),
            launches: Vec::new(),
            peers: addresses.split_off(addresses.len() / 2),
            addresses,
            token: None,
        }
    }

    /// Starts one more node of Ringwood, without waiting for it.
    pub(crate) fn add(&mut self, binary: &Path, directory: &Path, flags: &[&str]) -> Result<()> {
        let free = free_addresses(2)?;
        self.addresses.push(free[0]);
        self.peers.push(free[1]);
        self.spawn_next(binary, directory, flags)
    }

    pub(crate) fn spawn_next(
        &mut self,
        binary: &Path,
        directory: &Path,
        flags: &[&str],
    ) -> Result<()> {
        let (at, clients, peers) = (self.nodes.len(), &self.addresses, &self.peers);
        let log = directory.join(format!("{:?}-{at}.log", self.program));
        let mut command = Command::new(binary);
        // Cargo sets this variable for the compiler. It must not change a peer's allocator.
        command.env_remove("MALLOC_CONF");
        match self.program {
            Program::Ringwood | Program::Single => {
                let mut launch = Launch::serve(binary, directory)?;
                launch.listen = clients[at].to_string();
                launch.log = log;
                launch.data_dir = directory.join("single");
                if self.program == Program::Ringwood {
                    let name = format!("n{at}");
                    launch.data_dir = directory.join(&name);
                    launch.make_member(&name, peers[at], &peers[..at.min(1)]);
                }
                launch.add_flags(flags);
                launch.init_if_founder()?;
                self.nodes.push(launch.spawn()?);
                self.launches.push(launch);
                return Ok(());
            }
            Program::Etcd => etcd(&mut command, at, clients, peers, directory),
            Program::Valkey => valkey::configure(&mut command, at, clients, directory)?,
            Program::Kvrocks => valkey::configure_kvrocks(&mut command, clients[at], directory)?,
        }
        self.nodes.push(Process::logged(command.args(flags), &log)?);
        Ok(())
    }

    pub(crate) fn connect(&self, node: usize, patience: Duration) -> Result<Client> {
        match self.token {
            Some(_) => self.http(node, patience).map(Client::Ringwood),
            None => Client::connect(self.program, self.address(node), patience),
        }
    }

    pub(crate) fn http(&self, node: usize, timeout: Duration) -> Result<Connection> {
        let http = Connection::open(self.address(node), timeout)?;
        Ok(match self.token {
            Some(token) => http.with_header("Authorization", &format!("Bearer {token}")),
            None => http,
        })
    }

    /// The address for client number `client`. Clients of Valkey all use the primary.
    pub(crate) fn address(&self, client: usize) -> SocketAddr {
        match self.program {
            Program::Valkey | Program::Kvrocks => self.addresses[0],
            _ => self.addresses[client % self.nodes.len()],
        }
    }

    pub(crate) fn program(&self) -> Program {
        self.program
    }

    pub(crate) fn pid(&self, node: usize) -> u32 {
        self.nodes[node].child.id()
    }

    /// What all nodes have taken of the processors so far, in the kernel too.
    pub(crate) fn cpu_time(&self) -> Result<Duration> {
        let of = |node: &Process| usage::processor_time(node.child.id());
        self.nodes.iter().map(of).sum()
    }

    /// The sum of a metric over all nodes.
    pub(crate) fn count(&self, metric: &str) -> Result<f64> {
        let of = |address| http::metric::<f64>(&format!("http://{address}"), metric);
        self.addresses.iter().map(of).sum()
    }

    /// The sum of a metric over its labels on one node, or `None` if the node does not report it.
    pub(crate) fn metric(&self, node: usize, name: &str) -> Result<Option<f64>> {
        let page = self.http(node, PATIENCE)?.ask("GET", "/metrics", b"")?;
        let value = |line: &str| {
            let rest = line.strip_prefix(name)?.strip_prefix([' ', '{'])?;
            rest.rsplit(' ').next()?.parse::<f64>().ok()
        };
        let values = str::from_utf8(&page)?.lines().filter_map(value);
        Ok(values.reduce(|sum, value| sum + value))
    }

    pub(crate) fn kill(&mut self, node: usize) -> Result<()> {
        self.nodes[node].kill().map(drop)
    }

    pub(crate) fn stop(&mut self, node: usize) -> Result<()> {
        self.nodes[node].stop().map(drop)
    }

    /// Starts a stopped node with additional flags, without waiting for it.
    pub(crate) fn restart(&mut self, node: usize, flags: &[&str]) -> Result<()> {
        self.launches[node].add_flags(flags);
        self.nodes[node] = self.launches[node].spawn()?;
        Ok(())
    }

    pub(crate) fn until_whole(&self) -> Result<()> {
        let works = |node| -> Result<()> {
            if self.program == Program::Single {
                // The probe needs no token.
                let mut http = Connection::open(self.address(node), PATIENCE)?;
                return http.ask("GET", "/readyz", b"").map(drop);
            }
            let mut client = self.connect(node, Duration::from_secs(5))?;
            client.put("ready", b"yes")?;
            match self.nodes.len() {
                1 => Ok(()),
                nodes => client.whole(nodes),
            }
        };
        let all_work = || (0..self.nodes.len()).try_for_each(works);
        wait::retry(PATIENCE, Duration::from_millis(100), all_work)
            .with_context(|| format!("{:?} is not up", self.program))
    }
}

fn etcd(
    command: &mut Command,
    at: usize,
    clients: &[SocketAddr],
    peers: &[SocketAddr],
    directory: &Path,
) {
    let members = peers.iter().enumerate();
    let members = members.map(|(at, peer)| format!("m{at}=http://{peer}"));
    let (client, peer) = (
        format!("http://{}", clients[at]),
        format!("http://{}", peers[at]),
    );
    command
        .args(["--name", &format!("m{at}")])
        .arg("--data-dir")
        .arg(directory.join(format!("m{at}")))
        .args([
            "--listen-client-urls",
            &client,
            "--advertise-client-urls",
            &client,
        ])
        .args([
            "--listen-peer-urls",
            &peer,
            "--initial-advertise-peer-urls",
            &peer,
        ])
        .args(["--initial-cluster", &members.collect::<Vec<_>>().join(",")])
        // It keeps every version; by default it stops at 2 GiB.
        .args(["--quota-backend-bytes", &(8_u64 << 30).to_string()])
        .args(["--log-level", "error"]);
}

impl Drop for Cluster {
    /// Nodes are usually killed, but an instrumented binary must exit cleanly to write its counts.
    fn drop(&mut self) {
        if std::env::var_os("RINGWOOD_BENCH_CLEAN_STOP").is_some() {
            for node in self.nodes.drain(..) {
                drop(node.terminate_on_drop());
            }
        }
    }
}
