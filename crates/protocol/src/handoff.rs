//! Hands over what was kept for replicas that did not take their writes: which of it is next, and when.
//!
//! A *pile* is all that this node keeps for one replica. [`Handoff`] asks for one page of hints at a time to be handed
//! to a node, the oldest first, and hears what became of it. What is in a pile, and how far it was taken, is kept with
//! the hints, not here: so after a restart it goes on where it was.
//!
//! # Invariants
//! - `handoff-1`: a node is handed one page at a time, so what is in a pile comes in its order.
//! - `handoff-2`: no more bytes are handed over than its rate allows, but for one page for each node.
//! - `handoff-3` (27): while a node answers, each of its piles has its turn, whatever becomes of the others.
//!
//! *Not here*: the hints, and who may drop them.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use core::time::Duration;

use ringwood_types::{NodeId, PartitionId};

use crate::streaming::Rate;
use crate::time::Time;

const WAIT_MIN: Duration = Duration::from_millis(50);
const WAIT_MAX: Duration = Duration::from_secs(5);

/// The hints for one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Pile {
    /// The node that did not take them.
    pub target: NodeId,
    /// Where their keys are.
    pub partition: PartitionId,
}

/// What became of a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Handed {
    /// So many bytes of the pile are gone from here; there may be more.
    Some(u64),
    /// Nothing is left in the pile.
    All,
    /// The node did not take it now.
    NotNow,
}

/// What happens to it.
#[derive(Clone, Debug)]
pub enum Input {
    /// The moment of [`Handoff::next_deadline`] has come.
    Wake,
    /// These are all the piles that can be handed over now.
    Waiting(BTreeSet<Pile>),
    /// What became of [`Effect::HandOver`].
    Handed {
        /// As it was given.
        number: u64,
        /// What became of it.
        handed: Handed,
    },
    /// What may be handed over, in bytes a second.
    Throughput(u64),
}

/// What it wants done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Hand the next page of this pile over: [`Input::Handed`], always.
    HandOver {
        /// Comes back.
        number: u64,
        /// Which.
        pile: Pile,
    },
}

/// Hands one node's hints over.
#[derive(Clone, Debug)]
pub struct Handoff {
    waiting: BTreeSet<Pile>,
    turns: BTreeMap<NodeId, Turn>,
    rate: Rate,
    /// When the next bytes may go.
    paid: Time,
    last_number: u64,
    effects: VecDeque<Effect>,
}

/// Where a node's piles are at.
#[derive(Clone, Debug, Default)]
struct Turn {
    asking: Option<(u64, Pile)>,
    /// The next pile is this one, or the first behind it.
    next: u16,
    failures: u32,
    wait_until: Time,
}

impl Handoff {
    /// Nothing waits yet.
    #[must_use]
    pub const fn new(now: Time, throughput: u64) -> Self {
        Self {
            waiting: BTreeSet::new(),
            turns: BTreeMap::new(),
            rate: Rate::new(now, throughput),
            paid: now,
            last_number: 0,
            effects: VecDeque::new(),
        }
    }

    /// Takes what happened.
    pub fn handle(&mut self, now: Time, input: Input) {
        match input {
            Input::Wake => {}
            Input::Waiting(waiting) => {
                self.waiting = waiting;
                let targets: BTreeSet<_> = self.waiting.iter().map(|pile| pile.target).collect();
                self.turns
                    .retain(|node, turn| turn.asking.is_some() || targets.contains(node));
                for node in targets {
                    self.turns.entry(node).or_default();
                }
            }
            Input::Handed { number, handed } => self.handed(now, number, handed),
            Input::Throughput(throughput) => self.rate.set(throughput),
        }
        self.go_on(now);
    }

    /// What it wants done next, in order.
    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    /// When to wake it, if nothing happens before. `None`: when something does.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Time> {
        let idle = self.turns.iter().filter(|(node, turn)| {
            turn.asking.is_none() && self.next_pile(**node, turn.next).is_some()
        });
        let due = idle.map(|(_, turn)| turn.wait_until.max(self.paid));
        due.min()
    }

    fn handed(&mut self, now: Time, number: u64, handed: Handed) {
        let asked = |turn: &&mut Turn| turn.asking.is_some_and(|(asked, _)| asked == number);
        let Some(turn) = self.turns.values_mut().find(asked) else {
            return;
        };
        let Some((_, pile)) = turn.asking.take() else {
            return;
        };
        match handed {
            Handed::Some(len) => {
                turn.failures = 0;
                self.paid = self.rate.take(now, len);
            }
            Handed::All => {
                turn.failures = 0;
                self.waiting.remove(&pile);
            }
            Handed::NotNow => {
                // INVARIANT handoff-3.
                turn.next = pile.partition.get().wrapping_add(1);
                let wait = WAIT_MIN * (1 << turn.failures.min(8));
                turn.failures += 1;
                turn.wait_until = now.after(wait.min(WAIT_MAX));
            }
        }
    }

    fn go_on(&mut self, now: Time) {
        // INVARIANT handoff-2.
        if now < self.paid {
            return;
        }
        let idle = |turn: &Turn| turn.asking.is_none() && turn.wait_until <= now;
        let idle = self.turns.iter().filter(|(_, turn)| idle(turn));
        let next = idle.filter_map(|(&node, turn)| self.next_pile(node, turn.next));
        let next: VecDeque<Pile> = next.collect();
        for pile in next {
            self.last_number += 1;
            let number = self.last_number;
            if let Some(turn) = self.turns.get_mut(&pile.target) {
                // INVARIANT handoff-1.
                (turn.asking, turn.next) = (Some((number, pile)), pile.partition.get());
                self.effects.push_back(Effect::HandOver { number, pile });
            }
        }
    }

    /// The first of a node's piles from `next` on, or of all.
    fn next_pile(&self, target: NodeId, next: u16) -> Option<Pile> {
        let first_from = |partition| {
            let partition = PartitionId::new(partition);
            let first = self.waiting.range(Pile { target, partition }..).next();
            first.filter(|pile| pile.target == target).copied()
        };
        first_from(next).or_else(|| first_from(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    fn pile(target: u64, partition: u16) -> Pile {
        Pile {
            target: NodeId::new(target),
            partition: PartitionId::new(partition),
        }
    }

    struct Trial {
        handoff: Handoff,
        now: Time,
    }

    impl Trial {
        fn new(piles: &[Pile], throughput: u64) -> Self {
            let mut handoff = Handoff::new(Time::ZERO, throughput);
            let waiting = Input::Waiting(piles.iter().copied().collect());
            handoff.handle(Time::ZERO, waiting);
            let now = Time::ZERO;
            Self { handoff, now }
        }

        fn asked(&mut self) -> Vec<(u64, Pile)> {
            let next = || self.handoff.poll_effect();
            let effects = core::iter::from_fn(next);
            effects
                .map(|Effect::HandOver { number, pile }| (number, pile))
                .collect()
        }

        fn handed(&mut self, number: u64, handed: Handed) {
            self.handoff
                .handle(self.now, Input::Handed { number, handed });
        }

        /// Wakes it when it wants to be.
        fn wait(&mut self) -> Duration {
            let due = self.handoff.next_deadline().expect("something is left");
            let waited = due.since(self.now);
            self.now = self.now.max(due);
            self.handoff.handle(self.now, Input::Wake);
            waited
        }
    }

    #[test]
    fn handoff_1_a_node_has_one_page_at_a_time_and_a_pile_goes_on_until_it_is_empty() {
        let mut trial = Trial::new(&[pile(1, 3), pile(1, 5), pile(2, 3)], 1 << 30);
        assert_eq!(trial.asked(), [(1, pile(1, 3)), (2, pile(2, 3))]);
        assert_eq!(trial.handoff.next_deadline(), None);
        trial.handed(1, Handed::Some(1));
        trial.handed(1, Handed::All); // once
        assert_eq!(trial.asked(), [(3, pile(1, 3))]);
        trial.handed(3, Handed::All);
        assert_eq!(trial.asked(), [(4, pile(1, 5))]);
        trial.handed(4, Handed::All);
        trial.handed(2, Handed::All);
        assert_eq!(
            (trial.asked(), trial.handoff.next_deadline()),
            (Vec::new(), None)
        );
    }

    #[test]
    fn handoff_2_bytes_take_their_time() {
        let mut trial = Trial::new(&[pile(1, 0), pile(2, 0)], 1000);
        trial.asked();
        trial.handed(1, Handed::Some(500));
        assert_eq!(trial.wait(), Duration::from_millis(500));
        assert_eq!(trial.asked(), [(3, pile(1, 0))]);
        trial.handed(2, Handed::Some(500));
        trial.handed(3, Handed::Some(500));
        assert_eq!(trial.wait(), Duration::from_secs(1), "all nodes share it");
    }

    #[test]
    fn handoff_3_a_pile_that_is_not_taken_holds_up_no_other() {
        let mut trial = Trial::new(&[pile(1, 7), pile(1, u16::MAX)], 1 << 30);
        for (number, partition) in [(1, 7), (2, u16::MAX), (3, 7), (4, u16::MAX)] {
            assert_eq!(trial.asked(), [(number, pile(1, partition))]);
            trial.handed(number, Handed::NotNow);
            assert_eq!(trial.asked(), []);
            let waited = trial.wait();
            assert_eq!(waited, WAIT_MIN * (1 << (number - 1)), "longer each time");
        }
        // What waits is looked at anew, and what is asked stays so.
        trial
            .handoff
            .handle(trial.now, Input::Waiting(BTreeSet::new()));
        trial.handed(5, Handed::Some(1));
        assert_eq!(trial.handoff.next_deadline(), None);
    }
}
