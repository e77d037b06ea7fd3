//! `cargo xtask count`: counts the instructions, allocations and clock reads per request.
//!
//! Callgrind's counts do not depend on the speed of the machine, so they can serve as a regression
//! test. The server's `count` example serves a fixed number of requests from clients in the same
//! process. Each workload runs twice, the second time with twice as many requests. The difference
//! excludes the cost of start-up and shutdown.
//!
//! `budgets` counts the requests of real nodes, including replicated ones.

pub(crate) mod callgrind;
pub(crate) mod clients;
mod nodes;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use ringwood_bench_report::counts::{Counts, Row, Run};

use crate::binary;
use callgrind::Totals;

/// The workloads: the argument, the name in the report, whether the bare handler supports the
/// workload, and the number of requests.
const LOADS: [(&str, &str, bool, u32); 5] = [
    ("get", "get of a key in a memtable", true, 2000),
    ("get-cached", "get of a key in a cached block", false, 2000),
    ("put", "durable put, 32 together", true, 2000),
    ("page", "following page, 1 KiB values", false, 200),
    ("page-keys", "following page, keys", false, 200),
];
/// The factor by which a count may exceed the baseline, to allow for compiler and library changes.
const SLACK: f64 = 1.05;
/// The name of the clock read count in the report.
const CLOCK_READS: &str = "clock reads";

#[derive(Args)]
pub(crate) struct Arguments {
    /// Save the counts as the new baseline in docs/benchmarks instead of comparing with it.
    #[arg(long)]
    keep: bool,
    /// Run only one of the two parts.
    #[arg(long)]
    only: Option<Part>,
    #[command(flatten)]
    budgets: nodes::BudgetArguments,
}

#[derive(Clone, Copy, ValueEnum)]
enum Part {
    /// Compare a standalone server with the recorded counts.
    Record,
    /// Compare real nodes with the instruction budgets.
    Budgets,
}

pub(crate) fn run(root: &Path, arguments: &Arguments) -> Result<()> {
    match arguments.only {
        Some(Part::Record) => check_record(root, arguments),
        Some(Part::Budgets) => nodes::run(root, &arguments.budgets),
        None => check_record(root, arguments).and(nodes::run(root, &arguments.budgets)),
    }
}

fn check_record(root: &Path, arguments: &Arguments) -> Result<()> {
    let docs = root.join("docs");
    let kept = docs.join("benchmarks/counts.json");
    let kept: Option<Run> = match arguments.keep {
        true => None,
        false => Some(serde_json::from_slice(&fs::read(&kept)?)?),
    };
    let server = binary::build_example(root, "ringwood-server", "count")?;
    let mut rows = Vec::new();
    for (load, name, of_bare, requests) in LOADS {
        let bare = of_bare
            .then(|| count(&server, "bare", load, requests))
            .transpose()?;
        let ringwood = count(&server, "ringwood", load, requests)?;
        eprintln!("{name}: {ringwood:.1?}");
        rows.push(Row {
            name: name.to_owned(),
            ringwood,
            bare,
        });
    }
    match kept {
        None => ringwood_bench_report::keep(&docs, &Run::new(rows)),
        Some(kept) => compare(&kept.rows, &rows),
    }
}

/// Fails if any count exceeds its baseline by more than the slack.
fn compare(kept: &[Row], rows: &[Row]) -> Result<()> {
    let mut worse = Vec::new();
    for row in rows {
        let before = kept.iter().find(|kept| kept.name == row.name);
        let before = before.with_context(|| format!("nothing is kept of {:?}", row.name))?;
        let counts = row.ringwood.named().into_iter();
        for ((what, now), (_, then)) in counts.zip(before.ringwood.named()) {
            // When a request passes between threads, the number of clock reads depends on
            // scheduling.
            if what == CLOCK_READS && row.bare.is_none() {
                continue;
            }
            if now > then * SLACK + 0.5 {
                worse.push(format!(
                    "{}: {now:.1} {what}, and it was {then:.1}",
                    row.name
                ));
            }
        }
    }
    ensure!(
        worse.is_empty(),
        "requests take more than they did (if they must: cargo xtask count --keep)\n{}",
        worse.join("\n")
    );
    println!("no request takes more than it did");
    Ok(())
}

/// Returns the average counts per request.
fn count(server: &Path, who: &str, load: &str, requests: u32) -> Result<Counts> {
    let once = profile(server, who, load, requests)?;
    let twice = profile(server, who, load, 2 * requests)?;
    let each = |twice: u64, once: u64| twice.saturating_sub(once) as f64 / f64::from(requests);
    Ok(Counts {
        instructions: each(twice.instructions, once.instructions),
        allocations: each(twice.allocations, once.allocations),
        clock_reads: each(twice.clock_reads, once.clock_reads),
    })
}

fn profile(server: &Path, who: &str, load: &str, requests: u32) -> Result<Totals> {
    let directory = tempfile::tempdir()?;
    let path: PathBuf = directory.path().join("profile");
    let status = Command::new("valgrind")
        .args(["--quiet", "--tool=callgrind"])
        .arg(format!("--callgrind-out-file={}", path.display()))
        .arg(server)
        .args([who, load, &requests.to_string()])
        .env("TMPDIR", directory.path())
        .stdout(Stdio::null())
        .status()
        .context("valgrind does not start")?;
    ensure!(status.success(), "{who} {load} failed");
    callgrind::read(&path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_reads_of_threads_that_wait_are_not_held() {
        let row = |clock_reads, bare| Row {
            name: "page".to_owned(),
            ringwood: Counts {
                clock_reads,
                ..Counts::default()
            },
            bare,
        };
        assert!(compare(&[row(9.0, None)], &[row(13.0, None)]).is_ok());
        let bare = Some(Counts::default());
        assert!(compare(&[row(9.0, bare)], &[row(13.0, bare)]).is_err());
    }

    #[test]
    fn only_what_grew_is_told() {
        let row = |instructions, allocations| Row {
            name: "get".to_owned(),
            ringwood: Counts {
                instructions,
                allocations,
                clock_reads: 3.0,
            },
            bare: None,
        };
        let kept = [row(1000.0, 4.0)];
        assert!(compare(&kept, &[row(1000.0, 4.0)]).is_ok());
        assert!(compare(&kept, &[row(900.0, 3.0)]).is_ok());
        assert!(compare(&kept, &[row(1100.0, 4.0)]).is_err());
        assert!(compare(&kept, &[row(1000.0, 5.0)]).is_err());
        assert!(compare(&[], &[row(1.0, 1.0)]).is_err());
    }
}
