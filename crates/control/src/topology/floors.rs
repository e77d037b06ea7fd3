//! [`GenerationFloors`]: the highest generation that each namespace name has used.
//!
//! Other systems store the revisions of a strong namespace as fencing tokens, and know the namespace only
//! by its name. A name passes to another namespace through a drop and a create, a restore, or an undrop.
//! The revisions of the next holder must then exceed all earlier ones. The topology does not know those
//! revisions, but their generation bounds them. It therefore records that generation, the *floor* of the
//! name, whenever a strong namespace loses its name.
//!
//! # Invariants
//! - `floors-1`: the floor of a name never falls.
//! - `floors-2`: a strong namespace takes a name only if all its serving shards have a generation above the
//!   floor, or if it is the last strong namespace that had the name.
//!
//! # Format
//! ```text
//! other names' floor? | list of: name | generation u16 | id of the last holder
//! ```

use alloc::string::String;
use alloc::vec::Vec;

use ringwood_types::NamespaceId;
use ringwood_wire::encoded_fields;

use super::command::Refused;
use super::group::Generation;
use super::staging::{is_hidden, staged_name};

/// The number of names that keep a floor of their own.
const NAMES_MAX: usize = 1024;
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
    names: Vec<Floor>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Floor {
    name: String,
    generation: Generation,
    /// The last strong namespace that has lost the name.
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
        // A recovery can take the common floor beyond the limit, and some name must stay usable.
        let is_listed = self.find(name).is_some();
        let next = floor
            .after(0)
            .filter(|&next| !is_listed || next <= REUSE_MAX);
        next.ok_or(Refused::NameExhausted)
    }

    /// INVARIANT floors-1: records that `holder` loses `name`, and has reached `generation`.
    pub fn release(&mut self, name: &str, holder: NamespaceId, generation: Generation) {
        let generation = self.get(name).map_or(generation, |old| old.max(generation));
        self.names.retain(|one| one.name != name);
        if self.names.len() >= NAMES_MAX
            && let Some(lowest) = (0..self.names.len()).min_by_key(|&at| self.names[at].generation)
        {
            // Merging the lowest floor raises the other names least.
            self.others = self.others.max(Some(self.names.remove(lowest).generation));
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

    /// Gives every name the floor that a lost cluster may have reached: `margin` generations beyond
    /// `highest` and all known floors.
    pub(super) fn skip(&mut self, highest: Generation, margin: u16) {
        let known = self.names.drain(..).map(|one| one.generation);
        let highest = known.chain(self.others).fold(highest, Ord::max);
        self.others = Some(Generation::new(highest.get().saturating_add(margin)));
    }

    fn find(&self, name: &str) -> Option<&Floor> {
        self.names.iter().find(|one| one.name == name)
    }
}

encoded_fields!(GenerationFloors { others, names });

encoded_fields!(Floor {
    name,
    generation,
    holder
});
