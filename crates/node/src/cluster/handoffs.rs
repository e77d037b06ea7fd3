//! What this node keeps for other replicas goes to them when they answer again; where their partition has moved, to
//! those that it has now.

use std::collections::BTreeSet;

use ringwood_protocol::Time;
use ringwood_protocol::handoff::{self, Pile};

use super::Cluster;
use super::interface::Effect;

impl Cluster {
    pub(super) fn look_after_hints(&mut self, now: Time) {
        let piles = self.node.shared.hints.piles();
        let Some(view) = self.node.view().filter(|_| !piles.is_empty()) else {
            return;
        };
        let may_go = |pile: &Pile| {
            let is_replica = view.replicas(pile.partition).contains(pile.target);
            !is_replica || !self.unwell.contains_key(&pile.target)
        };
        let waiting: BTreeSet<_> = piles.into_iter().filter(may_go).collect();
        self.tell_handoff(now, handoff::Input::Waiting(waiting));
    }

    pub(super) fn tell_handoff(&mut self, now: Time, input: handoff::Input) {
        self.handoff.handle(now, input);
        while let Some(handoff::Effect::HandOver { number, pile }) = self.handoff.poll_effect() {
            self.effects.push_back(Effect::HandOver { number, pile });
        }
    }
}
