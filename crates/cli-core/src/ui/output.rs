//! Prints results to stdout, as a table or JSON, and diagnostics to stderr.
//!
//! Keys, values and server messages are untrusted, so control characters in them are escaped before
//! they reach a terminal. A failure to write a diagnostic is ignored.

use std::fmt::Display;
use std::io::{self, IsTerminal, Write};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use clap::ValueEnum;
use clap::error::ContextValue;
use comfy_table::{ContentArrangement, Table, presets};
use serde::Serialize;
use serde_json::ser::Formatter;

use crate::client::{ClientError, ErrorExt};
use crate::outcome::{Outcome, Restated, UsageError, is_closed_pipe};

/// Whether `--quiet` was given. It is process-wide, like stderr.
static QUIET: AtomicBool = AtomicBool::new(false);

/// The output format of results.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Human-readable text.
    #[default]
    Table,
    /// One JSON object per result, each on its own line.
    Json,
}

/// Suppresses all further diagnostics except errors.
pub fn set_quiet() {
    QUIET.store(true, Relaxed);
}

/// Returns whether `--quiet` was given.
pub fn is_quiet() -> bool {
    QUIET.load(Relaxed)
}

/// Prints a value as one line of JSON.
///
/// # Errors
/// If the value cannot be serialized or written.
pub fn json(out: &mut impl Write, value: &impl Serialize) -> io::Result<()> {
    let mut serializer = serde_json::Serializer::with_formatter(&mut *out, SafeFormatter);
    value.serialize(&mut serializer)?;
    out.write_all(b"\n")
}

/// A JSON formatter that also escapes the terminal control characters that JSON permits.
struct SafeFormatter;

impl Formatter for SafeFormatter {
    fn write_string_fragment<W>(&mut self, writer: &mut W, fragment: &str) -> io::Result<()>
    where
        W: ?Sized + Write,
    {
        // JSON has escaped the low control characters. Without an early exit, this search is vectorised.
        if fragment.bytes().fold(0, u8::max) < 0x7f {
            return writer.write_all(fragment.as_bytes());
        }
        let mut rest = fragment;
        while let Some(at) = rest.find(is_control) {
            let (sanitize, tail) = rest.split_at(at);
            let c = tail.chars().next().expect("`find` returned this offset");
            writer.write_all(sanitize.as_bytes())?;
            write!(writer, "\\u{:04x}", u32::from(c))?;
            rest = &tail[c.len_utf8()..];
        }
        writer.write_all(rest.as_bytes())
    }
}

/// Prints a result as JSON, or as the table that `rows` builds from it.
///
/// # Errors
/// If the value cannot be serialized or written.
pub fn show<T: Serialize>(
    format: Format,
    value: &T,
    rows: impl FnOnce(&T) -> Vec<Vec<String>>,
) -> io::Result<()> {
    match format {
        Format::Json => json(&mut io::stdout().lock(), value),
        Format::Table => text(format_args!("{}\n", table(rows(value)))),
    }
}

/// Prints text to stdout and flushes it.
///
/// # Errors
/// If stdout cannot be written.
pub fn text(text: impl Display) -> io::Result<()> {
    let mut out = io::stdout().lock();
    write!(out, "{text}")?;
    out.flush()
}

fn table(rows: Vec<Vec<String>>) -> String {
    let mut table = Table::new();
    table
        .load_style(presets::NOTHING)
        .set_content_arrangement(ContentArrangement::Disabled);
    for row in rows {
        table.add_row(row.iter().map(|cell| single_line(cell)));
    }
    table.trim_fmt()
}

/// Prints a line to stderr, even with `--quiet`.
pub fn diagnostic(text: impl Display) {
    let line = sanitize(&text.to_string()) + "\n";
    let _ = io::stderr().lock().write_all(line.as_bytes());
}

/// Prints an informational line to stderr, unless the format is JSON or `--quiet` was given.
pub fn info(format: Format, text: impl Display) {
    if format == Format::Table && !is_quiet() {
        diagnostic(text);
    }
}

/// Like [`info`], but only if stderr is a terminal. Commands confirm success this way, so that
/// scripts see an empty stderr unless something fails.
pub fn note(format: Format, text: impl Display) {
    if io::stderr().is_terminal() {
        info(format, text);
    }
}

/// Prints a warning to stderr in the given format, unless `--quiet` was given.
pub fn warn(format: Format, warning: &str) {
    match format {
        _ if is_quiet() => {}
        Format::Table => diagnostic(format_args!("warning: {warning}")),
        Format::Json => {
            let line = serde_json::json!({ "warning": warning });
            let _ = json(&mut io::stderr().lock(), &line);
        }
    }
}

/// Prints clap's help or usage error. Clap echoes arguments verbatim, so the message is escaped and
/// loses its styling if an argument contains a control character.
pub fn usage(message: &clap::Error) {
    let has_controls = |text: &String| text.chars().any(is_control);
    let echoes_controls = message.context().any(|(_, value)| match value {
        ContextValue::String(text) => has_controls(text),
        ContextValue::Strings(texts) => texts.iter().any(has_controls),
        _ => false,
    });
    if echoes_controls {
        diagnostic(message.render().to_string().trim_end());
    } else {
        // There is nowhere to report a failure to print.
        let _ = message.print();
    }
}

/// Joins an error and its causes, skipping a cause that the previous message already ends with.
pub fn error_chain(error: &anyhow::Error) -> String {
    let mut message = String::new();
    for cause in error.chain().map(ToString::to_string) {
        if message.is_empty() {
            message = cause;
        } else if !message.ends_with(&cause) {
            message = format!("{message}: {cause}");
        }
    }
    message
}

/// Prints an error, its causes and a suggested next action to stderr.
pub fn error(format: Format, error: &anyhow::Error) {
    if is_closed_pipe(error) {
        return;
    }
    let problem = error.downcast_ref::<ClientError>();
    let usage = error.downcast_ref::<UsageError>();
    let help = problem
        .and_then(ClientError::help)
        .or(usage.and_then(UsageError::help));
    let (message, help) = match error.downcast_ref::<Restated>() {
        Some(restated) => (restated.message.clone(), Some(restated.help.as_str())),
        None => (error_chain(error), help),
    };
    match format {
        Format::Table => {
            diagnostic(format_args!("error: {message}"));
            if let Some(help) = help {
                diagnostic(format_args!("help: {help}"));
            }
        }
        Format::Json => {
            let message = serde_json::json!({
                "error": message,
                "code": problem.and_then(ClientError::code_name),
                "help": help,
            });
            let _ = json(&mut io::stderr().lock(), &message);
        }
    }
}

/// Returns whether stdout is a terminal.
pub fn stdout_is_terminal() -> bool {
    io::stdout().is_terminal()
}

/// Returns whether a character can manipulate a terminal: a control character, a line or paragraph
/// separator, or a bidirectional formatting character.
pub fn is_control(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes control characters, except newlines and tabs.
pub fn sanitize(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '\n' | '\t' => escaped.push(c),
            c if is_control(c) => escaped.extend(c.escape_default()),
            c => escaped.push(c),
        }
    }
    escaped
}

/// Like [`sanitize`], and also escapes newlines and tabs, so that the text stays in its line and
/// column.
pub fn single_line(text: &str) -> String {
    sanitize(text).replace('\n', "\\n").replace('\t', "\\t")
}

/// Like [`sanitize`], and also escapes invalid UTF-8.
pub fn sanitize_bytes(bytes: &[u8]) -> String {
    let mut escaped = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        escaped.push_str(&sanitize(chunk.valid()));
        escaped.extend(chunk.invalid().iter().map(|byte| format!("\\x{byte:02x}")));
    }
    escaped
}

/// Renders bytes on one line, escaping backslashes, control characters and invalid UTF-8.
pub fn printable(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '\\' => text.push_str("\\\\"),
                c if is_control(c) => text.extend(c.escape_default()),
                c => text.push(c),
            }
        }
        for byte in chunk.invalid() {
            text.push_str(&format!("\\x{byte:02x}"));
        }
    }
    text
}

/// Ends a command whose exit code 4 tells a script to try again later. An error that would share
/// that code, such as a namespace of the wrong mode, gets the code 1 instead.
///
/// # Errors
/// Returns `error` unchanged if its exit code is not 4.
pub fn fail_without_code_4(error: anyhow::Error, format: Format) -> anyhow::Result<Outcome> {
    let outcome = error.downcast_ref().map(ClientError::exit_code);
    if outcome != Some(Outcome::Precondition) {
        return Err(error);
    }
    self::error(format, &error);
    Ok(Outcome::Error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printable_escapes_bytes_onto_one_line() {
        assert_eq!(printable("a/ü b".as_bytes()), "a/ü b");
        assert_eq!(printable(b"a\n\t\\\xff\0"), "a\\n\\t\\\\\\xff\\u{0}");
        assert_eq!(printable("\u{202e}x".as_bytes()), "\\u{202e}x");
    }

    #[test]
    fn control_characters_are_escaped() {
        let evil = "a\x1b]0;title\x07\u{9b}31m\u{202e}\n\tb\\";
        assert_eq!(
            sanitize(evil),
            "a\\u{1b}]0;title\\u{7}\\u{9b}31m\\u{202e}\n\tb\\"
        );
        assert_eq!(sanitize_bytes(b"a\xff\x1b\n"), "a\\xff\\u{1b}\n");
    }

    #[test]
    fn json_escapes_control_characters() {
        let value = "a\x1b\x7f\u{9b}\u{202e}\"\\ü\n";
        let mut line = Vec::new();
        json(&mut line, &value).unwrap();
        let line = String::from_utf8(line).unwrap();
        assert_eq!(line, "\"a\\u001b\\u007f\\u009b\\u202e\\\"\\\\ü\\n\"\n");
        assert_eq!(serde_json::from_str::<String>(&line).unwrap(), value);
    }
}
