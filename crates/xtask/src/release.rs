//! Earlier releases, taken from the git history, for the compatibility checks.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::{binary, cargo, process};

/// The latest release, 0.9.0.
pub(crate) const LATEST: &str = "a03c472";

/// The crates whose API is a promise to users. Each has the folders below `crates` that define its
/// API, its own folder first.
const PUBLIC_LIBRARIES: [&[&str]; 3] = [&["env"], &["lsm", "env"], &["client", "api"]];

/// Unpacks the sources of a commit below the target directory, unless they are there already.
fn sources(root: &Path, commit: &str) -> Result<PathBuf> {
    let releases = cargo::target_directory(root)?.join("releases");
    // Cache by hash, because a branch name moves.
    let mut git = Command::new("git");
    let hash = process::stdout(
        git.args(["rev-parse", "--verify", commit])
            .current_dir(root),
    )
    .with_context(|| format!("commit {commit} is needed; is this a shallow clone?"))?;
    let directory = releases.join(hash.trim());
    if !directory.exists() {
        fs::create_dir_all(&releases)?;
        // Rename at the end, so that an interrupted run leaves no partial tree.
        let partial = tempfile::tempdir_in(&releases)?;
        let archive = partial.path().join("sources.tar");
        let mut git = Command::new("git");
        git.args(["archive", "--prefix=sources/", commit, "--output"]);
        process::run(git.arg(&archive).current_dir(root))?;
        let mut tar = Command::new("tar");
        process::run(tar.arg("-xf").arg(&archive).current_dir(partial.path()))?;
        fs::rename(partial.path().join("sources"), &directory)?;
    }
    Ok(directory)
}

/// Builds the binary of a commit, and returns the path of a copy that no later build overwrites.
pub(crate) fn build(root: &Path, commit: &str) -> Result<PathBuf> {
    let sources = sources(root, commit)?;
    let copy = sources.join("ringwood");
    if !copy.exists() {
        // Every release has this profile, which is optimised and quick to build.
        fs::copy(binary::build(&sources, "oracle")?, &copy)?;
    }
    Ok(copy)
}

/// Fails if the public libraries would break a program written for the latest release.
///
/// Only the libraries that have changed since that release are checked. With `only_list`, their names
/// are printed instead, so that a script can decide whether to install the checker.
pub(crate) fn check_semver(root: &Path, only_list: bool) -> Result<()> {
    let changed = changed_libraries(root)?;
    if only_list {
        changed.iter().for_each(|library| println!("{library}"));
        return Ok(());
    }
    if changed.is_empty() {
        println!("semver: no library of release {LATEST} has changed");
        return Ok(());
    }
    let mut command = cargo::command(root);
    command.args(["semver-checks", "--release-type", "minor"]);
    command.arg("--baseline-root").arg(sources(root, LATEST)?);
    for library in &changed {
        command.args(["--package", library]);
    }
    process::run(&mut command)
        .context("a public API has changed incompatibly, or cargo-semver-checks is not installed")
}

/// Returns the public libraries that the latest release has, and whose sources differ from it.
fn changed_libraries(root: &Path) -> Result<Vec<String>> {
    let released = sources(root, LATEST)?.join("crates");
    let mut changed = Vec::new();
    for folders in PUBLIC_LIBRARIES {
        let mut git = Command::new("git");
        git.args(["diff", "--name-only", LATEST, "--"]);
        git.args(folders.iter().map(|folder| format!("crates/{folder}")));
        let differences = process::stdout(git.current_dir(root))?;
        if released.join(folders[0]).exists() && !differences.is_empty() {
            changed.push(format!("ringwood-{}", folders[0]));
        }
    }
    Ok(changed)
}
