//! Runs `ringwood` commands against a node of the demo cluster.

use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use ringwood_cli_core::outcome::Outcome;

/// The pauses between the attempts of [`configure`]. All nodes share one machine. While they move
/// partitions on a slow one, a change of the metadata can exceed the request timeout.
const RETRY_PAUSES: [Duration; 4] = [Duration::from_secs(1); 4];

/// Runs a command once against the server at `url`.
pub(super) async fn run(url: &str, arguments: &[&str]) -> Result<()> {
    execute(url, arguments, &[]).await
}

/// Runs an idempotent command, and repeats it after a temporary failure.
pub(super) async fn configure(url: &str, arguments: &[&str]) -> Result<()> {
    execute(url, arguments, &RETRY_PAUSES).await
}

async fn execute(url: &str, arguments: &[&str], pauses: &[Duration]) -> Result<()> {
    let mut command = Command::new(std::env::current_exe()?);
    command
        .args(["--url", url])
        .args(arguments)
        .stdin(Stdio::null());
    let result = run_with_retries(command, pauses).await;
    result.with_context(|| format!("`ringwood {}` failed", arguments.join(" ")))
}

/// Runs `command`, and again after each of `pauses` while its exit code reports a temporary failure.
async fn run_with_retries(mut command: Command, pauses: &[Duration]) -> Result<()> {
    let mut pauses = pauses.iter();
    loop {
        let output;
        (output, command) =
            tokio::task::spawn_blocking(move || (command.output(), command)).await?;
        let output = output?;
        match (output.status.code().map(Outcome::of_code), pauses.next()) {
            (Some(Outcome::Done), _) => return Ok(()),
            // A precondition fails if an earlier attempt is committed in the middle of this one.
            (Some(Outcome::Unavailable | Outcome::Precondition), Some(&pause)) => {
                tokio::time::sleep(pause).await;
            }
            _ => {
                let message = String::from_utf8_lossy(&output.stderr);
                return Err(anyhow!("{}", message.trim()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a program that exits with each of `codes` in turn, and prints the code as its error.
    async fn error_of(codes: &[&str], retries: usize) -> Option<String> {
        let runs = tempfile::NamedTempFile::new().unwrap();
        let script = r#"shift $(wc -c <"$0"); echo >>"$0"; echo "$1" >&2; exit "$1""#;
        let mut command = Command::new("sh");
        command.args(["-c", script]).arg(runs.path()).args(codes);
        let result = run_with_retries(command, &vec![Duration::ZERO; retries]).await;
        result.err().map(|error| error.to_string())
    }

    #[tokio::test]
    async fn command_is_repeated_only_after_a_temporary_failure() {
        assert_eq!(error_of(&["5", "4", "0", "1"], 4).await, None);
        assert_eq!(error_of(&["5", "2", "0"], 4).await.unwrap(), "2");
        assert_eq!(error_of(&["4", "5", "0"], 1).await.unwrap(), "5");
        assert_eq!(error_of(&["5", "0"], 0).await.unwrap(), "5");
    }
}
