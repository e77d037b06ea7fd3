//! Builds the `ringwood` binary and example programs for the tests that run them.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

// The flags that select the binary under test. A doc comment would replace the task's help text.
#[derive(clap::Args, Debug)]
pub(crate) struct Choice {
    /// The profile to build the binary with.
    #[arg(long, default_value = "release")]
    profile: String,
    /// Use this `ringwood` binary instead of building one.
    #[arg(long)]
    binary: Option<PathBuf>,
}

impl Choice {
    pub(crate) fn path(&self, root: &Path) -> Result<PathBuf> {
        given_or_built(root, self.binary.as_deref(), &self.profile)
    }
}

/// Builds the binary with `profile` and returns its path. The profiles `test` and `full` reuse the
/// binary of the workspace's tests, so they need no extra build once those are built.
pub(crate) fn build(root: &Path, profile: &str) -> Result<PathBuf> {
    match profile {
        "test" | crate::cargo::SLOW_PROFILE => {
            let mut target = vec!["test", "--no-run", "--test", "cli", "--profile", profile];
            target.extend(crate::cargo::TEST_BUILD);
            run_cargo(root, &target, "ringwood")
        }
        _ => {
            let target = ["build", "--package", "ringwood", "--profile", profile];
            run_cargo(root, &target, "ringwood")
        }
    }
}

/// Returns the binary that the user named, or else builds one.
pub(crate) fn given_or_built(root: &Path, given: Option<&Path>, profile: &str) -> Result<PathBuf> {
    given.map_or_else(|| build(root, profile), |binary| Ok(binary.to_owned()))
}

/// Builds an example of a package and returns its path. Uses the optimized `oracle` profile, to
/// share compiled dependencies with the other tests that use it.
pub(crate) fn build_example(root: &Path, package: &str, example: &str) -> Result<PathBuf> {
    let target = [
        "build",
        "--package",
        package,
        "--profile",
        "oracle",
        "--example",
        example,
    ];
    run_cargo(root, &target, example)
}

/// Runs cargo with `arguments` and returns the path of the non-test executable called `name`.
fn run_cargo(root: &Path, arguments: &[&str], name: &str) -> Result<PathBuf> {
    let mut command = crate::cargo::command(root);
    if root != crate::root() {
        // In a shared target folder, cargo would take the current build for that of an earlier commit.
        command.env("CARGO_TARGET_DIR", root.join("target"));
    }
    let built = command
        .args(arguments)
        .args(["--message-format", "json-render-diagnostics"])
        .stderr(Stdio::inherit())
        .output()
        .context("cargo does not start")?;
    ensure!(built.status.success(), "{name} does not build");
    let messages = String::from_utf8(built.stdout)?;
    let artifacts = messages
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let binaries =
        artifacts.filter(|one| one["target"]["name"] == name && one["profile"]["test"] == false);
    let path = binaries
        .filter_map(|one| one["executable"].as_str().map(PathBuf::from))
        .next_back();
    path.context("cargo built no binary")
}
