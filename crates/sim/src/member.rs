//! One node: its disk, its clock, and while it is up the node itself and its part in the cluster.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use ringwood_env::faulty::{Class, CrashMode, Failure, Fault, FaultPlan, FaultyDisk};
use ringwood_env::{Clock, ManualClock, SeededRandom, UnixMillis};
use ringwood_lsm::Ticket;
use ringwood_node::{
    Cluster, ClusterParams, Deferred, Node, NodeConfig, NodeError, NodeInfo, PeerReply,
    ReplicaStatus, reset_clock,
};
use ringwood_protocol::Time;
use ringwood_protocol::topology::{Namespace, View};
use ringwood_types::{Hlc, NodeId, PartitionCount, PartitionId, Version};

use crate::queue::{MILLI, Moment};

const WALL_START: UnixMillis = 1_750_000_000_000;
const PARTITIONS: u32 = 4;

/// What a clock shows that is right.
pub(crate) const fn wall(now: Moment) -> UnixMillis {
    WALL_START + now / MILLI
}

/// Names a question of one node to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CallId(pub(crate) u64);

/// Writes of one partition that were minted together: their keys and versions.
pub(crate) type Group = (PartitionId, Vec<(u64, Version)>);

/// One node.
pub(crate) struct Member {
    pub(crate) site: NodeInfo,
    pub(crate) up: Option<Up>,
    /// Nobody has it in a cluster, nor wants it in one.
    pub(crate) is_spare: bool,
    /// What it is on its way in as, while no cluster has taken it.
    pub(crate) newcomer: Option<Newcomer>,
    /// Goes up at each start: what was meant for an earlier life finds nobody.
    pub(crate) life: u64,
    pub(crate) paused_until: Moment,
    pub(crate) disk_is_slow: bool,
    /// Bits of its tables have flipped.
    pub(crate) is_rotten: bool,
    /// Its disk fails, until the machine is started again.
    pub(crate) disk_fails: bool,
    /// Its disk was full, rotten or failing, or a record spoiled, at some time: otherwise nothing may fail there.
    pub(crate) may_fail: bool,
    /// By how much its wall clock has leapt.
    pub(crate) leap_ms: i64,
    /// Its disk, or a copy of that, may know a time that has not come: that is taken back at each start.
    pub(crate) was_far_ahead: bool,
    /// Its wall clock was wrong at some time, or it has started more often than seconds have passed.
    pub(crate) was_off_time: bool,
    /// The generations of its starts, and how many of them were before it got this disk.
    generations: Vec<u64>,
    on_other_disks: usize,
    /// What it has last told others of each partition that it still has, from this disk.
    pub(crate) said: BTreeMap<PartitionId, ReplicaStatus>,
    /// The latest time of its own that it has given to a write and answered, from this disk.
    pub(crate) minted_up_to: Hlc,
    /// Groups that it has minted and not answered.
    pub(crate) minted_groups: BTreeMap<CallId, Group>,
    /// What waits for the disk.
    pub(crate) persisting: Vec<(Ticket, Waiting)>,
    pub(crate) disk_is_busy: bool,
    disk: FaultyDisk,
    /// As it was once.
    copy: Option<FaultyDisk>,
    clock: Arc<ManualClock>,
    /// Of its wall clock, in milliseconds, from `WALL_START` on.
    skew_ms: u64,
    shown: Moment,
    config: NodeConfig,
}

/// A node that runs.
pub(crate) struct Up {
    pub(crate) node: Node,
    pub(crate) cluster: Cluster,
    /// What has been decided and has not reached the node yet.
    pub(crate) news: News,
    /// When its part in the cluster is woken next.
    pub(crate) wakes: Option<Moment>,
}

/// What a cluster is: of several views the last is enough.
#[derive(Default)]
pub(crate) struct News {
    pub(crate) view: Option<Arc<View>>,
    pub(crate) namespaces: Option<Vec<Namespace>>,
}

/// A node without a cluster.
#[derive(Clone, Copy)]
pub(crate) struct Newcomer {
    pub(crate) id: NodeId,
    pub(crate) start: u64,
}

/// What waits for a ticket.
pub(crate) enum Waiting {
    /// This answer, to this call of that member.
    Reply(CallId, usize, PeerReply),
    /// This question is asked again.
    Behind(CallId, usize, Deferred),
    /// This write of its part in the cluster.
    Cluster(u64),
}

impl Member {
    /// A node with an empty disk, which does not run.
    pub(crate) fn new(at: usize, seed: u64, skew_ms: u64, disk_is_slow: bool) -> Self {
        let disk = FaultyDisk::new(seed);
        let clock = Arc::new(ManualClock::new(WALL_START + skew_ms));
        let mut config = NodeConfig::new("store");
        config.engine.disk = Arc::new(disk.clone());
        config.engine.clock = Arc::<ManualClock>::clone(&clock);
        config.engine.random = Arc::new(SeededRandom::new(seed));
        config.engine.threads = 0;
        config.engine.memory_budget = 4 << 20;
        config.engine.log_segment_len = 1 << 20;
        config.partitions = PartitionCount::new(PARTITIONS);
        Self {
            site: NodeInfo {
                name: format!("n{at}"),
                peer_address: at.to_string(),
                client_address: format!("client-{at}"),
                zone: String::new(),
                weight: 100,
            },
            up: None,
            is_spare: true,
            newcomer: None,
            life: 0,
            paused_until: 0,
            disk_is_slow,
            is_rotten: false,
            disk_fails: false,
            may_fail: false,
            leap_ms: 0,
            was_far_ahead: false,
            was_off_time: false,
            generations: Vec::new(),
            on_other_disks: 0,
            said: BTreeMap::new(),
            minted_up_to: Hlc::ZERO,
            minted_groups: BTreeMap::new(),
            persisting: Vec::new(),
            disk_is_busy: false,
            disk,
            copy: None,
            clock,
            skew_ms,
            shown: 0,
            config,
        }
    }

    /// Comes up with what its disk has; where that is nothing, as a member of the cluster that has welcomed it, or as
    /// the first of a new one. On a disk with faults it may stay down.
    pub(crate) fn start(&mut self, now: Moment, joins: Option<ClusterParams>) {
        self.show(now);
        self.life += 1;
        self.newcomer = None;
        self.is_spare = false;
        let resets = self.was_far_ahead && self.leap_ms >= 0 && joins.is_none();
        if resets
            && self
                .unless_faulty(reset_clock(&self.config.engine))
                .is_none()
        {
            return;
        }
        if resets {
            self.minted_up_to = Hlc::ZERO;
        }
        self.config.joins = joins;
        let Some(node) = self.unless_faulty(Node::open(self.config.clone())) else {
            return;
        };
        let cluster = Cluster::open(&node, self.site.clone(), Time::from_micros(now));
        let Some(cluster) = self.unless_faulty(cluster) else {
            return;
        };
        self.was_off_time |= self.generations.last() >= Some(&(self.clock.wall() / 1000));
        self.generations.push(cluster.generation());
        self.up = Some(Up {
            node,
            cluster,
            news: News::default(),
            wakes: None,
        });
    }

    /// Loses what was not synced, in some way that a disk may.
    pub(crate) fn crash(&mut self, mode: CrashMode) {
        self.disk_fails = false;
        self.disk.set_plan(FaultPlan::default());
        self.disk.crash(mode);
        self.up = None;
        self.persisting.clear();
        self.disk_is_busy = false;
    }

    /// Has an empty disk from now on, and looks for a cluster.
    pub(crate) fn begin_anew(&mut self, seed: u64, newcomer: Newcomer) {
        self.crash(CrashMode::LoseAll);
        self.copy = None;
        self.use_disk(FaultyDisk::new(seed));
        self.life += 1;
        self.is_spare = false;
        self.newcomer = Some(newcomer);
    }

    pub(crate) fn is_copied(&self) -> bool {
        self.copy.is_some()
    }

    /// Whether it is the only one that votes: then nobody could take it in anew, and it stops with an older disk.
    pub(crate) fn votes_alone(&self) -> bool {
        self.up.as_ref().is_some_and(|up| {
            let members = up.cluster.status().members;
            members.voters().iter().eq([&up.cluster.id()])
        })
    }

    /// Makes a copy of the disk of a member, as it is after a power cut.
    pub(crate) fn copy_disk(&mut self, seed: u64) {
        if self.is_up() && !self.is_rotten {
            let copy = self.disk.image(seed);
            copy.set_capacity(None);
            copy.crash(CrashMode::LoseAll);
            self.copy = Some(copy);
        }
    }

    /// Stops, and has the disk again that was copied: the whole of it, or its files, with this seed.
    pub(crate) fn put_disk_back(&mut self, by_files: Option<u64>) {
        self.crash(CrashMode::LoseAll);
        if let Some(copy) = self.copy.take() {
            self.use_disk(by_files.map_or_else(|| copy.clone(), |seed| copy.copied(seed)));
        }
    }

    fn use_disk(&mut self, disk: FaultyDisk) {
        self.config.engine.disk = Arc::new(disk.clone());
        self.disk = disk;
        self.is_rotten = false;
        self.said.clear();
        self.minted_up_to = Hlc::ZERO;
        self.on_other_disks = self.generations.len();
    }

    /// Whether it may take a start of its own for a later one: a disk that does not know of that one numbers the next by
    /// the clock (`starts-2`), and one of the two numbers is not the right time.
    pub(crate) fn may_be_superseded_by(&self, generation: u64) -> bool {
        self.was_off_time && self.generations[..self.on_other_disks].contains(&generation)
    }

    /// Others take all room that its disk has, or give it back.
    pub(crate) fn fill_disk(&mut self, is_full: bool) {
        self.may_fail |= is_full;
        self.disk.set_capacity(is_full.then_some(0));
        if self.may_fail && !is_full {
            // As its threads would: writes may be stopped for work that has failed, and then none brings that about.
            self.work();
        }
    }

    /// One of its next writes or syncs fails, or all from that one on.
    pub(crate) fn fail_disk(&mut self, random: &SeededRandom) {
        (self.disk_fails, self.may_fail) = (true, true);
        let (on, nth) = (
            *random.pick(&[Class::Writes, Class::Syncs]),
            1 + random.below(3),
        );
        self.disk
            .set_plan(FaultPlan::fail(match random.chance(0.5) {
                true => Failure::once(on, nth, Fault::Io),
                false => Failure::for_good(on, nth, Fault::Io),
            }));
    }

    /// Writes out what is in memory, and flips a bit in some of its tables.
    pub(crate) fn rot(&mut self, random: &SeededRandom) {
        (self.is_rotten, self.may_fail) = (true, true);
        if let Some(up) = &self.up {
            self.unless_faulty(up.node.engine().flush());
        }
        for path in self.disk.paths() {
            let len = self.disk.read_file(&path).map_or(0, |bytes| bytes.len());
            if path.ends_with(".sst") && len > 0 && random.chance(0.5) {
                self.disk.flip(&path, random.index(len), 0);
            }
        }
    }

    /// What was done, unless a fault of its disk was in the way.
    pub(crate) fn unless_faulty<T>(&self, done: Result<T, impl Debug>) -> Option<T> {
        match self.may_fail {
            true => done.ok(),
            false => Some(done.expect("its disk has no faults")),
        }
    }

    pub(crate) fn is_up(&self) -> bool {
        self.up.is_some()
    }

    /// The node, if clients may ask it: it has found itself in its cluster.
    pub(crate) fn serving(&self) -> Option<&Node> {
        let node = &self.up.as_ref()?.node;
        let me = node.identity().node;
        let view = node.view()?;
        view.node(me).is_some().then_some(node)
    }

    /// Its clock shows that it is `now`.
    pub(crate) fn show(&mut self, now: Moment) {
        let passed = now.saturating_sub(self.shown);
        self.shown = self.shown.max(now);
        self.clock
            .advance_monotonic(std::time::Duration::from_micros(passed));
        let wall = wall(now) + self.skew_ms;
        self.clock
            .set_wall(wall.saturating_add_signed(self.leap_ms));
    }

    /// Does all the work in the background that there is.
    pub(crate) fn work(&self) {
        let Some(Up { node, .. }) = &self.up else {
            return;
        };
        while let Some(job) = node.engine().next_job() {
            if self.unless_faulty(node.engine().run(job)).is_none() {
                return; // it is offered again at once
            }
        }
    }
}

impl Up {
    /// Tells the node what was decided. What it cannot take stays news.
    pub(crate) fn learn(&mut self) -> Result<(), NodeError> {
        if let Some(namespaces) = &self.news.namespaces {
            self.node.namespace_admin().adopt(namespaces)?;
        }
        if let Some(view) = &self.news.view {
            self.node.placement().set_view(Arc::clone(view))?;
        }
        self.news = News::default();
        Ok(())
    }
}
