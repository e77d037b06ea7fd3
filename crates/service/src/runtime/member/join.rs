//! The way into a cluster: listen, ask a member where there is one to join, and open the node.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ringwood_env::{Random, SystemRandom};
use ringwood_node::{
    Cluster, ClusterInput as Input, Fixed, Join, Joined, Node, OpenError, Site, Stopped, Welcome,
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
use super::host::{Host, Learner, Mail, Waiting};
use super::owner::Asked;
use crate::auth::OpenPort;
use crate::peer::{Broken, PeerConfig, PeerListener, Peers, join_call, node_at};
use crate::runtime::replication::Ring;

/// How long members are asked, while none of them can say yes or no.
const ASK_FOR: Duration = Duration::from_secs(60);
/// How long one of them has.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(200);
const KNOCK_EVERY: Duration = Duration::from_secs(1);
/// How long a node has to say that it runs.
const LIVES_WITHIN: Duration = Duration::from_secs(2);

/// How a node is to be a member of a cluster.
#[derive(Clone, Debug)]
pub struct MemberConfig {
    /// Where it listens to other nodes.
    pub listen: SocketAddr,
    /// Where others reach that, if not there.
    pub advertise: Option<String>,
    /// Members that may be asked to join, `host:port` each. Once it has, it looks for its cluster there too.
    pub join: Vec<String>,
    /// What people call it: 1 to 63 of `a`–`z`, `0`–`9`, `.`, `_` and `-`. `None`: made up from its id.
    pub name: Option<String>,
    /// What fails together with it; empty for none.
    pub zone: String,
    /// Its part of everything, relative to the others'; 100 is usual.
    pub weight: u32,
    /// What all nodes of the cluster must know. None: everybody who reaches this node may join, and do everything.
    pub secret: Option<Secret>,
    /// Whether that may be so from other machines.
    pub insecure: bool,
}

impl MemberConfig {
    /// Checks what [`Joining::begin`] refuses whatever the system says.
    ///
    /// # Errors
    /// [`JoinError::OpenPort`], [`JoinError::Everywhere`].
    pub fn check(&self) -> Result<(), JoinError> {
        OpenPort::Peers(self.listen).check(self.secret.is_some(), self.insecure)?;
        match self.listen.ip().is_unspecified() && self.advertise.is_none() {
            true => Err(JoinError::Everywhere(self.listen)),
            false => Ok(()),
        }
    }
}

/// Why a node is no member. Nothing was changed, but where a member was asked: it may count this node in.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    /// Everybody who reaches the address could do everything.
    #[error(transparent)]
    OpenPort(#[from] OpenPort),
    /// Other nodes would not know where to reach it.
    #[error(
        "{0} stands for all addresses of this machine, and is none that other nodes could reach: say which they are to \
         use with --peer-advertise HOST:PORT"
    )]
    Everywhere(SocketAddr),
    /// The system does not give the address.
    #[error("cannot listen to other nodes on {address}: {source}")]
    Listen {
        /// Where.
        address: SocketAddr,
        /// The system's answer.
        source: io::Error,
    },
    /// The cluster does not take it.
    #[error("the cluster refuses this node: {0}")]
    Refused(Refused),
    /// There is such a node, and it lives.
    #[error(
        "a member has this name and peer address, and answers there (node {0}): give this one others, or stop that one"
    )]
    Lives(NodeId),
    /// Its directory is a copy of that of a node which runs.
    #[error(
        "this data directory is a copy of that of a node which runs, and answers at {0}: to start another node, give it an \
         empty one; to move that one here, stop it first, and copy its directory then"
    )]
    Copied(String),
    /// A member does not speak to it, and will not later either.
    #[error("{address} does not take this node for one of its own: {source}")]
    Stranger {
        /// Which.
        address: String,
        /// Why.
        source: Broken,
    },
    /// Nobody could say yes or no.
    #[error("no member could be asked to join in {} s; the last answer: {last}", ASK_FOR.as_secs())]
    Nobody {
        /// What was heard last.
        last: String,
    },
    /// The node's own store cannot be read or written.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// It was to join a cluster, and its store is one of its own.
    #[error(
        "this data directory holds data of a node of its own, which cannot be brought into another cluster: join with an \
         empty directory, or leave out --join to make this node the first of a new cluster"
    )]
    OwnData,
}

/// Where clients on other machines find a node: where other nodes do, if it serves clients on all its addresses.
fn client_address(clients: SocketAddr, peer_address: &str) -> String {
    match peer_address.rsplit_once(':') {
        Some((host, _)) if clients.ip().is_unspecified() => format!("{host}:{}", clients.port()),
        _ => clients.to_string(),
    }
}

/// Says where this node is to whoever listens at an address, for as long as it has not heard from its cluster: both may have
/// moved, and look for each other where they were.
async fn knock(address: String, config: PeerConfig, mut knows: watch::Receiver<bool>) {
    while timeout(KNOCK_EVERY, knows.wait_for(|knows| *knows))
        .await
        .is_err()
    {
        node_at(&address, &config).await;
    }
}

/// A node on its way into its cluster.
pub struct Joining {
    listener: PeerListener,
    site: Site,
    secret: Option<Secret>,
    /// Whom it was told to join.
    members: Vec<String>,
    /// Whether there is no store yet.
    is_new: bool,
    fixed: Option<Fixed>,
}

impl Joining {
    /// Listens, and where there is no store yet (`is_new`) asks members to join. `clients`: where it serves those.
    ///
    /// # Errors
    /// [`JoinError`].
    pub async fn begin(
        config: MemberConfig,
        clients: SocketAddr,
        is_new: bool,
    ) -> Result<Self, JoinError> {
        config.check()?;
        let address = config.listen;
        OpenPort::Peers(address).warn(config.secret.is_some());
        let listen = |source| JoinError::Listen { address, source };
        let listener = PeerListener::bind(address).await.map_err(listen)?;
        let bound = listener.address().map_err(listen)?;
        let id = NodeId::new(SystemRandom.next_u64());
        let peer_address = config.advertise.unwrap_or_else(|| bound.to_string());
        let site = Site {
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
            let welcome = joining.ask(&config.join, id, start).await?;
            joining.fixed = Some(Fixed::of(welcome, start));
        }
        Ok(joining)
    }

    /// What the node's store is to be made with: [`NodeConfig::joins`](ringwood_node::NodeConfig::joins).
    #[must_use]
    pub fn fixed(&self) -> Option<Fixed> {
        self.fixed.clone()
    }

    /// Where others can join the cluster that this node is the first of, when it has none yet and joins nobody.
    #[must_use]
    pub fn founds(&self) -> Option<String> {
        let founds = self.is_new && self.members.is_empty();
        founds.then(|| self.site.peer_address.clone())
    }

    async fn ask(&self, members: &[String], id: NodeId, start: u64) -> Result<Welcome, JoinError> {
        let join = Join(self.site.as_new(id, start));
        let config = self.peer_config(None, None, 1);
        let until = Instant::now() + ASK_FOR;
        let mut last = String::from("none");
        let mut turns = members.iter().cycle();
        let mut address = turns.next().expect("there are some").clone();
        while Instant::now() < until {
            let deadline = Instant::now() + ANSWER_WITHIN;
            match join_call(&address, &config, &join, deadline).await {
                Ok(Joined::Welcome(welcome)) => return Ok(*welcome),
                Ok(Joined::Refused(refused)) => return Err(JoinError::Refused(refused)),
                Ok(Joined::Lives(node)) => return Err(JoinError::Lives(node)),
                Ok(Joined::Ask(_, leader)) if leader != address => {
                    address = leader;
                    continue;
                }
                Ok(Joined::NotNow | Joined::Ask(..)) => {
                    last = format!("{address} cannot decide it now");
                }
                Err(source @ Broken::Handshake(_)) => {
                    return Err(JoinError::Stranger { address, source });
                }
                Err(why) => last = format!("{address}: {why}"),
            }
            address.clone_from(turns.next().expect("it has no end"));
            tracing::info!(%last, "asking again to join");
            sleep(PAUSE).await;
        }
        Err(JoinError::Nobody { last })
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

    /// Makes an open node a member, from now on until the program ends. It serves data once it [knows its
    /// cluster](Member::has_heard).
    ///
    /// # Errors
    /// [`JoinError`].
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub async fn member(self, node: &Node, ring: &Arc<Ring>) -> Result<Member, JoinError> {
        if !self.members.is_empty() && !Cluster::is_member(node)? {
            return Err(JoinError::OwnData);
        }
        let (opened, site) = (node.clone(), self.site.clone());
        let open = move || Cluster::open(&opened, site, Time::ZERO);
        let began = Instant::now();
        let cluster = spawn_blocking(open).await.expect("it does not panic")?;
        // INVARIANT cluster-3
        if let Some(address) = cluster.original() {
            let config = self.peer_config(None, None, 1);
            let found = timeout(LIVES_WITHIN, node_at(&address, &config)).await;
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
            peers.set(node, &address);
        }
        ring.connect(Arc::clone(&peers));
        let (sender, mail) = mpsc::unbounded_channel();
        let (stopping, stopped) = watch::channel(None);
        let learner = Arc::new(Learner::new(node.clone()));
        let asked = Asked {
            node: node.clone(),
            ring: Arc::clone(ring),
            mail: sender.clone(),
        };
        let host = Host {
            cluster,
            peers: Arc::clone(&peers),
            mail,
            sender: sender.clone(),
            learner: Arc::clone(&learner),
            stopped: stopping,
            began,
            waiting: Waiting::default(),
        };
        for address in self.members {
            tokio::spawn(knock(address, config.clone(), learner.knows()));
        }
        tokio::spawn(self.listener.serve(config, Arc::new(asked)));
        tokio::spawn(Arc::clone(&learner).run());
        let stops = host.stopped.clone();
        tokio::spawn(async move {
            // Whoever has no part in the cluster any more must not answer for it.
            if tokio::spawn(host.run())
                .await
                .is_err_and(|ended| ended.is_panic())
            {
                stops.send_replace(Some(Stopped::Broken));
            }
        });
        let (peers_told, replaced) = (Arc::clone(&peers), sender.clone());
        tokio::spawn(async move {
            let generation = peers_told.replaced().await;
            let _ = replaced.send(Mail::Input(Input::Superseded { generation }));
        });
        Ok(Member {
            node: node.clone(),
            mail: sender,
            peers,
            stopped,
            knows: learner.knows(),
            began,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_told_an_address_that_is_one() {
        for (clients, peers, told) in [
            ("0.0.0.0:7400", "n1.example:7410", "n1.example:7400"),
            ("[::]:7400", "[2001:db8::1]:7410", "[2001:db8::1]:7400"),
            ("127.0.0.1:7400", "n1.example:7410", "127.0.0.1:7400"),
        ] {
            assert_eq!(client_address(clients.parse().unwrap(), peers), told);
        }
    }
}
