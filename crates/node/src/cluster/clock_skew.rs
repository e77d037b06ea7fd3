//! How far this node's time is ahead of the others'. They refuse versions of a time that is far ahead of theirs; once
//! it has come, such a version would beat all that was written since.
//!
//! Whatever a node is asked for, it says its own time along, never what it has heard: or a wrong time would outlive its clock.
//! What passes on the way makes no node look wrong.
//!
//! # Invariants
//! - `clocks-1` (28): where the last write wins, a node whose time is ahead of most others' by more than they take mints
//!   nothing; and one that has just come up does nothing before it has heard the time of some.
//! - `clocks-2` (19): once most nodes have called a clock wrong, it gives no deadline, and requests are not timed by it.
//! - `clocks-3` (27): a leap of the machine's clock is followed, however long, where half of the others show that time too.

use std::collections::BTreeMap;
use std::time::Duration;

use ringwood_protocol::Time;
use ringwood_types::{Hlc, NodeId, PartitionId};

use super::interface::Effect;
use super::{About, Asking, Cluster};
use crate::anti_entropy::streaming::AskWords;
use crate::coverage::sometimes;
use crate::storage::Heard;

/// How often one of the others is asked, if only for that; and while this node's time seems to be ahead.
const ASK_EVERY: Duration = Duration::from_secs(5);
const ASK_AGAIN: Duration = Duration::from_millis(200);
/// How many of the others are heard before it serves; at most half of them, if they agree with it.
const HEARD_FIRST: usize = 2;
/// Then it serves, though nobody answers: they are down.
const HEAR_WITHIN: Duration = Duration::from_secs(3);

/// What others have said of their time.
#[derive(Debug)]
pub(super) struct Clocks {
    /// When this node came up.
    since: Time,
    heard: BTreeMap<NodeId, Heard>,
    /// Who was asked last: the next one comes next.
    last: Option<NodeId>,
    asked: Time,
    /// Whether enough were heard since this node came up.
    are_known: bool,
    is_ahead: bool,
}

impl Clocks {
    pub(super) const fn new(now: Time) -> Self {
        Self {
            since: now,
            heard: BTreeMap::new(),
            last: None,
            asked: now,
            are_known: false,
            is_ahead: false,
        }
    }

    /// Whether a node has answered since this one came up, and was not given up since.
    pub(super) fn has_heard(&self, node: NodeId) -> bool {
        self.heard.contains_key(&node)
    }

    pub(super) const fn are_known(&self) -> bool {
        self.are_known
    }
}

impl Cluster {
    /// Asks another for its word, and so for its time.
    pub(super) fn ask_for_word(
        &mut self,
        about: About,
        of: NodeId,
        partitions: impl IntoIterator<Item = PartitionId>,
    ) {
        let asked = self.node.shared.clock.monotonic();
        let number = self.ask(Asking::Word { about, of, asked });
        let partitions = partitions.into_iter().collect();
        let disk = match about {
            About::Recall => self.starts.disk(),
            _ => 0,
        };
        let (to, ask) = (of, AskWords { partitions, disk });
        self.effects.push_back(Effect::AskWords { to, number, ask });
    }

    pub(super) fn heard_time(&mut self, of: NodeId, asked: Duration, time: Hlc) {
        let less = |passed: Duration| {
            let passed = i64::try_from(passed.as_millis()).unwrap_or(i64::MAX);
            time.millis().cast_signed() - passed
        };
        if of != self.me {
            let (earliest, latest) = (less(self.node.shared.clock.monotonic()), less(asked));
            self.clocks.heard.insert(of, Heard { earliest, latest });
            self.note_lead();
        }
    }

    pub(super) fn look_after_clocks(&mut self, now: Time) {
        let topology = self.metadata.topology();
        let nodes = topology.into_iter().flat_map(|topology| topology.nodes());
        let others = nodes.filter(|node| node.id != self.me && node.state.lives());
        let others: Vec<NodeId> = others.map(|node| node.id).collect();
        let clocks = &mut self.clocks;
        clocks.heard.retain(|node, _| others.contains(node));
        let store = &self.node.shared.store;
        // Of two that differ a third says who is right.
        let enough = match store.lead().is_off(store.own_time()) {
            true => others.len().min(HEARD_FIRST),
            false => others.len().div_ceil(2).min(HEARD_FIRST),
        };
        let is_late = now.since(clocks.since) >= HEAR_WITHIN;
        clocks.are_known |= topology.is_some() && (clocks.heard.len() >= enough || is_late);
        let every = match (clocks.are_known, clocks.is_ahead) {
            (false, _) => Duration::ZERO,
            (true, true) => ASK_AGAIN,
            (true, false) => ASK_EVERY,
        };
        if now.since(clocks.asked) >= every {
            clocks.asked = now;
            let next = others.iter().find(|node| Some(**node) > clocks.last);
            clocks.last = next.or(others.first()).copied();
            if let Some(next) = clocks.last {
                self.ask_for_word(About::Time, next, []);
            }
        }
        self.note_lead();
    }

    /// INVARIANT clocks-1.
    fn note_lead(&mut self) {
        let store = &self.node.shared.store;
        store.lead().set(self.clocks.heard.values());
        // INVARIANT clocks-3. ORDER: a store that follows the machine's clock is not behind what that has shown before.
        let wall = self.node.shared.clock.wall();
        let is_held_back = store.db().now() < wall;
        let heard = self.clocks.heard.values();
        let witnesses = heard.filter(|one| store.lead().agrees(**one, wall)).count();
        if is_held_back && 2 * witnesses >= self.clocks.heard.len().max(1) {
            sometimes!(ClockConfirmed);
            store.db().confirm_clock(wall);
        }
        let time = store.own_time();
        let is_ahead = store.lead().is_too_long(time);
        if std::mem::replace(&mut self.clocks.is_ahead, is_ahead) == is_ahead {
            return;
        }
        match is_ahead {
            true => tracing::warn!(
                ahead = ?store.lead().of(time),
                "this node's time is ahead of most others': they give writes their versions. Set this machine's clock right; \
                 if the others' are right already, stop the node, and `ringwood reset-clock` takes its time back"
            ),
            false => tracing::info!("this node's time is no longer ahead of the others'"),
        }
    }
}
