//! A machine in the bootstrap simulation: its disk, and the process that runs on it.

use ringwood_control::bootstrap::{Answer, Election, Phase, Record, Status};
use ringwood_control::topology::NewNode;
use ringwood_env::{Random, SeededRandom};
use ringwood_protocol::Time;
use ringwood_types::NodeId;

/// A machine. Its index is its name and its address, and survives the loss of its disk.
pub(super) struct Machine {
    index: usize,
    is_running: bool,
    /// The durable record.
    record: Option<Record>,
    /// The cluster to which the machine's store belongs.
    pub(super) cluster: Option<usize>,
    /// The process, while it runs without a cluster.
    pub(super) process: Option<Process>,
}

/// The volatile state of a node without a cluster.
pub(super) struct Process {
    pub(super) election: Election,
    /// Identifies the round or the write that the process is waiting for.
    pub(super) step: u64,
    /// The answer of each seed in the latest round.
    pub(super) answers: Vec<Answer>,
    /// The record that is being written.
    pub(super) writing: Option<Record>,
}

impl Process {
    pub(super) const fn new(election: Election) -> Self {
        Self {
            election,
            step: 0,
            answers: Vec::new(),
            writing: None,
        }
    }
}

impl Machine {
    pub(super) const fn new(index: usize) -> Self {
        Self {
            index,
            is_running: false,
            record: None,
            cluster: None,
            process: None,
        }
    }

    /// Starts the machine if it is stopped. Returns the inputs of its election unless it is a member.
    pub(super) fn start(&mut self, random: &SeededRandom) -> Option<(NewNode, Record)> {
        if std::mem::replace(&mut self.is_running, true) || self.cluster.is_some() {
            return None;
        }
        let draw = || Record::new(NodeId::new(random.next_u64()), random.next_u64());
        let record = self.record.get_or_insert_with(draw).clone();
        let node = NewNode {
            id: record.id,
            name: self.index.to_string(),
            peer_address: self.index.to_string(),
            client_address: String::new(),
            zone: String::new(),
            region: String::new(),
            weight: 100,
            start: record.start,
        };
        Some((node, record))
    }

    pub(super) const fn is_running_member(&self) -> bool {
        self.is_running && self.cluster.is_some()
    }

    pub(super) fn stop(&mut self) {
        (self.is_running, self.process) = (false, None);
    }

    /// Empties the disk. Returns whether other machines may hold votes for it.
    pub(super) fn wipe(&mut self) -> bool {
        self.cluster = None;
        self.record.take().is_some_and(|record| match record.phase {
            Phase::Voted { candidate, .. } if candidate == record.id => true,
            Phase::Founding { .. } => true,
            _ => record.attempt > 0,
        })
    }

    pub(super) fn persist(&mut self, record: Record) {
        self.record = Some(record);
    }

    pub(super) fn become_member(&mut self, cluster: usize) {
        (self.cluster, self.process) = (Some(cluster), None);
    }

    /// Returns the answer to a poll. A founder does not respond while it creates its store.
    pub(super) fn answer(&mut self, now: Time, from: Status) -> Option<Answer> {
        let Some(Process { election, .. }) = &mut self.process else {
            return self.is_running.then_some(Answer::Member);
        };
        let is_founding = matches!(election.record().phase, Phase::Founding { .. });
        (!is_founding).then(|| Answer::Empty(election.on_poll(now, from)))
    }
}

/// Returns the index of the machine that `node` describes.
pub(super) fn index_of(node: &NewNode) -> usize {
    node.name.parse().expect("names are indexes")
}
