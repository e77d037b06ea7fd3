//! Runs with two regions: the sites of the nodes, the WAN and its cuts, and the second region's
//! start.
//!
//! The cluster forms with replicas in the first region only. An operator then gives replicas to the
//! second region, either before the faults or during them. The child module `requests` checks the
//! quorums of client requests, and `purges` checks that tombstone GC waits for every region.
//! `shipping` drives the replication between the regions, and `lag` checks its queues.

mod lag;
mod loss;
mod purges;
mod requests;
mod shipping;

use ringwood_protocol::topology::{Command, RegionState};
use ringwood_types::NodeId;

use super::faults::{LONG_MAX, LONG_MIN};
use super::{Event, FORMED_WITHIN, World};
use crate::client;
use crate::mix::{REPLICAS_PER_REGION, SITES};
use crate::queue::{MILLI, Moment, SECOND};
use shipping::ShippingEvent;

pub(super) use shipping::ShippingMessage;

/// The number of one-way WAN delays that a repair or a scrub may take.
const WAN_DELAYS_PER_REPAIR: Moment = 200;

/// An event of a run with regions.
pub(super) enum RegionEvent {
    /// The WAN is cut.
    Cut,
    /// The operator gives replicas to the second region, unless it has them.
    Grow,
    /// A timer of shipping fires.
    Shipping(ShippingEvent),
}

/// The state of a run with regions.
#[derive(Default)]
pub(super) struct RegionRun {
    /// Whether the operator has asked for replicas in the second region.
    has_grown: bool,
    requests: requests::Started,
    statuses: purges::Statuses,
    shipping: shipping::ShippingRun,
    crossings: lag::Crossings,
}

impl World {
    /// Returns the site of a node, as a position in [`SITES`]. Without regions it is 0.
    pub(super) fn site(&self, at: usize) -> usize {
        self.mix.regions.map_or(0, |regions| regions.site(at))
    }

    /// Returns the additional delay of a message between two nodes.
    pub(super) fn wan_delay(&self, from: usize, to: usize) -> Moment {
        let regions = self.mix.regions;
        let crossed = regions.filter(|regions| regions.site(from) != regions.site(to));
        crossed.map_or(0, |regions| regions.wan_delay)
    }

    /// Returns the additional time that a repair or a scrub may take because of the WAN.
    pub(super) fn wan_allowance(&self) -> Moment {
        WAN_DELAYS_PER_REPAIR * self.wan_delay(0, 1)
    }

    /// Adds the second region to the formed cluster, unless the run does that later, and schedules
    /// the faults of the WAN.
    pub(super) fn start_regions(&mut self) -> Result<(), (u8, String)> {
        let Some(regions) = self.mix.regions else {
            return Ok(());
        };
        self.on_shipping_event(ShippingEvent::Tick);
        if !regions.grows {
            self.grow();
        }
        // The namespaces must reach both regions before the first cut.
        self.live_until(self.now + SECOND);
        let filled = self.until_whole(self.now + FORMED_WITHIN);
        filled.map_err(|lacks| (27, format!("the regions do not form: {lacks}")))?;
        if regions.grows {
            let after = self.random.below(self.mix.faults_for / 2);
            self.schedule_region(after, RegionEvent::Grow);
        }
        self.schedule_wan_cut();
        Ok(())
    }

    pub(super) fn on_region_event(&mut self, event: RegionEvent) {
        match event {
            RegionEvent::Cut => self.cut_wan(),
            RegionEvent::Grow => self.grow(),
            RegionEvent::Shipping(event) => self.on_shipping_event(event),
        }
    }

    /// Describes why the regions are not fully healthy.
    pub(super) fn regions_lack(&self) -> Option<String> {
        let regions = self.topology()?.regions();
        let is_filling = regions.iter().any(|one| one.state == RegionState::Filling);
        let is_missing = self.regions.has_grown && !regions.is_stretched();
        (is_filling || is_missing).then(|| format!("the second region is not open: {regions:?}"))
    }

    /// Returns whether the operator may tell a node to leave. The topology does not keep three nodes
    /// in a region that has no replicas yet.
    pub(super) fn region_allows_leave(&self, node: NodeId) -> bool {
        self.topology().is_none_or(|topology| {
            let region = topology.regions().get(topology.region_of(node));
            region.is_none_or(|region| region.replicas > 0 || region.name != SITES[1])
        })
    }

    /// Invariant 45: after the faults, the regions are equal without the help of read repair. Stops
    /// the clients.
    pub(super) fn check_regions_equal(&mut self) -> Result<(), (u8, String)> {
        if self.mix.regions.is_none() {
            return Ok(());
        }
        self.finishing = true;
        self.live_until(self.now + client::PATIENCE);
        let drained = self.until_whole(self.now + self.mix.healing_for);
        drained.map_err(|lacks| (27, format!("the regions do not catch up: {lacks}")))?;
        self.check_replicas().map_err(|(_, what)| (45, what))
    }

    fn grow(&mut self) {
        (self.regions.has_grown, self.epochs.may_move) = (true, true);
        if !(self.topology()).is_some_and(|topology| topology.regions().is_stretched()) {
            self.tell(|| format!("{} is to get replicas", SITES[1]));
            let replicas = vec![(SITES[1].to_owned(), REPLICAS_PER_REGION)];
            self.propose(Command::SetRegionReplicas { replicas });
            self.schedule_region(SECOND, RegionEvent::Grow);
        }
    }

    /// Cuts one site off from the others, in both directions or in one.
    fn cut_wan(&mut self) {
        let Some(regions) = self.mix.regions.filter(|_| !self.healing) else {
            return;
        };
        let lasts = match self.random.chance(regions.long_cuts) {
            true => LONG_MIN + self.random.below(LONG_MAX - LONG_MIN),
            false => self.random.below(self.mix.brief_max),
        };
        let site = self.random.index(2);
        let all = 0..self.members.len();
        let (inside, outside): (Vec<_>, Vec<_>) = all.partition(|&at| regions.site(at) == site);
        let outgoing = (inside.iter()).flat_map(|&a| outside.iter().map(move |&b| (a, b)));
        let (direction, cut) = match self.random.below(4) {
            0 => ("from", outgoing.collect()),
            1 => ("to", outgoing.map(|(a, b)| (b, a)).collect()),
            _ => {
                let both = outgoing.flat_map(|(a, b)| [(a, b), (b, a)]);
                ("from and to", both.collect())
            }
        };
        self.report.wan_cuts += 1;
        let (name, ms) = (SITES[site], lasts / MILLI);
        self.tell(|| format!("the WAN {direction} {name} is cut for {ms} ms"));
        self.queue.push(self.now, Event::Cut { cut, lasts });
        self.schedule_wan_cut();
    }

    fn schedule_wan_cut(&mut self) {
        if let Some(every @ 1..) = self.mix.regions.map(|regions| regions.cut_every) {
            self.schedule_region(1 + self.random.below(2 * every), RegionEvent::Cut);
        }
    }

    fn schedule_region(&mut self, after: Moment, event: RegionEvent) {
        self.queue.push(self.now + after, Event::Region(event));
    }
}
