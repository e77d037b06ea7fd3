//! Start-up of a cluster member: binds the peer port, joins through seed nodes, and starts the
//! background tasks.
//!
//! Start-up has two steps because a new node needs the cluster's parameters before it can create
//! its store. [`Joining::begin`] obtains them, the caller opens the node, and [`Joining::member`]
//! starts the tasks.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ringwood_env::{Random, SystemRandom};
use ringwood_node::{
    BootstrapState, Cluster, ClusterInput as Input, ClusterParams, JoinRequest, JoinResponse, Node,
    NodeInfo, OpenError, StopReason,
};
use ringwood_protocol::Time;
use ringwood_protocol::topology::Refused;
use ringwood_types::{ClusterId, NodeId};
use ringwood_wire::Versions;
use ringwood_wire::handshake::{Identity, Local, Secret};
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use super::Member;
use super::cluster_task::{ClusterTask, PendingReplies};
use super::command::ClusterCommand;
use super::rpc_handler::MemberRpcHandler;
use super::topology_applier::TopologyApplier;
use crate::auth::ExposedPort;
use crate::peer::{ConnectionError, PeerConfig, PeerListener, Peers, join_call, node_at};
use crate::runtime::replication::ReplicationDriver;

/// How long a new node retries its join request while no member accepts or rejects it.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout of one join request.
const RPC_TIMEOUT: Duration = Duration::from_secs(10);
const JOIN_RETRY_PAUSE: Duration = Duration::from_millis(200);
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout of the check whether the original of a copied data directory is still running.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The settings of a cluster member.
#[derive(Clone, Debug)]
pub struct MemberConfig {
    /// The address on which to listen for other nodes.
    pub listen: SocketAddr,
    /// The `host:port` at which other nodes reach this one, if it differs from `listen`.
    pub advertise: Option<String>,
    /// Seed nodes, each as `host:port`. A new node sends its join request to them, and a restarted
    /// member announces its address to them.
    pub join: Vec<String>,
    /// The node's name: 1 to 63 characters from `a`–`z`, `0`–`9`, `.`, `_` and `-`. `None` derives
    /// a name from the node id.
    pub name: Option<String>,
    /// The node's failure domain, or an empty string for none.
    pub zone: String,
    /// The node's share of the data relative to other nodes. The usual value is 100.
    pub weight: u32,
    /// The secret shared by all nodes. Without one, any process that can reach the peer port has
    /// full access to the cluster.
    pub secret: Option<Secret>,
    /// Allows a peer port without a secret on an address other than loopback.
    pub insecure: bool,
}

impl MemberConfig {
    /// Runs the checks of [`Joining::begin`] that need no I/O.
    ///
    /// # Errors
    /// [`JoinError::OpenPort`] or [`JoinError::UnspecifiedAddress`].
    pub fn check(&self) -> Result<(), JoinError> {
        ExposedPort::Peers(self.listen).check(self.secret.is_some(), self.insecure)?;
        match self.listen.ip().is_unspecified() && self.advertise.is_none() {
            true => Err(JoinError::UnspecifiedAddress(self.listen)),
            false => Ok(()),
        }
    }
}

/// The reason why a node could not become a member.
///
/// Nothing was changed locally. If a join request was sent, the cluster may have admitted the node.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    /// The peer port would be reachable from other machines without a secret.
    #[error(transparent)]
    OpenPort(#[from] ExposedPort),
    /// The listen address is a wildcard, and no address is advertised.
    #[error(
        "the peer address {0} is a wildcard that other nodes cannot connect to; set a reachable \
         address with --peer-advertise HOST:PORT"
    )]
    UnspecifiedAddress(SocketAddr),
    /// The peer port could not be bound.
    #[error("cannot listen for other nodes on {address}")]
    Listen {
        /// The listen address.
        address: SocketAddr,
        /// The operating system's error.
        source: io::Error,
    },
    /// The cluster rejected the join request.
    #[error("the cluster rejected the join request: {0}")]
    Refused(Refused),
    /// A running member already has this name and peer address.
    #[error(
        "running node {0} already has this name and peer address; choose a different name and \
         address, or stop that node"
    )]
    AlreadyRunning(NodeId),
    /// The data directory is a copy of that of a running node, whose address is given.
    #[error(
        "this data directory is a copy from the node running at {0}; to add a node, use an empty \
         directory; to move that node here, stop it first and copy its directory again"
    )]
    Copied(String),
    /// The handshake with a member failed, and a retry would fail too.
    #[error("the handshake with {address} failed")]
    Handshake {
        /// The member's address.
        address: String,
        /// The handshake error.
        source: ConnectionError,
    },
    /// No member accepted or rejected the request in time.
    #[error("could not join the cluster within {} s; last result: {last}", JOIN_TIMEOUT.as_secs())]
    TimedOut {
        /// The result of the last attempt.
        last: String,
    },
    /// The node's store could not be read or written.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// Seed nodes were given, but the data directory belongs to a standalone node.
    #[error(
        "this data directory holds the data of a standalone node, which cannot be merged into \
         another cluster; join with an empty directory, or omit --join to start a new cluster"
    )]
    StandaloneData,
}

/// Returns the client address to advertise. A wildcard address is replaced by the host of the peer
/// address.
fn client_address(clients: SocketAddr, peer_address: &str) -> String {
    match peer_address.rsplit_once(':') {
        Some((host, _)) if clients.ip().is_unspecified() => format!("{host}:{}", clients.port()),
        _ => clients.to_string(),
    }
}

/// Announces this node's address to a seed node, by repeated handshakes, until the node has a
/// topology. Without this, two nodes that have both changed address would never find each other.
async fn announce_address(
    address: String,
    config: PeerConfig,
    mut has_topology: watch::Receiver<bool>,
) {
    while timeout(
        ANNOUNCE_INTERVAL,
        has_topology.wait_for(|has_topology| *has_topology),
    )
    .await
    .is_err()
    {
        node_at(&address, &config).await;
    }
}

/// A node that has bound its peer port but has not started its cluster tasks yet.
pub struct Joining {
    listener: PeerListener,
    site: NodeInfo,
    secret: Option<Secret>,
    /// The seed nodes.
    members: Vec<String>,
    /// Whether the node has no store yet.
    is_new: bool,
    fixed: Option<ClusterParams>,
}

impl Joining {
    /// Binds the peer port. If the node has no store yet (`is_new`), also joins through the seed
    /// nodes. `clients` is the address on which the node serves clients.
    ///
    /// # Errors
    /// [`JoinError`] if the settings are invalid, the port cannot be bound, or the join fails.
    pub async fn begin(
        config: MemberConfig,
        clients: SocketAddr,
        is_new: bool,
    ) -> Result<Self, JoinError> {
        config.check()?;
        let address = config.listen;
        ExposedPort::Peers(address).warn(config.secret.is_some());
        let listen = |source| JoinError::Listen { address, source };
        let listener = PeerListener::bind(address).await.map_err(listen)?;
        let bound = listener.address().map_err(listen)?;
        let id = NodeId::new(SystemRandom.next_u64());
        let peer_address = config.advertise.unwrap_or_else(|| bound.to_string());
        let site = NodeInfo {
            name: config.name.unwrap_or_else(|| format!("node-{id}")),
            client_address: client_address(clients, &peer_address),
            peer_address,
            zone: config.zone,
            weight: config.weight,
        };
        let mut joining = Self {
            listener,
            site,
            secret: config.secret,
            members: config.join.clone(),
            is_new,
            fixed: None,
        };
        if is_new && !config.join.is_empty() {
            let start = SystemRandom.next_u64();
            let welcome = joining.request_join(&config.join, id, start).await?;
            joining.fixed = Some(ClusterParams::of(welcome, start));
        }
        Ok(joining)
    }

    /// Returns the cluster parameters for a new store:
    /// [`NodeConfig::joins`](ringwood_node::NodeConfig::joins).
    #[must_use]
    pub fn cluster_params(&self) -> Option<ClusterParams> {
        self.fixed.clone()
    }

    /// Returns the peer address if this node bootstraps a new cluster, which other nodes can then
    /// join.
    #[must_use]
    pub fn bootstrap_address(&self) -> Option<String> {
        let founds = self.is_new && self.members.is_empty();
        founds.then(|| self.site.peer_address.clone())
    }

    async fn request_join(
        &self,
        members: &[String],
        id: NodeId,
        start: u64,
    ) -> Result<BootstrapState, JoinError> {
        let join = JoinRequest(self.site.to_new_node(id, start));
        let config = self.peer_config(None, None, 1);
        let until = Instant::now() + JOIN_TIMEOUT;
        let mut last = String::from("none");
        let mut turns = members.iter().cycle();
        let mut address = turns
            .next()
            .expect("there is at least one seed node")
            .clone();
        while Instant::now() < until {
            let deadline = Instant::now() + RPC_TIMEOUT;
            match join_call(&address, &config, &join, deadline).await {
                Ok(JoinResponse::Accepted(welcome)) => return Ok(*welcome),
                Ok(JoinResponse::Refused(refused)) => return Err(JoinError::Refused(refused)),
                Ok(JoinResponse::MemberRunning(node)) => {
                    return Err(JoinError::AlreadyRunning(node));
                }
                Ok(JoinResponse::Redirect(_, leader)) if leader != address => {
                    address = leader;
                    continue;
                }
                Ok(JoinResponse::RetryLater | JoinResponse::Redirect(..)) => {
                    last = format!("{address} cannot process join requests at the moment");
                }
                Err(source @ ConnectionError::Handshake(_)) => {
                    return Err(JoinError::Handshake { address, source });
                }
                Err(why) => last = format!("{address}: {why}"),
            }
            address.clone_from(turns.next().expect("the cycle is endless"));
            tracing::info!(%last, "retrying the join request");
            sleep(JOIN_RETRY_PAUSE).await;
        }
        Err(JoinError::TimedOut { last })
    }

    fn peer_config(
        &self,
        cluster: Option<ClusterId>,
        node: Option<NodeId>,
        generation: u64,
    ) -> PeerConfig {
        PeerConfig {
            local: Local {
                identity: Identity {
                    cluster,
                    node,
                    name: self.site.name.clone(),
                    address: self.site.peer_address.clone(),
                    generation,
                },
                versions: Versions::OURS,
                secret: self.secret.clone(),
            },
            random: Arc::new(SystemRandom),
        }
    }

    /// Starts the cluster tasks of an open node. They run until the program ends. The node serves
    /// data once it [has a topology](Member::wait_for_topology).
    ///
    /// # Errors
    /// [`JoinError`].
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub async fn member(
        self,
        node: &Node,
        driver: &Arc<ReplicationDriver>,
    ) -> Result<Member, JoinError> {
        if !self.members.is_empty() && !Cluster::is_member(node)? {
            return Err(JoinError::StandaloneData);
        }
        let (opened, site) = (node.clone(), self.site.clone());
        let open = move || Cluster::open(&opened, site, Time::ZERO);
        let started = Instant::now();
        let cluster = spawn_blocking(open)
            .await
            .expect("opening the cluster does not panic")?;
        // INVARIANT cluster-3
        if let Some(address) = cluster.original_address() {
            let config = self.peer_config(None, None, 1);
            let found = timeout(PROBE_TIMEOUT, node_at(&address, &config)).await;
            if found.ok().flatten() == Some(cluster.id()) {
                return Err(JoinError::Copied(address));
            }
        }
        let config = self.peer_config(
            cluster.cluster_id(),
            Some(cluster.id()),
            cluster.generation(),
        );
        let peers = Arc::new(Peers::new(config.clone()));
        for (node, address) in cluster.addresses() {
            peers.set_address(node, &address);
        }
        driver.connect(Arc::clone(&peers));
        let (sender, commands) = mpsc::unbounded_channel();
        let (stopping, stopped) = watch::channel(None);
        let applier = Arc::new(TopologyApplier::new(node.clone()));
        let handler = MemberRpcHandler {
            node: node.clone(),
            driver: Arc::clone(driver),
            commands: sender.clone(),
        };
        let task = ClusterTask {
            cluster,
            peers: Arc::clone(&peers),
            commands,
            sender: sender.clone(),
            applier: Arc::clone(&applier),
            stopped: stopping,
            started,
            waiting: PendingReplies::default(),
        };
        for address in self.members {
            tokio::spawn(announce_address(
                address,
                config.clone(),
                applier.has_topology(),
            ));
        }
        tokio::spawn(self.listener.serve(config, Arc::new(handler)));
        tokio::spawn(Arc::clone(&applier).run());
        let stops = task.stopped.clone();
        tokio::spawn(async move {
            // A node whose cluster task has panicked must stop serving.
            if tokio::spawn(task.run())
                .await
                .is_err_and(|ended| ended.is_panic())
            {
                stops.send_replace(Some(StopReason::Broken));
            }
        });
        let (watched_peers, replaced) = (Arc::clone(&peers), sender.clone());
        tokio::spawn(async move {
            let generation = watched_peers.replaced().await;
            let _ = replaced.send(ClusterCommand::Input(Input::Superseded { generation }));
        });
        Ok(Member {
            node: node.clone(),
            commands: sender,
            peers,
            stopped,
            has_topology: applier.has_topology(),
            started,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_client_address_takes_the_peer_host() {
        for (clients, peers, told) in [
            ("0.0.0.0:7400", "n1.example:7410", "n1.example:7400"),
            ("[::]:7400", "[2001:db8::1]:7410", "[2001:db8::1]:7400"),
            ("127.0.0.1:7400", "n1.example:7410", "127.0.0.1:7400"),
        ] {
            assert_eq!(client_address(clients.parse().unwrap(), peers), told);
        }
    }
}
