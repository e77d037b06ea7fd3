//! Spreads the leaders of groups over the nodes.
//!
//! The target of a group lists its voters in the order of the home partition's replicas, which
//! placement has already balanced. A leader hands over to the first of them that has been healthy
//! for a while. A lane starts one such transfer per tick, because a transfer pauses the group's
//! writes. A node that cannot lead, because its disk is full or stalled or because it is stopping or
//! in maintenance, hands over all its groups at once.
//!
//! A leader also hands over if a majority of the voters has much faster disks. It gets the group back
//! only when its disk has recovered.

use std::collections::BTreeMap;
use std::time::Duration;

use ringwood_control::topology::GroupId;
use ringwood_protocol::Time;
use ringwood_types::NodeId;

use super::Driver;
use super::links::Health;
use crate::group::Group;
use crate::injected_bugs::{Plant, is_planted};

/// The pause after a transfer, in case it fails, before the group tries another one.
const COOLDOWN: Duration = Duration::from_secs(5);
/// The pause after a search that found nothing to transfer. A search visits every group.
const SEARCH_PAUSE: Duration = Duration::from_secs(1);

/// The progress of the transfers.
#[derive(Debug, Default)]
pub(super) struct Balancer {
    /// The groups that have recently started a transfer, with the end of their pause.
    cooling: BTreeMap<GroupId, Time>,
    next_search: Time,
    /// Whether the lane may lead a group that prefers another leader.
    pub(super) may_have_work: bool,
}

impl Balancer {
    /// Returns the time of the next search, if a healthy node needs one.
    pub(super) fn next_deadline(&self) -> Option<Time> {
        self.may_have_work.then_some(self.next_search)
    }
}

impl Driver {
    /// Starts the leadership transfers of one tick.
    pub(super) fn balance(&mut self, health: &Health) {
        let (now, is_urgent) = (self.now, !health.can_lead);
        if !is_urgent && now < self.balancer.next_search {
            return;
        }
        self.balancer.cooling.retain(|_, until| *until > now);
        let healthy_ticks = match is_urgent {
            true => 1,
            false => self.settings.ticks(self.settings.balance_delay).max(1),
        };
        let mut transfers = Vec::new();
        // The successor would restart a split, and also a backup if it lacks the pinned snapshot.
        // A slow leader accepts that: regular scans would otherwise keep it in place for ever.
        let is_movable = |one: &&Group| {
            is_urgent || !one.should_keep_leader() || self.is_slow(health, one.id(), healthy_ticks)
        };
        for group in self.hosted.led().filter(is_movable).map(Group::id) {
            if !self.balancer.cooling.contains_key(&group) {
                let successors = self.successors(health, group, healthy_ticks);
                transfers.extend(successors.map(|to| (group, to)));
            }
        }
        for (group, to) in transfers {
            if self.balancer.cooling.contains_key(&group) {
                continue;
            }
            let has_started = (self.hosted).with(group, |one, now, out| one.transfer(now, to, out));
            if has_started == Some(true) {
                self.balancer.cooling.insert(group, now.after(COOLDOWN));
                if !is_urgent {
                    return;
                }
            }
        }
        let is_misplaced = |group: &Group| self.voters(group.id()).next() != Some(self.me);
        self.balancer.may_have_work = self.hosted.led().any(is_misplaced);
        self.balancer.next_search = now.after(SEARCH_PAUSE);
    }

    /// Returns the nodes that should lead `group` rather than this one, the best first.
    pub(super) fn successors(
        &self,
        health: &Health,
        group: GroupId,
        healthy_ticks: u32,
    ) -> impl Iterator<Item = NodeId> {
        let is_healthy = move |node| health.peers.get(&node) >= Some(&healthy_ticks);
        let is_faster = move |node| is_healthy(node) && health.latencies.is_faster(self.now, node);
        let is_slow = self.is_slow(health, group, healthy_ticks);
        let can_lead = health.can_lead;
        self.voters(group)
            .take_while(move |&node| node != self.me || !can_lead || is_slow)
            .filter(move |&node| match (can_lead, is_slow) {
                (_, true) => is_faster(node),
                (true, false) => is_healthy(node) && !health.latencies.is_slower(node),
                (false, false) => is_healthy(node),
            })
    }

    /// Returns whether a majority of the voters is healthy and has much faster disks. Without one,
    /// every commit and the election would wait for a slow disk after a handover too.
    fn is_slow(&self, health: &Health, group: GroupId, healthy_ticks: u32) -> bool {
        let faster = self.voters(group).filter(|&node| {
            health.peers.get(&node) >= Some(&healthy_ticks)
                && health.latencies.is_faster(self.now, node)
        });
        2 * faster.count() > self.voters(group).count() && !is_planted(Plant::SlowLeaderStays)
    }

    /// Returns the voters of the group's target, the preferred leader first.
    fn voters(&self, group: GroupId) -> impl Iterator<Item = NodeId> {
        let described = self.routes.groups().and_then(|groups| groups.get(group));
        let target = described.into_iter().flat_map(|group| &group.target);
        target.map(|member| member.node)
    }
}
