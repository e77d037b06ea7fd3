//! Builds a Debian package around a `ringwood` binary.
//!
//! The binary writes its own manual pages and completions, so it must run on this machine. The
//! other files come from `deploy/`. `dpkg-shlibdeps` finds the libraries that the binary needs, so
//! the package installs on the distribution that built it and on later ones.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use walkdir::WalkDir;

use crate::{binary, process};

pub(super) const MAINTAINER: &str = "Local build <root@localhost>";
const PROGRAM: &str = "usr/bin/ringwood";
const MANUAL_PAGES: &str = "usr/share/man/man1";
/// The files that are copied: the path in the repository, and the path in the package.
const FILES: [(&str, &str); 6] = [
    ("deploy/debian/ringwood.toml", "etc/ringwood/ringwood.toml"),
    (
        "deploy/systemd/ringwood.service",
        "usr/lib/systemd/system/ringwood.service",
    ),
    (
        "deploy/monitoring/alerts.yml",
        "usr/share/ringwood/alerts.yml",
    ),
    (
        "deploy/monitoring/dashboard.json",
        "usr/share/ringwood/dashboard.json",
    ),
    ("deploy/debian/conffiles", "DEBIAN/conffiles"),
    ("LICENSE", "usr/share/doc/ringwood/copyright"),
];
const SCRIPTS: [&str; 3] = ["postinst", "prerm", "postrm"];
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "usr/share/bash-completion/completions/ringwood"),
    ("fish", "usr/share/fish/vendor_completions.d/ringwood.fish"),
    ("zsh", "usr/share/zsh/vendor-completions/_ringwood"),
];

/// `cargo xtask deb`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// The binary to package. Without this flag, a release binary is built.
    #[arg(long, value_name = "PATH")]
    binary: Option<PathBuf>,
    /// The directory that receives the package. The default is target/debian.
    #[arg(long, value_name = "DIR")]
    output: Option<PathBuf>,
    /// The contact that the package names.
    #[arg(long, default_value = MAINTAINER)]
    maintainer: String,
    /// A file of third-party licence notices to include.
    #[arg(long, value_name = "FILE")]
    notices: Option<PathBuf>,
    /// The compression of the package.
    #[arg(long, default_value = "xz", value_parser = ["xz", "gzip", "none"])]
    compression: String,
}

/// Builds the package and prints its path.
pub(crate) fn run(root: &Path, arguments: &Arguments) -> Result<()> {
    let binary = binary::given_or_built(root, arguments.binary.as_deref(), "release")?;
    let work = tempfile::tempdir()?;
    let tree = Tree(work.path().join("package"));
    tree.add_program(&binary)?;
    for (source, destination) in FILES {
        tree.copy(&root.join(source), destination)?;
    }
    for script in SCRIPTS {
        let source = root.join("deploy/debian").join(script);
        tree.copy(&source, &format!("DEBIAN/{script}"))?;
    }
    if let Some(notices) = &arguments.notices {
        tree.copy(notices, "usr/share/doc/ringwood/THIRD-PARTY-NOTICES.txt")?;
    }
    let changelog = "usr/share/doc/ringwood/changelog";
    compress(&tree.copy(&root.join("CHANGELOG.md"), changelog)?)?;

    let version = version(&tree.0.join(PROGRAM))?;
    let architecture = process::stdout(Command::new("dpkg").arg("--print-architecture"))?;
    let architecture = architecture.trim();
    let control = fs::read_to_string(root.join("deploy/debian/control"))?
        .replace("@VERSION@", &version)
        .replace("@ARCHITECTURE@", architecture)
        .replace("@MAINTAINER@", &arguments.maintainer)
        .replace("@SIZE@", &(process::bytes_below(&tree.0) >> 10).to_string())
        .replace("@LIBRARIES@", &libraries(work.path(), &tree)?);
    fs::write(tree.0.join("DEBIAN/control"), control)?;
    tree.add_checksums()?;
    tree.set_modes()?;

    let output = (arguments.output.clone()).unwrap_or_else(|| root.join("target/debian"));
    fs::create_dir_all(&output)?;
    let package = fs::canonicalize(output)?.join(format!("ringwood_{version}_{architecture}.deb"));
    let mut build = Command::new("dpkg-deb");
    build.args(["--root-owner-group", "-Z", &arguments.compression]);
    process::stdout(build.arg("--build").arg(&tree.0).arg(&package))?;
    println!("{}", package.display());
    Ok(())
}

/// The directory from which `dpkg-deb` builds the package.
struct Tree(PathBuf);

impl Tree {
    /// Returns the path of a file in the package, after creating its directory.
    fn prepare(&self, name: &str) -> Result<PathBuf> {
        let path = self.0.join(name);
        fs::create_dir_all(path.parent().context("a file has a directory")?)?;
        Ok(path)
    }

    fn copy(&self, source: &Path, name: &str) -> Result<PathBuf> {
        let path = self.prepare(name)?;
        fs::copy(source, &path).with_context(|| format!("cannot read {}", source.display()))?;
        Ok(path)
    }

    /// Adds the binary, and the manual pages and completions that it generates.
    fn add_program(&self, binary: &Path) -> Result<()> {
        let program = self.copy(binary, PROGRAM)?;
        // The symbols stay, so that a panic has a readable backtrace.
        process::run(Command::new("strip").arg("--strip-debug").arg(&program))?;
        for (shell, name) in COMPLETIONS {
            let script = process::stdout(ringwood(&program).args(["completions", shell]))?;
            fs::write(self.prepare(name)?, script)?;
        }
        let pages = self.0.join(MANUAL_PAGES);
        process::run(
            ringwood(&program)
                .args(["--quiet", "man-pages"])
                .arg(&pages),
        )?;
        compress(&pages)
    }

    /// Adds the checksums for `dpkg --verify`. dpkg tracks configuration files separately.
    fn add_checksums(&self) -> Result<()> {
        let mut md5sum = Command::new("md5sum");
        for entry in WalkDir::new(self.0.join("usr")).sort_by_file_name() {
            let entry = entry?;
            if entry.file_type().is_file() {
                md5sum.arg(entry.path().strip_prefix(&self.0)?);
            }
        }
        let sums = process::stdout(md5sum.current_dir(&self.0))?;
        Ok(fs::write(self.0.join("DEBIAN/md5sums"), sums)?)
    }

    /// Makes the modes independent of the checkout and the umask.
    fn set_modes(&self) -> Result<()> {
        let is_script = |path: &Path| {
            let mut names = SCRIPTS.iter();
            names.any(|name| path.ends_with(Path::new("DEBIAN").join(name)))
        };
        for entry in WalkDir::new(&self.0) {
            let path = entry?.into_path();
            let is_executable = path.is_dir() || path.ends_with(PROGRAM) || is_script(&path);
            let mode = if is_executable { 0o755 } else { 0o644 };
            fs::set_permissions(path, Permissions::from_mode(mode))?;
        }
        Ok(())
    }
}

/// Prepares a run of the binary that the user's `RINGWOOD_*` variables do not affect.
fn ringwood(program: &Path) -> Command {
    let mut command = Command::new(program);
    command.env_clear();
    command
}

/// Compresses a file, or all files in a directory, without recording names and times.
fn compress(path: &Path) -> Result<()> {
    process::run(Command::new("gzip").arg("-9nr").arg(path))
}

/// Returns the binary's version in Debian's syntax, where `~` sorts a pre-release first.
fn version(program: &Path) -> Result<String> {
    let printed = process::stdout(ringwood(program).arg("--version"))?;
    let version = printed.trim().strip_prefix("ringwood ");
    Ok(version
        .context("the binary is not ringwood")?
        .replace('-', "~"))
}

/// Returns the packages of the shared libraries that the binary needs, with their versions.
fn libraries(work: &Path, tree: &Tree) -> Result<String> {
    // The tool expects to run in a source package, but needs nothing from its control file.
    fs::create_dir(work.join("debian"))?;
    fs::write(work.join("debian/control"), "")?;
    let mut tool = Command::new("dpkg-shlibdeps");
    tool.args(["--warnings=0", "-O"]).arg(tree.0.join(PROGRAM));
    let found = process::stdout(tool.current_dir(work))
        .context("cannot list the binary's libraries; the package dpkg-dev must be installed")?;
    let found = found.trim().strip_prefix("shlibs:Depends=");
    // A static binary needs no library.
    Ok(found.map_or(String::new(), |found| format!(", {found}")))
}
