//! `namespace promote`, which makes standbys primaries.

use std::time::Duration;
use std::{io, thread};

use anyhow::{Result, anyhow};
use clap::Args;
use ringwood_api::error::Code;
use ringwood_api::json::{Feeder, Following, NamespaceRole};
use ringwood_cli_core::client::Client;
use ringwood_cli_core::outcome::{Outcome as Exit, Restated, UsageError};
use ringwood_cli_core::ui::confirm;
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_cli_core::units::Span;
use ringwood_client::blocking::Wait;
use ringwood_switch::{Goal, Outcome, Refusal};
use serde_json::json;

use super::barrier::{Barrier, OtherFailed};
use super::host::{COPY_PATIENCE, Host, Report, request};
use crate::import_export::mirror::link::has_code;
use crate::import_export::mirror::{Monitor, Options, POSITION};
use crate::import_export::term;

/// Creates a client of the cluster that has these addresses.
pub type Connect<'a> = dyn Fn(&[String]) -> Result<Client> + 'a;

/// The arguments of `namespace promote`, apart from those that reach the source's cluster.
#[derive(Args, Debug)]
#[group(skip)]
pub struct Promote {
    /// Name of the standby.
    #[arg(required_unless_present = "all")]
    name: Option<String>,
    /// Promote every standby of the cluster. All sources stop before any standby is promoted. Without
    /// --force, a standby whose source has another name is left out.
    #[arg(long, conflicts_with = "name")]
    all: bool,
    /// Promote without contacting the source. The writes within the lag are lost, and the source may still
    /// accept writes. Asks for confirmation on a terminal and requires --yes otherwise.
    #[arg(long)]
    force: bool,
    /// Skip the confirmation prompt.
    #[arg(short, long)]
    yes: bool,
}

/// A namespace to promote.
struct Standby {
    /// A client in the namespace.
    client: Client,
    following: Following,
    /// A client in the source namespace, if the switch stops that namespace.
    source: Option<Client>,
}

impl Promote {
    /// Promotes the selected standbys of the cluster of `client`.
    ///
    /// # Errors
    /// If a standby was not promoted. The error says whether anything has changed.
    pub fn run(self, client: &Client, connect: &Connect<'_>, format: Format) -> Result<Exit> {
        let mut standbys = Vec::new();
        let mut exit = Exit::Done;
        for (name, following) in self.select(client, format)? {
            // Any writer of a namespace can name its source, which a switch then reads and stops.
            let other = (following.namespace.as_ref()).filter(|source| **source != name);
            if let Some(source) = other.filter(|_| self.all && !self.force) {
                let warning = format!(
                    "{name} stays a standby, because its source {source:?} has another name; to promote \
                     it, run `ringwood namespace promote {name}`"
                );
                output::warn(format, &warning);
                exit = Exit::Partial;
                continue;
            }
            standbys.push(self.prepare(client.in_namespace(&name)?, following, connect)?);
        }
        if self.force && !standbys.is_empty() && !self.confirm_force(&standbys, format)? {
            output::info(format, "nothing was changed");
            return Ok(Exit::Error);
        }
        // A standby without a source to stop passes no checkpoint, so it waits until the others have switched.
        let (planned, alone): (Vec<_>, Vec<_>) =
            standbys.into_iter().partition(|one| one.source.is_some());
        self.promote(&planned, format)?;
        if planned.len() > 1 {
            let advice =
                "one `ringwood mirror --all --follow` from this cluster can replace these mirrors";
            output::info(format, advice);
        }
        for standby in alone.iter().filter(|_| !self.force) {
            let loss = standby.describe_loss();
            let warning = format!("{loss}; this command cannot stop the source of an import");
            output::warn(format, &warning);
        }
        self.promote(&alone, format)?;
        Ok(exit)
    }

    fn select(&self, client: &Client, format: Format) -> Result<Vec<(String, Following)>> {
        let Some(name) = &self.name else {
            let mut standbys = Vec::new();
            for namespace in request(|| client.namespaces(usize::MAX))? {
                if let NamespaceRole::Standby(following) = namespace.role.clone()
                    && following.feeder != Feeder::ModeChange
                {
                    standbys.push((namespace.name.clone(), following));
                }
            }
            if standbys.is_empty() {
                output::info(format, "the cluster has no standby; nothing was changed");
            }
            return Ok(standbys);
        };
        match request(|| client.admin().role(name).wait())?.role {
            NamespaceRole::Primary => {
                report_primary(name, format)?;
                Ok(Vec::new())
            }
            NamespaceRole::Stopped { .. } => Err(refusal(name, Refusal::Stopped)),
            NamespaceRole::Standby(following) if following.feeder == Feeder::ModeChange => {
                let message = format!("{name} is the copy of an unfinished change of mode");
                let help = "repeat `ringwood namespace set NAME --mode MODE`, or drop the copy";
                Err(UsageError::new(message).with_help(help).into())
            }
            NamespaceRole::Standby(following) => Ok(vec![(name.clone(), following)]),
        }
    }

    fn prepare(
        &self,
        client: Client,
        following: Following,
        connect: &Connect<'_>,
    ) -> Result<Standby> {
        if following.is_loading && !self.force {
            let name = client.namespace();
            return Err(term::refusal(
                Code::PreconditionFailed,
                format!("{name} holds only a part of its first copy; nothing was changed"),
                "let the mirror or the import finish the copy, or pass --force to serve the partial data",
            ));
        }
        let source = match &following.namespace {
            Some(name) if !self.force => Some(connect(&following.urls)?.in_namespace(name)?),
            _ => None,
        };
        Ok(Standby {
            client,
            following,
            source,
        })
    }

    fn confirm_force(&self, standbys: &[Standby], format: Format) -> Result<bool> {
        let losses = Vec::from_iter(standbys.iter().map(Standby::describe_loss));
        let effect = format!(
            "--force loses writes: {}. The old primary is not stopped, so it may still accept writes, which \
             the new primary never gets",
            losses.join("; ")
        );
        if self.yes {
            output::warn(format, &effect);
            return Ok(true);
        }
        let refused = format!("{effect}; nothing was changed");
        confirm::ask(&format!("{effect}. Continue?"), &refused)
    }

    /// Runs one switch for each standby, all at the same time. Fails if any of them fails.
    fn promote(&self, standbys: &[Standby], format: Format) -> Result<()> {
        let goal = if self.force {
            Goal::Force
        } else {
            Goal::Promote
        };
        let barrier = &Barrier::new(standbys.len());
        let reports = thread::scope(|scope| {
            let start = |one| scope.spawn(move || Standby::switch(one, goal, barrier, format));
            let threads = Vec::from_iter(standbys.iter().map(start));
            Vec::from_iter(
                threads
                    .into_iter()
                    .map(|one| one.join().expect("a switch does not panic")),
            )
        });
        let mut errors = Vec::new();
        for (standby, report) in standbys.iter().zip(reports) {
            let is_bystander = report
                .error
                .as_ref()
                .is_some_and(anyhow::Error::is::<OtherFailed>);
            match standby.explain(report, format) {
                Err(error) if !is_bystander => errors.push(error),
                _ => {}
            }
        }
        let last = errors.pop();
        for error in &errors {
            output::error(format, error);
        }
        last.map_or(Ok(()), Err)
    }
}

impl Standby {
    fn switch(&self, goal: Goal, barrier: &Barrier, format: Format) -> Report {
        let mut ticket = barrier.ticket();
        let options = Options {
            is_switch: true,
            ..Options::default()
        };
        let monitor = Monitor::for_namespace(format, COPY_PATIENCE, Some(self.client.namespace()));
        let host = Host::new(self.source.clone(), self.client.clone(), options, &monitor);
        let report = host.run(goal, &mut |checkpoint, link| {
            ticket.wait(checkpoint, || link.catch_up())
        });
        if matches!(report.outcome, Outcome::Switched | Outcome::AlreadyPrimary) {
            ticket.finish();
        }
        report
    }

    fn describe_loss(&self) -> String {
        let name = self.client.namespace();
        let position = request(|| self.client.admin().position(name, POSITION).wait());
        match position.ok().and_then(|position| position.lag_ms) {
            _ if self.following.is_loading => format!("{name} holds only a part of its first copy"),
            Some(lag) => format!("{name} may lack the writes of the last {}", Span(lag)),
            None => format!("the lag of {name} is unknown"),
        }
    }

    /// Prints the result of a successful switch, or returns the error of any other.
    fn explain(&self, report: Report, format: Format) -> Result<()> {
        let name = self.client.namespace();
        let (state, help) = match report.outcome {
            Outcome::Switched => return self.report_promotion(report.pause, format),
            Outcome::AlreadyPrimary => return report_primary(name, format),
            Outcome::Refused(why) => return Err(refusal(name, why)),
            Outcome::Aborted => (
                "was not promoted, and its source keeps its role",
                help_after_abort(report.error.as_ref()).to_owned(),
            ),
            Outcome::Unfinished => (
                "may not be promoted yet, and its source may already refuse writes",
                "repeat the command, which finishes the switch".to_owned(),
            ),
        };
        let cause =
            (report.error).unwrap_or_else(|| anyhow!("another command keeps changing the roles"));
        let message = format!("{name} {state}: {}", output::error_chain(&cause));
        Err(cause.context(Restated { message, help }))
    }

    fn report_promotion(&self, pause: Option<Duration>, format: Format) -> Result<()> {
        let name = self.client.namespace();
        let pause_ms = pause.map(|pause| pause.as_millis());
        let follow = self.reverse_command();
        if format == Format::Json {
            let row =
                json!({"name": name, "status": "promoted", "pause_ms": pause_ms, "follow": follow});
            return Ok(output::json(&mut io::stdout(), &row)?);
        }
        let pause = pause_ms.map(|millis| format!("; writers paused for {millis} ms"));
        output::info(
            format,
            format_args!("promoted {name}{}", pause.unwrap_or_default()),
        );
        let Some(follow) = follow else {
            return Ok(());
        };
        let advice = match self.source {
            Some(_) => "the old primary is now a standby; to keep it up to date, run",
            None => {
                "to make the old primary a standby, which deletes the writes that only it has, run"
            }
        };
        output::info(format, format_args!("{advice} `{follow}`"));
        if self.client.is_strong().unwrap_or(false) {
            output::info(
                format,
                "leases and their keys, such as locks, have not moved",
            );
        }
        Ok(())
    }

    /// Returns the command with which the source follows the new primary, if the source is Ringwood.
    fn reverse_command(&self) -> Option<String> {
        let old = self.following.namespace.as_deref()?;
        let (old, old_urls, replace) = match &self.source {
            Some(source) => (source.namespace(), source.bases().join(","), ""),
            // Any writer can name a source. Nothing has verified this one, so the operator fills it in.
            None => {
                let is_same = old == self.client.namespace();
                let old = if is_same { old } else { "OLD_NAME" };
                (old, "OLD_URL".to_owned(), " --replace")
            }
        };
        let [token, to_token] = match self.client.options().token {
            Some(_) => [" --token-file FILE", " --to-token-file FILE"],
            None => ["", ""],
        };
        Some(format!(
            "ringwood --url {}{token} mirror {} {old} --follow{replace} --to-url {old_urls}{to_token}",
            self.client.bases().join(","),
            self.client.namespace(),
        ))
    }
}

/// Returns the next action after a switch that has changed nothing because of `error`.
fn help_after_abort(error: Option<&anyhow::Error>) -> &str {
    if let Some(restated) = error.and_then(anyhow::Error::downcast_ref::<Restated>) {
        return &restated.help;
    }
    let is = |code| error.is_some_and(|error| has_code(error, code));
    if is(Code::Unauthorized) || is(Code::Forbidden) {
        return "both clusters need the token of an administrator; give that of the source with \
                --from-url and --from-token-file";
    }
    "check --from-url, and repeat the command when all nodes respond. If a node that is up holds writes, \
     run `ringwood cluster repair` first. If the source is lost, --force promotes the standby without the \
     writes within its lag"
}

fn report_primary(name: &str, format: Format) -> Result<()> {
    match format {
        Format::Json => output::json(
            &mut io::stdout(),
            &json!({"name": name, "status": "primary"}),
        )?,
        Format::Table => output::info(format, format_args!("{name} is already a primary")),
    }
    Ok(())
}

fn refusal(name: &str, why: Refusal) -> anyhow::Error {
    let (problem, help) = match why {
        Refusal::Stopped => (
            "is the stopped source of another switch",
            "wait ten seconds, after which it is a primary or a standby again",
        ),
        Refusal::OtherSource => (
            "is the copy of another namespace than the one that has its source's name now",
            "check --from-url; if the source was dropped, restored or given another mode, let the mirror \
             copy it again, or pass --force",
        ),
        Refusal::OwnSource => (
            "has a source whose address leads to the standby's own cluster from this machine",
            "pass the addresses of the source with --from-url",
        ),
        Refusal::SourceIsStandby => (
            "follows a namespace that is itself a standby",
            "promote that namespace first, or pass --force",
        ),
    };
    term::refusal(
        Code::PreconditionFailed,
        format!("{name} {problem}; nothing was changed"),
        help,
    )
}
