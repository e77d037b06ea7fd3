//! `cargo xtask test`: runs the whole test suite, with the same command locally and in CI.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

pub(crate) fn run(root: &Path) -> Result<()> {
    if has_nextest() {
        cargo(root, &["nextest", "run"], &[])?;
        // nextest does not run doctests. Select them by the "(line " in their names, because
        // `--doc` would rebuild all dependencies with fewer features.
        return cargo(root, &["test"], &["(line "]);
    }
    cargo(root, &["test", "--no-fail-fast"], &[])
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
