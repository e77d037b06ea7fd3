//! The state machine of one node in the bootstrap election.

use alloc::vec::Vec;
use core::time::Duration;

use ringwood_types::{NodeId, PartitionCount, Time};

use super::injected_bugs::{Plant, Planted};
use super::record::{Phase, Record, Status};
use crate::topology::NewNode;

/// How long a peer counts as present after its last status. Safety does not depend on it.
const STATUS_LIFETIME: Duration = Duration::from_secs(15);
/// How long a node listens for the members of an existing cluster before it founds a small one. A
/// member pauses for at most 2 s between two attempts to connect to a missing peer.
const LISTENING_TIME: Duration = Duration::from_secs(3);
/// A quorum of this many nodes founds a cluster without listening first. The loss of so many disks
/// exceeds what a cluster with the default of three replicas tolerates.
const QUORUM_WITHOUT_LISTENING: u32 = 3;

/// The result of polling one address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// No authenticated node has responded.
    Silent,
    /// The address is this node's own.
    Own,
    /// A node without a cluster has responded.
    Empty(Status),
    /// A member of a cluster has responded.
    Member,
}

/// The results of polling all addresses of one seed.
///
/// A host name may list each node once in each address family, so the families are counted apart.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Seed {
    /// One answer for each IPv4 address.
    pub v4: Vec<Answer>,
    /// One answer for each IPv6 address.
    pub v6: Vec<Answer>,
}

/// The condition that a node is waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// More nodes must appear. Holds the number in sight, including this node.
    Nodes(usize),
    /// Enough nodes are in sight, but they do not cover a majority of the seeds.
    Seeds,
    /// The node has voted for this candidate, which is out of sight.
    Candidate(NodeId),
    /// The election is in progress.
    Votes,
    /// A cluster exists, and the node must reach one of its members.
    Member,
    /// A first node waits for an empty node that asks to join, or for a call from a member.
    Evidence,
}

/// One node's part in the bootstrap election.
///
/// The caller repeats these steps until the phase is [`Phase::Founding`] or a cluster has admitted
/// the node. It passes the polls of other nodes to [`Self::on_poll`] at any time, and reports the
/// connection attempts of members with [`Self::on_call`].
///
/// 1. Send [`Self::status`] to every address of every seed, and wait for each answer or timeout.
/// 2. Pass the answers to [`Self::on_round`].
/// 3. If that returns a record, make it durable and then call [`Self::on_stored`].
#[derive(Debug)]
pub struct Election {
    node: NewNode,
    expect: u32,
    partitions: PartitionCount,
    /// INVARIANT bootstrap-3: only `on_stored` changes this.
    record: Record,
    /// The latest status of each other node, with the time of its arrival.
    peers: Vec<(Time, Status)>,
    /// Whether other nodes poll this one. Its voters must be able to find a founder.
    is_seed: bool,
    /// Whether this is a first node, which has no seeds.
    is_first: bool,
    listening_time: Duration,
    /// The time of the first round.
    started_at: Option<Time>,
    /// The time at which a member last tried to connect, unless that is long ago.
    called_at: Option<Time>,
    /// The peers in sight that only join, each with the time of its first poll.
    joiners: Vec<(NodeId, Time)>,
    planted: Planted,
}

impl Election {
    /// Resumes the election from a durable record, whose ids `node` must carry. With an `expect` of
    /// 0, the node only looks for a cluster to join.
    #[must_use]
    pub fn new(node: NewNode, expect: u32, record: Record) -> Self {
        debug_assert_eq!((node.id, node.start), (record.id, record.start));
        Self {
            node,
            expect,
            partitions: PartitionCount::DEFAULT,
            record,
            peers: Vec::new(),
            is_seed: false,
            is_first: false,
            listening_time: LISTENING_TIME,
            started_at: None,
            called_at: None,
            joiners: Vec::new(),
            planted: Planted::default(),
        }
    }

    /// Like [`Self::new`], for a first node: a node without seeds, which other nodes join.
    #[must_use]
    pub fn of_first_node(node: NewNode, record: Record) -> Self {
        Self {
            is_first: true,
            ..Self::new(node, 1, record)
        }
    }

    /// Sets how long the node listens for members before it founds a cluster of one or two nodes.
    /// The default is 3 s.
    #[must_use]
    pub const fn with_listening_time(mut self, time: Duration) -> Self {
        self.listening_time = time;
        self
    }

    /// Sets the number of partitions of the cluster to be founded, in place of the default.
    #[must_use]
    pub const fn with_partitions(mut self, partitions: PartitionCount) -> Self {
        self.partitions = partitions;
        self
    }

    /// Injects a bug.
    #[cfg(feature = "plant")]
    #[must_use]
    pub fn planted(mut self, defect: Plant) -> Self {
        self.planted = Planted::new(defect);
        self
    }

    /// Returns the durable record.
    #[must_use]
    pub const fn record(&self) -> &Record {
        &self.record
    }

    /// Returns the status to send to other nodes.
    #[must_use]
    pub fn status(&self) -> Status {
        Status {
            node: self.node.clone(),
            expect: self.expect,
            attempt: self.record.attempt,
            phase: self.record.phase.clone(),
            partitions: self.partitions,
        }
    }

    /// Handles a poll from an authenticated node, and returns the response.
    pub fn on_poll(&mut self, now: Time, from: Status) -> Status {
        self.is_seed = true;
        let id = from.node.id;
        if from.expect == 0 && !self.joiners.iter().any(|(known, _)| *known == id) {
            self.joiners.push((id, now));
        }
        self.observe(now, from);
        self.status()
    }

    /// Records that a member of a cluster has tried to connect. Such a call is not authenticated,
    /// so it only delays a founding. The caller must poll that member and pass on its answer.
    pub fn on_call(&mut self, now: Time) {
        if !self.planted.has(Plant::CallIgnored) {
            self.called_at = Some(now);
        }
    }

    /// Handles the answers of a complete round. Returns the next record, if it has changed.
    #[must_use]
    pub fn on_round(&mut self, now: Time, seeds: &[Seed]) -> Option<Record> {
        self.forget_silent_peers(now);
        let listened = now.since(*self.started_at.get_or_insert(now));
        let mut has_member = false;
        for answer in seeds.iter().flat_map(|seed| seed.v4.iter().chain(&seed.v6)) {
            match answer {
                Answer::Silent => {}
                Answer::Own => self.is_seed = true,
                Answer::Empty(status) => self.observe(now, status.clone()),
                Answer::Member => has_member = !self.planted.has(Plant::MemberIgnored),
            }
        }
        let mut next = self.record.clone();
        match self.record.phase {
            Phase::Founding { .. } | Phase::Joining {} => {}
            // INVARIANT bootstrap-2
            _ if has_member => next.phase = Phase::Joining {},
            _ if self.expect == 0 || self.has_heard_of_cluster() => {}
            Phase::Undecided {} if self.is_first => {
                if self.has_patient_joiner() {
                    next.phase = Phase::Founding { voters: Vec::new() };
                }
            }
            // The vote was cast before a restart with other settings, and is still binding.
            Phase::Voted { .. } if self.is_first => {}
            _ if self.expect < QUORUM_WITHOUT_LISTENING && listened < self.listening_time => {}
            Phase::Undecided {} => next.phase = self.vote(seeds),
            Phase::Voted { candidate, .. } if candidate == self.node.id => {
                self.campaign(seeds, &mut next);
            }
            Phase::Voted { candidate, attempt } => {
                if self.is_released(candidate, attempt) {
                    next.phase = self.vote(seeds);
                }
            }
        }
        (next != self.record).then_some(next)
    }

    /// Adopts the record from [`Self::on_round`], which must be durable.
    pub fn on_stored(&mut self, record: Record) {
        self.record = record;
    }

    /// Returns the condition that the node is waiting for after the round with these answers.
    #[must_use]
    pub fn wait(&self, seeds: &[Seed]) -> Wait {
        let present: Vec<&Status> = self.electors().collect();
        match self.record.phase {
            Phase::Joining {} => Wait::Member,
            _ if self.expect == 0 || self.has_heard_of_cluster() => Wait::Member,
            _ if self.is_first => Wait::Evidence,
            Phase::Voted { candidate, .. }
                if candidate != self.node.id && self.peer(candidate).is_none() =>
            {
                Wait::Candidate(candidate)
            }
            _ if self.is_quorum(&present, seeds) => Wait::Votes,
            _ if self.are_enough(&present) => Wait::Seeds,
            _ => Wait::Nodes(present.len() + 1),
        }
    }

    fn forget_silent_peers(&mut self, now: Time) {
        let is_recent = |at: &Time| now.since(*at) < STATUS_LIFETIME;
        self.called_at = self.called_at.filter(is_recent);
        self.peers.retain(|(at, _)| is_recent(at));
        let peers = &self.peers;
        (self.joiners).retain(|(id, _)| peers.iter().any(|(_, peer)| peer.node.id == *id));
    }

    /// INVARIANT bootstrap-4: returns whether an empty node has asked to join for the listening
    /// time. One poll proves nothing, because that node may find a member through another seed.
    fn has_patient_joiner(&self) -> bool {
        let required = match self.planted.has(Plant::ListeningSkipped) {
            true => Duration::ZERO,
            false => self.listening_time,
        };
        let is_patient = |&(id, first): &(NodeId, Time)| {
            let mut peers = self.peers.iter();
            peers.any(|(last, peer)| peer.node.id == id && last.since(first) >= required)
        };
        self.joiners.iter().any(is_patient) || self.planted.has(Plant::FirstNodeFoundsAlone)
    }

    /// Records a status. It replaces any other with the same id, name or address, because a
    /// topology cannot hold both. The other is usually the same machine before it lost its disk.
    fn observe(&mut self, now: Time, status: Status) {
        let by_id = self.planted.has(Plant::WipedNodeCountedTwice);
        let new = &status.node;
        let is_same = |known: &NewNode| {
            known.id == new.id
                || !by_id && (known.name == new.name || known.peer_address == new.peer_address)
        };
        if !is_same(&self.node) {
            self.peers.retain(|(_, known)| !is_same(&known.node));
            self.peers.push((now, status));
        }
    }

    /// Chooses the phase of a node that is free to vote.
    fn vote(&self, seeds: &[Seed]) -> Phase {
        let present: Vec<&Status> = self.electors().collect();
        let (candidate, attempt) = match self.lowest_candidate() {
            Some(other) => (other.node.id, other.attempt),
            None if self.is_seed && self.is_quorum(&present, seeds) => {
                (self.node.id, self.record.attempt)
            }
            None => return Phase::Undecided {},
        };
        Phase::Voted { candidate, attempt }
    }

    /// Lets a candidate win or withdraw.
    fn campaign(&self, seeds: &[Seed], next: &mut Record) {
        // The votes of an earlier attempt have been released, and may count for another candidate.
        let is_voter = |peer: &&Status| peer.phase == self.record.phase;
        let voters: Vec<&Status> = self.electors().filter(is_voter).collect();
        let rival = self.lowest_candidate();
        if self.is_quorum(&voters, seeds) {
            let voters = voters.iter().map(|voter| voter.node.clone()).collect();
            next.phase = Phase::Founding { voters };
        } else if rival.is_some_and(|rival| rival.node.id < self.node.id)
            && !self.planted.has(Plant::NoWithdrawal)
        {
            next.attempt += 1;
            next.phase = self.vote(seeds);
        }
    }

    /// INVARIANT bootstrap-1: a vote ends only when its candidate has durably withdrawn. A
    /// candidate that is out of sight may have counted the vote and founded the cluster.
    fn is_released(&self, candidate: NodeId, attempt: u64) -> bool {
        match self.peer(candidate) {
            Some(status) => status.attempt > attempt,
            None => self.planted.has(Plant::VoteTakenBack),
        }
    }

    /// Returns whether this node and `others` form a quorum.
    fn is_quorum(&self, others: &[&Status], seeds: &[Seed]) -> bool {
        let is_included = |answer: &Answer| match answer {
            Answer::Own => true,
            Answer::Empty(status) => others.iter().any(|one| one.node.id == status.node.id),
            Answer::Silent | Answer::Member => false,
        };
        let is_covered = |seed: &Seed| {
            holds_for_most(&seed.v4, is_included) || holds_for_most(&seed.v6, is_included)
        };
        self.are_enough(others)
            && (holds_for_most(seeds, is_covered) || self.planted.has(Plant::SeedMajorityIgnored))
    }

    fn are_enough(&self, others: &[&Status]) -> bool {
        u32::try_from(others.len() + 1).is_ok_and(|count| count >= self.expect)
    }

    /// Returns whether a member has called, or a peer in sight knows of a cluster. This is not
    /// stored, so that the node is free again if an operator empties that peer's disk.
    fn has_heard_of_cluster(&self) -> bool {
        let mut phases = self.peers.iter().map(|(_, peer)| &peer.phase);
        self.called_at.is_some()
            || phases.any(|phase| matches!(phase, Phase::Founding { .. } | Phase::Joining {}))
    }

    fn lowest_candidate(&self) -> Option<&Status> {
        let candidates = self.electors().filter(|peer| peer.is_candidate());
        candidates.min_by_key(|peer| peer.node.id)
    }

    /// Returns the peers in sight that expect the same numbers of nodes and partitions.
    fn electors(&self) -> impl Iterator<Item = &Status> {
        let peers = self.peers.iter().map(|(_, peer)| peer);
        peers.filter(|peer| (peer.expect, peer.partitions) == (self.expect, self.partitions))
    }

    fn peer(&self, id: NodeId) -> Option<&Status> {
        let mut peers = self.peers.iter().map(|(_, peer)| peer);
        peers.find(|peer| peer.node.id == id)
    }
}

fn holds_for_most<T>(items: &[T], condition: impl Fn(&T) -> bool) -> bool {
    2 * items.iter().filter(|item| condition(item)).count() > items.len()
}

#[cfg(test)]
mod tests {
    use alloc::string::{String, ToString};
    use alloc::vec;

    use ringwood_wire::Encoded;

    use super::*;

    fn node(id: u64) -> NewNode {
        NewNode {
            id: NodeId::new(id),
            name: id.to_string(),
            peer_address: id.to_string(),
            client_address: String::new(),
            zone: String::new(),
            region: alloc::string::String::new(),
            weight: 100,
            start: 0,
        }
    }

    fn undecided(id: u64, partitions: u32) -> Election {
        Election::new(node(id), 2, Record::new(NodeId::new(id), 0))
            .with_partitions(PartitionCount::new(partitions).unwrap())
            .with_listening_time(Duration::ZERO)
    }

    fn second(number: u64) -> Time {
        Time::ZERO.after(Duration::from_secs(number))
    }

    #[test]
    fn bootstrap_4_single_polls_of_several_joiners_do_not_found_a_cluster() {
        let joiner = |id| Election::new(node(id), 0, Record::new(NodeId::new(id), 0)).status();
        let mut first = Election::of_first_node(node(1), Record::new(NodeId::new(1), 0));
        for (time, id, founds) in [(0, 2, false), (5, 3, false), (7, 3, false), (8, 3, true)] {
            first.on_poll(second(time), joiner(id));
            assert_eq!(first.on_round(second(time), &[]).is_some(), founds);
        }
    }

    #[test]
    fn quorum_of_one_listens_for_members_before_it_votes() {
        let v4 = vec![Answer::Own];
        let seeds = [Seed { v4, v6: vec![] }];
        for is_called in [false, true] {
            let mut election = Election::new(node(1), 1, Record::new(NodeId::new(1), 0));
            assert_eq!(election.on_round(second(0), &seeds), None);
            if is_called {
                election.on_call(second(2));
            }
            assert_eq!(election.on_round(second(3), &seeds).is_none(), is_called);
        }
    }

    #[test]
    fn node_with_another_partition_count_does_not_count() {
        for (theirs, wait) in [(256, Wait::Nodes(1)), (16, Wait::Votes)] {
            let mut election = undecided(1, 16);
            let v4 = vec![Answer::Own, Answer::Empty(undecided(2, theirs).status())];
            let seeds = [Seed { v4, v6: vec![] }];
            let has_voted = election.on_round(Time::ZERO, &seeds).is_some();
            assert_eq!(election.wait(&seeds), wait);
            assert_eq!(has_voted, wait == Wait::Votes);
        }
    }

    #[test]
    fn status_carries_only_a_partition_count_that_is_not_the_default() {
        let [usual, other] = [256, 16].map(|count| undecided(1, count).status());
        let version_3 = [node(1).to_vec(), 2_u32.to_vec(), vec![0, 1]].concat();
        assert_eq!(usual.to_vec(), version_3);
        assert_eq!(Status::decode(&version_3), Ok(usual));
        assert_eq!(Status::decode(&other.to_vec()), Ok(other));
        assert!(Status::decode(&[version_3, 256_u32.to_vec()].concat()).is_err());
    }

    /// The simulator rarely reaches a second candidacy with a late vote for the first.
    #[test]
    fn bootstrap_1_vote_for_a_withdrawn_candidacy_does_not_count() {
        let candidate = NodeId::new(1);
        let record = Record {
            attempt: 1,
            phase: Phase::Voted {
                candidate,
                attempt: 1,
            },
            ..Record::new(candidate, 0)
        };
        let mut election = Election::new(node(1), 2, record).with_listening_time(Duration::ZERO);
        let founding = Phase::Founding {
            voters: vec![node(2)],
        };
        for (attempt, next) in [(0, None), (1, Some(founding))] {
            let voter = Status {
                node: node(2),
                expect: 2,
                attempt: 0,
                phase: Phase::Voted { candidate, attempt },
                partitions: PartitionCount::DEFAULT,
            };
            let v4 = vec![Answer::Own, Answer::Empty(voter)];
            let record = election.on_round(Time::ZERO, &[Seed { v4, v6: vec![] }]);
            assert_eq!(record.map(|record| record.phase), next);
        }
    }
}
