//! This node's keys in its engine, and the versions that its writes have.
//!
//! How to read it: `stored_key` is the one module that knows how keys lie in the engine, `partition_store` reads and
//! writes them, an [`Entry`] is a value as it was found there, and `mint` gives writes their versions; `lead` knows how
//! right its time is. Among replicas, `arrival` is one write, and `page`, `compare` and `run` are whole partitions;
//! `seen` knows what of all that is here, `stock` finds out where it does not, and `siblings` keeps keys where concurrent
//! writes all stay. `mend` puts back what an audit has missed here.

mod ahead;
mod arrival;
mod ceiling;
mod compare;
mod counted;
mod entry;
mod expiry;
mod lead;
mod mend;
mod mint;
mod page;
mod partition_store;
mod purge;
mod run;
mod seen;
mod siblings;
mod stock;
mod stored_key;

pub(crate) use arrival::{Arrival, Arrived, NotTaken};
pub(crate) use compare::{Comparing, Comparison};
pub use entry::Entry;
pub(crate) use expiry::{Elsewhere, Remembered};
pub(crate) use lead::Heard;
pub(crate) use mint::{Mint, Stint, in_group, take_time_back};
pub(crate) use page::Told;
pub(crate) use partition_store::{Change, PartitionStore, Write, Written};
pub use purge::{Purged, Stable};
pub use run::KeyAt;
pub(crate) use run::Run;
pub use siblings::Draft;
pub(crate) use siblings::Drafted;
pub(crate) use siblings::LEN_MAX as SIBLINGS_LEN_MAX;
pub(crate) use stored_key::{PREFIX_LEN, StoredKey, split};
