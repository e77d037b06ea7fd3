//! `cargo xtask test`: runs the test suite, with the same command locally and in CI.
//!
//! The suite has two tiers. A test that needs more than a second of CPU time without optimisation
//! carries `#[ignore = "slow"]`, and every other test is quick. Optimising the quick tests would take
//! far longer than running them, so only slow tests use the profile `full`.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::slice;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;

use crate::cargo::{self, SLOW_PROFILE};

/// Marks an ignored test that belongs to neither tier, because it needs a service, rewrites files or
/// measures time. Its function's name starts with `by_hand_`.
pub(crate) const BY_HAND: &str = "::by_hand_";
/// The arguments that select the slow tests.
const SLOW: &[&str] = &["--ignored", "--skip", BY_HAND];

/// `cargo xtask test`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Run the quick tests, and then the slow ones.
    #[arg(long)]
    full: bool,
    /// Run only the slow tests.
    #[arg(long, conflicts_with = "full")]
    slow: bool,
    /// Run only one part of the slow tests.
    #[arg(long, requires = "slow")]
    only: Option<Part>,
}

#[derive(Clone, Copy, ValueEnum)]
enum Part {
    /// The unit tests of all crates but the engine.
    Unit,
    /// The integration tests of the node, the simulator and the crates above them.
    Integration,
    /// The engine's tests, and the integration tests of the protocols and the metadata.
    Foundations,
}

/// Tests that share a build.
struct Selection {
    profile: &'static str,
    /// Cargo's flags for the packages and their targets.
    targets: &'static [&'static str],
    /// The arguments of the test binaries.
    filters: &'static [&'static str],
}

const QUICK_TESTS: Selection = Selection {
    profile: "test",
    targets: &["--workspace"],
    filters: &[],
};

/// Selects doctests by the "(line " in their names, because `--doc` would rebuild all dependencies
/// with fewer features.
const DOCTESTS: Selection = Selection {
    filters: &["(line "],
    ..QUICK_TESTS
};

/// Unit tests need a second copy of their crate. An optimised one pays only for the engine.
const SLOW_UNIT_TESTS: Selection = Selection {
    profile: "test",
    targets: &["--workspace", "--exclude=ringwood-lsm", "--lib", "--bins"],
    filters: SLOW,
};

const SLOW_INTEGRATION_TESTS: Selection = Selection {
    profile: SLOW_PROFILE,
    targets: &[
        "--workspace",
        "--exclude=ringwood-lsm",
        "--exclude=ringwood-protocol",
        "--exclude=ringwood-control",
        "--test=*",
    ],
    filters: SLOW,
};

const SLOW_FOUNDATION_TESTS: [Selection; 2] = [
    Selection {
        targets: &["--package=ringwood-lsm", "--lib"],
        ..SLOW_INTEGRATION_TESTS
    },
    Selection {
        targets: &[
            "--package=ringwood-lsm",
            "--package=ringwood-protocol",
            "--package=ringwood-control",
            "--test=*",
        ],
        ..SLOW_INTEGRATION_TESTS
    },
];

impl Part {
    const fn selections(self) -> &'static [Selection] {
        match self {
            Self::Unit => &[SLOW_UNIT_TESTS],
            Self::Integration => &[SLOW_INTEGRATION_TESTS],
            Self::Foundations => &SLOW_FOUNDATION_TESTS,
        }
    }
}

pub(crate) fn run(root: &Path, arguments: &Arguments) -> Result<()> {
    let has_nextest = has_nextest();
    let test = if has_nextest { nextest } else { cargo_test };
    if !arguments.slow {
        test(root, &QUICK_TESTS)?;
        // Unlike `cargo test`, nextest does not run doctests.
        if has_nextest {
            cargo_test(root, &DOCTESTS)?;
        }
    }
    if arguments.slow || arguments.full {
        let parts = match &arguments.only {
            Some(part) => slice::from_ref(part),
            None => Part::value_variants(),
        };
        let mut selections = parts.iter().flat_map(|part| part.selections());
        return selections.try_for_each(|tests| test(root, tests));
    }
    println!("The quick tests passed. `cargo xtask test --full` also runs the slow ones.");
    Ok(())
}

/// Runs nextest, and inserts the twenty slowest tests before its summary.
fn nextest(root: &Path, selection: &Selection) -> Result<()> {
    let mut command = cargo::command(root);
    command.args(["nextest", "run", "--color=never"]);
    command.args(["--cargo-profile", selection.profile]);
    // Many tests wait for timers or syncs, so one test for each core would leave CPU time unused.
    if std::env::var_os("NEXTEST_TEST_THREADS").is_none() {
        let threads = std::thread::available_parallelism()?.get() + 1;
        command.arg(format!("--test-threads={threads}"));
    }
    command.arg("--all-features").args(selection.targets);
    command.arg("--").args(selection.filters);
    let mut runner = command.stderr(Stdio::piped()).spawn()?;
    let report = BufReader::new(runner.stderr.take().context("stderr is not piped")?);
    let mut times: Vec<(f64, String)> = Vec::new();
    for line in report.split(b'\n') {
        let line = String::from_utf8_lossy(&line?).into_owned();
        match parse_status(&line) {
            Some(("Summary", ..)) => {
                times.sort_by(|a, b| b.0.total_cmp(&a.0));
                eprintln!("The slowest tests:");
                for (seconds, name) in times.iter().take(20) {
                    eprintln!("{seconds:10.1} s  {name}");
                }
            }
            Some((_, seconds, name)) => times.push((seconds, name.to_owned())),
            None => {}
        }
        eprintln!("{line}");
    }
    ensure!(runner.wait()?.success(), "cargo nextest run failed");
    Ok(())
}

/// Splits a line such as `PASS [ 0.5s] (1/9) NAME` into its status, seconds and name.
fn parse_status(line: &str) -> Option<(&str, f64, &str)> {
    let (status, rest) = line.split_once(" [")?;
    let (seconds, rest) = rest.split_once("s] ")?;
    let name = rest.split_once(") ").map_or(rest, |(_, name)| name);
    Some((status.trim(), seconds.trim().parse().ok()?, name))
}

fn has_nextest() -> bool {
    let probe = Command::new("cargo")
        .args(["nextest", "--version"])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status();
    probe.is_ok_and(|status| status.success())
}

fn cargo_test(root: &Path, selection: &Selection) -> Result<()> {
    let status = cargo::command(root)
        .args(["test", "--no-fail-fast", "--profile", selection.profile])
        .arg("--all-features")
        .args(selection.targets)
        .arg("--")
        .args(selection.filters)
        .status()
        .context("cargo does not start")?;
    ensure!(status.success(), "cargo test failed");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_finished_tests_have_a_duration() {
        let passed = parse_status("  PASS [   1.500s] ( 3/20) xtask a::b");
        assert_eq!(passed, Some(("PASS", 1.5, "xtask a::b")));
        assert_eq!(parse_status("  SLOW [> 60.000s] xtask a::b"), None);
    }
}
