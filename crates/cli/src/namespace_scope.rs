//! Refuses a command that would act beyond the namespace that the user has selected.
//!
//! `--namespace` is a global option, so clap accepts it for every command. Its variable, which `use` at
//! the prompt also sets, is easily forgotten. A user must not believe that either limits a command if it
//! does not. A command that names its own namespace ignores the variable, and refuses an option that names
//! another one. Commands that only report are not checked.

use anyhow::Result;
use clap::ArgMatches;
use clap::parser::ValueSource;
use ringwood_cli_core::outcome::UsageError;
use ringwood_node::DEFAULT_NAMESPACE;

/// The commands that always change or copy all namespaces.
const FOR_ALL_NAMESPACES: &[&str] = &[
    "backup create",
    "backup prune",
    "backup rescue",
    "backup schedule",
    "checkpoint",
    "cluster accept-loss",
    "cluster apply",
    "cluster rebalance",
    "cluster repair",
    "cluster settings",
    "compact",
    "encryption rotate-data-key",
    "recover",
    "repair",
    "reset-clock",
];

/// The commands that use the namespaces of Redis or etcd while `default` is selected.
const WITH_OWN_DEFAULT: &[&str] = &[
    "export rdb",
    "import aof",
    "import etcd",
    "import rdb",
    "import redis",
];

/// The ids of the arguments with which `namespace` commands and `mirror` name their namespaces.
const SUBJECTS: &[&str] = &["name", "new_name", "source", "destination"];

/// Checks the selected namespace against the command.
///
/// # Errors
/// A [`UsageError`] if the command would act on other namespaces.
pub(crate) fn check(matches: &ArgMatches) -> Result<()> {
    let (mut names, mut options) = (Vec::new(), matches);
    while let Some((name, inner)) = options.subcommand() {
        names.push(name);
        options = inner;
    }
    let command = names.join(" ");
    let namespace = matches.get_one::<String>("namespace");
    let refusal = match (matches.value_source("namespace"), namespace) {
        (Some(ValueSource::CommandLine), Some(name)) => refuse_option(&command, options, name),
        (Some(ValueSource::EnvVariable), Some(name)) => refuse_variable(&command, options, name),
        _ => None,
    };
    refusal.map_or(Ok(()), |error| Err(error.into()))
}

fn refuse_option(command: &str, options: &ArgMatches, namespace: &str) -> Option<UsageError> {
    let problem = match command {
        "namespace purge" if options.get_flag("all") => "with --all empties the whole trash",
        "mirror" if options.get_flag("all") => "with --all copies all namespaces",
        "namespace promote" if options.get_flag("all") => "with --all promotes every standby",
        "export rdb" if options.contains_id("as_database") => return None,
        _ if FOR_ALL_NAMESPACES.contains(&command) => "applies to all namespaces",
        _ if WITH_OWN_DEFAULT.contains(&command) && namespace == DEFAULT_NAMESPACE => {
            "would use the namespaces of Redis or etcd instead of `default`"
        }
        _ if names_other_namespace(command, options, namespace) => {
            &format!("names another namespace than --namespace {namespace}")
        }
        _ => return None,
    };
    let error = UsageError::new(format!("`{command}` {problem}, so nothing was done"));
    Some(error.with_help("omit --namespace if you want that"))
}

/// Returns whether the command has namespaces as its arguments, and `namespace` is none of them.
fn names_other_namespace(command: &str, options: &ArgMatches, namespace: &str) -> bool {
    if command != "mirror" && !command.starts_with("namespace ") {
        return false;
    }
    let subjects = SUBJECTS.iter();
    let named = Vec::from_iter(subjects.filter_map(|id| options.try_get_one::<String>(id).ok()?));
    !named.is_empty() && named.iter().all(|name| *name != namespace)
}

/// A restore or a token does not follow the variable either, because it would silently cover too little.
fn refuse_variable(command: &str, options: &ArgMatches, namespace: &str) -> Option<UsageError> {
    // A monitor reads no data, and its token cannot have a namespace.
    let is_monitor =
        || (options.get_raw("role").into_iter().flatten()).any(|role| role == "monitor");
    let for_one = match command {
        "restore" if options.get_flag("abandon") => String::new(),
        "token create" if is_monitor() => return None,
        "restore" | "token create" => format!("add `-n {namespace}` for that namespace alone. "),
        "namespace purge" if options.get_flag("all") => String::new(),
        _ => return None,
    };
    let error = UsageError::new(format!(
        "namespace {namespace:?} is selected, but this `{command}` would apply to all namespaces, so \
         nothing was done"
    ));
    Some(error.with_help(format!(
        "{for_one}For all namespaces, unset RINGWOOD_NAMESPACE, or enter `use default` at the prompt"
    )))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn listed_commands_exist() {
        let root = crate::Arguments::command();
        for path in FOR_ALL_NAMESPACES.iter().chain(WITH_OWN_DEFAULT) {
            let found =
                (path.split(' ')).try_fold(&root, |parent, name| parent.find_subcommand(name));
            assert!(found.is_some(), "{path}");
        }
    }
}
