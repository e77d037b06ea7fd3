//! [`GenerationFloors`]: the highest generation that each namespace name has used.
//!
//! Other systems store the revisions of a strong namespace as fencing tokens, and know the namespace only
//! by its name. A name passes to another namespace through a drop and a create, a restore, or an undrop.
//! The revisions of the next holder must then exceed all earlier ones. The topology does not know those
//! revisions, but their generation bounds them. It therefore records that generation, the *floor* of the
//! name, whenever a strong namespace loses its name.
//!
//! An undrop keeps the revisions of the keys. Under another name, they could equal revisions that a former holder
//! has issued, and a stale compare-and-set would succeed. Each name therefore also lists its last few holders.
//!
//! # Invariants
//! - `floors-1`: the floor of a name never falls.
//! - `floors-2`: a strong namespace takes a name only if all its serving shards have a generation above the
//!   floor, or if it is the last strong namespace that had the name.
//! - `floors-3`: a strong namespace takes another name only if no other known holder of that name can have issued
//!   the revisions of its keys.
//!
//! # Format
//! ```text
//! other names' floor? | list, oldest first, of: name | generation u16 | id of a former holder
//! ```

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use ringwood_types::NamespaceId;
use ringwood_wire::encoded_fields;

use super::command::Refused;
use super::group::Generation;
use super::staging::{is_hidden, staged_name};

/// The number of names that keep a floor of their own.
const NAMES_MAX: usize = 1024;
/// The number of former holders that a name lists. An earlier one counts as a stranger to the name.
const HOLDERS_MAX: usize = 4;
/// Stands for the holders of a name in a lost cluster. No strong namespace has this id.
const UNKNOWN_HOLDER: NamespaceId = NamespaceId::new(0);
/// The last generation that a name gets by being reused. The 2,767 later ones are left for recoveries and
/// restores, which must exceed the highest generation of the whole cluster.
const REUSE_MAX: Generation = Generation::new(30_000);
/// The lowest id that a strong namespace can have.
const FIRST_STRONG_ID: u32 = 2;

/// The floors of all names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GenerationFloors {
    /// The floor of every name that is not listed.
    others: Option<Generation>,
    /// The last entry of a name has its floor.
    names: Vec<Floor>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Floor {
    name: String,
    /// The floor of the name after `holder` has lost it.
    generation: Generation,
    /// A strong namespace that has lost the name.
    holder: NamespaceId,
}

impl GenerationFloors {
    /// The name of the register.
    pub const REGISTER: &str = "generation-floors";

    /// Returns the floors of a store whose earlier release has recorded none. If any of the ids before
    /// `next_id` has lost its name, any name may have reached `highest`, the highest generation of the store.
    #[must_use]
    pub fn infer<'a>(
        namespaces: impl Iterator<Item = (NamespaceId, &'a str)>,
        next_id: NamespaceId,
        highest: Generation,
    ) -> Self {
        let staged = staged_name("");
        let intact = namespaces.filter(|(id, name)| {
            id.get() >= FIRST_STRONG_ID && (!is_hidden(name) || name.ends_with(&staged))
        });
        let issued = next_id.get().saturating_sub(FIRST_STRONG_ID) as usize;
        Self {
            others: (intact.count() < issued).then_some(highest),
            names: Vec::new(),
        }
    }

    /// Returns the highest generation of the former holders of `name`, or `None` if none was strong.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<Generation> {
        self.find(name).map(|one| one.generation).or(self.others)
    }

    /// INVARIANT floors-2: returns the lowest generation with which a new namespace can take `name`.
    ///
    /// # Errors
    /// [`Refused::NameExhausted`].
    pub fn first_unused(&self, name: &str) -> Result<Generation, Refused> {
        let Some(floor) = self.get(name) else {
            return Ok(Generation::FIRST);
        };
        // A recovery can take all floors beyond the limit, and the names must stay usable.
        let is_reused = self
            .find(name)
            .is_some_and(|one| one.holder != UNKNOWN_HOLDER);
        let next = floor
            .after(0)
            .filter(|&next| !is_reused || next <= REUSE_MAX);
        next.ok_or(Refused::NameExhausted)
    }

    /// INVARIANT floors-1: records that `holder` loses `name`, and has reached `generation`.
    pub fn release(&mut self, name: &str, holder: NamespaceId, generation: Generation) {
        let generation = self.get(name).map_or(generation, |old| old.max(generation));
        self.names
            .retain(|one| one.name != name || one.holder != holder);
        let earlier =
            Vec::from_iter((0..self.names.len()).filter(|&at| self.names[at].name == name));
        if earlier.is_empty() {
            self.make_room_for_name();
        } else if earlier.len() >= HOLDERS_MAX {
            self.names.remove(earlier[0]);
        }
        self.names.push(Floor {
            name: name.into(),
            generation,
            holder,
        });
    }

    /// Returns whether `id` is the last strong namespace that has lost `name`.
    pub(super) fn was_last_holder(&self, name: &str, id: NamespaceId) -> bool {
        self.find(name).is_some_and(|one| one.holder == id)
    }

    /// INVARIANT floors-3: returns whether the namespace `id`, which has last had the name `from`, may contain
    /// revisions that another namespace has issued under the name `to`.
    pub(super) fn may_repeat(&self, id: NamespaceId, from: &str, to: &str) -> bool {
        if from == to || self.find(to).is_none() || self.was_last_holder(to, id) {
            return false;
        }
        let generation_at_loss = |name: &str| {
            let mut entries = self.names.iter();
            let entry = entries.find(|one| one.holder == id && one.name == name);
            entry.map(|one| one.generation)
        };
        // The later holders of `to` have started above the generation with which `id` lost that name.
        let generations = generation_at_loss(from).zip(generation_at_loss(to));
        generations.is_none_or(|(reached, own)| reached > own)
    }

    /// Gives every name the floor that a lost cluster may have reached: `margin` generations beyond
    /// `highest` and all known floors.
    pub fn skip(&mut self, highest: Generation, margin: u16) {
        let known = self.by_name();
        let floors = known.values().copied().chain(self.others);
        let highest = floors.fold(highest, Ord::max);
        let generation = Generation::new(highest.get().saturating_add(margin));
        self.names = Vec::from_iter(known.into_keys().map(|name| Floor {
            name: name.into(),
            generation,
            holder: UNKNOWN_HOLDER,
        }));
        self.others = Some(generation);
    }

    /// Merges the lowest floor into that of the other names, if the list is full. That raises them least.
    fn make_room_for_name(&mut self) {
        if self.names.len() < NAMES_MAX {
            return;
        }
        let floors = self.by_name();
        if floors.len() >= NAMES_MAX
            && let Some((name, lowest)) = floors.into_iter().min_by_key(|&(_, floor)| floor)
        {
            let name = String::from(name);
            self.names.retain(|one| one.name != name);
            self.others = self.others.max(Some(lowest));
        }
    }

    fn by_name(&self) -> BTreeMap<&str, Generation> {
        let mut floors = BTreeMap::new();
        for one in &self.names {
            floors.insert(one.name.as_str(), one.generation);
        }
        floors
    }

    fn find(&self, name: &str) -> Option<&Floor> {
        self.names.iter().rfind(|one| one.name == name)
    }
}

encoded_fields!(GenerationFloors { others, names });

encoded_fields!(Floor {
    name,
    generation,
    holder
});
