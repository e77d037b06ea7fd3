//! Opens the control plane of a node: as the first node of a new cluster, as a node that has been
//! admitted to a cluster, or as a member that restarts.
//!
//! The store of a standalone node becomes the first member of a cluster without rewriting any data.
//! The winner of a bootstrap election instead creates its store as a member, so that it never acts
//! as the only replica.

use std::collections::BTreeMap;

use ringwood_control::NodeInfo;
use ringwood_control::proposals::Proposals;
use ringwood_control::topology::{
    Command, CommandId, Generation, NewNode, NodeRole, NodeState, Request, Settings, Topology,
};
use ringwood_lsm::{Batch, Durability, Keyspace};
use ringwood_protocol::Time;
use ringwood_protocol::raft::{Index, Term, Tuning};
use ringwood_protocol::swim::Detector;
use ringwood_types::ClusterId;
use ringwood_wire::Versions;

use super::admission::Admission;
use super::clock_skew::ClockSkew;
use super::context::Context;
use super::feature_gate::FeatureGate;
use super::health::{self, PeerHealth};
use super::moves::{Moves, Pacer};
use super::outbox::Outbox;
use super::peers::Peers;
use super::reconciler::Reconciler;
use super::registration::Registration;
use super::registration::protections::ProtectionGate;
use super::rollback_check::RollbackCheck;
use super::sole_voter::SoleVoter;
use super::view_publisher::ViewPublisher;
use super::{Cluster, TICK};
use crate::anti_entropy::scheduler::Scheduler;
use crate::anti_entropy::scrub_history;
use crate::bootstrap_state::{BootstrapState, FIRST_EPOCH};
use crate::config::{ClusterParams, NodeConfig};
use crate::error::OpenError;
use crate::identity::boot_ids::BootIds;
use crate::identity::{Identity, new_cluster_id};
use crate::metadata::{Metadata, MetadataLog};
use crate::namespace::EtcdRevisions;
use crate::node::Node;
use crate::node::registers::key_of as register_key;
use crate::offline::force_new_cluster::check_no_lost_entries;
use crate::storage::catalog::Catalog;

impl Cluster {
    /// Returns whether the node's store already belongs to a cluster.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn is_member(node: &Node) -> Result<bool, OpenError> {
        let system = node.shared.store.system();
        Ok(has_log(system)? || BootstrapState::load(system)?.is_some())
    }

    /// Describes a standalone node as a cluster of one node with one replica per partition.
    #[must_use]
    pub fn standalone_topology(node: &Node, info: &NodeInfo) -> Topology {
        let me = info.to_new_node(node.identity().node, 0);
        let mut topology = node.shared.first_topology(me, ClusterId::new(0));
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
        let outcome = topology.apply(&Request { id, command });
        debug_assert!(
            outcome.is_ok(),
            "one replica is a valid setting: {outcome:?}"
        );
        node.with_own_demands(topology, 0)
    }

    /// Returns the peer addresses of the other members, as far as the store of `node` knows them. Call this
    /// before [`Self::open`].
    ///
    /// # Errors
    /// [`OpenError::DamagedSystemRecord`], or a failed read.
    pub fn stored_peer_addresses(node: &Node) -> Result<Vec<String>, OpenError> {
        let topology = Metadata::replay(node.shared.store.system().clone())?;
        let peers = (topology.iter().flat_map(Topology::nodes))
            .filter(|one| one.id != node.identity().node && one.state != NodeState::Removed);
        Ok(peers.map(|one| one.peer_address.clone()).collect())
    }

    /// Draws the parameters of the cluster that `founder` is about to [found](Self::found).
    #[must_use]
    pub fn founding_params(config: &NodeConfig, founder: &NewNode) -> ClusterParams {
        let identity = Identity::generate(config);
        let state = BootstrapState {
            cluster: new_cluster_id(&*config.engine.random),
            node: founder.id,
            generation: 0,
            ring: identity.ring,
            epoch: FIRST_EPOCH,
            log_end: (Term::ZERO, Index::ZERO),
            cursor_secret: *identity.cursor_secret(),
            members: Vec::new(),
        };
        ClusterParams::of(state, founder.start)
    }

    /// Durably creates a cluster whose members are `founder` and `voters`, unless the store already
    /// has a metadata log. The store must have been created with [`Self::founding_params`]. Call
    /// this before [`Self::open`]. `protocol` is the newest protocol version that all of these
    /// nodes are known to support.
    ///
    /// # Errors
    /// [`OpenError::InvalidOption`] if the store or a member does not qualify, or a failed synced
    /// write.
    pub fn found(
        node: &Node,
        founder: NewNode,
        voters: &[NewNode],
        protocol: u16,
    ) -> Result<(), OpenError> {
        let (db, system) = (node.shared.store.db(), node.shared.store.system());
        if has_log(system)? {
            return Ok(());
        }
        let invalid = |why| OpenError::InvalidOption {
            option: "bootstrap_expect",
            why,
        };
        for member in voters.iter().chain([&founder]) {
            check_founding_weight(member.weight)?;
        }
        let state = BootstrapState::load(system)?.filter(|state| state.node == founder.id);
        let state = state.ok_or_else(|| invalid("requires an empty data directory"))?;
        let mut origin = node.shared.origin(founder, state.cluster);
        let shards = Catalog::initialize_origin(&mut origin, node.shared.founding_mode);
        let first = Topology::found(origin, voters)
            .map_err(|_| invalid("requires a valid name, zone and weight on every node"))?
            .with_groups(shards.as_slice(), Generation::FIRST)
            .with_trash(&node.shared.trash.stored.load());
        Metadata::bootstrap(db, system.clone(), state.node, &first.limited_to(protocol))
    }

    /// Durably makes a standalone node the first member of a new cluster, which uses no features
    /// beyond the protocol version `protocol`. [`Self::open`] does this by itself, with the newest
    /// version.
    ///
    /// # Errors
    /// [`OpenError::InvalidOption`] if the node is a coordinator, or a failed synced write.
    pub fn create(node: &Node, info: &NodeInfo, protocol: u16) -> Result<(), OpenError> {
        check_founding_weight(info.weight)?;
        let (db, system) = (node.shared.store.db(), node.shared.store.system());
        let random = &*node.shared.random;
        let boot_id = random.next_u64();
        node.tokens().become_member();
        let mut batch = Batch::new();
        BootIds::put_first(db, system, &mut batch, boot_id, 0)?;
        db.write(&batch, Durability::Synced)?;
        let me = info.to_new_node(node.identity().node, boot_id);
        let first = node.shared.first_topology(me, new_cluster_id(random));
        let mut first = (first.with_tokens(node.tokens().local())).limited_to(protocol);
        if let Some(value) = system.get(&register_key(EtcdRevisions::REGISTER))? {
            first = first.with_register(EtcdRevisions::REGISTER, &value);
        }
        let first = node.with_own_demands(first, boot_id);
        Metadata::bootstrap(db, system.clone(), node.identity().node, &first)
    }

    /// Opens the control plane and durably records a new boot of the node.
    ///
    /// A store that belongs to no cluster becomes the first node of a new one, unless it was
    /// created from a join response ([`ClusterParams`]).
    ///
    /// # Errors
    /// [`OpenError::DamagedSystemRecord`], [`OpenError::LostEntries`], [`OpenError::Unprotected`],
    /// the errors of [`Self::create`], or a failed synced write.
    pub fn open(node: &Node, info: NodeInfo, now: Time) -> Result<Self, OpenError> {
        node.load_past_damage(move || Self::load(node, info.clone(), now))
    }

    fn load(node: &Node, info: NodeInfo, now: Time) -> Result<Self, OpenError> {
        let (db, system) = (node.shared.store.db(), node.shared.store.system());
        let random = &*node.shared.random;
        let me = node.identity().node;
        check_no_lost_entries(system)?;
        node.open_member_protections()?;
        let bootstrap = BootstrapState::load(system)?;
        if !has_log(system)? {
            match &bootstrap {
                Some(state) => Metadata::join(db, system.clone(), me, state.log_end)?,
                None => Self::create(node, &info, Versions::OURS.newest())?,
            }
        }
        node.tokens().delete_local()?;
        // INVARIANT starts-2: use the wall clock. The store's time can be ahead of it by an amount
        // that a replacement disk would not know.
        let boot_ids = BootIds::begin(db, system, random, node.shared.clock.wall())?;
        let generation = boot_ids.generation();
        node.shared.disk_marks.set_own(boot_ids.disk());
        let (is_copied, seed) = (boot_ids.is_copied(db), random.next_u64());
        let metadata =
            Metadata::open(db.clone(), system.clone(), me, seed, now, Tuning::default())?;
        let metadata = metadata.expect("the log exists or was just created");
        let sole_voter = SoleVoter::open(system, &metadata, me, is_copied)?;
        let restarts_alone = sole_voter.as_ref().is_some_and(|sole| !sole.is_acting());
        let check = RollbackCheck::begin(now, is_copied, restarts_alone);
        let topology = metadata.topology();
        let settings = topology.map_or_else(Settings::default, |topology| *topology.settings());
        let is_member = topology.is_some_and(|topology| topology.node(me).is_some());
        node.shared.hints.configure(&settings);
        node.shared.store.region_hints.configure(&settings);
        let reconciler = Reconciler::new(topology);
        let tuning = health::tuning(&settings);
        let detector = Detector::new(me, generation, tuning, random.next_u64(), now);
        let mut cluster = Self {
            cx: Context {
                node: node.clone(),
                me,
                info,
                metadata,
                log_resets: 0,
                health: PeerHealth::new(detector),
                peers: Peers::new(now, me, bootstrap),
                outbox: Outbox::new(node.clone(), Proposals::new(me, generation)),
            },
            registration: Registration::new(boot_ids, check, sole_voter, is_member),
            protections: ProtectionGate::new(node),
            clock_skew: ClockSkew::new(now),
            view_publisher: ViewPublisher::default(),
            moves: Moves::new(node),
            renewals: Default::default(),
            refills: Default::default(),
            pacer: Pacer::new(node.identity().ring.partitions()),
            admission: Admission::default(),
            reconciler,
            feature_gate: FeatureGate::default(),
            anti_entropy: Scheduler::new(now, me, settings.streaming_throughput, random.next_u64()),
            forwarded: BTreeMap::new(),
            settings,
            next_tick: now.after(TICK),
        };
        let scrubbed = scrub_history::ages(&node.shared.store);
        cluster.anti_entropy.resume_scrubs(now, scrubbed);
        cluster.run_until_idle(now);
        Ok(cluster)
    }
}

fn has_log(system: &Keyspace) -> Result<bool, OpenError> {
    let (_, stored) = MetadataLog::open(system.clone())?;
    Ok(stored.is_some())
}

fn check_founding_weight(weight: u32) -> Result<(), OpenError> {
    match NodeRole::of_weight(weight) {
        NodeRole::Data => Ok(()),
        NodeRole::Coordinator => Err(OpenError::InvalidOption {
            option: "role",
            why: "a coordinator stores no data, so it cannot found a cluster; join an existing one",
        }),
    }
}
