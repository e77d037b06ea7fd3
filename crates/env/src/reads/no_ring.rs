//! The stand-in for [`ReadRing`] on systems without `io_uring`.

#![allow(clippy::missing_errors_doc)] // Only `new` can be called.

use std::convert::Infallible;
use std::io;
use std::marker::PhantomData;
use std::os::fd::{AsFd, BorrowedFd};

use super::FileRead;

/// A queue of reads, which only Linux can create.
#[derive(Debug)]
pub struct ReadRing<T>(Infallible, PhantomData<T>);

impl<T> ReadRing<T> {
    /// Fails with `Unsupported`.
    pub fn new() -> io::Result<Self> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Queues a group of reads.
    pub fn push(&mut self, _reads: Vec<FileRead>, _tag: T) {
        match self.0 {}
    }

    /// Starts the queued reads, and reports the groups that have ended.
    pub fn advance(&mut self, _done: impl FnMut(Vec<FileRead>, T)) -> io::Result<()> {
        match self.0 {}
    }

    /// Returns whether further reads must wait.
    #[must_use]
    pub fn is_full(&self) -> bool {
        match self.0 {}
    }

    /// Fails the reads that have not started.
    pub fn fail_backlog(&mut self, _done: impl FnMut(Vec<FileRead>, T)) {
        match self.0 {}
    }

    /// Waits for all groups.
    pub fn finish(&mut self, _done: impl FnMut(Vec<FileRead>, T)) -> io::Result<()> {
        match self.0 {}
    }
}

impl<T> AsFd for ReadRing<T> {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self.0 {}
    }
}
