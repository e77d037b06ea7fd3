//! `cargo xtask count`: counts the instructions, allocations and clock reads per request.
//!
//! The server's `count` example serves a fixed number of requests from clients in the same process,
//! under Callgrind. Each workload runs twice, the second time with twice as many requests. The
//! difference excludes the cost of start-up and shutdown.
//!
//! The counts do not depend on the speed of the machine, but they vary with the processor's
//! instruction set and with the compiler. A comparison therefore fails only against a commit that
//! was built and measured on the same machine. There are two baselines: the previous release, and
//! the record in `docs/benchmarks`, which keeps small increases from adding up over many releases.
//!
//! `nodes` counts the requests of real nodes, including replicated ones.

pub(crate) mod callgrind;
pub(crate) mod clients;
mod nodes;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use ringwood_bench_report::counts::{Counts, Row, Run};

use crate::{binary, release};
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
const PACKAGE: &str = "ringwood-server";
const EXAMPLE: &str = "count";
/// The factor by which a count may exceed the baseline, to allow for compiler and library changes.
const SLACK: f64 = 1.05;
/// The name of the clock read count in the report.
const CLOCK_READS: &str = "clock reads";

#[derive(Args)]
pub(crate) struct Arguments {
    /// Save the counts as the new record in docs/benchmarks instead of comparing them.
    #[arg(long)]
    keep: bool,
    /// Run only one of the two parts.
    #[arg(long)]
    only: Option<Part>,
    #[command(flatten)]
    nodes: nodes::NodeArguments,
}

#[derive(Clone, Copy, ValueEnum)]
enum Part {
    /// Compare a standalone server with the recorded counts and with the previous release.
    Record,
    /// Compare real nodes with those of the previous release.
    Nodes,
}

/// The contents of `counts.json`.
struct Record {
    commit: String,
    rows: Vec<Row>,
}

impl Record {
    fn parse(json: &str) -> Result<Self> {
        let mut run: serde_json::Value = serde_json::from_str(json)?;
        // The field is a phrase such as "measured at 1a2b3c-dirty".
        let phrase = run["commit"].as_str().context("the record has no commit")?;
        let commit = phrase.rsplit(' ').next().unwrap_or(phrase);
        Ok(Self {
            commit: commit.trim_end_matches("-dirty").to_owned(),
            rows: serde_json::from_value(run["rows"].take())?,
        })
    }
}

pub(crate) fn run(root: &Path, arguments: &Arguments) -> Result<()> {
    match arguments.only {
        Some(Part::Record) => check_record(root, arguments),
        Some(Part::Nodes) => nodes::run(root, &arguments.nodes),
        None => check_record(root, arguments).and(nodes::run(root, &arguments.nodes)),
    }
}

fn check_record(root: &Path, arguments: &Arguments) -> Result<()> {
    let docs = root.join("docs");
    let rows = measure(&binary::build_example(root, PACKAGE, EXAMPLE)?)?;
    if arguments.keep {
        return ringwood_bench_report::keep(&docs, &Run::new(rows));
    }
    let record = Record::parse(&fs::read_to_string(docs.join("benchmarks/counts.json"))?)?;
    check_baselines(&rows, &record, &release::previous(root)?, |commit| {
        eprintln!("building and measuring {commit}");
        measure(&release::build_example(root, commit, PACKAGE, EXAMPLE)?)
    })?;
    println!("no count has grown since the previous release or the record");
    Ok(())
}

/// Fails if a count has grown since the `previous` commit or since the record.
fn check_baselines(
    rows: &[Row],
    record: &Record,
    previous: &str,
    measure_commit: impl Fn(&str) -> Result<Vec<Row>>,
) -> Result<()> {
    compare(&measure_commit(previous)?, rows)
        .context("requests cost more than in the previous release")?;
    if compare(&record.rows, rows).is_ok() {
        return Ok(());
    }
    // The record may be from another machine, so measure its commit on this one.
    compare(&measure_commit(&record.commit)?, rows).context(
        "requests cost more than at the recorded commit; `cargo xtask count --keep` accepts that",
    )
}

/// Runs every workload on one build of the example.
fn measure(server: &Path) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    for (load, name, of_bare, requests) in LOADS {
        let bare = of_bare
            .then(|| count(server, "bare", load, requests))
            .transpose()?;
        let ringwood = count(server, "ringwood", load, requests)?;
        eprintln!("{name}: {ringwood:.1?}");
        rows.push(Row {
            name: name.to_owned(),
            ringwood,
            bare,
        });
    }
    Ok(rows)
}

/// Fails if any count exceeds its baseline by more than the slack.
fn compare(kept: &[Row], rows: &[Row]) -> Result<()> {
    let mut worse = Vec::new();
    for row in rows {
        let before = kept.iter().find(|kept| kept.name == row.name);
        let before = before.with_context(|| format!("the baseline lacks {:?}", row.name))?;
        let counts = row.ringwood.named().into_iter();
        for ((what, now), (_, then)) in counts.zip(before.ringwood.named()) {
            // When a request passes between threads, the number of clock reads depends on
            // scheduling.
            if what == CLOCK_READS && row.bare.is_none() {
                continue;
            }
            if has_grown(then, now) {
                worse.push(format!(
                    "{}: {now:.1} {what}, and it was {then:.1}",
                    row.name
                ));
            }
        }
    }
    ensure!(worse.is_empty(), "{}", worse.join("\n"));
    Ok(())
}

/// Returns whether a count per request exceeds its baseline by more than the slack.
fn has_grown(baseline: f64, count: f64) -> bool {
    count > baseline * SLACK + 0.5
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

    /// Checks a count of instructions against a record of 1,000. The other two arguments are the
    /// counts of the previous release and of the recorded commit on this machine.
    fn check(now: f64, previous: f64, recorded: Option<f64>) -> Result<(), String> {
        let rows = |instructions| {
            vec![Row {
                name: "get".to_owned(),
                ringwood: Counts {
                    instructions,
                    ..Counts::default()
                },
                bare: None,
            }]
        };
        let run = serde_json::json!({ "commit": "measured at abc123-dirty", "rows": rows(1000.0) });
        let record = Record::parse(&run.to_string()).unwrap();
        let result = check_baselines(&rows(now), &record, "previous", |commit| match commit {
            "previous" => Ok(rows(previous)),
            "abc123" => Ok(rows(recorded.expect("this build is not needed"))),
            _ => panic!("{commit} is not a baseline"),
        });
        result.map_err(|error| error.to_string())
    }

    #[test]
    fn growth_since_the_previous_release_fails_even_below_the_record() {
        assert_eq!(check(840.0, 800.0, None), Ok(()));
        let error = check(850.0, 800.0, None).unwrap_err();
        assert!(error.contains("previous release"), "{error}");
    }

    #[test]
    fn record_fails_only_if_its_commit_is_cheaper_on_this_machine() {
        assert_eq!(check(1200.0, 1200.0, Some(1190.0)), Ok(()));
        let error = check(1080.0, 1040.0, Some(1000.0)).unwrap_err();
        assert!(error.contains("recorded commit"), "{error}");
    }

    #[test]
    fn committed_record_has_every_workload() {
        let record = include_str!("../../../docs/benchmarks/counts.json");
        let record = Record::parse(record).unwrap();
        let names = record.rows.iter().map(|row| row.name.as_str());
        assert!(names.eq(LOADS.map(|(_, name, ..)| name)));
    }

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
