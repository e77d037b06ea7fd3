//! How a store becomes a member of a cluster: as its first node, or as one that joins; and how it comes back.
//!
//! A store of a node that was alone is taken as it is: nothing of it is written anew.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ringwood_lsm::{Batch, Durability, Keyspace};
use ringwood_protocol::Time;
use ringwood_protocol::consensus::Tuning;
use ringwood_protocol::handoff::Handoff;
use ringwood_protocol::membership::{self, Detector};
use ringwood_protocol::topology::{
    Command, CommandId, NewNode, Node as TopologyNode, NodeChange, Origin, Request, Settings,
    Topology,
};
use ringwood_protocol::transfer::Throttle;
use ringwood_types::{ClusterId, NodeId};

use super::clock_skew::Clocks;
use super::incarnation_gc::Settling;
use super::moves::Moves;
use super::proposals::Proposals;
use super::reconciler::Duties;
use super::repairs::Repairs;
use super::rollback_check::Recall;
use super::scrubs::Audits;
use super::tombstone_gc::Purges;
use super::{Cluster, TICK};
use crate::bootstrap_state::Welcome;
use crate::error::OpenError;
use crate::identity::boot_ids::Starts;
use crate::identity::draw_cluster;
use crate::metadata::{Metadata, MetadataLog};
use crate::node::Node;
use crate::offline::force_new_cluster::check_is_all_there;

/// What others are told of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Site {
    /// What people call it: 1 to 63 of `a`–`z`, `0`–`9`, `.`, `_` and `-`.
    pub name: String,
    /// Where other nodes reach it.
    pub peer_address: String,
    /// Where clients reach it.
    pub client_address: String,
    /// What fails together with it; empty for none.
    pub zone: String,
    /// Its part of everything, relative to the others'; 100 is usual.
    pub weight: u32,
}

impl Site {
    /// As it is told to a cluster.
    #[must_use]
    pub fn as_new(&self, id: NodeId, start: u64) -> NewNode {
        NewNode {
            id,
            name: self.name.clone(),
            peer_address: self.peer_address.clone(),
            client_address: self.client_address.clone(),
            zone: self.zone.clone(),
            weight: self.weight,
            start,
        }
    }

    /// What the cluster does not know yet.
    pub(super) fn change(&self, known: &TopologyNode) -> Option<NodeChange> {
        let other = |ours: &String, theirs: &String| (ours != theirs).then(|| ours.clone());
        let change = NodeChange {
            peer_address: other(&self.peer_address, &known.peer_address),
            client_address: other(&self.client_address, &known.client_address),
            zone: other(&self.zone, &known.zone),
            weight: (self.weight != known.weight).then_some(self.weight),
        };
        (change != NodeChange::default()).then_some(change)
    }
}

/// The times of failure detection, as they are set for the cluster.
pub(super) const fn tuning(settings: &Settings) -> membership::Tuning {
    membership::Tuning {
        gossip_interval: Duration::from_millis(settings.gossip_interval_ms),
        suspicion_threshold: Duration::from_millis(settings.suspicion_threshold_ms),
        down_threshold: Duration::from_millis(settings.down_threshold_ms),
        permanent_failure_threshold: Duration::from_millis(settings.permanent_failure_threshold_ms),
    }
}

impl Cluster {
    /// Whether a node's store belongs to a cluster already.
    ///
    /// # Errors
    /// As reads do.
    pub fn is_member(node: &Node) -> Result<bool, OpenError> {
        let system = node.shared.store.system();
        Ok(has_log(system)? || Welcome::load(system)?.is_some())
    }

    /// What a node that belongs to no cluster looks like as one of its own. It wants no more replicas than it has.
    #[must_use]
    pub fn of_one(node: &Node, site: &Site) -> Topology {
        let mut topology = Topology::bootstrap(origin(node, site, 0, ClusterId::new(0)));
        let before = *topology.settings();
        let after = Settings {
            replicas: 1,
            ..before
        };
        let id = CommandId {
            proposer: node.identity().node,
            number: 1,
        };
        let command = Command::SetSettings { before, after };
        let settled = topology.apply(&Request { id, command });
        debug_assert!(settled.is_ok(), "one replica is sound: {settled:?}");
        topology
    }

    /// This node's part in its cluster, another start of it. Where its store belongs to none yet, it is the first
    /// node of a new one, or a node that was welcomed ([`Fixed::of`](crate::Fixed::of)). Durable on return.
    ///
    /// # Errors
    /// [`OpenError::DamagedSystemRecord`], or as a synced write.
    pub fn open(node: &Node, site: Site, now: Time) -> Result<Self, OpenError> {
        let (db, system) = (node.shared.store.db(), node.shared.store.system());
        let random = &*node.shared.random;
        let me = node.identity().node;
        check_is_all_there(system)?;
        let welcome = Welcome::load(system)?;
        if !has_log(system)? {
            match &welcome {
                Some(welcome) => Metadata::join(db, system.clone(), me, welcome.log_end)?,
                None => found(node, &site)?,
            }
        }
        // INVARIANT starts-2: the store's time may be ahead at a start, by what no other disk knows.
        let starts = Starts::begin(db, system, random, node.shared.clock.wall())?;
        node.shared.disk_marks.set_own(starts.disk());
        let (db, system) = (db.clone(), system.clone());
        let seed = random.next_u64();
        let recall = Recall::begin(now, starts.is_copied(&db));
        let metadata = Metadata::open(db, system, me, seed, now, Tuning::default())?;
        let metadata = metadata.expect("it was made a member");
        let settings = metadata
            .topology()
            .map_or_else(Settings::default, |topology| *topology.settings());
        node.shared.hints.set(&settings);
        // INVARIANT older-2: unless it has begun anew in the group by then, and hears from it what there is.
        let knows_itself = (metadata.topology()).is_some_and(|known| known.node(me).is_some());
        let has_forgotten = starts.is_outdated() && knows_itself;
        let unregistered = match has_forgotten {
            true => Vec::new(),
            false => starts.earlier(),
        };
        let detector = Detector::new(
            me,
            starts.generation(),
            tuning(&settings),
            random.next_u64(),
            now,
        );
        let mut cluster = Self {
            node: node.clone(),
            me,
            site,
            metadata,
            detector,
            unregistered: Some(unregistered),
            recall,
            proposals: Proposals::new(me, starts.generation()),
            starts,
            asked: BTreeMap::new(),
            asking: BTreeMap::new(),
            last_number: 0,
            hint: None,
            readmitting: Vec::new(),
            log_life: 0,
            welcome,
            met: BTreeMap::new(),
            unwell: BTreeMap::new(),
            namespaces: BTreeMap::new(),
            settings,
            clocks: Clocks::new(now),
            untold: None,
            duties: Duties::default(),
            settling: Settling::default(),
            moves: Moves::of(node),
            repairs: Repairs::default(),
            audits: Audits::default(),
            purges: Purges::new(node.shared.random.next_u64()),
            throttle: Throttle::new(now, settings.streaming_throughput),
            handoff: Handoff::new(now, settings.streaming_throughput),
            heard_at: now,
            tick_at: now.after(TICK),
            has_stopped: false,
            effects: VecDeque::new(),
        };
        cluster.settle(now);
        Ok(cluster)
    }

    /// The cluster's id. `None`: this node has joined one of which it has not heard yet, and its welcome is gone.
    #[must_use]
    pub fn cluster_id(&self) -> Option<ClusterId> {
        let welcome = self.welcome.as_ref().map(|welcome| welcome.cluster);
        self.topology().map(Topology::cluster).or(welcome)
    }
}

fn has_log(system: &Keyspace) -> Result<bool, OpenError> {
    let (_, stored) = MetadataLog::open(system.clone())?;
    Ok(stored.is_some())
}

/// Takes the store of a node that was alone as the beginning of a cluster.
fn found(node: &Node, site: &Site) -> Result<(), OpenError> {
    let (db, system) = (node.shared.store.db(), node.shared.store.system());
    let random = &*node.shared.random;
    let start = random.next_u64();
    let mut batch = Batch::new();
    Starts::put_first(db, system, &mut batch, start, 0)?;
    db.write(&batch, Durability::Synced)?;
    let first = Topology::bootstrap(origin(node, site, start, draw_cluster(random)));
    Metadata::bootstrap(db, system.clone(), node.identity().node, &first)
}

fn origin(node: &Node, site: &Site, start: u64, cluster: ClusterId) -> Origin {
    let identity = node.identity();
    let (namespaces, next_namespace) = node.shared.catalog.committed();
    Origin {
        cluster,
        node: site.as_new(identity.node, start),
        incarnation: identity.incarnation,
        ring: identity.ring,
        cursor_secret: *identity.cursor_secret(),
        namespaces,
        next_namespace,
    }
}
