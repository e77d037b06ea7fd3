//! The recorded version of the peer protocol, which decides the [`Feature`]s that a cluster may
//! use.
//!
//! The recorded version never decreases.

use super::replay::FIRST_RECORDED_PROTOCOL;
use super::{Changed, Topology};
use crate::topology::command::{Command, Refused};
use crate::topology::feature::{FLOOR_PROTOCOL, Feature};
use crate::topology::floors::GenerationFloors;

impl Topology {
    /// Returns the recorded version of the peer protocol, which every member supports.
    #[must_use]
    pub const fn protocol(&self) -> u16 {
        self.protocol
    }

    /// Returns whether every member supports `feature`. Once true, this stays true.
    #[must_use]
    pub const fn supports(&self, feature: Feature) -> bool {
        self.protocol >= feature.protocol()
    }

    /// Returns whether the recorded version is below [`FLOOR_PROTOCOL`], so that no node may serve by this topology.
    #[must_use]
    pub const fn is_below_floor(&self) -> bool {
        self.protocol < FLOOR_PROTOCOL
    }

    /// Limits a topology that has just been created to the protocol `version`, because one of its
    /// first members supports no later one.
    #[must_use]
    pub fn limited_to(mut self, version: u16) -> Self {
        self.protocol = self.protocol.min(version);
        if !self.supports(Feature::GenerationFloors) {
            self.registers.remove(GenerationFloors::REGISTER);
        }
        self.apply_old_defaults();
        self
    }

    /// Checks that every member can apply `command`. A proposer must call this first, because a
    /// member that cannot decode an entry stops applying the log.
    ///
    /// # Errors
    /// [`Refused::NotUpgraded`].
    pub fn check_supported(&self, command: &Command) -> Result<(), Refused> {
        match command.feature() {
            Some(feature) if !self.supports(feature) => Err(Refused::NotUpgraded { feature }),
            _ => Ok(()),
        }
    }

    pub(super) fn raise_protocol(&mut self, version: u16) -> Changed {
        if version <= self.protocol || version < FIRST_RECORDED_PROTOCOL {
            return Changed::Nothing;
        }
        let had_floors = self.supports(Feature::GenerationFloors);
        self.protocol = version;
        if !had_floors {
            self.infer_floors();
        }
        Changed::Something
    }
}

impl Command {
    /// Returns the feature that the command requires, if any.
    const fn feature(&self) -> Option<Feature> {
        match self {
            Self::BeginRenewal { .. } | Self::FinishRenewal { .. } => {
                Some(Feature::GenerationFloors)
            }
            _ => None,
        }
    }
}
