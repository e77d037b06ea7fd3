//! This node's protections, and its own copy of the [demands](ringwood_control::protections) on it.
//!
//! A start is checked against the copy, which needs no peer. The stored topology would not do, because a
//! restarted member applies the end of its log only after it has reached a leader. A standalone node is a
//! cluster of one: it demands the protections of its previous start, and the copy also holds its waivers.
//!
//! # Format
//! ```text
//! local register "protections"   DemandsReport | waived u32 | published flag, [protections u32]
//! ```

use std::sync::{Mutex, MutexGuard, PoisonError};

use ringwood_control::protections::{
    Demands, DemandsReport, Offer, Protection, Protections, Unprotected,
};
use ringwood_control::topology::Topology;
use ringwood_lsm::Keyspace;
use ringwood_wire::{Encoded, encoded_fields};

use super::key_of;
use crate::error::{NodeError, OpenError};
use crate::node::Node;

/// The protections of this boot, and the local copy of the demands.
#[derive(Debug)]
pub(crate) struct LocalProtections {
    /// See [`NodeConfig::protections`](crate::NodeConfig::protections).
    pub(crate) offered: Protections,
    record: Mutex<Record>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Record {
    report: DemandsReport,
    /// The waivers of a standalone node.
    waived: Protections,
    /// The latest offer of this member in its cluster, or `None` while a changed offer may be uncommitted.
    published: Option<Protections>,
}

encoded_fields!(Record {
    report,
    waived,
    published
});

impl LocalProtections {
    /// Reads the copy from the keyspace `system`.
    pub(crate) fn load(system: &Keyspace, offered: Protections) -> Result<Self, OpenError> {
        let key = key_of(Demands::REGISTER);
        let damaged = |_| OpenError::DamagedSystemRecord {
            record: key.escape_ascii().to_string(),
        };
        let record = match system.get(&key)? {
            Some(stored) => Record::decode(&stored).map_err(damaged)?,
            None => Record {
                report: DemandsReport::local(Protections::NONE),
                waived: Protections::NONE,
                published: Some(Protections::NONE),
            },
        };
        Ok(Self {
            offered,
            record: Mutex::new(record),
        })
    }

    /// Returns whether the latest offer that the cluster can have from this member equals that of this boot.
    pub(crate) fn is_offer_unchanged(&self) -> bool {
        self.record().published == Some(self.offered)
    }

    fn record(&self) -> MutexGuard<'_, Record> {
        self.record.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Node {
    /// Returns the demands that this node knows.
    #[must_use]
    pub fn demands(&self) -> DemandsReport {
        self.shared.protections.record().report
    }

    /// Checks this node's protections against the demands that it knows.
    ///
    /// # Errors
    /// The missing protections.
    pub fn check_protections(&self) -> Result<(), Unprotected> {
        (self.shared.protections.offered).check(self.demands().demanded)
    }

    /// Durably adopts the demands that a peer reports, if they are later than the known ones. A member
    /// that was down learns of a waiver in this way. Blocks on disk I/O.
    ///
    /// # Errors
    /// The errors of a synced write.
    pub fn adopt_demands(&self, report: DemandsReport) -> Result<(), NodeError> {
        self.update_protections(|record| {
            if report.supersedes(&record.report) {
                record.report = report;
            }
        })
    }

    /// Durably waives protections of a standalone node, or cancels their waivers. Blocks on disk I/O.
    ///
    /// # Errors
    /// The errors of a synced write.
    pub fn waive_locally(
        &self,
        protections: Protections,
        is_waived: bool,
    ) -> Result<(), NodeError> {
        // A start that fails to found a cluster must not demand a peer port of the next one.
        let of_peers = [
            Protection::PeerTls,
            Protection::PeerAuthentication,
            Protection::PeerAllowList,
        ];
        let mut offer = self.offer(0);
        offer.protections = offer.protections.without(of_peers.into_iter().collect());
        self.update_protections(|record| {
            let changed =
                Demands::of_sole_member(offer, record.waived).with_waiver(protections, is_waived);
            let demands = Demands::of_sole_member(offer, changed.waived());
            record.report = DemandsReport::local(demands.demanded());
            record.waived = demands.waived();
        })
    }

    /// Returns the offer of this node for the boot id `start`.
    pub(crate) fn offer(&self, start: u64) -> Offer {
        Offer {
            node: self.identity().node,
            start,
            protections: self.shared.protections.offered,
        }
    }

    /// Adds the demands of this standalone node to a topology that has just been created from it.
    pub(crate) fn with_own_demands(&self, topology: Topology, start: u64) -> Topology {
        let offer = self.offer(start);
        if offer.protections == Protections::NONE {
            return topology;
        }
        let demands = Demands::of_sole_member(offer, self.shared.protections.record().waived);
        topology.with_register(Demands::REGISTER, &demands.to_vec())
    }

    /// INVARIANT protections-2: refuses a standalone node that offers less than before. Otherwise the
    /// protections of this start become demands.
    pub(crate) fn open_standalone_protections(&self) -> Result<(), OpenError> {
        self.check_protections()?;
        // A node must start on a full disk.
        if let Err(error) = self.waive_locally(Protections::NONE, true) {
            tracing::warn!(%error, "cannot record this node's protections; retrying at the next start");
        }
        Ok(())
    }

    /// INVARIANT protections-2: refuses a member that offers less than the demands that it knows.
    ///
    /// ORDER: a changed offer is noted before it is proposed. After a crash, the next boot must not
    /// assume that the cluster still has the earlier offer.
    pub(crate) fn open_member_protections(&self) -> Result<(), OpenError> {
        self.check_protections()?;
        if !self.shared.protections.is_offer_unchanged()
            && let Err(error) = self.update_protections(|record| record.published = None)
        {
            tracing::warn!(%error, "cannot record that this node's protections have changed");
        }
        Ok(())
    }

    /// Copies the demands of a current topology, and notes whether that topology has the offer of this boot.
    pub(crate) fn copy_demands(
        &self,
        report: DemandsReport,
        is_published: bool,
    ) -> Result<(), NodeError> {
        let offered = self.shared.protections.offered;
        self.update_protections(|record| {
            record.report = report;
            if is_published {
                record.published = Some(offered);
            }
        })
    }

    fn update_protections(&self, change: impl FnOnce(&mut Record)) -> Result<(), NodeError> {
        let mut record = self.shared.protections.record();
        let mut next = *record;
        change(&mut next);
        // Each restart of any member raises the revision, which alone is not worth a synced write.
        let mut essence = next;
        essence.report.revision = record.report.revision;
        if next.report.demanded == Protections::NONE {
            essence.report.cluster = record.report.cluster;
        }
        if essence != *record {
            self.set_local_register(Demands::REGISTER, &next.to_vec())?;
        }
        *record = next;
        Ok(())
    }
}
