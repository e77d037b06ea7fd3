//! `namespace set --mode`, which replaces a namespace with a copy in the other mode.

use std::thread;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, ValueEnum};
use ringwood_api::json::{Feeder, ModeBody, ModeReply, NamespaceReply};
use ringwood_cli_core::client::Client;
use ringwood_cli_core::outcome::{Restated, UsageError};
use ringwood_cli_core::ui::confirm;
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_client::blocking::Wait;
use ringwood_switch::{Goal, Outcome};

use super::host::{COPY_PATIENCE, Checkpoint, Host, Report, request};
use crate::import_export::loss::Loss;
use crate::import_export::mirror::{Link, Monitor, Options};

/// How often the command asks whether a backup or a restore has ended.
const JOB_INTERVAL: Duration = Duration::from_secs(1);

/// The options of `namespace set` that change the mode.
#[derive(Args, Clone, Debug, Default)]
#[group(skip)]
pub struct ModeChange {
    /// Copy the namespace into this mode, and then give the copy its name, its tokens and its policy. Writers
    /// pause only for that last step. After an interruption, the same command continues.
    #[arg(long, value_name = "MODE", value_parser = ["eventual", "strong"])]
    pub mode: Option<String>,
    /// With --mode: accept the loss of these kinds of data. Separate them with commas.
    #[arg(long, value_name = "KINDS", value_delimiter = ',', requires = "mode")]
    #[arg(value_parser = loss_parser())]
    allow_loss: Vec<Loss>,
}

/// One run of the command.
struct Job<'a> {
    args: &'a ModeChange,
    /// A client in the namespace.
    client: &'a Client,
    body: ModeBody,
    format: Format,
}

impl ModeChange {
    /// Changes the mode of the namespace of `client`. Returns `false` if the user declines.
    ///
    /// # Errors
    /// If the mode was not changed, or may not have been. The error says which.
    pub fn run(
        &self,
        client: &Client,
        auto_split: bool,
        yes: bool,
        format: Format,
    ) -> Result<bool> {
        let name = client.namespace();
        let old = request(|| client.admin().namespace(name).wait())?;
        let Some(mode) = self.mode.clone().filter(|mode| *mode != old.policy.mode) else {
            output::info(
                format,
                format_args!("namespace {name} already has this mode"),
            );
            return Ok(true);
        };
        let body = ModeBody {
            mode,
            auto_split,
            dry_run: true,
        };
        let job = Job {
            args: self,
            client,
            body,
            format,
        };
        let plan = job.prepare(true)?;
        job.check_policy(&plan, &old)?;
        job.check_leases()?;
        if !yes && !job.confirm(&plan)? {
            return Ok(false);
        }
        job.copy_and_swap(&old).map(|()| true)
    }
}

/// Changes the mode of a namespace that has no keys, without a prompt. `client` must be in that namespace.
///
/// # Errors
/// As [`ModeChange::run`].
pub(crate) fn change_mode_of_empty(client: &Client, mode: &str, format: Format) -> Result<()> {
    let change = ModeChange {
        mode: Some(mode.to_owned()),
        allow_loss: vec![Loss::Siblings, Loss::Policy],
    };
    change.run(client, false, true, format).map(drop)
}

impl Job<'_> {
    fn prepare(&self, dry_run: bool) -> Result<ModeReply> {
        let body = ModeBody {
            dry_run,
            ..self.body.clone()
        };
        let name = self.client.namespace();
        Ok(request(|| {
            self.client.admin().prepare_mode(name, &body).wait()
        })?)
    }

    /// Refuses to drop a field of the policy on which data depends, and names all dropped fields.
    fn check_policy(&self, plan: &ModeReply, old: &NamespaceReply) -> Result<()> {
        let mut losses = Vec::new();
        for field in &plan.dropped {
            losses.extend(match field.as_str() {
                "conflicts" if old.policy.conflicts == "siblings" => {
                    Some((Loss::Siblings, "all values of a key but the newest"))
                }
                "keep_versions_seconds" => Some((Loss::Policy, "its past versions")),
                "evict" => Some((Loss::Policy, "its eviction, so its quota would reject puts")),
                _ => None,
            });
        }
        self.check_allowed(&losses)?;
        let mut dropped = plan.dropped.clone();
        dropped.extend(old.home.iter().map(|_| "home".to_owned()));
        if !dropped.is_empty() {
            let warning = format!("the new mode lacks these settings: {}", dropped.join(", "));
            output::warn(self.format, &warning);
        }
        Ok(())
    }

    fn check_leases(&self) -> Result<()> {
        if self.body.mode == "strong" || self.args.allow_loss.contains(&Loss::Leases) {
            return Ok(());
        }
        let data = self.client.data_without_options();
        if request(|| data.leases().wait())?.is_empty() {
            return Ok(());
        }
        self.check_allowed(&[(Loss::Leases, "its leases and their keys, such as locks")])
    }

    fn check_allowed(&self, losses: &[(Loss, &str)]) -> Result<()> {
        if losses
            .iter()
            .all(|(kind, _)| self.args.allow_loss.contains(kind))
        {
            return Ok(());
        }
        let what = Vec::from_iter(losses.iter().map(|(_, what)| *what)).join(", and ");
        let mut kinds = Vec::from_iter(losses.iter().map(|(kind, _)| kind.to_string()));
        kinds.dedup();
        let message = format!("namespace {} would lose {what}", self.client.namespace());
        let help = format!("--allow-loss {} accepts that", kinds.join(","));
        Err(UsageError::new(message).with_help(help).into())
    }

    /// Asks before a namespace loses its guarantees. A strong namespace takes none away.
    fn confirm(&self, plan: &ModeReply) -> Result<bool> {
        if self.body.mode == "strong" {
            return Ok(true);
        }
        let mut effect = format!(
            "namespace {} would no longer be linearizable, and would refuse compare-and-set, transactions, \
             watches, locks and most Redis commands",
            self.client.namespace()
        );
        if !plan.has_trash {
            effect += "; the trash is off, so its strong data is deleted afterwards";
        }
        let refused = format!("{effect}; nothing was changed");
        confirm::ask(&format!("{effect}. Continue?"), &refused)
    }

    fn copy_and_swap(&self, old: &NamespaceReply) -> Result<()> {
        let plan = self.prepare(false)?;
        let name = self.client.namespace();
        output::info(self.format, format_args!("copying {name} to {}", plan.copy));
        let options = Options {
            newest_sibling: old.policy.conflicts == "siblings",
            // The copy has only keys of an earlier run.
            replace: true,
            feeder: Feeder::ModeChange,
            is_switch: true,
            ..Options::default()
        };
        let monitor = Monitor::new(self.format, COPY_PATIENCE);
        let copy = self.client.in_namespace(&plan.copy)?;
        let host = Host::new(Some(self.client.clone()), copy, options, &monitor);
        let mut is_compared = false;
        let report = host.run(Goal::Replace, &mut |checkpoint, link| match checkpoint {
            Checkpoint::CaughtUp => {
                if !is_compared {
                    link.compare()?;
                    is_compared = true;
                }
                self.wait_for_jobs(link)
            }
            // A client may have taken a lease since the first check.
            Checkpoint::Drained => self.check_leases(),
        });
        self.explain(report, &plan)
    }

    /// Follows the source until no backup or restore is running.
    fn wait_for_jobs(&self, link: &mut Link) -> Result<()> {
        let mut has_waited = false;
        while self.prepare(true)?.is_blocked {
            if !has_waited {
                output::info(
                    self.format,
                    "waiting for the running backup or restore to end",
                );
            }
            has_waited = true;
            thread::sleep(JOB_INTERVAL);
            link.catch_up()?;
        }
        Ok(())
    }

    fn explain(&self, report: Report, plan: &ModeReply) -> Result<()> {
        let name = self.client.namespace();
        let state = match report.outcome {
            Outcome::Switched | Outcome::AlreadyPrimary => return self.report_swap(&report, plan),
            Outcome::Aborted | Outcome::Refused(_) => "keeps its mode and its keys",
            Outcome::Unfinished => "may or may not have its new mode, and has lost no write",
        };
        let cause =
            (report.error).unwrap_or_else(|| anyhow!("another command has changed its role"));
        let message = format!("namespace {name} {state}: {}", output::error_chain(&cause));
        let help = cause
            .downcast_ref::<UsageError>()
            .and_then(UsageError::help);
        let help = format!(
            "{}; to give up, run `ringwood namespace drop {} --purge`",
            help.unwrap_or("the same command continues"),
            plan.copy
        );
        Err(cause.context(Restated { message, help }))
    }

    fn report_swap(&self, report: &Report, plan: &ModeReply) -> Result<()> {
        let (name, mode) = (self.client.namespace(), &self.body.mode);
        // A missing copy looks like a finished swap.
        if report.pause.is_none() || report.error.is_some() {
            let present = request(|| self.client.admin().namespace(name).wait())?;
            if present.policy.mode != *mode {
                bail!(
                    "namespace {name} keeps its mode, because its copy {} was dropped",
                    plan.copy
                );
            }
        }
        let pause = report.pause.unwrap_or_default().as_millis();
        let old = if plan.has_trash {
            "is in the trash"
        } else {
            "is deleted"
        };
        output::info(
            self.format,
            format_args!(
                "namespace {name} is now {mode}; writers paused for {pause} ms, and the old copy {old}"
            ),
        );
        Ok(())
    }
}

/// Accepts only the losses that a change of mode can cause.
fn loss_parser() -> impl TypedValueParser<Value = Loss> {
    PossibleValuesParser::new(["leases", "siblings", "policy"])
        .try_map(|name| Loss::from_str(&name, false))
}
