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

/// Ticks of a second in `/proc/PID/stat`: fixed for every program on Linux.
const TICKS: f64 = 100.0;

/// Ports that systems give to connections begin above them.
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

/// An address of loopback for a process that is killed and started again there: one that no connection gets
/// meanwhile, as it may one that the system has chosen.
pub(crate) fn free_address() -> Result<SocketAddr> {
    Ok(SocketAddr::from(([127, 0, 0, 1], free_ports(1)?)))
}

/// The first of so many such ports, one after the other.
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

/// Memory that it has in RAM, in KiB.
pub(crate) fn rss_kib(pid: u32) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let number = line.and_then(|line| line.split_whitespace().next()?.parse().ok());
    number.context("the system does not tell the memory of a process")
}

/// The share of one core that it takes over `time`, in percent.
pub(crate) fn cpu_percent(pid: u32, time: Duration) -> Result<f64> {
    let before = ticks(pid)?;
    thread::sleep(time);
    Ok((ticks(pid)? - before) / TICKS / time.as_secs_f64() * 100.0)
}

/// What it has had of the processor.
pub(crate) fn processor_time(pid: u32) -> Result<Duration> {
    Ok(Duration::from_secs_f64(ticks(pid)? / TICKS))
}

/// Whether all its threads sleep: none runs, or waits for a processor or a disk.
pub(crate) fn is_asleep(pid: u32) -> bool {
    let sleeps = |thread: fs::DirEntry| {
        fs::read_to_string(thread.path().join("stat")).is_ok_and(|stat| stat.contains(") S "))
    };
    fs::read_dir(format!("/proc/{pid}/task")).is_ok_and(|threads| threads.flatten().all(sleeps))
}

fn ticks(pid: u32) -> Result<f64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    // Its name, in parentheses, may hold anything.
    let (_, rest) = stat.rsplit_once(')').context("a stat has a name")?;
    let fields: Vec<&str> = rest.split_whitespace().collect();
    let field = |at: usize| fields.get(at).and_then(|field| field.parse::<f64>().ok());
    let (user, system) = field(11).zip(field(12)).context("a stat has times")?;
    Ok(user + system)
}

/// Bytes of all files below a directory.
pub(crate) fn bytes_below(directory: &Path) -> u64 {
    let entries = walkdir::WalkDir::new(directory).into_iter().flatten();
    entries
        .filter_map(|entry| entry.metadata().ok())
        .filter(fs::Metadata::is_file)
        .map(|metadata| metadata.len())
        .sum()
}
