//! Processes that are one store, ended with their handle.

use std::fs::File;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::{Child, Command};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::client::Client;
use crate::http::Http;
use crate::valkey;

const NODES: usize = 3;
/// How long they may take until they are one.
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
    nodes: Vec<Child>,
    /// Where clients reach each.
    addresses: Vec<SocketAddr>,
}

impl Cluster {
    /// Starts three nodes and waits until all have data that one was given. All of it lies in `directory`.
    pub(crate) fn start(program: Program, binary: &Path, directory: &Path) -> Result<Self> {
        Self::start_with(program, binary, directory, NODES, &[])
    }

    /// The same for so many nodes, each with these flags.
    pub(crate) fn start_with(
        program: Program,
        binary: &Path,
        directory: &Path,
        nodes: usize,
        flags: &[&str],
    ) -> Result<Self> {
        let addresses = free_addresses(nodes)?;
        let peers = free_addresses(nodes)?;
        let mut cluster = Self {
            program,
            nodes: Vec::new(),
            addresses,
        };
        for at in 0..nodes {
            let mut command = Command::new(binary);
            match program {
                Program::Ringwood => {
                    ringwood(&mut command, at, &cluster.addresses, &peers, directory)
                }
                Program::Single => {
                    command.args(["serve", "--listen", &cluster.addresses[at].to_string()]);
                    command.arg("--data-dir").arg(directory.join("single"));
                }
                Program::Etcd => etcd(&mut command, at, &cluster.addresses, &peers, directory),
                Program::Valkey => {
                    valkey::configure(&mut command, at, &cluster.addresses, directory)?
                }
                Program::Kvrocks => {
                    valkey::configure_kvrocks(&mut command, cluster.addresses[at], directory)?
                }
            }
            command.args(flags);
            let log = File::create(directory.join(format!("{program:?}-{at}.log")))?;
            let node = command.stdout(log.try_clone()?).stderr(log).spawn();
            let node = node.with_context(|| format!("{} does not start", binary.display()))?;
            cluster.nodes.push(node);
        }
        cluster.until_whole()?;
        Ok(cluster)
    }

    pub(crate) fn connect(&self, node: usize, patience: Duration) -> Result<Client> {
        Client::connect(self.program, self.address(node), patience)
    }

    /// The address for client number `client`. Clients of Valkey all use the primary.
    pub(crate) fn address(&self, client: usize) -> SocketAddr {
        match self.program {
            Program::Valkey => self.addresses[0],
            _ => self.addresses[client % self.nodes.len()],
        }
    }

    pub(crate) fn program(&self) -> Program {
        self.program
    }

    pub(crate) fn pid(&self, node: usize) -> u32 {
        self.nodes[node].id()
    }

    /// What all nodes have taken of the processors so far, in the kernel too.
    pub(crate) fn cpu_time(&self) -> Result<Duration> {
        let mut ticks = 0;
        for node in &self.nodes {
            let status = std::fs::read_to_string(format!("/proc/{}/stat", node.id()))?;
            let (_, behind_name) = status.rsplit_once(") ").context("a process has a name")?;
            for field in behind_name.split(' ').skip(11).take(2) {
                ticks += field.parse::<u64>()?;
            }
        }
        Ok(Duration::from_millis(10 * ticks))
    }

    /// The sum of a metric over all nodes.
    pub(crate) fn count(&self, metric: &str) -> Result<f64> {
        let of = |&address| -> Result<f64> {
            let page = Http::connect(address, PATIENCE)?.ask("GET", "/metrics", b"")?;
            let mut lines = str::from_utf8(&page)?.lines();
            let count = lines.find_map(|line| line.strip_prefix(metric));
            Ok(count.context("there is no such metric")?.trim().parse()?)
        };
        self.addresses.iter().map(of).sum()
    }

    fn until_whole(&self) -> Result<()> {
        let begun = Instant::now();
        let works = |node| -> Result<()> {
            if self.program == Program::Single {
                // The probe needs no token.
                let mut http = Http::connect(self.address(node), PATIENCE)?;
                return http.ask("GET", "/readyz", b"").map(drop);
            }
            let mut client = self.connect(node, Duration::from_secs(5))?;
            client.put("ready", b"yes")?;
            match self.nodes.len() {
                1 => Ok(()),
                nodes => client.whole(nodes),
            }
        };
        while let Some(error) = (0..self.nodes.len()).find_map(|node| works(node).err()) {
            ensure!(
                begun.elapsed() < PATIENCE,
                "{:?} is not up: {error:#}",
                self.program
            );
            sleep(Duration::from_millis(100));
        }
        Ok(())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // They may have ended already: there is nothing to do about an error.
        for node in &mut self.nodes {
            let _ = node.kill();
        }
        for node in &mut self.nodes {
            let _ = node.wait();
        }
    }
}

/// Addresses that nobody has at the moment.
pub(crate) fn free_addresses(count: usize) -> Result<Vec<SocketAddr>> {
    let listeners: Vec<TcpListener> = (0..count)
        .map(|_| TcpListener::bind("127.0.0.1:0"))
        .collect::<Result<_, _>>()?;
    let addresses = listeners.iter().map(TcpListener::local_addr);
    Ok(addresses.collect::<Result<_, _>>()?)
}

fn ringwood(
    command: &mut Command,
    at: usize,
    clients: &[SocketAddr],
    peers: &[SocketAddr],
    directory: &Path,
) {
    command
        .args(["serve", "--name", &format!("n{at}")])
        .arg("--data-dir")
        .arg(directory.join(format!("n{at}")))
        .args(["--listen", &clients[at].to_string()])
        .args(["--peer-listen", &peers[at].to_string()]);
    if at > 0 {
        command.args(["--join", &peers[0].to_string()]);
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
