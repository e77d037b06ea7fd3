//! The upgrade hold, with which an operator keeps the recorded protocol and so the option of rolling
//! back.
//!
//! The state is a register. A hold can therefore be set in a mixed cluster, and is still there after a
//! rollback.
//!
//! # Format
//! ```text
//! register "upgrade"   1 Held | 2 Finished, then protocol u16
//! ```

use ringwood_wire::{Encoded, encoded_variants};

use super::command::Command;
use super::model::Register;
use super::release::Release;
use super::state::Topology;

/// The operator's latest decision about upgrades.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpgradeState {
    /// The protocol must not rise.
    Held {
        /// The protocol when the hold was requested. A standalone node has no other record of it.
        protocol: u16,
    },
    /// The protocol may rise.
    Finished {
        /// The newest protocol of the release that finished the upgrade.
        protocol: u16,
    },
}

encoded_variants!(UpgradeState {
    1 => Held { protocol },
    2 => Finished { protocol },
});

impl UpgradeState {
    /// The name of the register.
    pub const REGISTER: &str = "upgrade";

    /// The state after an operator has finished the upgrade to this release.
    pub const FINISHED: Self = Self::Finished {
        protocol: Release::NEWEST.protocol,
    };

    /// Returns whether the upgrade to this release is held or finished. A node that is configured to
    /// hold upgrades sets a hold only otherwise, so that its restart does not undo `finish`.
    #[must_use]
    pub const fn covers_this_release(self) -> bool {
        match self {
            Self::Held { .. } => true,
            Self::Finished { protocol } => protocol >= Release::NEWEST.protocol,
        }
    }
}

impl Topology {
    /// Returns the operator's latest decision, if there is one.
    #[must_use]
    pub fn upgrade_state(&self) -> Option<UpgradeState> {
        UpgradeState::decode(&self.find_register(UpgradeState::REGISTER)?.value).ok()
    }

    /// Returns whether the leader must keep the recorded protocol.
    #[must_use]
    pub fn is_upgrade_held(&self) -> bool {
        matches!(self.upgrade_state(), Some(UpgradeState::Held { .. }))
    }

    /// Returns the command that sets the state, unless another command changes it first.
    #[must_use]
    pub fn upgrade_command(&self, state: UpgradeState) -> Command {
        let register = self.find_register(UpgradeState::REGISTER);
        Command::SetRegister {
            name: UpgradeState::REGISTER.into(),
            revision: register.map_or(0, |register| register.revision),
            value: state.to_vec().into(),
        }
    }

    /// Gives a topology that has just been created the hold of the standalone node that founds it.
    #[must_use]
    pub fn held_at(mut self, protocol: u16) -> Self {
        let register = Register {
            name: UpgradeState::REGISTER.into(),
            revision: 1,
            value: UpgradeState::Held { protocol }.to_vec().into(),
        };
        self.registers.insert(register.name.clone(), register);
        self.limited_to(protocol)
    }
}
