//! Makes a node the first of a new cluster with what its disk has, where so many disks are lost that the old cluster
//! can never decide anything again.
//!
//! The new cluster has an id of its own, by which nodes refuse each other: whoever of the old one lives yet has another
//! history of the same epochs and incarnations, and must never be heard.
//!
//! And keeps a member from going on with a disk of which something is lost, while others live that have it; or takes a
//! person's word that nothing is.
//!
//! # Invariants
//! - `recover-1` (1): what a damaged disk has seen and no longer holds would be taken for deleted (CAUSALITY rule 12): its
//!   node does not start with it again, unless it is all that is left.
//!
//! # Format
//! Keyspace `system`, key `lost entries`: nothing. It is there on a disk that is not to be a member's any more.

use ringwood_lsm::{Batch, Db, Durability, Error, Keyspace, Options};
use ringwood_protocol::topology::{NodeState, Partition, Topology};
use ringwood_types::{ClusterId, NodeId};

use crate::bootstrap_state::Welcome;
use crate::error::OpenError;
use crate::identity::boot_ids::Starts;
use crate::identity::watermark::DiskMarks;
use crate::identity::{Identity, draw_cluster};
use crate::metadata::Metadata;
use crate::node::SYSTEM;
use crate::offline::reset_clock::expiry_filters;

const LOST_ENTRIES: &[u8] = b"lost entries";

/// The store of a node whose cluster is lost. Nobody else can open it meanwhile.
#[derive(Debug)]
pub struct Survivor {
    db: Db,
    system: Keyspace,
    me: NodeId,
    starts: Starts,
    /// What it knows of others' disks, if it was closed in order.
    marks: Option<DiskMarks>,
    topology: Topology,
    cluster: ClusterId,
}

impl Survivor {
    /// Opens a node's directory, which no process may have open. Changes nothing of what the node is.
    ///
    /// # Errors
    /// [`OpenError::NoCluster`]; [`OpenError::Engine`], also where it is open elsewhere.
    pub fn open(engine: &Options) -> Result<Self, OpenError> {
        let no_cluster = || OpenError::NoCluster {
            path: engine.path.clone(),
        };
        let db = Db::open(Options {
            create: false,
            expiry_filters: expiry_filters(),
            ..engine.clone()
        })?;
        let system = match db.keyspace(SYSTEM) {
            Err(Error::NoSuchKeyspace { .. }) => return Err(no_cluster()),
            system => system?,
        };
        let identity = Identity::load(&system, &engine.path)?;
        let marks = DiskMarks::at_rest(&db, &system)?;
        Starts::note_held(&db, &system, marks.is_some())?;
        let starts = Starts::load(&system)?;
        let topology = Metadata::recall(system.clone())?;
        let (Some(identity), Some(starts), Some(topology)) = (identity, starts, topology) else {
            return Err(no_cluster());
        };
        let me = identity.node;
        let known = topology.node(me);
        if known.is_none_or(|node| node.state == NodeState::Removed) {
            return Err(no_cluster());
        }
        Ok(Self {
            db,
            system,
            me,
            starts,
            marks,
            topology,
            cluster: draw_cluster(&*engine.random),
        })
    }

    /// What people call the node.
    #[must_use]
    pub fn name(&self) -> &str {
        let node = self.topology.node(self.me);
        node.map_or("", |node| &node.name)
    }

    /// The other members that it knows, by name: they are given up.
    #[must_use]
    pub fn others(&self) -> Vec<&str> {
        let nodes = self.topology.nodes();
        let others = nodes.filter(|node| node.id != self.me && node.state != NodeState::Removed);
        let mut names: Vec<&str> = others.map(|node| &*node.name).collect();
        names.sort_unstable();
        names
    }

    /// How many partitions there are, and how many of them the disk has a whole replica of.
    #[must_use]
    pub fn partitions(&self) -> (usize, usize) {
        let partitions = self.topology.partitions();
        let is_whole = |one: &&Partition| {
            let replica = one.replica(self.me);
            replica.is_some_and(|replica| !replica.rebuilding)
        };
        (partitions.len(), partitions.iter().filter(is_whole).count())
    }

    /// Makes it the only node of a new cluster, whose id is given back. What only others had is lost. Durable on return.
    ///
    /// # Errors
    /// As a synced write: it is done wholly, or not at all.
    pub fn found(self) -> Result<ClusterId, OpenError> {
        let Self {
            db,
            system,
            me,
            starts,
            topology,
            cluster,
            ..
        } = self;
        let first = topology.survived_by(me, cluster, starts.last_registered());
        let first = first.expect("it was found to be a member");
        Metadata::bootstrap(&db, system.clone(), me, &first)?;
        let mut batch = Batch::new();
        Welcome::forget(&system, &mut batch)?;
        batch.delete(system.id(), LOST_ENTRIES)?;
        db.write(&batch, Durability::Synced)?;
        db.close()?;
        Ok(cluster)
    }

    /// Whether the directory was copied since the node has run in the cluster.
    #[must_use]
    pub fn is_copied(&self) -> bool {
        self.starts.is_copied(&self.db)
    }

    /// Whether others have told that it lacks something: what it held counts no more, until they have made it whole.
    #[must_use]
    pub fn is_outdated(&self) -> bool {
        self.starts.is_outdated()
    }

    /// Takes note that this copy of a directory has all that its node had when it stopped: nobody is waited for who could
    /// say otherwise. Durable on return.
    ///
    /// # Errors
    /// As a synced write.
    pub fn vouch(self) -> Result<(), OpenError> {
        self.starts.vouch(&self.db, &self.system)?;
        if let Some(marks) = &self.marks {
            marks.rest(&self.db, &self.system)?;
        }
        Ok(self.db.close()?)
    }

    /// Takes note that entries of this store are lost: its node does not start with it any more. Durable on return.
    ///
    /// # Errors
    /// As a synced write.
    pub fn note_losses(self) -> Result<(), OpenError> {
        let mut batch = Batch::new().essential();
        batch.put(self.system.id(), LOST_ENTRIES, b"")?;
        self.db.write(&batch, Durability::Synced)?;
        Ok(self.db.close()?)
    }
}

/// INVARIANT recover-1.
pub(crate) fn check_is_all_there(system: &Keyspace) -> Result<(), OpenError> {
    match system.get(LOST_ENTRIES)? {
        None => Ok(()),
        Some(_) => Err(OpenError::LostEntries),
    }
}
