//! Describes this node's copies of shards for status, quotas, splits and `accept-loss`.

use std::ops::Range;
use std::time::Duration;

use ringwood_control::topology::GroupId;
use ringwood_protocol::raft::Role;
use ringwood_strong::group::{CopyState, Status};
use ringwood_strong::model::Revision;

use super::Strong;
use crate::cluster::growth::{Division, LaneLoad, ShardLoad};
use crate::cluster::{CopyCondition, CopyReport, ShardsReport};

impl Strong {
    /// Returns the state of every copy in this lane, or `None` if the copies are not open. An empty
    /// report would then hide a copy that may be the best one of its shard.
    #[must_use]
    pub fn report(&self) -> Option<ShardsReport> {
        let are_open = self.retry_at.is_none() && self.driver.can_host();
        let (view, ..) = self.source.as_ref().filter(|_| are_open)?;
        let copies = (self.driver.groups()).filter_map(|one| describe(one.id(), one.status()));
        let doubts = self
            .driver
            .groups()
            .filter_map(|one| Some((one.id(), one.doubtful_rows()?.to_vec())));
        (view.is_some() || self.node.shared.is_standalone()).then(|| ShardsReport {
            copies: copies.collect(),
            doubts: doubts.collect(),
        })
    }

    /// Returns whether the owner must pass the duration of each turn to [`add_busy`](Self::add_busy).
    #[inline]
    #[must_use]
    pub const fn is_metered(&self) -> bool {
        self.busy.is_some()
    }

    /// Counts the duration of a turn towards the [load](Self::load).
    pub fn add_busy(&mut self, duration: Duration) {
        self.busy = self.busy.map(|busy| busy + duration);
    }

    /// Returns the load of this lane, and of the shards that it leads.
    #[must_use]
    pub fn load(&self) -> LaneLoad {
        let statuses = self.driver.groups().map(|one| (one, one.status()));
        let led = statuses.filter(|(_, status)| status.role == Some(Role::Leader));
        let shards = led.map(|(group, status)| ShardLoad {
            group: group.id(),
            is_pinned: group.should_keep_leader(),
            keys: status.usage.keys.try_into().unwrap_or(0),
            bytes: status.usage.bytes.try_into().unwrap_or(0),
            requests: status.requests,
            division: match status.is_coupled {
                true => Division::Coupled,
                false => Division::Unknown,
            },
        });
        LaneLoad {
            busy_micros: self
                .busy
                .unwrap_or_default()
                .as_micros()
                .try_into()
                .unwrap_or(u64::MAX),
            shards: shards.collect(),
        }
    }

    /// Returns each led shard whose engine rows lag behind its log, with its stored and its last revision.
    #[must_use]
    pub fn unstored(&self) -> Vec<(GroupId, Range<Revision>)> {
        let statuses = self.driver.groups().map(|one| (one.id(), one.status()));
        let lagging =
            statuses.filter(|(_, one)| one.role == Some(Role::Leader) && one.stored < one.last);
        lagging
            .map(|(id, one)| (id, one.stored..one.last))
            .collect()
    }

    /// Combines the [reports](Self::report) of all lanes. Returns `None` if any lane has none.
    pub fn merge_reports(
        reports: impl IntoIterator<Item = Option<ShardsReport>>,
    ) -> Option<ShardsReport> {
        let mut copies = Vec::new();
        let mut doubts = Vec::new();
        for report in reports {
            let report = report?;
            copies.extend(report.copies);
            doubts.extend(report.doubts);
        }
        ringwood_types::sort::by_key(&mut copies, |copy| copy.group);
        Some(ShardsReport { copies, doubts })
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
        past_bytes: status.past_len,
        keys: status.usage.keys.try_into().unwrap_or(0),
        bytes: status.usage.bytes.try_into().unwrap_or(0),
    })
}
