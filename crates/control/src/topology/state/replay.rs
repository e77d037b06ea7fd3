//! The rules for replaying the metadata logs of releases before 0.19.0.
//!
//! A member rebuilds its topology by applying the log to a snapshot. An entry that was committed under an
//! older peer protocol must have the outcome that it had then. Otherwise this member would diverge from one
//! whose snapshot already includes the entry. These rules are therefore part of the stored format.
//!
//! Every [`Rule`] is in force once a cluster has recorded [`FLOOR_PROTOCOL`], and no node serves before
//! that. Only the code that applies a command may test a rule.

use super::Topology;
use crate::topology::command::Refused;
use crate::topology::feature::{FLOOR_PROTOCOL, Feature};
use crate::topology::model::{AutoRebalance, Settings};
use crate::topology::trash::Trash;

/// The protocol of a topology whose snapshot records none.
pub(in crate::topology) const UNRECORDED_PROTOCOL: u16 = 2;
/// The first protocol that a snapshot records.
pub(in crate::topology) const FIRST_RECORDED_PROTOCOL: u16 = 4;

/// A change to the outcome of a command, which took effect with a version of the peer protocol.
#[derive(Clone, Copy, Debug)]
pub(in crate::topology) struct Rule {
    protocol: u16,
    /// The tag of the retired [`Feature`], which a stored refusal contains.
    tag: u8,
}

impl Rule {
    /// A node with the weight 0 is a coordinator, instead of being invalid.
    pub(in crate::topology) const COORDINATORS: Self = Self::new(4, 3);
    /// Automatic rebalancing can be switched on.
    pub(in crate::topology) const AUTO_REBALANCE: Self = Self::new(4, 4);
    /// A strong namespace can be created.
    pub(in crate::topology) const STRONG_NAMESPACES: Self = Self::new(5, 5);
    /// Regions and the homes of namespaces can be changed.
    pub(in crate::topology) const REGIONS: Self = Self::new(8, 9);
    /// Shards split.
    pub(in crate::topology) const SPLITS: Self = Self::new(13, 17);
    /// Shards merge, and a range shard may have more than 255 ancestors.
    pub(in crate::topology) const MERGES: Self = Self::new(14, 22);
    /// The first split of a namespace raises its revision.
    pub(in crate::topology) const SPLIT_RAISES_REVISION: Self = Self::new(15, 41);
    /// The return of a permanently failed data node makes a rebalance due.
    pub(in crate::topology) const REBALANCE_AFTER_RETURN: Self = Self::new(16, 62);
    /// The record of a node shows that it has left in order.
    pub(in crate::topology) const ORDERLY_DEPARTURES: Self = Self::new(16, 66);
    /// The steps of the trash apply.
    pub(in crate::topology) const TRASH: Self = Self::new(16, 90);
    /// An undrop can keep the tokens of the namespace that it replaces.
    pub(in crate::topology) const UNDROP_KEEPS_TOKENS: Self = Self::new(17, 135);
    /// Losses are counted in a register.
    pub(in crate::topology) const COUNTED_LOSSES: Self = Self::new(17, 160);

    const fn new(protocol: u16, tag: u8) -> Self {
        assert!(protocol <= FLOOR_PROTOCOL);
        Self { protocol, tag }
    }
}

impl Topology {
    /// Returns whether `rule` was in force at this point of the log.
    pub(in crate::topology) const fn follows(&self, rule: Rule) -> bool {
        self.protocol >= rule.protocol
    }

    /// Refuses a command that was committed before `rule` was in force.
    pub(in crate::topology) const fn require_rule(&self, rule: Rule) -> Result<(), Refused> {
        if self.follows(rule) {
            return Ok(());
        }
        let feature = Feature::Retired { tag: rule.tag };
        Err(Refused::NotUpgraded { feature })
    }

    /// Gives a new topology the defaults of the release that has its protocol. Tests replay old logs on the
    /// result.
    pub(super) fn apply_old_defaults(&mut self) {
        /// The first protocol whose new clusters stream without a limit.
        const UNLIMITED_STREAMING: u16 = 15;
        if self.protocol < FIRST_RECORDED_PROTOCOL {
            self.protocol = UNRECORDED_PROTOCOL;
        }
        if !self.follows(Rule::TRASH) {
            self.registers.remove(Trash::REGISTER);
        }
        if !self.follows(Rule::AUTO_REBALANCE) {
            self.auto_rebalance = AutoRebalance::Off;
        }
        if self.protocol < UNLIMITED_STREAMING {
            self.settings.streaming_throughput = Settings::MODERATE_THROUGHPUT;
        }
    }
}
