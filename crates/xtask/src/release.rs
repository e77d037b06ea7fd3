//! Earlier releases, taken from the git history, for the compatibility checks.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use cargo_metadata::semver::Version;

use crate::changelog::Changelog;
use crate::{binary, cargo, process};

/// The crates whose API is a promise to users.
const PUBLIC_LIBRARIES: [&str; 3] = ["ringwood-env", "ringwood-lsm", "ringwood-client"];

/// The commit of the previous release. The history cannot tell it, because work on the next release
/// may begin before the version changes.
const PREVIOUS: &str = "fa90dd0c2a7b366762d007513df6b4de94eb6c26";

/// Returns the commit of the previous release.
pub(crate) fn previous(root: &Path) -> Result<String> {
    ensure_previous(root, PREVIOUS)?;
    Ok(PREVIOUS.to_owned())
}

/// Fails unless `release` has the last version before the workspace's, so that the checks cannot
/// keep an outdated baseline.
fn ensure_previous(root: &Path, release: &str) -> Result<()> {
    let git =
        |arguments: &[&str]| process::stdout(Command::new("git").args(arguments).current_dir(root));
    let version_at = |commit: &str| {
        let manifest = git(&["show", &format!("{commit}:Cargo.toml")])
            .with_context(|| format!("commit {commit} is needed; is this a shallow clone?"))?;
        workspace_version(&manifest)
    };
    let current = workspace_version(&fs::read_to_string(root.join("Cargo.toml"))?)?;
    // The version changes only with the manifest, so the candidates are the parents of its commits.
    let parents = git(&["log", "--first-parent", "--format=%P", "--", "Cargo.toml"])?;
    let parents = parents
        .lines()
        .filter_map(|line| line.split_whitespace().next());
    // `HEAD` has the previous version while the new one is not committed yet.
    for commit in ["HEAD"].into_iter().chain(parents) {
        let version = version_at(commit)?;
        if version < current {
            ensure!(
                version_at(release)? == version,
                "set PREVIOUS in {} to the commit of release {version}",
                file!()
            );
            return Ok(());
        }
    }
    bail!("the git history has no release below {current}; is this a shallow clone?")
}

fn workspace_version(manifest: &str) -> Result<Version> {
    let mut package = manifest
        .lines()
        .skip_while(|line| *line != "[workspace.package]");
    let version = package.find_map(|line| line.strip_prefix("version = "));
    let version = version.context("Cargo.toml has no workspace version")?;
    Ok(version.trim_matches('"').parse()?)
}

/// Fails unless the binary `old` has a lower version than the binary `new`.
pub(crate) fn ensure_older(old: &Path, new: &Path) -> Result<()> {
    let version = |binary: &Path| {
        let line = process::stdout(Command::new(binary).arg("--version"))?;
        let version = line
            .split_whitespace()
            .find_map(|word| Version::parse(word).ok());
        version.with_context(|| format!("{} prints no version", binary.display()))
    };
    let (old, new) = (version(old)?, version(new)?);
    ensure!(old < new, "{old} to {new} is not an upgrade");
    Ok(())
}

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

/// Builds the release binary of a commit, and returns the path of a copy that no later build
/// overwrites.
pub(crate) fn build(root: &Path, commit: &str) -> Result<PathBuf> {
    build_once(root, commit, "release", "ringwood", |sources| {
        binary::build(sources, "release")
    })
}

/// Like [`build`], for an example of a package.
pub(crate) fn build_example(
    root: &Path,
    commit: &str,
    package: &str,
    example: &str,
) -> Result<PathBuf> {
    build_once(root, commit, package, example, |sources| {
        binary::build_example(sources, package, example)
    })
}

/// Returns the program `folder/name` of a commit. Builds it if it is missing.
fn build_once(
    root: &Path,
    commit: &str,
    folder: &str,
    name: &str,
    build: impl FnOnce(&Path) -> Result<PathBuf>,
) -> Result<PathBuf> {
    let sources = sources(root, commit)?;
    let folder = sources.join("built").join(folder);
    let copy = folder.join(name);
    if !copy.exists() {
        fs::create_dir_all(&folder)?;
        fs::copy(build(&sources)?, &copy)?;
    }
    Ok(copy)
}

/// Fails if the public libraries would break a program written for the previous release, unless the
/// changelog gives the upgrade step.
pub(crate) fn check_semver(root: &Path, only_list: bool) -> Result<()> {
    if only_list {
        println!("{}", PUBLIC_LIBRARIES.join("\n"));
        return Ok(());
    }
    let baseline = sources(root, &previous(root)?)?;
    let mut command = cargo::command(root);
    command.args(["semver-checks", "--release-type", "minor"]);
    command.arg("--baseline-root").arg(baseline);
    // The tool has a target folder for each library and version. Let them share their dependencies.
    let shared = cargo::target_directory(root)?.join("semver-build");
    command.env("CARGO_BUILD_BUILD_DIR", shared);
    for library in PUBLIC_LIBRARIES {
        command.args(["--package", library]);
    }
    let output = command
        .arg("--color=never")
        .stderr(Stdio::inherit())
        .output()?;
    if output.status.success() {
        return Ok(());
    }
    let report = String::from_utf8(output.stdout)?;
    print!("{report}");
    let mut broken = broken_items(&report);
    ensure!(
        !broken.is_empty(),
        "cargo-semver-checks has failed, or is not installed"
    );
    let changelog = Changelog::read(root)?;
    broken.retain(|item| !changelog.explains(&[item]));
    ensure!(
        broken.is_empty(),
        "restore these items, or give their upgrade step in CHANGELOG.md: {}",
        broken.join(", ")
    );
    println!("semver: the changelog explains all these changes");
    Ok(())
}

/// Returns the last segment of each item in the report of cargo-semver-checks. Its lists have lines such as
/// `  struct ringwood_lsm::Old, previously in file src/lib.rs:7`. A line in another form is returned whole.
fn broken_items(report: &str) -> Vec<&str> {
    let lists = report.split("Failed in:\n").skip(1);
    let lines = lists.flat_map(|list| list.lines().take_while(|line| line.starts_with("  ")));
    let names = lines.map(|line| {
        let item = line.split_once(", previously in").map(|(item, _)| item);
        item.and_then(|item| item.rsplit([' ', ':']).next())
            .unwrap_or(line.trim())
    });
    names.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn previous_release_must_have_the_last_lower_version() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        let git = |arguments: &[&str]| {
            let mut git = Command::new("git");
            git.args(["-c", "user.name=test", "-c", "user.email=test@example.com"]);
            git.args(["-c", "commit.gpgsign=false"]);
            process::stdout(git.args(arguments).current_dir(root)).unwrap()
        };
        let write = |version: &str, rest: &str| {
            let manifest = format!("[workspace.package]\nversion = \"{version}\"\n{rest}");
            fs::write(root.join("Cargo.toml"), manifest).unwrap();
        };
        let commit = || {
            git(&["add", "."]);
            git(&["commit", "--allow-empty", "--message", "change"]);
            git(&["rev-parse", "HEAD"]).trim().to_owned()
        };
        git(&["init", "--quiet"]);
        write("0.8.0", "");
        let outdated = commit();
        write("0.9.0", "");
        let released = commit();
        // Work on the next release begins under the old version.
        commit();
        assert!(
            ensure_previous(root, &released).is_err(),
            "a release is not its own baseline"
        );

        for rest in ["", "# edited"] {
            write("0.10.0", rest);
            ensure_previous(root, &released).unwrap();
            commit();
            ensure_previous(root, &released).unwrap();
            let error = ensure_previous(root, &outdated).unwrap_err();
            assert!(error.to_string().ends_with("release 0.9.0"), "{error}");
        }
    }

    #[test]
    fn report_of_semver_checks_yields_the_removed_names() {
        let report = "--- failure a ---\n  ref: x\n\nFailed in:\n  Client::update, previously in file a.rs:1\n  \
            struct lsm::Old, previously in file b.rs:2\n\n--- failure b ---\nFailed in:\n  new field in c.rs:3\n";
        assert_eq!(
            broken_items(report),
            ["update", "Old", "new field in c.rs:3"]
        );
    }

    #[test]
    fn equal_versions_are_not_an_upgrade() {
        let binary = Path::new(env!("CARGO"));
        let error = ensure_older(binary, binary).unwrap_err();
        assert!(error.to_string().ends_with("is not an upgrade"), "{error}");
    }
}
