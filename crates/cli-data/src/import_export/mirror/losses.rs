//! Names what a mirror has not copied: the keys with a lease, and the gaps in the destination's policy.

use anyhow::Result;
use ringwood_cli_core::ui::human;
use ringwood_cli_core::ui::output::printable;

use super::link::Link;
use super::policy;
use crate::import_export::loss::Loss;

impl Link {
    /// Returns the losses after a complete comparison, each with its description.
    pub(crate) fn losses(&self) -> Result<Vec<(Loss, String)>> {
        let mut losses = Vec::new();
        if let Some(key) = &self.first_leased {
            let (count, key) = (human::count(self.status.leased), printable(key));
            let what = format!("keys with a lease that were left out: {count}, such as {key}");
            losses.push((Loss::Leases, what));
        }
        // The policy of a namespace need not suit a copy of some of its keys.
        if self.is_whole() {
            let gaps = policy::gaps(
                &self.source.describe()?.policy,
                &self.destination.describe()?.policy,
            );
            if !gaps.is_empty() {
                losses.push((Loss::Policy, policy::describe_gaps(&gaps)));
            }
        }
        Ok(losses)
    }

    pub(super) fn report_loss(&self, kind: Loss, what: &str) {
        if self.options.loss.allows(kind) {
            self.monitor.info(what);
        } else {
            let warning = format!("{what}; to accept this, add --allow-loss {kind}");
            self.monitor.warn(&warning);
        }
    }

    /// Returns whether the user expects a destination that can take over.
    pub(super) fn reports_gaps(&self) -> bool {
        self.is_whole() && !self.options.is_single_copy && !self.options.loss.allows(Loss::Policy)
    }

    /// Warns of the gaps that a follower has now, if they have changed. It continues, because a standby
    /// with a gap is better than one that is behind.
    pub(super) fn warn_of_gaps(&mut self) -> Result<()> {
        if !self.reports_gaps() {
            return Ok(());
        }
        let (source, copy) = (
            self.source.describe()?.policy,
            self.destination.describe()?.policy,
        );
        let gaps = match self.options.is_one_of_all {
            true => policy::fixed_gaps(&source, &copy),
            false => policy::gaps(&source, &copy),
        };
        if !gaps.is_empty() && gaps != self.known_gaps {
            self.report_loss(Loss::Policy, &policy::describe_gaps(&gaps));
        }
        self.known_gaps = gaps;
        Ok(())
    }

    pub(super) fn warn_of_spared(&self, count: u64) {
        if count > 0 {
            self.monitor.warn(&format!(
                "keys that only the destination has: {}; --replace deletes them",
                human::count(count)
            ));
        }
    }
}
