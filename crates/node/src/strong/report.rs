//! Describes this node's copies of shards for status, quotas and `accept-loss`.

use ringwood_protocol::raft::Role;
use ringwood_protocol::topology::GroupId;
use ringwood_strong::group::{CopyState, Status};

use super::Strong;
use crate::cluster::{CopyCondition, CopyReport, ShardsReport};

impl Strong {
    /// Returns the state of every copy in this lane, or `None` if the copies are not open. An empty
    /// report would then hide a copy that may be the best one of its shard.
    #[must_use]
    pub fn report(&self) -> Option<ShardsReport> {
        let are_open = self.retry_at.is_none() && self.driver.can_host();
        let (view, _) = self.source.as_ref().filter(|_| are_open)?;
        let copies = (self.driver.groups()).filter_map(|one| describe(one.id(), one.status()));
        (view.is_some() || self.node.shared.is_standalone()).then(|| ShardsReport {
            copies: copies.collect(),
        })
    }

    /// Combines the [reports](Self::report) of all lanes. Returns `None` if any lane has none.
    pub fn merge_reports(
        reports: impl IntoIterator<Item = Option<ShardsReport>>,
    ) -> Option<ShardsReport> {
        let mut copies = Vec::new();
        for report in reports {
            copies.extend(report?.copies);
        }
        ringwood_types::sort::by_key(&mut copies, |copy| copy.group);
        Some(ShardsReport { copies })
    }
}

fn describe(group: GroupId, status: Status) -> Option<CopyReport> {
    let condition = match status.state {
        CopyState::Missing => return None,
        CopyState::Starting | CopyState::Running => CopyCondition::Running,
        CopyState::Frozen => CopyCondition::Frozen,
        CopyState::Damaged { .. } => CopyCondition::Damaged,
    };
    Some(CopyReport {
        group,
        generation: status.generation,
        condition,
        is_leader: status.role == Some(Role::Leader),
        term: status.term,
        last: (status.last_term, status.last.get()),
        commit: status.commit.get(),
        lag: status
            .followers
            .iter()
            .map(|one| one.lag)
            .max()
            .unwrap_or(0),
        voters: status.voter_sets,
        keys: status.usage.keys.try_into().unwrap_or(0),
        bytes: status.usage.bytes.try_into().unwrap_or(0),
    })
}
