//! The kinds of data that a format or a destination cannot hold, and the option `--allow-loss`.
//!
//! A transfer copies what it can, names each loss and exits with 6. The option lists the kinds that
//! the user accepts, so a script that accepts one kind still fails when another kind appears.

use std::fmt;

use clap::{Args, ValueEnum};
use serde::{Deserialize, Serialize};

/// A kind of loss that a user can accept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Loss {
    // Doc comments on the variants would add a long list to the help of each command.
    Siblings,
    Collections,
    LargeValues,
    Ttls,
    ContentTypes,
    Leases,
    Functions,
    Policy,
}

/// The option with which a user accepts losses.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct LossArgs {
    /// Exit with 0 although these kinds of data cannot be copied. Separate them with commas.
    #[arg(long, value_name = "KINDS", value_delimiter = ',')]
    allow_loss: Vec<Loss>,
}

impl LossArgs {
    pub(crate) fn allows(&self, kind: Loss) -> bool {
        self.allow_loss.contains(&kind)
    }
}

impl fmt::Display for Loss {
    /// Writes the name that `--allow-loss` takes.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(out)
    }
}
