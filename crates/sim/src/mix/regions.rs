//! The configuration of a run with two regions.

use ringwood_env::SeededRandom;

use super::{Mix, NODES_MAX, StrongMix};
use crate::queue::{MILLI, Moment, SECOND};

/// The names of the sites. The first two store data, and the third only breaks ties.
pub(crate) const SITES: [&str; 3] = ["eu", "us", "tie"];
/// The number of replicas in each of the two regions.
pub(crate) const REPLICAS_PER_REGION: u8 = 3;
/// The number of nodes that both regions need together. The next node may be at the third site.
const NODES_MIN: usize = 2 * REPLICAS_PER_REGION as usize;

/// The regions of a run and the faults of the link between them.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct RegionMix {
    /// The time that a message between sites takes in addition to the normal delay.
    pub wan_delay: Moment,
    /// Mean time between cuts of the WAN; 0 for none.
    pub cut_every: Moment,
    /// Probability that a cut lasts long enough for the regions to consider each other down.
    pub long_cuts: f64,
    /// Whether the second region gets its replicas during the faults, instead of before them.
    pub grows: bool,
    /// Whether one node is at a third site, which stores no data.
    pub third_site: bool,
    /// Whether cuts of the WAN are the only fault. Every local request must then succeed.
    pub only_wan_faults: bool,
    /// Mean time between planned switchovers of the strong namespace; 0 for none.
    pub switchover_every: Moment,
    /// Whether the home of the strong namespace is stopped after the faults, and the operator fails
    /// over.
    pub fails_over: bool,
    /// The size in bytes of each node's queue for the other region during the faults, if it is small
    /// enough to overflow.
    pub queue_len_max: Option<u64>,
    /// The cluster's limit on the lag during the faults; 0 for none.
    pub max_lag_seconds: u32,
    /// The procedure that an operator runs at the end, if any.
    pub loss: Option<RegionLoss>,
}

/// A procedure for the loss of a region.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegionLoss {
    /// The second region is removed, and returns with empty disks.
    Removed,
    /// All other sites are lost, and the second region becomes a new cluster.
    Recovered,
}

impl RegionMix {
    /// Returns the site of the node with this index, as a position in [`SITES`].
    pub(crate) const fn site(&self, at: usize) -> usize {
        match self.third_site && at == NODES_MIN {
            true => 2,
            false => at % 2,
        }
    }
}

impl Mix {
    /// Returns this configuration with six to eight nodes in two regions. For a strong namespace, call
    /// [`with_strong`](Self::with_strong) first.
    #[must_use]
    pub fn with_regions(self) -> Self {
        let random = SeededRandom::new(self.seed ^ 0x7265_6769_6f6e);
        let members = NODES_MIN + random.index(3);
        let only_wan_faults = random.chance(0.25);
        let regions = RegionMix {
            wan_delay: MILLI * (5 + random.below(46)),
            cut_every: match only_wan_faults || random.chance(0.8) {
                true => 5 * SECOND + random.below(15 * SECOND),
                false => 0,
            },
            long_cuts: *random.pick(&[0.0, 0.3, 0.6]),
            grows: !only_wan_faults && random.chance(0.3),
            third_site: members > NODES_MIN && random.chance(0.5),
            only_wan_faults,
            switchover_every: *random.pick(&[0, 4, 8]) * SECOND,
            fails_over: random.chance(0.3),
            loss: *random.pick(&[None, Some(RegionLoss::Removed), Some(RegionLoss::Recovered)]),
            queue_len_max: random.chance(0.3).then(|| 200 + random.below(4000)),
            max_lag_seconds: match !only_wan_faults && random.chance(0.2) {
                true => *random.pick(&[1, 3]),
                false => 0,
            },
        };
        let base = match only_wan_faults {
            true => Self {
                drop: 0.0,
                straggle: 0.0,
                slow_disk: 0.0,
                batches: self.batches,
                streams: self.streams,
                coalesces: self.coalesces,
                ..self.without_faults()
            },
            false => self,
        };
        let strong = base.strong.map(|strong| StrongMix {
            leader_fault_every: if only_wan_faults {
                0
            } else {
                strong.leader_fault_every
            },
            has_stubborn_node: strong.has_stubborn_node && !only_wan_faults,
            rolls_back_founder: false,
            ..strong
        });
        Self {
            regions: Some(regions),
            strong,
            members,
            spares: base.spares.min(NODES_MAX - members),
            faults_for: if strong.is_some() { 25 } else { 45 } * SECOND,
            healing_for: 90 * SECOND,
            clients: if strong.is_some() {
                0
            } else {
                base.clients.max(2)
            },
            levels: base.levels.max(0.4),
            // Only a cluster of this release can have regions from its start.
            auto_rebalance: true,
            // The checks assume that each region keeps three nodes.
            reshapes: false,
            ..base
        }
    }
}
