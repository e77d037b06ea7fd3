//! Read-only views of an open copy, for routing, status and tests.

use ringwood_protocol::raft::Index;
use ringwood_types::NodeId;

use super::super::interface::{Config, CopyState, FollowerStatus, Status};
use super::Replica;
use crate::log::{self, Member};
use crate::model::Error;
use crate::shard::Role;
use crate::snapshot::Outgoing;

impl Replica {
    /// Returns the leader's node, unless it has been silent for too long.
    pub(in super::super) fn leader(&self) -> Option<NodeId> {
        let is_present = self.leadership.is_some() || self.leader_heard.is_some();
        let leader = self.raft.leader().filter(|_| is_present);
        leader.map(|leader| leader.node)
    }

    /// Returns whether the copy could elect itself although it lacks an entry that the group has
    /// reported. A sole voter has every committed entry, so such a copy is from an old disk image.
    /// Without another host there is no better copy, and this one serves.
    pub(in super::super) fn is_rolled_back(&self, config: &Config) -> bool {
        self.raft.is_sole_voter()
            && self.raft.last().get() < config.group.reported_index
            && config.group.hosts != [config.me.node]
    }

    pub(in super::super) fn status(&self) -> Status {
        let (hard, members, last) = (self.hard_state(), self.raft.members(), self.raft.last());
        let (voters, learners): (Vec<_>, Vec<_>) =
            (members.all().into_iter()).partition(|&member| members.has_voter(member));
        let confirmed = |matched: Index| match &self.leadership {
            Some(leadership) if matched == Index::ZERO => leadership.inherited,
            _ => matched,
        };
        let followers = self.raft.followers().map(|follower| FollowerStatus {
            member: follower.id.host(),
            lag: last.beyond(confirmed(follower.matched)),
            is_active: follower.is_active,
            is_receiving_snapshot: (self.leadership.as_ref())
                .is_some_and(|one| one.snapshots.contains_key(&follower.id)),
        });
        Status {
            state: CopyState::Running,
            generation: self.record().generation,
            role: Some(self.raft.role()),
            term: hard.term.get(),
            leader: self.leader(),
            voters: voters.into_iter().map(Member::host).collect(),
            voter_sets: ([members.voters(), members.outgoing()].into_iter())
                .filter(|set| !set.is_empty())
                .map(|set| set.iter().map(|voter| voter.host()).collect())
                .collect(),
            learners: learners.into_iter().map(Member::host).collect(),
            last_term: self.raft.term_at(last).unwrap_or_default().get(),
            last: log::revision(last),
            commit: log::revision(hard.commit),
            applied: self.storage.shard.applied(),
            stored: log::revision(self.storage.stored()),
            floor: log::revision(self.record().floor.index),
            history_len: self.storage.history_len(),
            usage: self.storage.shard.usage(),
            past_len: self.storage.shard.past_len(),
            prepared: self.storage.shard.prepared(),
            is_resting: self.raft_deadline().is_none(),
            is_receiving_snapshot: false,
            elections_won: self.elections_won,
            requests: self.requests,
            is_coupled: self.storage.shard.is_coupled(),
            split: self.storage.shard.split_rows().clone(),
            followers: followers.collect(),
        }
    }

    pub(in super::super) fn active_learners(&self) -> impl Iterator<Item = NodeId> {
        let active = self.raft.followers().filter(|one| one.is_active);
        let learners = active.filter(|one| !self.raft.members().has_voter(one.id));
        learners.map(|one| one.id.node)
    }

    pub(in super::super) fn should_keep_leader(&self) -> bool {
        self.storage.shard.has_pins()
            || self.is_loading()
            || self
                .leadership
                .as_ref()
                .is_some_and(|one| one.snapshots.values().any(Outgoing::is_running))
            || matches!(
                self.storage.shard.standing().role,
                Role::Splitting(_) | Role::Merging { .. }
            )
    }

    pub(in super::super) fn digest(&self) -> Result<u64, Error> {
        self.storage.shard.digest()
    }
}
