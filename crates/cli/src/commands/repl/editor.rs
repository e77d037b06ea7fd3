//! The interactive loop of `repl`: line editing, Tab completion and history, built on `rustyline`.

use anyhow::{Context as _, Result};
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_cli_core::ui::terminal::{self, Line, Style, wrap};
use rustyline::completion::{Completer, FilenameCompleter, Pair};
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::history::{DefaultHistory, History as _};
use rustyline::validate::Validator;
use rustyline::{CompletionType, Config, Context, Editor, Helper};

use super::complete::{self, Expected};
use super::history::{self, History};
use super::{End, Session, Stdin, lookup, words};

/// Maximum display width of a completion candidate.
const SHOWN: usize = 60;

/// Reads and runs lines until Ctrl-D or `exit`.
///
/// # Errors
/// If the terminal cannot be read.
pub(super) fn run(session: Session) -> Result<()> {
    let config = Config::builder()
        .completion_type(CompletionType::List)
        .completion_prompt_limit(200)
        .history_ignore_dups(true)?
        .history_ignore_space(true)
        .build();
    let mut editor =
        Editor::<Prompt, DefaultHistory>::with_config(config).context("cannot use the terminal")?;
    let mut kept = open_history(&mut editor)?;
    greet(&session, kept.as_ref().map(|(_, place)| place.as_str()));
    editor.set_helper(Some(Prompt {
        session,
        files: FilenameCompleter::new(),
    }));
    loop {
        let prompt = editor
            .helper()
            .map_or(String::new(), |helper| helper.text());
        let entered = match editor.readline(&prompt) {
            Ok(entered) => entered,
            // Ctrl-C discards the line and shows a new prompt.
            Err(ReadlineError::Interrupted) => continue,
            Err(ReadlineError::Eof) => return Ok(()),
            Err(error) => return Err(error).context("cannot read the terminal"),
        };
        for line in words::commands(&entered) {
            let Some(helper) = editor.helper_mut() else {
                return Ok(());
            };
            let ran = helper.session.run(&line, Stdin::Terminal)?;
            editor.add_history_entry(line.as_str())?;
            if let (Some((history, place)), Some(keep)) = (&mut kept, &ran.keep)
                && let Err(error) = history.add(keep)
            {
                output::diagnostic(format_args!(
                    "warning: cannot write the history to {place}: {error}"
                ));
                kept = None;
            }
            if ran.end == End::Leave {
                return Ok(());
            }
        }
    }
}

/// Loads the history file. If it is unusable, warns and continues without it.
fn open_history(editor: &mut Editor<Prompt, DefaultHistory>) -> Result<Option<(History, String)>> {
    let Some(path) = history::path() else {
        return Ok(None);
    };
    let place = path.display().to_string();
    match History::open(&path) {
        Ok((history, lines)) => {
            for line in lines {
                editor.history_mut().add_owned(line)?;
            }
            Ok(Some((history, place)))
        }
        Err(error) => {
            output::diagnostic(format_args!(
                "warning: history is disabled: cannot use {place}: {error}"
            ));
            Ok(None)
        }
    }
}

fn greet(session: &Session, history: Option<&str>) {
    let mut lines = vec![
        format!(
            "ringwood {} at {}",
            env!("CARGO_PKG_VERSION"),
            session.target.url.join(", ")
        ),
        "`help` lists the commands, Tab completes, and Ctrl-D exits.".to_owned(),
    ];
    if let Some(place) = history {
        lines.push(format!("History is saved in {place}, without values."));
    }
    for line in lines.iter().flat_map(|line| wrap(line, terminal::width())) {
        output::info(Format::Table, line);
    }
}

/// The `rustyline` helper that provides completions.
struct Prompt {
    session: Session,
    files: FilenameCompleter,
}

impl Prompt {
    fn text(&self) -> String {
        match self.session.target.namespace.as_str() {
            "default" => "ringwood> ".to_owned(),
            name => format!("ringwood {}> ", output::single_line(name)),
        }
    }

    /// Fetches matching keys or namespaces. Returns none if the server does not respond in time.
    fn names(&self, wanted: &Expected, before: &[String], partial: &str) -> Vec<String> {
        let mut target = self.session.target.clone();
        if let Some(namespace) = complete::namespace(before) {
            namespace.clone_into(&mut target.namespace);
        }
        let Ok(client) = target
            .client()
            .map(|client| lookup::with_short_timeout(&client))
        else {
            return Vec::new();
        };
        match wanted {
            Expected::Namespace => {
                let mut names = lookup::namespaces(&client).unwrap_or_default();
                names.retain(|name| name.starts_with(partial));
                names
            }
            _ => lookup::keys(&client, partial),
        }
    }
}

impl Completer for Prompt {
    type Candidate = Pair;

    fn complete(
        &self,
        line: &str,
        pos: usize,
        context: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<Pair>)> {
        let typed = words::typed(&line[..pos]);
        let Session { command, rows, .. } = &self.session;
        let names = match complete::wanted(command, rows, &typed.before, &typed.partial) {
            Expected::File => return self.files.complete(line, pos, context),
            Expected::Anything => Vec::new(),
            Expected::OneOf(names) => names,
            wanted => self.names(&wanted, &typed.before, &typed.partial),
        };
        // A candidate that starts with `-` would be parsed as an option, unless `--` precedes it.
        let takes_dashes =
            typed.partial.starts_with('-') || typed.before.iter().any(|word| word == "--");
        let names = names
            .into_iter()
            .filter(|name| takes_dashes || !name.starts_with('-'));
        Ok((typed.start, names.map(|name| candidate(&name)).collect()))
    }
}

/// Builds the displayed and the inserted text of a candidate.
fn candidate(name: &str) -> Pair {
    Pair {
        // A name that ends in a slash is a prefix, so add no space after it.
        replacement: words::escape(name) + if name.ends_with('/') { "" } else { " " },
        display: Line::new()
            .with(Style::Plain, name)
            .fitted(SHOWN)
            .render(false),
    }
}

impl Hinter for Prompt {
    type Hint = String;
}

impl Highlighter for Prompt {}

impl Validator for Prompt {}

impl Helper for Prompt {}

#[cfg(test)]
mod tests {
    use unicode_width::UnicodeWidthStr;

    use super::*;

    #[test]
    fn long_names_are_shown_shortened_and_typed_whole() {
        for name in ["x".repeat(1000), "漢".repeat(300)] {
            let pair = candidate(&name);
            assert!(pair.display.width() <= SHOWN && pair.display.ends_with('…'));
            assert_eq!(pair.replacement, format!("{name} "));
        }
        let pair = candidate("a b\u{9b}/");
        assert_eq!(pair.replacement, "a\\ b\u{9b}/");
        assert!(pair.display.starts_with("a b") && !pair.display.contains('\u{9b}'));
    }
}
