//! Changes of the members (`raft-4`), and handing over.

use ringwood_types::NodeId;

use super::super::config::{Change, Members};
use super::super::entry::Payload;
use super::super::index::Index;
use super::super::injected_bugs::Plant;
use super::super::message::Body;
use super::{Group, Stance};

impl Group {
    pub(super) fn takes_proposals(&self) -> bool {
        self.stance == Stance::Leader
            && self.transfer.is_none()
            && self.members().has_voter(self.id)
    }

    /// The members that `change` leads to, where it may be made now.
    pub(super) fn change(&self, change: Change) -> Option<Members> {
        let members = self.members();
        let may_change = self.takes_proposals()
            && (self.has_committed_in_term() || self.planted.has(Plant::ChangeBeforeCommit))
            && (self.members_are_settled() || self.planted.has(Plant::SecondChangeAtOnce));
        if !may_change {
            return None;
        }
        let next = members.changed(change, |node| self.has_caught_up(node))?;
        // They rule at once: if they decide nothing, they cannot be undone either.
        let goes_on = next.voters() == members.voters() || next.decide(|node| self.is_there(node));
        goes_on.then_some(next)
    }

    pub(super) fn members_are_settled(&self) -> bool {
        let (index, members) = self.configurations.newest();
        index <= self.hard.commit && !members.is_joint()
    }

    /// Whether it was heard lately, and since the last thing was decided: that is what a change follows from.
    fn is_there(&self, node: NodeId) -> bool {
        let peer = self.peers.get(&node);
        let has_all = node == self.id || peer.is_some_and(|peer| peer.matched >= self.hard.commit);
        has_all && self.was_heard_lately(node)
    }

    pub(super) fn has_caught_up(&self, node: NodeId) -> bool {
        if self.planted.has(Plant::PromotedUnseen) {
            return true;
        }
        self.peers.get(&node).is_some_and(|peer| {
            let lag = self.log.last().beyond(peer.matched);
            // Of who was added just now nothing was heard yet: it may never have come up.
            let has_answered = peer.matched > Index::ZERO;
            has_answered && lag <= self.tuning.promotion_lag_max && self.was_heard_lately(node)
        })
    }

    /// The commit has moved: what follows for a change that is now committed.
    pub(super) fn members_committed(&mut self) {
        let (index, members) = self.configurations.newest();
        if index > self.hard.commit || self.stance != Stance::Leader {
            return;
        }
        if members.is_joint() {
            if self.has_committed_in_term() {
                let left = members.left_joint();
                self.append(Payload::Change(left));
                self.advance_commit();
            }
        } else if !members.has_voter(self.id) {
            // It has led until it was out; now others may.
            self.follow(self.hard.term, None);
        }
    }

    pub(super) fn begin_transfer(&mut self, to: NodeId) {
        let wanted =
            self.stance == Stance::Leader && to != self.id && self.members().voters().contains(&to);
        if wanted {
            self.transfer = Some((to, self.now.after(self.tuning.election)));
            self.go_on_with_transfer();
        }
    }

    /// Lets the successor stand as soon as it has everything.
    pub(super) fn go_on_with_transfer(&mut self) {
        let last = self.log.last();
        let ready = |to: &NodeId| self.peers.get(to).is_some_and(|peer| peer.matched == last);
        if let Some(to) = self.transfer.map(|(to, _)| to).filter(ready) {
            self.send(to, Body::TimeoutNow);
        }
    }
}
