//! The simulated network, which delays, drops and duplicates messages.

use std::collections::BTreeSet;

use super::Sim;
use crate::queue::Moment;
use crate::world::{Event, Message};

/// The number of one-way WAN delays that a repair or a scrub may take.
const WAN_DELAYS_PER_REPAIR: Moment = 200;

/// The one-way links that drop all messages, as pairs of sender and receiver.
#[derive(Default)]
pub(crate) struct Network {
    cut: BTreeSet<(usize, usize)>,
}

impl Network {
    pub(crate) fn cut_links(&mut self, links: impl Iterator<Item = (usize, usize)>) {
        self.cut.extend(links);
    }

    pub(crate) fn restore(&mut self, links: &[(usize, usize)]) {
        self.cut.retain(|link| !links.contains(link));
    }

    pub(crate) fn restore_all(&mut self) {
        self.cut.clear();
    }

    pub(crate) fn has_cuts(&self) -> bool {
        !self.cut.is_empty()
    }

    /// Returns whether messages pass in both directions.
    pub(crate) fn connects(&self, a: usize, b: usize) -> bool {
        !self.cut.contains(&(a, b)) && !self.cut.contains(&(b, a))
    }
}

impl Sim {
    pub(crate) fn send(&mut self, from: usize, to: usize, message: Message) {
        if from == to {
            self.queue.push(self.now, Event::Deliver { to, message });
            return;
        }
        if self.network.cut.contains(&(from, to))
            || !self.healing && self.random.chance(self.mix.drop)
            || message.carries_data() && self.isolates(from, to)
        {
            return;
        }

        let sent = self.now + self.wan_delay(from, to);
        if message.may_repeat() && !self.healing && self.random.chance(self.mix.duplicate) {
            let event = Event::Deliver {
                to,
                message: message.clone(),
            };
            self.queue.push(sent + self.delay(), event);
        }
        let event = Event::Deliver { to, message };
        self.queue.push(sent + self.delay(), event);
    }

    /// Returns whether `from` is a sole voter that exchanges no data with `to` (`sole-voter-1`).
    fn isolates(&self, from: usize, to: usize) -> bool {
        let ends = self.nodes[from].up.as_ref().zip(self.nodes[to].up.as_ref());
        ends.is_some_and(|(from, to)| !from.node.admits_peer(to.cluster.id()))
    }

    pub(crate) fn delay(&self) -> Moment {
        let delay = 1 + self.random.below(self.mix.delay_max);
        match !self.healing && self.random.chance(self.mix.straggle) {
            true => delay * 100,
            false => delay,
        }
    }

    /// Returns the site of a node, as a position in `SITES`. Without regions it is 0.
    pub(crate) fn site(&self, at: usize) -> usize {
        self.mix.regions.map_or(0, |regions| regions.site(at))
    }

    /// Returns the additional delay of a message between two nodes.
    fn wan_delay(&self, from: usize, to: usize) -> Moment {
        let regions = self.mix.regions;
        let crossed = regions.filter(|regions| regions.site(from) != regions.site(to));
        crossed.map_or(0, |regions| regions.wan_delay)
    }

    /// Returns the additional time that a repair or a scrub may take because of the WAN.
    pub(crate) fn wan_allowance(&self) -> Moment {
        WAN_DELAYS_PER_REPAIR * self.wan_delay(0, 1)
    }
}
