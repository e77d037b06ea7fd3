//! The report in which a node describes its free space and the load of the shards that it leads.
//!
//! # Format
//! The fields of each type are encoded in the order of their declaration.

use std::collections::BTreeMap;

use ringwood_control::topology::{Boundary, GroupId};
use ringwood_strong::boundary;
use ringwood_strong::model::ShardId;
use ringwood_types::NodeId;
use ringwood_wire::{Kind, RpcRequest, encoded_fields, encoded_variants};

use crate::node::Node;

/// The reports of the nodes that have responded.
pub type LoadReports = BTreeMap<NodeId, LoadReport>;

/// The request for a [`LoadReport`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LoadRequest {
    /// The range shards whose leaders shall search for a [`Division`].
    pub divide: Vec<GroupId>,
}

/// The free space and the load of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LoadReport {
    /// The bytes that the node can write before its disk counts as full.
    pub free_bytes: u64,
    /// The lanes, always in the same order.
    pub lanes: Vec<LaneLoad>,
}

/// The load of one lane.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LaneLoad {
    /// The total duration of its turns, in microseconds.
    pub busy_micros: u64,
    /// The shards that it leads.
    pub shards: Vec<ShardLoad>,
}

/// One shard, as its leader sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardLoad {
    /// The group.
    pub group: GroupId,
    /// The number of keys.
    pub keys: u64,
    /// The size of the keys and values, in bytes.
    pub bytes: u64,
    /// A counter of the requests that this leader has served.
    pub requests: u64,
    /// Whether a scan or a backup holds a snapshot, which a move would end.
    pub is_pinned: bool,
    /// The keys at which a range shard can split.
    pub division: Division,
}

/// The keys at which a range shard can split.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Division {
    /// The request did not ask for them.
    Unknown,
    /// The search found no boundary between two routing groups.
    Impossible,
    /// The shard stores no keys and no idempotency records, so it can merge.
    Empty,
    /// The node has no room for further former shards. It reports this unasked.
    NoRoom,
    /// The request did not ask for them, and a split would make many requests slower.
    Coupled,
    /// The shard can split.
    At {
        /// Divides the bytes evenly.
        median: Boundary,
        /// Lies near the end if new keys ascend, and at the median otherwise.
        for_growth: Boundary,
    },
}

encoded_fields!(LoadRequest { divide });
encoded_fields!(LoadReport { free_bytes, lanes });
encoded_fields!(LaneLoad {
    busy_micros,
    shards
});
encoded_fields!(ShardLoad {
    group,
    keys,
    bytes,
    requests,
    is_pinned,
    division
});
encoded_variants!(Division {
    1 => Unknown {},
    2 => Impossible {},
    3 => At { median, for_growth },
    4 => Empty {},
    5 => NoRoom {},
    6 => Coupled {},
});

impl RpcRequest for LoadRequest {
    type Answer = LoadReport;
    const KIND: Kind = Kind::LoadRequest;
    const ANSWER: Kind = Kind::LoadReport;
}

impl Node {
    /// Answers `request`, given the [load](crate::Strong::load) of each lane. This blocks on disk I/O.
    #[must_use]
    pub fn load_report(&self, request: &LoadRequest, mut lanes: Vec<LaneLoad>) -> LoadReport {
        let shards = lanes.iter_mut().flat_map(|lane| &mut lane.shards);
        let is_full = self.shard_table_room_used() == 100;
        for shard in shards.filter(|one| is_full || request.divide.contains(&one.group)) {
            let found = match shard.keys {
                _ if is_full => Some(Division::NoRoom),
                0 => self.can_merge(shard.group).then_some(Division::Empty),
                _ => self.find_division(shard.group),
            };
            shard.division = found.unwrap_or(Division::Impossible);
        }
        let engine = self.engine().statistics();
        let free_bytes = match engine.disk_full {
            true => 0,
            false => engine
                .disk_available
                .unwrap_or(u64::MAX)
                .saturating_sub(engine.disk_headroom),
        };
        LoadReport { free_bytes, lanes }
    }

    /// Returns the percentage of this node's room for shard tables that is used. A snapshot of the topology
    /// is one write, so the tables may fill only a quarter of a log segment.
    #[must_use]
    pub fn shard_table_room_used(&self) -> usize {
        let used = self.groups().map_or(0, |view| view.groups.tables_len());
        let room = self.shared.limits.batch_len_max / 2;
        100 * used.min(room) / room
    }

    fn can_merge(&self, group: GroupId) -> bool {
        boundary::is_empty(self.engine(), group)
            .inspect_err(|error| tracing::warn!(%group, %error, "cannot read a shard to merge it"))
            .unwrap_or(false)
    }

    fn find_division(&self, group: GroupId) -> Option<Division> {
        let namespace = self.namespace_admin().by_id(group.namespace)?;
        let sharding = self.strong_layout(&namespace).sharding;
        let found = boundary::of_group(self.engine(), group, sharding.routing())
            .inspect_err(|error| tracing::warn!(%group, %error, "cannot read a shard to split it"))
            .ok()??;
        let inside = |key: &[u8]| sharding.boundary_at(ShardId::new(group.shard), key);
        Some(Division::At {
            median: inside(&found.median)?,
            for_growth: inside(&found.for_growth)?,
        })
    }
}
