//! [`Survey`]: the metadata leader's measurement of the disk space of all data nodes.
//!
//! The leader needs the measurement to plan and start moves that fit on their target disks. In each
//! *round*, it requests a report from every healthy data node. A healthy node that misses a round
//! keeps its earlier report.
//!
//! A measurement is valid only for the *layout* (the assignment of partitions to nodes) in which it
//! was taken. A change of the layout therefore starts a new round, and plans and new moves wait for
//! its result.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ringwood_control::topology::{NodeRole, Space, SpaceReport, Topology};
use ringwood_protocol::Time;
use ringwood_types::{Epoch, NodeId};

use super::super::context::Context;
use super::super::interface::Effect;
use super::super::outbox::{Outbox, PendingRpc};
use crate::injected_bugs::{Plant, is_planted};

/// The time between two rounds: while a healthy node has no report, while moves are planned, and otherwise.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
const BUSY_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
/// A larger cluster gets proportionally longer intervals.
const NODES_PER_INTERVAL: usize = 200;

/// The rounds of requests, and the result of the latest complete one.
#[derive(Debug, Default)]
pub(in crate::cluster) struct Survey {
    reports: BTreeMap<NodeId, SpaceReport>,
    /// The layout and the time at which the latest round began.
    round: Option<(Epoch, Time)>,
    /// The unanswered requests of that round.
    pending: BTreeSet<u64>,
    /// Whether that round is yet to become `latest`.
    is_open: bool,
    latest: Option<Measurement>,
}

/// The result of a round.
#[derive(Debug)]
pub(super) struct Measurement {
    pub(super) space: Space,
    /// Identifies the round.
    pub(super) began: Time,
    /// Whether every node that was asked has a report.
    pub(super) is_complete: bool,
    layout: Epoch,
}

impl Survey {
    /// Ends or starts a round. Returns the measurement for the present layout, once there is one.
    pub(super) fn tick(
        &mut self,
        outbox: &mut Outbox,
        now: Time,
        topology: &Topology,
        is_busy: bool,
        is_healthy: impl Fn(NodeId) -> bool,
    ) -> Option<&Measurement> {
        let layout = topology.layout();
        let is_on = !is_planted(Plant::SpaceIgnored);
        let nodes = topology
            .nodes()
            .filter(|node| is_on && node.state.is_active());
        let nodes = nodes.filter(|node| node.role() == NodeRole::Data && is_healthy(node.id));
        let nodes: BTreeSet<NodeId> = nodes.map(|node| node.id).collect();
        let interval = match &self.latest {
            Some(latest) if !latest.is_complete => RETRY_INTERVAL,
            _ if is_busy => BUSY_INTERVAL,
            _ => IDLE_INTERVAL,
        };
        let scale = u32::try_from(nodes.len().div_ceil(NODES_PER_INTERVAL)).unwrap_or(u32::MAX);
        let is_due = |(seen, began): (Epoch, Time)| {
            seen != layout || now.since(began) >= interval * scale.max(1)
        };
        if !self.is_open && self.round.is_none_or(is_due) {
            (self.round, self.is_open) = (Some((layout, now)), true);
            for &to in &nodes {
                let number = outbox.start_rpc(PendingRpc::Space(to));
                self.pending.insert(number);
                outbox.push(Effect::RequestSpace { to, number });
            }
        }
        if let Some((layout, began)) = self.round.filter(|_| self.is_open)
            && (self.pending.is_empty() || now.since(began) >= IDLE_INTERVAL)
        {
            // A hung disk never answers this node's own request.
            self.pending.clear();
            self.is_open = false;
            self.reports.retain(|node, _| nodes.contains(node));
            self.latest = Some(Measurement {
                space: Space::new(self.reports.clone()),
                began,
                is_complete: self.reports.len() == nodes.len(),
                layout,
            });
        }
        self.latest.as_ref().filter(|one| one.layout == layout)
    }

    /// Handles the end of a request.
    pub(in crate::cluster) fn on_report(
        &mut self,
        cx: &mut Context,
        number: u64,
        report: Option<SpaceReport>,
    ) {
        if let Some(PendingRpc::Space(node)) = cx.outbox.finish_rpc(number)
            && self.pending.remove(&number)
        {
            self.reports.extend(report.map(|report| (node, report)));
        }
    }
}
