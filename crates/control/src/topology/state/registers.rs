//! Registers: small named values that the metadata group stores for features above it.
//!
//! The topology does not interpret a register. It only orders the changes, by compare-and-set.

use super::{Change, Changed, Topology};
use crate::topology::command::Refused;
use crate::topology::model::Register;

impl Topology {
    /// Returns a register, or `None` if it has never been set.
    #[must_use]
    pub fn find_register(&self, name: &str) -> Option<&Register> {
        self.registers.get(name)
    }

    /// Adds a local register of the node from which this topology has just been created.
    #[must_use]
    pub fn with_register(mut self, name: &str, value: &[u8]) -> Self {
        let outcome = self.set_register(name, 0, value);
        debug_assert!(outcome.is_ok(), "a new topology lacks the register");
        self
    }

    pub(super) fn set_register(&mut self, name: &str, revision: u64, value: &[u8]) -> Change {
        if self
            .find_register(name)
            .map_or(0, |register| register.revision)
            != revision
        {
            return Err(Refused::RegisterChanged);
        }
        let register = Register {
            name: name.into(),
            revision: revision + 1,
            value: value.into(),
        };
        self.registers.insert(name.into(), register);
        Ok(Changed::Something)
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use ringwood_types::NodeId;

    use super::super::super::command::{Command, CommandId, Request};
    use super::*;

    /// The snapshot of format 1, with the register `backup` at revision 1.
    const SNAPSHOT: &[u8] = include_bytes!("../../../tests/fixtures/topology-2.snapshot");

    fn set(number: u64, revision: u64) -> Request {
        let command = Command::SetRegister {
            name: "backup".into(),
            revision,
            value: b"{}"[..].into(),
        };
        let proposer = NodeId::new(0x77);
        let id = CommandId { proposer, number };
        Request { id, command }
    }

    #[test]
    fn register_is_set_only_from_its_current_revision() {
        let mut topology = Topology::from_snapshot(SNAPSHOT).unwrap();
        let outcomes = [(2, 0), (3, 1), (4, 1)]
            .map(|(number, revision)| topology.apply(&set(number, revision)).err());
        let stale = Some(Refused::RegisterChanged);
        assert_eq!(outcomes, [stale, None, stale]);
        assert_eq!(topology.find_register("backup").unwrap().revision, 2);
    }

    #[test]
    fn format_2_is_stable_and_is_used_only_for_registers() {
        let command = b"\x02\x77\0\0\0\0\0\0\0\x01\x28\x06\0\0\0backup\0\x02\0\0\0{}";
        assert_eq!(set(1, 0).to_bytes(), command);
        assert_eq!(Request::from_bytes(command), Ok(set(1, 0)));

        let mut topology = Topology::from_snapshot(SNAPSHOT).unwrap();
        assert_eq!(topology.to_snapshot(), SNAPSHOT);
        topology.registers.clear();
        let without: Vec<u8> = topology.to_snapshot();
        assert_eq!((SNAPSHOT[0], without[0]), (2, 1));
        assert!(SNAPSHOT[1..].starts_with(&without[1..]));
    }
}
