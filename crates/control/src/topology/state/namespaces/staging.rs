//! The command that creates, switches and discards the hidden namespaces of a restore.
//!
//! A step changes many namespaces. It works on a copy of the topology, so a refusal has no effect.

use alloc::sync::Arc;
use alloc::vec::Vec;

use ringwood_types::NamespaceId;

use crate::injection::invariant;
use crate::topology::command::Refused;
use crate::topology::model::is_name;
use crate::topology::staging::{
    NewNamespace, Replacement, StagingRefusal, StagingStep, is_hidden, replaced_name, staged_name,
};
use crate::topology::state::{Change, Changed, Namespaces, Topology};

impl Topology {
    /// Returns this topology with the namespaces, groups and tokens that result from `step`.
    ///
    /// # Errors
    /// [`Refused`] if any part of the step is rejected.
    pub fn after_staging(mut self, step: &StagingStep) -> Result<Self, Refused> {
        match step {
            StagingStep::Create { namespaces } => self.create_staged(namespaces)?,
            StagingStep::Switch { namespaces } => {
                namespaces.iter().try_for_each(|one| self.switch(one))?;
                self.revoke_orphaned_tokens();
                invariant!(
                    self.planted,
                    namespaces
                        .iter()
                        .all(|one| self.namespaces.named(&one.name).is_some()),
                    "staging-1: every name exists after a switch"
                );
            }
            StagingStep::Keep { names } => {
                for (name, new_name) in names {
                    self.namespaces.keep_replaced(name, new_name)?;
                }
                return self.after_staging(&StagingStep::Discard);
            }
            StagingStep::Trash { step } => return self.after_trash(step),
            StagingStep::Discard => {
                let hidden = self
                    .namespaces
                    .iter()
                    .filter(|one| is_hidden(&one.name) && !self.namespaces.is_in_trash(one.id));
                for id in Vec::from_iter(hidden.map(|one| one.id)) {
                    self.drop_namespace(id)?;
                }
            }
        }
        self.make_room_for_groups();
        Ok(self)
    }

    /// INVARIANT staging-4: the survivors of a cluster may lack keys of its staged namespaces.
    pub(crate) fn drop_staged(&mut self) -> Result<(), Refused> {
        for id in Vec::from_iter(self.namespaces.staged()) {
            self.drop_namespace(id)?;
        }
        Ok(())
    }

    /// INVARIANT staging-1, staging-2
    pub(crate) fn stage(
        &mut self,
        register: &str,
        revision: u64,
        value: &[u8],
        step: &StagingStep,
    ) -> Change {
        let mut next = self.clone();
        next.set_register(register, revision, value)?;
        *self = next.after_staging(step)?;
        Ok(Changed::Something)
    }

    fn create_staged(&mut self, namespaces: &[NewNamespace]) -> Result<(), Refused> {
        // The namespaces share a generation, so that their number does not use up the generations.
        let highest = self.groups.highest_generation();
        let floors = self.floors();
        for one in namespaces {
            let name = staged_name(&one.name);
            if !is_name(&one.name) {
                return Err(Refused::InvalidNamespaceName);
            }
            if self.namespaces.named(&name).is_some() {
                continue;
            }
            let id = self.namespaces.insert(&name, &one.policy)?;
            if let Some(shards) = one.shards {
                self.check_new_shards(shards, one.home)?;
                let generation = one.generation.for_new_namespace(highest);
                let unused = floors
                    .get(&one.name)
                    .map_or(generation, |floor| floor.after(0));
                let (generation, unused) = generation
                    .zip(unused)
                    .ok_or(Refused::GenerationsExhausted)?;
                let generation = generation.max(unused);
                self.insert_groups(id, shards, generation, one.home, self.next_epoch());
            }
        }
        Ok(())
    }

    fn switch(&mut self, replacement: &Replacement) -> Result<(), Refused> {
        let name = &replacement.name;
        let mut new = self
            .namespaces
            .named(&staged_name(name))
            .ok_or(refusal(StagingRefusal::NotStaged))?
            .clone();
        if self.renewal_for(new.id, name)?.is_some() {
            return Err(refusal(StagingRefusal::Outdated));
        }
        if let Some(mut old) = self.namespaces.named(name).cloned() {
            if replacement.replaces != Some((old.id, old.revision)) {
                return Err(Refused::NamespaceChanged { id: old.id });
            }
            // INVARIANT staging-3
            let last = self.groups.of(old.id).map(|one| one.generation).max();
            if self
                .groups
                .of(new.id)
                .any(|one| Some(one.generation) <= last)
            {
                return Err(refusal(StagingRefusal::Outdated));
            }
            if replacement.keeps_tokens {
                Arc::make_mut(&mut self.tokens).transfer(old.id, new.id);
            }
            self.release_name(old.id);
            (old.name, old.revision) = (replaced_name(name), old.revision + 1);
            self.namespaces.check_name_is_free(&old.name)?;
            self.namespaces.store(old);
        }
        new.name.clone_from(name);
        new.policy.clone_from(&replacement.policy);
        new.revision += 1;
        self.namespaces.store(new);
        Ok(())
    }
}

impl Namespaces {
    /// Returns whether a restore is about to replace a namespace, or has just replaced it.
    #[must_use]
    pub fn is_being_replaced(&self, id: NamespaceId) -> bool {
        self.by_id.get(&id).is_some_and(|one| {
            one.name.ends_with(&replaced_name("")) || self.named(&staged_name(&one.name)).is_some()
        })
    }

    /// INVARIANT staging-3: a namespace that is being replaced starts no generation by a split or a merge.
    pub(crate) fn check_not_being_replaced(&self, id: NamespaceId) -> Result<(), Refused> {
        match self.is_being_replaced(id) {
            true => Err(refusal(StagingRefusal::BeingReplaced)),
            false => Ok(()),
        }
    }

    /// INVARIANT staging-4: refuses a loss that affects a staged namespace.
    pub(crate) fn check_loss(&self, affects: impl Fn(NamespaceId) -> bool) -> Result<(), Refused> {
        match self.staged().any(affects) {
            true => Err(refusal(StagingRefusal::WouldLoseKeys)),
            false => Ok(()),
        }
    }

    fn staged(&self) -> impl Iterator<Item = NamespaceId> {
        let suffix = staged_name("");
        self.iter()
            .filter(move |one| one.name.ends_with(&suffix))
            .map(|one| one.id)
    }

    fn keep_replaced(&mut self, name: &str, new_name: &str) -> Result<(), Refused> {
        let Some(mut kept) = self.named(&replaced_name(name)).cloned() else {
            return Ok(());
        };
        if !is_name(new_name) {
            return Err(Refused::InvalidNamespaceName);
        }
        self.check_name_is_free(new_name)?;
        kept.name = new_name.into();
        kept.revision += 1;
        self.store(kept);
        Ok(())
    }
}

const fn refusal(why: StagingRefusal) -> Refused {
    Refused::Staging { why }
}
