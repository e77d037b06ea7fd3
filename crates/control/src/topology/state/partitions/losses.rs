//! Counts the events after which the clocks of the replicas no longer show every change.
//!
//! A consumer of changes describes its copy with clocks. An accepted loss removes versions that those
//! clocks cover, and a partition with one replica deletes keys without a trace in its clock. The count
//! lets a later read notice both. It is the revision of a register, so a topology without such an event
//! is unchanged.

use crate::topology::command::Command;
use crate::topology::state::replay::Rule;
use crate::topology::state::{Partitions, Topology};

const REGISTER: &str = "losses";

impl Topology {
    /// Returns the number of accepted losses, and of the steps in which a single replica gained others.
    #[must_use]
    pub fn losses(&self) -> u64 {
        self.find_register(REGISTER).map_or(0, |one| one.revision)
    }

    /// Counts a command that has changed the topology. Before it, `singles` partitions had one replica.
    pub(crate) fn count_losses(&mut self, command: &Command, singles: usize) {
        let is_loss = matches!(
            command,
            Command::AcceptLoss { .. } | Command::AcceptDoubts { .. }
        ) || (singles > 0 && self.partitions.single_replicas() < singles);
        if is_loss && self.follows(Rule::COUNTED_LOSSES) {
            let outcome = self.set_register(REGISTER, self.losses(), &[]);
            debug_assert!(outcome.is_ok(), "the revision is the present one");
        }
    }
}

impl Partitions {
    /// Returns the number of partitions with one replica, apart from a joining one.
    pub(crate) fn single_replicas(&self) -> usize {
        let partitions = self.all.iter();
        partitions.filter(|one| one.replicas.len() == 1).count()
    }
}
