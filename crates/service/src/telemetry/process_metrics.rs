//! Renders the build information and the standard `process_*` metrics of Prometheus clients.
//!
//! The figures come from `/proc`. A metric whose source is missing, as on macOS, is omitted.

use std::fs;
use std::str::FromStr;

use super::page::{Page, label, seconds};

/// `/proc` gives times in clock ticks, which Linux fixes at a hundredth of a second for programs.
const TICK_US: u64 = 10_000;

/// Writes the metrics of this process.
pub fn render(page: &mut Page) {
    page.family(
        "ringwood_build_info",
        "gauge",
        "Always 1. The label gives the version of the running program.",
    );
    page.sample("", &label("version", env!("CARGO_PKG_VERSION")), 1);

    let read = |path| fs::read_to_string(path).unwrap_or_default();
    let (stat, status) = (read("/proc/self/stat"), read("/proc/self/status"));
    let booted: Option<u64> = field(&read("/proc/stat"), "btime");
    let times = Times::parse(&stat);
    let started = times.zip(booted);
    let kilobytes = |name| field(&status, name).map(|kb: u64| (kb * 1024).to_string());
    for (name, kind, help, value) in [
        (
            "process_cpu_seconds_total",
            "counter",
            "User and system CPU time of the process.",
            times.map(|times| seconds(times.cpu_us)),
        ),
        (
            "process_start_time_seconds",
            "gauge",
            "Start time of the process, in seconds since the Unix epoch.",
            started.map(|(times, booted)| seconds(booted * 1_000_000 + times.start_us)),
        ),
        (
            "process_resident_memory_bytes",
            "gauge",
            "Resident memory of the process.",
            kilobytes("VmRSS:"),
        ),
        (
            "process_virtual_memory_bytes",
            "gauge",
            "Virtual memory of the process.",
            kilobytes("VmSize:"),
        ),
        (
            "process_threads",
            "gauge",
            "Threads of the process.",
            field(&status, "Threads:"),
        ),
        (
            "process_open_fds",
            "gauge",
            "Open file descriptors, including connections.",
            open_descriptors().map(|count| count.to_string()),
        ),
        (
            "process_max_fds",
            "gauge",
            "The limit on open file descriptors.",
            field(&read("/proc/self/limits"), "Max open files").map(|max: u64| max.to_string()),
        ),
    ] {
        if let Some(value) = value {
            page.single(name, kind, help, value);
        }
    }
}

/// The CPU time and memory of this process, as far as the operating system reports them.
pub(crate) struct Usage {
    pub(crate) cpu_us: Option<u64>,
    /// The part of the CPU time that was spent in the kernel.
    pub(crate) system_us: Option<u64>,
    pub(crate) resident_bytes: Option<u64>,
    pub(crate) peak_resident_bytes: Option<u64>,
}

/// Reads the figures for the node's history and for `INFO`.
pub(crate) fn usage() -> Usage {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    let (times, status) = (
        Times::parse(&read("/proc/self/stat")),
        read("/proc/self/status"),
    );
    let bytes = |name| field(&status, name).map(|kb: u64| kb * 1024);
    Usage {
        cpu_us: times.map(|times| times.cpu_us),
        system_us: times.map(|times| times.system_us),
        resident_bytes: bytes("VmRSS:"),
        peak_resident_bytes: bytes("VmHWM:"),
    }
}

/// Returns the memory of the machine, in bytes.
pub(crate) fn system_memory() -> Option<u64> {
    let text = fs::read_to_string("/proc/meminfo").ok()?;
    field(&text, "MemTotal:").map(|kb: u64| kb * 1024)
}

/// The times in `/proc/self/stat`, in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Times {
    cpu_us: u64,
    system_us: u64,
    /// The start of the process, since the machine booted.
    start_us: u64,
}

impl Times {
    fn parse(stat: &str) -> Option<Self> {
        // Field 2 is the program's name in parentheses, which may contain any character.
        let (_, from_third) = stat.rsplit_once(')')?;
        let time = |field: usize| {
            let ticks = from_third.split_whitespace().nth(field - 3)?;
            ticks.parse::<u64>().ok()?.checked_mul(TICK_US)
        };
        Some(Self {
            cpu_us: time(14)? + time(15)?,
            system_us: time(15)?,
            start_us: time(22)?,
        })
    }
}

/// Parses the first word after `name` on the line that starts with it.
fn field<T: FromStr>(text: &str, name: &str) -> Option<T> {
    let rest = text.lines().find_map(|line| line.strip_prefix(name))?;
    rest.split_whitespace().next()?.parse().ok()
}

fn open_descriptors() -> Option<u64> {
    const DIRECTORY: &str = "/proc/self/fd";
    // Since Linux 6.2 the size is the count, which saves listing thousands of connections.
    match fs::metadata(DIRECTORY).ok()?.len() {
        0 => Some(fs::read_dir(DIRECTORY).ok()?.count() as u64),
        count => Some(count),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_found_after_any_program_name() {
        let stat = "7 (a) b (c) S 1 7 7 0 -1 4194560 90 0 0 0 150 25 3 4 20 0 9 0 1234 5000 60";
        let times = Times {
            cpu_us: 1_750_000,
            system_us: 250_000,
            start_us: 12_340_000,
        };
        assert_eq!(Times::parse(stat), Some(times));
        assert_eq!(Times::parse(""), None);
    }
}
