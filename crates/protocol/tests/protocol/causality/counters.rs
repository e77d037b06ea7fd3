//! Random histories of a counter on three replicas, with late and duplicate messages, anti-entropy,
//! deletes and purges.
//!
//! The tests must also detect each counter shortcut that `models/CAUSALITY.md` refutes.

use ringwood_protocol::causality::{CausalState, Conflict, Delivery, PeerClocks, exchange};
use ringwood_types::{
    CausalHistory, Dot, DotSet, Hlc, Incarnation, Kind, Object, Sibling, Version, counter,
};

use crate::chance::Chance;

const NODES: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shortcut {
    None,
    /// Row 43: a delete lists the versions that it removes, but not their sums.
    DeletesTakeVersions,
    /// Row 44: a delete also removes later increments of the slots that it has read.
    BirthsKilled,
    /// Row 45: a delete is a decrement by the value that was read.
    DeletesCountDown,
    /// Row 46: a delete is subtracted from a sum that lacks some of the deleted increments.
    TakenFromOlderSums,
    /// Row 47: a tombstone is purged while a sum still includes the deleted increments.
    TakenForgotten,
    /// Row 48: a tombstone is purged as soon as all replicas have seen it.
    StableIsEnough,
    /// Row 49: an actor continues its old sum after a delete.
    NoNewBirth,
    /// Row 50: a delete uses its origin's state instead of a quorum read.
    MinterIsAsked,
}

struct Node {
    clocks: CausalState,
    last: u64,
    held: Object,
    views: PeerClocks,
}

struct World {
    shortcut: Shortcut,
    nodes: Vec<Node>,
    sent: Vec<Object>,
    /// Each increment, its amount, and whether a delete has removed it.
    counted: Vec<(Dot, i64, bool)>,
}

impl World {
    fn new(shortcut: Shortcut) -> Self {
        let node = |n| Node {
            clocks: CausalState::new(Incarnation::new(n), DotSet::new(), DotSet::new()),
            last: 0,
            held: Object::new(),
            views: PeerClocks::default(),
        };
        Self {
            shortcut,
            nodes: (1..=NODES as u64).map(node).collect(),
            sent: Vec::new(),
            counted: Vec::new(),
        }
    }

    fn mint(&mut self, at: usize, mut minted: Sibling) {
        let node = &mut self.nodes[at];
        minted.version.dot = Dot {
            incarnation: node.clocks.incarnation(),
            counter: node.last + 1,
        };
        node.last += 1;
        node.held = node.clocks.minted(&node.held, minted.clone());
        node.clocks.add(&[minted.dot()]);
        self.sent.push(node.held.clone());
    }

    fn blank() -> Sibling {
        let dot = Dot {
            incarnation: Incarnation::new(0),
            counter: 0,
        };
        Sibling::tombstone(Version::new(Hlc::ZERO, dot), CausalHistory::new())
    }

    fn count(&mut self, at: usize, by: i64) {
        let node = &self.nodes[at];
        let (me, next) = (node.clocks.incarnation(), node.last + 1);
        let mut object = node.held.clone();
        if self.shortcut == Shortcut::NoNewBirth {
            // Continue as if no delete had removed the whole sum.
            let sums = self.sent.iter().rev().flat_map(Object::siblings);
            let mine = |one: &&Sibling| one.kind == Kind::Counted && one.dot().incarnation == me;
            object = sums
                .clone()
                .find(mine)
                .cloned()
                .map_or(object, Object::from);
        }
        let value = counter::increment(&object, me, next, by, None).unwrap();
        let mut sum = Self::blank();
        (sum.kind, sum.value) = (Kind::Counted, value.into());
        self.mint(at, sum);
        let dot = Dot {
            incarnation: me,
            counter: next,
        };
        self.counted.push((dot, by, false));
        // The increment is acknowledged, so a second replica must have it.
        self.deliver(self.sent.len() - 1, (at + 1) % NODES);
    }

    /// A client reads two replicas and deletes. With `is_twice`, a second client does so
    /// concurrently.
    fn delete(&mut self, at: usize, with: usize, is_twice: bool) -> Result<(), String> {
        let mut read = self.nodes[at].held.clone();
        let others = self.nodes[with].held.clone();
        if self.shortcut != Shortcut::MinterIsAsked {
            read.join(&others);
        }
        let mut delete = Self::blank();
        if self.shortcut != Shortcut::TakenFromOlderSums {
            delete.past = read.context();
        }
        if self.shortcut != Shortcut::DeletesTakeVersions {
            delete.value = counter::tombstone_value(&read).into();
        }
        // An acknowledged write is on two of three replicas, so one of the two that were read has
        // it.
        let mut all = self.nodes[at].held.clone();
        all.join(&others);
        let context = all.context();
        for (dot, _, is_taken) in &mut self.counted {
            *is_taken |= context.covers(*dot);
        }
        for (at, with) in [(at, with), (with, at)]
            .into_iter()
            .take(1 + usize::from(is_twice))
        {
            if self.shortcut == Shortcut::DeletesCountDown {
                let says = counter::value(&read, 0).unwrap_or(0);
                self.count(at, -i64::try_from(says).unwrap());
                self.counted.pop(); // this decrement is not a client's increment
                continue;
            }
            self.mint(at, delete.clone());
            if let Some(says) = counter::value(&self.nodes[at].held, 0).filter(|&says| says != 0) {
                return Err(format!("{at} says {says} behind its delete"));
            }
            self.deliver(self.sent.len() - 1, with);
        }
        Ok(())
    }

    fn deliver(&mut self, message: usize, to: usize) {
        let message = self.sent[message].clone();
        let node = &mut self.nodes[to];
        let stored = node
            .clocks
            .store(&node.held, &message, Conflict::Siblings, Delivery::Message);
        node.clocks.add(&stored.dots);
        node.held = stored.object.unwrap_or_else(|| node.held.clone());
        if self.shortcut == Shortcut::BirthsKilled {
            let held = node.held.clone();
            let takes_of = |sum: &Sibling, delete| counter::is_needed(&sum.clone().into(), delete);
            node.held
                .retain(|sum| !held.siblings().iter().any(|one| takes_of(sum, one)));
        }
    }

    fn pull(&mut self, to: usize, from: usize) {
        let source = &self.nodes[from];
        let path = self.nodes[to].clocks.path(source.clocks.purged());
        let me = self.nodes[to].clocks.incarnation();
        let session = source.clocks.session(path, me, Hlc::ZERO);
        let sent = exchange::sent(&source.held, path, self.nodes[to].clocks.seen());
        let node = &mut self.nodes[to];
        let received = sent.unwrap_or_default();
        let stored = node
            .clocks
            .receive(&session, &node.held, &received, Conflict::Siblings);
        node.clocks.add(&stored.dots);
        node.held = stored.object.unwrap_or_else(|| node.held.clone());
        assert!(node.clocks.finish(&session));
    }

    fn purge(&mut self, at: usize) {
        let present: Vec<_> = self
            .nodes
            .iter()
            .map(|node| node.clocks.incarnation())
            .collect();
        for from in 0..NODES {
            let Node { clocks, last, .. } = &self.nodes[from];
            let (who, seen, last) = (clocks.incarnation(), clocks.seen().clone(), *last);
            self.nodes[at].views.record(who, &seen, last, Hlc::at(1));
        }
        let node = &mut self.nodes[at];
        let stable = node.views.stable(&present);
        let settled = match self.shortcut {
            Shortcut::StableIsEnough => stable,
            _ => node.views.settled(&stable, &present),
        };
        let (mut rest, purged) = node.clocks.purge(&node.held, 0, &settled);
        if self.shortcut == Shortcut::TakenForgotten {
            let goes = |one: &Sibling| one.kind == Kind::Tombstone && settled.covers(one.dot());
            rest.retain(|one| !goes(one));
        }
        if !purged.is_empty() || rest != node.held {
            node.clocks.note_purged(&settled);
        }
        node.held = rest;
    }

    /// After convergence, every replica must return the sum of the increments that were not
    /// deleted.
    fn check(&mut self) -> Result<(), String> {
        for _ in 0..3 {
            for pair in 0..NODES * NODES {
                self.pull(pair / NODES, pair % NODES);
            }
        }
        for round in 0..3 {
            let left = self.counted.iter().filter(|(_, _, is_taken)| !is_taken);
            let expected: i64 = left.map(|(_, by, _)| by).sum();
            for (at, node) in self.nodes.iter().enumerate() {
                let says = counter::value(&node.held, 0).unwrap_or(0);
                if says != i128::from(expected) {
                    return Err(format!("{at} says {says}, not {expected}, round {round}"));
                }
            }
            (0..NODES).for_each(|at| self.purge(at));
            for message in 0..self.sent.len() {
                (0..NODES).for_each(|to| self.deliver(message, to));
            }
        }
        let is_delete = |one: &Sibling| one.kind == Kind::Tombstone;
        let mut held = self.nodes.iter().map(|node| &node.held);
        let is_bare = |object: &Object| counter::value(object, 0).is_none();
        match held.any(|object| is_bare(object) && object.siblings().iter().any(is_delete)) {
            true => Err("a tombstone is stuck".to_owned()),
            false => Ok(()),
        }
    }
}

fn run(seed: u64, shortcut: Shortcut) -> Result<(), String> {
    let mut chance = Chance::from_state(seed);
    let mut world = World::new(shortcut);
    for _ in 0..4 + chance.below(30) {
        let (at, other) = (chance.below(NODES), chance.below(NODES - 1));
        let other = (at + 1 + other) % NODES;
        match chance.below(16) {
            0..5 => world.count(at, i64::try_from(chance.below(9)).unwrap() - 3),
            5..7 => world.delete(at, other, chance.below(4) == 0)?,
            7..12 if !world.sent.is_empty() => world.deliver(chance.below(world.sent.len()), at),
            12 | 13 => world.pull(at, other),
            _ => world.purge(at),
        }
    }
    world.check()
}

#[test]
#[ignore = "slow"]
fn counter_1_and_2_hold_with_late_and_duplicate_messages() {
    for seed in 0..5000 {
        assert_eq!(run(seed, Shortcut::None), Ok(()), "seed {seed}");
    }
}

#[test]
fn every_counter_shortcut_is_detected() {
    for shortcut in [
        Shortcut::DeletesTakeVersions,
        Shortcut::BirthsKilled,
        Shortcut::DeletesCountDown,
        Shortcut::TakenFromOlderSums,
        Shortcut::TakenForgotten,
        Shortcut::StableIsEnough,
        Shortcut::NoNewBirth,
        Shortcut::MinterIsAsked,
    ] {
        let found = (0..20_000).find_map(|seed| Some((seed, run(seed, shortcut).err()?)));
        let (seed, why) = found.unwrap_or_else(|| panic!("{shortcut:?} is not found"));
        println!("{shortcut:?}: found after {}: {why}", seed + 1);
    }
}
