//! Removes old backups, and then deletes the objects that no remaining backup needs.
//!
//! Backups share segments, so prune is a mark-and-sweep collector. It takes no lock, and another
//! cluster may back up to the same target or prune it at the same time. The order of the steps
//! makes that safe (`backup-3`):
//!
//! 1. Delete the plans of the removed backups. Each backup disappears from the list at once. If a
//!    restore has placed a hold on one of them in the meantime, write its plan again.
//! 2. List the candidates for deletion. Objects that are written later are not candidates.
//! 3. List the catalog. The owner of each candidate wrote its plan before the candidate, so a
//!    running backup is in this list.
//! 4. Keep every object whose owner is listed, every object that a complete backup refers to, and
//!    the base of every incomplete backup.
//! 5. Check with a read that the owners of the other candidates have no plan, so that no deletion rests
//!    on listings alone (`backup-10`). Delete those candidates.
//!
//! A backup that begins after step 3 checks that its base still exists, so the base was listed.
//! If a backup is removed during steps 3 and 4, they are repeated, because it may be the base of a
//! backup that the listing missed.
//!
//! The recovery points of a chain belong to its base, and no other complete backup refers to them. They
//! are listed only once the plan of the base is gone. Its other objects in the catalog are deleted last,
//! so that the next prune finds the points if this one is interrupted.
//!
//! Prune cannot read a backup whose key it lacks. That backup refers only to objects with the same
//! key (`backup-5`), so prune keeps all of those.

mod retention;
mod survivors;

use std::collections::BTreeSet;

use ringwood_env::UnixMillis;
use serde::{Deserialize, Serialize};

use crate::catalog::{self, Entry, Marks, PARTS_IN_MEMORY, State};
use crate::error::{Error, Result};
use crate::id::{BackupId, ClusterTag};
use crate::injected_bugs::{InjectedBug, is_injected};
use crate::layout;
use crate::manifest::PartIndex;
use crate::store::{self, Store};

pub use retention::Retention;
pub(crate) use retention::can_replace;
pub use survivors::verify_survivors;

/// How often the catalog is read before prune gives up waiting for it to stay the same.
const MARK_ATTEMPTS: usize = 10;

/// The result of a prune.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pruned {
    /// The number of backups that were removed.
    pub backups: u64,
    /// The number of objects that were deleted, apart from plans.
    pub objects: u64,
}

/// Removes the backups that `retention` selects, and deletes all objects that are not needed.
///
/// # Errors
/// Fails if the store fails. It also fails, before it deletes any data, if a remaining backup is so
/// damaged that its objects cannot be identified. The call can be repeated.
pub async fn prune(
    store: &impl Store,
    retention: &Retention,
    own: &ClusterTag,
    now: UnixMillis,
) -> Result<Pruned> {
    let mut backups = 0;
    let entries = catalog::list(store).await?;
    retention.check(&entries)?;
    for entry in retention.select(&entries, own, now) {
        catalog::withdraw(store, &entry.id).await?;
        let stays =
            !retention.remove.contains(&entry.id) && reinstate_if_held(store, entry).await?;
        backups += u64::from(!stays);
    }
    let mut remnants = store::list(store, layout::CATALOG).await?;
    let removed = catalog::remnants(&remnants);
    remnants.retain(|name| layout::owner(name).is_some_and(|id| removed.contains(&id)));
    let mut candidates = list_candidates(store, retention, &removed).await?;
    let (needed, mut objects) = (mark(store).await?, 0);
    candidates.retain(|name| !needed.contains(name));
    remnants.retain(|name| !needed.contains(name));
    let owners = candidates.iter().chain(&remnants);
    let owners = BTreeSet::from_iter(owners.filter_map(|name| layout::owner(name)));
    let checks = Vec::from_iter(owners.iter().map(|id| confirm_no_plan(store, id)));
    store::run_all(checks).await?;
    for garbage in [candidates, remnants] {
        let deletes = Vec::from_iter(garbage.iter().map(|name| store::delete(store, name)));
        objects += store::run_all(deletes).await?.len() as u64;
    }
    Ok(Pruned { backups, objects })
}

/// Lists the objects outside the catalog that may be garbage, including the points of the `removed` backups.
async fn list_candidates(
    store: &impl Store,
    retention: &Retention,
    removed: &BTreeSet<BackupId>,
) -> Result<Vec<String>> {
    // These folders are large, and the next prune finds an object that a listing omits.
    let mut candidates = store::list_once(store, layout::PARTS).await?;
    candidates.extend(store::list_once(store, layout::DATA).await?);
    let folders = match retention.with_points {
        // This also finds the objects that a deposed leader wrote after their chain was removed.
        true => vec![layout::POINTS.to_owned()],
        false => removed.iter().map(layout::chain).collect(),
    };
    for folder in &folders {
        candidates.extend(store::list(store, folder).await?);
    }
    Ok(candidates)
}

/// Checks that a backup which the listings of the catalog omit has really been removed.
async fn confirm_no_plan(store: &impl Store, id: &BackupId) -> Result<()> {
    let name = layout::plan(id);
    match store::exists(store, &name).await? {
        true => Err(store::contradiction(
            &name,
            "the store has this object, but does not list it",
        )),
        false => Ok(()),
    }
}

/// Lists a withdrawn backup again if a restore has begun to use it, and returns whether it did.
async fn reinstate_if_held(store: &impl Store, entry: &Entry) -> Result<bool> {
    let State::Complete(plan, _) = &entry.state else {
        return Ok(false);
    };
    let names = store::list(store, layout::CATALOG).await?;
    let is_held = Marks::of(&entry.id, &names).is_held;
    if is_held {
        catalog::write(store, plan, &layout::plan(&entry.id), plan).await?;
    }
    Ok(is_held)
}

/// The objects that must be kept.
#[derive(Default)]
struct Needed {
    /// All objects of these backups.
    owners: BTreeSet<BackupId>,
    /// All objects that are encrypted with these keys.
    keys: BTreeSet<String>,
    objects: BTreeSet<String>,
}

impl Needed {
    fn contains(&self, name: &str) -> bool {
        // An object with a foreign name has no owner and is never deleted.
        layout::owner(name).is_none_or(|id| self.owners.contains(&id))
            || layout::key(name).is_some_and(|key| self.keys.contains(key))
            || self.objects.contains(name)
    }
}

/// Finds the needed objects for a catalog that did not change in the meantime.
async fn mark(store: &impl Store) -> Result<Needed> {
    let mut names = store::list_once(store, layout::CATALOG).await?;
    for _ in 0..MARK_ATTEMPTS {
        let needed = needed_by(store, &names).await;
        let after = store::list_once(store, layout::CATALOG).await?;
        let before = std::mem::replace(&mut names, after);
        if names == before {
            return needed;
        }
    }
    Err(Error::Store {
        action: "list",
        object: format!("{}/", layout::CATALOG),
        cause: "other clusters keep changing it".to_owned(),
        is_transient: true,
    })
}

async fn needed_by(store: &impl Store, catalog_names: &[String]) -> Result<Needed> {
    let mut needed = Needed::default();
    for entry in catalog::read_entries(store, catalog_names, usize::MAX).await? {
        let (parts, is_complete) = match entry.state {
            State::Complete(_, manifest) => (manifest.parts, true),
            State::Incomplete(plan) => {
                needed.owners.extend(plan.base_point.map(|id| id.backup()));
                (plan.base_parts, false)
            }
            State::Unreadable(Error::MissingKey { key, .. }) => {
                needed.keys.insert(key);
                (Vec::new(), false)
            }
            State::Unreadable(cause) => return Err(unprunable(&entry.id, cause)),
        };
        for names in parts.chunks(PARTS_IN_MEMORY) {
            let reads = names.iter().map(|name| read_part(store, name, is_complete));
            let indexes = store::run_all(reads.collect()).await;
            let indexes = indexes.map_err(|cause| unprunable(&entry.id, cause))?;
            if !is_injected(InjectedBug::SharedObjectPruned) {
                let objects = indexes.iter().flat_map(PartIndex::objects);
                (needed.objects).extend(objects.map(|(name, _)| name.to_owned()));
            }
        }
        needed.objects.extend(parts);
        needed.owners.insert(entry.id);
    }
    Ok(needed)
}

/// Reads a part index. A damaged index in the base of a running backup pins nothing, because that
/// backup uploads the whole partition instead.
async fn read_part(store: &impl Store, name: &str, is_complete: bool) -> Result<PartIndex> {
    match PartIndex::read(store, name).await {
        Err(Error::Missing { .. } | Error::Corrupt { .. }) if !is_complete => {
            Ok(PartIndex::default())
        }
        index => index,
    }
}

fn unprunable(id: &BackupId, cause: Error) -> Error {
    match cause.is_damage() {
        true => Error::Unprunable {
            id: id.clone(),
            cause: Box::new(cause),
        },
        false => cause,
    }
}
