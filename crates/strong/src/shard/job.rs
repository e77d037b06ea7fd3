//! Reads that may wait for the disk.

/// A read that the group runs on a thread that may wait for the disk.
#[derive(Debug)]
pub struct Job {}

/// The result of a [`Job`].
#[derive(Debug)]
pub struct JobResult {}

impl Job {
    /// Performs the read.
    #[must_use]
    pub fn run(self) -> JobResult {
        unimplemented!()
    }
}
