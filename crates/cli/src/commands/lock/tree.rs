//! Finds and signals the descendants of this process.
//!
//! A process group cannot delimit the work of a program. Tools such as `timeout` start groups of
//! their own, and a separate group would take the terminal from the rest of a pipeline. This process
//! therefore adopts orphans, and follows the parent links in `/proc`. An orphan in another session is
//! a daemon, such as `ssh-agent`, and is not a member.
//!
//! Without the `/proc` of Linux, the only member is the child.

use std::collections::HashSet;
use std::process::Command;
use std::{fs, io};

use ringwood_cli_core::os;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, getpid, kill_process, wait};

/// A child process and its descendants.
pub(super) struct Tree {
    child: Pid,
    /// The wait status of the child, once it has ended.
    status: Option<WaitStatus>,
    is_child_stopped: bool,
    has_children: bool,
    /// This process when it spawned the child. `None` if `/proc` does not describe it.
    origin: Option<Process>,
    /// The processes that were told to end. They stay members when they lose their parents.
    signalled: HashSet<Pid>,
    /// A member that the last search found. While it is unchanged, no search is needed.
    witness: Option<Process>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Process {
    id: Pid,
    parent: Option<Pid>,
    group: Option<Pid>,
    session: Option<Pid>,
}

impl Tree {
    /// Spawns the child. The tree reaps all children of this process.
    pub(super) fn spawn(command: &mut Command) -> io::Result<Self> {
        os::keep_exit_statuses();
        // Some emulators lack this call. The tree then misses only the orphans.
        #[cfg(target_os = "linux")]
        let _ = rustix::process::set_child_subreaper(Some(getpid()));
        Ok(Self {
            origin: Process::read("self").filter(|process| process.id == getpid()),
            child: Pid::from_child(&command.spawn()?),
            status: None,
            is_child_stopped: false,
            has_children: true,
            signalled: HashSet::new(),
            witness: None,
        })
    }

    /// Reaps the processes that have ended. Returns the status of the child if it has ended.
    pub(super) fn reap(&mut self) -> Option<WaitStatus> {
        loop {
            match wait(WaitOptions::NOHANG | WaitOptions::UNTRACED) {
                Ok(Some((id, _))) if id != self.child || self.status.is_some() => {}
                Ok(Some((_, status))) if status.stopped() => self.is_child_stopped = true,
                Ok(Some((_, status))) => self.status = Some(status),
                none => {
                    self.has_children = !matches!(none, Err(Errno::CHILD));
                    return self.status;
                }
            }
        }
    }

    /// Continues the child if [`Self::reap`] has found it stopped.
    pub(super) fn resume_child(&mut self) {
        if std::mem::take(&mut self.is_child_stopped) && self.status.is_none() {
            send(self.child, Signal::CONT);
        }
    }

    /// Returns whether all members have been reaped. A search can miss a new process, but then finds
    /// an ancestor: an adopted process stays in `/proc` until the next [`Self::reap`].
    pub(super) fn is_empty(&mut self) -> bool {
        let is_unchanged = |one: Process| Process::of(one.id) == Some(one);
        if self.status.is_none() || self.witness.is_some_and(is_unchanged) {
            return false;
        }
        self.witness = self.members(|_| true).first().copied();
        self.witness.is_none()
    }

    /// Sends SIGTERM to all members.
    pub(super) fn terminate(&mut self) {
        self.end(self.members(|_| true), Signal::TERM);
    }

    /// Sends SIGTERM to the orphans that have not had it, and to their descendants. It spares the
    /// commands that a member has started in order to clean up.
    pub(super) fn terminate_orphans(&mut self) {
        let missed = self.members(|root| !self.signalled.contains(&root));
        self.end(missed, Signal::TERM);
    }

    /// Sends SIGINT to the members that Ctrl-C has missed, because they are in other process groups.
    pub(super) fn interrupt(&self) {
        let foreground = self.origin.and_then(|origin| origin.group);
        for member in self.members(|_| true) {
            if member.group != foreground {
                send(member.id, Signal::INT);
            }
        }
    }

    /// Sends SIGKILL to all members. Repeat it until the tree is empty, because members may fork.
    pub(super) fn kill(&mut self) {
        self.end(self.members(|_| true), Signal::KILL);
    }

    fn end(&mut self, members: Vec<Process>, signal: Signal) {
        members.iter().for_each(|member| send(member.id, signal));
        for member in members {
            // A stopped process cannot handle the signal.
            send(member.id, Signal::CONT);
            self.signalled.insert(member.id);
        }
    }

    /// Returns the children for which `is_wanted` holds, with their descendants. Parents come first,
    /// so that a script gets a signal before it can see the end of a step and start the next one.
    fn members(&self, is_wanted: impl Fn(Pid) -> bool) -> Vec<Process> {
        let child = Some(self.child).filter(|&id| self.status.is_none() && is_wanted(id));
        let Some(origin) = self.origin.filter(|_| self.has_children) else {
            return Vec::from_iter(child.map(Process::hidden));
        };
        let mut others = Process::all();
        others.retain(|one| Some(one.id) != child);
        let mut members =
            Vec::from_iter(child.map(|id| Process::of(id).unwrap_or(Process::hidden(id))));
        members.extend(others.extract_if(.., |one| {
            let is_daemon = one.session != origin.session && !self.signalled.contains(&one.id);
            one.parent == Some(origin.id) && !is_daemon && is_wanted(one.id)
        }));
        let mut visited = 0;
        while let Some(&Process { id, .. }) = members.get(visited) {
            members.extend(others.extract_if(.., |one| one.parent == Some(id)));
            visited += 1;
        }
        members
    }
}

/// Sending fails if the process has ended or belongs to another user. The caller waits in any case.
fn send(id: Pid, signal: Signal) {
    let _ = kill_process(id, signal);
}

impl Process {
    /// Stands for a process that `/proc` does not show.
    const fn hidden(id: Pid) -> Self {
        Self {
            id,
            parent: None,
            group: None,
            session: None,
        }
    }

    fn all() -> Vec<Self> {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let ids = entries.filter_map(|entry| parse_id(entry.file_name().to_str()?));
        ids.filter_map(Self::of).collect()
    }

    fn of(id: Pid) -> Option<Self> {
        Self::read(&id.as_raw_nonzero().to_string())
    }

    /// Reads `ID (NAME) STATE PARENT GROUP SESSION …`, in which the name may contain any bytes.
    fn read(directory: &str) -> Option<Self> {
        let stat = fs::read(format!("/proc/{directory}/stat")).ok()?;
        let stat = String::from_utf8_lossy(&stat);
        let mut ids = stat.rsplit_once(") ")?.1.split(' ').skip(1).map(parse_id);
        Some(Self {
            id: parse_id(stat.split_once(' ')?.0)?,
            parent: ids.next()?,
            group: ids.next()?,
            session: ids.next()?,
        })
    }
}

fn parse_id(text: &str) -> Option<Pid> {
    Pid::from_raw(text.parse().ok().filter(|&id| id > 0)?)
}
