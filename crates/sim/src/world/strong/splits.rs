//! The operator who splits, merges and moves shards, and the faults that target a split.
//!
//! The operator decides from the view of a random node, which may be outdated. A parent stays sealed
//! for milliseconds, so faults at random times would seldom hit that period.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ringwood_control::topology::{AbortReason, Command, GroupId, ShardState, ShardTable};
use ringwood_node::cluster::growth::{PlannerSettings, ShardPlanner};
use ringwood_node::{Partitioning, Policy, PolicyChange};
use ringwood_protocol::raft::Role;
use ringwood_strong::boundary;
use ringwood_strong::client::Layout;
use ringwood_strong::model::ShardId;
use ringwood_types::Routing;

use super::faults::{isolate, strike};
use super::{NAMESPACE, PATIENCE, Step, schedule_strong, strong_mix};
use crate::member::Member;
use crate::mix::{SealFault, SplitMix};
use crate::queue::{MILLI, SECOND};
use crate::strong::invariant::LIVENESS;
use crate::strong::{Broken, UNUSED_BOUNDARIES, draw_slot};
use crate::world::World;
use crate::world::control::ControlPlane;
use crate::world::faults::fill_disk;
use crate::world::state::Sim;

/// The number of serving shards at which the operator stops splitting.
const SHARDS_MAX: u32 = 10;
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(1);

const PLANNER: PlannerSettings = PlannerSettings {
    hot_after: Duration::from_secs(300),
    cooldown: Duration::from_secs(5),
    retry_after: Duration::from_secs(1),
    merge_after: None,
};

#[derive(Default)]
pub(super) struct Splits {
    /// The splits whose seal has been seen, by their lower child.
    sealed: BTreeSet<GroupId>,
    /// The children of each finished split or merge. The table forgets them with their parents.
    finished: BTreeSet<[u16; 2]>,
    /// The planner of each node that has led the metadata group.
    planners: BTreeMap<usize, ShardPlanner>,
}

impl World {
    /// Lets the clients use the fixed shards for a moment, and then allows splits.
    pub(super) fn convert_namespace(&mut self) -> Result<(), Broken> {
        self.run_for(2 * SECOND)?;
        let change = PolicyChange {
            auto_split: Some(true),
            ..PolicyChange::default()
        };
        let founder = self.sim.nodes[0]
            .in_cluster()
            .expect("no fault has struck yet");
        let command = founder
            .cluster
            .commands()
            .update_namespace(NAMESPACE, &change)
            .expect("the change is valid");
        self.control
            .propose_at(&mut self.sim, 0, command, 10 * PROPOSAL_TIMEOUT);
        self.until(|world| {
            let namespace = world.sim.nodes[0].serving()?.namespace(NAMESPACE).ok()?;
            (!namespace.policy().auto_split).then(|| "the namespace is not converted".to_owned())
        })
    }

    /// Begins a split in the healed cluster, which must serve every request meanwhile.
    pub(super) fn split_without_faults(&mut self) -> Result<(), Broken> {
        if strong_mix(&self.sim).splits.is_some() {
            act(&mut self.sim, &mut self.control);
            self.run_for(SECOND)?;
            self.until(|world| unfinished_split(&world.sim))?;
        }
        Ok(())
    }

    /// Splits and merges an unused range of the healed cluster, if the run still lacks its merge.
    pub(super) fn require_merge(&mut self) -> Result<(), Broken> {
        let merges = strong_mix(&self.sim)
            .splits
            .and_then(|splits| splits.merges);
        let deadline = self.sim.now + PATIENCE;
        while merges.is_some_and(|mix| mix.is_required) && self.sim.report.merges == 0 {
            if self.sim.now >= deadline {
                return Err((LIVENESS, "without faults, empty shards do not merge".into()));
            }
            change_unused_range(&mut self.sim, &mut self.control);
            self.run_for(SECOND)?;
            self.until(|world| unfinished_split(&world.sim))?;
        }
        Ok(())
    }
}

impl Splits {
    /// Runs the planner of the metadata leader, with the reports of the nodes that it can reach.
    pub(super) fn plan(&mut self, sim: &mut Sim, control: &mut ControlPlane) -> Option<()> {
        let mix = faulty_mix(sim).filter(|mix| mix.has_planner)?;
        let settings = PlannerSettings {
            merge_after: mix.merges.map(|_| Duration::from_millis(500)),
            ..PLANNER
        };
        let leader = metadata_leader(sim)?;
        let planner = self
            .planners
            .entry(leader)
            .or_insert_with(|| ShardPlanner::new(settings));
        let report = |at: usize| {
            let up = sim.nodes[at]
                .in_cluster()
                .filter(|_| sim.network.connects(leader, at))?;
            Some((
                up.cluster.id(),
                up.node
                    .load_report(planner.request(), up.strong.as_ref()?.loads()),
            ))
        };
        let reports = (0..sim.nodes.len()).filter_map(report).collect();
        let topology = sim.nodes[leader].in_cluster()?.cluster.topology()?;
        for command in planner.plan(sim.time(), topology, &reports) {
            sim.log(|| format!("the planner proposes {command:?} at n{leader}"));
            control.propose_at(sim, leader, command, PROPOSAL_TIMEOUT);
        }
        Some(())
    }

    /// Updates the counts of splits and merges in the report.
    pub(super) fn count(&mut self, sim: &mut Sim) {
        let Some(table) = table(sim) else { return };
        self.finished
            .extend(table.iter().filter_map(|one| one.state.successors()));
        let merges = self
            .finished
            .iter()
            .filter(|[lower, upper]| lower == upper)
            .count();
        let aborted = (0..table.next_id())
            .filter(|&id| table.is_aborted(id))
            .count()
            / 2;
        let lacked_space = table
            .iter()
            .any(|one| one.aborted == Some(AbortReason::DiskFull));
        sim.report.splits = (self.finished.len() - merges) as u64;
        (sim.report.merges, sim.report.splits_aborted) = (merges as u64, aborted as u64);
        sim.report.split_lacked_space |= lacked_space;
        sim.report.rows_released |= sim.nodes.copies().any(|one| one.status.split.is_released());
    }

    /// Injects faults if a copy on `member` is the first to show a seal.
    pub(super) fn after_turn(&mut self, sim: &mut Sim, control: &mut ControlPlane, member: usize) {
        let Some(mix) = faulty_mix(sim) else { return };
        let sealed = sim.nodes.copies_on(member).find_map(|copy| {
            let shard = copy.status.split.seal?.children.0.get();
            Some(GroupId { shard, ..copy.id }).filter(|&child| self.sealed.insert(child))
        });
        let Some(child) = sealed else { return };
        for &fault in mix.seal_faults {
            if sim.random.below(3) == 0 {
                sim.log(|| format!("the seal for {child} on n{member} suffers {fault:?}"));
                inject(sim, control, fault, member, child);
            }
        }
    }
}

/// Lets the shards of a namespace split, also by size.
pub(super) fn allow(policy: &mut Policy, mix: SplitMix) {
    (policy.auto_split, policy.routing) = (true, Routing::Before(b'/'));
    (policy.split_bytes, policy.shards_max) = (Some(1024), Some(SHARDS_MAX));
    if mix.is_ranged {
        policy.partitioning = Partitioning::Range;
    }
}

pub(super) fn schedule_action(sim: &mut Sim) {
    if let Some(mix) = strong_mix(sim).splits {
        schedule_strong(sim, sim.random.below(2 * mix.act_every), Step::Split);
    }
}

pub(super) fn on_action_due(sim: &mut Sim, control: &mut ControlPlane) {
    if !sim.healing {
        schedule_action(sim);
        act(sim, control);
    }
}

/// Describes a split or a merge that has neither finished nor been aborted.
pub(super) fn unfinished_split(sim: &Sim) -> Option<String> {
    let is_splitting = |state| {
        matches!(
            state,
            ShardState::Splitting { .. } | ShardState::Merging { .. }
        )
    };
    let parent = table(sim)?.iter().find(|one| is_splitting(one.state))?;
    Some(format!("a split does not end: {parent:?}"))
}

fn act(sim: &mut Sim, control: &mut ControlPlane) {
    let serving = (0..sim.nodes.len()).filter(|&at| sim.nodes[at].serving().is_some());
    let mut serving = Vec::from_iter(serving);
    sim.random.shuffle(&mut serving);
    let drawn = serving
        .iter()
        .find_map(|&at| Some((at, draw_command(sim, &sim.nodes[at])?)));
    let Some((at, command)) = drawn else { return };
    sim.log(|| format!("the operator proposes {command:?} at n{at}"));
    control.propose_at(sim, at, command, PROPOSAL_TIMEOUT);
    if faulty_mix(sim).is_some_and(|mix| sim.random.chance(mix.full_disk)) {
        fill_disk(
            sim,
            *sim.random.pick(&serving),
            sim.random.below(3 * SECOND),
        );
    }
}

/// Returns a command that splits a random shard, or sometimes one that moves it.
fn draw_command(sim: &Sim, member: &Member) -> Option<Command> {
    let node = member.serving()?;
    let namespace = node.namespace(NAMESPACE).ok()?;
    let layout = node.strong_layout(&namespace);
    if strong_mix(sim).splits?.merges.is_some() && sim.random.chance(0.8) {
        return toggle_boundary(&layout, &draw_slot(&sim.random));
    }
    let sharding = layout.sharding;
    let shard: ShardId = *sim.random.pick(&Vec::from_iter(sharding.shards()));
    let group = GroupId {
        namespace: namespace.id(),
        shard: shard.get(),
    };
    if !sim.healing && sim.random.chance(0.1) {
        let home = *sim
            .random
            .pick(&Vec::from_iter(node.view()?.ring().partitions().iter()));
        let leader = Some(node.identity().node);
        return Some(Command::PlaceGroup {
            group,
            home,
            leader,
        });
    }
    let mut boundary = None;
    if sharding.is_ranged() {
        let found = boundary::of_group(node.engine(), group, sharding.routing());
        boundary = Some(sharding.boundary_at(shard, &member.unless_faulty(found)??.median)?);
    }
    let homes = Vec::new();
    (sharding.count() < SHARDS_MAX).then_some(Command::BeginSplit {
        group,
        boundary,
        homes,
    })
}

/// Proposes the next step towards a merge: a split at each unused boundary, then a merge at the second.
fn change_unused_range(sim: &mut Sim, control: &mut ControlPlane) -> Option<()> {
    let leader = metadata_leader(sim)?;
    let node = sim.nodes[leader].serving()?;
    let layout = node.strong_layout(&*node.namespace(NAMESPACE).ok()?);
    let [first, second] = UNUSED_BOUNDARIES.map(|key| toggle_boundary(&layout, key));
    let split = first.filter(|command| matches!(command, Command::BeginSplit { .. }));
    control.propose_at(sim, leader, split.or(second)?, PROPOSAL_TIMEOUT);
    Some(())
}

/// Returns a command that splits at `key`, or merges the shards that meet there. They need not be empty.
fn toggle_boundary(layout: &Layout, key: &[u8]) -> Option<Command> {
    let sharding = &layout.sharding;
    let (upper, namespace) = (sharding.of_key(key), layout.namespace);
    let id = |shard| GroupId { namespace, shard };
    if let boundary @ Some(_) = sharding.boundary_at(upper, key) {
        return Some(Command::BeginSplit {
            group: id(upper.get()),
            boundary,
            homes: Vec::new(),
        });
    }
    let mut pairs = sharding.table()?.spans().windows(2);
    let lower = id(pairs.find(|two| two[1].1 == upper.get())?[0].1);
    Some(Command::BeginMerge {
        lower,
        upper: upper.get(),
    })
}

fn inject(
    sim: &mut Sim,
    control: &mut ControlPlane,
    fault: SealFault,
    sealer: usize,
    child: GroupId,
) {
    match fault {
        SealFault::Abort => {
            let reason = AbortReason::Stalled;
            control.propose(sim, Command::AbortSplit { child, reason });
        }
        SealFault::LateViews => {
            for at in 0..sim.nodes.len() {
                if sim.random.chance(0.4) {
                    sim.nodes[at].keeps_view_until = sim.now + sim.random.below(2 * SECOND);
                }
            }
        }
        SealFault::Strike => {
            let victims = [sealer, sim.random.index(sim.nodes.len())];
            strike(sim, *sim.random.pick(&victims));
        }
        SealFault::ForceChild => {
            force_child(sim, control, child);
        }
    }
}

/// Cuts off a copy of `child`, and makes it the survivor while the other copies complete the import.
fn force_child(sim: &mut Sim, control: &mut ControlPlane, child: GroupId) -> Option<()> {
    let proposer = metadata_leader(sim)?;
    let copy = sim.nodes.copies().find(|copy| {
        copy.id == child && copy.member != proposer && copy.status.role != Some(Role::Leader)
    })?;
    let (lagging, generation) = (copy.member, copy.status.generation);
    let survivor = sim.nodes[lagging].in_cluster()?.cluster.id();
    isolate(sim, lagging, 300 * MILLI);
    for at in 0..sim.nodes.len() {
        sim.nodes[at].keeps_view_until = sim.now + 300 * MILLI;
    }
    let command = Command::ForceGroup {
        group: child,
        generation,
        survivor,
    };
    control.propose_at(sim, proposer, command, PROPOSAL_TIMEOUT);
    Some(())
}

fn metadata_leader(sim: &Sim) -> Option<usize> {
    let leads = |one: &Member| {
        one.in_cluster()
            .is_some_and(|up| up.cluster.status().role == Role::Leader)
    };
    sim.nodes.iter().position(leads)
}

/// Returns the configuration of the splits while faults may strike them.
fn faulty_mix(sim: &Sim) -> Option<SplitMix> {
    let is_spared = sim.healing || sim.mix.regions.is_some_and(|one| one.only_wan_faults);
    strong_mix(sim).splits.filter(|_| !is_spared)
}

fn table(sim: &Sim) -> Option<&ShardTable> {
    let groups = sim.nodes.topology()?.groups();
    Some(groups.table(groups.iter().next()?.id.namespace)?)
}
