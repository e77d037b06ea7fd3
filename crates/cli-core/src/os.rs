//! The operations on signals and child processes that have no safe wrapper in our dependencies.
#![allow(unsafe_code)]

use std::ffi::{c_int, c_void};
use std::os::fd::{FromRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::{io, mem, ptr};

use rustix::process::Signal;

/// The `si_code` of a signal from a terminal on Linux. Other systems do not use this value.
const SI_KERNEL: c_int = 0x80;

static HAS_TYPED: AtomicBool = AtomicBool::new(false);
static HAS_SENT: AtomicBool = AtomicBool::new(false);

/// The origin of a caught signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caught {
    /// Ctrl-C, which the terminal delivers to its whole foreground process group.
    Typed,
    /// Any other signal.
    Sent,
}

/// Catches `signals`, which [`take_caught`] then reports.
///
/// # Errors
/// If a handler cannot be installed.
pub fn catch(signals: impl IntoIterator<Item = Signal>) -> io::Result<()> {
    for signal in signals {
        // SAFETY: zeroes are a valid `sigaction` with an empty mask. `record` has the signature
        // that SA_SIGINFO requires, and only stores to an atomic.
        let status = unsafe {
            let mut action: libc::sigaction = mem::zeroed();
            action.sa_sigaction = record as *const () as usize;
            action.sa_flags = libc::SA_SIGINFO | libc::SA_RESTART;
            libc::sigaction(signal.as_raw(), &action, ptr::null_mut())
        };
        if status != 0 {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(())
}

extern "C" fn record(signal: c_int, info: &libc::siginfo_t, _: *mut c_void) {
    match signal == libc::SIGINT && info.si_code == SI_KERNEL {
        true => HAS_TYPED.store(true, Relaxed),
        false => HAS_SENT.store(true, Relaxed),
    }
}

/// Returns a signal that has been caught and not reported yet.
pub fn take_caught() -> Option<Caught> {
    let sent = HAS_SENT.swap(false, Relaxed).then_some(Caught::Sent);
    sent.or_else(|| HAS_TYPED.swap(false, Relaxed).then_some(Caught::Typed))
}

/// Returns whether this process ignores `signal`.
pub(crate) fn is_ignored(signal: Signal) -> bool {
    // SAFETY: zeroes are a valid `sigaction`, and the call only overwrites it.
    unsafe {
        let mut action: libc::sigaction = mem::zeroed();
        libc::sigaction(signal.as_raw(), ptr::null(), &mut action);
        action.sa_sigaction == libc::SIG_IGN
    }
}

/// Makes the exit statuses of children available, even if the parent has ignored SIGCHLD.
pub fn keep_exit_statuses() {
    // SAFETY: the default action runs no code of this process.
    unsafe { libc::signal(libc::SIGCHLD, libc::SIG_DFL) };
}

/// On Linux, makes the kernel send `signal` to the child when this process dies in any way. Spawn
/// the child on the main thread, because the end of the spawning thread sends the signal too.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
pub fn signal_on_parent_death(command: &mut Command, signal: Signal) {
    #[cfg(target_os = "linux")]
    {
        use rustix::process::{getpid, getppid, set_parent_process_death_signal};

        let parent = getpid();
        let request = move || {
            set_parent_process_death_signal(Some(signal))?;
            match getppid() == Some(parent) {
                true => Ok(()),
                false => Err(io::Error::from(rustix::io::Errno::SRCH)),
            }
        };
        // SAFETY: the closure makes two system calls, and neither allocates nor locks.
        unsafe { std::os::unix::process::CommandExt::pre_exec(command, request) };
    }
}

/// Returns a copy of a socket that the parent has left open. Children inherit neither of them.
///
/// # Errors
/// If `descriptor` is not open or cannot be duplicated.
pub fn inherited_socket(descriptor: RawFd) -> io::Result<UnixStream> {
    // SAFETY: `fcntl` rejects a number that is not open, and nothing else owns the new descriptor.
    unsafe {
        libc::fcntl(descriptor, libc::F_SETFD, libc::FD_CLOEXEC);
        match libc::fcntl(descriptor, libc::F_DUPFD_CLOEXEC, 0) {
            -1 => Err(io::Error::last_os_error()),
            copy => Ok(UnixStream::from_raw_fd(copy)),
        }
    }
}
