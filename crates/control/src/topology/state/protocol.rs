//! The recorded version of the peer protocol, which decides the [`Feature`]s that a cluster may
//! use.
//!
//! The recorded version never decreases.

use super::{Changed, Groups, Topology};
use crate::topology::command::{Command, Refused};
use crate::topology::feature::{BASELINE_PROTOCOL, FIRST_RECORDED_PROTOCOL, Feature};
use crate::topology::floors::GenerationFloors;
use crate::topology::model::{AutoRebalance, NodeRole, Settings};
use crate::topology::staging::StagingStep;
use crate::topology::trash::Trash;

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

    /// Limits a topology that has just been created to the protocol `version`, because one of its
    /// first members supports no later one. A topology with regions, groups, tokens, or restored or dropped
    /// namespaces keeps the version that they need.
    #[must_use]
    pub fn limited_to(mut self, version: u16) -> Self {
        let needed = match (self.tokens.is_empty(), *self.groups == Groups::default()) {
            _ if self.tokens.iter().any(|one| one.issuer.is_some()) => {
                Feature::CertificateIssuers.protocol()
            }
            _ if self.tokens.iter().any(|one| one.certificate.is_some()) => {
                Feature::ClientCertificates.protocol()
            }
            _ if !self.trash().entries.is_empty() => Feature::Trash.protocol(),
            _ if self.namespaces.needs_staging() => Feature::StagedRestores.protocol(),
            _ if self.regions().are_used() => Feature::Regions.protocol(),
            (false, _) => Feature::Tokens.protocol(),
            // The shards of a standalone node may hold collections.
            (true, false) => Feature::Programs.protocol(),
            (true, true) => BASELINE_PROTOCOL,
        };
        let version = version.max(needed);
        self.protocol = match version >= FIRST_RECORDED_PROTOCOL {
            true => self.protocol.min(version),
            false => BASELINE_PROTOCOL,
        };
        if !self.supports(Feature::Trash) {
            self.registers.remove(Trash::REGISTER);
        }
        if !self.supports(Feature::GenerationFloors) {
            self.registers.remove(GenerationFloors::REGISTER);
        }
        if !self.supports(Feature::AutoRebalance) {
            self.auto_rebalance = AutoRebalance::Off;
        }
        if !self.supports(Feature::UnlimitedStreaming) {
            self.settings.streaming_throughput = Settings::MODERATE_THROUGHPUT;
        }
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
            Self::AddNode { node } if !node.region.is_empty() => Some(Feature::Regions),
            Self::NameRegion { .. }
            | Self::SetRegionReplicas { .. }
            | Self::SetMaxLag { .. }
            | Self::OpenRegion { .. }
            | Self::RemoveRegion { .. }
            | Self::CreateHomedNamespace { .. }
            | Self::SetHome { .. } => Some(Feature::Regions),
            Self::AddNode { node } => match NodeRole::of_weight(node.weight) {
                NodeRole::Coordinator => Some(Feature::CoordinatorRole),
                NodeRole::Data => None,
            },
            Self::SetAutoRebalance { .. } | Self::AutoRebalance { .. } => {
                Some(Feature::AutoRebalance)
            }
            Self::CreateStrongNamespace { .. }
            | Self::GroupMembers { .. }
            | Self::ForceGroup { .. } => Some(Feature::StrongNamespaces),
            Self::BeginRenewal { .. } | Self::FinishRenewal { .. } => {
                Some(Feature::GenerationFloors)
            }
            Self::FreezeGroup { .. } => Some(Feature::AssembledSnapshots),
            Self::DropUnchangedNamespace { .. } => Some(Feature::ProtectedNamespaces),
            Self::RenewReplicas { .. } => Some(Feature::SelfHealing),
            Self::ReissueReplicas { .. } | Self::AddDoubts { .. } | Self::AcceptDoubts { .. } => {
                Some(Feature::Refills)
            }
            Self::Trash { step }
            | Self::Stage {
                step: StagingStep::Trash { step },
                ..
            } => Some(step.feature()),
            Self::Stage {
                step: StagingStep::Keep { .. },
                ..
            } => Some(Feature::GuardedRestores),
            Self::Stage { .. } => Some(Feature::StagedRestores),
            Self::CreateToken { token } => Some(token.feature()),
            Self::RevokeToken { .. } => Some(Feature::Tokens),
            Self::BeginSplit { .. }
            | Self::ConfirmSplit { .. }
            | Self::FinishSplit { .. }
            | Self::AbortSplit { .. }
            | Self::RemoveShard { .. }
            | Self::PlaceGroup { .. } => Some(Feature::Splits),
            Self::BeginMerge { .. } | Self::ReadyToMerge { .. } => Some(Feature::Merges),
            _ => None,
        }
    }
}
