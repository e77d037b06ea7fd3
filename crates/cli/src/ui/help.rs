//! The layout of `ringwood --help`: commands grouped by task, then global options and examples.
//! Also the tips that usage errors give.

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};

/// Heading of the global options.
pub(crate) const GLOBAL: &str = "Global options";

/// The command groups, in the order in which a new user needs them.
const GROUPS: &[(&str, &[&str])] = &[
    ("Run a server", &["dev", "serve", "demo"]),
    (
        "Keys",
        &[
            "put", "get", "delete", "scan", "keys", "count", "ttl", "batch", "counter", "set",
        ],
    ),
    ("Strong namespaces", &["txn", "watch", "lock"]),
    (
        "Monitor and explore",
        &["status", "slowlog", "health", "debug", "repl", "bench"],
    ),
    ("Cluster", &["cluster"]),
    ("Namespaces and data", &["namespace", "import", "export"]),
    (
        "Security",
        &["cert", "token", "whoami", "encryption", "audit"],
    ),
    ("Backups", &["backup", "restore"]),
    (
        "Data directory maintenance",
        &[
            "verify",
            "repair",
            "recover",
            "vouch",
            "reset-clock",
            "checkpoint",
        ],
    ),
    ("Setup", &["config", "completions", "man-pages"]),
];
/// Heading for commands that are in no group.
const OTHERS: &str = "More";

const EXAMPLES: &str = "\
Examples:
  ringwood dev                                  start a local server
  ringwood put greeting hello
  ringwood get greeting
  ringwood scan user/ --limit 10
  ringwood import tree ./site --prefix site/
  ringwood status --url localhost:7401

Exit codes: 0 success, 1 error, 2 usage, 3 not found, 4 precondition, 5 unavailable, 6 partial.
Run `ringwood COMMAND --help` for details.";

/// Installs the grouped help template on the root command.
pub(crate) fn lay_out(command: Command) -> Command {
    let mut groups: Vec<(&str, Vec<&Command>)> = GROUPS
        .iter()
        .map(|(title, names)| {
            let find = |name: &&str| command.find_subcommand(name);
            (*title, names.iter().filter_map(find).collect())
        })
        .collect();
    let is_grouped = |one: &&Command| GROUPS.iter().any(|group| group.1.contains(&one.get_name()));
    let others = command.get_subcommands().filter(|one| !is_grouped(one));
    groups.push((OTHERS, others.collect()));
    groups.retain(|(_, commands)| !commands.is_empty());
    let mut text = String::new();
    for (title, commands) in groups {
        text += &format!("{title}:\n");
        for one in commands {
            let about = one.get_about().map(ToString::to_string);
            let names: Vec<_> = [one.get_name()]
                .into_iter()
                .chain(one.get_visible_aliases())
                .collect();
            text += &format!("  {:<12} {}\n", names.join(", "), about.unwrap_or_default());
        }
        text += "\n";
    }
    let template = format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{text}{GLOBAL}:\n{{options}}\n\n{EXAMPLES}\n"
    );
    command.help_template(template)
}

/// Adds a pointer to `put` to the error for `set KEY VALUE`, which stores a value in other stores.
pub(crate) fn with_tips(mut error: clap::Error) -> clap::Error {
    let usage = error.get(ContextKind::Usage).map(ToString::to_string);
    let is_set = usage.is_some_and(|usage| usage.split_whitespace().any(|word| word == "set"));
    if is_set && error.kind() == ErrorKind::InvalidSubcommand {
        let tip = "to store a value, use `put KEY VALUE`; `set` manages sets of elements";
        let tips = ContextValue::StyledStrs(vec![tip.into()]);
        error.insert(ContextKind::Suggested, tips);
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_lists_every_command_once() {
        let names = ["put", "get", "dev", "frobnicate"];
        let command = names
            .iter()
            .fold(Command::new("ringwood"), |command, name| {
                command.subcommand(Command::new(*name).about(format!("About {name}.")))
            });
        let help = lay_out(command).render_help().to_string();
        for name in names {
            let about = format!("About {name}.");
            assert_eq!(help.matches(&about).count(), 1, "{help}");
        }
        let place = |what: &str| help.find(what).unwrap();
        assert!(place("Run a server:") < place("Keys:") && place("Keys:") < place("More:"));
        assert!(
            !help.contains("maintenance"),
            "no group without commands: {help}"
        );
    }
}
