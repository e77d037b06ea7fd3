//! Runs one test against one mutant, with limits on time and memory.
//!
//! The time limit counts CPU time and sleep, but not waiting for a CPU. A busy machine is therefore
//! not mistaken for a mutant that hangs.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};
use ringwood_testkit::usage;

use super::copy::Binaries;

/// A test counts as hung after `PATIENCE` times its normal duration plus `MORE`.
const PATIENCE: u32 = 5;
const MORE: Duration = Duration::from_millis(1500);
/// The time limit for a test without a mutation.
const UNCHANGED_MAX: Duration = Duration::from_mins(4);
/// The memory limit, which stops a mutant from exhausting the machine's memory.
const MEMORY_KIB_MAX: u64 = 3 << 20;
/// An estimate of the time to start a process, which is too short to measure.
const START: Duration = Duration::from_millis(4);

/// Makes tests short and repeatable, and disables shrinking and backtraces.
const VARIABLES: [(&str, &str); 8] = [
    ("RINGWOOD_CRASH_SCHEDULES", "300"),
    ("RINGWOOD_CRASH_EXHAUSTIVE", "1"),
    ("RINGWOOD_MODEL_STEPS", "20000"),
    ("RINGWOOD_THREADS_SECONDS", "1"),
    ("PROPTEST_RNG_SEED", "1"),
    ("PROPTEST_MAX_SHRINK_ITERS", "0"),
    ("PROPTEST_DISABLE_FAILURE_PERSISTENCE", "1"),
    ("RUST_BACKTRACE", "0"),
];

/// Selects no mutation, because mutations are numbered from 1.
const NO_CHANGE: u32 = 0;

/// A test, with its duration and coverage when no mutation is active.
#[derive(Debug)]
pub(super) struct Test {
    /// The name of the test binary, a space, and the name of the test.
    pub(super) name: String,
    pub(super) takes: Duration,
    /// The mutations that the test reaches. It cannot detect any others.
    pub(super) reaches: BTreeSet<u32>,
    binary: PathBuf,
    directory: PathBuf,
}

/// Measures the tests whose names `is_wanted` selects, with no mutation active.
pub(super) fn measure(
    directory: &Path,
    binaries: &Binaries,
    is_wanted: impl Fn(&str) -> bool,
) -> Result<Vec<Test>> {
    let mut tests = Vec::new();
    for (of, binary) in binaries {
        let listed = String::from_utf8(Command::new(binary).arg("--list").output()?.stdout)?;
        let names = listed.lines().filter_map(|one| one.strip_suffix(": test"));
        tests.extend(names.map(|name| Test {
            name: format!("{of} {name}"),
            takes: START,
            reaches: BTreeSet::new(),
            binary: binary.clone(),
            directory: directory.to_owned(),
        }));
    }
    tests.retain(|test| is_wanted(&test.name) && !test.name.contains(crate::suite::BY_HAND));
    tests.iter_mut().try_for_each(Test::measure)?;
    Ok(tests)
}

impl Test {
    fn measure(&mut self) -> Result<()> {
        let reached = tempfile::NamedTempFile::new()?;
        let mut command = self.command();
        command.env("RINGWOOD_MUTANTS_REACHED", reached.path());
        let took = run(command, UNCHANGED_MAX)?;
        self.takes += took.with_context(|| format!("{} fails without a change", self.name))?;
        let reached = fs::read_to_string(reached.path())?;
        self.reaches = reached.lines().map(str::parse).collect::<Result<_, _>>()?;
        Ok(())
    }

    /// Whether the test detects a mutation. To rule out flakiness, it must fail with the mutation,
    /// pass without it, and fail with it again.
    pub(super) fn notices(&self, change: u32) -> Result<bool> {
        let fails = |change: u32| -> Result<bool> {
            let mut command = self.command();
            command.env("RINGWOOD_MUTANT", change.to_string());
            Ok(run(command, self.takes * PATIENCE + MORE)?.is_none())
        };
        Ok(fails(change)? && !fails(NO_CHANGE)? && fails(change)?)
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.binary);
        command
            .args(["--include-ignored", "--exact"])
            .args(self.name.split(' ').next_back())
            .envs(VARIABLES)
            .current_dir(&self.directory)
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        command
    }
}

/// Returns how long a test took to pass, or `None` if it failed or exceeded a limit.
fn run(mut command: Command, limit: Duration) -> Result<Option<Duration>> {
    // A killed test does not remove its files, so give it a temporary directory.
    let files = tempfile::tempdir()?;
    let child = command.env("TMPDIR", files.path()).spawn();
    watch(child.context("a test does not start")?, limit)
}

fn watch(mut child: Child, limit: Duration) -> Result<Option<Duration>> {
    let (mut slept, mut pause) = (Duration::ZERO, Duration::from_millis(1));
    loop {
        thread::sleep(pause);
        let took = usage::processor_time(child.id())? + slept;
        if let Some(status) = child.try_wait()? {
            return Ok(status.success().then_some(took));
        }
        if took > limit || usage::rss_kib(child.id()).is_ok_and(|kib| kib > MEMORY_KIB_MAX) {
            child.kill()?;
            child.wait()?;
            return Ok(None);
        }
        if usage::is_asleep(child.id()) {
            slept += pause;
        }
        pause = (pause + pause / 8).min(Duration::from_millis(20));
    }
}
