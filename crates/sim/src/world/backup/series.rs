//! Takes a series of backups and recovery points, and compares each with scans of the live data.
//!
//! Each *step* takes either an ordinary backup, the *base* of a new chain, or a *recovery point*, which
//! stores only the changes since the previous step. One task on a random member runs the whole step. A
//! crash or a failure abandons the task, and another member continues from the last result.
//!
//! A *cut* of a strong namespace is a set of snapshots, one for each shard. A step reuses the previous cut
//! if the namespace has not changed, and that cut then counts as *renewed*. The stored entries must match:
//!
//! - Strong namespace, new cut: a scan of that cut.
//! - Strong namespace, renewed cut: a scan that ended just before the step chose to reuse the cut.
//! - Eventual namespace of the clients: the history of their requests, as for other backups (see `checks`).
//! - Eventual namespace that `churn` rewrites: the keys on which scans before and after the step agree.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ringwood_backup::catalog::{self, Begin};
use ringwood_backup::points::{self, Chain, NewPoint, Pack, Timing};
use ringwood_backup::{
    BackupId, Cuts, Error, Origin, Progress, Result, ScanReason, Source, lasting_namespaces,
    renew_shared_cut, stored_entries, upload_partition,
};
use ringwood_control::topology::Feature;
use ringwood_node::Namespace;
use ringwood_node::changes::ChangeHold;

use super::churn::{self, Churn, Snapshot};
use super::entries::scan;
use super::port::{Port, TaskId};
use super::restored::immediately;
use super::taken::{Expected, Leader, Taken};
use super::tasks::Output;
use super::{Backups, INVARIANT, Step, schedule_step};
use crate::mix::PointsMix;
use crate::queue::{MILLI, Moment, SECOND};
use crate::world::data::DataPlane;
use crate::world::eventual::kept;
use crate::world::state::Sim;
use crate::world::strong::NAMESPACE;
use crate::world::workload::Context;

const TICK: Moment = 100 * MILLI;
/// The time after which a task counts as lost.
const TASK_WITHIN: Moment = 8 * SECOND;
const TIMING: Timing = Timing {
    every: 1000,
    keep_for: 3_600_000,
};
/// The probability that a step is an ordinary backup, which starts a new chain.
const NEW_BASE: f64 = 0.12;
/// The probability that a step forgets the state of the previous one, as a new leader does.
const NEW_LEADER: f64 = 0.15;
/// The probability that a series with churn pauses after a step, for longer than tombstone GC takes.
const RESTS: f64 = 0.12;
const REST_FOR: Moment = 40 * SECOND;

/// The state of the series.
#[derive(Default)]
pub(super) struct Series {
    /// The running task, and its start.
    task: Option<(TaskId, Moment)>,
    newest: Option<BackupId>,
    /// The result of the previous step, if that has succeeded.
    leader: Leader,
    /// The start of the latest step that has succeeded.
    pub(super) began: Option<Moment>,
    /// The time before which no step starts.
    rests_until: Moment,
    churn: Churn,
}

impl Backups {
    pub(super) fn tick_series(&mut self, cx: &mut Context<'_>) {
        let (Some(mut series), Some(mix)) = (self.series.take(), cx.sim.mix.points) else {
            return;
        };
        if mix.churns {
            self.tick_churn(cx, &mut series.churn);
        }
        let (sim, data) = (&mut *cx.sim, &mut *cx.data);
        if let Some((task, began)) = series.task {
            match self.tasks.take_result(task) {
                Some(Ok(Output::Taken(taken))) => {
                    if let Err(what) = self.check_taken(sim, &mut series.churn, &taken, began) {
                        sim.violate(INVARIANT, format!("backup {} {what}", taken.id));
                    }
                    (series.newest, series.leader) = (Some(taken.id), taken.leader);
                    (series.began, series.task) = (Some(began), None);
                    // In a run that purges tombstones, a pause lets a purge happen between two points.
                    let may_purge = sim.mix.keys_rest && sim.mix.strong.is_none() && !sim.healing;
                    if mix.churns && may_purge && sim.random.chance(RESTS) {
                        series.rests_until = sim.now + REST_FOR;
                    }
                }
                None if sim.now < began + TASK_WITHIN => {}
                _ => series.task = None,
            }
        } else if sim.now >= series.rests_until && sim.random.chance(0.4) {
            self.start_step(sim, data, &mut series, mix);
        }
        self.series = Some(series);
        schedule_step(sim, TICK, Step::Series);
    }

    fn start_step(
        &mut self,
        sim: &mut Sim,
        data: &mut DataPlane,
        series: &mut Series,
        mix: PointsMix,
    ) {
        let member = sim.random.index(sim.nodes.len());
        let name = sim.mix.strong.map_or(kept::NAMESPACE, |_| NAMESPACE);
        let node = sim.nodes[member].serving();
        if node.is_none_or(|node| node.namespace(name).is_err() && !sim.mix.trash)
            || sim.nodes[member].paused_until > sim.now
        {
            return;
        }
        if mix.holds_deletes {
            hold_deletes(sim);
        }
        let mut leader = std::mem::take(&mut series.leader);
        if sim.random.chance(NEW_LEADER) {
            leader = Leader::default();
        }
        let suffix = u32::try_from(sim.random.below(1 << 32)).expect("32 bits");
        let newest = series.newest.clone();
        let base = (newest.is_none() || sim.random.chance(NEW_BASE)).then_some(suffix);
        sim.log(|| format!("n{member} continues from {newest:?}; new base: {base:?}"));
        let task = self.spawn_task(sim, data, member, async move |mut port: Port| {
            // With a cycle of zero, the step compares all keys with the cluster. `None` compares none.
            port.comparison_cycle = mix.compares.then_some(Duration::ZERO);
            let taken = Box::pin(take(port, leader, newest, base)).await?;
            Ok(Output::Taken(Box::new(taken)))
        });
        self.tasks.set_lease(task, sim.now + TASK_WITHIN);
        series.task = Some((task, sim.now));
    }

    fn check_taken(
        &mut self,
        sim: &mut Sim,
        churn: &mut Churn,
        taken: &Taken,
        began: Moment,
    ) -> Result<(), String> {
        let unreadable = |error| format!("is unreadable: {error}");
        let found = immediately(catalog::find(&self.objects, Some(&taken.id)));
        let (_, mut manifest) = found.map_err(unreadable)?;
        sim.log(|| format!("{} is taken: {:?}", taken.id, taken.reading));
        sim.report.points += 1;
        sim.report.points_scanned += u64::from(!taken.reading.scans.is_empty());
        let has_scanned = |reason| taken.reading.scans.values().any(|&one| one == reason);
        sim.report.scans_after_flush += u64::from(has_scanned(ScanReason::Cleared));
        sim.report.scans_after_purge += u64::from(has_scanned(ScanReason::ChangesGone));
        sim.report.cuts_renewed += u64::from(taken.is_renewed);
        // A missed key was wrong in the base, although no change was reported for it. The comparison has
        // corrected the key, but only an injected bug may cause one.
        sim.report.keys_healed += taken.reading.missed_keys;
        let is_fault = taken.reading.missed_keys > 0;
        #[cfg(feature = "plant")]
        let is_fault = is_fault && sim.mix.plant.is_none();
        if is_fault {
            return Err("has found changes that its base had missed".to_owned());
        }
        self.verify(&manifest).map_err(unreadable)?;
        for namespace in &manifest.namespaces {
            let (id, name) = (namespace.id, &namespace.name);
            let Some(expected) = taken.expected.get(&id) else {
                continue;
            };
            let entries = immediately(stored_entries(&self.objects, &manifest, id));
            let entries = entries.map_err(unreadable)?;
            if let Some(difference) = expected.difference(&entries) {
                return Err(format!("differs from its cut: {name:?} {difference}"));
            }
            if name == churn::NAMESPACE {
                let manifest = manifest.clone();
                churn.points.push(Arc::new(Snapshot {
                    manifest,
                    id,
                    entries,
                }));
            }
        }
        if sim.mix.strong.is_some() {
            return Ok(());
        }
        // The clients' history explains only the keys of their own namespaces.
        manifest
            .namespaces
            .retain(|one| one.name != churn::NAMESPACE);
        self.record_complete(sim, manifest, began)
            .map_err(unreadable)
    }
}

/// Makes the nodes keep their tombstones, so that the next point can read the deletes without a full scan.
fn hold_deletes(sim: &Sim) {
    for node in sim.nodes.iter().filter_map(|member| member.serving()) {
        let (since, until) = (0, node.now() + TIMING.keep_for);
        node.hold_changes(Some(ChangeHold { since, until }));
    }
}

/// Runs one step. With `base`, it takes an ordinary backup whose id ends in that number. Otherwise it takes
/// a recovery point after `newest`.
async fn take(
    port: Port,
    mut leader: Leader,
    newest: Option<BackupId>,
    base: Option<u32>,
) -> Result<Taken> {
    let (now, ring) = (port.node.now(), port.node.identity().ring);
    let at_cut = port.namespaces();
    let mut progress = Progress::new(ring.partitions().get());
    if base.is_some() {
        leader.cuts.clear();
    }
    let (mut expected, is_renewed) = cut(&port, &at_cut, &mut leader, &mut progress.cuts).await?;
    let port_of = |partition| Port {
        share: progress.share(partition),
        ..port.clone()
    };
    let (origin, cuts) = (Origin::default(), &progress.cuts);
    let (id, reading) = if let Some(suffix) = base {
        let how = Begin {
            has_points: true,
            point: newest.as_ref().filter(|id| id.point_time().is_some()),
            ..Begin::default()
        };
        let plan = catalog::begin_with(&port, BackupId::new(now, suffix), ring, now, how).await?;
        for partition in ring.partitions().iter() {
            upload_partition(&port, &port_of(partition), &plan, partition).await?;
        }
        let namespaces = end_reads(&port, &at_cut, &mut expected).await?;
        let now = port.node.now();
        let commit =
            catalog::commit_with_origin(&port, &plan.id, origin, cuts, &namespaces, None, now);
        let manifest = commit.await?;
        leader.chain = None;
        (manifest.id, manifest.reading)
    } else {
        let mut chain = match leader.chain.take() {
            Some(chain) => chain,
            None => Chain::open(&port, &newest.expect("a point has a base"), TIMING).await?,
        };
        let (head, mut parts) = (chain.head(), Vec::new());
        let partitions = Vec::from_iter(ring.partitions().iter());
        // Write two packs, as if two nodes had each collected the changes of half of the partitions.
        for half in partitions.chunks(partitions.len().div_ceil(2)) {
            let pack = Pack::new(&head, now);
            let ports = Vec::from_iter(half.iter().map(|&partition| port_of(partition)));
            let adds = (ports.iter().zip(half)).map(|(one, &at)| pack.add(&port, one, at));
            futures_util::future::try_join_all(adds).await?;
            parts.push(pack.finish(&port).await?);
        }
        let namespaces = end_reads(&port, &at_cut, &mut expected).await?;
        // Here `cut` is a time before the first read, and `cuts` has the snapshots of the strong
        // namespaces.
        let point = NewPoint {
            cut: now,
            time: port.node.now(),
            cuts,
            namespaces: &namespaces,
            settings: None,
            origin,
        };
        let reading = chain.commit(&port, parts, point).await?.reading;
        if let Ok(Some(merged)) = points::merge(&port, &port, &chain.head()).await {
            chain.apply(merged);
        }
        let id = chain.newest().clone();
        leader.chain = Some(chain);
        (id, reading)
    };
    Ok(Taken {
        id,
        leader,
        reading,
        is_renewed,
        expected,
    })
}

/// Takes or reuses a cut of each strong namespace, and stores the cuts in `leader` and in `cuts`.
///
/// Returns the expected entries of each scanned namespace, and whether any cut was reused.
async fn cut(
    port: &Port,
    namespaces: &[Arc<Namespace>],
    leader: &mut Leader,
    cuts: &mut Cuts,
) -> Result<(BTreeMap<u32, Expected>, bool)> {
    let previous = std::mem::take(&mut leader.cuts);
    let (mut expected, mut is_renewed) = (BTreeMap::new(), false);
    let keeps_leases = port.node.supports(Feature::LeaseBackups);
    for namespace in namespaces {
        let (id, is_strong) = (namespace.id().get(), namespace.policy().is_strong());
        if !is_strong && namespace.name() != churn::NAMESPACE {
            continue;
        }
        // Scan the present state first. A reused cut may have lost its snapshots, so it cannot be scanned.
        // It is reused only if nothing has changed, so it must equal this scan.
        let mut entries = scan(port, namespace, &Cuts::default()).await?;
        if is_strong {
            let previous = previous.get(&id).map_or(&[][..], Vec::as_slice);
            let cut = renew_shared_cut(port, id, previous).await?;
            let is_same = cut == previous;
            leader.cuts.insert(id, cut);
            // The map inside `Cuts` is private to its crate, so build the value from its stored form.
            let stored = serde_json::to_value(&leader.cuts).expect("numbers");
            *cuts = serde_json::from_value(stored).expect("the stored form of cuts");
            if !is_same {
                entries = scan(port, namespace, cuts).await?;
            }
            is_renewed |= is_same;
        }
        // During an upgrade, each partition may have or omit its leased keys.
        if keeps_leases || entries.iter().all(|one| one.lease.is_none()) {
            expected.insert(id, Expected::exactly(entries));
        }
    }
    Ok((expected, is_renewed))
}

/// Scans the expected eventual namespace again, and returns the namespaces that the point lists.
async fn end_reads(
    port: &Port,
    at_cut: &[Arc<Namespace>],
    expected: &mut BTreeMap<u32, Expected>,
) -> Result<Vec<Arc<Namespace>>> {
    for namespace in at_cut.iter().filter(|one| !one.policy().is_strong()) {
        if let Some(expected) = expected.get_mut(&namespace.id().get()) {
            expected.confirm(&scan(port, namespace, &Cuts::default()).await?);
        }
    }
    lasting_namespaces(at_cut, port.namespaces()).map_err(|name| Error::IncompletePoint {
        why: format!("namespace {name:?} was replaced meanwhile"),
    })
}
