//! The inputs, effects and settings of the driver.

use std::collections::BTreeMap;
use std::time::Duration;

use ringwood_control::region::RegionId;
use ringwood_control::topology::{Command, GroupId, GroupView};
use ringwood_lsm::{Durability, Ticket};
use ringwood_protocol::Time;
use ringwood_protocol::scheduling::Work;
use ringwood_types::{NamespaceId, NodeId};
use ringwood_wire::Kind;

use crate::client::{Layout, Outcome, Request};
use crate::group;
use crate::message::Frame;
use crate::model::{ShardId, Sharding};

/// The number that the caller gave a request, below 2^63. The caller never reuses one, in any lane.
pub type ClientId = u64;

/// A validated request of a client of this node.
#[derive(Debug)]
pub struct ClientRequest {
    /// Identifies the request in its reply.
    pub id: ClientId,
    /// The namespace.
    pub layout: Layout,
    /// The result of [`Layout::home_of`] for the request.
    pub home: ShardId,
    /// The request.
    pub request: Request,
    /// The durability of a write. Only a group with a single member honours a buffered one.
    pub durability: Durability,
    /// The reply comes by this time, or a few milliseconds later.
    pub deadline: Time,
    /// Whether the request waits for a shard that has long had no leader.
    pub on_outage: OnOutage,
}

/// The treatment of a request whose shard has long had no leader. Every request waits out an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnOutage {
    /// The request waits until its deadline.
    Wait,
    /// The request soon fails without effect.
    Refuse,
}

impl ClientRequest {
    /// Returns the group in whose [lane](super::lane_of) the request should start. Any other lane has
    /// to pass it on.
    #[must_use]
    #[inline]
    pub const fn group(&self) -> GroupId {
        GroupId {
            namespace: self.layout.namespace,
            shard: self.home.get(),
        }
    }

    /// Returns whether the request can change keys or leases.
    #[must_use]
    pub fn is_write(&self) -> bool {
        match &self.request {
            Request::Transact(transaction) => !transaction.is_read_only(),
            Request::Lock(_) => true,
            _ => false,
        }
    }

    /// Returns the approximate size of the keys and values that the request holds, in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        match &self.request {
            Request::Transact(transaction) => transaction.size(),
            Request::Lock(lock) => lock.key.len() + lock.value.len(),
            Request::Get { key, .. } => key.len(),
            Request::Load { step, .. } => step.size(),
            Request::Queue { request, .. } => request.size(),
            _ => 0,
        }
    }
}

/// An event for the driver. `Frame`, `Disconnected` and `Drain` concern the whole node, and go to any
/// one lane.
#[derive(Debug)]
pub enum Input {
    /// Run a request. Answered by one [`Effect::Reply`], unless it is cancelled first.
    Request(ClientRequest),
    /// The caller has stopped waiting for a request. A write may still be applied.
    Cancel(ClientId),
    /// A frame has arrived. It may be late or repeated. The caller itself passes on an
    /// [`Envelope`](crate::message::Envelope) for another node.
    Frame {
        /// The sender, which the caller must have authenticated.
        from: NodeId,
        /// The kind of the peer message.
        kind: Kind,
        /// Its body.
        payload: Vec<u8>,
    },
    /// A connection from this peer has ended, so its process may have died. Requests for it wait
    /// until its next frame.
    Disconnected(NodeId),
    /// The ticket of the latest [`Effect::Write`] has completed.
    Written(Result<(), ringwood_lsm::Error>),
    /// The job of an [`Effect::Run`] has ended.
    JobDone(JobResult),
    /// A job runs at a low priority. This goes to its lane, before its result.
    JobDemoted(Demotion),
    /// The node is about to stop, so other nodes should lead its groups.
    Drain,
    /// The process has been paused. The callers of the running writes may have given up and written
    /// again through another node, so these writes get no further attempt.
    Paused,
}

/// Work for the driver's owner.
#[derive(Debug)]
pub enum Effect {
    /// A request has ended.
    Reply {
        /// The id of the request.
        id: ClientId,
        /// Its result.
        outcome: Outcome,
    },
    /// Send a one-way peer message. It may be lost.
    Send(Frame),
    /// Wait for a batch that the driver has submitted, and report it with [`Input::Written`]. There
    /// is at most one at a time.
    Write(Ticket),
    /// Run a job on a thread that may wait for the disk, and report it with [`Input::JobDone`].
    Run(Job),
    /// Propose a command to the metadata group. It is proposed again until the view reflects it.
    Propose(Command),
}

/// A read that may wait for the disk.
#[derive(Debug)]
pub struct Job {
    pub(super) group: GroupId,
    pub(super) job: group::Job,
    /// When the job was queued, or when it started once it runs.
    pub(super) since: Time,
    pub(super) is_demoted: bool,
}

/// The result of [`Job::demote`].
#[derive(Debug)]
pub struct Demotion {
    pub(super) started: Time,
    pub(super) length: group::Length,
}

/// The result of a [`Job`].
#[derive(Debug)]
pub struct JobResult {
    pub(super) group: GroupId,
    pub(super) result: group::JobResult,
    pub(super) is_demoted: bool,
    pub(super) started: Time,
    pub(super) length: group::Length,
}

impl JobResult {
    /// Returns the group that has started the job.
    #[must_use]
    pub const fn group(&self) -> GroupId {
        self.group
    }
}

impl Job {
    /// Describes the job to the scheduler, if it is of the bulk class. The replica decides that,
    /// because only the data shows whether a command is large.
    #[must_use]
    pub fn bulk_work(&self) -> Option<Work> {
        (self.job.is_bulk).then(|| Work::bulk(self.group.namespace).for_peer())
    }

    /// Prepares the job for a thread of low priority, where its delay says nothing about the disk.
    /// Returns `None` if short requests wait for the job, so that it must keep its priority.
    #[must_use]
    pub fn demote(&mut self) -> Option<Demotion> {
        self.is_demoted = self.job.is_bulk && !self.job.excludes_writes;
        self.is_demoted.then_some(Demotion {
            started: self.since,
            length: self.job.length,
        })
    }

    /// Returns the blocks for which the job waits. If there are any and the caller takes their reads, then
    /// [`run`](Self::run) does not block.
    pub const fn fetch(&mut self) -> &mut ringwood_lsm::Fetch {
        &mut self.job.fetch
    }

    /// Performs the read.
    #[must_use]
    pub fn run(self) -> JobResult {
        JobResult {
            group: self.group,
            length: self.job.length,
            is_demoted: self.is_demoted,
            result: self.job.run(),
            started: self.since,
        }
    }
}

/// The groups and the strong namespaces of the cluster.
#[derive(Clone, Debug)]
pub struct Configuration {
    /// The groups.
    pub view: GroupView,
    /// The options of their namespaces. A group whose namespace is missing here is left as it is.
    pub namespaces: BTreeMap<NamespaceId, NamespaceOptions>,
    /// The active members of the cluster. Any of them can pass on frames around a cut link.
    pub nodes: Vec<NodeId>,
    /// The region of each node. The map is empty if the cluster has only one region.
    pub regions: BTreeMap<NodeId, RegionId>,
    /// Whether this node has no peers and its data directory may be an older copy. Its groups then
    /// skip the revisions that the original may have issued.
    pub is_rolled_back: bool,
    /// Whether this node is in maintenance, so that other nodes should lead its groups.
    pub is_in_maintenance: bool,
    /// The version of the peer protocol that every member supports. It never decreases.
    pub protocol: u16,
}

/// The options that the groups of one namespace share.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamespaceOptions {
    /// The mapping from keys to shards.
    pub sharding: Sharding,
    /// How long the log is kept for watches.
    pub history: Duration,
    /// How long replaced records are kept, in milliseconds.
    pub keep_versions_ms: Option<u64>,
    /// Whether the namespace has reached its storage quota.
    pub is_quota_reached: bool,
    /// Whether a restore is filling the namespace, which is hidden. The timers of its leases then stand still.
    pub is_staged: bool,
    /// The term of the namespace in this node's catalog. A leader refuses the writes of earlier terms.
    pub term: u64,
    /// How often the namespace has gone to the trash. Each time ends the requests that wait in it.
    pub drops: u32,
}

/// The intervals and limits of the driver. All nodes of a cluster use the same intervals.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// The interval between heartbeats of nodes that share groups. Default: 100 ms.
    pub tick: Duration,
    /// A peer that is silent for this long is lost, and its groups elect other leaders. Default:
    /// 1 s.
    pub silence: Duration,
    /// A node stops leading if its engine batch takes this long, or a job twice as long. A node whose
    /// jobs wait this long to start refuses requests. Default: 2 s.
    pub stall: Duration,
    /// How long a preferred leader must be healthy before it gets its groups back. Default: 3 s.
    pub balance_delay: Duration,
    /// The number of jobs that a node runs at once. Each lane may run an equal part of this number even
    /// if other lanes use all of it. Default: 32.
    pub jobs_max: usize,
    /// The size at which the mailboxes of all lanes are full, in bytes. Default: 128 MiB.
    pub mail_len_max: usize,
    /// The settings of each group.
    pub group: group::Settings,
}

impl Settings {
    /// Returns the number of whole ticks in `duration`.
    pub(super) fn ticks(&self, duration: Duration) -> u32 {
        let ticks = duration.as_micros() / self.tick.as_micros().max(1);
        ticks.try_into().unwrap_or(u32::MAX)
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            tick: Duration::from_millis(100),
            silence: Duration::from_secs(1),
            stall: Duration::from_secs(2),
            balance_delay: Duration::from_secs(3),
            jobs_max: 32,
            mail_len_max: 128 << 20,
            group: group::Settings::default(),
        }
    }
}
