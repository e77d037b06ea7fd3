//! Direct and indirect SWIM probes, and the relaying of probes for other nodes.

use alloc::vec::Vec;

use ringwood_types::NodeId;

use super::Detector;
use crate::swim::message::Body;
use crate::swim::states::State;
use crate::time::Time;

/// Number of members that are asked to probe an unresponsive target indirectly.
const HELPERS: usize = 3;
/// Maximum number of unresponsive members that are probed again per interval.
const REPROBES_PER_INTERVAL: usize = 2;
/// Maximum number of concurrent probes on behalf of other nodes.
const RELAYS_MAX: usize = 256;

/// An outstanding probe.
#[derive(Debug)]
pub(super) struct Probe {
    pub(super) target: NodeId,
    sent: Time,
    stage: Stage,
    pub(super) due: Time,
    helpers: Vec<NodeId>,
    nacks: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// This node has pinged the target.
    Direct,
    /// Helpers have been asked to ping the target.
    Indirect,
    /// The probe timed out. A late ack still shows that the target was alive.
    Missed,
}

/// A probe on behalf of another node.
#[derive(Debug)]
pub(super) struct Relay {
    pub(super) asker: NodeId,
    number: u64,
    pub(super) target: NodeId,
    pub(super) due: Time,
}

impl Detector {
    /// Probes the next member. The order is reshuffled after each pass, which bounds the time
    /// between two probes of a member.
    pub(super) fn probe_next(&mut self) {
        for _ in 0..self.order.len() {
            if self.turn >= self.order.len() {
                self.turn = 0;
                for at in (1..self.order.len()).rev() {
                    self.order.swap(at, self.random.below(at + 1));
                }
            }
            let node = self.order[self.turn];
            self.turn += 1;
            if self.state(node).is_some_and(State::is_local) && !self.has_recent_probe(node) {
                return self.probe(node, Stage::Direct);
            }
        }
    }

    /// Probes members again that missed this node's probes and are not yet down.
    pub(super) fn probe_again(&mut self) {
        let again = self.silent.iter().filter(|node| {
            let missed = self
                .members
                .get(node)
                .filter(|one| one.missed_since.is_some());
            missed.is_some_and(|one| matches!(one.state, State::Healthy | State::Suspicious))
        });
        let mut again: Vec<_> = again.copied().collect();
        again.retain(|node| !self.has_recent_probe(*node));
        for _ in 0..REPROBES_PER_INTERVAL.min(again.len()) {
            let node = again.swap_remove(self.random.below(again.len()));
            self.probe(node, Stage::Indirect);
        }
    }

    /// Returns whether a probe of `node` from the current interval is outstanding. Older probes do
    /// not count, so that an unhealthy node with long timeouts keeps probing.
    fn has_recent_probe(&self, node: NodeId) -> bool {
        let (running, interval) = (self.clock.running(), self.tuning.gossip_interval);
        let is_new = |probe: &&Probe| running.since(probe.sent) < interval;
        let mut open = self.probes.values().filter(is_new);
        open.any(|probe| probe.target == node && probe.stage != Stage::Missed)
    }

    fn probe(&mut self, target: NodeId, stage: Stage) {
        let number = self.number();
        let sent = self.clock.running();
        self.send(target, Body::Ping { number });
        let mut probe = Probe {
            target,
            sent,
            stage: Stage::Direct,
            due: sent.after(self.probe_timeout()),
            helpers: Vec::new(),
            nacks: 0,
        };
        if stage == Stage::Indirect {
            self.ask_helpers(number, &mut probe);
        }
        self.probes.insert(number, probe);
    }

    fn ask_helpers(&mut self, number: u64, probe: &mut Probe) {
        let target = probe.target;
        let mut helpers = self.random_members(HELPERS + 1, |member| member.state == State::Healthy);
        helpers.retain(|helper| *helper != target);
        helpers.truncate(HELPERS);
        for helper in &helpers {
            self.send(*helper, Body::PingFor { number, target });
        }
        probe.helpers = helpers;
        probe.stage = Stage::Indirect;
        probe.due = self.clock.running().after(self.probe_timeout());
    }

    /// Returns the timeout of each probe stage, scaled by the local health score.
    fn probe_timeout(&self) -> core::time::Duration {
        self.health.scale(self.tuning.gossip_interval / 2)
    }

    fn number(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number
    }

    pub(super) fn probes_due(&mut self) {
        let running = self.clock.running();
        let is_due = |(number, due): (&u64, Time)| (due <= running).then_some(*number);
        let probes = self
            .probes
            .iter()
            .map(|(number, probe)| (number, probe.due));
        for number in probes.filter_map(is_due).collect::<Vec<_>>() {
            self.probe_due(number);
        }
        let relays = self
            .relays
            .iter()
            .map(|(number, relay)| (number, relay.due));
        for number in relays.filter_map(is_due).collect::<Vec<_>>() {
            if let Some(Relay { asker, number, .. }) = self.relays.remove(&number) {
                self.send(asker, Body::Nack { number });
            }
        }
    }

    fn probe_due(&mut self, number: u64) {
        let Some(mut probe) = self.probes.remove(&number) else {
            return;
        };
        match probe.stage {
            Stage::Direct => self.ask_helpers(number, &mut probe),
            Stage::Indirect => {
                probe.stage = Stage::Missed;
                probe.due = probe.due.after(self.tuning.suspicion_threshold);
                self.missed(&probe);
            }
            Stage::Missed => return,
        }
        self.probes.insert(number, probe);
    }

    /// Handles a probe that got neither a direct nor an indirect ack.
    fn missed(&mut self, probe: &Probe) {
        let (node, running) = (probe.target, self.clock.running());
        let Some(member) = self.members.get_mut(&node) else {
            return;
        };
        let is_first = member.missed_since.is_none();
        let since = *member.missed_since.get_or_insert(probe.sent);
        if is_first {
            // If the helpers sent no nacks either, the fault may be in this node's own network.
            let unexplained = probe.helpers.len().saturating_sub(probe.nacks);
            let unexplained = unexplained.max(usize::from(probe.helpers.is_empty()));
            self.degrade_health(u32::try_from(unexplained).unwrap_or(u32::MAX));
        }
        if is_first && !self.silent.contains(&node) {
            return self.probe(node, Stage::Indirect);
        }
        self.report(node, since.min(running), self.me);
    }

    pub(super) fn degrade_health(&mut self, by: u32) {
        if !self
            .planted
            .has(crate::swim::injected_bugs::Plant::NoLocalHealth)
        {
            self.health.degrade(by);
        }
    }

    pub(super) fn ping_for(&mut self, asker: NodeId, asked: u64, target: NodeId) {
        if self.relays.len() >= RELAYS_MAX || !self.members.contains_key(&target) {
            return;
        }
        let number = self.number();
        let wait = self.tuning.gossip_interval * 3 / 10;
        let relay = Relay {
            asker,
            number: asked,
            target,
            due: self.clock.running().after(wait),
        };
        self.relays.insert(number, relay);
        self.send(target, Body::Ping { number });
    }

    pub(super) fn acked(&mut self, from: NodeId, number: u64) {
        if let Some(relay) = self.relays.get(&number) {
            if relay.target == from {
                let (asker, asked) = (relay.asker, relay.number);
                self.relays.remove(&number);
                self.send(asker, Body::Ack { number: asked });
                self.answered(from, self.clock.running());
            }
            return;
        }
        let Some(probe) = self.probes.get(&number) else {
            return;
        };
        if probe.target != from && !probe.helpers.contains(&from) {
            return;
        }
        // A late ack only shows that the target was alive when the probe was sent. It does not
        // improve the local health.
        let (target, in_time) = (probe.target, probe.stage != Stage::Missed);
        let (asked, running) = (probe.sent, self.clock.running());
        let lived = if in_time { running } else { asked };
        // The ack also resolves earlier probes of the same target.
        self.probes
            .retain(|_, probe| probe.target != target || probe.sent > asked);
        if in_time {
            self.health.improve();
        }
        self.answered(target, lived);
    }

    pub(super) fn nacked(&mut self, from: NodeId, number: u64) {
        let probe = self.probes.get_mut(&number);
        if let Some(probe) = probe.filter(|probe| probe.helpers.contains(&from)) {
            probe.nacks += 1;
        }
    }
}
