//! Leader election, with PreVote and CheckQuorum.

use super::super::config::MemberId;
use super::super::entry::Payload;
use super::super::index::{Index, Term};
use super::super::injected_bugs::Plant;
use super::super::message::Body;
use super::{RaftNode, RoleState};
use crate::injection::invariant;

impl<M: MemberId> RaftNode<M> {
    pub(super) fn reset_election_timer(&mut self) {
        let timeout = self.tuning.election + self.random.shorter_than(self.tuning.election);
        self.election_at = self.now.after(timeout);
    }

    pub(super) fn may_campaign(&self) -> bool {
        self.log.last() >= self.hard.stands_from
            && self.configurations.may_campaign(self.id, self.hard.commit)
    }

    /// Returns whether this node is the leader or has heard from it within the election timeout.
    pub(super) fn has_live_leader(&self) -> bool {
        let lately = |heard| self.now.since(heard) < self.tuning.election;
        match self.role {
            RoleState::Leader => true,
            _ => self.leader.is_some() && self.leader_heard.is_some_and(lately),
        }
    }

    /// CheckQuorum: returns whether a quorum responded within the election timeout, and schedules
    /// the next check.
    pub(super) fn check_quorum(&mut self) -> bool {
        self.quorum_check_at = self.now.after(self.tuning.election);
        self.has_quorum(|node| self.is_recently_active(node))
    }

    /// On the leader, returns whether `node` responded within the election timeout.
    pub(super) fn is_recently_active(&self, node: M) -> bool {
        let lately = |heard| self.now.since(heard) <= self.tuning.election;
        node == self.id || self.peers.get(&node).is_some_and(|peer| lately(peer.heard))
    }

    /// Becomes a follower, in a later term or in this one.
    pub(super) fn become_follower(&mut self, term: Term, leader: Option<M>) {
        if term > self.hard.term {
            self.hard.term = term;
            self.hard.vote = None;
            self.hard_changed();
        }
        self.role = RoleState::Follower;
        self.leader = leader;
        self.transfer = None;
        self.votes.clear();
        self.peers.clear();
        self.refuse_reads();
        self.reset_election_timer();
    }

    pub(super) fn on_leader_contact(&mut self, from: M) {
        invariant!(
            self.planted,
            self.role != RoleState::Leader,
            "raft-1: a leader follows no other leader of its term"
        );
        if self.role != RoleState::Follower || self.leader != Some(from) {
            self.become_follower(self.hard.term, Some(from));
        }
        self.leader_heard = Some(self.now);
        self.reset_election_timer();
    }

    /// Starts an election or, if `pre` is set, a pre-vote.
    pub(super) fn campaign(&mut self, pre: bool, force: bool) {
        self.reset_election_timer();
        if !self.may_campaign() {
            return;
        }
        self.leader = None;
        self.votes.clear();
        let term = self.hard.term.next();
        if pre {
            self.role = RoleState::PreCandidate;
            self.votes.insert(self.id, true);
        } else {
            self.role = RoleState::Candidate;
            self.hard.term = term;
            self.hard.vote = Some(self.id);
            self.hard_changed();
            if self.planted.has(Plant::OwnVoteAtOnce) {
                self.votes.insert(self.id, true);
            }
        }
        let (last_index, last_term) = (self.log.last(), self.log.last_term());
        for to in self.others() {
            let body = Body::Vote {
                pre,
                last_index,
                last_term,
                force,
            };
            self.send_after_persist(to, term, body);
        }
        self.count_votes();
    }

    pub(super) fn on_vote_request(&mut self, from: M, term: Term, pre: bool, last: (Term, Index)) {
        let free = if pre {
            term > self.hard.term
        } else {
            match self.hard.vote {
                Some(other) => other == from,
                None => self.leader.is_none(),
            }
        };
        let complete = last >= (self.log.last_term(), self.log.last());
        let granted = free && (complete || self.planted.has(Plant::VoteWithoutComparing));
        if granted && !pre {
            self.hard.vote = Some(from);
            self.hard_changed();
            self.reset_election_timer();
        }
        let term = if granted { term } else { self.hard.term };
        self.send_after_persist(from, term, Body::VoteReply { pre, granted });
    }

    pub(super) fn on_vote_response(&mut self, from: M, pre: bool, granted: bool) {
        let asked = match self.role {
            RoleState::PreCandidate => pre,
            RoleState::Candidate => !pre,
            RoleState::Follower | RoleState::Leader => false,
        };
        if asked {
            self.votes.insert(from, granted);
            self.count_votes();
        }
    }

    /// ORDER: a candidate's own vote counts when it is durable.
    pub(super) fn count_own_vote(&mut self) {
        if self.durable_term == self.hard.term {
            self.votes.insert(self.id, true);
            self.count_votes();
        }
    }

    /// Handles `TimeoutNow`: starts an election without a pre-vote.
    pub(super) fn on_timeout_now(&mut self) {
        if self.role == RoleState::Follower {
            self.campaign(false, true);
        }
    }

    fn count_votes(&mut self) {
        let won = self.has_quorum(|node| self.votes.get(&node) == Some(&true));
        let lost = (self.members()).blocks_quorum(|node| self.votes.get(&node) == Some(&false));
        match self.role {
            RoleState::PreCandidate if won => self.campaign(false, false),
            RoleState::Candidate if won => self.become_leader(),
            RoleState::PreCandidate | RoleState::Candidate if lost => {
                self.become_follower(self.hard.term, None)
            }
            _ => {}
        }
    }

    fn become_leader(&mut self) {
        invariant!(
            self.planted,
            self.hard.vote == Some(self.id),
            "raft-1: a leader has voted for itself in its term"
        );
        self.role = RoleState::Leader;
        self.leader = Some(self.id);
        self.peers.clear();
        self.quorum_check_at = self.now.after(self.tuning.election);
        // INVARIANT raft-3: the leader must commit an entry of its own term to learn the commit
        // index.
        self.append(Payload::Empty);
        self.heartbeat();
    }
}
