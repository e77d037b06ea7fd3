//! The feature gate: the features that members of an earlier release cannot handle.
//!
//! The topology records a version of the peer protocol that every member supports. A feature is
//! available once that version has reached the one that introduced the feature. The recorded
//! version never decreases, so a caller may check a feature once and rely on it afterwards.
//!
//! To gate a new feature, add a row with the protocol version of its [`Release`]. If it adds a
//! command, also list the command in `Command::feature`.

use core::fmt;

use super::release::Release;

/// The protocol version of a cluster that has recorded none. Every release supports it.
pub const BASELINE_PROTOCOL: u16 = 2;
/// The first protocol version whose nodes can decode a recorded version.
pub(super) const FIRST_RECORDED_PROTOCOL: u16 = 4;

/// Declares [`Feature`]. A row has the tag on the wire, which is never reused, the name, the first
/// protocol version, and the words by which error messages refer to the feature.
macro_rules! features {
    ($($(#[$doc:meta])* $tag:literal => $name:ident, protocol $protocol:literal, $words:literal;)*) => {
        /// A feature that may be used only when every member supports it.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[non_exhaustive]
        pub enum Feature {
            $($(#[$doc])* $name,)*
        }

        impl Feature {
            /// Returns the version of the peer protocol that introduced the feature.
            #[must_use]
            #[inline]
            pub const fn protocol(self) -> u16 {
                match self {
                    $(Self::$name => $protocol,)*
                }
            }
        }

        impl fmt::Display for Feature {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(match self {
                    $(Self::$name => $words,)*
                })
            }
        }

        ringwood_wire::encoded_variants!(Feature { $($tag => $name {}),* });
    };
}

features! {
    /// A namespace policy sets default read and write levels.
    1 => DefaultLevels, protocol 4, "a default consistency level";
    /// A sloppy write succeeds while all replicas of its key are down.
    2 => OwnerlessWrites, protocol 4, "a write without a live replica";
    /// A member holds no data and only coordinates requests.
    3 => CoordinatorRole, protocol 4, "the coordinator role";
    /// The leader gives a joining node its share of the partitions.
    4 => AutoRebalance, protocol 4, "automatic rebalancing";
    /// A namespace is replicated by Raft groups and is strictly serializable.
    5 => StrongNamespaces, protocol 5, "a strong namespace";
    /// The leader of a shard runs programs, and a shard stores collections. Redis commands in a
    /// strong namespace need both.
    6 => Programs, protocol 6, "Redis data in a strong namespace";
    /// The cluster issues tokens with roles.
    7 => Tokens, protocol 7, "an issued token";
    /// A backup job encrypts its objects.
    8 => EncryptedBackups, protocol 7, "an encrypted backup";
    /// Nodes belong to named regions, and each region has its own replicas.
    9 => Regions, protocol 8, "a region";
    /// A value is stored as chunks and a manifest.
    10 => LargeValues, protocol 8, "a large value";
    /// The leader of a shard queues the clients that wait for a lock or for an element.
    11 => WaitQueues, protocol 9, "waiting in order of arrival";
    /// Nodes report slow disks and cut links, and route requests around them.
    12 => PartialFailures, protocol 9, "routing around a slow disk or a cut link";
    /// A replica omits a record that is not newer than the coordinator's.
    13 => ConditionalReads, protocol 10, "a conditional read of a replica";
    /// A row of a shard's log holds several entries, and a snapshot has several chunks in flight.
    14 => BatchedLog, protocol 10, "a log row with several entries";
    /// Nodes rank work by class, and report the causes of slow requests to each other.
    15 => Scheduling, protocol 11, "scheduling across nodes";
    /// Redis clients use scripts, streams, publish and subscribe, and the other commands, messages
    /// and stored kinds that were added with them.
    16 => ExtendedRedis, protocol 12, "this Redis command or data type";
    /// The shards of a strong namespace split, and may own ranges of keys.
    17 => Splits, protocol 13, "a namespace whose shards split";
    /// Ownerless writes include siblings, set additions and counter increments.
    18 => OwnerlessSiblings, protocol 13, "a write of siblings without a live replica";
    /// Several nodes copy the shards of a strong namespace into one backup.
    19 => ParallelBackups, protocol 13, "a parallel backup of shards";
    /// Requests change only the expiry of a key, list leases, and ask peers for sizes.
    20 => Expire, protocol 13, "changing a TTL or listing leases";
    /// A partial change of a string logs the replaced bytes for watches, instead of the whole value.
    21 => ReversibleStrings, protocol 13, "a partial write of a watched string";
    /// Empty range shards merge, and a range shard may have more than 255 ancestors.
    22 => Merges, protocol 14, "a merge of shards";
    /// A status reports intents apart from hints, and the context of a set lists receipts.
    23 => IntentRecovery, protocol 14, "reporting intents apart from hints";
    /// A restore fills hidden namespaces, and replaces the visible ones in one commit.
    24 => StagedRestores, protocol 15, "a restore that keeps the old data until it ends";
    /// Every restore fills hidden namespaces, can resume in them, and keeps the writes of clients.
    72 => GuardedRestores, protocol 16, "a restore that keeps the writes of clients";
    /// A dropped or overwritten namespace stays in the trash for a period.
    90 => Trash, protocol 16, "the trash";
    /// A policy protects a namespace from being dropped, flushed or overwritten.
    25 => ProtectedNamespaces, protocol 15, "a protected namespace";
    /// A shard logs the remaining time of its leases, and a split moves a lease to its keys.
    26 => LeaseCheckpoints, protocol 15, "logging the remaining time of a lease";
    /// Redis functions belong to the tenant id of a namespace, not only to its name.
    28 => FunctionsById, protocol 15, "a namespace with a tenant id";
    /// A snapshot scan reports to its shards whether it continues or has ended.
    30 => ScanProgress, protocol 15, "reporting the end of a snapshot scan";
    /// The namespace `default` is strong.
    35 => StrongDefault, protocol 15, "a strong default namespace";
    /// A report of the slow log names the client of each request.
    36 => SlowLogClients, protocol 15, "naming clients in the slow log";
    /// A node replaces its damaged partitions and shards, and the copies of a shard compare digests.
    37 => SelfHealing, protocol 15, "healing damaged data";
    /// A Redis script uses the keys of several shards, and counts the subscribers of its messages.
    40 => ScriptsAcrossShards, protocol 15, "a script with keys of several shards";
    /// A strong namespace with one shard changes its routing.
    41 => RoutingChanges, protocol 15, "a change of routing";
    /// An element of a collection is stored in several rows.
    42 => LongElements, protocol 15, "an element above the size limit of values";
    /// One node evicts from all shards of a cache, and a cache can spare the keys without a TTL.
    43 => SharedEviction, protocol 15, "evicting only keys with a TTL";
    /// The head of a hash or set records the order of its members, and the expiry of its fields.
    45 => AnnotatedHeads, protocol 15, "a TTL on a hash field";
    /// The Redis listeners exchange reports, and agree on the node that Sentinel names.
    46 => ListenerReports, protocol 15, "a shared answer of Sentinel";
    /// Snapshots, splits, streams and restores send compressed rows, which go straight to tables.
    50 => BulkTransfers, protocol 15, "a bulk transfer of sorted rows";
    /// Chunks go straight to value logs, which needs storage format 5.
    53 => DirectChunks, protocol 15, "writing chunks outside the log";
    /// A retired shard deletes its rows before its history ends.
    55 => ReleasedShards, protocol 15, "deleting the rows of a retired shard";
    /// Scrubs and tombstone GC stay slow although streaming has no limit.
    56 => UnlimitedStreaming, protocol 15, "streaming without a limit";
    /// A shard expires its idempotency records by period, and keeps the index row of a prolonged TTL.
    57 => SparseDeadlines, protocol 15, "a sparse index of deadlines";
    /// The leader of a shard borrows the rows that it cannot read from the other copies.
    65 => AssembledSnapshots, protocol 16, "healing a shard without an intact copy";
    /// The topology distinguishes a node that has left in order from one that was removed after a failure.
    66 => OrderlyDepartures, protocol 16, "recording an orderly departure";
    /// A node keeps a local index of the keys of an eventual namespace, which earlier releases would
    /// not maintain. See `docs/internals/key-index.md`.
    58 => KeyIndex, protocol 16, "a key index";
    /// A token has the name of a client certificate.
    110 => ClientCertificates, protocol 16, "a token for a client certificate";
    /// A token for a client certificate is bound to one CA.
    140 => CertificateIssuers, protocol 17, "a token with an issuer";
    /// A shard keeps the records that writes replace, and serves reads of the past.
    93 => PastVersions, protocol 16, "keeping past versions";
    /// The verdict of a writing program has a revision only if the program has written that log entry.
    116 => ProgramRevisions, protocol 16, "recognising a client's own writes";
    /// A script reports the keys that client tracking needs, and cannot fail because they are too many.
    155 => TrackedScripts, protocol 17, "tracking the keys of a script";
    /// A watch can ask for events without their records.
    117 => KeysOnlyWatches, protocol 16, "a watch of keys only";
    /// A transaction reads a range of keys.
    94 => RangeReads, protocol 16, "a range read in a transaction";
    /// A shard runs nested transactions, and a policy marks a namespace that serves etcd's clients.
    100 => Etcd, protocol 16, "etcd's protocol";
    /// A replica replaces an expired value by its tombstone, which the scrub of an earlier release
    /// would take for corruption.
    80 => ExpiredValueDrop, protocol 16, "dropping expired values before tombstone GC";
    /// The Redis listeners exchange the addresses of their Sentinel and cluster ports.
    113 => ListenerRoles, protocol 16, "finding the Sentinel and cluster ports of other nodes";
    /// A replica copies only its damaged key ranges, and the topology lists doubtful keys.
    59 => Refills, protocol 16, "healing a range of keys";
    /// The return of a permanently failed node makes an automatic rebalance due.
    62 => RebalanceAfterReturn, protocol 16, "a rebalance after the return of a node";
    /// Nodes report their disk space, and plans and moves stay within it.
    120 => SpaceReports, protocol 17, "placement by free space";
    /// A register maps the revisions of etcd's protocol. A shard that serves it logs its last change, and
    /// publishes large deletions in pieces.
    150 => EtcdRevisions, protocol 17, "small revisions and large deletes in etcd's protocol";
    /// The sums of a counter have expiry times, and a draft carries the coordinator's read of the counter.
    175 => ExpiringCounters, protocol 17, "a counter that expires";
    /// An undrop passes the tokens of the namespace that it replaces to the one that returns.
    135 => UndropKeepsTokens, protocol 17, "an undrop that keeps the tokens";
    /// A shard that keeps versions deletes its keys in several steps.
    136 => FlushSteps, protocol 17, "flushing a large namespace that keeps versions";
    /// A node reports whether its disk has room for the trash.
    137 => TrashRoom, protocol 17, "asking whether the trash has room";
    /// A node in maintenance hands over its work and is not declared failed. Its windows are a register,
    /// so it suffices that all members run this protocol, even if a hold keeps an earlier one recorded.
    125 => Maintenance, protocol 17, "maintenance";
    /// Replicas list the changes of an eventual namespace, and keep its deletes for their consumers.
    160 => ChangeReads, protocol 17, "reading the changes of a namespace";
    /// A version of an eventual key changes only its expiry time, and an expired sibling's tombstone
    /// keeps that time.
    170 => Extensions, protocol 17, "changing a TTL in an eventual namespace";
    /// A shard keeps and lists the changes since the previous backup.
    180 => IncrementalBackups, protocol 17, "a backup that reads only the changes";
    /// A backup schedule takes recovery points beside the jobs, and a restore reads them.
    185 => RecoveryPoints, protocol 17, "a recovery point";
    /// A backup schedule records that it may write plain backups, and a node reports whether it is encrypted.
    220 => PlainBackupChoice, protocol 18, "refusing plain backups of encrypted nodes";
    /// A worker reports the expired keys that its restore has left out.
    255 => ExpiredKeyCounts, protocol 18, "counting the expired keys of a restore";
    /// The topology records the generations that each name has used, and a shard can renew its generation.
    240 => GenerationFloors, protocol 18, "a renewal of the generation of a shard";
    /// A limit on the trash refuses a drop or a new shard, instead of deleting an entry.
    241 => KeptTrash, protocol 18, "a trash that deletes no entry at its limits";
    /// A leaving data node that stops responding stays a member until an operator removes it.
    230 => SilentLeaversStay, protocol 18, "keeping a silent node that leaves";
    /// A shard shows its leases to a backup, and grants them again in a restore.
    200 => LeaseBackups, protocol 18, "a backup with leases";
}

impl Feature {
    /// Returns the release that introduced the feature.
    #[must_use]
    pub const fn release(self) -> &'static str {
        Release::of(self.protocol()).version
    }
}
