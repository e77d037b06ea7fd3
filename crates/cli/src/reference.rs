//! Generates `docs/reference/commands.md` from the clap definitions, and checks that the generated
//! reference pages are up to date.
//!
//! Each page has a hand-written introduction, followed by a marker line and the generated part.
//! `RINGWOOD_UPDATE_DOCS=1 cargo test -p ringwood reference` rewrites the generated parts.

use std::fmt::Write as _;
use std::path::Path;

use clap::{Arg, ArgAction, Command, CommandFactory};
use ringwood_cli_core::outcome::Outcome;

use crate::Arguments;

/// Separates the hand-written part of a page from the generated part.
const MARKER: &str = "<!-- The rest of this page is generated from the code. To update it, run: \
                      RINGWOOD_UPDATE_DOCS=1 cargo test -p ringwood reference -->\n";

/// Compares the generated part of a page with `generated`, or rewrites it if requested.
pub(crate) fn check_page(name: &str, generated: &str) {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference");
    let path = directory.join(name);
    let page = std::fs::read_to_string(&path).unwrap();
    let (introduction, current) = page.split_once(MARKER).expect("the page has a marker");
    if std::env::var_os("RINGWOOD_UPDATE_DOCS").is_some_and(|value| value == "1") {
        std::fs::write(&path, [introduction, MARKER, generated].concat()).unwrap();
    } else {
        assert!(
            current == generated,
            "docs/reference/{name} is stale; rerun this test with RINGWOOD_UPDATE_DOCS=1"
        );
    }
}

#[test]
fn command_reference_is_up_to_date() {
    let mut root = Arguments::command().disable_help_subcommand(true);
    root.build();
    let mut page = String::from("\n## Exit codes\n\n| Code | Meaning |\n|---|---|\n");
    for outcome in Outcome::ALL {
        writeln!(page, "| {} | {} |", outcome as u8, outcome.meaning()).unwrap();
    }
    page += "\n## Global options\n";
    write_arguments(&mut page, root.get_arguments());
    for command in root.get_subcommands() {
        write_command(&mut page, &root, command, 2);
    }
    check_page("commands.md", &page);
}

/// Writes the section of a command, and those of its subcommands one heading level below.
fn write_command(page: &mut String, parent: &Command, command: &Command, level: usize) {
    let name = command.get_bin_name().unwrap();
    let about = command.get_long_about().or(command.get_about()).unwrap();
    let usage = command.clone().render_usage().to_string();
    writeln!(
        page,
        "\n{} `{name}`\n\n{}\n\n```text\n{}\n```",
        "#".repeat(level),
        sentence(&about.to_string()),
        usage.trim_start_matches("Usage: ")
    )
    .unwrap();
    for alias in command.get_visible_aliases() {
        writeln!(page, "\nAlias: `{alias}`.").unwrap();
    }
    // A global option is documented only where it is defined. `serve` redefines `--token-file`.
    let is_inherited = |argument: &Arg| {
        let mut outer = parent.get_arguments();
        argument.is_global_set() && outer.any(|outer| outer.get_id() == argument.get_id())
    };
    write_arguments(page, command.get_arguments().filter(|a| !is_inherited(a)));
    if let Some(examples) = command.get_after_help() {
        writeln!(page, "\n```text\n{examples}\n```").unwrap();
    }
    for subcommand in command.get_subcommands() {
        write_command(page, command, subcommand, level + 1);
    }
}

fn write_arguments<'a>(page: &mut String, arguments: impl Iterator<Item = &'a Arg>) {
    let rows: String = arguments
        .filter(|argument| !matches!(argument.get_action(), ArgAction::Help))
        .map(|argument| {
            let cells = [format!("`{}`", syntax(argument)), description(argument)];
            format!("| {} |\n", cells.map(|c| c.replace('|', "\\|")).join(" | "))
        })
        .collect();
    if !rows.is_empty() {
        write!(page, "\n| Argument | Description |\n|---|---|\n{rows}").unwrap();
    }
}

/// Returns an argument as clap displays it, preceded by its short flag.
fn syntax(argument: &Arg) -> String {
    match argument.get_short() {
        Some(short) => format!("-{short}, {argument}"),
        None => argument.to_string(),
    }
}

fn description(argument: &Arg) -> String {
    let help = argument.get_long_help().or(argument.get_help());
    let mut text = sentence(&help.expect("every argument has help").to_string());
    let mut append = |label: &str, values: Vec<String>| {
        if !values.is_empty() {
            write!(text, " {label}: {}.", values.join(", ")).unwrap();
        }
    };
    if argument.get_action().takes_values() {
        let values = argument.get_possible_values().into_iter().map(|value| {
            let help = value.get_help().map(|help| format!(" ({help})"));
            format!("`{}`{}", value.get_name(), help.unwrap_or_default())
        });
        append("Values", values.collect());
        let defaults = argument.get_default_values().iter();
        let defaults = defaults.filter(|value| !value.is_empty());
        append(
            "Default",
            defaults.map(|v| format!("`{}`", v.display())).collect(),
        );
    }
    let aliases = argument.get_visible_aliases().into_iter().flatten();
    append("Alias", aliases.map(|name| format!("`--{name}`")).collect());
    let variable = argument.get_env().into_iter();
    append(
        "Environment",
        variable
            .map(|name| format!("`{}`", name.display()))
            .collect(),
    );
    text
}

/// Restores the final period that clap strips from a one-paragraph doc comment.
fn sentence(text: &str) -> String {
    match text.ends_with(['.', ']']) {
        true => text.to_owned(),
        false => format!("{text}."),
    }
}
