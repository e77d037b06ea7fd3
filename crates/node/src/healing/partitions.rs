//! Prepares the replicas of eventual partitions for the loss of damaged rows.
//!
//! An in-sync replica *refills* its damaged ranges from the other replicas, and keeps serving (rule
//! 27). If a version cannot be recovered, the replica must *retract* its dot, that is, remove the dot
//! from its seen-clock. Only then does it need a *renewal*: a new incarnation from the control plane. A
//! replica that is not in sync, or has lost very much, is rebuilt instead (rule 12):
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
//! Rule numbers refer to `docs/internals/causality.md`.
//!
//! # Invariants
//! The numbers in parentheses refer to `docs/internals/invariants.md`.
//!
//! - `renewal-1` (1): a replica drops rows only under an incarnation that has acknowledged no write.
//! - `renewal-2` (10): that incarnation starts its comparison only after the rows are dropped.
//! - `renewal-3` (12): the reset of the clocks is durable before a row is dropped.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use ringwood_lsm::Damage;
use ringwood_types::{DotSet, PartitionId};

use crate::injected_bugs::{Plant, is_planted};
use crate::node::Node;
use crate::node::healing_state::{HealingStage, Refill, Remedy, Renewal};
use crate::storage::namespace_range;
use crate::storage::refill::damaged_ranges;

/// The remedies for the partitions of one damaged file.
#[derive(Debug, Default)]
pub(super) struct Plan {
    refills: BTreeMap<PartitionId, Arc<Refill>>,
    /// The partitions that are rebuilt instead.
    pub(super) rebuilt: BTreeSet<PartitionId>,
    /// Whether the damaged ranges exceed `NodeConfig::refill_len_max`, once that is known.
    is_wide: Option<bool>,
}

/// The renewals and refills of one step of the healer.
#[derive(Default)]
pub(super) struct Round {
    /// The replicas whose renewal is granted: they are quarantined and have new incarnations. Only the
    /// healer ends a grant, so this stays true throughout the step.
    granted: Option<(Remedy, BTreeSet<PartitionId>)>,
    wanted: Vec<(Remedy, BTreeSet<PartitionId>)>,
    /// Whether work that the grant allows is unfinished.
    needs_grant: bool,
    refills: Vec<Arc<Refill>>,
}

impl Plan {
    /// Discards the refills, because the damage has changed.
    pub(super) fn restart(&mut self) {
        self.refills.clear();
        self.is_wide = None;
    }

    /// Chooses the remedy of each affected partition.
    fn update(&mut self, node: &Node, damage: &Damage) {
        let affected = affected(node, damage);
        let is_in_sync = |id| {
            let replica = node.shared.store.replica_state(id);
            replica.is_in_sync && !replica.is_sole_replica
        };
        self.refills.retain(|id, refill| {
            affected.contains(id) && (is_in_sync(*id) || refill.is_done.load(SeqCst))
        });
        if let Some(view) = node.view() {
            let is_wide = *(self.is_wide).get_or_insert_with(|| is_wide(node, damage, &affected));
            let is_active = |&id: &_| view.node(id).is_some_and(|one| one.state.is_active());
            let unhealthy = node.shared.unhealthy.load();
            for &id in affected.iter().filter(|&&id| is_in_sync(id)) {
                let replicas = node.placement().replicas_in(&view, id);
                let can_rebuild = replicas.local().minters().as_slice().len() > 1
                    && replicas.rebuilding().as_slice().is_empty()
                    && (replicas.nodes().iter())
                        .all(|one| is_active(one) && !unhealthy.contains_key(one));
                if !(is_wide && can_rebuild) {
                    let plan = || Arc::new(node.streaming().plan_refill(damage, id));
                    self.refills.entry(id).or_insert_with(plan);
                }
            }
        }
        self.rebuilt = affected;
        self.rebuilt.retain(|id| !self.refills.contains_key(id));
    }
}

impl Round {
    pub(super) fn is_idle(node: &Node) -> bool {
        matches!(&*node.shared.healing.renewal(), Renewal::Wanted(files) if files.is_empty())
    }

    pub(super) fn begin(node: &Node) -> Self {
        let granted = match &*node.shared.healing.renewal() {
            Renewal::Granted(remedy, partitions) => Some((*remedy, partitions.clone())),
            Renewal::Wanted(_) | Renewal::Proposed(..) => None,
        };
        Self {
            granted,
            ..Self::default()
        }
    }

    /// Asks for the refills and renewals that one file needs next, and returns its stage.
    pub(super) fn ask(&mut self, node: &Node, damage: &Damage, plan: &mut Plan) -> HealingStage {
        plan.update(node, damage);
        let is_ready = self.allows(Remedy::Rebuild, &plan.rebuilt);
        let mut open = Vec::from_iter(&plan.refills);
        open.retain(|(_, refill)| !refill.is_done.load(SeqCst));
        if (is_ready && open.is_empty()) || is_planted(Plant::DamageDroppedEarly) {
            return HealingStage::Rewriting;
        }
        // A replica on a full disk could neither replace the file nor store the copied keys.
        let can_heal = node.view().is_some() && !node.engine().is_disk_full();
        for &(&id, refill) in open.iter().filter(|_| can_heal) {
            self.refills.push(Arc::clone(refill));
            self.retract(node, id, &mut refill.claims());
        }
        if (plan.rebuilt.iter()).any(|&id| node.shared.is_sole_replica(id)) {
            return HealingStage::NoOtherCopy;
        }
        if can_heal && open.iter().any(|(_, one)| !one.is_waiting.load(SeqCst)) {
            let left = open.len() as u64;
            return HealingStage::Copying { left };
        }
        // The quarantine of a rebuild lasts until the file is gone, so the refills come first.
        if can_heal && open.is_empty() {
            self.wanted.push((Remedy::Rebuild, plan.rebuilt.clone()));
        }
        HealingStage::Waiting
    }

    /// Retracts the dots in `claims` under a new incarnation, or asks for one.
    ///
    /// INVARIANT refill-2: peers rely on the clock that the old incarnation has reported, so that
    /// incarnation's clock must never shrink.
    fn retract(&mut self, node: &Node, id: PartitionId, claims: &mut DotSet) {
        let partitions = BTreeSet::from([id]);
        if claims.is_empty() {
            return;
        }
        if !self.allows(Remedy::Retract, &partitions) {
            return self.wanted.push((Remedy::Retract, partitions));
        }
        // Each log record of a refill stores the clocks too, so a crash cannot keep a refilled page and
        // lose the retraction.
        match node.shared.store.retract_dots(id, claims) {
            Ok(()) => *claims = DotSet::new(),
            Err(error) => tracing::warn!(%error, "cannot store the clocks of a damaged replica"),
        }
    }

    fn allows(&self, remedy: Remedy, partitions: &BTreeSet<PartitionId>) -> bool {
        let granted = self.granted.as_ref().filter(|grant| grant.0 == remedy);
        partitions.is_empty() || granted.is_some_and(|(_, all)| partitions.is_subset(all))
    }

    /// Notes that a file whose partitions are ready stays until the next step.
    pub(super) fn keep(&mut self, plan: &Plan) {
        self.needs_grant |= !plan.rebuilt.is_empty() && self.allows(Remedy::Rebuild, &plan.rebuilt);
    }

    pub(super) fn end(self, node: &Node) {
        let healing = &node.shared.healing;
        healing.refills.store(Arc::new(self.refills));
        let used_up = self.granted.filter(|_| !self.needs_grant);
        for &id in used_up.iter().flat_map(|(_, partitions)| partitions) {
            node.shared.store.set_quarantined(id, false);
        }
        let mut renewal = healing.renewal();
        if used_up.is_some() || matches!(*renewal, Renewal::Wanted(_)) {
            *renewal = Renewal::Wanted(self.wanted);
        }
    }
}

/// Returns whether a refill would write too much. If the damage hides the size of a range, that range
/// counts as the average size of a partition.
fn is_wide(node: &Node, damage: &Damage, affected: &BTreeSet<PartitionId>) -> bool {
    let store = &node.shared.store;
    let average = || store.stored_len() / u64::from(store.ring().partitions().get());
    let len_of = |&id: &PartitionId| {
        let ranges = node.streaming().damaged_ranges(damage, id);
        let len: Result<u64, _> = ranges.iter().map(|range| store.len_of_range(range)).sum();
        len.unwrap_or_else(|_| average())
    };
    affected.iter().map(len_of).sum::<u64>() >= node.shared.refill_len_max
}

/// Returns the partitions in which an existing namespace may have damaged keys.
fn affected(node: &Node, damage: &Damage) -> BTreeSet<PartitionId> {
    let mut affected = BTreeSet::new();
    for id in node.shared.catalog.by_id().iter().map(|one| one.id()) {
        let Range { start, end } = namespace_range(id);
        let next = (damage.keys).partition_point(|keys| keys.end()[..] < start[..]);
        if (damage.keys.get(next)).is_some_and(|keys| keys.start()[..] < end[..]) {
            let partitions = node.identity().ring.partitions().iter();
            affected
                .extend(partitions.filter(|&at| damaged_ranges(damage, id, at).next().is_some()));
        }
    }
    affected
}

/// Durably clears the clocks of the replicas that will be rebuilt.
///
/// INVARIANT renewal-3: call this before their damaged rows are dropped. A clock that still covered
/// those rows after a crash would make other replicas take the rows for deleted.
pub(super) fn reset_clocks(
    node: &Node,
    partitions: &BTreeSet<PartitionId>,
) -> ringwood_lsm::Result<()> {
    (node.shared.healing.has_dropped_rows).fetch_or(!partitions.is_empty(), SeqCst);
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
