//! The guard: a process between `lock` and its program, which ends the program before the lease ends.
//!
//! `lock` cannot act while it is stopped, or after SIGKILL. It therefore starts this binary again
//! under another name, and sends it new deadlines after each keep-alive. The guard starts the program
//! in the process group of `lock`, so the terminal and job control work as they do without a lock.
//! It then moves into a session of its own, where signals to that group do not reach it.

use std::ffi::OsString;
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;
use std::{env, fs, io, thread};

use anyhow::{Context, Result, bail};
use ringwood_cli_core::os::Caught;
use ringwood_cli_core::outcome::Outcome;
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_cli_core::{interrupt, os};
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::{Signal, setsid};

use super::channel::{Channel, Deadlines, Order, POLL_INTERVAL, Report, now};
use super::tree::Tree;

/// The name of the process. `killall ringwood` does not match it.
const NAME: &str = "lock-guard";

/// The handle that `lock` has for its guard.
pub(super) struct Guard {
    tree: Tree,
    channel: Channel<Report>,
}

impl Guard {
    /// Starts a guard for the command line `program`, with additional environment `variables`.
    pub(super) fn spawn(program: &[OsString], variables: [(&str, &str); 2]) -> io::Result<Self> {
        let (ours, theirs) = UnixStream::pair()?;
        fcntl_setfd(&theirs, FdFlags::empty())?;
        // This link also works if an upgrade has replaced the binary during the wait for the lock.
        let mut command = match Path::new("/proc/self/exe") {
            link if link.exists() => Command::new(link),
            _ => Command::new(env::current_exe()?),
        };
        command.arg0(NAME).arg(theirs.as_raw_fd().to_string());
        Ok(Self {
            channel: Channel::new(ours)?,
            tree: Tree::spawn(command.args(program).envs(variables))?,
        })
    }

    pub(super) fn send(&self, order: &Order) {
        self.channel.send(order);
    }

    /// Waits briefly for a report.
    ///
    /// # Errors
    /// If the guard has died. This process has then adopted and killed the program's processes.
    pub(super) fn poll(&mut self) -> Result<Option<Report>> {
        self.tree.reap();
        self.tree.resume_child();
        match self.channel.receive(POLL_INTERVAL) {
            Ok(Report::Lingering) => Ok(Some(Report::Lingering)),
            Ok(last) => {
                // The first process of a container may not reap orphans.
                while self.tree.reap().is_none() {
                    self.tree.resume_child();
                    thread::sleep(POLL_INTERVAL / 10);
                }
                Ok(Some(last))
            }
            Err(RecvTimeoutError::Timeout) => Ok(None),
            Err(RecvTimeoutError::Disconnected) => {
                kill_all(&mut self.tree);
                bail!(
                    "the process {NAME} has died, so the program was killed and may not have finished"
                )
            }
        }
    }
}

/// Acts as a guard if this process was started as one.
pub(crate) fn run_if_requested() -> Option<Outcome> {
    let mut arguments = env::args_os();
    arguments.next().filter(|name| name == NAME)?;
    let result = run(arguments).inspect_err(|error| output::error(Format::Table, error));
    Some(result.map_or(Outcome::Error, |()| Outcome::Done))
}

fn run(mut arguments: env::ArgsOs) -> Result<()> {
    os::catch(interrupt::shutdown_signals())?;
    // Only Linux has this file.
    let _ = fs::write("/proc/self/comm", NAME);
    let descriptor = (arguments.next()).and_then(|number| number.to_str()?.parse().ok());
    let channel = Channel::new(os::inherited_socket(
        descriptor.context("no socket was given")?,
    )?)?;
    let program = arguments.next().context("no program was given")?;
    let Ok(Order::RunUntil(deadlines)) = channel.receive(Duration::MAX) else {
        return Ok(());
    };
    let mut command = Command::new(&program);
    os::signal_on_parent_death(command.args(arguments), Signal::KILL);
    let report = match (now() < deadlines.terminate).then(|| Tree::spawn(&mut command)) {
        None => Report::Overdue,
        Some(Err(error)) => Report::NotStarted(format!("cannot run {program:?}: {error}")),
        Some(Ok(tree)) => {
            setsid()?;
            watch(tree, &channel, deadlines)
        }
    };
    channel.send(&report);
    Ok(())
}

/// Follows the orders and the deadlines until no process is left.
fn watch(mut tree: Tree, channel: &Channel<Order>, mut deadlines: Deadlines) -> Report {
    let (mut is_stopping, mut is_overdue, mut is_announced) = (false, false, false);
    loop {
        let order = match os::take_caught() {
            Some(Caught::Sent) => Ok(Order::Terminate),
            // The terminal can reach the guard just before its `setsid`. `lock` handles that key.
            Some(Caught::Typed) | None => channel.receive(POLL_INTERVAL),
        };
        is_stopping |= matches!(order, Ok(Order::Interrupt | Order::Terminate));
        match order {
            Ok(Order::RunUntil(later)) if !is_overdue => deadlines = later,
            Ok(Order::RunUntil(_)) | Err(RecvTimeoutError::Timeout) => {}
            Ok(Order::Interrupt) => tree.interrupt(),
            Ok(Order::Terminate) => tree.terminate(),
            Ok(Order::Kill) | Err(RecvTimeoutError::Disconnected) => kill_all(&mut tree),
        }
        if now() >= deadlines.kill {
            is_overdue = true;
            kill_all(&mut tree);
        } else if now() >= deadlines.terminate && !is_overdue {
            (is_overdue, is_stopping) = (true, true);
            tree.terminate();
        }
        let Some(status) = tree.reap() else {
            continue;
        };
        if tree.is_empty() {
            let by_signal = status.terminating_signal().map(|signal| 128 + signal);
            return match is_overdue {
                true => Report::Overdue,
                false => Report::Exited(status.exit_status().or(by_signal).unwrap_or(1)),
            };
        } else if is_stopping || status.signaled() {
            tree.terminate_orphans();
        } else if !std::mem::replace(&mut is_announced, true) {
            channel.send(&Report::Lingering);
        }
    }
}

fn kill_all(tree: &mut Tree) {
    while !tree.is_empty() {
        tree.kill();
        thread::sleep(POLL_INTERVAL);
        tree.reap();
    }
}
