//! This node's keys in its engine, and the versions that its writes have.
//!
//! How to read it: `stored_key` is the one module that knows how keys lie in the engine, `partition_store` reads and
//! writes them, an [`Entry`] is a value as it was found there, and `mint` gives writes their versions; `lead` knows how
//! right its time is. Among replicas, `arrival` is one write, and `page`, `compare` and `run` are whole partitions;
//! `seen` knows what of all that is here, `stock` finds out where it does not, and `siblings` keeps keys where concurrent
//! writes all stay. `mend` puts back what an audit has missed here.

pub(crate) mod catalog;
mod clock_skew;
mod entry;
mod expiry;
mod export;
mod future_versions;
pub(crate) mod hint_store;
mod import;
mod increment_ids;
mod lww;
mod max_timestamp;
mod partition_store;
mod purge;
mod reconcile_clock;
mod restore;
mod seen_clock;
mod siblings;
mod stored_key;
mod stream_session;
mod versioning;

pub(crate) use clock_skew::Heard;
pub use entry::Entry;
pub(crate) use expiry::{Elsewhere, Remembered};
pub(crate) use export::Told;
pub(crate) use import::{Comparing, Comparison};
pub(crate) use lww::{Arrival, Arrived, NotTaken};
pub(crate) use partition_store::{Change, PartitionStore, Write, Written};
pub use purge::{Purged, Stable};
pub use siblings::Draft;
pub(crate) use siblings::Drafted;
pub(crate) use siblings::LEN_MAX as SIBLINGS_LEN_MAX;
pub(crate) use stored_key::{PREFIX_LEN, StoredKey, split};
pub use stream_session::KeyAt;
pub(crate) use stream_session::Run;
pub(crate) use versioning::{Mint, Stint, in_group, take_time_back};
