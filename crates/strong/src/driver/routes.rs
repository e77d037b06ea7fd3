//! Finds the node to which a request or a commit message for a group should go.
//!
//! The first choice is the leader that this node's own copy follows. A node without a copy uses the
//! leader that a replica last named. Without either, the hosts of the group take turns, and each
//! refusal brings a new hint. A wrong choice costs time but is always safe.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringwood_protocol::topology::{GroupId, Groups};
use ringwood_types::NodeId;

/// The hosts and the presumed leaders of all groups in the cluster.
#[derive(Debug, Default)]
pub(super) struct Routes {
    /// `None` until the driver is configured.
    groups: Option<Arc<Groups>>,
    hints: BTreeMap<GroupId, NodeId>,
    /// Rotates the choice among hosts.
    guesses: usize,
}

impl Routes {
    pub(super) fn groups(&self) -> Option<&Groups> {
        self.groups.as_deref()
    }

    /// Returns the nodes that may have a copy of `group`. An unknown group has none.
    pub(super) fn hosts(&self, group: GroupId) -> &[NodeId] {
        let group = self.groups().and_then(|groups| groups.get(group));
        group.map_or(&[], |group| &group.hosts)
    }

    pub(super) fn set_groups(&mut self, groups: Arc<Groups>) {
        self.hints.retain(|&group, _| groups.get(group).is_some());
        self.groups = Some(groups);
    }

    /// Records the leader that a replica of `group` has named.
    pub(super) fn set_hint(&mut self, group: GroupId, leader: Option<NodeId>) {
        match leader.filter(|_| !self.hosts(group).is_empty()) {
            Some(leader) => self.hints.insert(group, leader),
            None => self.hints.remove(&group),
        };
    }

    /// Returns the usable host that is most likely to lead `group`.
    ///
    /// `followed` is the leader according to the local copy. `failed` has just refused the request,
    /// so it is chosen only if no other host is usable.
    pub(super) fn choose(
        &mut self,
        group: GroupId,
        followed: Option<NodeId>,
        failed: Option<NodeId>,
        mut is_usable: impl FnMut(NodeId) -> bool,
    ) -> Option<NodeId> {
        let mut is_good = |node: &NodeId| Some(*node) != failed && is_usable(*node);
        if let Some(leader) = followed.filter(&mut is_good) {
            return Some(leader);
        }
        if let Some(leader) = self.hints.get(&group).copied().filter(&mut is_good) {
            return Some(leader);
        }
        self.guesses = self.guesses.wrapping_add(1);
        let hosts = self.hosts(group);
        let (before, after) = hosts.split_at(self.guesses.checked_rem(hosts.len())?);
        let guess = after.iter().chain(before).copied().find(is_good);
        guess.or_else(|| failed.filter(|&node| hosts.contains(&node) && is_usable(node)))
    }
}
