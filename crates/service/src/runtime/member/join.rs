//! Start-up of a cluster member: binds the peer port, joins or founds a cluster through seed nodes,
//! and starts the background tasks.
//!
//! Start-up has two steps because a new node needs the cluster's parameters before it can create
//! its store. [`Joining::begin`] obtains them, the caller opens the node, and [`Joining::member`]
//! starts the tasks.
//!
//! `discovery` runs the bootstrap election and sends the join request. It reaches other nodes
//! through `seeds`, and keeps its progress in `record_file`. `rebuild` lets a member with a
//! damaged store start again as an empty node. `successor` keeps the old directory of a rebuilt node
//! from starting. `floor` keeps a node away from a cluster of an old release.

mod config;
mod demands;
mod discovery;
mod error;
mod floor;
mod rebuild;
mod record_file;
mod seeds;
mod successor;

use std::io;
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use ringwood_control::bootstrap::{Phase, Record};
use ringwood_control::topology::{FLOOR_PROTOCOL, NewNode};
use ringwood_env::{Random, SystemRandom};
use ringwood_lsm::Options;
use ringwood_node::{
    Cluster, ClusterInput as Input, ClusterParams, Node, NodeConfig, NodeInfo, StopReason,
};
use ringwood_protocol::Time;
use ringwood_types::{ClusterId, NodeId};
use ringwood_wire::Versions;
use ringwood_wire::handshake::{self, Identity, Local};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};

use super::Member;
use super::anti_entropy::run_intent_tasks;
use super::cluster_task::{ClusterTask, PendingReplies};
use super::command::ClusterCommand;
use super::rpc_handler::MemberRpcHandler;
use super::shipping::ShippingDriver;
use super::task_driver::TaskDriver;
use super::topology_applier::TopologyApplier;
use crate::peer::{
    PeerConfig, PeerListener, PeerSecret, Peers, Relay, VersionFloor, find_detours, node_at,
    version_at,
};
use crate::runtime::replication::ReplicationDriver;
use crate::runtime::strong::ClusterLink;
use crate::task::{spawn, spawn_blocking};
use crate::tls::PeerTls;

pub use config::MemberConfig;
pub use error::JoinError;
pub use rebuild::Rebuild;

use discovery::Discovery;
use record_file::{Progress, RecordFile};
use seeds::Seeds;

/// Timeout of the check whether the original of a copied data directory is still running.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// A node that has bound its peer port but has not started its cluster tasks yet.
pub struct Joining {
    listener: PeerListener,
    site: NodeInfo,
    merge_after: Option<Duration>,
    secret: Option<PeerSecret>,
    tls: Option<PeerTls>,
    seeds: Seeds,
    file: RecordFile,
    /// Whether the node has no store yet.
    is_new: bool,
    params: Option<ClusterParams>,
    /// This node and its voters, if it has won the bootstrap election.
    founders: Option<(NewNode, Vec<NewNode>)>,
    /// The control plane and the origin of its time, once the start is recorded.
    opened: Option<(Cluster, Instant)>,
}

impl Joining {
    /// The files that a node keeps in its data directory before it has a store.
    pub const FILES: [&str; 6] = record_file::NAMES;

    /// Durably permits a node without seeds to found a cluster alone in `data_dir`. The permission is
    /// a file in that directory, so it does not outlive the disk.
    ///
    /// # Errors
    /// If the directory or the file cannot be created.
    pub fn permit_new_cluster(data_dir: &Path) -> io::Result<()> {
        RecordFile::new(&Options::new(data_dir)).mark_new_cluster()
    }

    /// Binds the peer port. If the node has no store yet (`is_new`), also joins through the seed
    /// nodes, or is elected to found a cluster. `clients` is the address on which the node serves
    /// clients, and `store` is the configuration with which it will be opened.
    ///
    /// With [`MemberConfig::bootstrap_expect`] or without seeds, this waits for other nodes without a
    /// time limit, unless [`Self::permit_new_cluster`] was called.
    ///
    /// # Errors
    /// [`JoinError`] if the settings are invalid, the port cannot be bound, or the join fails.
    pub async fn begin(
        mut config: MemberConfig,
        clients: SocketAddr,
        store: &NodeConfig,
        is_new: bool,
    ) -> Result<Self, JoinError> {
        config.check()?;
        let address = config.listen;
        config.warn();
        let listen = |source| JoinError::Listen { address, source };
        let listener = PeerListener::bind(address).await.map_err(listen)?;
        let listener = listener.with_allow_list(config.allow_from.clone());
        let bound = listener.address().map_err(listen)?;
        let mut seeds = Seeds::new(config.join.clone(), bound, config.advertise.as_deref());
        let expect = config.bootstrap_expect.map_or(0, NonZeroU32::get);
        let peer_address = match &config.advertise {
            Some(address) => address.clone(),
            None => seeds.own_address(expect).await,
        };
        let file = RecordFile::new(&store.engine);
        // A former member must return to its cluster under its name, even if it was the founder.
        if let Some(former) = is_new.then(|| file.load_membership()).flatten() {
            config.name.get_or_insert(former.name);
            seeds.add(former.peers);
        }
        // A node without seeds may be a member that has lost its disk. The exception is a node on
        // port 0, whose new address no member could know.
        let discovers = is_new && !(seeds.is_empty() && address.port() == 0);
        let _lock = discovers.then(|| file.lock()).transpose()?;
        let mut progress = file.load()?.unwrap_or_else(|| Progress {
            record: Record::new(
                NodeId::new(SystemRandom.next_u64()),
                SystemRandom.next_u64(),
            ),
            welcome: None,
        });
        let site = config.node_info(progress.record.id, peer_address, clients);
        let me = site.to_new_node(progress.record.id, progress.record.start);
        let mut joining = Self {
            listener,
            site,
            merge_after: config.merge_after,
            secret: config.secret,
            tls: config.tls,
            seeds,
            file,
            is_new,
            params: None,
            founders: None,
            opened: None,
        };
        // The check replays the write-ahead log, which would double the time of a start after a crash.
        if !is_new && !joining.file.is_known_to_be_upgraded() {
            floor::check_store(&store.engine, &joining.peer_config(None, None, 1)).await?;
        }
        if discovers && !progress.is_complete() {
            let peers = joining.peer_config(None, None, 1);
            let (seeds, file) = (&mut joining.seeds, &joining.file);
            let discovery =
                Discovery::new(me.clone(), expect, seeds, store, progress.record, peers);
            progress = discovery.run(&joining.listener, seeds, file).await?;
        }
        // A crash may have left a store without an identity, so this also applies to an old store.
        // A store that has an identity ignores the parameters.
        if let Some(welcome) = progress.welcome {
            joining.params = Some(ClusterParams::of(welcome, me.start));
        } else if let Phase::Founding { voters } = progress.record.phase
            // A first node founds its cluster when it opens the store, as a standalone node does.
            && !(voters.is_empty() && joining.seeds.is_empty())
        {
            joining.params = Some(Cluster::founding_params(store, &me));
            joining.founders = Some((me, voters));
        }
        Ok(joining)
    }

    /// Returns the cluster parameters for a new store: [`NodeConfig::joins`].
    #[must_use]
    pub fn cluster_params(&self) -> Option<ClusterParams> {
        self.params.clone()
    }

    /// Returns the peer address if this node bootstraps a new cluster on its own, which other nodes
    /// can then join.
    #[must_use]
    pub fn bootstrap_address(&self) -> Option<String> {
        let founds = self.is_new && self.seeds.is_empty() && self.params.is_none();
        founds.then(|| self.site.peer_address.clone())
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
                secret: None,
            },
            secret: self.secret.clone(),
            random: Arc::new(SystemRandom),
            floor: VersionFloor::default(),
            tls: self.tls.clone(),
        }
    }

    /// Durably records this start in the node's store. [`Self::member`] does that too; a caller that
    /// does it first can wait for disk space before it creates a server.
    ///
    /// # Errors
    /// [`JoinError`].
    pub async fn record_start(&mut self, node: &Node) -> Result<(), JoinError> {
        self.opened = Some(self.open_cluster(node).await?);
        Ok(())
    }

    async fn open_cluster(&mut self, node: &Node) -> Result<(Cluster, Instant), JoinError> {
        if !self.seeds.is_empty() && !Cluster::is_member(node)? {
            return Err(JoinError::StandaloneData);
        }
        demands::refresh(node, &self.peer_config(None, None, 1)).await?;
        let (opened, site) = (node.clone(), self.site.clone());
        let (file, founders) = (self.file.clone(), self.founders.take());
        let voters = founders.as_ref().map_or(&[][..], |(_, voters)| voters);
        let protocol = common_protocol(voters, &self.peer_config(None, None, 1)).await;
        let open = move || {
            if let Some((founder, voters)) = founders {
                Cluster::found(&opened, founder, &voters, protocol)?;
            }
            let cluster = Cluster::open(&opened, site, Time::ZERO)?;
            // ORDER: the record goes once the store holds the membership, and before the node serves.
            file.remove()?;
            Ok::<_, JoinError>(cluster)
        };
        let started = Instant::now();
        let cluster = spawn_blocking(open)
            .await
            .expect("opening the cluster does not panic")?;
        Ok((cluster, started))
    }

    /// Starts the cluster tasks of an open node. They run until the program ends. The node serves
    /// data once it [has a topology](Member::wait_for_topology).
    ///
    /// # Errors
    /// [`JoinError`].
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn member<'a>(
        self,
        node: &'a Node,
        driver: &'a Arc<ReplicationDriver>,
    ) -> BoxFuture<'a, Result<Member, JoinError>> {
        // Without the box, the tasks that serve peers would be compiled in the caller's crate, which
        // may be unoptimised (decision 152).
        Box::pin(self.start_member(node, driver))
    }

    async fn start_member(
        mut self,
        node: &Node,
        driver: &Arc<ReplicationDriver>,
    ) -> Result<Member, JoinError> {
        let (cluster, started) = match self.opened.take() {
            Some(opened) => opened,
            None => self.open_cluster(node).await?,
        };
        // INVARIANT cluster-3
        if let Some(address) = cluster.original_address() {
            let config = self.peer_config(None, None, 1);
            let found = timeout(PROBE_TIMEOUT, node_at(&address, &config)).await;
            if found.ok().flatten() == Some(cluster.id()) {
                return Err(JoinError::Copied(address));
            }
        }
        successor::check(&cluster, self.peer_config(None, None, 1)).await?;
        let config = self.peer_config(
            cluster.cluster_id(),
            Some(cluster.id()),
            cluster.generation(),
        );
        config.floor.require_newest(cluster.awaits_floor());
        let peers = Peers::with_queue_bytes(config.clone(), driver.queue_bytes);
        let peers = Arc::new(peers.restricted_to(node.admitted_peers().clone()));
        for (node, address) in cluster.addresses() {
            peers.set_address(node, &address);
        }
        driver.connect(Arc::clone(&peers));
        let (sender, commands) = mpsc::unbounded_channel();
        driver.strong.connect(ClusterLink {
            peers: Arc::clone(&peers),
            propose: Box::new(ClusterCommand::proposer(sender.clone())),
        });
        let (stopping, stopped) = watch::channel(None);
        let applier = Arc::new(TopologyApplier::new(node.clone(), Arc::clone(driver)));
        let (backup_sender, backup_requests) = mpsc::unbounded_channel();
        let shipping = ShippingDriver::new(node.clone(), Arc::clone(&peers));
        spawn(shipping.clone().run(stopped.clone()));
        let member = Member {
            allow_from: self.listener.allow_list().clone(),
            merge_after: self.merge_after,
            node: node.clone(),
            commands: sender.clone(),
            peers: Arc::clone(&peers),
            stopped: stopped.clone(),
            has_topology: applier.has_topology(),
            backup_requests: Arc::new(tokio::sync::Mutex::new(backup_requests)),
            started,
        };
        let inner = MemberRpcHandler {
            member: member.clone(),
            peers: Arc::clone(&peers),
            shipping,
            backup_requests: backup_sender,
            node: node.clone(),
            driver: Arc::clone(driver),
            commands: sender.clone(),
        };
        let handler = Relay {
            me: cluster.id(),
            peers: Arc::clone(&peers),
            inner,
        };
        spawn(find_detours(Arc::clone(&peers)));
        let task = ClusterTask {
            cluster,
            tasks: Arc::new(TaskDriver {
                node: node.clone(),
                peers: Arc::clone(&peers),
                scheduler: Arc::clone(&driver.scheduler),
                commands: sender.clone(),
            }),
            commands,
            applier: Arc::clone(&applier),
            stopped: stopping,
            started,
            waiting: PendingReplies::default(),
        };
        spawn(self.seeds.announce(config.clone(), applier.has_topology()));
        spawn(self.listener.serve(config, Arc::new(handler)));
        spawn(Arc::clone(&applier).run());
        spawn(run_intent_tasks(
            node.clone(),
            Arc::clone(driver),
            stopped.clone(),
        ));
        let stops = task.stopped.clone();
        spawn(async move {
            // A node whose cluster task has panicked must stop serving.
            if spawn(task.run()).await.is_err_and(|ended| ended.is_panic()) {
                stops.send_replace(Some(StopReason::Broken));
            }
        });
        let (watched_peers, replaced) = (Arc::clone(&peers), sender.clone());
        spawn(async move {
            let generation = watched_peers.replaced().await;
            let _ = replaced.send(ClusterCommand::Input(Input::Superseded { generation }));
        });
        Ok(member)
    }
}

/// Returns the newest protocol version that this node and all `voters` are known to support.
async fn common_protocol(voters: &[NewNode], config: &PeerConfig) -> u16 {
    let mut common = Versions::OURS.newest();
    for voter in voters {
        let version = timeout(handshake::TIMEOUT, version_at(&voter.peer_address, config)).await;
        common = common.min(version.ok().flatten().unwrap_or(FLOOR_PROTOCOL));
    }
    common
}
