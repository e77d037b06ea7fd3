//! The routing table: an immutable view of the topology for the request path.
//!
//! A new view is built after each topology change and shared between requests. Looking up a
//! partition is an array access. Code that needs more detail reads the [`Topology`] itself.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem::size_of;

use ringwood_control::region::RegionId;
use ringwood_control::topology::{
    self, Doubt, Feature, Group, GroupId, GroupMember, GroupView, Groups, NodeRole, NodeState,
    Partition, Regions, RetiredIncarnation, RetirementStage, ShardTable, Topology,
};
use ringwood_types::{
    ClusterId, Epoch, Incarnation, NamespaceId, NodeId, PartitionId, Ring, Routing,
};

use crate::replicas::{Part, REPLICAS_MAX, Replica, ReplicaSet, Stage};

/// A node's addresses and state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ViewNode {
    /// The node.
    pub id: NodeId,
    /// The display name.
    pub name: String,
    /// Where other nodes reach it.
    pub peer_address: String,
    /// Where clients reach it.
    pub client_address: String,
    /// The failure domain.
    pub zone: String,
    /// The region.
    pub region: RegionId,
    /// The committed state.
    pub state: NodeState,
    /// Whether the node stores data.
    pub role: NodeRole,
    /// The node's [disk identity](GroupMember::disk).
    pub disk: Incarnation,
    /// Whether the node has a [maintenance window](Topology::maintenance).
    pub is_in_maintenance: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ViewPartition {
    replicas: ReplicaSet,
    /// In the order of `replicas`.
    incarnations: [Incarnation; REPLICAS_MAX],
    members_since: Epoch,
    /// Whether a former replica's incarnation is not closed yet, so that its writes may still arrive.
    accepts_late_writes: bool,
    /// The index of the [senior replica](View::senior) in `replicas`.
    senior: Option<u8>,
}

/// The routing table for one epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    epoch: Epoch,
    ring: Ring,
    /// The version of the peer protocol that every member supports.
    protocol: u16,
    /// Sorted by id, without removed nodes.
    nodes: Vec<ViewNode>,
    last_removal: Epoch,
    data_history: (ClusterId, u64),
    incarnation_bounds: (Incarnation, Incarnation),
    regions: Regions,
    partitions: Vec<ViewPartition>,
    /// A sparse map, because few partitions have retired incarnations at any time.
    gone: BTreeMap<PartitionId, Vec<RetiredIncarnation>>,
    groups: Arc<Groups>,
    doubts: Vec<Doubt>,
}

impl View {
    /// Builds the view of `topology`.
    #[must_use]
    pub fn new(topology: &Topology) -> Self {
        let members = topology
            .nodes()
            .filter(|node| node.state != NodeState::Removed);
        let windows = topology.maintenance();
        let nodes = members.map(|node| ViewNode {
            id: node.id,
            name: node.name.clone(),
            peer_address: node.peer_address.clone(),
            client_address: node.client_address.clone(),
            zone: node.zone.clone(),
            region: node.region,
            state: node.state,
            role: node.role(),
            disk: node.guest,
            is_in_maintenance: windows.contains_key(&node.id),
        });
        Self {
            epoch: topology.epoch(),
            ring: topology.ring(),
            protocol: topology.protocol(),
            nodes: nodes.collect(),
            last_removal: topology.members().last_removal(),
            data_history: (topology.cluster(), topology.losses()),
            incarnation_bounds: topology.incarnation_bounds(),
            regions: topology.regions().clone(),
            partitions: topology
                .partitions()
                .iter()
                .map(|partition| ViewPartition::new(topology, partition))
                .collect(),
            gone: (topology.ring().partitions().iter())
                .zip(topology.partitions())
                .filter(|(_, partition)| !partition.gone.is_empty())
                .map(|(id, partition)| (id, partition.gone.clone()))
                .collect(),
            groups: topology.shared_groups(),
            doubts: topology.doubts().to_vec(),
        }
    }

    /// Returns the epoch of the topology.
    #[must_use]
    pub const fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Returns the id of the cluster and [`Topology::losses`]. Clocks describe the same data only while
    /// both are unchanged.
    #[must_use]
    pub const fn data_history(&self) -> (ClusterId, u64) {
        self.data_history
    }

    /// Returns [`Members::last_removal`](topology::Members::last_removal).
    #[must_use]
    pub const fn last_removal(&self) -> Epoch {
        self.last_removal
    }

    /// Returns whether `incarnation` can only have been issued in a later epoch.
    #[must_use]
    pub fn predates(&self, incarnation: Incarnation) -> bool {
        let (first, next) = self.incarnation_bounds;
        incarnation != first && incarnation >= next
    }

    /// Returns the mapping of keys to partitions.
    #[must_use]
    pub const fn ring(&self) -> Ring {
        self.ring
    }

    /// Returns the recorded version of the peer protocol, which every member supports.
    #[must_use]
    pub const fn protocol(&self) -> u16 {
        self.protocol
    }

    /// Returns whether every member supports `feature`. Once true, this is true in all later views.
    #[must_use]
    pub const fn supports(&self, feature: Feature) -> bool {
        self.protocol >= feature.protocol()
    }

    /// Returns the partition of `key` and its replicas.
    #[must_use]
    pub fn route(&self, key: &[u8], routing: Routing) -> (PartitionId, &ReplicaSet) {
        let partition = self.ring.partition(key, routing);
        (partition, self.replicas(partition))
    }

    /// Returns the replicas of a partition.
    ///
    /// The set carries the epoch of the partition's last change. Requests use that epoch, so
    /// changes to other partitions do not fence them.
    ///
    /// # Panics
    /// If the partition is not in the ring.
    #[must_use]
    pub fn replicas(&self, partition: PartitionId) -> &ReplicaSet {
        &self.partitions[partition.index()].replicas
    }

    /// Returns the incarnation of the partition's replica on `node`, or `None` if it has none.
    ///
    /// # Panics
    /// As [`replicas`](Self::replicas).
    #[must_use]
    pub fn incarnation(&self, partition: PartitionId, node: NodeId) -> Option<Incarnation> {
        let partition = &self.partitions[partition.index()];
        let place = partition
            .replicas
            .nodes()
            .iter()
            .position(|&one| one == node)?;
        Some(partition.incarnations[place])
    }

    /// Returns whether `node` is the sole replica of a partition, which may delete keys without
    /// tombstones.
    ///
    /// The partition must have no other replica, current or joining, and the incarnations of all
    /// former replicas must be closed. Until then, a hint can deliver an older write of any key.
    ///
    /// # Panics
    /// As [`replicas`](Self::replicas).
    #[must_use]
    pub fn is_sole_replica(&self, partition: PartitionId, node: NodeId) -> bool {
        let partition = &self.partitions[partition.index()];
        partition.replicas.nodes() == [node] && !partition.accepts_late_writes
    }

    /// Returns whether a former replica's incarnation is not closed yet, so that its writes may still
    /// arrive.
    ///
    /// # Panics
    /// As [`replicas`](Self::replicas).
    #[must_use]
    pub fn accepts_late_writes(&self, partition: PartitionId) -> bool {
        self.partitions[partition.index()].accepts_late_writes
    }

    /// Returns the *senior replica*, which alone applies multi-value intents (rule 25).
    ///
    /// It has the oldest incarnation of the partition. After that incarnation ends, the partition has
    /// no senior replica until incarnation GC has pruned it. The successor then has all its receipts.
    ///
    /// # Panics
    /// As [`replicas`](Self::replicas).
    #[must_use]
    pub fn senior(&self, partition: PartitionId) -> Option<NodeId> {
        let partition = &self.partitions[partition.index()];
        Some(partition.replicas.nodes()[usize::from(partition.senior?)])
    }

    /// Returns the partition's incarnations that are undergoing incarnation GC.
    #[must_use]
    pub fn retired(&self, partition: PartitionId) -> &[RetiredIncarnation] {
        self.gone.get(&partition).map_or(&[], Vec::as_slice)
    }

    /// Returns the epoch in which the partition's set of replica incarnations last changed.
    ///
    /// # Panics
    /// As [`replicas`](Self::replicas).
    #[must_use]
    pub fn members_since(&self, partition: PartitionId) -> Epoch {
        self.partitions[partition.index()].members_since
    }

    /// Returns the groups of the strong namespaces as the node `me` sees them, or `None` if that
    /// node is unknown or removed.
    #[must_use]
    pub fn groups(&self, me: NodeId) -> Option<GroupView> {
        let disk = self.node(me)?.disk;
        Some(GroupView {
            me: GroupMember { node: me, disk },
            epoch: self.epoch,
            groups: Arc::clone(&self.groups),
        })
    }

    /// See [`Groups::get`].
    #[must_use]
    pub fn group(&self, id: GroupId) -> Option<&Group> {
        self.groups.get(id)
    }

    /// See [`Groups::table`].
    #[must_use]
    pub fn shard_table(&self, namespace: NamespaceId) -> Option<&Arc<ShardTable>> {
        self.groups.table(namespace)
    }

    /// Returns the node `id`, unless it is unknown or removed.
    #[must_use]
    #[inline]
    pub fn node(&self, id: NodeId) -> Option<&ViewNode> {
        let place = self.nodes.binary_search_by_key(&id, |node| node.id).ok()?;
        Some(&self.nodes[place])
    }

    /// Returns all nodes in id order, without removed ones.
    #[must_use]
    pub fn nodes(&self) -> &[ViewNode] {
        &self.nodes
    }

    /// Returns [`Topology::doubts`].
    #[must_use]
    #[inline]
    pub fn doubts(&self) -> &[Doubt] {
        &self.doubts
    }

    /// Returns the regions.
    #[must_use]
    pub const fn regions(&self) -> &Regions {
        &self.regions
    }

    /// Returns the region of a node. For an unknown or removed node, returns the first region.
    #[must_use]
    pub fn region_of(&self, node: NodeId) -> RegionId {
        self.node(node).map_or(RegionId::FIRST, |node| node.region)
    }

    /// Returns the partitions that `node` replicates or is joining.
    pub fn partitions_of(&self, node: NodeId) -> impl Iterator<Item = PartitionId> {
        let ids = self.ring.partitions().iter();
        ids.filter(move |&id| self.replicas(id).contains(node))
    }

    /// Returns the approximate memory use, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let texts = |node: &ViewNode| {
            let texts = [
                &node.name,
                &node.peer_address,
                &node.client_address,
                &node.zone,
            ];
            texts.map(String::capacity).iter().sum::<usize>()
        };
        size_of::<Self>()
            + self.nodes.capacity() * size_of::<ViewNode>()
            + self.nodes.iter().map(texts).sum::<usize>()
            + self.partitions.capacity() * size_of::<ViewPartition>()
    }
}

impl ViewPartition {
    fn new(topology: &Topology, partition: &Partition) -> Self {
        let moves = partition.transition.as_ref();
        let stage = match moves.map(|moves| moves.stage) {
            None | Some(topology::Stage::Cleanup) => Stage::Settled,
            Some(topology::Stage::ReadNew) => Stage::ReadNew,
            Some(topology::Stage::Join | topology::Stage::Streamed | topology::Stage::Back) => {
                Stage::WriteBoth
            }
        };
        let leaves = moves.and_then(|moves| moves.leaves);
        let joins = partition.joiner().map(|joiner| joiner.node);
        let mut replicas = Vec::with_capacity(REPLICAS_MAX);
        let mut incarnations = [Incarnation::new(0); REPLICAS_MAX];
        for (place, member) in partition.members().enumerate() {
            let part = match Some(member.node) {
                node if node == joins => Part::Joins,
                node if node == leaves => Part::Leaves,
                _ => Part::Stays,
            };
            replicas.push(Replica {
                node: member.node,
                part,
                rebuilding: member.rebuilding,
            });
            incarnations[place] = member.incarnation;
        }
        let replicas = ReplicaSet::new(partition.epoch, stage, &replicas);
        let replicas = replicas.expect("a committed topology is valid");
        let is_closed = |gone: &RetiredIncarnation| {
            matches!(
                gone.stage,
                RetirementStage::Closed | RetirementStage::Settled { .. }
            )
        };
        let left = moves.and_then(|moves| moves.left);
        let listed = partition.members().chain(&left).map(|one| one.incarnation);
        let listed = listed.chain(partition.gone.iter().map(|gone| gone.incarnation));
        // The first node's incarnation is random, and all others are issued in ascending order.
        let (first, _) = topology.incarnation_bounds();
        let oldest = listed.min_by_key(|&one| (one != first, one));
        let senior = (partition.members()).position(|one| Some(one.incarnation) == oldest);
        Self {
            // INVARIANT regions-1: a filling region is not read and mints nothing.
            replicas: replicas.with_regions(|node| {
                let region = topology.members().region_of(node);
                (region, topology.regions().is_filling(region))
            }),
            incarnations,
            senior: senior.and_then(|index| u8::try_from(index).ok()),
            members_since: partition.members_since,
            // The incarnation of a replica that has left is retired only after its cleanup.
            accepts_late_writes: moves.is_some_and(|moves| moves.left.is_some())
                || !partition.gone.iter().all(is_closed),
        }
    }
}

const _: () = assert!(
    topology::REPLICAS_MAX as usize + 1 == REPLICAS_MAX,
    "all replicas, and one that joins"
);
