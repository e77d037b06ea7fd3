//! The configuration of a run with a strong namespace.
//!
//! Such a run is shorter than the others, and its faults are shorter and more frequent, because
//! elections and leases take a second or two.

mod leases;
mod past;
mod progress;
mod splits;

use std::time::Duration;

use ringwood_env::SeededRandom;
use ringwood_strong::driver::Settings;

use super::Mix;
use crate::interpreter::ListInterpreter;
use crate::queue::{MILLI, Moment, SECOND};

pub use past::PastMix;
pub use progress::{PartialFault, ProgressMix};
pub use splits::{MergeMix, SealFault, SplitMix};

/// The size limit of a log entry in a run with the clients of etcd, in bytes.
pub(crate) const ETCD_ENTRY_LEN: usize = 12 << 10;

/// The strong namespace of a run, its clients, and the faults that concern only its shards.
#[derive(Clone, Copy, Debug)]
pub struct StrongMix {
    /// Number of shards.
    pub shards: u32,
    /// The namespace's `history_seconds`.
    pub history_seconds: u64,
    /// Whether the namespace is created and used while the cluster has only its first node.
    pub starts_alone: bool,
    /// Number of lists, and of counters.
    pub keys: u32,
    /// Number of clients that run transactions.
    pub transactors: usize,
    /// Number of clients that write keys with a TTL.
    pub expirers: usize,
    /// Number of clients that compete for a lock.
    pub lockers: usize,
    /// Number of clients with long leases. If there are any, a namespace that splits starts with fixed
    /// shards, and is converted once they have their first leases.
    pub leaseholders: usize,
    /// Number of clients that watch all keys.
    pub watchers: usize,
    /// Whether the watchers also check that the present position follows all acknowledged writes.
    pub checks_present: bool,
    /// The longest pause between two transactions of a client.
    pub pause_max: Moment,
    /// Probability that a write has an idempotency key.
    pub idempotent: f64,
    /// The share of transactions that run programs on collections.
    pub programs: f64,
    /// Mean time between faults that strike the leader of a shard; 0 for none.
    pub leader_fault_every: Moment,
    /// The only fault that strikes leaders. `None` draws among all.
    pub leader_fault: Option<LeaderFault>,
    /// Whether the first node has a far longer election timeout than the others. If it is cut off,
    /// it then still acts as the leader while its successor commits writes.
    pub has_stubborn_node: bool,
    /// Whether messages, batches and backlogs have tiny limits, so that a snapshot has many chunks.
    pub tiny_limits: bool,
    /// Whether the state of a replica is compared with the others after every turn, and not only
    /// twice per second.
    pub compares_every_turn: bool,
    /// Whether the operator forces a new generation of a shard after the faults.
    pub forces_generation: bool,
    /// Whether the first node is restored from an image in which it is the only voter.
    pub rolls_back_founder: bool,
    /// Set if the run checks progress during its faults; see [`Mix::with_partial_faults`].
    pub progress: Option<ProgressMix>,
    /// Set if the shards split; see [`Mix::with_splits`].
    pub splits: Option<SplitMix>,
    /// Set if the namespace keeps past versions; see [`Mix::with_past`].
    pub past: Option<PastMix>,
}

/// A fault that strikes the current leader of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaderFault {
    /// The leader cannot reach any other node, but its clients still reach it.
    Isolate,
    /// The leader loses power and restarts before its peers notice its silence.
    Restart,
    /// The leader's process stands still.
    Pause,
    /// The leader's disk completes no write.
    StallDisk,
    /// A leader or one of its peers has a [`PartialFault`].
    Partial,
}

impl LeaderFault {
    pub(crate) const ALL: [Self; 5] = [
        Self::Isolate,
        Self::Restart,
        Self::Pause,
        Self::StallDisk,
        Self::Partial,
    ];
}

impl Mix {
    /// Returns this configuration with the clients of a strong namespace instead of the others.
    #[must_use]
    pub fn with_strong(mut self) -> Self {
        let random = SeededRandom::new(self.seed ^ 0x7374_726f_6e67);
        for every in [
            &mut self.crash_every,
            &mut self.cut_every,
            &mut self.pause_every,
            &mut self.wipe_every,
            &mut self.restore_every,
            &mut self.change_every,
            &mut self.fill_every,
            &mut self.rot_every,
            &mut self.death_every,
            &mut self.fail_every,
        ] {
            *every /= 3;
        }
        let members = *random.pick(&[1, 2, 3, 3, 3, 4, 4, 5, 5]);
        let strong = StrongMix {
            shards: *random.pick(&[1, 2, 4]),
            history_seconds: *random.pick(&[0, 1, 300, 300]),
            starts_alone: random.chance(0.3),
            keys: *random.pick(&[2, 3, 6]),
            transactors: 2 + random.index(4),
            expirers: random.index(2),
            lockers: 2 * random.index(2),
            leaseholders: 0,
            watchers: random.index(2),
            checks_present: false,
            // With the longest pause, groups rest between requests.
            pause_max: *random.pick(&[30, 100, 300, 1500]) * MILLI,
            // A clock that jumps ahead ends the window in which a key is remembered.
            idempotent: if self.leap_every > 0 { 0.0 } else { 0.5 },
            leader_fault_every: *random.pick(&[0, 2, 4]) * SECOND,
            leader_fault: None,
            tiny_limits: random.chance(0.5),
            compares_every_turn: false,
            forces_generation: random.chance(0.2),
            has_stubborn_node: random.chance(0.25),
            rolls_back_founder: members >= 3 && random.chance(0.3),
            programs: *random.pick(&[0.0, 0.3, 0.6]),
            progress: None,
            splits: None,
            past: None,
        };
        Self {
            strong: Some(strong),
            members,
            spares: if members == 1 { 3 } else { 1 + random.index(2) },
            coordinators: self.coordinators.min(1),
            faults_for: 15 * SECOND,
            brief_max: 4 * SECOND,
            // Only a cluster of this release can create the namespace before the faults.
            auto_rebalance: true,
            healing_for: 60 * SECOND,
            clients: 0,
            keys: 0,
            audit_every: 0,
            ownerless: false,
            outage_every: 0,
            ..self
        }
    }
}

impl StrongMix {
    /// Returns the settings of the driver of the node with the index `member`.
    pub(crate) fn settings(&self, member: usize, has_wan: bool) -> Settings {
        let mut settings = Settings::default();
        settings.group.interpreter = &ListInterpreter;
        if self.has_stubborn_node && member == 0 {
            settings.group.election *= 5;
        }
        if let Some(splits) = self.splits {
            settings.group.retire_after = splits.retire_after;
            if splits.loads_keys {
                settings.group.load_len_min = 0;
            }
        }
        if self.past.is_some_and(|past| past.etcd_clients > 0) {
            settings.group.entry_len_max = ETCD_ENTRY_LEN;
        }
        if self.tiny_limits {
            settings.jobs_max = 2;
            settings.group.step_work = 2 * ringwood_strong::program::ROW_WORK;
            settings.group.batch_len_max = 4096;
            settings.group.message_len_max = 512;
            settings.group.backlog_len_max = 4096;
            settings.group.history_min = Duration::from_millis(200);
            settings.group.snapshots_max = 1;
        }
        // Each chunk of a snapshot takes a round trip, so the smallest ones are too slow for a WAN.
        if self.tiny_limits && has_wan {
            settings.group.batch_len_max = 8192;
            settings.group.message_len_max = 4096;
            settings.group.snapshots_max = 2;
        }
        // So does each import of a split, and the idempotency records alone fill hundreds of them.
        if self.tiny_limits && self.splits.is_some() {
            settings.group.message_len_max = if has_wan { 64 << 10 } else { 8 << 10 };
            settings.group.batch_len_max = 2 * settings.group.message_len_max;
        }
        settings
    }
}
