//! Keeps the [`GenerationFloors`] in a register, and decides which generation a name demands.
//!
//! A cluster that has not finished its upgrade records no floors. It infers them when it does.

use ringwood_types::NamespaceId;
use ringwood_wire::Encoded;

use crate::topology::command::Refused;
use crate::topology::feature::Feature;
use crate::topology::floors::GenerationFloors;
use crate::topology::group::Generation;
use crate::topology::model::Register;
use crate::topology::staging::is_hidden;
use crate::topology::state::Topology;

impl Topology {
    /// Returns the generations that the former holders of each name have used.
    #[must_use]
    pub fn floors(&self) -> GenerationFloors {
        let stored = self.find_register(GenerationFloors::REGISTER);
        let stored = stored.and_then(|one| GenerationFloors::decode(&one.value).ok());
        stored.unwrap_or_default()
    }

    /// Adds the floors of the node from which this topology has just been created.
    #[must_use]
    pub fn with_floors(mut self, floors: &GenerationFloors) -> Self {
        self.store_floors(floors);
        self
    }

    /// INVARIANT floors-2: returns the generation to which the hidden namespace `id` must be renewed before
    /// it takes `name`, if it needs a renewal. A present holder of the name counts as a former one.
    ///
    /// # Errors
    /// [`Refused::RevisionsWouldRepeat`] if no renewal helps, or [`Refused::GenerationsExhausted`].
    pub fn renewal_for(&self, id: NamespaceId, name: &str) -> Result<Option<Generation>, Refused> {
        let holder = self.namespaces.named(name).map(|one| one.id);
        let floors = holder.and_then(|holder| self.floors_after_release(holder));
        let floors = floors.unwrap_or_else(|| self.floors());
        let hidden = self.namespaces.get(id);
        let former_name = hidden.and_then(|one| one.name.split('~').next());
        if self.groups.home_of(id).is_some()
            && former_name.is_some_and(|former| floors.may_repeat(id, former, name))
        {
            return Err(Refused::RevisionsWouldRepeat);
        }
        let floor = floors.get(name);
        let floor = floor.filter(|_| !floors.was_last_holder(name, id));
        floor
            .filter(|&floor| self.groups.serving(id).any(|one| one.generation <= floor))
            .map(|floor| floor.after(0).ok_or(Refused::GenerationsExhausted))
            .transpose()
    }

    /// Raises the floor of the name that the namespace `id` is about to lose.
    pub(super) fn release_name(&mut self, id: NamespaceId) {
        if let Some(floors) = self.floors_after_release(id) {
            self.store_floors(&floors);
        }
    }

    /// Accounts for the namespaces that an earlier release has dropped.
    pub(crate) fn infer_floors(&mut self) {
        let namespaces = self
            .namespaces
            .iter()
            .map(|one| (one.id, one.name.as_str()));
        let next_id = self.namespaces.next_id().unwrap_or(NamespaceId::MAX);
        let highest = self.groups.highest_generation();
        self.store_floors(&GenerationFloors::infer(namespaces, next_id, highest));
    }

    /// Accounts for a lost cluster, which may have used `margin` further generations under any name.
    pub(crate) fn skip_floors(&mut self, margin: u16) {
        let mut floors = self.floors();
        floors.skip(self.groups.highest_generation(), margin);
        self.store_floors(&floors);
    }

    /// Returns `None` if the loss of its name changes no floor.
    fn floors_after_release(&self, id: NamespaceId) -> Option<GenerationFloors> {
        let name = &self.namespaces.get(id)?.name;
        let generation = self.groups.of(id).map(|one| one.generation).max()?;
        (self.supports(Feature::GenerationFloors) && !is_hidden(name)).then(|| {
            let mut floors = self.floors();
            floors.release(name, id, generation);
            floors
        })
    }

    fn store_floors(&mut self, floors: &GenerationFloors) {
        if self.supports(Feature::GenerationFloors) && *floors != GenerationFloors::default() {
            let register = Register {
                name: GenerationFloors::REGISTER.into(),
                revision: 1,
                value: floors.to_vec().into(),
            };
            self.registers.insert(register.name.clone(), register);
        }
    }
}
