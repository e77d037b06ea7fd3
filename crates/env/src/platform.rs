//! The system calls that differ between operating systems.
//!
//! `linux` and `portable` define the same functions, and the target selects one of them. The
//! portable module gives up direct I/O and page cache control, but no durability. Test builds on
//! Linux compile both modules and run the same tests on each.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(any(test, not(target_os = "linux")))]
mod portable;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io;
use std::time::Duration;

use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;
use rustix::time::{ClockId, clock_gettime};

#[cfg(target_os = "linux")]
pub(crate) use linux::*;
#[cfg(not(target_os = "linux"))]
pub(crate) use portable::*;

/// An expected pattern of access to a file.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Access {
    Soon,
    Random,
    Finished,
}

/// Preallocates the first `len` bytes. Fails with `Unsupported` if the file system cannot.
fn preallocate(file: &File, len: u64) -> io::Result<()> {
    // The first two codes are equal on Linux and differ on macOS.
    const UNSUPPORTED: [Errno; 3] = [Errno::OPNOTSUPP, Errno::NOTSUP, Errno::NOSYS];
    match fallocate(file, FallocateFlags::empty(), 0, len) {
        Err(error) if UNSUPPORTED.contains(&error) => Err(io::ErrorKind::Unsupported.into()),
        allocated => Ok(allocated?),
    }
}

fn read_clock(clock: ClockId) -> Duration {
    let now = clock_gettime(clock);
    let seconds = u64::try_from(now.tv_sec).unwrap_or_default();
    Duration::new(seconds, u32::try_from(now.tv_nsec).unwrap_or_default())
}
