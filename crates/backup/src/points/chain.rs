//! The leader's state of a *chain*: an ordinary backup (its *base*) and the recovery points that
//! build on it.
//!
//! [`Chain`] commits each point, and decides when a new base is due.

use std::collections::BTreeSet;
use std::sync::Arc;

use ringwood_env::UnixMillis;
use ringwood_node::Namespace;
use ringwood_types::PartitionId;

use super::merge::MergedRun;
use super::pack::Contribution;
use super::windows::Confirmed;
use crate::catalog::{self, Marks};
use crate::cipher::Cipher;
use crate::cuts::Cuts;
use crate::document;
use crate::error::{Error, Result};
use crate::id::BackupId;
use crate::injected_bugs::{InjectedBug, is_injected};
use crate::layout;
use crate::manifest::point::{LoadedRun, Parts, Point, Record, Span};
use crate::manifest::tracking::ReadReport;
use crate::manifest::{ClusterSettings, Manifest, Origin};
use crate::marks;
use crate::store::{self, Store};

const MINUTE: u64 = 60_000;
/// The number of points after which a new base is due. It bounds the listing of a chain.
const POINTS_MAX: u32 = 4096;
/// The number of points before which the size of the runs makes no base due. A base writes an object or
/// two for each partition.
const POINTS_MIN: u32 = 360;
/// The bounds on the size of the runs at which a new base is due. The leader merges them alone.
const RUN_BYTES: (u64, u64) = (64 << 20, 64 << 30);
/// The number of chains in a window. Prune removes whole chains, so points stay this much longer.
const CHAINS_PER_WINDOW: u64 = 8;

/// The times of a schedule, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// The time between two points.
    pub every: u64,
    /// The length of the window.
    pub keep_for: u64,
}

impl Timing {
    /// Returns the time between two records of an idle cluster.
    fn heartbeat(self) -> u64 {
        (self.every.saturating_mul(6)).min(self.every.max(5 * MINUTE))
    }

    /// Returns the longest time between a record and the next cut that is not a gap.
    fn tolerance(self) -> u64 {
        (self.heartbeat()).saturating_add(self.every.saturating_mul(2))
    }
}

/// Whether a chain can get more points.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// It can.
    Sound,
    /// It is damaged or removed, or the first backup key has changed.
    NeedsBase,
    /// A copy of this cluster, or its original, adds points to it. The next base must start a new
    /// [series](Origin::series).
    Diverged,
}

/// The facts that the leader adds to a point.
pub struct NewPoint<'a> {
    /// A time before the first read.
    pub cut: UnixMillis,
    /// An upper bound on the times of the writes that the reads have found.
    pub time: UnixMillis,
    /// The shared cuts from which the nodes have read.
    pub cuts: &'a Cuts,
    /// The namespaces. One that came back from the trash after the cut must be left out.
    pub namespaces: &'a [Arc<Namespace>],
    /// The cluster settings, or `None` for a standalone node.
    pub settings: Option<ClusterSettings>,
    /// The origin. Its series and its job are replaced with those of the base.
    pub origin: Origin,
}

/// The result of [`Chain::commit`].
#[derive(Clone, Debug, Default)]
pub struct Committed {
    /// Whether a record was written. An idle cluster needs one only in every sixth period.
    pub is_written: bool,
    /// Whether any key has changed.
    pub has_changes: bool,
    /// The size of the point's new objects.
    pub uploaded_bytes: u64,
    /// The namespaces that were scanned, and the keys that a comparison found missing.
    pub reading: ReadReport,
}

/// The chain to which a leader adds points.
#[derive(Debug)]
pub struct Chain {
    timing: Timing,
    head: Arc<Point>,
    /// The sequence number after the point from which this leader has continued.
    first_sequence: u32,
    next_sequence: u32,
    /// The records that this leader has tried to write.
    own: BTreeSet<BackupId>,
    /// The spans of the newest record in the target, which an earlier leader may have written.
    spans: Vec<Span>,
    /// The time of the last point of the previous chain.
    follows: Option<UnixMillis>,
    /// The time up to which the newest point is known to be current.
    confirmed_until: UnixMillis,
}

impl Chain {
    /// Continues from `id`: a point that this cluster has taken, or its complete base. Later points in
    /// the target stay restorable, but nothing builds on them, because a copy of the cluster may have
    /// taken them.
    ///
    /// # Errors
    /// The errors of [`Point::read`].
    pub async fn open(store: &impl Store, id: &BackupId, timing: Timing) -> Result<Self> {
        let head = Point::read(store, id, None).await?;
        if !head.plan().has_points {
            return Err(Error::UnknownBackup(id.clone()));
        }
        let mut chain = Self {
            timing,
            first_sequence: id.next_sequence(),
            next_sequence: id.next_sequence(),
            own: BTreeSet::new(),
            spans: head.spans.clone(),
            follows: None,
            confirmed_until: head.manifest.finished_at,
            head: Arc::new(head),
        };
        chain.catch_up(store).await?;
        Ok(chain)
    }

    /// Names the last point of the previous chain, so that the window continues without a gap.
    pub fn follow(&mut self, earlier: &BackupId) {
        self.follows = earlier.point_time();
    }

    /// Notes the records of other writers, and returns their number.
    async fn catch_up(&mut self, store: &impl Store) -> Result<usize> {
        let ids = catalog::points::list(store, &self.head.plan().id).await?;
        let next = ids.last().map_or(0, BackupId::next_sequence);
        if next > self.next_sequence {
            let summary = catalog::points::summarize(store, self.head.plan(), &ids).await?;
            (self.next_sequence, self.spans) = (next, summary.spans);
        }
        let later = ids
            .iter()
            .filter(|id| id.next_sequence() > self.first_sequence);
        Ok(later.filter(|id| !self.own.contains(id)).count())
    }

    /// Checks whether the chain can get more points.
    ///
    /// # Errors
    /// Fails if the store fails.
    pub async fn check(&mut self, store: &impl Store) -> Result<Health> {
        let plan = self.head.plan();
        match Point::read(store, &self.head.id, None).await {
            Ok(_) => {}
            Err(error @ Error::Store { .. }) => return Err(error),
            Err(error) => {
                if let Some(object) = error.damaged_object() {
                    Box::pin(marks::record_gaps(store, plan, &[object])).await;
                }
                return Ok(Health::NeedsBase);
            }
        }
        let marks = Marks::of(&plan.id, &store::list(store, layout::CATALOG).await?);
        if !marks.allows(&self.head.id) || plan.key != Cipher::current(store).key_id() {
            return Ok(Health::NeedsBase);
        }
        // Earlier leaders leave the points that they took since they last updated the ledger.
        let explained = 16 + 3 * MINUTE / self.timing.every.max(1);
        Ok(match self.catch_up(store).await? as u64 > explained {
            true => Health::Diverged,
            false => Health::Sound,
        })
    }

    /// Returns whether the base or the newest point was taken by a clock that was far ahead of `now`.
    /// Further points would lack the keys that this clock has hidden, so they need a new base.
    #[must_use]
    pub fn is_far_ahead(&self, now: UnixMillis) -> bool {
        let latest = self.head.plan().started_at.max(self.head.cut);
        catalog::is_far_ahead(latest, now)
    }

    /// Returns whether a new base is due. Points continue on this chain until it is complete.
    #[must_use]
    pub fn wants_base(&self, now: UnixMillis) -> bool {
        let (Timing { every, keep_for }, base) = (self.timing, &self.head.base);
        let bytes: u64 = self.head.runs.iter().map(|run| run.reference.bytes).sum();
        let age_max = (keep_for / CHAINS_PER_WINDOW).min(24 * 60 * MINUTE);
        let age = now.saturating_sub(base.manifest.finished_at);
        let bytes_max = (base.bytes() / 2).clamp(RUN_BYTES.0, RUN_BYTES.1);
        // A dropped namespace changes no run, but its keys must leave the target too.
        let ids = |one: &Manifest| Vec::from_iter(one.namespaces.iter().map(|one| one.id));
        let has_changed = bytes > 0 || ids(&base.manifest) != ids(&self.head.manifest);
        self.next_sequence >= POINTS_MAX
            || (has_changed && age >= age_max.max(every.saturating_mul(8)))
            || (self.next_sequence >= POINTS_MIN && bytes > bytes_max)
    }

    /// Returns the newest point, or the base before the first point. The next point builds on it.
    #[must_use]
    pub fn newest(&self) -> &BackupId {
        &self.head.id
    }

    /// Returns the end of the window, including the idle time that has no record yet.
    #[must_use]
    pub fn confirmed(&self) -> Option<Confirmed> {
        self.head.id.point_time().map(|_| Confirmed {
            point: self.head.id.clone(),
            until: self.confirmed_until,
        })
    }

    /// Returns the newest point with the runs on which the next point builds.
    #[must_use]
    pub fn head(&self) -> Arc<Point> {
        Arc::clone(&self.head)
    }

    /// Makes later points use a merged run. A run of another chain is ignored.
    pub fn apply(&mut self, merged: MergedRun) {
        merged.replace_in(&mut Arc::make_mut(&mut self.head).runs);
    }

    /// Completes a point from the contributions of the nodes.
    ///
    /// # Errors
    /// [`Error::IncompletePoint`], or the errors of the store. The point may exist, and the next one
    /// still builds on [`Chain::newest`].
    pub async fn commit(
        &mut self,
        store: &impl Store,
        contributions: Vec<Contribution>,
        point: NewPoint<'_>,
    ) -> Result<Committed> {
        let parts = self.collect(&contributions, &point)?;
        let (head, cut) = (Arc::clone(&self.head), point.cut);
        let manifest = self.describe(&parts, point);
        let (time, reading) = (manifest.finished_at, manifest.reading.clone());
        let is_idle = head.id.point_time().is_some()
            && manifest.uploaded_bytes == 0
            && is_alike(&manifest, &head.manifest);
        let is_recent = time.abs_diff(head.manifest.finished_at) < self.timing.heartbeat();
        if is_idle && is_recent && parts.is_empty() {
            self.confirmed_until = time;
            return Ok(Committed::default());
        }
        let record = Record {
            parts,
            earlier: Vec::from_iter(head.runs.iter().map(|run| run.reference.clone())),
            cut,
            spans: self.spans_until(cut, time, is_idle),
            manifest,
        };
        let stem = layout::record_stem(&head.plan().id, self.next_sequence, time);
        let content = document::encode(&record, head.plan().cipher(store)?, &stem);
        let name = layout::content_name(&stem, &content);
        // A stray object in the target can have the highest number. A new base is then due.
        let id = layout::point(&name).ok_or_else(|| Error::IncompletePoint {
            why: "its chain has no more numbers".to_owned(),
        })?;
        let uploaded_bytes = record.manifest.uploaded_bytes + content.len() as u64;
        self.own.insert(id.clone());
        store::put_verified(store, &name, content).await?;
        let mut runs = head.runs.clone();
        if !record.parts.is_empty() {
            runs.push(LoadedRun::new(name, 0, record.parts));
        }
        (self.next_sequence, self.confirmed_until) = (id.next_sequence(), time);
        self.spans.clone_from(&record.spans);
        self.head = Arc::new(Point {
            id,
            base: Arc::clone(&head.base),
            cut,
            spans: record.spans,
            manifest: record.manifest,
            runs,
        });
        Ok(Committed {
            is_written: true,
            has_changes: !is_idle,
            uploaded_bytes,
            reading,
        })
    }

    /// Returns the changed partitions.
    ///
    /// INVARIANT backup-4, backup-9: every partition was read against the newest point, from the cuts of
    /// `point`, and with all of its namespaces.
    fn collect(&self, contributions: &[Contribution], point: &NewPoint<'_>) -> Result<Parts> {
        let count = self.head.plan().partitions;
        let mut unread = BTreeSet::from_iter((0..=u16::MAX).take(count as usize));
        let (shares, mut parts) = (point.cuts.share_ids(count), Parts::new());
        for contribution in contributions {
            let mut changes = contribution.changes()?;
            if changes.parent != self.head.id && !is_injected(InjectedBug::StaleContribution) {
                continue;
            }
            // A leader that has lost its office may never learn of a drop that the other nodes have applied.
            if let Some(unread) = point.namespaces.iter().find(|one| !changes.has_read(one)) {
                return Err(Error::IncompletePoint {
                    why: format!("a node did not have namespace {:?}", unread.name()),
                });
            }
            for (number, share) in changes.shares {
                if share == shares.of(PartitionId::new(number)) && unread.remove(&number) {
                    parts.extend(changes.parts.remove_entry(&number));
                }
            }
        }
        match unread.first() {
            None => Ok(parts),
            Some(number) => Err(Error::IncompletePoint {
                why: format!("no node has read partition {number} for it"),
            }),
        }
    }

    /// Returns the manifest of the point that adds `parts` to the newest one.
    fn describe(&self, parts: &Parts, point: NewPoint<'_>) -> Manifest {
        let (head, base) = (&self.head, &self.head.base.manifest);
        let origin = Origin {
            series: base.origin.series.clone(),
            job: base.origin.job,
            ..point.origin
        };
        // The point has the writes of the previous one, so its time is not earlier. A large step back
        // means that the earlier clock was wrong.
        let earlier = head.manifest.finished_at;
        let time = match earlier.saturating_sub(point.time) <= self.timing.tolerance() {
            true => point.time.max(earlier),
            false => point.time,
        };
        let (namespaces, settings) = (point.namespaces, point.settings);
        let mut manifest =
            catalog::new_manifest(&base.id, origin, point.cuts, namespaces, settings, time);
        for number in (0..=u16::MAX).take(base.parts.len()) {
            if let Some(part) = parts
                .get(&number)
                .or_else(|| head.parts(number).next_back())
            {
                catalog::add_part(&mut manifest, &part.index);
            }
        }
        // A part lists only the objects that its run adds, and the report of its own point.
        let earlier = &head.manifest;
        for (&id, &len) in &earlier.largest_values {
            let largest = manifest.largest_values.entry(id).or_default();
            *largest = len.max(*largest);
        }
        manifest.reading = ReadReport::default();
        for part in parts.values() {
            manifest.reading.merge(part.index.tracking.report());
        }
        let objects = parts.values().flat_map(|part| part.index.objects());
        manifest.uploaded_bytes = objects.map(|(_, len)| len).sum();
        manifest.stored_bytes = earlier.stored_bytes + manifest.uploaded_bytes;
        manifest
    }

    /// Returns the spans of the chain with a new point. Time without changes is never a gap.
    fn spans_until(&self, cut: UnixMillis, time: UnixMillis, is_idle: bool) -> Vec<Span> {
        let is_close =
            |until: &u64| is_idle || cut <= until.saturating_add(self.timing.tolerance());
        let mut spans = self.spans.clone();
        spans.retain(|span| span.from <= time);
        let follows = self.follows.filter(is_close).filter(|_| spans.is_empty());
        match spans.last_mut().filter(|last| is_close(&last.until)) {
            Some(last) => last.until = time,
            None => spans.push(Span {
                since: follows.map_or(time, |earlier| earlier.min(time)),
                from: time,
                until: time,
            }),
        }
        spans
    }
}

/// Returns whether two points have the same namespaces and settings.
fn is_alike(one: &Manifest, other: &Manifest) -> bool {
    (one.namespaces == other.namespaces && one.origin == other.origin)
        && (one.settings == other.settings && one.auto_rebalance == other.auto_rebalance)
}
