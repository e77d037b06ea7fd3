//! How bad a world is: drawn from its seed, so that some have one kind of fault only and some have all.

use ringwood_env::SeededRandom;
use ringwood_node::ConflictPolicy;

use crate::queue::{MILLI, Moment, SECOND};

/// Nodes of a world, with those that may join.
const NODES_MAX: usize = 9;

/// What may happen in a world, and how often.
#[derive(Clone, Debug)]
pub struct Mix {
    /// What all else follows from.
    pub seed: u64,
    /// Nodes, to begin with.
    pub members: usize,
    /// Nodes that may join them.
    pub spares: usize,
    /// How long faults go on, in microseconds.
    pub faults_for: Moment,
    /// How long everything has to be whole again, in microseconds.
    pub healing_for: Moment,
    /// Clients, each with one request at a time.
    pub clients: usize,
    /// Keys that they share.
    pub keys: u64,
    /// Whether keys are deleted now and then and left alone, for so long that their tombstones are purged.
    pub keys_rest: bool,
    /// Chance that a put has a time to live.
    pub ttl: f64,
    /// What becomes of concurrent writes to as many other keys.
    pub kept: ConflictPolicy,
    /// Whether copies of those count that other nodes keep for a replica.
    pub sloppy: bool,
    /// Of a message.
    pub drop: f64,
    /// Of a message that may come twice.
    pub duplicate: f64,
    /// Longest usual delay of a message.
    pub delay_max: Moment,
    /// Chance that a message takes a hundred times as long.
    pub straggle: f64,
    /// Mean time between two crashes of nodes; 0 for none.
    pub crash_every: Moment,
    /// Mean time between two partitions of the network; 0 for none.
    pub cut_every: Moment,
    /// Mean time between two pauses of nodes; 0 for none.
    pub pause_every: Moment,
    /// Mean time between two disks that are lost, each while all else is whole; 0 for none.
    pub wipe_every: Moment,
    /// Mean time between two disks of which a copy is made, or put back while all else is whole; 0 for none.
    pub restore_every: Moment,
    /// Mean time between two changes of who is in the cluster; 0 for none.
    pub change_every: Moment,
    /// Mean time between two nodes that a person has repair and audit everything; 0 for none.
    pub audit_every: Moment,
    /// Mean time between two disks that others fill to the last byte; 0 for none.
    pub fill_every: Moment,
    /// Mean time between two disks that rot, each while all else is whole; 0 for none.
    pub rot_every: Moment,
    /// Mean time between two leaps of wall clocks; 0 for none.
    pub leap_every: Moment,
    /// Mean time between two nodes that die and are removed, each while all else is whole; 0 for none.
    pub death_every: Moment,
    /// Mean time between two nodes that write out and compact all that they have; 0 for none.
    pub compact_every: Moment,
    /// Mean time between two disks that fail a write, until a person starts the machine again; 0 for none.
    pub fail_every: Moment,
    /// Most that a node's wall clock differs, either way, in milliseconds.
    pub skew_ms_max: u64,
    /// Longest usual write to a disk.
    pub disk_max: Moment,
    /// Chance that one node's disk is a hundred times slower.
    pub slow_disk: f64,
    /// Chance that a client asks for another level than a quorum, or to be sloppy.
    pub levels: f64,
    /// Chance that a client asks for several keys in one batch.
    pub batches: f64,
    /// Chance that a crash, a cut or a pause lasts longer than nodes wait for anything.
    pub long: f64,
    /// Silence after which a node is given up, which a person sets, with the other thresholds below it; 0 for as it is.
    pub given_up_after: Moment,
    /// How long hints are kept, which a person sets; 0 for as it is.
    pub hints_kept_for: Moment,
    /// Whether nodes are also replaced, stay after all, and leave or die where only two are left then.
    pub reshapes: bool,
    /// Zones that nodes stand in; 0 for none.
    pub zones: u64,
    /// Whether the weights of nodes differ.
    pub weights: bool,
    /// What no seed draws: for tests that would need much luck.
    pub aim: Option<Aim>,
    /// What is wrong with the nodes.
    #[cfg(feature = "plant")]
    pub plant: Option<crate::plant::Plant>,
}

/// Something rare that happens often.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Aim {
    /// A node's power goes between minting a version and syncing it.
    CrashBeforeSync,
    /// It goes when the node has just said what it has seen.
    CrashAfterWord,
    /// Clients ask for counts again whatever they were told.
    CountsRepeated,
    /// A replica that is being filled asks for a page of a repair, too. Nodes put that off until they are filled.
    RepairWhileFilled,
}

impl Mix {
    pub(crate) fn has_ttls(&self) -> bool {
        self.ttl > 0.0
    }

    /// Whether every key keeps its replicas, and those what they have.
    pub(crate) fn replicas_stay(&self) -> bool {
        [
            self.wipe_every,
            self.restore_every,
            self.change_every,
            self.rot_every,
            self.death_every,
            self.given_up_after,
        ] == [0; 6]
    }

    /// The same world with clients that ask for quorums of single keys, short faults, settings as they are, and nodes that are
    /// all alike.
    #[must_use]
    pub const fn plain(mut self) -> Self {
        (self.levels, self.batches, self.long) = (0.0, 0.0, 0.0);
        (self.given_up_after, self.hints_kept_for) = (0, 0);
        (self.reshapes, self.zones, self.weights) = (false, 0, false);
        self
    }

    /// The world of a seed.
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
        Self {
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
            long: rate(&random, 0.3, 0.5),
            given_up_after: often(&random, 0.3, 6 * SECOND, 12 * SECOND),
            hints_kept_for: often(&random, 0.15, SECOND, 10 * SECOND),
            reshapes: random.chance(0.5),
            zones: often(&random, 0.4, 2, 5),
            weights: random.chance(0.4),
            aim: None,
            #[cfg(feature = "plant")]
            plant: None,
        }
    }
}
