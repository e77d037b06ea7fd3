//! Builds the files of a release. `deploy/release/build` calls the packaging tools (decision 151).

use std::path::{self, Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};

use super::deb;
use crate::{cargo, process};

/// `cargo xtask dist`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// The Cargo profile of the binary. Only `dist` is trained on loads.
    #[arg(long, default_value = "dist", conflicts_with = "binary")]
    profile: String,
    /// Package this binary instead of building a portable one. It must run on this machine.
    #[arg(long, value_name = "PATH")]
    binary: Option<PathBuf>,
    /// An empty or new directory that receives the files. The default is target/artifacts.
    #[arg(long, value_name = "DIR")]
    output: Option<PathBuf>,
    /// The contact that the Debian package names.
    #[arg(long, default_value = deb::MAINTAINER)]
    maintainer: String,
    /// Accept a checkout with uncommitted changes.
    #[arg(long)]
    allow_dirty: bool,
}

pub(crate) fn run(root: &Path, arguments: Arguments) -> Result<()> {
    if !arguments.allow_dirty {
        let mut git = Command::new("git");
        let changes = process::stdout(git.args(["status", "--short"]).current_dir(root))?;
        ensure!(
            changes.is_empty(),
            "a release needs a clean checkout; commit these changes or pass --allow-dirty:\n{changes}"
        );
    }
    let target = cargo::target_directory(root)?;
    let output = arguments.output.unwrap_or_else(|| target.join("artifacts"));
    process::run(
        Command::new(root.join("deploy/release/build"))
            .env("CARGO_TARGET_DIR", target)
            .env("XTASK", std::env::current_exe()?)
            .arg(path::absolute(output)?)
            .args([arguments.maintainer, arguments.profile])
            .args(arguments.binary.map(path::absolute).transpose()?),
    )
}
