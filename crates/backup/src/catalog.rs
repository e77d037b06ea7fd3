//! The list of backups in a target: beginning a backup, committing it, and finding it again.
//!
//! The target itself is the only record of its backups, so any cluster can list and restore them.
//! Several clusters may share a target without a lock. `prune` explains why that is safe.

mod entry;
mod order;
pub(crate) mod points;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ringwood_control::topology::Span;
use ringwood_env::UnixMillis;
use ringwood_node::Namespace;
use ringwood_types::Ring;

use crate::cipher::Cipher;
use crate::cuts::Cuts;
use crate::document::{self, Document, Envelope};
use crate::error::{Error, Result};
use crate::id::BackupId;
use crate::injected_bugs::{InjectedBug, is_injected};
use crate::layout;
use crate::manifest::point::{Loaded, Point};
use crate::manifest::{ClusterSettings, Manifest, NamespaceEntry, Origin, PartIndex, Plan};
use crate::store::{self, Store};

pub use entry::{Entry, Marks, State};
pub use order::check_not_ahead;
pub(crate) use order::{is_far_ahead, is_known_to_follow};

/// The number of backups among which the latest one, and the base of a new one, are sought.
pub(crate) const RECENT: usize = 64;

/// Returns all backups, oldest first.
///
/// # Errors
/// Fails if the store fails. A damaged backup is listed as [`State::Unreadable`].
pub async fn list(store: &impl Store) -> Result<Vec<Entry>> {
    read_entries(
        store,
        &store::list(store, layout::CATALOG).await?,
        usize::MAX,
    )
    .await
}

/// Returns the ids of all backups, oldest first, without reading any object.
///
/// # Errors
/// Fails if the store fails.
pub async fn ids(store: &impl Store) -> Result<Vec<BackupId>> {
    Ok(plan_ids(&store::list(store, layout::CATALOG).await?))
}

/// Returns the latest backups, oldest first. The time does not grow with the number of backups.
async fn recent(store: &impl Store) -> Result<Vec<Entry>> {
    read_entries(store, &store::list(store, layout::CATALOG).await?, RECENT).await
}

/// Returns the ids of the plans among the names of the catalog.
fn plan_ids(names: &[String]) -> Vec<BackupId> {
    let id_of_plan = |name: &String| layout::owner(name).filter(|id| layout::plan(id) == *name);
    names.iter().filter_map(id_of_plan).collect()
}

/// Returns the removed backups that still have objects among the sorted names of the catalog.
pub(crate) fn remnants(names: &[String]) -> BTreeSet<BackupId> {
    let owners = names.iter().filter_map(|name| layout::owner(name));
    let removed = owners.filter(|id| names.binary_search(&layout::plan(id)).is_err());
    removed.collect()
}

/// Reads the last `count` backups among the names of the catalog. One that has been removed since
/// the listing is left out.
pub(crate) async fn read_entries(
    store: &impl Store,
    names: &[String],
    count: usize,
) -> Result<Vec<Entry>> {
    let ids = plan_ids(names);
    let ids = &ids[ids.len().saturating_sub(count)..];
    let reads: Vec<_> = ids.iter().map(|id| read_entry(store, id.clone())).collect();
    let read = store::run_all(reads).await?;
    let not_found = |(id, entry): (&BackupId, &Option<Entry>)| match entry {
        None => Some(layout::plan(id)),
        Some(entry) => matches!(entry.state, State::Incomplete(_)).then(|| layout::manifest(id)),
    };
    let mut absent = Vec::from_iter(ids.iter().zip(&read).filter_map(not_found));
    absent.retain(|name| names.binary_search(name).is_ok());
    confirm_removed(store, &absent).await?;
    let mut entries = Vec::from_iter(read.into_iter().flatten());
    for entry in &mut entries {
        entry.marks = Marks::of(&entry.id, names);
    }
    Ok(order::sort(entries))
}

/// Checks that the objects of the catalog that were listed, but then not found, have left the listing.
///
/// INVARIANT backup-10: otherwise a complete backup would count as removed or abandoned.
async fn confirm_removed(store: &impl Store, absent: &[String]) -> Result<()> {
    if absent.is_empty() {
        return Ok(());
    }
    let names = store::list(store, layout::CATALOG).await?;
    match absent.iter().find(|name| names.binary_search(name).is_ok()) {
        Some(name) => Err(store::contradiction(
            name,
            "the store lists this object, but does not find it",
        )),
        None => Ok(()),
    }
}

/// Reads a backup without its marks.
async fn read_entry(store: &impl Store, id: BackupId) -> Result<Option<Entry>> {
    let state = match read_plan(store, &id).await {
        Ok(plan) => match read_manifest(store, &plan).await {
            Ok(manifest) => Ok(State::Complete(plan, manifest)),
            Err(Error::Missing { .. }) => Ok(State::Incomplete(plan)),
            Err(error) => Err(error),
        },
        Err(Error::UnknownBackup(_)) => return Ok(None),
        Err(error) => Err(error),
    };
    let state = match state {
        Err(error) if error.is_damage() => State::Unreadable(error),
        Err(error @ Error::MissingKey { .. }) => State::Unreadable(error),
        state => state?,
    };
    Ok(Some(Entry {
        id,
        state,
        marks: Marks::default(),
    }))
}

/// Reads the plan of a backup, or that of the base of a point.
///
/// # Errors
/// [`Error::UnknownBackup`] if the plan does not exist, or the errors of a read.
pub async fn read_plan(store: &impl Store, id: &BackupId) -> Result<Plan> {
    let name = layout::plan(id);
    let stored = match store::get(store, &name, None).await {
        Err(Error::Missing { .. }) => return Err(Error::UnknownBackup(id.clone())),
        fetched => fetched?.content,
    };
    let envelope = Envelope::parse(&name, &stored)?;
    Ok(Plan {
        key: envelope.key.map(str::to_owned),
        ..envelope.decode(Cipher::find(store, envelope.key, &name)?)?
    })
}

async fn read_manifest(store: &impl Store, plan: &Plan) -> Result<Manifest> {
    let name = layout::manifest(&plan.id);
    let stored = store::get(store, &name, None).await?.content;
    Envelope::parse(&name, &stored)?.decode(plan.cipher(store)?)
}

/// Writes the plan or the manifest of the backup that `plan` describes.
pub(crate) async fn write(
    store: &impl Store,
    plan: &Plan,
    name: &str,
    document: &impl Document,
) -> Result<()> {
    let content = document::encode(document, plan.cipher(store)?, name);
    store::put(store, name, content).await
}

/// Returns a complete backup or a recovery point: the one with this id, or else the latest.
///
/// # Errors
/// Fails if there is no such backup. It also fails if the latest backup is unreadable or lacks
/// partitions, if it is plain although the store has a key, or if the recent ones come from several
/// clusters. The choice is then the operator's.
pub async fn find(store: &impl Store, id: Option<&BackupId>) -> Result<(Plan, Manifest)> {
    if let Some(id) = id {
        return read(store, id).await;
    }
    let entries = recent(store).await?;
    match newest(store, entries.clone()).await {
        Ok(found) => authenticated(store, &found.0, &found.0.id).map(|()| found),
        Err(Error::SeveralClusters(backups)) => {
            let choices = newest_of_each_cluster(store, &entries, backups).await;
            Err(Error::SeveralClusters(choices))
        }
        Err(error) => Err(error),
    }
}

/// Replaces the latest backup of each cluster with its newest recovery point, if that is newer and readable.
async fn newest_of_each_cluster(
    store: &impl Store,
    entries: &[Entry],
    mut backups: Vec<BackupId>,
) -> Vec<BackupId> {
    for id in &mut backups {
        let series = entries.iter().find(|one| one.id == *id);
        let series = series.and_then(Entry::series);
        let own = entries.iter().filter(|one| one.series() == series);
        if let Ok((plan, _)) = Box::pin(newest(store, own.cloned().collect())).await {
            *id = plan.id;
        }
    }
    backups
}

/// Returns the latest backup among `entries`, or a recovery point that is newer.
async fn newest(store: &impl Store, entries: Vec<Entry>) -> Result<(Plan, Manifest)> {
    let point = newest_point(store, &entries).await?;
    let mut found = latest(entries)?.into_complete()?;
    // The cuts decide, because the points continue while a backup runs.
    if let Some(id) = point {
        let (is_on_top, cut) = (id.backup() == found.0.id, found.0.started_at);
        if is_on_top || id.point_time() > Some(cut) {
            let point = read(store, &id).await?;
            if is_on_top || point.0.started_at > cut {
                found = point;
            }
        }
    }
    Ok(found)
}

/// Returns the newest point that is not known to be damaged. The latest base may have none, because the
/// points stay in the previous chain until that base is verified.
async fn newest_point(store: &impl Store, entries: &[Entry]) -> Result<Option<BackupId>> {
    for entry in entries.iter().rev() {
        if entry.chain().is_some() {
            let last = points::last_until(store, &entry.id, &entry.marks, UnixMillis::MAX).await?;
            if last.is_some() {
                return Ok(last);
            }
        }
    }
    Ok(None)
}

/// Checks that a backup which no operator has named is not plain, if the store has a key.
pub(crate) fn authenticated(store: &impl Store, plan: &Plan, id: &BackupId) -> Result<()> {
    match plan.key.is_none() && !store.keys().is_empty() {
        true => Err(Error::PlainLatest(id.clone())),
        false => Ok(()),
    }
}

async fn read(store: &impl Store, id: &BackupId) -> Result<(Plan, Manifest)> {
    if id.point_time().is_none() {
        return read_complete(store, id).await;
    }
    let point = Box::pin(Point::read(store, id, None)).await?;
    let plan = Plan {
        id: id.clone(),
        started_at: point.cut,
        ..point.plan().clone()
    };
    Ok((plan, point.to_manifest()))
}

async fn read_complete(store: &impl Store, id: &BackupId) -> Result<(Plan, Manifest)> {
    let entry = read_entry(store, id.clone()).await?;
    (entry.ok_or_else(|| Error::UnknownBackup(id.clone()))?).into_complete()
}

pub(crate) fn latest(mut entries: Vec<Entry>) -> Result<Entry> {
    entries.retain(|entry| !matches!(entry.state, State::Incomplete(_)));
    let series = entries
        .iter()
        .filter_map(|one| Some((one.series()?, one.id.clone())));
    let by_series: BTreeMap<_, _> = series.collect();
    if by_series.len() > 1 {
        let mut latest: Vec<BackupId> = by_series.into_values().collect();
        latest.sort_unstable();
        return Err(Error::SeveralClusters(latest));
    }
    let latest = entries.pop().ok_or(Error::NoBackups)?;
    order::check_is_latest(&latest, &entries)?;
    match &latest.state {
        State::Complete(plan, _) if plan.missing_partitions > 0 => Err(Error::Partial(latest.id)),
        _ => Ok(latest),
    }
}

/// Begins a backup of the cluster that has this ring, by writing its plan.
///
/// The backup is encrypted with the store's first key, if there is one. Unless `full` is set, it
/// builds on the latest complete backup that has the same cluster and the same key. If that backup
/// is marked as damaged, all data is uploaded again.
///
/// # Errors
/// Fails if the store fails. The plan may exist; prune removes it later.
pub async fn begin(
    store: &impl Store,
    id: BackupId,
    ring: Ring,
    now: UnixMillis,
    full: bool,
) -> Result<Plan> {
    let how = Begin {
        full,
        ..Begin::default()
    };
    begin_with(store, id, ring, now, how).await
}

/// The options of [`begin_with`].
#[derive(Clone, Copy, Default)]
pub struct Begin<'a> {
    /// Whether all data is uploaded again.
    pub full: bool,
    /// Whether the backup becomes the base of a chain of recovery points.
    pub has_points: bool,
    /// The cluster's newest point in this target. The backup builds on it, unless it is damaged.
    pub point: Option<&'a BackupId>,
    /// Returns whether this cluster took a backup, and not a copy of it. `None` stands for all backups.
    pub is_own: Option<&'a (dyn Fn(&Origin) -> bool + Sync)>,
}

/// Like [`begin`], with further options.
///
/// # Errors
/// The same as for [`begin`].
pub async fn begin_with(
    store: &impl Store,
    id: BackupId,
    ring: Ring,
    now: UnixMillis,
    how: Begin<'_>,
) -> Result<Plan> {
    let mut plan = Plan::new(store, id, ring, now);
    plan.has_points = how.has_points;
    let mut earlier = recent(store).await?;
    earlier.retain(|entry| matches!(entry.state, State::Complete(..)));
    // INVARIANT backup-5: the base has the same key, or both backups are plain.
    let can_share = |base: &Plan| base.cluster == plan.cluster && base.key == plan.key;
    let is_usable = |base: &Plan| can_share(base) && !is_far_ahead(base.started_at, now);
    earlier.retain(|one| !how.full && one.plan().is_some_and(is_usable));
    let point = (how.point).filter(|id| id.point_time().is_some_and(|at| !is_far_ahead(at, now)));
    let has_point =
        |one: &Entry| point.is_some_and(|id| id.backup() == one.id && one.marks.allows(id));
    let base = match earlier.iter().position(has_point) {
        Some(at) => Some((earlier.swap_remove(at), point.cloned())),
        None => earlier.pop().map(|base| (base, None)),
    };
    if let Some((base, point)) = base.filter(|(base, _)| !base.marks.is_damaged) {
        let (_, base) = base.into_complete()?;
        plan.is_base_foreign = how.is_own.is_some_and(|is_own| !is_own(&base.origin));
        (plan.base, plan.base_point, plan.base_parts) = (Some(base.id), point, base.parts);
    }
    let name = layout::plan(&plan.id);
    write(store, &plan, &name, &plan).await?;
    // INVARIANT backup-3: if the base still exists now, any prune that removes it will see this
    // plan. Otherwise its objects may be gone. No partition has been assigned yet, so the plan can
    // still change.
    if let Some(base) = &plan.base
        && !store::exists(store, &layout::plan(base)).await?
    {
        (plan.base, plan.base_point, plan.base_parts) = (None, None, Vec::new());
        write(store, &plan, &name, &plan).await?;
    }
    Ok(plan)
}

/// Begins a full backup of a stopped cluster, of which `missing_partitions` are lost.
///
/// # Errors
/// The same as for [`begin`].
pub async fn begin_offline(
    store: &impl Store,
    id: BackupId,
    ring: Ring,
    stopped_at: UnixMillis,
    missing_partitions: u32,
) -> Result<Plan> {
    let plan = Plan {
        missing_partitions,
        ..Plan::new(store, id, ring, stopped_at)
    };
    write(store, &plan, &layout::plan(&plan.id), &plan).await?;
    Ok(plan)
}

/// Completes a backup that no ledger records.
///
/// # Errors
/// The same as for [`commit_with_origin`].
pub async fn commit(
    store: &impl Store,
    id: &BackupId,
    namespaces: &[Arc<Namespace>],
    settings: Option<ClusterSettings>,
    now: UnixMillis,
) -> Result<Manifest> {
    let (origin, cuts) = (Origin::default(), &Cuts::default());
    commit_with_origin(store, id, origin, cuts, namespaces, settings, now).await
}

/// Completes a backup whose partitions have all been uploaded from `cuts`, by writing its manifest.
///
/// # Errors
/// [`Error::Missing`] if a partition has no part index, [`Error::Withdrawn`] if the backup has been
/// removed, or the errors of the store. The call can be repeated, on any node.
pub async fn commit_with_origin(
    store: &impl Store,
    id: &BackupId,
    origin: Origin,
    cuts: &Cuts,
    namespaces: &[Arc<Namespace>],
    settings: Option<ClusterSettings>,
    now: UnixMillis,
) -> Result<Manifest> {
    let withdrawn = || Error::Withdrawn(id.clone());
    let entry = read_entry(store, id.clone()).await?;
    let plan = match entry.ok_or_else(withdrawn)?.state {
        State::Complete(_, manifest) => return Ok(manifest),
        State::Incomplete(plan) => plan,
        State::Unreadable(error) => return Err(error),
    };
    let mut manifest = new_manifest(id, origin, cuts, namespaces, settings, now);
    add_parts(store, &plan, cuts, &mut manifest).await?;
    write(store, &plan, &layout::manifest(id), &manifest).await?;
    // Without its plan the backup is not listed, and prune may have deleted its objects.
    match store::exists(store, &layout::plan(id)).await? {
        true => Ok(manifest),
        false => Err(withdrawn()),
    }
}

/// Returns a manifest that has no partitions yet.
pub(crate) fn new_manifest(
    id: &BackupId,
    origin: Origin,
    cuts: &Cuts,
    namespaces: &[Arc<Namespace>],
    settings: Option<ClusterSettings>,
    now: UnixMillis,
) -> Manifest {
    Manifest {
        id: id.clone(),
        finished_at: now,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        auto_rebalance: settings.as_ref().and_then(|all| all.auto_rebalance),
        namespaces: (namespaces
            .iter()
            .map(|one| describe(one, cuts, settings.as_ref())))
        .collect(),
        settings: settings.map(|all| all.json),
        parts: Vec::new(),
        uploaded_bytes: 0,
        stored_bytes: 0,
        collections: BTreeSet::new(),
        extended_kinds: BTreeSet::new(),
        annotated_heads: BTreeSet::new(),
        largest_values: BTreeMap::new(),
        origin,
        has_blind_layers: false,
        has_leases: false,
        point: Loaded::default(),
        reading: crate::manifest::tracking::ReadReport::default(),
    }
}

/// The number of part indexes that are read before they are summed up.
pub(crate) const PARTS_IN_MEMORY: usize = 64;

/// Removes a backup from the list. The next prune deletes its objects.
///
/// # Errors
/// Fails if the store fails.
pub async fn withdraw(store: &impl Store, id: &BackupId) -> Result<()> {
    store::delete(store, &layout::plan(id)).await
}

/// Adds one part index for each partition. If a partition was uploaded twice from its share of `cuts`,
/// either is valid.
async fn add_parts(
    store: &impl Store,
    plan: &Plan,
    cuts: &Cuts,
    manifest: &mut Manifest,
) -> Result<()> {
    let folder = format!("{}/{}", layout::PARTS, plan.id);
    let names = store::list(store, &folder).await?.into_iter().rev();
    // INVARIANT backup-5: an index that was not written with the plan's key is ignored.
    let names = names.filter(|name| layout::key(name) == plan.key.as_deref());
    let uploaded = Vec::from_iter(names.filter_map(|name| Some((layout::partition(&name)?, name))));
    let (shares, mut parts) = (cuts.share_ids(plan.partitions), BTreeMap::new());
    for chunk in uploaded.chunks(PARTS_IN_MEMORY) {
        let reads: Vec<_> = chunk
            .iter()
            .map(|(_, name)| PartIndex::read(store, name))
            .collect();
        for (index, (partition, name)) in store::run_all(reads).await?.iter().zip(chunk) {
            // INVARIANT backup-4
            let is_current =
                index.share == shares.of(*partition) || is_injected(InjectedBug::CutsMixed);
            let number = u32::from(partition.get());
            if is_current && number < plan.partitions && !parts.contains_key(&number) {
                add_part(manifest, index);
                parts.insert(number, name.clone());
            }
        }
    }
    let take = |partition| {
        parts.remove(&partition).ok_or_else(|| Error::Missing {
            object: format!("{folder}/{partition:05}-*"),
        })
    };
    manifest.parts = (0..plan.partitions).map(take).collect::<Result<_>>()?;
    debug_assert!(
        parts.is_empty(),
        "backup-2: the manifest lists every index that it counts"
    );
    Ok(())
}

fn describe(
    namespace: &Namespace,
    cuts: &Cuts,
    settings: Option<&ClusterSettings>,
) -> NamespaceEntry {
    let id = namespace.id().get();
    let cut = cuts.0.get(&id).filter(|_| namespace.policy().auto_split);
    let spans = settings.and_then(|all| all.spans.get(&id));
    // A rescue has no cut.
    let shards = cut.map(|pins| pins.len()).or(spans.map(Vec::len));
    let boundary = |span: &Span| match span {
        Span::Range { end, .. } => end.as_deref().map(<[u8]>::to_vec),
        Span::Hash { .. } => None,
    };
    NamespaceEntry {
        id,
        name: namespace.name().to_owned(),
        policy: serde_json::to_value(namespace.policy().for_backup()).expect("a policy is JSON"),
        keys: 0,
        bytes: 0,
        is_estimate: false,
        generation: None,
        shards: shards.and_then(|count| count.try_into().ok()),
        boundaries: spans.into_iter().flatten().filter_map(boundary).collect(),
        home: settings.and_then(|all| all.homes.get(&id).cloned()),
    }
}

/// Adds the sizes of one partition to the manifest.
pub(crate) fn add_part(manifest: &mut Manifest, index: &PartIndex) {
    manifest.uploaded_bytes += index.stored_len;
    manifest.has_blind_layers |= index.tracking.needs_format_7();
    manifest.has_leases |= index.has_leases;
    manifest.reading.merge(index.tracking.report());
    manifest.collections.extend(&index.collections);
    manifest.extended_kinds.extend(&index.extended_kinds);
    manifest.annotated_heads.extend(&index.annotated_heads);
    for (name, len) in index.objects() {
        manifest.stored_bytes += len;
        if layout::owner(name).as_ref() == Some(&manifest.id) {
            manifest.uploaded_bytes += len;
        }
    }
    for value in index.large.values() {
        let largest = manifest.largest_values.entry(value.namespace).or_default();
        *largest = value.bytes.max(*largest);
    }
    for namespace in &mut manifest.namespaces {
        if let Some(usage) = index.namespaces.get(&namespace.id) {
            namespace.keys += usage.keys;
            namespace.bytes += usage.bytes;
        }
        namespace.is_estimate |= index.tracking.is_estimate(namespace.id);
        let generation = index.generations.get(&namespace.id).copied();
        namespace.generation = namespace.generation.max(generation);
    }
}
