//! Ringwood's storage engine: a log-structured merge tree over plain bytes, usable alone as an
//! embedded library.
//!
//! How to read it: [`key`] and [`batch`] say what is stored; [`commit`] is the one place that orders
//! writes (append, sync, apply, publish) and [`read`] the one that looks a key up. Below them stand
//! the log ([`wal`]), the [`memtable`], the tables ([`sstable`]) with their [`cache`], and the
//! [`manifest`] that says which tables exist. [`compaction`] keeps levels in shape, [`iter`] merges
//! sources into one order. [`db`] holds it all together and is where to start as a user.
//!
//! The engine has no threads of its own underneath: background work is a [`Job`] that
//! somebody takes and runs, be it the small pool of `Db::open` or a simulator.
#![allow(rustdoc::private_intra_doc_links)]

mod admin;
mod background;
mod batch;
mod cache;
mod compaction;
mod cursor;
mod db;
mod error;
mod feed;
mod files;
#[cfg(fuzzing)]
#[doc(hidden)]
pub mod fuzz;
mod injected_bugs;
mod iter;
mod key;
mod manifest;
mod memory;
mod memtable;
mod options;
mod range_tombstone;
mod read;
mod recovery;
mod snapshot;
mod space;
mod sstable;
mod statistics;
mod store;
mod tables;
mod time;
mod util;
mod wal;
mod write;

pub use admin::repair::{KeyRange, Loss, RepairReport, repair};
pub use admin::reset_clock::{ClockReset, USUALLY_AHEAD, reset_clock};
pub use admin::verify::{VerifyReport, verify};
pub use batch::{Batch, KeyspaceId};
pub use cursor::ReadTier;
pub use db::{Db, Keyspace, Update};
pub use error::{Corruption, CorruptionKind, Error, Result, TargetProblem};
pub use feed::{Change, ChangeFeed, FeedPosition, Operation};
pub use files::is_store_file;
pub use iter::{Entries, Iter};
pub use key::{MAX_KEY_LEN, MAX_VALUE_LEN, SeqNo};
pub use memory::heap::give_back_memory;
pub use memory::slice::Slice;
pub use options::{
    Compression, Durability, ExpiryFilter, KeyspaceOptions, Options, ValueLogOptions,
};
pub use read::{Found, ReadOptions};
pub use recovery::{OpenReport, TornLog};
pub use snapshot::Snapshot;
pub use statistics::{
    CheckpointProgress, KeyspaceStatistics, LATENCY_BOUNDS_US, Latency, LevelStatistics, Statistics,
};
pub use store::jobs::Job;
pub use write::ticket::Ticket;

/// Injected bugs, which check that the engine's tests detect real defects. For tests only.
#[cfg(feature = "plant")]
pub mod plant {
    pub use crate::injected_bugs::{Pause, Plant, at_next, plant};
}
