//! Asks the person at the terminal whether something is meant that cannot be undone.

use std::io::{self, BufRead, IsTerminal, Write};

use anyhow::Result;

use crate::outcome::UsageError;
use crate::ui::output;

/// Whether the person says yes to `question`. `refused` says what is not done, and why, where nobody can be asked.
///
/// # Errors
/// [`UsageError`] where there is none to be asked.
pub(crate) fn is_meant(question: &str, refused: &str) -> Result<bool> {
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        let refused = UsageError::new(refused.to_owned());
        return Err(refused.with_help("say --yes if that is meant").into());
    }
    let mut to_person = io::stderr().lock();
    to_person.write_all(output::plain(&format!("{question} [y/N] ")).as_bytes())?;
    to_person.flush()?;
    let mut answer = String::new();
    io::stdin().lock().read_line(&mut answer)?;
    Ok(matches!(answer.trim(), "y" | "Y" | "yes"))
}
