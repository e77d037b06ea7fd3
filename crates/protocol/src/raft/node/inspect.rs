//! Read-only views of the state of a Raft node.

use super::super::config::{MemberId, Members};
use super::super::index::{Index, Term};
use super::super::interface::{Follower, HardState, Role, Status};
use super::{RaftNode, RoleState};

impl<M: MemberId> RaftNode<M> {
    /// Returns a summary of the current state. The other methods return its parts without
    /// allocating.
    #[must_use]
    pub fn status(&self) -> Status<M> {
        Status {
            role: self.role(),
            term: self.hard.term,
            leader: self.leader,
            commit: self.hard.commit,
            last: self.log.last(),
            members: self.members().clone(),
            members_are_settled: self.members_are_settled(),
            caught_up: (self.members().learners().iter().copied())
                .filter(|&node| self.has_caught_up(node))
                .collect(),
        }
    }

    /// Returns the current role.
    #[must_use]
    pub fn role(&self) -> Role {
        match self.role {
            RoleState::Follower => Role::Follower,
            RoleState::PreCandidate | RoleState::Candidate => Role::Candidate,
            RoleState::Leader => Role::Leader,
        }
    }

    /// Returns the leader, if known.
    #[must_use]
    pub fn leader(&self) -> Option<M> {
        self.leader
    }

    /// Returns the current term, vote and commit index. They may not be durable yet.
    #[must_use]
    pub fn hard_state(&self) -> HardState<M> {
        self.hard
    }

    /// Returns the index of the last log entry.
    #[must_use]
    pub fn last(&self) -> Index {
        self.log.last()
    }

    /// Returns the term of the entry at `index`, or `None` if the log in memory does not have it.
    #[must_use]
    pub fn term_at(&self, index: Index) -> Option<Term> {
        self.log.term_at(index)
    }

    /// Returns the number of [`Persist`](super::super::Persist) batches that are not durable yet.
    #[must_use]
    pub fn pending_batches(&self) -> usize {
        self.in_flight.len()
    }

    /// Returns the configuration in effect, which is the latest one in the log.
    #[must_use]
    pub fn members(&self) -> &Members<M> {
        self.configurations.newest().1
    }

    /// Returns whether this node can elect itself and commit without any other member. A new member
    /// that replays an old configuration of its own cannot.
    #[must_use]
    pub fn is_sole_voter(&self) -> bool {
        self.members().is_quorum(|node| node == self.id) && self.may_campaign()
    }

    /// On the leader, returns the progress of the other members in ascending order of their ids.
    /// Elsewhere it returns nothing.
    pub fn followers(&self) -> impl Iterator<Item = Follower<M>> {
        self.peers.iter().map(|(&id, peer)| Follower {
            id,
            matched: peer.matched,
            is_active: self.is_recently_active(id),
        })
    }
}
