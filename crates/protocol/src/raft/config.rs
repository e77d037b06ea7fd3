//! The Raft configuration: voters, learners, majorities and configuration changes.
//!
//! A configuration takes effect when its entry is appended, not when it is committed. It is
//! reverted if that entry is truncated. A snapshot carries its own configuration.

use alloc::vec::Vec;
use core::fmt::Debug;

use ringwood_types::NodeId;

use super::index::Index;

/// Identifies a member of a group. All Raft types are generic over it, with [`NodeId`] as the
/// default.
pub trait MemberId: Copy + Ord + Debug {}

impl MemberId for NodeId {}

/// A Raft configuration: the members of a group. Each list is sorted.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Members<M = NodeId> {
    voters: Vec<M>,
    learners: Vec<M>,
    /// The old voters during joint consensus. Empty otherwise.
    outgoing: Vec<M>,
}

impl<M> Default for Members<M> {
    fn default() -> Self {
        Self {
            voters: Vec::new(),
            learners: Vec::new(),
            outgoing: Vec::new(),
        }
    }
}

/// A configuration change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Change<M = NodeId> {
    /// Adds a learner, which receives the log but does not vote.
    AddLearner(M),
    /// Promotes a learner that has caught up to a voter.
    Promote(M),
    /// Demotes a voter to a learner.
    Demote(M),
    /// Promotes two learners at once. A group can thus grow from one voter to three without passing
    /// through two, where either failure would stop it.
    PromoteTwo([M; 2]),
    /// Demotes two voters at once.
    DemoteTwo([M; 2]),
    /// Removes a voter or a learner.
    Remove(M),
    /// Promotes a learner that has caught up and demotes a voter, in one change.
    Replace {
        /// The learner to promote.
        joins: M,
        /// The voter to demote.
        leaves: M,
    },
}

impl<M: MemberId> Members<M> {
    /// Creates a configuration without learners.
    #[must_use]
    pub fn of_voters(voters: impl IntoIterator<Item = M>) -> Self {
        Self {
            voters: sorted(voters),
            ..Self::default()
        }
    }

    /// Rebuilds a configuration from its [`voters`](Self::voters), [`learners`](Self::learners) and
    /// [`outgoing`](Self::outgoing) voters.
    #[must_use]
    pub fn from_parts(
        voters: impl IntoIterator<Item = M>,
        learners: impl IntoIterator<Item = M>,
        outgoing: impl IntoIterator<Item = M>,
    ) -> Self {
        Self {
            voters: sorted(voters),
            learners: sorted(learners),
            outgoing: sorted(outgoing),
        }
    }

    /// Returns the voters. During joint consensus, these are the new voters.
    #[must_use]
    pub fn voters(&self) -> &[M] {
        &self.voters
    }

    /// Returns the learners.
    #[must_use]
    pub fn learners(&self) -> &[M] {
        &self.learners
    }

    /// Returns the old voters during joint consensus, and an empty slice otherwise.
    #[must_use]
    pub fn outgoing(&self) -> &[M] {
        &self.outgoing
    }

    /// Returns whether this is a joint configuration.
    #[must_use]
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Returns whether `node` is an old or a new voter.
    #[must_use]
    pub fn has_voter(&self, node: M) -> bool {
        self.voters.contains(&node) || self.outgoing.contains(&node)
    }

    /// Whether `node` is a member.
    #[must_use]
    pub fn contains(&self, node: M) -> bool {
        self.has_voter(node) || self.learners.contains(&node)
    }

    /// Returns all members in ascending order.
    #[must_use]
    pub fn all(&self) -> Vec<M> {
        let mut all = [&self.voters[..], &self.learners, &self.outgoing].concat();
        all.sort_unstable();
        all.dedup();
        all
    }

    /// Returns whether the nodes that satisfy `yes` form a quorum: a majority of the voters and, in
    /// a joint configuration, of the old voters too. A group without voters has no quorum.
    pub(super) fn is_quorum(&self, yes: impl Fn(M) -> bool) -> bool {
        !self.voters.is_empty() && majority(&self.voters, &yes) && majority(&self.outgoing, &yes)
    }

    /// Returns whether the nodes that satisfy `no` make a quorum impossible.
    pub(super) fn blocks_quorum(&self, no: impl Fn(M) -> bool) -> bool {
        !self.is_quorum(|node| !no(node))
    }

    /// Returns the configuration after `change`, or `None` if the change is invalid. Only learners
    /// that satisfy `caught_up` may be promoted.
    pub(super) fn changed(&self, change: Change<M>, caught_up: impl Fn(M) -> bool) -> Option<Self> {
        let mut next = self.clone();
        match change {
            Change::AddLearner(node) => {
                if self.contains(node) {
                    return None;
                }
                next.learners.push(node);
            }
            Change::Promote(node) => next.shift(&[node], &[], caught_up)?,
            Change::Demote(node) => next.shift(&[], &[node], caught_up)?,
            Change::PromoteTwo(nodes) => next.shift(&nodes, &[], caught_up)?,
            Change::DemoteTwo(nodes) => next.shift(&[], &nodes, caught_up)?,
            Change::Replace { joins, leaves } => next.shift(&[joins], &[leaves], caught_up)?,
            Change::Remove(node) => {
                take(&mut next.learners, node).or_else(|| take(&mut next.voters, node))?;
            }
        }
        next.voters.sort_unstable();
        next.learners.sort_unstable();
        (!next.voters.is_empty()).then_some(next)
    }

    /// Promotes and demotes nodes. INVARIANT raft-4: changing more than one voter uses joint
    /// consensus.
    fn shift(
        &mut self,
        promoted: &[M],
        demoted: &[M],
        caught_up: impl Fn(M) -> bool,
    ) -> Option<()> {
        if promoted.len() + demoted.len() > 1 {
            self.outgoing.clone_from(&self.voters);
        }
        for &node in promoted {
            take(&mut self.learners, node).filter(|_| caught_up(node))?;
        }
        for &node in demoted {
            take(&mut self.voters, node)?;
        }
        self.voters.extend(promoted);
        self.learners.extend(demoted);
        Some(())
    }

    /// Returns whether this configuration keeps the quorums of `old`, or changes at most one voter.
    pub(super) fn may_follow(&self, old: &Self) -> bool {
        let added = self.voters.iter().filter(|one| !old.voters.contains(one));
        let removed = old.voters.iter().filter(|one| !self.voters.contains(one));
        self.outgoing == old.voters || added.chain(removed).count() <= usize::from(!old.is_joint())
    }

    /// Returns the configuration that follows this joint configuration.
    pub(super) fn leave_joint(&self) -> Self {
        Self {
            outgoing: Vec::new(),
            ..self.clone()
        }
    }
}

fn sorted<M: MemberId>(nodes: impl IntoIterator<Item = M>) -> Vec<M> {
    let mut nodes: Vec<_> = nodes.into_iter().collect();
    nodes.sort_unstable();
    nodes
}

fn take<M: MemberId>(from: &mut Vec<M>, node: M) -> Option<M> {
    let at = from.iter().position(|&one| one == node)?;
    Some(from.remove(at))
}

/// Returns whether more than half of `set` satisfies `yes`. True for an empty set.
fn majority<M: MemberId>(set: &[M], yes: impl Fn(M) -> bool) -> bool {
    set.is_empty() || set.iter().filter(|&&node| yes(node)).count() * 2 > set.len()
}

/// All configurations in the log, starting with that of the snapshot. The last one is in effect.
#[derive(Clone, Debug, Hash)]
pub(super) struct Configurations<M>(Vec<(Index, Members<M>)>);

impl<M: MemberId> Configurations<M> {
    pub(super) fn new(base: Index, members: Members<M>) -> Self {
        Self(alloc::vec![(base, members)])
    }

    /// Returns the configuration in effect and its log index.
    pub(super) fn newest(&self) -> (Index, &Members<M>) {
        let (index, members) = self.0.last().expect("the snapshot has a configuration");
        (*index, members)
    }

    pub(super) fn push(&mut self, index: Index, members: Members<M>) {
        self.0.push((index, members));
    }

    /// Drops the configurations from `index` on, after the log was truncated there.
    pub(super) fn truncate(&mut self, index: Index) {
        self.0.retain(|(at, _)| *at < index);
    }

    /// Drops the configurations superseded at `index`, the new base of the log. Returns the
    /// configuration in effect at that index.
    pub(super) fn compact(&mut self, index: Index) -> Members<M> {
        let position = self.position_at(index);
        self.0.drain(..position);
        self.0[0].1.clone()
    }

    /// Returns whether `node` is a voter in the last committed configuration or a later one.
    ///
    /// A demoted voter may campaign until its demotion is committed, because the group may still
    /// need its vote and its log.
    pub(super) fn may_campaign(&self, node: M, commit: Index) -> bool {
        let since = self.0[self.position_at(commit)..].iter();
        since
            .into_iter()
            .any(|(_, members)| members.has_voter(node))
    }

    fn position_at(&self, index: Index) -> usize {
        let position = self.0.iter().rposition(|(at, _)| *at <= index);
        position.expect("the log starts at or before the commit index")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(ids: &[u64]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId::new).collect()
    }

    fn members(voters: &[u64], learners: &[u64], outgoing: &[u64]) -> Members {
        Members::from_parts(nodes(voters), nodes(learners), nodes(outgoing))
    }

    #[test]
    fn quorums_intersect_across_each_change() {
        let all = |_| true;
        let start = members(&[1, 2, 3], &[4, 5], &[]);
        let joint = start
            .changed(
                Change::Replace {
                    joins: NodeId::new(4),
                    leaves: NodeId::new(1),
                },
                all,
            )
            .unwrap();
        let steps = [
            (
                start.clone(),
                start.changed(Change::Promote(NodeId::new(4)), all).unwrap(),
            ),
            (
                start.clone(),
                start.changed(Change::Remove(NodeId::new(3)), all).unwrap(),
            ),
            (
                start.clone(),
                start.changed(Change::Demote(NodeId::new(3)), all).unwrap(),
            ),
            (start.clone(), joint.clone()),
            (joint.clone(), joint.leave_joint()),
        ];
        for (before, after) in steps {
            for (one, other) in (0..64u64).flat_map(|one| (0..64).map(move |other| (one, other))) {
                let says = |set: u64| move |node: NodeId| set >> node.get() & 1 == 1;
                if before.is_quorum(says(one)) && after.is_quorum(says(other)) {
                    assert_ne!(one & other, 0, "raft-4: {before:?} and {after:?}");
                }
            }
        }
    }

    #[test]
    fn a_blocking_set_leaves_no_quorum() {
        let joint = members(&[2, 3, 4], &[], &[1, 2, 3]);
        for no in 0..32u64 {
            let says_no = |node: NodeId| no >> node.get() & 1 == 1;
            let left = (0..32u64)
                .any(|yes| yes & no == 0 && joint.is_quorum(|node| yes >> node.get() & 1 == 1));
            assert_eq!(joint.blocks_quorum(says_no), !left, "{no:b}");
        }
    }

    #[test]
    fn invalid_changes_are_rejected() {
        let start = members(&[1], &[2], &[]);
        let change = |change, caught_up: bool| start.changed(change, |_| caught_up);
        assert_eq!(change(Change::AddLearner(NodeId::new(2)), true), None);
        assert_eq!(change(Change::Promote(NodeId::new(3)), true), None);
        assert_eq!(change(Change::Promote(NodeId::new(2)), false), None);
        assert_eq!(
            change(Change::Remove(NodeId::new(1)), true),
            None,
            "the last voter"
        );
        assert_eq!(
            change(Change::Demote(NodeId::new(1)), true),
            None,
            "the last voter"
        );
        assert_eq!(change(Change::Remove(NodeId::new(9)), true), None);
        assert_eq!(
            change(Change::Promote(NodeId::new(2)), true),
            Some(members(&[1, 2], &[], &[]))
        );
        let replaced = change(
            Change::Replace {
                joins: NodeId::new(2),
                leaves: NodeId::new(1),
            },
            true,
        )
        .unwrap();
        assert_eq!(replaced, members(&[2], &[1], &[1]));
        assert_eq!(replaced.leave_joint(), members(&[2], &[1], &[]));
    }

    #[test]
    fn an_empty_configuration_has_no_quorum() {
        assert!(!<Members>::default().is_quorum(|_| true));
        assert!(<Members>::default().blocks_quorum(|_| false));
    }
}
