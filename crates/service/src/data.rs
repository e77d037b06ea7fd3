//! The operations on user data: keys ([`Kv`]), counters ([`Counters`]) and sets ([`Sets`]).
//!
//! Counters and sets are conflict-free replicated data types (CRDTs) that are built on the key
//! operations. All writes pass through `Kv`, which applies write backpressure.

mod consistency;
mod counters;
mod kv;
mod results;
mod sets;

pub use consistency::RequestedConsistency;
pub use counters::{Counter, Counters, Increment};
pub use kv::{Kv, PendingRead, Read, WriteOptions};
pub use results::{BatchResults, ItemResult, Lookup, Missing, ScanPage, Written};
pub use sets::{SetKey, Sets};
