//! The `mirror` command, which copies a namespace to another one of either mode, in any cluster.
//!
//! The destination is a standby while the mirror runs, and holds the mirror's position. A single copy walks
//! both namespaces in key order, and writes the keys that differ. With `--follow`, the change feed delivers
//! all present keys and then every change. Both end with a comparison, which leaves an ordinary namespace.
//!
//! | Module | Contents |
//! |---|---|
//! | `single` | The command for one namespace |
//! | `all`, `follower`, `tenants` | `--all`, each of its namespaces, and their Redis functions |
//! | `link` | [`Link`], the mirror of one namespace. The modules down to `end` have its methods. |
//! | `start` | Decides between resuming and a new copy, and takes the term |
//! | `follow` | Applies the pages of the change feed |
//! | `compare` | Walks both sides, and corrects the differences |
//! | `write` | Gives keys of the destination the state that they have in the source |
//! | `collections` | Patches and copies Redis collections, each in one step |
//! | `settle` | Corrects the keys on which a late write may have landed |
//! | `losses` | Names what has not been copied |
//! | `end` | The last comparison, and the causes of errors |
//! | `side` | One of the two namespaces, and the content of its keys |
//! | `position` | The progress, which the destination stores |
//! | `cycle` | Finds the mirrors that feed the source |
//! | `fit`, `policy` | Whether the destination can hold the source, and whether it could take over |
//! | `delivered`, `receipt` | The keys that a walk leaves to the feed, and the reads that a first copy spares |
//! | `monitor` | Prints the status, and ends a mirror whose requests hang |
//! | `switch` | `namespace promote` and `namespace set --mode` |
//!
//! # Invariants
//! - `mirror-1`: the position advances only after the destination has acknowledged all earlier keys.
//! - `mirror-2`: without `--replace`, a key is deleted only if the feed reports its delete, or if no other
//!   client can have written it. A source that starts again is never followed unasked.
//! - `mirror-3`: a position applies only to the two namespaces whose uids it has.
//! - `mirror-4`: only the mirror that has started last feeds a namespace, or a prefix of it.
//! - `mirror-5`: the source does not follow the destination, directly or through other namespaces.
//! - `mirror-6`: a mirror takes back a destination only with `--replace`, and only if it was promoted before the command began.
//! - `mirror-7`: if a write has an unknown outcome, its key is written again after that write has been fenced.

mod all;
mod collections;
mod compare;
mod cycle;
mod delivered;
mod end;
mod fit;
mod follow;
mod follower;
mod link;
mod losses;
mod monitor;
mod policy;
mod position;
mod receipt;
mod settle;
mod side;
mod single;
mod start;
pub mod switch;
mod tenants;
mod write;

use anyhow::Result;
use clap::Args;
use ringwood_cli_core::client::Client;
use ringwood_cli_core::outcome::Outcome;
use ringwood_cli_core::privacy;
use ringwood_cli_core::retry::{Retry, RetryArgs};
use ringwood_cli_core::ui::output::Format;

pub(crate) use self::link::{Link, Options};
pub(crate) use self::monitor::Monitor;
pub(crate) use self::position::POSITION;
use super::loss::LossArgs;

/// The arguments of `mirror`, apart from those that reach the destination's cluster.
#[derive(Args, Debug)]
#[group(skip)]
pub struct Mirror {
    /// Namespace to read.
    #[arg(required_unless_present = "all")]
    source: Option<String>,
    /// Namespace to write. If it does not exist, it gets the mode and the policy of the source.
    #[arg(required_unless_present = "all")]
    destination: Option<String>,
    /// Mirror every namespace with its policy, under its own name, to the cluster of --to-url.
    #[arg(long, conflicts_with_all = ["source", "prefix", "newest_sibling"], requires = "to_url")]
    all: bool,
    /// Keep applying the source's changes. Ctrl-C then compares both sides and ends the mirror. An
    /// eventual source needs the policy --keep-changes, which --all sets on every source that lacks it.
    #[arg(short, long)]
    follow: bool,
    /// Copy only the keys with this prefix. The destination does not become a standby, and keeps its
    /// other keys and its clients.
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
    /// Overwrite a destination that has other keys or has been promoted, and delete the keys that the
    /// source lacks.
    #[arg(long)]
    replace: bool,
    /// Copy only the newest of a key's siblings, for a destination that keeps one value.
    #[arg(long)]
    newest_sibling: bool,
    #[command(flatten)]
    loss: LossArgs,
    #[command(flatten)]
    retry: RetryArgs,
}

impl Mirror {
    /// Copies from the cluster of `from` to that of `to`.
    ///
    /// # Errors
    /// If the destination cannot hold the source or has been promoted, or if either side stays
    /// unavailable.
    pub fn run(self, from: &Client, to: &Client, format: Format) -> Result<Outcome> {
        privacy::limit_new_files_to_user();
        let give_up_after = Retry::new(&self.retry).give_up_after();
        let options = Options {
            prefix: self.prefix,
            newest_sibling: self.newest_sibling,
            replace: self.replace,
            is_single_copy: !self.follow,
            is_one_of_all: self.all,
            loss: self.loss,
            ..Options::default()
        };
        let (from, to) = (from.clone(), to.clone());
        let names = self.source.zip(self.destination);
        Monitor::run(format, give_up_after, move |monitor| match names {
            Some((source, destination)) => {
                let from = from.in_namespace(&source)?;
                single::run(&from, &to.in_namespace(&destination)?, options, monitor)
            }
            None => all::run(from, to, options, format, monitor),
        })
    }
}
