//! The `mirror` command, which copies a namespace to another one of either mode, in any cluster.
//!
//! A single copy walks both namespaces in key order, and writes the keys that differ. With `--follow`, the
//! change feed delivers all present keys and then every change. Both end with another walk, which
//! compares the two sides.
//!
//! | Module | Contents |
//! |---|---|
//! | `side` | One of the two namespaces, and the content of its keys |
//! | `fit` | Refuses a destination that cannot hold the source |
//! | `identity` | Notices a namespace that has been replaced, and locks the journal |
//! | `write` | Gives keys of the destination the state that they have in the source |
//! | `follow` | Applies the pages of the change feed |
//! | `compare` | Walks both sides, and corrects the differences |
//! | `delivered` | The keys that a walk leaves to the feed |
//! | `losses` | Names what has not been copied |
//! | `monitor` | Prints the status, and ends a mirror whose requests hang |
//!
//! # Invariants
//! - `mirror-1`: the journal advances only after the destination has acknowledged all earlier keys.
//! - `mirror-2`: without `--replace`, a key is deleted only if the feed reports its delete, or if this run
//!   began with an empty destination. A resumed run cannot tell its own keys from those that other
//!   clients have written since, so it spares both.
//! - `mirror-3`: a journal applies only to the two namespaces whose uids it has.

mod compare;
mod delivered;
mod fit;
mod follow;
mod identity;
mod losses;
mod monitor;
mod side;
mod write;

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Result};
use clap::Args;
use ringwood_cli_core::client::Client;
use ringwood_cli_core::outcome::{Outcome, UsageError};
use ringwood_cli_core::privacy;
use ringwood_cli_core::retry::{Retry, RetryArgs};
use ringwood_cli_core::ui::human;
use ringwood_cli_core::ui::output::{self, Format};

use self::compare::Differences;
use self::delivered::Delivered;
use self::identity::JournalLock;
use self::monitor::{Monitor, Phase, Status};
use self::side::Side;
use super::journal::{Progress, ProgressFile};
use super::loss::LossArgs;

/// The arguments of `mirror`, apart from those that reach the destination's cluster.
#[derive(Args, Debug)]
#[group(skip)]
pub struct Mirror {
    /// Namespace to read.
    source: String,
    /// Namespace to write. It must exist.
    destination: String,
    /// Keep applying the source's changes. Ctrl-C then compares both sides and ends the mirror. An
    /// eventual source needs the policy --keep-changes.
    #[arg(short, long)]
    follow: bool,
    /// Copy only the keys with this prefix, and leave the destination's other keys alone.
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
    /// Overwrite a destination that has keys, and delete those that the source lacks.
    #[arg(long)]
    replace: bool,
    /// Copy only the newest of a key's siblings, for a destination that keeps one value.
    #[arg(long)]
    newest_sibling: bool,
    /// File with the progress, from which the next run resumes. The default is
    /// SOURCE.DESTINATION.mirror in the current directory.
    #[arg(long, value_name = "FILE")]
    journal: Option<PathBuf>,
    #[command(flatten)]
    loss: LossArgs,
    #[command(flatten)]
    retry: RetryArgs,
}

/// One run of the command.
struct Job<'a> {
    args: &'a Mirror,
    source: &'a Side,
    destination: &'a Side,
    journal: ProgressFile,
    progress: Progress,
    /// Whether a walk may delete the keys that the source lacks (`mirror-2`).
    may_delete: bool,
    delivered: Delivered,
    /// The first key with a lease that the latest walk has left out.
    first_leased: Option<Vec<u8>>,
    format: Format,
    status: Status,
    monitor: &'a Monitor,
}

impl Mirror {
    /// Copies the namespace from the cluster of `from` to that of `to`.
    ///
    /// # Errors
    /// If the destination cannot hold the source, or either side stays unavailable.
    pub fn run(self, from: &Client, to: &Client, format: Format) -> Result<Outcome> {
        privacy::limit_new_files_to_user();
        let retry = Arc::new(Retry::new(&self.retry));
        let (from, to) = (from.clone(), to.clone());
        Monitor::run(format, retry, move |monitor| {
            self.start(&from, &to, format, monitor)
        })
    }

    fn start(
        &self,
        from: &Client,
        to: &Client,
        format: Format,
        monitor: &Monitor,
    ) -> Result<Outcome> {
        let open = |client: &Client, name: &str| {
            let retry = Arc::clone(&monitor.retry);
            Side::open(&client.in_namespace(name)?, &self.prefix, retry)
        };
        let source = &open(from, &self.source).context("cannot use the source")?;
        let destination = &open(to, &self.destination).context("cannot use the destination")?;
        let is_same_cluster = from.bases() == to.bases()
            || source.cluster.is_some() && source.cluster == destination.cluster;
        if is_same_cluster && self.source == self.destination {
            let error = UsageError::new("the source and the destination are the same namespace");
            return Err(error.with_help("--to-url selects another cluster").into());
        }
        fit::check_policies(source, destination, self.newest_sibling)?;
        if self.replace {
            fit::check_replace(destination)?;
        }

        let default = format!("{}.{}.mirror", self.source, self.destination);
        let path = self.journal.clone().unwrap_or_else(|| default.into());
        let what = format!(
            "mirror of {source} to {destination}, prefix {:?}",
            self.prefix
        );
        let _lock = JournalLock::acquire(&path)?;
        let (journal, mut progress) = ProgressFile::open(Some(&path), what)?;
        let is_empty = destination.is_empty()?;
        let replaced = identity::find_replaced(&progress, source, destination);
        let is_replaced = replaced.is_some();
        if let Some(error) = replaced.filter(|_| !is_empty && !self.replace) {
            return Err(error);
        }
        // An empty destination has lost the keys of an earlier run, or never got any.
        if is_empty || is_replaced || !path.exists() {
            fit::check_start(source, destination, is_empty, self.replace)?;
            (progress.cursor, progress.last_key) = (None, None);
        }
        // A server of an earlier release sends no uid, so the stored one stays.
        progress.source_uid = source.uid.clone().or(progress.source_uid);
        progress.destination_uid = destination.uid.clone().or(progress.destination_uid);
        let job = Job {
            args: self,
            source,
            destination,
            journal,
            progress,
            may_delete: is_empty || self.replace,
            delivered: Delivered::default(),
            first_leased: None,
            format,
            status: Status::default(),
            monitor,
        };
        job.run(is_empty)
    }
}

impl Job<'_> {
    fn run(mut self, is_empty: bool) -> Result<Outcome> {
        if self.args.follow {
            if self.progress.cursor.is_none() {
                self.progress.needs_comparison = !is_empty;
            }
            self.follow()?;
        } else {
            self.check_cursor()?;
            // This copy overtakes the feed, so a later `--follow` must not continue from its cursor.
            self.progress.cursor = None;
            self.journal.save(&self.progress)?;
            self.walk(Phase::Copying)?;
        }
        let differences = self.walk(Phase::Comparing)?;
        let is_equal = differences == Differences::default();
        let losses = self.find_losses()?;
        // After a loss that is not accepted, the journal lets the user repeat the command.
        let is_accepted = losses.iter().all(|(kind, _)| self.args.loss.allows(*kind));
        if is_equal && is_accepted && !self.args.follow {
            self.journal.finish()?;
        }
        self.status.equal = Some(is_equal);
        self.report(Phase::Done)?;
        self.explain(differences);
        self.report_losses(&losses);
        Ok(match is_equal && is_accepted {
            true => Outcome::Done,
            false => Outcome::Partial,
        })
    }

    fn report(&mut self, phase: Phase) -> Result<()> {
        self.status.phase = phase;
        self.monitor.report(self.status)
    }

    fn explain(&self, differences: Differences) {
        if differences.corrected > 0 {
            let warning = format!(
                "keys that differed and were copied again: {}; stop the writers of both namespaces, \
                 and run the command again",
                human::count(differences.corrected)
            );
            output::warn(self.format, &warning);
        }
        if differences.spared > 0 {
            let warning = format!(
                "keys that only the destination has: {}; --replace deletes them",
                human::count(differences.spared)
            );
            output::warn(self.format, &warning);
        }
    }
}
