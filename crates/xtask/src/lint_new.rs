//! Runs rustfmt and clippy on the new Rust files of `bench/`, `fuzz/` and `models/`.
//!
//! These directories are workspaces of their own, which the lint of the main workspace does not
//! reach. Their files from before this check are exempt. Clippy can only look at a whole package,
//! so this check lints each package that has a new file and drops the findings in exempt files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use cargo_metadata::Message;

use crate::{cargo, process};

const DIRECTORIES: [&str; 3] = ["bench", "fuzz", "models"];
/// The files of this commit are exempt. It does not move with later releases.
const EXEMPT_COMMIT: &str = "5729277";

pub(crate) fn run(root: &Path) -> Result<()> {
    let root = &root.canonicalize()?;
    let exempt = rust_files(root, &["ls-tree", "-r", "--name-only", EXEMPT_COMMIT])?;
    let present = rust_files(root, &["ls-files", "-co", "--exclude-standard"])?;
    let mut packages = BTreeMap::<&Path, Vec<&Path>>::new();
    for file in present.difference(&exempt).filter(|file| file.exists()) {
        let mut above = file.ancestors().take_while(|directory| directory != root);
        let package = above.find(|directory| directory.join("Cargo.toml").is_file());
        let package = package.with_context(|| format!("{} is in no package", file.display()))?;
        packages.entry(package).or_default().push(file);
    }

    let mut findings = Vec::new();
    for (package, files) in &packages {
        for file in files {
            if !is_formatted(root, file)? {
                findings.push(format!("{} is not formatted", file.display()));
            }
        }
        findings.extend(clippy(root, package, files)?);
    }
    ensure!(findings.is_empty(), "{}", findings.join("\n"));
    let files = packages.values().flatten().count();
    println!("lint-new: {files} new files, no findings");
    Ok(())
}

fn rust_files(root: &Path, listing: &[&str]) -> Result<BTreeSet<PathBuf>> {
    let mut git = Command::new("git");
    git.args(listing).args(["-z", "--"]).args(DIRECTORIES);
    let listed = process::stdout(git.current_dir(root))?;
    let files = listed.split('\0').filter(|path| path.ends_with(".rs"));
    Ok(files.map(|path| root.join(path)).collect())
}

/// Passes the file on standard input: given a path, rustfmt would also check its exempt submodules.
fn is_formatted(root: &Path, file: &Path) -> Result<bool> {
    let mut rustfmt = Command::new("rustfmt");
    rustfmt.args(["--edition", "2024"]).current_dir(root);
    let formatted = process::stdout(rustfmt.stdin(fs::File::open(file)?))?;
    Ok(formatted == fs::read_to_string(file)?)
}

/// Returns the warnings in `files`, and all errors, which keep clippy from finishing.
fn clippy(root: &Path, package: &Path, files: &[&Path]) -> Result<BTreeSet<String>> {
    let target = cargo::target_directory(root)?;
    let mut command = cargo::command(package);
    command.args(["clippy", "--all-targets", "--message-format", "json"]);
    // Capped, so that a lint which is denied by default does not stop at an exempt file.
    command.args(["--no-deps", "--", "--cap-lints=warn"]);
    // A check links nothing. With this variable, RocksDB's build script compiles no C++.
    command.env("ROCKSDB_LIB_DIR", &target);
    if package.starts_with(root.join("fuzz")) {
        command.env("RUSTFLAGS", "--cfg fuzzing");
    }
    command.env("CARGO_TARGET_DIR", &target);
    let output = command.stderr(Stdio::inherit()).output()?;

    let workspace = cargo::metadata(package)?.workspace_root;
    let mut findings = BTreeSet::new();
    for message in Message::parse_stream(&output.stdout[..]) {
        if let Message::CompilerMessage(compiler) = message? {
            let mut primary = compiler.message.spans.iter().filter(|span| span.is_primary);
            let is_in_new_file =
                primary.any(|span| files.contains(&workspace.join(&span.file_name).as_std_path()));
            if is_in_new_file || !output.status.success() {
                findings.extend(compiler.message.rendered);
            }
        }
    }
    if !output.status.success() {
        findings.insert(format!("{} does not compile", package.display()));
    }
    Ok(findings)
}
