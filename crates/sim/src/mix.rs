//! The configuration of a simulation run: cluster size, workload and fault rates.
//!
//! Each fault is enabled independently from the seed (swarm testing), so some runs have a single
//! kind of fault and others have many. Durations are in microseconds unless stated otherwise.

mod damage;
mod disks;
mod regions;
mod strong;
mod switches;

use ringwood_env::{Random, SeededRandom};
use ringwood_node::ConflictPolicy;
use std::num::NonZeroUsize;

use crate::queue::{MILLI, Moment, SECOND};

pub use damage::DamageMix;
pub(crate) use regions::{REPLICAS_PER_REGION, SITES};
pub use regions::{RegionLoss, RegionMix};
pub(crate) use strong::ETCD_ENTRY_LEN;
pub use strong::{
    LeaderFault, MergeMix, PartialFault, PastMix, ProgressMix, SealFault, SplitMix, StrongMix,
};
pub use switches::SwitchMix;

/// The maximum number of data nodes in a run, including spares.
const NODES_MAX: usize = 9;
/// How long the leader waits before an automatic rebalance.
const SETTLING_DELAY: Moment = 10 * SECOND;

/// The workload and the fault rates of one run.
#[derive(Clone, Debug)]
pub struct Mix {
    /// The seed of all randomness in the run.
    pub seed: u64,
    /// Initial number of nodes.
    pub members: usize,
    /// Number of spare nodes that may join later.
    pub spares: usize,
    /// How long faults are injected, in microseconds.
    pub faults_for: Moment,
    /// How long the cluster may take to recover after the faults, in microseconds.
    pub healing_for: Moment,
    /// Number of clients. Each sends one request at a time.
    pub clients: usize,
    /// Number of last-write-wins keys that the clients share.
    pub keys: u64,
    /// Whether keys are periodically deleted and left idle until their tombstones are purged.
    pub keys_rest: bool,
    /// Probability that a put has a TTL.
    pub ttl: f64,
    /// The conflict policy of the multi-value namespace, which also has `keys` keys.
    pub kept: ConflictPolicy,
    /// Whether the multi-value namespace uses sloppy quorums.
    pub sloppy: bool,
    /// Probability that a message is dropped.
    pub drop: f64,
    /// Probability that a message is duplicated, if its kind allows that.
    pub duplicate: f64,
    /// Maximum normal delay of a message.
    pub delay_max: Moment,
    /// Probability that a message takes a hundred times as long.
    pub straggle: f64,
    /// Mean time between node crashes; 0 for none.
    pub crash_every: Moment,
    /// Mean time between network partitions; 0 for none.
    pub cut_every: Moment,
    /// Mean time between node pauses; 0 for none.
    pub pause_every: Moment,
    /// Mean time between disk losses; 0 for none. Applied only to a healthy cluster.
    pub wipe_every: Moment,
    /// Mean time between copying a disk or restoring such a copy; 0 for none. A copy is restored
    /// only in a healthy cluster.
    pub restore_every: Moment,
    /// Mean time between membership changes or rebalances; 0 for none.
    pub change_every: Moment,
    /// Mean time between operator requests to repair and scrub one node; 0 for none.
    pub audit_every: Moment,
    /// Mean time between full disks; 0 for none.
    pub fill_every: Moment,
    /// Mean time between SSTable corruptions; 0 for none. Applied only to a healthy cluster.
    pub rot_every: Moment,
    /// Mean time between wall-clock jumps; 0 for none.
    pub leap_every: Moment,
    /// Mean time between permanent node failures, each followed by removal; 0 for none. Applied
    /// only to a healthy cluster.
    pub death_every: Moment,
    /// Mean time between full flushes and compactions of one node; 0 for none.
    pub compact_every: Moment,
    /// Mean time between disk I/O failures, which last until a reboot; 0 for none.
    pub fail_every: Moment,
    /// Maximum difference between the nodes' wall clocks, in milliseconds.
    pub skew_ms_max: u64,
    /// Maximum normal latency of a disk write.
    pub disk_max: Moment,
    /// Probability that a node's disk is a hundred times slower.
    pub slow_disk: f64,
    /// Whether coordinators choose replicas by their latency. Otherwise more requests time out.
    pub avoids_outliers: bool,
    /// Whether most reads wait for blocks of the disk, and scans use key indexes.
    pub cold_data: bool,
    /// Whether a node notices each of its pauses, and stops the requests that it had begun.
    pub notices_pauses: bool,
    /// Whether an operator drops the clients' namespace and brings it back.
    pub trash: bool,
    /// Probability that a request draws its own consistency level and sloppy flag instead of using
    /// a strict quorum.
    pub levels: f64,
    /// Probability that a request is a batch of several keys.
    pub batches: f64,
    /// The longest duration of a fault, unless it is drawn as [`long`](Self::long).
    pub brief_max: Moment,
    /// Probability that a crash, network partition or pause lasts 15 to 50 seconds, long enough to
    /// outlast the nodes' timeouts.
    pub long: f64,
    /// The permanent failure threshold; 0 for the default. The other failure detection thresholds
    /// are scaled to match.
    pub given_up_after: Moment,
    /// How long hints are kept; 0 for the default.
    pub hints_kept_for: Moment,
    /// Whether nodes are also replaced, cancel a leave, and leave or die when only two nodes would
    /// remain.
    pub reshapes: bool,
    /// Whether each site loses two nodes at the end, and the survivors form a new cluster.
    pub recovers: bool,
    /// The threads of each node, and thus its lanes of each kind. `None` leaves the choice to the run.
    pub threads: Option<NonZeroUsize>,
    /// Number of zones; 0 for none.
    pub zones: u64,
    /// Whether nodes have different weights.
    pub weights: bool,
    /// Whether the cluster is created by this release, so that it rebalances automatically.
    /// Otherwise it starts with the previous protocol version, and its leader raises that
    /// during the faults.
    pub auto_rebalance: bool,
    /// Number of coordinator-only nodes, in addition to `members` and `spares`.
    pub coordinators: usize,
    /// Whether replica requests travel in batches, except to node 1, which refuses them.
    pub streams: bool,
    /// Whether all requests for keys go through the node, which coalesces concurrent reads.
    pub coalesces: bool,
    /// The number of deleted or expired keys after which a scan page ends; 0 for the default.
    pub page_skips_max: usize,
    /// Whether nodes run the background tasks that enable ownerless writes.
    pub ownerless: bool,
    /// Whether the run aims at the intents of multi-value writes: outages hit their keys, and increments have
    /// no ids. It is never drawn from the seed; see
    /// [`Mix::with_ownerless_siblings`].
    pub ownerless_siblings: bool,
    /// Whether counters have TTLs, and are deleted and set. It is never drawn from the seed; see
    /// [`Mix::with_expiring_counters`].
    pub expiring_counters: bool,
    /// Mean time between outages of all replicas of a key; 0 for none.
    pub outage_every: Moment,
    /// Whether the cluster runs backups and prunes. It is never drawn from the seed; see
    /// [`Mix::with_backups`].
    pub backups: bool,
    /// Set if the cluster takes a series of recovery points instead; see [`Mix::with_points`].
    pub points: Option<PointsMix>,
    /// Probability that a write to the object store fails. Reads fail a tenth as often.
    pub store_failures: f64,
    /// Whether an operator creates and revokes tokens. Seeds do not draw this.
    pub tokens: bool,
    /// The strong namespace, if any. It is never drawn from the seed; see [`Mix::with_strong`].
    pub strong: Option<StrongMix>,
    /// Whether the clients use large values. It is never drawn from the seed; see
    /// [`Mix::with_large_values`].
    pub large: bool,
    /// Whether clients also change TTLs. See [`Mix::with_extensions`].
    pub extensions: bool,
    /// If consumers follow the changes, the windows of the two eventual namespaces in seconds. See
    /// [`Mix::with_feed`].
    pub feed: Option<[Option<u64>; 2]>,
    /// The namespaces that take over from each other, if any. See [`Mix::with_switches`].
    pub switches: Option<SwitchMix>,
    /// The damage that nodes must heal, if any. See [`Mix::with_damage`].
    pub damage: Option<DamageMix>,
    /// Whether all damage counts as too wide for a refill, so that replicas prefer a rebuild.
    pub has_wide_damage: bool,
    /// The regions, if any. They are never drawn from the seed; see [`Mix::with_regions`].
    pub regions: Option<RegionMix>,
    /// Whether the disks have limited and unequal sizes. See [`Mix::with_limited_disks`].
    pub limited_disks: bool,
    /// A rare event to provoke. Only tests set it; it is never drawn from the seed.
    pub aim: Option<Aim>,
    /// The bug to inject, if any.
    #[cfg(feature = "plant")]
    pub plant: Option<crate::plant::Plant>,
}

/// A rare event that a targeted run makes frequent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Aim {
    /// A node loses power between assigning a version and syncing it.
    CrashBeforeSync,
    /// A node loses power right after it reports its replica status.
    CrashAfterWord,
    /// Clients retry increments whatever the response was.
    CountsRepeated,
    /// A replica that is being filled also requests a page of anti-entropy. Real nodes postpone
    /// that until the replica is complete.
    RepairWhileFilled,
    /// One node is cut off until the faults end, and collects intents meanwhile.
    HolderIsolated,
    /// One node is cut off for a while. Much later its disk is rolled back to that time, which
    /// brings back the intents that it has delivered.
    HolderRolledBack,
    /// A node leaves while it holds intents. The founder, which is the senior replica of its
    /// partitions, has died before their delivery.
    HolderLeaves,
    /// One node is cut off until the faults end, and is decommissioned while it collects intents.
    IsolatedHolderLeaves,
    /// A node holds a record of a partition that it does not replicate, as a rolled-back disk may, and
    /// cleans it up during the final scrubs.
    LeftoverCleanedUp,
    /// Between two pages of a stream, its destination receives late copies of old writes, or loses power.
    StreamDisturbed,
    /// Only the first node's clock jumps, far and in both directions. Keys must still expire on time.
    OneWrongClock,
}

/// The series of recovery points of a run.
#[derive(Clone, Copy, Debug)]
pub struct PointsMix {
    /// Whether the nodes keep their tombstones for the next point. Otherwise a purge causes a scan.
    pub holds_deletes: bool,
    /// Whether each point also compares all keys with the cluster.
    pub compares: bool,
    /// Whether an operator flushes, drops and restores a further namespace; see [`Mix::with_churn`].
    pub churns: bool,
}

impl Mix {
    pub(crate) fn has_ttls(&self) -> bool {
        self.ttl > 0.0
    }

    /// Whether one node is cut off in order to hold intents. Every put is then a sloppy write at
    /// level `one` on that node.
    pub(crate) const fn isolates_holder(&self) -> bool {
        matches!(
            self.aim,
            Some(Aim::HolderIsolated | Aim::HolderRolledBack | Aim::IsolatedHolderLeaves)
        )
    }

    /// Whether every coordinator always chooses the same replica for an increment: the run has one
    /// region, and its replicas never move and never lose data.
    pub(crate) fn replicas_stay(&self) -> bool {
        [
            self.wipe_every,
            self.restore_every,
            self.change_every,
            self.rot_every,
            self.death_every,
            self.given_up_after,
        ] == [0; 6]
            && self.damage.is_none()
            && self.regions.is_none()
    }

    /// Returns this configuration with only single-key quorum requests, short faults, default
    /// settings and identical nodes.
    #[must_use]
    pub const fn plain(mut self) -> Self {
        (self.levels, self.batches, self.long) = (0.0, 0.0, 0.0);
        (self.given_up_after, self.hints_kept_for) = (0, 0);
        (self.reshapes, self.zones, self.weights) = (false, 0, false);
        (self.auto_rebalance, self.coordinators) = (false, 0);
        (self.streams, self.coalesces, self.page_skips_max) = (false, false, 0);
        (self.ownerless, self.outage_every) = (false, 0);
        self
    }

    /// Returns this configuration with a short run in which 24 clients share one key.
    #[must_use]
    pub fn with_hot_key(self) -> Self {
        Self {
            members: 3,
            coordinators: 0,
            clients: 24,
            keys: 1,
            keys_rest: false,
            ttl: 0.0,
            faults_for: 5 * SECOND,
            ..self
        }
    }

    /// Returns this configuration with slow disks, which the coordinators avoid.
    #[must_use]
    pub fn with_slow_replicas(self) -> Self {
        Self {
            slow_disk: 0.3,
            avoids_outliers: true,
            ..self
        }
    }

    /// Returns this configuration with sloppy multi-value writes, and outages of all their replicas.
    #[must_use]
    pub fn with_ownerless_siblings(self) -> Self {
        Self {
            ownerless: true,
            ownerless_siblings: true,
            sloppy: true,
            members: self.members.clamp(5, 6),
            // Three quarters of the runs spread their partitions over all members from the start.
            auto_rebalance: self.auto_rebalance || !self.seed.is_multiple_of(4),
            keys: self.keys.min(2),
            outage_every: 6 * SECOND,
            faults_for: 30 * SECOND,
            // Intents may have to wait for the incarnation GC of their senior replica.
            healing_for: self.healing_for + 60 * SECOND,
            ..self
        }
    }

    /// Returns this configuration with counters that expire, and that clients also delete and set.
    #[must_use]
    pub fn with_expiring_counters(self) -> Self {
        Self {
            expiring_counters: true,
            kept: ConflictPolicy::PnCounter,
            ttl: self.ttl.max(0.1),
            auto_rebalance: true,
            keys: self.keys.min(3),
            faults_for: self.faults_for.min(30 * SECOND),
            ..self
        }
    }

    /// Returns this configuration with recovery points and incremental backups. Call
    /// [`with_backups`](Self::with_backups) or [`with_strong`](Self::with_strong) first.
    #[must_use]
    pub fn with_points(self) -> Self {
        let random = self.random_stream("points");
        let points = PointsMix {
            holds_deletes: random.chance(0.7),
            compares: random.chance(0.3),
            churns: false,
        };
        Self {
            points: Some(points),
            store_failures: *random.pick(&[0.0, 0.0, 0.03]),
            faults_for: self.faults_for.min(25 * SECOND),
            ..self
        }
    }

    /// Like [`with_points`](Self::with_points), with an operator who flushes, drops and restores a further
    /// namespace. Half of the runs also drop the clients' namespace and bring it back.
    #[must_use]
    pub fn with_churn(self) -> Self {
        let (random, mut mix) = (self.random_stream("churn"), self.with_points());
        mix.points = (mix.points).map(|points| PointsMix {
            churns: true,
            ..points
        });
        (mix.trash, mix.faults_for) = (random.chance(0.5), 25 * SECOND);
        // The cluster must support restores and the trash from its start.
        (mix.auto_rebalance, mix.healing_for) = (true, mix.healing_for + SETTLING_DELAY);
        if let Some(strong) = &mut mix.strong {
            // Programs return whole lists. In a run this long, more appends would make an output too large
            // for its idempotency record, and a retry would rightly report an unknown outcome.
            strong.programs = strong.programs.min(0.3);
        }
        if mix.strong.is_none() && random.chance(0.5) {
            // Repairs let tombstone GC purge the deleted keys, which takes more than 20 seconds.
            (mix.keys_rest, mix.faults_for) = (true, 40 * SECOND);
            mix.audit_every = mix.audit_every.max(2 * SECOND);
        }
        mix
    }

    /// Returns this configuration with consumers that copy the eventual namespaces from their changes.
    #[must_use]
    pub fn with_feed(self) -> Self {
        let random = self.random_stream("feed");
        let window = || *random.pick(&[None, Some(2), Some(30), Some(3600), Some(3600)]);
        let mut mix = Self {
            feed: Some([window(), window()]),
            auto_rebalance: true,
            healing_for: self.healing_for + SETTLING_DELAY,
            ..self
        };
        if random.chance(0.5) {
            // Several keys share a partition, and repairs let tombstone GC purge the resting ones.
            (mix.keys, mix.keys_rest) = (4 * mix.keys, true);
            mix.audit_every = mix.audit_every.max(2 * SECOND);
        }
        mix
    }

    /// Returns this configuration with five nodes that run one backup after another.
    #[must_use]
    pub fn with_backups(self) -> Self {
        let random = SeededRandom::new(self.seed ^ 0x6261_636b_7570);
        Self {
            backups: true,
            store_failures: *random.pick(&[0.0, 0.03, 0.15]),
            members: 5,
            faults_for: 40 * SECOND,
            // Some keys must stay unchanged between backups, so that backups share objects.
            keys: 8,
            // A backup need not hold the writes that a sloppy quorum acknowledged.
            sloppy: false,
            ..self
        }
    }

    /// Like [`Mix::with_large_values`], with clients that change the TTLs of large values and of
    /// sessions, while others replace and delete them.
    #[must_use]
    pub fn with_extensions(self) -> Self {
        Self {
            extensions: true,
            ..self.with_large_values()
        }
    }

    /// Returns this configuration with clients of large values instead of the others.
    #[must_use]
    pub fn with_large_values(self) -> Self {
        let with_shards = self.clone().with_strong();
        Self {
            large: true,
            strong: with_shards.strong.map(|strong| StrongMix {
                starts_alone: false,
                rolls_back_founder: false,
                ..strong
            }),
            members: with_shards.members.max(3),
            spares: with_shards.spares.min(2),
            coordinators: with_shards.coordinators,
            kept: ConflictPolicy::Siblings,
            faults_for: 30 * SECOND,
            healing_for: with_shards.healing_for,
            auto_rebalance: true,
            clients: 0,
            keys: 0,
            ownerless: false,
            outage_every: 0,
            ..self
        }
    }

    /// Returns the configuration of the cluster onto which a backup of this run is restored.
    ///
    /// It has no clients and no periodic faults. The restore itself triggers the crashes.
    pub(crate) fn restore_target(&self) -> Self {
        Self {
            // The same seed gives the same ring, so that the restore can load tables.
            seed: if self.seed % 4 == 3 {
                !self.seed
            } else {
                self.seed
            },
            members: 3,
            spares: 0,
            faults_for: 20 * SECOND,
            clients: 0,
            keys: 0,
            backups: false,
            points: None,
            trash: false,
            // Damage to a majority can lose restored keys, and the check expects all of them.
            damage: self.damage.map(|_| DamageMix::Minority),
            ..self.clone().without_faults()
        }
    }

    /// Returns the [plain](Self::plain) configuration without periodic faults.
    #[must_use]
    pub fn without_faults(self) -> Self {
        Self {
            crash_every: 0,
            cut_every: 0,
            pause_every: 0,
            wipe_every: 0,
            restore_every: 0,
            change_every: 0,
            audit_every: 0,
            fill_every: 0,
            rot_every: 0,
            leap_every: 0,
            death_every: 0,
            compact_every: 0,
            fail_every: 0,
            ..self.plain()
        }
    }

    /// Draws the configuration for a seed.
    #[must_use]
    pub fn draw(seed: u64) -> Self {
        let random = SeededRandom::new(seed ^ 0x006d_6978);
        let often = |random: &SeededRandom, chance: f64, from: Moment, to: Moment| match random
            .chance(chance)
        {
            true => from + random.below(to - from),
            false => 0,
        };
        let rate = |random: &SeededRandom, chance: f64, most: f64| match random.chance(chance) {
            true => most * (1 + random.below(100)) as f64 / 100.0,
            false => 0.0,
        };
        let members = 3 + random.index(NODES_MAX - 2);
        let mut mix = Self {
            seed,
            members,
            spares: random.index(3).min(NODES_MAX - members),
            faults_for: 60 * SECOND,
            healing_for: 30 * SECOND,
            clients: 1 + random.index(6),
            keys: 1 + random.below(5),
            drop: rate(&random, 0.5, 0.2),
            duplicate: rate(&random, 0.5, 0.2),
            delay_max: MILLI * (1 + random.below(20)),
            straggle: rate(&random, 0.4, 0.05),
            crash_every: often(&random, 0.6, SECOND, 20 * SECOND),
            cut_every: often(&random, 0.5, SECOND, 20 * SECOND),
            pause_every: often(&random, 0.4, SECOND, 20 * SECOND),
            wipe_every: often(&random, 0.4, SECOND, 20 * SECOND),
            change_every: often(&random, 0.5, SECOND, 20 * SECOND),
            skew_ms_max: match random.chance(0.5) {
                true => random.below(200),
                false => 0,
            },
            disk_max: MILLI * (1 + random.below(10)),
            slow_disk: rate(&random, 0.3, 0.5),
            avoids_outliers: false,
            cold_data: false,
            notices_pauses: false,
            trash: false,
            kept: *random.pick(&[
                ConflictPolicy::Siblings,
                ConflictPolicy::OrSet,
                ConflictPolicy::PnCounter,
            ]),
            sloppy: random.chance(0.3),
            restore_every: often(&random, 0.3, SECOND, 20 * SECOND),
            audit_every: often(&random, 0.4, SECOND / 2, 5 * SECOND),
            fill_every: often(&random, 0.25, SECOND, 20 * SECOND),
            rot_every: often(&random, 0.25, SECOND, 20 * SECOND),
            leap_every: often(&random, 0.25, SECOND, 20 * SECOND),
            death_every: often(&random, 0.25, SECOND, 20 * SECOND),
            keys_rest: random.chance(0.3),
            ttl: rate(&random, 0.35, 1.0),
            compact_every: often(&random, 0.3, SECOND, 20 * SECOND),
            fail_every: often(&random, 0.25, SECOND, 20 * SECOND),
            levels: rate(&random, 0.4, 0.8),
            batches: rate(&random, 0.4, 0.3),
            brief_max: 15 * SECOND,
            long: rate(&random, 0.3, 0.5),
            given_up_after: often(&random, 0.3, 6 * SECOND, 12 * SECOND),
            hints_kept_for: often(&random, 0.15, SECOND, 10 * SECOND),
            reshapes: random.chance(0.5),
            zones: often(&random, 0.4, 2, 5),
            weights: random.chance(0.4),
            auto_rebalance: random.chance(0.5),
            coordinators: random.index(3),
            streams: random.chance(0.6),
            coalesces: random.chance(0.4),
            page_skips_max: random.index(3),
            ownerless: random.chance(0.5),
            outage_every: often(&random, 0.5, 5 * SECOND, 20 * SECOND),
            ownerless_siblings: false,
            expiring_counters: false,
            recovers: false,
            threads: None,
            backups: false,
            points: None,
            store_failures: 0.0,
            tokens: false,
            strong: None,
            large: false,
            extensions: false,
            feed: None,
            switches: None,
            damage: None,
            has_wide_damage: false,
            regions: None,
            limited_disks: false,
            aim: None,
            #[cfg(feature = "plant")]
            plant: None,
        };
        if mix.auto_rebalance {
            mix.healing_for += SETTLING_DELAY;
        } else {
            mix.coordinators = 0;
        }
        if mix.ownerless && mix.outage_every > 0 {
            // Only requests with their own consistency options are sloppy.
            mix.levels = mix.levels.max(0.5);
        } else {
            mix.outage_every = 0;
        }
        mix
    }

    /// Returns a random stream that depends only on the seed and on `name`. A workload that draws
    /// from its own stream does not shift the draws of the others.
    #[must_use]
    pub fn random_stream(&self, name: &str) -> SeededRandom {
        let mix_in = |seed, byte| SeededRandom::new(seed ^ u64::from(byte)).next_u64();
        SeededRandom::new(name.bytes().fold(self.seed, mix_in))
    }
}
