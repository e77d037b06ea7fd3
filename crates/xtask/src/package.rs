//! Checks that the binary builds from the packages that `cargo package` produces.
//!
//! A package holds only the files of its own crate, so a source that reaches outside of its crate,
//! or a dependency without a version, works in the repository and fails for users. This check
//! unpacks all packages into one directory and builds the binary from them alone. `deb`
//! builds the Debian package, and `dist` all files of a release.

pub(crate) mod deb;
pub(crate) mod dist;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::{cargo, process};

/// The package of the binary.
const BINARY: &str = "ringwood";

/// `cargo xtask package`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Install the binary from the packages into DIR/bin. Without this flag the packages are only
    /// type-checked.
    #[arg(long, value_name = "DIR")]
    install: Option<PathBuf>,
}

pub(crate) fn run(root: &Path, arguments: &Arguments) -> Result<()> {
    let metadata = cargo::metadata(root)?;
    let target = metadata.target_directory.as_std_path();
    let mut shipped = metadata.workspace_packages();
    shipped.retain(|package| package.publish.is_none());

    let mut pack = cargo::command(root);
    pack.args(["package", "--quiet", "--no-verify", "--allow-dirty"]);
    for package in &shipped {
        pack.args(["--package", &package.name]);
    }
    process::run(&mut pack)?;

    // Outside of the repository, where cargo finds neither its workspace nor its configuration.
    let unpacked = tempfile::tempdir()?;
    let mut patches = Vec::new();
    let mut binary = None;
    for package in &shipped {
        let name = format!("{}-{}", package.name, package.version);
        let archive = target.join(format!("package/{name}.crate"));
        let mut tar = Command::new("tar");
        process::run(tar.arg("-xzf").arg(archive).current_dir(unpacked.path()))?;
        let directory = unpacked.path().join(&name);
        ensure!(package.description.is_some(), "{name} has no description");
        for file in ["README.md", "LICENSE"] {
            ensure!(directory.join(file).is_file(), "{name} has no {file}");
        }
        if package.name == BINARY {
            binary = Some(directory);
        } else {
            // The packages are in no registry, so point cargo at the unpacked copies.
            let patch = format!("patch.crates-io.{}.path={directory:?}", package.name);
            patches.extend(["--config".to_owned(), patch]);
        }
    }
    let binary = binary.context("the binary is not among the packages")?;

    // Keep the workspace's versions of all other dependencies.
    fs::copy(root.join("Cargo.lock"), binary.join("Cargo.lock"))?;
    let mut check = cargo::command(&binary);
    check.args(["check", "--quiet"]).args(&patches);
    process::run(check.arg("--target-dir").arg(target))?;

    if let Some(destination) = &arguments.install {
        let destination = std::path::absolute(destination)?;
        let mut install = cargo::command(&binary);
        install.args(["install", "--locked", "--path", "."]);
        install.args(&patches).arg("--root").arg(&destination);
        process::run(install.arg("--target-dir").arg(target))?;
        process::run(Command::new(destination.join("bin").join(BINARY)).arg("--version"))?;
    }
    println!("package: the binary builds from {} packages", shipped.len());
    Ok(())
}
