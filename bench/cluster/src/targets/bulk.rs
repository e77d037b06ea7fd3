//! Measures the jobs that move bulk data, on three nodes without throttles.
//!
//! A rate counts the bytes of keys and values over the duration of the job. The CPU time and the written
//! bytes are those of all nodes until their compactions have ended. The light client adds to both, so
//! the costs should be read from the rows without it.
//!
//! `input` generates the data, `jobs` runs the jobs, and `usage` reads their cost.

mod input;
mod jobs;
mod usage;

use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::ValueEnum;
use ringwood_bench_report::neighbours::Light;
use ringwood_bench_report::{machine, number};

use self::input::{Input, Pool};
use self::jobs::{Job, Site};
use self::usage::Usage;
use super::{REBUILT_NODE, light};

/// How long the light client runs without a job.
const REST: Duration = Duration::from_secs(4);
const HEADER: &str = "\
| Mode | Value bytes | Build | Job | Seconds | MB/s | CPU s/GB | CPU s/GB of the command | Bytes written per byte \
| Peak MiB so far | Light client's p99, ms (eventual; strong) |\n|---|--:|---|---|--:|--:|--:|--:|--:|--:|--:|";

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Further builds of Ringwood. Each uses its own command-line client.
    #[arg(long, value_delimiter = ',')]
    baseline: Vec<PathBuf>,
    /// The jobs. They run in a fixed order. An import always runs, and a restore implies a backup.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "rebuild,split,restore,upload"
    )]
    jobs: Vec<Job>,
    /// The consistency modes.
    #[arg(long, value_delimiter = ',', default_value = "eventual,strong", value_parser = ["eventual", "strong"])]
    modes: Vec<String>,
    /// The sizes of the values, in bytes.
    #[arg(long, value_delimiter = ',', default_value = "100,1000", value_parser = clap::value_parser!(u32).range(1..=1 << 20))]
    value_len: Vec<u32>,
    /// The size of all keys and values, in MB. The default is 300, but at most a million keys.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    megabytes: Option<u64>,
    /// Whether the light client runs beside the jobs. Each choice gets a cluster of its own.
    #[arg(long, value_delimiter = ',', default_value = "without,with")]
    light: Vec<Company>,
    /// The shards of the strong namespace. Only `auto` allows a split.
    #[arg(long, default_value = "auto")]
    shards: String,
    /// The memory budget of each node.
    #[arg(long, default_value = "256MiB")]
    memory_budget: String,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Company {
    Without,
    With,
}

/// Prints each row of the table as soon as it is measured.
pub(crate) fn measure(arguments: &Arguments, binary: &Path, directory: &Path) -> Result<()> {
    let pool = Pool::new()?;
    let mut builds = vec![binary];
    builds.extend(arguments.baseline.iter().map(PathBuf::as_path));
    println!("{}\n\n{HEADER}", machine());
    for &company in &arguments.light {
        for mode in &arguments.modes {
            for &value_len in &arguments.value_len {
                let input = Input::new(&pool, value_len as usize, arguments.megabytes);
                for binary in &builds {
                    let site = Site::start(arguments, binary, mode, input, directory)?;
                    let label = format!("| {mode} | {value_len} | {}", site.system.name);
                    run_jobs(site, &arguments.jobs_in(mode), company, &label)?;
                }
            }
        }
    }
    Ok(())
}

impl Arguments {
    fn jobs_in(&self, mode: &str) -> Vec<Job> {
        let mut jobs = Job::value_variants().to_vec();
        jobs.retain(|job| match job {
            Job::Import => true,
            Job::Backup if self.jobs.contains(&Job::Restore) => true,
            Job::Split if mode != "strong" || self.shards != "auto" => false,
            _ => self.jobs.contains(job),
        });
        jobs
    }
}

fn run_jobs(mut site: Site<'_>, jobs: &[Job], company: Company, label: &str) -> Result<()> {
    if company == Company::With {
        light::create(&site.system)?;
        Usage::at_rest(&site.system)?;
        let (light, ()) = light::beside(&site.system, REBUILT_NODE, || sleep(REST))?;
        println!("{label} | At rest | | | | | | | {} |", describe(light));
    }
    for &job in jobs {
        let cells = run_job(&mut site, job, company).with_context(|| format!("{job:?} failed"))?;
        println!("{label} | {job:?} | {cells} |");
    }
    Ok(())
}

/// Returns the measured cells of the job's row.
fn run_job(site: &mut Site<'_>, job: Job, company: Company) -> Result<String> {
    site.prepare(job)?;
    if company == Company::With {
        // This waits for an election if a stopped node led the light client's shard.
        light::fill(&site.system)?;
    }
    let (before, began) = (Usage::at_rest(&site.system)?, Instant::now());
    site.start_node(job)?;
    let run = || site.run(job).map(|bytes| (bytes, began.elapsed()));
    let (latency, result) = match company {
        Company::With => light::beside(&site.system, REBUILT_NODE, run)
            .map(|(light, result)| (describe(light), result))?,
        Company::Without => (String::new(), run()),
    };
    let (bytes, time) = result?;
    let after = Usage::at_rest(&site.system)?;
    let per_byte = |amount: f64| match bytes {
        0 => "-".to_owned(),
        _ => number(amount / bytes as f64),
    };
    let cells = [
        number(time.as_secs_f64()),
        number(bytes as f64 / 1e6 / time.as_secs_f64()),
        per_byte((after.cpu - before.cpu).as_nanos() as f64),
        per_byte((after.command_cpu - before.command_cpu).as_nanos() as f64),
        per_byte((after.written - before.written) as f64),
        (after.peak_kib >> 10).to_string(),
        latency,
    ];
    Ok(cells.join(" | "))
}

fn describe(light: Light) -> String {
    let each = light.map(|one| match one.failed {
        0 => number(one.p99_ms),
        failed => format!("{} ({failed} failed)", number(one.p99_ms)),
    });
    each.join("; ")
}
