//! Asks the operator to confirm an irreversible action.

use std::io::{self, BufRead, IsTerminal, Write};

use anyhow::Result;

use crate::outcome::UsageError;
use crate::ui::output;

/// Returns whether an operator can answer a question: stdin and stderr are terminals.
pub fn is_possible() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Returns the error for an action that needs a confirmation and cannot get one.
pub fn missing(refused: &str) -> UsageError {
    UsageError::new(refused).with_help("pass --yes to confirm")
}

/// Prompts with `question` and returns whether the operator answered yes.
///
/// # Errors
/// A [`UsageError`] with the message `refused` if stdin or stderr is not a terminal.
pub fn ask(question: &str, refused: &str) -> Result<bool> {
    if !is_possible() {
        return Err(missing(refused).into());
    }
    let mut stderr = io::stderr().lock();
    stderr.write_all(output::sanitize(&format!("{question} [y/N] ")).as_bytes())?;
    stderr.flush()?;
    let mut answer = String::new();
    io::stdin().lock().read_line(&mut answer)?;
    Ok(matches!(answer.trim(), "y" | "Y" | "yes"))
}
