//! The steps that move namespaces into and out of the trash, and the limits of the trash.
//!
//! A step works on a copy of the topology, so a refusal has no effect.

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;

use ringwood_types::NamespaceId;
use ringwood_wire::Encoded;

use super::DEFAULT_NAME;
use crate::injection::invariant;
use crate::topology::command::Refused;
use crate::topology::feature::Feature;
use crate::topology::group::GROUPS_MAX;
use crate::topology::model::{Namespace, Register, is_name};
use crate::topology::staging::{is_hidden, replaced_name};
use crate::topology::state::replay::Rule;
use crate::topology::state::shards::TABLES_LEN_MAX;
use crate::topology::state::{Change, Changed, Namespaces, Topology};
use crate::topology::trash::{
    Removal, RemovalCause, Trash, TrashEntry, TrashStep, is_in_trash, name_in_trash,
};

/// Without [`Feature::KeptTrash`], a drop deletes the oldest entries beyond this number.
const EVICTING_ENTRIES_MAX: usize = 64;
/// The same limit on the shards of all entries but the one with the most shards.
const EVICTING_SHARDS_MAX: usize = 256;

impl Topology {
    /// Returns the trash. The names of the namespaces decide which entries it has.
    #[must_use]
    pub fn trash(&self) -> Trash {
        let stored = self.find_register(Trash::REGISTER);
        let stored = stored.and_then(|one| Trash::decode(&one.value).ok());
        let mut trash = stored.unwrap_or_default();
        trash
            .entries
            .retain(|one| self.namespaces.is_in_trash(one.id));
        let listed = BTreeSet::from_iter(trash.entries.iter().map(|one| one.id));
        for one in self.namespaces.iter().filter(|one| is_in_trash(&one.name)) {
            if !listed.contains(&one.id) {
                trash.entries.push(entry_of(one, None));
            }
        }
        trash
    }

    /// Returns the number of groups that count towards [`GROUPS_MAX`].
    #[must_use]
    pub fn counted_groups(&self) -> usize {
        if self.supports(Feature::KeptTrash) {
            return self.groups.len();
        }
        let dropped = self.namespaces.iter().filter(|one| is_in_trash(&one.name));
        self.groups.len() - dropped.flat_map(|one| self.groups.of(one.id)).count()
    }

    /// Adds the trash of the node from which this topology has just been created.
    #[must_use]
    pub fn with_trash(mut self, trash: &Trash) -> Self {
        self.store_trash(trash);
        self
    }

    /// INVARIANT trash-1: returns the step that is due when a majority of the clocks has reached the
    /// time `reached`, and has not passed `latest`.
    #[must_use]
    pub fn due_trash_step(&self, reached: u64, latest: u64) -> Option<TrashStep> {
        let trash = self.trash();
        match trash.entries.iter().find(|one| one.dropped_at.is_none()) {
            Some(entry) => Some(TrashStep::StartPeriod {
                namespace: (entry.id, self.namespaces.get(entry.id)?.revision),
                // Rounding keeps the step the same while its proposal is in flight.
                at: latest.checked_next_multiple_of(1000)?,
            }),
            None => trash.expiry(reached),
        }
    }

    /// Returns this topology with the namespaces, groups and tokens that result from `step`.
    ///
    /// # Errors
    /// [`Refused`] if any part of the step is rejected.
    pub fn after_trash(mut self, step: &TrashStep) -> Result<Self, Refused> {
        self.require_rule(match step {
            TrashStep::UndropKeepingTokens { .. } => Rule::UNDROP_KEEPS_TOKENS,
            _ => Rule::TRASH,
        })?;
        let mut trash = self.trash();
        self.take_trash_step(&mut trash, step)?;
        // A swap leaves the deletion to the next expiry. A standalone node deletes a namespace before it renames
        // others, so a crash in between would leave the name without a namespace.
        if trash.period_ms == 0 && !matches!(step, TrashStep::Swap { .. }) {
            while let Some(entry) = trash.entries.pop() {
                self.drop_namespace(entry.id)?;
            }
        }
        self.store_trash(&trash);
        invariant!(
            self.planted,
            self.trash() == trash && !self.has_orphaned_tokens(),
            "trash-4: every entry has its namespace, and no token"
        );
        self.make_room_for_groups();
        Ok(self)
    }

    pub(crate) fn change_trash(&mut self, step: &TrashStep) -> Change {
        let next = self.clone().after_trash(step)?;
        if next.namespaces.by_id == self.namespaces.by_id && next.registers == self.registers {
            return Ok(Changed::Nothing);
        }
        *self = next;
        Ok(Changed::Something)
    }

    /// Without [`Feature::KeptTrash`], deletes the oldest entries with shards while the cluster has too many
    /// groups.
    pub(crate) fn make_room_for_groups(&mut self) {
        if self.groups.len() > GROUPS_MAX && !self.supports(Feature::KeptTrash) {
            self.evict(RemovalCause::ShardLimit, |topology, id| {
                topology.groups.len() > GROUPS_MAX && topology.groups.home_of(id).is_some()
            });
        }
    }

    /// Without [`Feature::KeptTrash`], deletes the oldest entries with shard tables before these use up the
    /// budget of splits.
    pub(crate) fn make_room_for_tables(&mut self) {
        if self.supports(Feature::KeptTrash) {
            return;
        }
        self.evict(RemovalCause::ShardLimit, |topology, id| {
            topology.groups.table(id).is_some() && topology.groups.tables_len() > TABLES_LEN_MAX / 2
        });
    }

    /// Visits the entries from the oldest on, and deletes each one that `must_go` at that moment.
    pub(crate) fn evict(
        &mut self,
        cause: RemovalCause,
        must_go: impl Fn(&Self, NamespaceId) -> bool,
    ) {
        let mut trash = self.trash();
        for entry in trash.entries.clone() {
            if must_go(self, entry.id) {
                self.delete_entry(&mut trash, entry.id, Some(cause));
            }
        }
        self.store_trash(&trash);
    }

    fn take_trash_step(&mut self, trash: &mut Trash, step: &TrashStep) -> Result<(), Refused> {
        match step {
            TrashStep::SetPeriod { period_ms } => trash.period_ms = *period_ms,
            TrashStep::Drop { namespace, at } => {
                let dropped = self
                    .namespaces
                    .unchanged(*namespace, |name| !is_hidden(name))?;
                if dropped.name == DEFAULT_NAME {
                    return Err(Refused::DefaultNamespace);
                }
                // INVARIANT trash-3
                if self.supports(Feature::KeptTrash) && trash.entries.len() >= Trash::ENTRIES_MAX {
                    return Err(Refused::TrashFull);
                }
                self.move_to_trash(trash, alloc::vec![dropped], *at);
            }
            TrashStep::DropReplaced { at } => {
                let suffix = replaced_name("");
                let replaced = self
                    .namespaces
                    .iter()
                    .filter(|one| one.name.ends_with(&suffix));
                let replaced = replaced.cloned().collect();
                self.move_to_trash(trash, replaced, *at);
                self.drop_staged()?;
            }
            TrashStep::Undrop {
                namespace,
                name,
                policy,
                replaces,
                at,
            } => {
                let mut undropped = self.namespaces.unchanged(*namespace, is_in_trash)?;
                trash.entries.retain(|one| one.id != undropped.id);
                if let Some(replaced) = *replaces {
                    let replaced = self
                        .namespaces
                        .unchanged(replaced, |present| present == name)?;
                    self.move_to_trash(trash, alloc::vec![replaced], *at);
                }
                if !is_name(name) {
                    return Err(Refused::InvalidNamespaceName);
                }
                self.namespaces.check_name_is_free(name)?;
                if self.renewal_for(undropped.id, name)?.is_some() {
                    return Err(Refused::RevisionsWouldFall);
                }
                // The new policy may lift the revisions of a single shard into the next unused generation.
                if undropped.policy != *policy && self.groups.of(undropped.id).count() == 1 {
                    Arc::make_mut(&mut self.groups).reserve_generation();
                }
                undropped.name.clone_from(name);
                undropped.policy.clone_from(policy);
                undropped.revision += 1;
                self.namespaces.store(undropped);
                self.check_room_for_groups(0)?;
            }
            TrashStep::UndropKeepingTokens {
                namespace,
                name,
                policy,
                replaces,
                at,
            } => {
                let mut tokens = Arc::clone(&self.tokens);
                Arc::make_mut(&mut tokens).transfer(replaces.0, namespace.0);
                let undrop = TrashStep::Undrop {
                    namespace: *namespace,
                    name: name.clone(),
                    policy: policy.clone(),
                    replaces: Some(*replaces),
                    at: *at,
                };
                self.take_trash_step(trash, &undrop)?;
                self.tokens = tokens;
            }
            TrashStep::Swap {
                source,
                source_policy,
                copy,
                copy_policy,
                at,
            } => {
                let source = self.namespaces.visible_with(*source, source_policy)?;
                let copy = self.namespaces.visible_with(*copy, copy_policy)?;
                self.swap(trash, source, copy, *at)?;
            }
            TrashStep::StartPeriod { namespace, at } => {
                let id = self.namespaces.unchanged(*namespace, is_in_trash)?.id;
                for entry in trash.entries.iter_mut().filter(|one| one.id == id) {
                    entry.dropped_at.get_or_insert(*at);
                }
            }
            TrashStep::Expire { reached } => {
                // INVARIANT trash-1: the period may have grown since the step was proposed.
                for entry in trash.entries.clone() {
                    if trash.deadline(&entry).is_some_and(|end| end <= *reached) {
                        self.delete_entry(trash, entry.id, Some(RemovalCause::Expired));
                    }
                }
            }
            TrashStep::Purge { ids, cause } => {
                for &id in ids {
                    self.delete_entry(trash, id, *cause);
                    if self.namespaces.get(id).is_some() {
                        return Err(Refused::NamespaceChanged { id });
                    }
                }
            }
        }
        Ok(())
    }

    /// Moves `source` to the trash, and gives its name and its tokens to `copy`.
    fn swap(
        &mut self,
        trash: &mut Trash,
        source: Namespace,
        mut copy: Namespace,
        at: Option<u64>,
    ) -> Result<(), Refused> {
        if source.id == copy.id {
            return Err(Refused::NamespaceChanged { id: copy.id });
        }
        // INVARIANT trash-3
        if trash.entries.len() >= Trash::ENTRIES_MAX {
            return Err(Refused::TrashFull);
        }
        let mut tokens = Arc::clone(&self.tokens);
        Arc::make_mut(&mut tokens).transfer(source.id, copy.id);
        self.release_name(copy.id);
        copy.name.clone_from(&source.name);
        copy.revision += 1;
        self.move_to_trash(trash, alloc::vec![source], at);
        // INVARIANT floors-2, floors-3: the copy was created above the floor of the name, so all its revisions
        // are new to the name. Only another holder of the name can have raised the floor since.
        let floor = self.floors().get(&copy.name);
        if (self.groups.serving(copy.id)).any(|one| Some(one.generation) <= floor) {
            return Err(Refused::RevisionsWouldRepeat);
        }
        self.namespaces.store(copy);
        self.tokens = tokens;
        self.revoke_orphaned_tokens();
        Ok(())
    }

    /// Adds entries. Without [`Feature::KeptTrash`], it deletes earlier ones until the trash is within its limits.
    fn move_to_trash(&mut self, trash: &mut Trash, namespaces: Vec<Namespace>, at: Option<u64>) {
        let earlier = Vec::from_iter(trash.entries.iter().map(|one| one.id));
        for mut one in namespaces {
            trash.entries.push(entry_of(&one, at));
            self.release_name(one.id);
            one.name = name_in_trash(&one.name, one.id);
            one.revision += 1;
            self.namespaces.store(one);
        }
        self.revoke_orphaned_tokens();
        if self.supports(Feature::KeptTrash) {
            return;
        }
        for id in earlier {
            if trash.entries.len() <= EVICTING_ENTRIES_MAX {
                // The largest entry is exempt, so that a small drop never displaces one wide namespace.
                let shards = trash
                    .entries
                    .iter()
                    .map(|one| self.groups.of(one.id).count());
                if shards.clone().sum::<usize>() - shards.max().unwrap_or(0) <= EVICTING_SHARDS_MAX
                {
                    break;
                }
                if self.groups.home_of(id).is_none() {
                    continue;
                }
            }
            self.delete_entry(trash, id, Some(RemovalCause::TrashFull));
        }
    }

    /// INVARIANT trash-2: deletes a namespace only if it has an entry.
    fn delete_entry(&mut self, trash: &mut Trash, id: NamespaceId, cause: Option<RemovalCause>) {
        let Some(index) = trash.entries.iter().position(|one| one.id == id) else {
            return;
        };
        let entry = trash.entries.remove(index);
        let is_deleted = self.namespaces.is_in_trash(id) && self.drop_namespace(id).is_ok();
        invariant!(
            self.planted,
            is_deleted,
            "trash-2: an entry names a namespace in the trash"
        );
        if let Some(cause) = cause {
            // One step can delete all entries, and each needs its event.
            let removals_max = if self.supports(Feature::KeptTrash) {
                Trash::ENTRIES_MAX
            } else {
                EVICTING_ENTRIES_MAX
            };
            if trash.removals.len() >= removals_max {
                trash.removals.remove(0);
            }
            trash.removals.push(Removal { entry, cause });
            let is_early = cause != RemovalCause::Expired;
            trash.evictions = trash.evictions.saturating_add(is_early.into());
        }
    }

    /// A topology that has never had a trash gets no register, which a replay must reproduce.
    fn store_trash(&mut self, trash: &Trash) {
        if *trash == Trash::default() {
            self.registers.remove(Trash::REGISTER);
            return;
        }
        let register = Register {
            name: Trash::REGISTER.into(),
            revision: 1,
            value: trash.to_vec().into(),
        };
        self.registers.insert(register.name.clone(), register);
    }
}

impl Namespaces {
    /// Returns whether a namespace is in the trash.
    #[must_use]
    pub fn is_in_trash(&self, id: NamespaceId) -> bool {
        self.get(id).is_some_and(|one| is_in_trash(&one.name))
    }

    /// Returns a visible namespace with another policy, provided that it has this revision.
    fn visible_with(&self, known: (NamespaceId, u64), policy: &[u8]) -> Result<Namespace, Refused> {
        let mut namespace = self.unchanged(known, |name| !is_hidden(name))?;
        namespace.policy = policy.into();
        Ok(namespace)
    }

    /// Returns a copy of a namespace, provided that it has this revision and an expected name.
    fn unchanged(
        &self,
        (id, revision): (NamespaceId, u64),
        is_expected: impl Fn(&str) -> bool,
    ) -> Result<Namespace, Refused> {
        match self.get(id).filter(|one| is_expected(&one.name)) {
            Some(one) if one.revision == revision => Ok(one.clone()),
            Some(_) => Err(Refused::NamespaceChanged { id }),
            None => Err(Refused::UnknownNamespace { id }),
        }
    }
}

fn entry_of(namespace: &Namespace, dropped_at: Option<u64>) -> TrashEntry {
    TrashEntry {
        id: namespace.id,
        name: namespace.name.split('~').next().unwrap_or_default().into(),
        dropped_at,
    }
}
