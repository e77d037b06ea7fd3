//! Prepares the replicas of eventual partitions for the loss of damaged rows (rule 12).
//!
//! 1. The healer asks for a renewal of the partitions that a file affects.
//! 2. Once the other replicas are in sync and healthy, the control plane *quarantines* these replicas:
//!    they accept no writes, take no part in streams and report no status.
//!    It then proposes new incarnations.
//! 3. The healer resets their clocks, drops the damaged blocks and ends the quarantine.
//! 4. The replicas are rebuilt by a full comparison, which transfers only the keys that differ.
//!
//! The replica keeps its readable versions, so a write that exists only here survives. After step 3 it
//! resembles a restored disk: some keys have older values, and its clocks claim nothing. The quarantine
//! need not be durable. After an earlier crash the damage is still there, and is found again.
//!
//! # Invariants
//! - `renewal-1` (1): a replica drops rows only under an incarnation that has acknowledged no write.
//! - `renewal-2` (10): that incarnation starts its comparison only after the rows are dropped.
//! - `renewal-3` (12): the reset of the clocks is durable before a row is dropped.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::SeqCst;

use ringwood_lsm::Damage;
use ringwood_protocol::topology::Feature;
use ringwood_types::PartitionId;

use crate::injected_bugs::{Plant, is_planted};
use crate::node::Node;
use crate::node::healing_state::{HealingStage, Renewal};
use crate::storage::partition_range;

/// The renewals of one step of the healer.
pub(super) struct Round {
    /// Only the healer ends a grant, so this stays true throughout the step.
    granted: BTreeSet<PartitionId>,
    wanted: Vec<BTreeSet<PartitionId>>,
    /// Whether a file that the grant covers is still on the disk.
    needs_grant: bool,
}

impl Round {
    pub(super) fn is_idle(node: &Node) -> bool {
        matches!(&*node.shared.healing.renewal(), Renewal::Wanted(files) if files.is_empty())
    }

    pub(super) fn begin(node: &Node) -> Self {
        let granted = match &*node.shared.healing.renewal() {
            Renewal::Granted(partitions) => partitions.clone(),
            Renewal::Wanted(_) | Renewal::Proposed(_) => BTreeSet::new(),
        };
        Self {
            granted,
            wanted: Vec::new(),
            needs_grant: false,
        }
    }

    /// Asks for the renewal of one file's partitions, and returns the stage of that file.
    pub(super) fn ask(&mut self, node: &Node, partitions: &BTreeSet<PartitionId>) -> HealingStage {
        if partitions.is_subset(&self.granted) || is_planted(Plant::DamageDroppedEarly) {
            return HealingStage::Rewriting;
        }
        if partitions.iter().any(|&id| node.shared.is_sole_replica(id)) {
            return HealingStage::NoOtherCopy;
        }
        // A replica on a full disk could neither replace the file nor be rebuilt.
        if node.view().is_some()
            && node.supports(Feature::SelfHealing)
            && !node.engine().is_disk_full()
        {
            self.wanted.push(partitions.clone());
        }
        HealingStage::Waiting
    }

    /// Notes that the file of these partitions stays until the next step.
    pub(super) fn keep(&mut self, partitions: &BTreeSet<PartitionId>) {
        self.needs_grant |= !partitions.is_empty() && partitions.is_subset(&self.granted);
    }

    pub(super) fn end(self, node: &Node) {
        let is_used_up = !self.granted.is_empty() && !self.needs_grant;
        for &id in self.granted.iter().filter(|_| is_used_up) {
            node.shared.store.set_quarantined(id, false);
        }
        let mut renewal = node.shared.healing.renewal();
        if is_used_up || matches!(*renewal, Renewal::Wanted(_)) {
            *renewal = Renewal::Wanted(self.wanted);
        }
    }
}

/// Returns the partitions in which an existing namespace may have damaged keys.
pub(super) fn affected(node: &Node, damage: &Damage) -> BTreeSet<PartitionId> {
    let overlaps = |start: &[u8], end: &[u8]| {
        let next = damage.keys.partition_point(|keys| &keys.end()[..] < start);
        damage
            .keys
            .get(next)
            .is_some_and(|keys| &keys.start()[..] < end)
    };
    let (partitions, mut affected) = (node.identity().ring.partitions(), BTreeSet::new());
    for namespace in node.shared.catalog.by_id() {
        let (id, number) = (namespace.id(), namespace.id().get());
        if overlaps(&number.to_be_bytes(), &(number + 1).to_be_bytes()) {
            affected.extend(partitions.iter().filter(|&partition| {
                let (start, end) = partition_range(id, partition);
                overlaps(&start, &end)
            }));
        }
    }
    affected
}

/// INVARIANT renewal-3
pub(super) fn reset_clocks(
    node: &Node,
    partitions: &BTreeSet<PartitionId>,
) -> ringwood_lsm::Result<()> {
    node.shared.healing.has_dropped_rows.store(true, SeqCst);
    for &partition in partitions
        .iter()
        .filter(|_| !is_planted(Plant::ClockOutlivesDamage))
    {
        node.shared.store.reset_clocks(partition)?;
    }
    node.engine().sync()
}

/// Returns the number of these partitions that this node is rebuilding.
pub(super) fn rebuilding(node: &Node, partitions: &BTreeSet<PartitionId>) -> u64 {
    let me = node.identity().node;
    node.view().map_or(0, |view| {
        let is_rebuilding = |&&id: &&_| view.replicas(id).rebuilding().as_slice().contains(&me);
        partitions.iter().filter(is_rebuilding).count() as u64
    })
}
