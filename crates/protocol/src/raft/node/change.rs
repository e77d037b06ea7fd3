//! Configuration changes (`raft-4`) and leadership transfer.

use super::super::config::{Change, MemberId, Members};
use super::super::entry::Payload;
use super::super::index::Index;
use super::super::injected_bugs::Plant;
use super::super::message::Body;
use super::{RaftNode, RoleState};

impl<M: MemberId> RaftNode<M> {
    /// Returns whether this node is a leader that is neither handing over nor being demoted.
    #[must_use]
    pub fn accepts_proposals(&self) -> bool {
        self.role == RoleState::Leader
            && self.transfer.is_none()
            && self.members().has_voter(self.id)
    }

    /// Returns the configuration after `change`, or `None` if the change is not allowed at present.
    pub(super) fn change(&self, change: Change<M>) -> Option<Members<M>> {
        let members = self.members();
        let may_change = self.accepts_proposals()
            && (self.has_committed_in_term() || self.planted.has(Plant::ChangeBeforeCommit))
            && (self.members_are_settled() || self.planted.has(Plant::SecondChangeAtOnce));
        if !may_change {
            return None;
        }
        let next = members.changed(change, |node| self.has_caught_up(node))?;
        // The new configuration takes effect immediately. Without a responsive quorum, the group
        // could neither commit nor revert it.
        let goes_on =
            next.voters() == members.voters() || next.is_quorum(|node| self.is_up_to_date(node));
        goes_on.then_some(next)
    }

    pub(super) fn members_are_settled(&self) -> bool {
        let (index, members) = self.configurations.newest();
        index <= self.hard.commit && !members.is_joint()
    }

    /// Returns whether `node` responded recently and stores all committed entries. The second
    /// condition shows that it was alive after the commit that prompted this change.
    fn is_up_to_date(&self, node: M) -> bool {
        let peer = self.peers.get(&node);
        let has_all = node == self.id || peer.is_some_and(|peer| peer.matched >= self.hard.commit);
        has_all && self.is_recently_active(node)
    }

    pub(super) fn has_caught_up(&self, node: M) -> bool {
        if self.planted.has(Plant::PromotedUnseen) {
            return true;
        }
        self.peers.get(&node).is_some_and(|peer| {
            let lag = self.log.last().beyond(peer.matched);
            // A learner that has never responded may not be running at all.
            let has_answered = peer.matched > Index::ZERO;
            has_answered && lag <= self.tuning.promotion_lag_max && self.is_recently_active(node)
        })
    }

    /// Handles a newly committed configuration: leaves joint consensus, or steps down if this node
    /// has lost its vote.
    pub(super) fn members_committed(&mut self) {
        let (index, members) = self.configurations.newest();
        if index > self.hard.commit || self.role != RoleState::Leader {
            return;
        }
        if members.is_joint() {
            if self.has_committed_in_term() {
                let left = members.leave_joint();
                self.append(Payload::Change(left));
                self.advance_commit();
            }
        } else if !members.has_voter(self.id) {
            // The leader's own demotion is committed, so another node must take over.
            self.become_follower(self.hard.term, None);
        }
    }

    pub(super) fn begin_transfer(&mut self, to: M) {
        let wanted = self.role == RoleState::Leader
            && to != self.id
            && self.members().voters().contains(&to);
        if wanted {
            self.transfer = Some((to, self.now.after(self.tuning.election)));
            self.advance_transfer();
        }
    }

    pub(super) fn step_down(&mut self) {
        if self.role == RoleState::Leader {
            self.become_follower(self.hard.term, None);
        }
    }

    /// Sends `TimeoutNow` to the transfer target once its log is up to date.
    pub(super) fn advance_transfer(&mut self) {
        let last = self.log.last();
        let ready = |to: &M| self.peers.get(to).is_some_and(|peer| peer.matched == last);
        if let Some(to) = self.transfer.map(|(to, _)| to).filter(ready) {
            self.send(to, Body::TimeoutNow);
        }
    }
}
