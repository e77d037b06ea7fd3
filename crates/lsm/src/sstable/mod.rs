//! Sorted string tables: immutable files of entries in order.
//!
//! [`mod@format`] frames and checks every block; [`block`], [`index`], [`filter`], [`properties`] and
//! [`tombstones`] say what is in them. [`writer`] puts them together, [`reader`] and [`cursor`] find
//! entries, [`verify`] walks everything, and [`mod@salvage`] saves what a damaged file still has.
//! Long values stand in a [`value_log`], a file of the same blocks, and the table has a [`mod@pointer`] to each.
//!
//! *Invariants*
//! - `table-1`: entries are in the order of their internal keys, none twice.
//! - `table-2`: a separator is at or behind every key of its block and before every key of the
//!   next, so a point read needs one data block.
//! - `table-3`: the filter and the hash indexes know every user key.
//! - `table-4`: blocks lie side by side from the header to the footer.

mod block;
mod codec;
mod cursor;
mod expiry_histogram;
mod file;
mod filter;
mod format;
mod index;
mod meta;
mod output;
mod payload;
mod pointer;
mod properties;
mod reader;
mod salvage;
mod tombstones;
mod value_log;
mod verify;
mod writer;

#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
#[cfg(test)]
#[cfg(not(shuttle))]
mod tests;

pub(crate) use block::Block;
pub(crate) use cursor::TableCursor;
pub(crate) use expiry_histogram::{ExpiryBucket, ExpiryHistogram};
pub(crate) use filter::filter_hash;
pub(crate) use format::BlockKind;
pub(crate) use meta::{TableMeta, TableOwner};
pub(crate) use pointer::{Pointer, References};
pub(crate) use reader::TableReader;
pub(crate) use salvage::{LostBytes, Salvaged, salvage};
pub(crate) use value_log::{StoredValue, ValueLogMeta, ValueLogReader, ValueLogWriter, Window};
pub(crate) use writer::{TableOptions, TableWriter};
