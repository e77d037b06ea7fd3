//! Lets a member whose store is beyond healing start again as an empty node.
//!
//! A member keeps the addresses of some peers outside its store. If it cannot open the store, or finds
//! damage in its own records, it asks them whether its data exists elsewhere. It then moves the store
//! into a subdirectory, and joins like a node that has lost its disk. Nothing is deleted.
//!
//! # Invariants
//! The numbers in parentheses refer to `docs/internals/invariants.md`.
//!
//! - `rebuild-1` (21): a store is set aside only after enough other nodes have just shown that they
//!   serve and know of no damage. Two damaged nodes therefore never vouch for each other.

mod aside;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use ringwood_control::topology::FLOOR_PROTOCOL;
use ringwood_env::SystemRandom;
use ringwood_lsm::Options;
use ringwood_node::rebuild_obstacle;
use ringwood_types::{ClusterId, NodeId};
use ringwood_wire::handshake::{Identity, Local};
use ringwood_wire::{Kind, RpcRequest, Versions, encoded_fields};
use tokio::time::{Instant, sleep};

use super::MemberConfig;
use super::record_file::{Membership, RecordFile};
use crate::peer::{PeerConfig, VersionFloor, join_call};
use crate::runtime::faults::Fault;
use crate::runtime::member::Member;
use crate::runtime::replication::ReplicationDriver;
use crate::task::spawn_blocking;

const PAUSE: Duration = Duration::from_secs(1);
const RPC_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a node without a store asks. After a power failure, its peers may still be starting.
const PATIENCE: Duration = Duration::from_secs(30);
const PEERS_MAX: usize = 16;

/// The automatic rebuild of one member.
#[derive(Clone, Debug)]
pub struct Rebuild {
    config: MemberConfig,
    engine: Options,
}

/// Asks whether the cluster can do without the data of `node`. The answer is the obstacle, if any.
#[derive(Clone, Copy, Debug)]
pub(in crate::runtime::member) struct RebuildRequest {
    cluster: ClusterId,
    node: NodeId,
}

encoded_fields!(RebuildRequest { cluster, node });

impl RpcRequest for RebuildRequest {
    type Answer = Option<String>;
    const KIND: Kind = Kind::RebuildRequest;
    const ANSWER: Kind = Kind::RebuildVerdict;
}

impl Rebuild {
    /// The start of the names of the subdirectories that hold damaged stores.
    pub const DIRECTORY_PREFIX: &str = aside::PREFIX;

    /// Prepares for the member with this store, and completes a move that a crash has interrupted.
    ///
    /// # Errors
    /// If that move fails.
    pub fn new(config: &MemberConfig, engine: &Options) -> io::Result<Self> {
        aside::resume(engine)?;
        Ok(Self {
            config: config.clone(),
            engine: engine.clone(),
        })
    }

    /// Returns whether the directory records other members of its cluster. The store may be damaged.
    #[must_use]
    pub fn has_peers(engine: &Options) -> bool {
        let membership = RecordFile::new(engine).load_membership();
        membership.is_some_and(|one| !one.peers.is_empty())
    }

    /// Keeps the addresses of the peers on disk, and reports stores that were set aside.
    ///
    /// If `is_enabled`, completes once the running node needs a rebuild and its cluster agrees.
    pub fn watch<'a>(&'a self, member: &'a Member, is_enabled: bool) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let (mut stored, mut obstacle) = (None, None);
            let _ = member.has_topology.clone().wait_for(|has| *has).await;
            let mut is_aside = true;
            loop {
                if is_aside {
                    let engine = self.engine.clone();
                    is_aside = matches!(
                        spawn_blocking(move || aside::count(&engine)).await,
                        Ok(Ok(1..))
                    );
                    member.node.note_store_aside(is_aside);
                }
                let current = membership(member);
                if let Some(new) = current.clone().filter(|_| current != stored) {
                    let file = RecordFile::new(&self.engine);
                    let written = spawn_blocking(move || file.store_membership(&new).map(|()| new));
                    stored = written.await.ok().and_then(Result::ok);
                }
                if let Some(stored) = stored
                    .as_ref()
                    .filter(|_| is_enabled && member.node.damage().needs_rebuild())
                {
                    let Err(why) = self.confirm_when_delivered(member, stored).await else {
                        return;
                    };
                    if obstacle.replace(why.clone()).as_ref() != Some(&why) {
                        tracing::warn!("this node cannot rebuild itself yet: {why}");
                    }
                }
                sleep(PAUSE).await;
            }
        })
    }

    /// Waits for up to 30 seconds until the cluster confirms that this node's data exists elsewhere.
    ///
    /// # Errors
    /// The reason why the node must keep its store.
    pub fn confirm(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let known = RecordFile::new(&self.engine).load_membership();
            let known = known.filter(|known| !known.peers.is_empty());
            let known = known.ok_or("it has no record of other members")?;

            aside::check_room(&self.engine)?;
            let deadline = Instant::now() + PATIENCE;
            loop {
                match self.confirm_once(&known).await {
                    Err(_) if Instant::now() < deadline => sleep(PAUSE).await,
                    outcome => {
                        return outcome.map_err(|why| {
                            format!("{why}. Start the other nodes, and then this one again")
                        });
                    }
                }
            }
        })
    }

    /// Durably moves the closed store into a new subdirectory, and returns its path.
    ///
    /// # Errors
    /// If the store is in use or a file cannot be moved. The next start continues.
    pub fn set_aside(&self) -> io::Result<PathBuf> {
        aside::move_store(&self.engine)
    }

    /// Gives the writes that this node holds for others some time to leave, once those others run.
    async fn confirm_when_delivered(
        &self,
        member: &Member,
        known: &Membership,
    ) -> Result<(), String> {
        let (node, deadline) = (&member.node, Instant::now() + PATIENCE);
        loop {
            self.confirm_once(known).await?;
            if node.hints().backlog().count + node.intents().backlog().count == 0
                || Instant::now() >= deadline
            {
                return Ok(());
            }
            sleep(PAUSE).await;
        }
    }

    async fn confirm_once(&self, known: &Membership) -> Result<(), String> {
        let engine = self.engine.clone();
        let room = spawn_blocking(move || aside::check_room(&engine)).await;
        room.map_err(|panic| panic.to_string())??;
        let request = RebuildRequest {
            cluster: known.cluster,
            node: known.node,
        };
        let config = PeerConfig {
            local: Local {
                identity: Identity {
                    cluster: None,
                    node: None,
                    name: known.name.clone(),
                    address: String::new(),
                    generation: 1,
                },
                versions: Versions::OURS,
                secret: None,
            },
            secret: self.config.secret.clone(),
            random: Arc::new(SystemRandom),
            floor: VersionFloor::default(),
            tls: self.config.tls.clone(),
        };
        for address in known.peers.iter().chain(&self.config.join) {
            if let Ok(obstacle) =
                join_call(address, &config, &request, Instant::now() + RPC_TIMEOUT).await
            {
                return obstacle.map_or(Ok(()), Err);
            }
        }
        Err("no serving member responds".to_owned())
    }
}

impl Member {
    /// INVARIANT rebuild-1. Returns `None` if another member must answer.
    pub(in crate::runtime::member) async fn judge_rebuild(
        &self,
        request: RebuildRequest,
        driver: &ReplicationDriver,
    ) -> Option<Option<String>> {
        self.node
            .view()
            .filter(|_| self.peers.cluster() == Some(request.cluster))?;
        let known =
            self.inspect(|cluster| Some((cluster.topology()?.clone(), cluster.status().members)));
        let ((topology, members), me) = (known.await??, self.node.identity().node);
        let active = topology
            .nodes()
            .filter(|one| one.state.is_active())
            .map(|one| one.id);
        let all = Vec::from_iter(active.filter(|&node| node != request.node));
        let others = Vec::from_iter(all.iter().copied().filter(|&node| node != me));
        let (reports, mut faults, mut witnesses) = tokio::join!(
            self.reports(&all),
            self.faults(&others),
            self.shards(&others)
        );
        faults.push((me, Ok(Fault::find(&self.node, &driver.disk_monitor, None))));
        witnesses.extend(driver.strong.report().await.map(|report| (me, report)));
        let is_harmless =
            |fault: &Fault| !matches!(fault, Fault::Damage { .. } | Fault::DiskHung { .. });
        for (node, faults) in faults {
            let serves = reports
                .get(&node)
                .is_some_and(|report| report.trouble().is_none());
            if !serves || !faults.is_ok_and(|faults| faults.iter().all(is_harmless)) {
                witnesses.remove(&node);
            }
        }
        Some(rebuild_obstacle(
            &topology,
            members.voters(),
            request.node,
            &witnesses,
        ))
    }
}

fn membership(member: &Member) -> Option<Membership> {
    let (view, node) = (member.node.view()?, member.node.identity().node);
    let others = view
        .nodes()
        .iter()
        .filter(|one| one.id != node && one.state.is_active());
    Some(Membership {
        cluster: member.peers.cluster()?,
        node,
        name: view.node(node)?.name.clone(),
        peers: others
            .take(PEERS_MAX)
            .map(|one| one.peer_address.clone())
            .collect(),
        protocol: Some(view.protocol()).filter(|&protocol| protocol > FLOOR_PROTOCOL),
    })
}
