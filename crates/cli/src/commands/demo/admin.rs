//! Runs `ringwood` commands against a node of the demo cluster.

use std::io;
use std::process::{Command, Output, Stdio};

use anyhow::{Result, anyhow};
use ringwood_cli_core::outcome::Outcome;

/// How often [`configure`] runs a command. All nodes share one machine, and while they move partitions
/// on a slow one, a change of the metadata can take longer than a request may.
const CONFIGURE_ATTEMPTS: u32 = 5;

/// Runs a command once against the server at `url`.
pub(super) async fn run(url: &str, arguments: &[&str]) -> Result<()> {
    execute(url, arguments, 1).await
}

/// Runs an idempotent command, and repeats it if the cluster is unavailable.
pub(super) async fn configure(url: &str, arguments: &[&str]) -> Result<()> {
    execute(url, arguments, CONFIGURE_ATTEMPTS).await
}

async fn execute(url: &str, arguments: &[&str], attempts: u32) -> Result<()> {
    let mut command = Command::new(std::env::current_exe()?);
    command
        .args(["--url", url])
        .args(arguments)
        .stdin(Stdio::null());
    let output = tokio::task::spawn_blocking(move || last_output(&mut command, attempts)).await??;
    if output.status.success() {
        return Ok(());
    }
    let message = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    Err(anyhow!(message).context(format!("`ringwood {}` failed", arguments.join(" "))))
}

/// Runs `command` until it no longer exits with [`Outcome::Unavailable`], at most `attempts` times.
fn last_output(command: &mut Command, attempts: u32) -> io::Result<Output> {
    for _ in 1..attempts {
        let output = command.output()?;
        if output.status.code().map(Outcome::of_code) != Some(Outcome::Unavailable) {
            return Ok(output);
        }
    }
    command.output()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a program that exits with each of `codes` in turn. Returns the last exit code and the
    /// number of runs.
    fn outcome(codes: &[&str], attempts: u32) -> (i32, u64) {
        let runs = tempfile::NamedTempFile::new().unwrap();
        let script = r#"shift $(wc -c <"$0"); echo >>"$0"; exit "$1""#;
        let mut command = Command::new("sh");
        command.args(["-c", script]).arg(runs.path()).args(codes);
        let code = last_output(&mut command, attempts).unwrap().status.code();
        (code.unwrap(), runs.as_file().metadata().unwrap().len())
    }

    #[test]
    fn command_is_repeated_only_while_the_cluster_is_unavailable() {
        assert_eq!(outcome(&["5", "5", "0", "1"], 5), (0, 3));
        assert_eq!(outcome(&["5", "2", "0"], 5), (2, 2));
        assert_eq!(outcome(&["5", "5", "0"], 2), (5, 2));
        assert_eq!(outcome(&["5", "0"], 1), (5, 1));
    }
}
