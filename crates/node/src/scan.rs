//! Ordered range scans over the hash partitions that this node stores.
//!
//! Keys are hashed to partitions, so a key range is spread over all of them. `bounds` computes the
//! range and the partitions to visit, `merge` merges those partitions into one key order, and
//! `cache` keeps an open scan between two pages.

mod bounds;
mod cache;
mod merge;

pub(crate) use bounds::Bounds;
pub(crate) use cache::ScanCache;
pub(crate) use merge::{Merge, Projection, Range};
