//! Child processes: running them, finding free ports for them, and measuring their memory and CPU time.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::Range;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

/// Clock ticks per second in `/proc/PID/stat`. Linux uses this value for every program.
const TICKS: f64 = 100.0;

/// The ports to choose from, which lie below the system's ephemeral port range.
const PORTS: Range<u16> = 20_000..32_000;

/// Runs a command to its end, and fails unless it succeeds.
pub(crate) fn run(command: &mut Command) -> Result<()> {
    stdout(command.stdout(Stdio::inherit())).map(drop)
}

/// Like [`run`], and returns the standard output.
pub(crate) fn stdout(command: &mut Command) -> Result<String> {
    let output = command.stderr(Stdio::inherit()).output();
    let output = output.with_context(|| format!("cannot start {command:?}"))?;
    ensure!(output.status.success(), "{command:?} failed");
    Ok(String::from_utf8(output.stdout)?)
}

/// Returns a free loopback address for a process that will be killed and restarted. The port is not
/// ephemeral, so no outgoing connection can take it in between.
pub(crate) fn free_address() -> Result<SocketAddr> {
    Ok(SocketAddr::from(([127, 0, 0, 1], free_ports(1)?)))
}

/// Finds `count` consecutive free ports and returns the first.
pub(crate) fn free_ports(count: u16) -> Result<u16> {
    static TAKEN: AtomicU16 = AtomicU16::new(0);
    let places = PORTS.end - PORTS.start - count;
    let first = u16::try_from(std::process::id() % u32::from(places))?;
    for _ in PORTS.step_by(count.into()) {
        let next = first.wrapping_add(TAKEN.fetch_add(count, Ordering::Relaxed));
        let port = PORTS.start + next % places;
        let is_free = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
        if (port..port + count).all(is_free) {
            return Ok(port);
        }
    }
    bail!("no {count} ports in a row are free from {} on", PORTS.start)
}

/// Returns the resident memory of a process, in KiB.
pub(crate) fn rss_kib(pid: u32) -> Result<u64> {
    status_kib(pid, "VmRSS:")
}

/// Returns the highest resident memory that a process has had, in KiB.
pub(crate) fn peak_rss_kib(pid: u32) -> Result<u64> {
    status_kib(pid, "VmHWM:")
}

fn status_kib(pid: u32, field: &str) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix(field));
    let number = line.and_then(|line| line.split_whitespace().next()?.parse().ok());
    number.context("the system does not tell the memory of a process")
}

/// Measures the CPU use of a process over `time`, in percent of one core.
pub(crate) fn cpu_percent(pid: u32, time: Duration) -> Result<f64> {
    Ok(cpu_percent_of_each(&[pid], time)?[0])
}

/// Like [`cpu_percent`], for several processes during the same period.
pub(crate) fn cpu_percent_of_each(pids: &[u32], time: Duration) -> Result<Vec<f64>> {
    let before = pids.iter().map(|&pid| ticks(pid));
    let before = before.collect::<Result<Vec<_>>>()?;
    thread::sleep(time);
    let percent = |(&pid, before)| Ok((ticks(pid)? - before) / TICKS / time.as_secs_f64() * 100.0);
    pids.iter().zip(before).map(percent).collect()
}

/// Returns the total CPU time of a process.
pub(crate) fn processor_time(pid: u32) -> Result<Duration> {
    Ok(Duration::from_secs_f64(ticks(pid)? / TICKS))
}

/// Whether all threads of a process are sleeping: none is running or waiting for a CPU or a disk.
pub(crate) fn is_asleep(pid: u32) -> bool {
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

/// Fails if a server's log below `directory` reports a panic, which the server may have survived.
pub(crate) fn check_no_panic(directory: &Path) -> Result<()> {
    let entries = walkdir::WalkDir::new(directory).max_depth(2).into_iter();
    let is_log = |name: &std::ffi::OsStr| name == "log" || name == "server.log";
    for log in entries.flatten().filter(|one| is_log(one.file_name())) {
        let text = fs::read_to_string(log.path())?;
        if let Some(line) = text.lines().find(|line| line.contains("panicked")) {
            bail!("{}: {line}", log.path().display());
        }
    }
    Ok(())
}

/// Returns the total size of all files below a directory, in bytes.
pub(crate) fn bytes_below(directory: &Path) -> u64 {
    let entries = walkdir::WalkDir::new(directory).into_iter().flatten();
    entries
        .filter_map(|entry| entry.metadata().ok())
        .filter(fs::Metadata::is_file)
        .map(|metadata| metadata.len())
        .sum()
}
