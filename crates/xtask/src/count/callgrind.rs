//! Runs nodes under Callgrind, and reads the totals of their profiles.

use std::collections::HashMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::server::Server;

/// Runs the `ringwood` in its own directory, and writes the profiles there.
const WRAPPER: &str = r#"#!/bin/sh
here=$(dirname "$0")
exec valgrind --quiet --tool=callgrind --fair-sched=yes --instr-atstart=no \
    --callgrind-out-file="$here/%p" "$here/ringwood" "$@"
"#;
/// The entry points of glibc and of mimalloc.
const ALLOCATORS: [&str; 9] = [
    "mi_malloc",
    "mi_malloc_small",
    "mi_malloc_aligned",
    "mi_zalloc_aligned",
    "mi_realloc_aligned",
    "malloc",
    "calloc",
    "realloc",
    "posix_memalign",
];
const CLOCKS: [&str; 1] = ["clock_gettime"];
/// Tokio calls this function through a pointer whenever it runs a task, so it is never inlined.
const TASK_POLL: &str = "tokio::runtime::task::raw::poll";

/// The counts of one profile.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    pub(crate) instructions: u64,
    pub(crate) allocations: u64,
    pub(crate) clock_reads: u64,
    pub(crate) wake_ups: u64,
}

/// Returns a program that runs `binary` under Callgrind. Its profiles are `directory/PID.NUMBER`.
pub(crate) fn wrap(binary: &Path, directory: &Path) -> Result<PathBuf> {
    symlink(binary.canonicalize()?, directory.join("ringwood"))?;
    let wrapper = directory.join("wrapper");
    fs::write(&wrapper, WRAPPER)?;
    fs::set_permissions(&wrapper, Permissions::from_mode(0o755))?;
    Ok(wrapper)
}

/// Sends a command, such as `--dump`, to the Callgrind of each server.
pub(crate) fn control(servers: &[Server], flag: &str) -> Result<()> {
    let pids = servers.iter().map(|server| server.pid().to_string());
    let output = Command::new("callgrind_control")
        .arg(flag)
        .args(pids)
        .output()?;
    ensure!(
        output.status.success(),
        "callgrind_control {flag}: {output:?}"
    );
    Ok(())
}

pub(crate) fn read(path: &Path) -> Result<Totals> {
    let profile = fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    // Function names may be invalid UTF-8.
    parse(&String::from_utf8_lossy(&profile))
}

/// Parses a Callgrind profile. A function's name appears only at its first mention, after the
/// number that identifies it from then on.
fn parse(profile: &str) -> Result<Totals> {
    let mut names = HashMap::new();
    let mut callee = "";
    let mut totals = Totals::default();
    for line in profile.lines() {
        let Some((key, value)) = line.split_once(['=', ':']) else {
            continue;
        };
        match key {
            "fn" | "cfn" => {
                let (number, name) = value.split_once(' ').unwrap_or((value, ""));
                if !name.is_empty() {
                    // Strip the recursion depth (`'2`), the symbol version (from `@`) and the
                    // generic arguments.
                    let name = name.split(['\'', '@']).next().unwrap_or(name);
                    let name = name.split("::<").next().unwrap_or(name);
                    names.insert(number, name);
                }
                if key == "cfn" {
                    callee = names.get(number).copied().unwrap_or_default();
                }
            }
            "calls" => {
                let calls: u64 = value.split(' ').next().unwrap_or_default().parse()?;
                if ALLOCATORS.contains(&callee) {
                    totals.allocations += calls;
                } else if CLOCKS.contains(&callee) {
                    totals.clock_reads += calls;
                } else if callee == TASK_POLL {
                    totals.wake_ups += calls;
                }
            }
            "totals" => totals.instructions = value.trim().parse()?,
            _ => {}
        }
    }
    ensure!(totals.instructions > 0, "the profile has no total");
    Ok(totals)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_are_summed_by_callee() {
        let profile = "\
events: Ir
fn=(1) main
16 3
cfn=(2) malloc
calls=5 0
16 50
cfn=(3) clock_gettime@@GLIBC_2.17
calls=2 0
16 9
fn=(4) other
cfn=(2)
calls=7 0
16 70
cfn=(5) free
calls=9 0
16 1
cfn=(6) tokio::runtime::task::raw::poll::<app::serve::{closure#0}, Handle>
calls=4 0
16 1
totals: 133
";
        let totals = Totals {
            instructions: 133,
            allocations: 12,
            clock_reads: 2,
            wake_ups: 4,
        };
        assert_eq!(parse(profile).expect("a profile"), totals);
        assert!(parse("events: Ir\n").is_err());
    }
}
