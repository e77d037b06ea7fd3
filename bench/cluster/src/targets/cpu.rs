//! Reads the CPU time of other processes. Short turns need a finer unit than the ticks of `/proc`.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result};
use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;

/// Returns the CPU time of all threads of a process, including the threads that have ended.
pub(super) fn of_process(pid: u32) -> Result<Duration> {
    let clock = clock_getcpuclockid(Pid::from_raw(pid.try_into()?))?;
    Ok(clock.now()?.into())
}

/// Returns the CPU time of the child processes that have ended.
pub(super) fn of_children(pid: u32) -> Result<Duration> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let (_, fields) = stat.rsplit_once(") ").context("the process has no name")?;
    // The user time and the system time, in ticks of 10 ms.
    let time = |ticks: &str| Ok(Duration::from_millis(10) * ticks.parse::<u32>()?);
    fields.split(' ').skip(13).take(2).map(time).sum()
}
