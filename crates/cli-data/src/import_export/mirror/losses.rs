//! Names what a mirror has not copied: the keys with a lease, and the limits in the source's policy.

use anyhow::Result;
use ringwood_cli_core::ui::human;
use ringwood_cli_core::ui::output::{self, printable};

use super::Job;
use crate::import_export::loss::Loss;
use crate::import_export::policy::limits;

impl Job<'_> {
    /// Returns the losses after a complete comparison, each with its description.
    pub(super) fn find_losses(&self) -> Result<Vec<(Loss, String)>> {
        let mut losses = Vec::new();
        if let Some(key) = &self.first_leased {
            let (count, key) = (human::count(self.status.leased), printable(key));
            let what = format!("keys with a lease that were left out: {count}, such as {key}");
            losses.push((Loss::Leases, what));
        }
        // The limits of a namespace need not suit a copy of some of its keys.
        if self.args.prefix.is_empty() {
            let original = limits(&self.source.fetch_policy()?);
            let copy = limits(&self.destination.fetch_policy()?);
            let missing = Vec::from_iter(original.into_iter().filter(|one| !copy.contains(one)));
            if !missing.is_empty() {
                let what = format!(
                    "settings of the source that the destination lacks: {}; `ringwood namespace set` \
                     adds them",
                    missing.join(", ")
                );
                losses.push((Loss::Policy, what));
            }
        }
        Ok(losses)
    }

    pub(super) fn report_losses(&self, losses: &[(Loss, String)]) {
        for (kind, what) in losses {
            if self.args.loss.allows(*kind) {
                output::info(self.format, what);
            } else {
                let warning = format!("{what}; to accept this, add --allow-loss {kind}");
                output::warn(self.format, &warning);
            }
        }
    }
}
