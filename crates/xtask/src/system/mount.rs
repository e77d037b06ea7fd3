//! Temporary file systems in a private mount namespace. Mounting them requires root.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use anyhow::{Context, Result, bail, ensure};

/// The environment variable that marks the process inside the mount namespace.
const INSIDE: &str = "XTASK_IN_MOUNT_NAMESPACE";

pub(crate) fn is_in_namespace() -> bool {
    env::var_os(INSIDE).is_some()
}

/// Runs this program again in a private mount namespace.
pub(crate) fn enter_namespace() -> Result<()> {
    let status = Command::new("unshare")
        .args(["--mount", "--propagation", "private", "--"])
        .arg(env::current_exe()?)
        .args(env::args_os().skip(1))
        .env(INSIDE, "1")
        .status()
        .context("unshare does not start")?;
    ensure!(
        status.success(),
        "failed (to mount file systems takes root)"
    );
    Ok(())
}

/// A mounted file system of a fixed size, unmounted on drop.
pub(crate) struct Mounted {
    pub(crate) at: PathBuf,
}

impl Mounted {
    pub(crate) fn new(directory: &Path, kind: &str, megabytes: u64) -> Result<Self> {
        let at = directory.join(format!("{megabytes}"));
        fs::create_dir(&at)?;
        let bytes = megabytes * 1_000_000;
        match kind {
            "tmpfs" => {
                let size = format!("size={bytes}");
                command("mount", &["-t", "tmpfs", "-o", &size, "tmpfs"], &at)?;
            }
            "ext4" | "btrfs" => {
                let image = directory.join(format!("{megabytes}.image"));
                fs::File::create(&image)?.set_len(bytes)?;
                let options: &[&str] = if kind == "ext4" {
                    &["-q", "-m", "0"]
                } else {
                    &["-q"]
                };
                command(&format!("mkfs.{kind}"), options, &image)?;
                let image = image.to_str().context("a path in UTF-8")?;
                command("mount", &["-o", "loop", image], &at)?;
            }
            other => bail!("{other} is not known: ext4, btrfs or tmpfs"),
        }
        Ok(Self { at })
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        let _ = command("umount", &[], &self.at);
    }
}

fn command(program: &str, arguments: &[&str], last: &Path) -> Result<()> {
    let status = Command::new(program)
        .args(arguments)
        .arg(last)
        .status()
        .with_context(|| format!("{program} does not start"))?;
    ensure!(status.success(), "{program} failed on {}", last.display());
    Ok(())
}
