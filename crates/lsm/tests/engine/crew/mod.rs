//! The threads of the concurrency stress test, and the properties that they check.
//!
//! - T1: a writer is the only one to change its keys, and reads them as its own model has them.
//! - T2: every read sees a prefix of each writer's batches, atomically and across all keyspaces.
//!   The prefix includes every batch acknowledged before the read, and no batch that had not
//!   started.
//! - T3: a snapshot keeps showing the state of all models at the time it was taken.
//! - T4: a restart preserves the contents.

#![allow(clippy::disallowed_methods)] // these tests run on a real disk, in real time

pub mod check;
pub mod keeper;
pub mod reader;
pub mod site;
pub mod writer;
