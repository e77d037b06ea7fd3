//! The binary that ships, and examples, built for a test.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

/// Builds the binary, and says where it is: by `release` as it ships, by `test` as the tests of the workspace have it,
/// where it is there once those are.
pub(crate) fn build(root: &Path, profile: &str) -> Result<PathBuf> {
    match profile {
        "test" => run_cargo(root, &["test", "--workspace", "--no-run"], "ringwood"),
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

/// Builds an example of a package, as fast as what oracles run and of the same dependencies, and says where it is.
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

/// Builds what is asked for, and says where the program of this name is that is no test.
fn run_cargo(root: &Path, arguments: &[&str], name: &str) -> Result<PathBuf> {
    let built = Command::new("cargo")
        .args(arguments)
        .args(["--message-format", "json-render-diagnostics"])
        .current_dir(root)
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
