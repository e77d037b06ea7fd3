//! Backup and restore of a whole cluster: the stored format, and the logic of each job.
//!
//! A backup is logical. Each partition is read at a quorum and stored once, as the keys and values
//! that clients see. A restore writes them back as new writes, so it works on a cluster of any
//! size and never reuses a version id (a *dot*).
//!
//! Backups are kept in an object store, the *target*. A backup has three steps:
//!
//! 1. It writes a *plan*, which names the earlier backup that it builds on, if there is one.
//! 2. For each partition, it uploads a *layer*: the sorted keys that differ from that earlier backup, or all
//!    keys in a full backup. It then writes a *part index*, which lists all layers of the partition. For each
//!    key, a restore uses the newest layer that has an entry.
//! 3. It writes a *manifest*, which lists the part indexes.
//!
//! A *recovery point* is an incremental backup that is cheap enough to take every few seconds. Each node packs
//! the changes of its partitions together, and one *record* commits the point.
//!
//! A *strong* namespace is stored in shards that Raft replicates. It is read at a *cut*: a snapshot of every
//! shard, such that each transaction is included either completely or not at all.
//!
//! This crate does no I/O and needs no async runtime. Its futures wait only for the object
//! [`Store`] and for the cluster's [`Replicas`], which the server and the simulator each implement.
//!
//! | Module | Contents |
//! |---|---|
//! | `layout`, `document`, `manifest`, `segment` | The stored format |
//! | `large` | Stores the bytes of large values |
//! | `cipher` | Encrypts and authenticates objects |
//! | `layers`, `compact` | Reads, writes and merges the layers of a partition |
//! | [`catalog`] | Begins, commits and lists backups |
//! | `source`, `replicas` | The interfaces to the data that is backed up |
//! | `changes` | Reads the changes of one partition, or scans it, and uploads the result |
//! | `restore`, `verify` | Restores or verifies one partition |
//! | `strong` | Reads and writes strong namespaces |
//! | `cuts` | Divides the shards of a strong namespace among the partitions |
//! | [`points`] | Takes, merges, verifies, lists and prunes recovery points |
//! | [`marks`] | Records in the target that a backup is damaged or is being restored |
//! | `prune` | Selects old backups, and removes them with their unreferenced objects |
//! | [`ledger`] | The replicated record of the running job and the schedule |
//! | `dispatcher`, `progress` | Assigns partitions to nodes, and tracks them |
//!
//! # Invariants
//! The numbers in parentheses refer to `docs/internals/invariants.md`.
//!
//! - `backup-1` (26): a partition is read at a quorum, after the backup began. The backup holds
//!   every write that a quorum had acknowledged by then, or a successor of that write.
//! - `backup-2`: a backup is complete only if both its plan and its manifest exist. The plan is
//!   written first and only once. The manifest is written after every object that it refers to.
//! - `backup-3`: prune deletes no object that a complete or a running backup refers to.
//! - `backup-4`: a strong namespace is read at one cut, so no transaction is only partly included. Its
//!   restore starts a later *generation* (a new history of its shards, with higher revisions), so that no
//!   revision is issued twice.
//! - `backup-5`: every object of an encrypted backup is encrypted with the key that its plan names.
//!   Backups share objects only if both are plain or both have the same key.
//! - `backup-6`: a part index is written only after all bytes of each large value in its partition.
//! - `backup-7`: a job removes a complete backup only after it has verified a later one that
//!   replaces it, unless an operator names the backup. No retention limit removes a backup that a
//!   running or unfinished restore needs, or the last one before an operator accepted a loss of data.
//! - `backup-9`: the record of a recovery point is written after all its objects have been read back, and
//!   only if every partition was read against the same earlier point, and with every namespace that it lists.
//! - `backup-10`: no single reply of the store makes a job delete an object, mark damage or omit a backup.

pub mod catalog;
mod changes;
mod cipher;
mod compact;
mod cuts;
mod dispatcher;
mod document;
mod error;
mod id;
mod injected_bugs;
mod large;
mod layers;
mod layout;
pub mod ledger;
mod manifest;
pub mod marks;
pub mod points;
mod progress;
mod prune;
mod replicas;
mod restore;
mod segment;
mod source;
mod store;
mod strong;
mod verify;

/// Bugs that tests inject on purpose, to check that the simulator detects them.
#[cfg(feature = "plant")]
pub mod plant {
    pub use crate::injected_bugs::{InjectedBug, inject};
}

pub use changes::base::{StoredEntry, stored_entries};
pub use changes::upload::upload_partition;
pub use cuts::{Cuts, Pin, Share, ShareId};
pub use dispatcher::message::{Report, Request, Task};
pub use dispatcher::point::{
    PointState, PointTask, UpkeepActivity, UpkeepProblems, divide_partitions, lasting_namespaces,
    renew_cuts,
};
pub use dispatcher::{Dispatcher, LEASE, STALL_LIMIT, TASKS_PER_NODE};
pub use document::FORMAT;
pub use error::{Error, Result, without_keys};
pub use id::{BackupId, ClusterTag, InvalidId};
pub use layout::FOLDERS;
pub use manifest::tracking::{ReadReport, ScanReason};
pub use manifest::{ClusterSettings, Manifest, NamespaceEntry, Origin, Plan};
pub use progress::{Progress, Tally};
pub use prune::{Pruned, Retention, prune, verify_survivors};
pub use replicas::occupancy::Occupancy;
pub use replicas::{Replicas, RequestError};
pub use restore::{ExpiredKeys, check_is_newest, restore_partition};
pub use source::Source;
pub use store::{Fetched, Store, StoreError};
pub use strong::log::renew_shared_cut;
pub use strong::read::{
    CollectionPins, CutCursor, CutPage, HOLD_INTERVAL, hold_cuts, namespaces_to_share,
    take_shared_cut,
};
#[cfg(fuzzing)]
pub use verify::fuzz;
pub use verify::{verify_changes, verify_partition, verify_restorable};
