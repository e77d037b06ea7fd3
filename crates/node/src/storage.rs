//! Node-local storage: the layout of keys, versions and replication metadata in the LSM engine.
//!
//! [`PartitionStore`] is the entry point. Each write takes the lock of its partition, receives or
//! checks a version, and is queued for the write-ahead log together with the metadata that
//! describes it. Rule numbers in these modules refer to `docs/internals/causality.md`.
//!
//! - Data: `stored_key` (key encoding), `partition_store` (reads and sole-replica writes), `entry`
//!   (a value that was read), `maintenance` (flushes and compactions for quotas).
//! - Versions: `versioning` (dots, timestamps and the dot journal), `seen_clock` (the dots that a
//!   replica has seen), `future_versions` and `clock_skew`.
//! - Replicated writes: `replica_write` (common types and checks), `lww` (last write wins),
//!   `siblings` (multi-value keys, counters and sets), `increment_ids`, `mint_intent` (ownerless
//!   writes).
//! - Anti-entropy: `export` (source side), `import` and `stream_session` (destination side),
//!   `reconcile_clock`, `restore` (versions that a scrub found missing) and `refill` (damaged ranges).
//! - Incremental scans: `export::changes` (the records that a given seen-clock may lack), and
//!   `export::consumers` (the same for the change feed and backups).
//! - Bulk data: `load` (streamed and restored rows that go straight to tables).
//! - Tombstone GC: `purge`, `expiry`, and `garbage_forecast` (when a purge is worthwhile).
//! - Large values: `large` (manifests, chunks and upload records).
//! - Other records: `catalog` (namespaces), `hint_store` (hints, intents and region hints) and
//!   `key_index` (keys in order, for scans).

pub(crate) mod catalog;
mod clock_skew;
mod entry;
mod expiry;
mod export;
mod future_versions;
mod garbage_forecast;
pub(crate) mod hint_store;
mod import;
mod increment_ids;
pub(crate) mod key_index;
pub(crate) mod large;
pub(crate) mod load;
mod lww;
mod maintenance;
mod mint_intent;
mod partition_store;
mod purge;
mod reconcile_clock;
pub(crate) mod refill;
mod replica_write;
mod restore;
mod seen_clock;
mod siblings;
mod stored_key;
mod stream_session;
mod versioning;

pub(crate) use clock_skew::PeerClockOffset;
pub(crate) use clock_skew::majority::MajorityClock;
pub use clock_skew::majority::MajorityTime;
pub(crate) use clock_skew::probation::end_probation;
pub use entry::{Entry, ReplicaAcks};
pub(crate) use expiry::{FixedExpiry, IncrementIdRetention, MajorityExpiry, ReplicatedPartitions};
pub(crate) use export::{
    ChangeMark, ChangeRange, MarkRefusal, PAUSE_LEN, PartitionStatus, ScanKind, Step,
    partition_range,
};
pub(crate) use import::{ImportedKey, PageImporter};
pub(crate) use lww::{MintItem, StoreItem};
pub use maintenance::SizeSample;
pub(crate) use mint_intent::IntentOutcome;
pub(crate) use partition_store::{Change, PartitionStore, Write, Written};
pub use purge::{PurgeProgress, StableClocks};
pub(crate) use replica_write::{EncodeStore, Rejection, ReplicatedVersion, StoreOutcome};
pub(crate) use seen_clock::OpenLoads;
pub use seen_clock::{ChangeHold, KeptDeletes};
pub(crate) use siblings::LEN_MAX as SIBLINGS_LEN_MAX;
pub use siblings::{CounterDraft, CounterRead, Draft, NewExpiry};
pub(crate) use siblings::{DraftOutcome, ExtendOutcome, RECEIPTS_MAX};
pub(crate) use stored_key::{PREFIX_LEN, StoredKey, namespace_range, split, successor};
pub use stream_session::PartitionKey;
pub(crate) use stream_session::StreamSession;
#[cfg(fuzzing)]
pub(crate) use versioning::fuzz_journal;
pub(crate) use versioning::{
    ReplicaState, VersionAllocator, group_versions, reset_time_mark, time_reached,
};
