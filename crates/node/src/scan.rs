//! Ordered range scans over the hash partitions that this node stores.
//!
//! Keys are hashed to partitions, so a key range is spread over all of them. `bounds` computes the
//! range and the partitions to visit, and `merge` merges those partitions into one key order. It
//! reads through `partition_iter`, buffers the entries of `item`, and stops when its `budget` is
//! spent. `cache` keeps an open scan between two pages.

mod bounds;
mod budget;
mod cache;
mod item;
mod merge;
mod partition_iter;

pub(crate) use bounds::Bounds;
pub(crate) use budget::Budget;
pub(crate) use cache::ScanCache;
pub(crate) use item::Projection;
pub(crate) use merge::{Merge, Next, Range, Stored};
