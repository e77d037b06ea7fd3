//! What a cluster tells a node that joins it, and the node keeps until it hears more.
//!
//! # Format
//! As it travels, and in keyspace `system` under the key `welcome`:
//! ```text
//! cluster u128 | node u64 | generation varint | partitions u32 | seed varint | epoch varint | term varint, index varint | cursor secret 32 bytes |
//! members: (node, peer address) …
//! ```

use ringwood_lsm::{Batch, Keyspace};
use ringwood_protocol::consensus::{Index, Term};
use ringwood_types::{ClusterId, Epoch, NodeId, PartitionCount, Ring};
use ringwood_wire::{Encoded, Reader, Writer};

use crate::error::OpenError;

const KEY: &[u8] = b"welcome";

/// What a new member must know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Welcome {
    /// The cluster.
    pub cluster: ClusterId,
    /// Who the newcomer is: itself, or the member whose disk was lost and whose place it takes.
    pub node: NodeId,
    /// The last start of that node of which the cluster has heard: it has lost its disk, and its clock may be behind.
    pub generation: u64,
    /// Where keys belong.
    pub ring: Ring,
    /// What `members` is true of.
    pub epoch: Epoch,
    /// In which term of the metadata group it was taken in, and where the group's log ended: it gives no vote in that
    /// term or an earlier, and stands for none before it has that log.
    pub log_end: (Term, Index),
    /// Signs cursors.
    pub cursor_secret: [u8; 32],
    /// All others, with their peer addresses.
    pub members: Vec<(NodeId, String)>,
}

impl Welcome {
    /// Adds it to what a new store is made with.
    pub(crate) fn store(&self, system: &Keyspace, batch: &mut Batch) -> ringwood_lsm::Result<()> {
        batch.put(system.id(), KEY, &self.to_vec())
    }

    /// Removes the stored one: it is of a cluster that this node belongs to no more.
    pub(crate) fn forget(system: &Keyspace, batch: &mut Batch) -> ringwood_lsm::Result<()> {
        batch.delete(system.id(), KEY)
    }

    /// The stored one; `None` for a node that has joined nobody.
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

impl Encoded for Welcome {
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
