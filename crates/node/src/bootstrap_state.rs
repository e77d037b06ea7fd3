//! The bootstrap state: the cluster's response to an accepted join request.
//!
//! A new member stores it, and uses it to find its peers until it has received the topology. The
//! winner of a bootstrap election creates its own.
//!
//! # Format
//! The same on the wire and in keyspace `system` under the key `welcome`:
//! ```text
//! cluster u128 | node u64 | generation varint | partitions u32 | seed varint | epoch varint
//! | term varint, index varint | cursor secret 32 bytes | members: (node, peer address) …
//! ```

use ringwood_lsm::{Batch, Keyspace};
use ringwood_protocol::raft::{Index, Term};
use ringwood_types::{ClusterId, Epoch, NodeId, PartitionCount, Ring};
use ringwood_wire::{Encoded, Reader, Writer};

use crate::error::OpenError;

const KEY: &[u8] = b"welcome";
/// The epoch of a cluster's first topology.
pub(crate) const FIRST_EPOCH: Epoch = Epoch::new(1);

/// The state that a new member needs before it has the topology.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootstrapState {
    /// The id of the cluster.
    pub cluster: ClusterId,
    /// The id that the node is to use: its own, or that of the member whose lost disk it replaces.
    pub node: NodeId,
    /// The last generation of that node that the cluster knows. A node with a new disk cannot
    /// derive it from its clock, which may be behind.
    pub generation: u64,
    /// The hash ring that maps keys to partitions.
    pub ring: Ring,
    /// The topology epoch in which `members` was current.
    pub epoch: Epoch,
    /// The Raft term and the last log index at the time of admission. The node casts no vote in
    /// that term or an earlier one, and does not stand for election until its log has reached the
    /// index.
    pub log_end: (Term, Index),
    /// The secret that signs cursors.
    pub cursor_secret: [u8; 32],
    /// All other members, with their peer addresses.
    pub members: Vec<(NodeId, String)>,
}

impl BootstrapState {
    /// Adds a write of this state to `batch`.
    pub(crate) fn store(&self, system: &Keyspace, batch: &mut Batch) -> ringwood_lsm::Result<()> {
        batch.put(system.id(), KEY, &self.to_vec())
    }

    /// Adds the deletion of the stored state to `batch`, for a node that leaves its cluster.
    pub(crate) fn delete(system: &Keyspace, batch: &mut Batch) -> ringwood_lsm::Result<()> {
        batch.delete(system.id(), KEY)
    }

    /// Reads the stored state, or returns `None` if the node has never joined a cluster.
    pub(crate) fn load(system: &Keyspace) -> Result<Option<Self>, OpenError> {
        let Some(stored) = system.get(KEY)? else {
            return Ok(None);
        };
        let damaged = |_| OpenError::DamagedSystemRecord {
            record: KEY.escape_ascii().to_string(),
        };
        Self::decode(&stored).map(Some).map_err(damaged)
    }
}

impl Encoded for BootstrapState {
    fn write(&self, to: &mut Writer) {
        self.cluster.write(to);
        self.node.write(to);
        to.varint(self.generation);
        to.u32(self.ring.partitions().get());
        to.varint(self.ring.seed());
        self.epoch.write(to);
        self.log_end.write(to);
        to.put(&self.cursor_secret);
        self.members.write(to);
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        Some(Self {
            cluster: Encoded::read(from)?,
            node: Encoded::read(from)?,
            generation: from.varint()?,
            ring: Ring::new(PartitionCount::new(from.u32()?)?, from.varint()?),
            epoch: Encoded::read(from)?,
            log_end: Encoded::read(from)?,
            cursor_secret: from.array()?,
            members: Encoded::read(from)?,
        })
    }
}
