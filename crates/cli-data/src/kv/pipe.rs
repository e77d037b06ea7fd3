//! Waits until the reader of a pipe has taken the output.
//!
//! A write to a pipe succeeds once the kernel has the bytes, which it discards if the reader exits.

use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FileType, fstat};
use rustix::io::{ioctl_fionread, retry_on_intr};

/// No event signals an empty pipe. The pause between two checks doubles from the first value to the second.
const PAUSES: (Duration, Duration) = (Duration::from_micros(50), Duration::from_millis(50));

/// Returns once `out` has no unread bytes, or at once if it is not a pipe.
///
/// # Errors
/// [`ErrorKind::BrokenPipe`] if the reader has closed the pipe and left bytes in it.
pub(super) fn wait_until_read(out: impl AsFd) -> io::Result<()> {
    if FileType::from_raw_mode(fstat(&out)?.st_mode) != FileType::Fifo {
        return Ok(());
    }
    let (mut pause, pause_max) = PAUSES;
    let mut is_closed = false;
    // ORDER: count the bytes after the check for a close, because a reader may take them all and then exit.
    while ioctl_fionread(&out)? > 0 {
        if is_closed {
            return Err(ErrorKind::BrokenPipe.into());
        }
        let timeout = Timespec::try_from(pause).map_err(io::Error::other)?;
        // Without requested events, only an error or a hang-up ends the wait early.
        let mut pipe = [PollFd::new(&out, PollFlags::empty())];
        is_closed = retry_on_intr(|| poll(&mut pipe, Some(&timeout)))? > 0;
        pause = pause_max.min(2 * pause);
    }
    Ok(())
}
