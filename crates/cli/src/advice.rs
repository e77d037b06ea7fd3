//! Restates a server's error in terms of the command line that caused it.
//!
//! The server names headers, parameters and fields, which a user of the CLI has never typed. It also
//! cannot know which options the user has already tried. The error code and the exit code stay.
//!
//! The advice depends on the `code`, `parameter` and `reason` of an error, not on its wording.

use std::time::Duration;

use clap::ArgMatches;
use clap::parser::ValueSource;
use ringwood_api::error::{Code, Reason};
use ringwood_cli_core::client::{Client, ClientError, ErrorExt, Level};
use ringwood_cli_core::outcome::Restated;
use ringwood_cli_core::ui::output;
use ringwood_client::blocking::Wait;

use crate::command_row::CommandRow;
use crate::commands::namespaces::flag_id;
use crate::config::target::Target;

/// The time limit of a request that only improves a message.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);
const USE_STRONG: &str = "`ringwood namespace create NAME --mode strong` creates a strong namespace; \
                          select it with --namespace";
const FOUND_CLUSTER: &str = "for a new cluster, start a second node with --join, or run `ringwood init DIR` \
                             on this node; if this node has lost its disk, start the other members";
const MAX_STALE: &str = "parameter \"max_stale_ms\"";

/// Adds a [`Restated`] to `error` if the command line allows a better message.
pub(crate) fn explain(
    error: anyhow::Error,
    target: &Target,
    matches: &ArgMatches,
    rows: &[CommandRow],
) -> anyhow::Error {
    let (mut names, mut options) = (Vec::new(), matches);
    while let Some((name, inner)) = options.subcommand() {
        names.push(name);
        options = inner;
    }
    let row = CommandRow::find(rows, &names);
    let line = CommandLine {
        is_sloppy_write: row.is_some_and(|row| row.has_sloppy_writes) && !names.contains(&"get"),
        command: names.join(" "),
        options,
        target,
    };
    let problem = error.downcast_ref::<ClientError>();
    match problem.and_then(|problem| line.restate(problem, output::error_chain(&error))) {
        Some(restated) => error.context(restated),
        None => error,
    }
}

/// The command that has failed.
struct CommandLine<'a> {
    /// The names of the command and its subcommands, such as `counter add`.
    command: String,
    /// Whether the command writes, and `--sloppy` applies to it.
    is_sloppy_write: bool,
    options: &'a ArgMatches,
    target: &'a Target,
}

impl CommandLine<'_> {
    fn restate(&self, problem: &ClientError, message: String) -> Option<Restated> {
        let (detail, namespace) = (problem.detail(), &self.target.namespace);
        let parameter = problem.parameter();
        let reason = problem.reason();
        let is = |wanted: Reason| reason == Some(wanted.as_str());
        let create = |conflicts: &str| {
            format!("omit --namespace, or create a namespace with `--conflicts {conflicts}`")
        };
        let needs_strong = |ids: &[&str]| {
            let option = ids.iter().find(|id| self.has(id))?.replace('_', "-");
            Some(format!(
                "--{option} needs a strong namespace, but {namespace:?} is eventual"
            ))
        };
        let (cause, help) = match problem.code()? {
            Code::ConditionUnsupported => (
                needs_strong(&["if_absent", "if_revision"]),
                USE_STRONG.into(),
            ),
            Code::ParameterInvalid if parameter == Some("lease") => {
                (needs_strong(&["lease"]), USE_STRONG.into())
            }
            // The server explains how counters and sets get a TTL.
            Code::OtherKind if self.command == "expire" && !detail.contains(" stores ") => (
                None,
                format!("use `ringwood put KEY VALUE --ttl TIME`; or {USE_STRONG}"),
            ),
            Code::OtherKind if is(Reason::NeedsStrong) => (None, USE_STRONG.into()),
            Code::ParameterInvalid if parameter == Some("for_key") => (
                Some(detail.replace("for_key", "--for-key")),
                "for example, `ringwood lease grant 30s --for-key jobs/7`".into(),
            ),
            Code::ContextInvalid if self.has("context") && is(Reason::NeedsEventual) => (
                Some(format!(
                    "--context needs an eventual namespace, but {namespace:?} is strong"
                )),
                "use --if-revision with the revision from `ringwood get KEY -o json`".into(),
            ),
            Code::OtherKind if is(Reason::NeedsSets) => (None, create("or-set")),
            Code::OtherKind if is(Reason::NeedsCounters) => (None, create("pn-counter")),
            Code::OtherKind if is(Reason::StoresSets) => (
                Some(format!("namespace {namespace:?} stores sets, not values")),
                "use `ringwood set add KEY ELEMENT`".into(),
            ),
            Code::QuotaExceeded if is(Reason::KeepsVersions) => (
                Some(format!(
                    "namespace {namespace:?} has reached its quota; past versions count, so deleting keys \
                     frees nothing until they expire"
                )),
                format!(
                    "run `ringwood namespace set {namespace}` with a larger --bytes-max or a shorter --keep-versions"
                ),
            ),
            Code::NamespaceInvalid => (
                Some(self.policy_cause(parameter?, detail)?),
                self.see_help(),
            ),
            Code::ParameterInvalid if parameter == Some("max_stale_ms") => {
                let cause = detail.replace(MAX_STALE, "--max-stale, in milliseconds,");
                (Some(cause), self.see_help())
            }
            // The change feed always reads a quorum, whatever the consistency level is.
            Code::InsufficientReplicas if ["changes", "mirror"].contains(&&*self.command) => {
                (None, "`ringwood status` shows which nodes are down".into())
            }
            Code::InsufficientReplicas => {
                let may_be_sloppy = self.is_sloppy_write && !self.client()?.is_sloppy();
                let may_be_large = self.command.starts_with("import")
                    || (self.command == "put" && !self.has("value"));
                (
                    None,
                    replica_help(self.target.consistency, may_be_sloppy, may_be_large),
                )
            }
            // The server's advice names a parameter and a header of the HTTP API.
            Code::Siblings => (
                Some(detail.split_once("; ")?.0.into()),
                problem.help()?.into(),
            ),
            Code::Unavailable if is(Reason::AwaitsInit) => (None, FOUND_CLUSTER.into()),
            Code::KeyNotFound => (None, self.find_elsewhere()?),
            _ => return None,
        };
        let message =
            cause.map_or_else(|| message.clone(), |cause| message.replace(detail, &cause));
        Some(Restated { message, help })
    }

    /// Replaces the field in a message of the form `policy FIELD: REASON` with its option.
    fn policy_cause(&self, field: &str, detail: &str) -> Option<String> {
        let id = Some(flag_id(field)).filter(|id| self.has(id))?;
        let reason = detail
            .trim_start_matches(&format!("policy {field}: "))
            .replace("this field", "this option")
            .replace("clear it", "pass `none`")
            // A server before 0.20.0 has this wording.
            .replace("omit it", "pass `none`");
        Some(format!("--{}: {reason}", id.replace('_', "-")))
    }

    fn see_help(&self) -> String {
        format!("`ringwood {} --help` describes the options", self.command)
    }

    /// Looks for a missing key among the other types of data. Without `--namespace`, values, counters
    /// and sets are in three namespaces, which the user may not know.
    fn find_elsewhere(&self) -> Option<String> {
        if !["get", "ttl", "counter get", "set get"].contains(&&*self.command)
            || self.has("sibling")
            || self.target.trace
            || output::is_quiet()
        {
            return None;
        }
        let key = self.options.try_get_one::<String>("key").ok()??;
        let client = self
            .client()
            .filter(|one| one.chosen_namespace().is_none())?;
        // A request that names its namespace never creates it.
        let within = |name| Some(client.in_namespace(name).ok()?.with_timeout(LOOKUP_TIMEOUT));
        let counter = || within("counters")?.calls().counter(key).wait().ok();
        let element = || {
            within("sets")?
                .calls()
                .set(key, None)
                .wait()
                .ok()?
                .elements
                .pop()
        };
        let (what, namespace, command) = if self.command != "counter get" && counter().is_some() {
            ("counter", "counters", "counter get")
        } else if self.command != "set get" && element().is_some() {
            ("set", "sets", "set get")
        } else if self.command.ends_with(" get") && client.data().exists(key).wait().ok()? {
            ("value", "default", "get")
        } else {
            return None;
        };
        Some(format!(
            "namespace {namespace:?} has a {what} with this key; read it with `ringwood {command} KEY`"
        ))
    }

    /// Returns whether the user has typed the option or the argument `id`.
    fn has(&self, id: &str) -> bool {
        self.options.ids().any(|known| known == id)
            && self.options.value_source(id) == Some(ValueSource::CommandLine)
    }

    fn client(&self) -> Option<Client> {
        Some(self.target.client().ok()?.with_timeout(LOOKUP_TIMEOUT))
    }
}

/// Suggests only those ways around missing replicas that the user has not tried.
fn replica_help(level: Option<Level>, may_be_sloppy: bool, may_be_large: bool) -> String {
    let may_be_lower = level != Some(Level::One);
    let has_option = may_be_lower || may_be_sloppy;
    let parts = [
        (true, "`ringwood status` shows which nodes are down"),
        (
            may_be_lower,
            "; a lower `--consistency` needs fewer replicas",
        ),
        (
            may_be_sloppy,
            "; a write with `--sloppy` can use other nodes",
        ),
        (has_option, ", but reads can then miss recent writes"),
        (
            !has_option,
            "; start a node that `ringwood cluster where KEY` lists",
        ),
        (
            may_be_large,
            "; the upload of a large value always needs a quorum in every region",
        ),
    ];
    parts
        .into_iter()
        .filter_map(|(applies, text)| applies.then_some(text))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_for_missing_replicas_omits_the_options_in_use() {
        for (level, may_be_sloppy) in [
            (None, true),
            (None, false),
            (Some(Level::One), true),
            (Some(Level::One), false),
        ] {
            let help = replica_help(level, may_be_sloppy, false);
            assert_eq!(help.contains("--consistency"), level.is_none(), "{help}");
            assert_eq!(help.contains("--sloppy"), may_be_sloppy, "{help}");
        }
    }
}
