//! The basic data types of Ringwood: ids, the hash ring, versions and the stored record.
//!
//! - [`id`]: ids of namespaces, partitions, nodes and clusters, and epochs.
//! - [`ring`]: the mapping from keys to partitions.
//! - [`dot`], [`hlc`] and [`version`]: the unique id and the hybrid timestamp of a write.
//! - [`clock`] and [`past`]: sets of dots, for a whole partition and for one key.
//! - [`record`], [`object`] and [`counter`]: the stored value of a key, its siblings, and counter
//!   CRDTs.
//! - [`context`]: the causal context tokens that clients carry.
//! - [`time`]: monotonic time for deadlines.
//! - [`bytes`]: the reader and writer for binary encodings.
//! - [`sort`]: a sort that compiles quickly.
//!
//! This crate does no I/O, reads no clock and generates no random numbers. Every parser returns a
//! value or an error for any input.
#![no_std]

extern crate alloc;
#[cfg(test)]
extern crate std;

pub mod bytes;
pub mod clock;
pub mod context;
pub mod counter;
pub mod dot;
pub mod hlc;
pub mod id;
pub mod object;
pub mod past;
pub mod record;
pub mod ring;
pub mod sort;
pub mod time;
pub mod version;

mod number;

pub use bytes::hexadecimal;
pub use clock::DotSet;
pub use context::{Context, ContextError, ContextToken};
pub use dot::{Dot, Incarnation};
pub use hlc::{Hlc, HybridClock, SkewTooLarge};
pub use id::{ClusterId, Epoch, NamespaceId, NodeId, PartitionId};
pub use object::{Kind, Object, Sibling};
pub use past::CausalHistory;
pub use record::{Record, RecordError, RecordHead};
pub use ring::{PartitionCount, Ring, Routing};
pub use time::Time;
pub use version::{Extension, Version, VersionVector};
