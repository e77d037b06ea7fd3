//! The seed addresses of a node: resolves and polls them, and explains why one does not respond.
//!
//! A seed is `host:port`, and its name may stand for many nodes, including this one. Names are
//! resolved again in every round, because orchestrators add addresses as the nodes start.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::time::Duration;

use ringwood_control::bootstrap::{Answer, Seed, Status};
use ringwood_wire::handshake;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::peer::{ConnectionError, PeerConfig, node_at, poll_seed};
use crate::task::{TaskSet, spawn_blocking};

/// The time limit for the lookups of a round, and again for its polls.
const TIMEOUT: Duration = handshake::TIMEOUT;
/// The pause between two announcements, and between two attempts to find this node's address.
const PAUSE: Duration = Duration::from_secs(1);
/// The number of logged problems that are remembered. Beyond it, a problem may be logged again.
const REPORTED_MAX: usize = 1024;

type Resolver = fn(&str) -> io::Result<Vec<SocketAddr>>;

/// The seeds of a node.
#[derive(Debug)]
pub(super) struct Seeds {
    names: Vec<String>,
    resolve: Resolver,
    /// The address of this node's peer port.
    bound: SocketAddr,
    /// Other addresses that are known to lead to this node.
    aliases: BTreeSet<SocketAddr>,
    reported: BTreeSet<String>,
    last_problem: Option<String>,
}

/// The results of polling every seed once.
#[derive(Debug, Default)]
pub(super) struct Round {
    pub(super) seeds: Vec<Seed>,
    /// The addresses at which members of a cluster have responded.
    pub(super) members: Vec<SocketAddr>,
    /// A handshake that one side refused, with the seed's description.
    pub(super) refusal: Option<(String, ConnectionError)>,
}

impl Seeds {
    pub(super) fn new(names: Vec<String>, bound: SocketAddr, advertised: Option<&str>) -> Self {
        Self {
            names,
            resolve: |name| Ok(name.to_socket_addrs()?.collect()),
            bound,
            aliases: BTreeSet::from_iter(advertised.and_then(|text| text.parse().ok())),
            reported: BTreeSet::new(),
            last_problem: None,
        }
    }

    pub(super) fn add(&mut self, mut names: Vec<String>) {
        names.retain(|name| !self.names.contains(name));
        self.names.append(&mut names);
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    /// Returns the address to advertise in a cluster that starts with `expect` nodes.
    ///
    /// For a wildcard, this is the seed that names this node, because containers may swap their IP
    /// addresses at a restart. Without such a seed, it is the local address on the route to a seed.
    pub(super) async fn own_address(&mut self, expect: u32) -> String {
        // In a shorter list, a name stands for several nodes even if it resolves to one so far.
        let names_each_node = u32::try_from(self.names.len()).is_ok_and(|len| len >= expect.max(2));
        while self.bound.ip().is_unspecified() {
            let resolved = self.look_up().await;
            let mut seeds = self.names.iter().zip(&resolved);
            let own = seeds.find(|(name, addresses)| self.is_own_name(name, addresses));
            if let Some((name, _)) = own.filter(|_| names_each_node) {
                return name.clone();
            }
            let is_complete = !resolved.iter().any(BTreeSet::is_empty);
            let addresses = resolved.into_iter().flatten();
            let usable = addresses.filter(|seed| self.bound.is_ipv6() || seed.is_ipv4());
            // This machine's own name may resolve to loopback, which other machines cannot use.
            let best = usable.filter_map(source_ip).min_by_key(IpAddr::is_loopback);
            if let Some(ip) = best.filter(|ip| is_complete || !ip.is_loopback()) {
                return SocketAddr::new(ip, self.bound.port()).to_string();
            }
            self.report(
                "no --join address is reachable yet, so this node does not know which of its \
                 addresses to advertise; it keeps trying. You can set one with --peer-advertise"
                    .to_owned(),
            );
            sleep(PAUSE).await;
        }
        self.bound.to_string()
    }

    /// Exchanges `status` with every address of every seed, except this node's own.
    pub(super) async fn poll(&mut self, config: &PeerConfig, status: &Status) -> Round {
        let (mut round, mut polls) = (Round::default(), TaskSet::new());
        let resolved = self.look_up().await;
        let deadline = Instant::now() + TIMEOUT;
        round.seeds.resize(resolved.len(), Seed::default());
        for (index, addresses) in resolved.into_iter().enumerate() {
            for address in addresses {
                let (config, status, is_own) =
                    (config.clone(), status.clone(), self.is_own(address));
                polls.spawn(async move {
                    let polled = match is_own {
                        true => Ok(Some(status)),
                        false => poll_seed(&address.to_string(), &config, &status, deadline).await,
                    };
                    (index, address, polled)
                });
            }
        }
        for (index, address, polled) in polls.join_all().await {
            let seed = match self.names[index] == address.to_string() {
                true => address.to_string(),
                false => format!("{} ({address})", self.names[index]),
            };
            let answer = match polled {
                Ok(Some(theirs)) if theirs.node.id == status.node.id => {
                    self.aliases.insert(address);
                    Answer::Own
                }
                // A first node founds the cluster once this node has polled it for a few seconds.
                Ok(Some(theirs)) if (status.expect, theirs.expect) == (0, 1) => {
                    self.last_problem = Some(format!(
                        "the node at --join address {seed} has not founded a cluster; see its log"
                    ));
                    Answer::Empty(theirs)
                }
                Ok(Some(theirs)) => {
                    if let Some(conflict) = conflict(status, &theirs) {
                        self.report(format!("the node at --join address {seed} {conflict}"));
                    }
                    Answer::Empty(theirs)
                }
                Ok(None) => {
                    round.members.push(address);
                    Answer::Member
                }
                Err(error) => {
                    self.report(format!("--join address {seed} {}", diagnose(&error)));
                    if error.is_refusal() {
                        round.refusal = Some((seed, error));
                    }
                    Answer::Silent
                }
            };
            match address {
                SocketAddr::V4(_) => round.seeds[index].v4.push(answer),
                SocketAddr::V6(_) => round.seeds[index].v6.push(answer),
            }
        }
        round
    }

    /// Announces a member's address to the seeds, by repeated handshakes, until the member has a
    /// topology. Without this, two nodes that have both changed address would never find each other.
    pub(super) async fn announce(
        mut self,
        config: PeerConfig,
        mut has_topology: watch::Receiver<bool>,
    ) {
        loop {
            let mut handshakes = TaskSet::new();
            for address in self.look_up().await.into_iter().flatten() {
                if !self.is_own(address) {
                    let config = config.clone();
                    handshakes.spawn(async move { node_at(&address.to_string(), &config).await });
                }
            }
            handshakes.join_all().await;
            if timeout(PAUSE, has_topology.wait_for(|has| *has))
                .await
                .is_ok()
            {
                return;
            }
        }
    }

    /// Logs a problem, unless it has been logged before.
    pub(super) fn report(&mut self, problem: String) {
        if self.reported.len() >= REPORTED_MAX {
            self.reported.clear();
        }
        if self.reported.insert(problem.clone()) {
            tracing::warn!("{problem}");
        }
        self.last_problem = Some(problem);
    }

    /// Returns the most recently reported problem.
    pub(super) fn last_problem(&self) -> Option<&str> {
        self.last_problem.as_deref()
    }

    /// Returns the distinct addresses of each seed. A seed whose lookup fails has none.
    async fn look_up(&mut self) -> Vec<BTreeSet<SocketAddr>> {
        let (resolve, deadline) = (self.resolve, Instant::now() + TIMEOUT);
        let start = |name: &String| {
            let copy = name.clone();
            (name.clone(), spawn_blocking(move || resolve(&copy)))
        };
        let lookups: Vec<_> = self.names.iter().map(start).collect();
        let mut resolved = Vec::new();
        for (name, lookup) in lookups {
            let found = match timeout_at(deadline, lookup).await {
                Ok(Ok(found)) => found,
                _ => Err(ErrorKind::TimedOut.into()),
            };
            resolved.push(BTreeSet::from_iter(found.unwrap_or_else(|error| {
                self.report(format!(
                    "--join address {name} cannot be resolved ({error}); check the host name. In \
                     Kubernetes, the headless Service needs publishNotReadyAddresses"
                ));
                Vec::new()
            })));
        }
        resolved
    }

    /// Returns whether a seed is a host name that leads other machines to this node alone.
    fn is_own_name(&self, name: &str, addresses: &BTreeSet<SocketAddr>) -> bool {
        let is_usable = |address: &&SocketAddr| self.bound.is_ipv6() || address.is_ipv4();
        let mut usable = addresses.iter().filter(is_usable).peekable();
        name.parse::<SocketAddr>().is_err()
            && !name.starts_with("localhost")
            && usable.peek().is_some()
            && usable.all(|address| self.is_own(*address))
    }

    fn is_own(&self, address: SocketAddr) -> bool {
        let is_covered_by_wildcard = self.bound.ip().is_unspecified()
            && address.port() == self.bound.port()
            && (self.bound.is_ipv6() || address.is_ipv4())
            && (address.ip().is_loopback() || source_ip(address) == Some(address.ip()));
        address == self.bound || self.aliases.contains(&address) || is_covered_by_wildcard
    }
}

/// Returns the local address from which this machine reaches `target`. No packet is sent.
fn source_ip(target: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = match target {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(target).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Completes the sentence "--join address X …" with the cause of a failed poll and its fix.
fn diagnose(error: &ConnectionError) -> String {
    match error {
        ConnectionError::Io(error) if error.kind() == ErrorKind::ConnectionRefused => {
            "refuses connections; start that node, or correct the address to its --peer-listen"
                .to_owned()
        }
        ConnectionError::Frame(_) => {
            "responds in another protocol, so it is probably a client port; use the node's \
             --peer-listen address instead of its --listen address"
                .to_owned()
        }
        ConnectionError::TlsUnanswered => format!("failed the handshake: {error}"),
        error if error.is_refusal() => format!("failed the handshake: {error}"),
        error => format!(
            "does not respond ({error}); check that the node is running, that this is its \
             --peer-listen address, and that no firewall blocks it"
        ),
    }
}

/// Describes a difference in settings that keeps two empty nodes from founding a cluster together.
fn conflict(ours: &Status, theirs: &Status) -> Option<String> {
    Some(if ours.node.name == theirs.node.name {
        "has the same name as this node; give each node its own --name".to_owned()
    } else if ours.node.peer_address == theirs.node.peer_address {
        "advertises the same address as this node; give each node its own --peer-advertise"
            .to_owned()
    } else if ours.expect == 0 {
        "is not in a cluster yet; start one node without --join, or start all of them with \
         --bootstrap-expect"
            .to_owned()
    } else if ours.expect != theirs.expect {
        format!(
            "does not count, because it was not started with --bootstrap-expect {}; use the same \
             number on all nodes",
            ours.expect
        )
    } else if ours.partitions != theirs.partitions {
        format!(
            "does not count, because it would create {} partitions and this node {}; restart the \
             nodes with the same --partitions",
            theirs.partitions, ours.partitions
        )
    } else {
        return None;
    })
}

#[cfg(test)]
mod tests;
