//! Reads the memory and CPU use of a process from `/proc`.

use std::time::Duration;
use std::{fs, thread};

use anyhow::{Context, Result};

/// Clock ticks per second in `/proc/PID/stat`. Linux uses this value for every program.
const TICKS: f64 = 100.0;

/// Returns the resident memory of a process, in KiB.
pub fn rss_kib(pid: u32) -> Result<u64> {
    status_kib(pid, "VmRSS:")
}

/// Returns the highest resident memory that a process has had, in KiB.
pub fn peak_rss_kib(pid: u32) -> Result<u64> {
    status_kib(pid, "VmHWM:")
}

/// Returns a field of `/proc/PID/status`, such as `RssAnon:`, in KiB.
pub fn status_kib(pid: u32, field: &str) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix(field));
    let number = line.and_then(|line| line.split_whitespace().next()?.parse().ok());
    number.context("the system does not tell the memory of a process")
}

/// Measures the CPU use of a process over `time`, in percent of one core.
pub fn cpu_percent(pid: u32, time: Duration) -> Result<f64> {
    Ok(cpu_percent_of_each(&[pid], time)?[0])
}

/// Like [`cpu_percent`], for several processes during the same period.
pub fn cpu_percent_of_each(pids: &[u32], time: Duration) -> Result<Vec<f64>> {
    let before = pids.iter().map(|&pid| ticks(pid));
    let before = before.collect::<Result<Vec<_>>>()?;
    thread::sleep(time);
    let percent = |(&pid, before)| Ok((ticks(pid)? - before) / TICKS / time.as_secs_f64() * 100.0);
    pids.iter().zip(before).map(percent).collect()
}

/// Returns the total CPU time of a process.
pub fn processor_time(pid: u32) -> Result<Duration> {
    Ok(Duration::from_secs_f64(ticks(pid)? / TICKS))
}

/// Whether all threads of a process are sleeping: none is running or waiting for a CPU or a disk.
pub fn is_asleep(pid: u32) -> bool {
    let sleeps = |thread: fs::DirEntry| {
        fs::read_to_string(thread.path().join("stat")).is_ok_and(|stat| stat.contains(") S "))
    };
    fs::read_dir(format!("/proc/{pid}/task")).is_ok_and(|threads| threads.flatten().all(sleeps))
}

fn ticks(pid: u32) -> Result<f64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    // Skip the process name, which is in parentheses and may contain any character.
    let (_, rest) = stat.rsplit_once(')').context("a stat has a name")?;
    let fields: Vec<&str> = rest.split_whitespace().collect();
    let field = |at: usize| fields.get(at).and_then(|field| field.parse::<f64>().ok());
    let (user, system) = field(11).zip(field(12)).context("a stat has times")?;
    Ok(user + system)
}
