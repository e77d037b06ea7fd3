//! The committed state of automatic rebalancing.
//!
//! A join, a replacement or the return of a permanently failed node makes a rebalance due, and the
//! leader decides when to start it.
//!
//! Because the state is committed, a new leader takes over a rebalance that is due. Starting the rebalance
//! or cancelling moves clears the state, so one join causes at most one plan, and a cancelled plan
//! stays cancelled.

use ringwood_types::Epoch;

use super::{Change, Changed, Topology};
use crate::topology::command::TargetPlacement;
use crate::topology::model::AutoRebalance;
use crate::topology::state::replay::Rule;

impl Topology {
    /// Returns the state of automatic rebalancing.
    #[must_use]
    pub const fn auto_rebalance(&self) -> AutoRebalance {
        self.auto_rebalance
    }

    /// Returns whether the return of a permanently failed data node makes a rebalance due.
    #[must_use]
    pub fn rebalances_after_return(&self) -> bool {
        self.auto_rebalance.is_on() && self.follows(Rule::REBALANCE_AFTER_RETURN)
    }

    pub(super) fn set_auto_rebalance(&mut self, enabled: bool) -> Change {
        if enabled == self.auto_rebalance.is_on() {
            return Ok(Changed::Nothing);
        }
        self.require_rule(Rule::AUTO_REBALANCE)?;
        self.auto_rebalance = match enabled {
            // Nodes that joined while the setting was off get their share too.
            true => AutoRebalance::Due,
            false => AutoRebalance::Off,
        };
        Ok(Changed::Something)
    }

    pub(super) fn start_auto_rebalance(
        &mut self,
        based_on: Epoch,
        wanted: &[TargetPlacement],
    ) -> Change {
        // An operator may have cancelled the rebalance since the leader planned it.
        if self.auto_rebalance != AutoRebalance::Due {
            return Ok(Changed::Nothing);
        }
        self.apply_plan(based_on, wanted)?;
        self.auto_rebalance = AutoRebalance::Idle;
        // The layout epoch stays, so that an operator can still apply a plan for it. Planning is
        // deterministic, so that plan has the same targets.
        Ok(Changed::Something)
    }

    /// Makes a rebalance due, if the setting is on.
    pub(super) const fn request_rebalance(&mut self) {
        if self.auto_rebalance.is_on() {
            self.auto_rebalance = AutoRebalance::Due;
        }
    }

    /// Clears a rebalance that is due. `changed` is the other effect of the current command.
    pub(super) fn clear_due_rebalance(&mut self, changed: Changed) -> Changed {
        if self.auto_rebalance != AutoRebalance::Due {
            return changed;
        }
        self.auto_rebalance = AutoRebalance::Idle;
        match changed {
            Changed::Nothing => Changed::Something,
            changed => changed,
        }
    }
}
