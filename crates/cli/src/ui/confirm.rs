//! Asks the operator to confirm an irreversible action.

use std::io::{self, BufRead, IsTerminal, Write};

use anyhow::Result;

use crate::outcome::UsageError;
use crate::ui::output;

/// Prompts with `question` and returns whether the operator answered yes.
///
/// # Errors
/// A [`UsageError`] with the message `refused` if stdin or stderr is not a terminal.
pub(crate) fn ask(question: &str, refused: &str) -> Result<bool> {
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        let refused = UsageError::new(refused.to_owned());
        return Err(refused.with_help("pass --yes to confirm").into());
    }
    let mut stderr = io::stderr().lock();
    stderr.write_all(output::sanitize(&format!("{question} [y/N] ")).as_bytes())?;
    stderr.flush()?;
    let mut answer = String::new();
    io::stdin().lock().read_line(&mut answer)?;
    Ok(matches!(answer.trim(), "y" | "Y" | "yes"))
}
