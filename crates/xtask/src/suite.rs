//! `cargo xtask test`: runs the whole test suite, with the same command locally and in CI.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

pub(crate) fn run(root: &Path) -> Result<()> {
    if has_nextest() {
        nextest(root)?;
        // nextest does not run doctests. Select them by the "(line " in their names, because
        // `--doc` would rebuild all dependencies with fewer features.
        return cargo(root, &["test"], &["(line "]);
    }
    cargo(root, &["test", "--no-fail-fast"], &[])
}

/// Runs nextest, and inserts the twenty slowest tests before its summary.
fn nextest(root: &Path) -> Result<()> {
    let mut command = crate::cargo::command(root);
    command.args(["nextest", "run", "--color=never"]);
    let command = command.args(crate::cargo::TEST_BUILD);
    let mut runner = command.stderr(Stdio::piped()).spawn()?;
    let report = BufReader::new(runner.stderr.take().context("stderr is not piped")?);
    let mut times: Vec<(f64, String)> = Vec::new();
    for line in report.split(b'\n') {
        let line = String::from_utf8_lossy(&line?).into_owned();
        match parse_status(&line) {
            Some(("Summary", ..)) => {
                times.sort_by(|a, b| b.0.total_cmp(&a.0));
                eprintln!("The slowest tests:");
                for (seconds, name) in times.iter().take(20) {
                    eprintln!("{seconds:10.1} s  {name}");
                }
            }
            Some((_, seconds, name)) => times.push((seconds, name.to_owned())),
            None => {}
        }
        eprintln!("{line}");
    }
    ensure!(runner.wait()?.success(), "cargo nextest run failed");
    Ok(())
}

/// Splits a line such as `PASS [ 0.5s] (1/9) NAME` into its status, seconds and name.
fn parse_status(line: &str) -> Option<(&str, f64, &str)> {
    let (status, rest) = line.split_once(" [")?;
    let (seconds, rest) = rest.split_once("s] ")?;
    let name = rest.split_once(") ").map_or(rest, |(_, name)| name);
    Some((status.trim(), seconds.trim().parse().ok()?, name))
}

fn has_nextest() -> bool {
    let probe = Command::new("cargo")
        .args(["nextest", "--version"])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status();
    probe.is_ok_and(|status| status.success())
}

fn cargo(root: &Path, subcommand: &[&str], filters: &[&str]) -> Result<()> {
    let status = crate::cargo::command(root)
        .args(subcommand)
        .args(crate::cargo::TEST_BUILD)
        .arg("--")
        .args(filters)
        .status()
        .context("cargo does not start")?;
    ensure!(status.success(), "cargo {} failed", subcommand.join(" "));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_finished_tests_have_a_duration() {
        let passed = parse_status("  PASS [   1.500s] ( 3/20) xtask a::b");
        assert_eq!(passed, Some(("PASS", 1.5, "xtask a::b")));
        assert_eq!(parse_status("  SLOW [> 60.000s] xtask a::b"), None);
    }
}
