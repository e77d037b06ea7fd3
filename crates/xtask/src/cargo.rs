//! Runs cargo, and asks it about the workspace.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use cargo_metadata::{Metadata, MetadataCommand};

/// The flags that select the build of the tests, which includes the injected bugs. Every task that
/// uses that build passes these flags, so that nothing is compiled twice.
pub(crate) const TEST_BUILD: [&str; 2] = ["--workspace", "--all-features"];

/// The profile of the slow integration tests: optimised, with debug assertions.
pub(crate) const SLOW_PROFILE: &str = "full";

/// Returns a cargo command that runs in `directory`.
pub(crate) fn command(directory: &Path) -> Command {
    let mut command = Command::new("cargo");
    command.current_dir(directory);
    // `cargo xtask` sets these for this program. Some build scripts watch them, so passing them on
    // would rebuild dependencies whenever a direct call of cargo alternates with a task.
    let is_inherited = |name: &str| {
        name == "OUT_DIR" || name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_")
    };
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(is_inherited) {
            command.env_remove(name);
        }
    }
    command
}

/// Describes the workspace in `directory`, without its dependencies.
pub(crate) fn metadata(directory: &Path) -> Result<Metadata> {
    let mut command = MetadataCommand::new();
    Ok(command.current_dir(directory).no_deps().exec()?)
}

pub(crate) fn target_directory(root: &Path) -> Result<PathBuf> {
    Ok(metadata(root)?.target_directory.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_omits_the_variables_that_cargo_set_for_this_program() {
        let command = command(Path::new("."));
        // The build script of `ring` watches these, and nearly every crate depends on it.
        for name in ["CARGO_MANIFEST_DIR", "CARGO_PKG_NAME", "OUT_DIR"] {
            let is_removed = command.get_envs().any(|set| set == (name.as_ref(), None));
            assert!(is_removed || std::env::var_os(name).is_none(), "{name}");
        }
    }
}
