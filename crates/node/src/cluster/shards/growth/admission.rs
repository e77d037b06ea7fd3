//! Checks that a split can start now, and chooses the nodes of its children.

use std::collections::BTreeSet;

use ringwood_control::topology::{
    AbortReason, Boundary, Command, GROUPS_MAX, Group, GroupId, ShardState,
};
use ringwood_strong::boundary::ASCENDING_PERCENT;
use ringwood_types::NodeId;

use super::report::{Division, LoadRequest};
use super::scales::{Scales, Site, Sites};
use super::survey::Survey;
use crate::namespace::{Partitioning, Policy};

/// The reason why a split does not start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)] // The messages describe the variants.
pub enum SplitObstacle {
    #[error("one of its nodes takes part in another split")]
    Busy,
    #[error("a restore is replacing its namespace")]
    BeingReplaced,
    #[error("it is changing its voters")]
    Moving,
    #[error("it has no leader, or a node that the split needs does not respond")]
    Unreachable,
    #[error("its leader has not reported a boundary yet")]
    BoundaryUnknown,
    #[error("the nodes lack the disk space for the new shards")]
    NoSpace,
    #[error("it has too few keys or routing groups to divide")]
    Indivisible,
    #[error(
        "its last split has not divided its load, so one key or routing group probably dominates it"
    )]
    Dominated,
    #[error("the namespace has reached its limit of shards")]
    ShardLimit,
    #[error("the cluster has {GROUPS_MAX} shards, or the namespace has split too often")]
    Exhausted,
    #[error("the list of former shards has outgrown a node's log")]
    TablesFull,
    #[error("its split was aborted: {0}")]
    Aborted(AbortReason),
}

impl SplitObstacle {
    /// Returns the next action for an operator, in whole sentences.
    #[must_use]
    pub const fn remedy(self) -> &'static str {
        match self {
            Self::Busy | Self::Moving | Self::BoundaryUnknown => "This usually passes by itself.",
            Self::BeingReplaced => "Wait for the restore; `ringwood backup status` shows it.",
            Self::Unreachable => "Start the nodes that are down; `ringwood status` names them.",
            Self::NoSpace | Self::Aborted(AbortReason::DiskFull) => {
                "Free some space or add nodes. A node needs twice the size of its new copies."
            }
            Self::Indivisible | Self::Dominated => {
                "No split divides a key or a routing group. Spread the data over more of them, or raise \
                 `--split-bytes`."
            }
            Self::ShardLimit => "Raise shards_max (`--shards-max`).",
            Self::Exhausted => "Drop unused namespaces, or copy the keys into a new namespace.",
            Self::TablesFull => "Raise `storage.log_segment_len`.",
            Self::Aborted(AbortReason::LeaseSpansBoth) => {
                "The log of the shard's leader names the lease. Give each routing group its own lease \
                 with `for_key`, or let the lease end. Then run `ringwood namespace split`."
            }
            Self::Aborted(_) => {
                "Check the load, the disks and the links of its nodes. Then run `ringwood namespace split`."
            }
        }
    }

    /// Returns whether the obstacle usually passes without an operator.
    #[must_use]
    pub const fn is_transient(self) -> bool {
        matches!(
            self,
            Self::Busy | Self::Moving | Self::Unreachable | Self::BoundaryUnknown
        )
    }
}

/// The reason for a split.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    Size,
    Load,
    Operator,
}

/// Admits splits so that each node takes part in one at a time.
#[derive(Clone)]
pub(super) struct Admission<'a> {
    survey: &'a Survey<'a>,
    scales: Scales,
    sites: Sites,
    busy: BTreeSet<NodeId>,
    admitted: Vec<GroupId>,
    /// Asks for the boundaries of the shards that lack nothing else.
    pub(super) request: LoadRequest,
}

impl<'a> Admission<'a> {
    pub(super) fn new(survey: &'a Survey<'a>) -> Self {
        let (scales, sites) = Scales::new(survey);
        let in_splits = survey
            .topology
            .groups()
            .iter()
            .filter(|one| survey.is_in_split(one.id));
        let busy = in_splits
            .flat_map(|one| one.hosts.iter().copied())
            .collect();
        Self {
            survey,
            scales,
            sites,
            busy,
            admitted: Vec::new(),
            request: LoadRequest::default(),
        }
    }

    /// Returns the command that splits a [managed](Survey::managed) group.
    pub(super) fn admit(&mut self, parent: &Group, cause: Cause) -> Result<Command, SplitObstacle> {
        let (survey, group) = (self.survey, parent.id);
        let policy = &survey.policies[&group.namespace];
        if survey
            .topology
            .namespaces()
            .is_being_replaced(group.namespace)
        {
            return Err(SplitObstacle::BeingReplaced);
        }
        self.check_limits(group, policy)?;
        let (_, load) = survey.led.get(&group).ok_or(SplitObstacle::Unreachable)?;
        let has_ranges = policy.partitioning == Partitioning::Range;
        // If the lower child had to split again at once, a series of uneven splits would copy the same
        // keys many times.
        let may_be_uneven = load.bytes / 100 * ASCENDING_PERCENT <= policy.split_threshold();
        let boundary: Option<&Boundary> = match (&load.division, cause) {
            _ if !has_ranges => None,
            _ if survey.are_tables_full() => return Err(SplitObstacle::TablesFull),
            (Division::Impossible | Division::Empty | Division::NoRoom, _) => {
                return Err(SplitObstacle::Indivisible);
            }
            (Division::Unknown | Division::Coupled, _) => None,
            (Division::At { for_growth, .. }, Cause::Size) if may_be_uneven => Some(for_growth),
            (Division::At { median, .. }, _) => Some(median),
        };
        if !parent.is_settled() {
            return Err(SplitObstacle::Moving);
        }
        self.check_idle(&parent.hosts)?;
        let is_uneven =
            matches!(&load.division, Division::At { median, .. } if boundary != Some(median));
        let (scales, [lower, upper]) = self.place_children(parent, load.bytes, is_uneven)?;
        let nodes = [&parent.hosts[..], &lower.nodes, &upper.nodes].concat();
        self.check_idle(&nodes)?;
        self.scales = scales;
        self.busy.extend(nodes);
        if has_ranges && boundary.is_none() {
            self.request.divide.push(group);
            return Err(SplitObstacle::BoundaryUnknown);
        }
        self.admitted.push(group);
        Ok(Command::BeginSplit {
            group,
            boundary: boundary.cloned(),
            homes: vec![lower.partition, upper.partition],
        })
    }

    fn check_limits(&self, id: GroupId, policy: &Policy) -> Result<(), SplitObstacle> {
        let groups = self.survey.topology.groups();
        let becomes_two = |id| {
            matches!(groups.state(id), Some(ShardState::Splitting { .. }))
                || self.admitted.contains(&id)
        };
        let shards = groups
            .serving(id.namespace)
            .map(|one| 1 + usize::from(becomes_two(one.id)));
        if shards.sum::<usize>() >= policy.shard_limit() {
            return Err(SplitObstacle::ShardLimit);
        }
        match self.survey.topology.has_exhausted_splits(id)
            || self.survey.topology.counted_groups() + 2 * (self.admitted.len() + 1) > GROUPS_MAX
        {
            true => Err(SplitObstacle::Exhausted),
            false => Ok(()),
        }
    }

    fn check_idle(&self, nodes: &[NodeId]) -> Result<(), SplitObstacle> {
        match nodes.iter().any(|node| self.busy.contains(node)) {
            true => Err(SplitObstacle::Busy),
            false => Ok(()),
        }
    }

    /// Returns the loads after the split, and the lightest sites that have room for the children. In an
    /// uneven split, the lower child gets nearly all `bytes`, and the upper one gets the new keys.
    fn place_children(
        &self,
        parent: &Group,
        bytes: u64,
        is_uneven: bool,
    ) -> Result<(Scales, [Site; 2]), SplitObstacle> {
        let survey = self.survey;
        let responds = |site: &&Site| {
            site.nodes
                .iter()
                .all(|node| survey.reports.contains_key(node))
        };
        let sites = self.sites.of(parent.region).iter().filter(responds);
        sites.clone().next().ok_or(SplitObstacle::Unreachable)?;
        let mut scales = self.scales.clone();
        scales.remove(&Site::of(parent), bytes);
        let mut place = |part: u64, taken: &[NodeId]| {
            let has_room = |node: &NodeId| {
                survey.has_room(*node, if taken.contains(node) { bytes } else { part })
            };
            let roomy = sites.clone().filter(|site| site.nodes.iter().all(has_room));
            let rated = roomy.map(|site| (scales.pressure(site), site));
            let (_, site) = rated.min_by(|a, b| a.0.total_cmp(&b.0))?;
            scales.add(site, part);
            Some(site.clone())
        };
        let lower =
            place(if is_uneven { bytes } else { bytes / 2 }, &[]).ok_or(SplitObstacle::NoSpace)?;
        let upper = place(bytes / 2, &lower.nodes).ok_or(SplitObstacle::NoSpace)?;
        Ok((scales, [lower, upper]))
    }
}
