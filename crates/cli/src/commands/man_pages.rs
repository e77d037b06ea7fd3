//! The `man-pages` command, which writes one manual page for each command from its clap definition.
//!
//! `clap_mangen` renders the usual sections. This module adds the examples as preformatted text,
//! the environment variables, the exit codes and a reference to the parent command.

use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context, Result};
use clap::{Args, Command};
use clap_mangen::Man;
use clap_mangen::roff::{Roff, bold, roman};
use ringwood_cli_core::outcome::Outcome;
use ringwood_cli_core::ui::output::{self, Format};

/// An empty argument of a roff request. `clap_mangen` would omit an empty date, and the following
/// fields would take its place.
const NO_DATE: &str = "\"\"";

/// Write a manual page for each command.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  ringwood man-pages ~/.local/share/man/man1")]
pub(crate) struct ManPages {
    /// Directory for the pages. It is created if necessary, and pages in it are replaced.
    #[arg(value_name = "DIR")]
    directory: PathBuf,
}

impl ManPages {
    /// Writes the pages of `root` and of all its subcommands.
    pub(crate) fn run(self, root: Command, format: Format) -> Result<Outcome> {
        let mut root = root.disable_help_subcommand(true);
        root.build();
        let shown = self.directory.display();
        let count = fs::create_dir_all(&self.directory)
            .and_then(|()| write_pages(&root, None, &self.directory))
            .with_context(|| format!("cannot write manual pages to {shown}"))?;
        output::note(format, format_args!("wrote {count} pages to {shown}"));
        Ok(Outcome::Done)
    }
}

/// Writes the page of a command and those of its subcommands, and returns their number.
fn write_pages(command: &Command, parent: Option<&str>, directory: &Path) -> io::Result<usize> {
    let name = command.get_display_name().unwrap_or(command.get_name());
    fs::write(
        directory.join(format!("{name}.1")),
        page(command, name, parent)?,
    )?;
    let visible = command.get_subcommands().filter(|one| !one.is_hide_set());
    let below = visible.map(|one| write_pages(one, Some(name), directory));
    Ok(1 + below.sum::<io::Result<usize>>()?)
}

fn page(command: &Command, name: &str, parent: Option<&str>) -> io::Result<Vec<u8>> {
    // The default synopsis would list every global option.
    let usage = command.clone().render_usage().to_string();
    let usage = usage.trim_start_matches("Usage: ").to_owned();
    let without_examples = command.clone().after_help(None::<&str>);
    let mut page = Vec::new();
    Man::new(without_examples.override_usage(usage))
        .title(name.to_uppercase())
        .date(NO_DATE)
        .source(concat!("Ringwood ", env!("CARGO_PKG_VERSION")))
        .manual("Ringwood Manual")
        .render(&mut page)?;
    let mut more = Roff::new();
    add_examples(&mut more, command);
    add_environment(&mut more, command);
    match parent {
        Some(parent) => {
            more.control("SH", ["SEE ALSO"]);
            more.text([bold(parent), roman("(1)")]);
        }
        None => add_exit_codes(&mut more),
    }
    more.to_writer(&mut page)?;
    Ok(page)
}

fn add_examples(page: &mut Roff, command: &Command) {
    let Some(examples) = command.get_after_help().map(ToString::to_string) else {
        return;
    };
    page.control("SH", ["EXAMPLES"]).control("nf", []);
    for line in examples.lines().filter(|line| *line != "Examples:") {
        page.text([roman(line.strip_prefix("  ").unwrap_or(line))]);
    }
    page.control("fi", []);
}

fn add_environment(page: &mut Roff, command: &Command) {
    let options = command.get_arguments();
    let variables = options.filter_map(|option| option.get_env().zip(option.get_long()));
    for (at, (variable, option)) in variables.enumerate() {
        if at == 0 {
            page.control("SH", ["ENVIRONMENT"]);
        }
        page.control("TP", []);
        page.text([bold(variable.to_string_lossy())]);
        page.text([roman("The default of "), bold(format!("--{option}"))]);
    }
}

fn add_exit_codes(page: &mut Roff) {
    page.control("SH", ["EXIT STATUS"]);
    for outcome in Outcome::ALL {
        page.control("TP", []);
        page.text([bold((outcome as u8).to_string())]);
        page.text([roman(outcome.meaning())]);
    }
}
