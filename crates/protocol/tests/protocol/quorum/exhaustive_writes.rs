//! Exhaustive search of up to three writes of one key on three replicas.
//!
//! Up to a [`Bound`], it covers every message order, lost messages and timeouts, for every ordering
//! of the clocks and every choice of coordinators.

use std::collections::HashSet;
use std::hash::{Hash, Hasher};
use std::rc::Rc;

use ringwood_protocol::Time;
#[cfg(feature = "plant")]
use ringwood_protocol::quorum::injected_bugs::Plant;
use ringwood_protocol::quorum::write::{Answer, Effect, Input, Outcome};
use ringwood_protocol::quorum::{Attempt, Failure, Write};
use ringwood_types::{Hlc, NodeId, Version};

use super::driver;
use super::world::{Kept, Replica};
use crate::search::fingerprint;

const WRITES_MAX: usize = 3;

/// A message in flight.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Message {
    Mint(u64, usize, Attempt, Hlc, Hlc),
    Store(u64, usize, Attempt, Version),
    Minted(usize, Attempt, Version),
    Held(usize, u64, Attempt),
    Older(usize, u64, Attempt, Hlc),
    AboveLimit(usize, u64, Attempt, Hlc),
}

#[derive(Clone, Debug, Hash)]
struct State {
    replicas: Vec<Shared<Replica>>,
    writes: Vec<Asked>,
    /// The messages in flight, oldest first. They are sorted if any of them may arrive next.
    messages: Vec<Message>,
    left: Bound,
    now: Time,
}

/// A client's write.
#[derive(Clone, Debug, Hash)]
struct Asked {
    /// Dropped when the write finishes, so that states which differ only in its history are merged.
    coordinator: Option<Shared<Write>>,
    is_answered: bool,
    acknowledged: Option<Version>,
    /// The writes that were already acknowledged when this write began.
    behind: [bool; WRITES_MAX],
}

/// A part of the state that most steps do not change, shared together with its cached hash.
#[derive(Clone, Debug)]
struct Shared<T>(Rc<T>, u64);

impl<T: Clone + Hash> Shared<T> {
    fn new(part: T) -> Self {
        let print = fingerprint(&part);
        Self(Rc::new(part), print)
    }

    fn change<R>(&mut self, change: impl FnOnce(&mut T) -> R) -> R {
        let result = change(Rc::make_mut(&mut self.0));
        self.1 = fingerprint(&self.0);
        result
    }
}

impl<T> Hash for Shared<T> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.1.hash(hasher);
    }
}

/// The limits of one history.
#[derive(Clone, Copy, Debug, Hash)]
struct Bound {
    writes: usize,
    /// The number of faults. A fault is a lost message, or a timeout while messages are in flight.
    faults: u8,
    /// How often a message may overtake older ones. `None` means no limit.
    overtakings: Option<u8>,
}

/// The clock offsets and the bound of a search.
#[derive(Clone, Copy, Debug)]
struct Scope {
    skews: [i64; 3],
    bound: Bound,
    #[cfg(feature = "plant")]
    plant: Option<Plant>,
}

impl Scope {
    fn all(writes: usize, faults: u8, overtakings: Option<u8>) -> [Self; 6] {
        let orders = [
            [0, 100, 200],
            [0, 200, 100],
            [100, 0, 200],
            [100, 200, 0],
            [200, 0, 100],
            [200, 100, 0],
        ];
        orders.map(|skews| Self {
            skews,
            bound: Bound {
                writes,
                faults,
                overtakings,
            },
            #[cfg(feature = "plant")]
            plant: None,
        })
    }

    fn begin(&self, state: &mut State, coordinator: u64) {
        let plan = driver::Plan::new(coordinator, driver::settled(1, &[1, 2, 3]));
        let mut request = plan.request();
        let me = usize::try_from(coordinator).unwrap();
        request.hybrid = state.replicas[me].0.time(state.now.micros());
        request.deadline = state.now.after(std::time::Duration::from_secs(1));
        let acknowledged = |number| {
            state
                .writes
                .get(number)
                .and_then(|one: &Asked| one.acknowledged)
        };
        let behind = std::array::from_fn(|number| acknowledged(number).is_some());
        state.left.writes -= 1;
        state.writes.push(Asked {
            coordinator: None,
            is_answered: false,
            acknowledged: None,
            behind,
        });
        state.pump(state.writes.len() - 1, self.write(request, state.now));
    }

    fn write(&self, request: ringwood_protocol::quorum::write::Request, now: Time) -> Write {
        #[cfg(feature = "plant")]
        if let Some(plant) = self.plant {
            return Write::with_plant(request, driver::tuning(), now, plant);
        }
        Write::new(request, driver::tuning(), now)
    }

    fn start(&self) -> State {
        let replica = |node: u64| {
            let skew = usize::try_from(node).unwrap().checked_sub(1);
            Replica::new(node, skew.map_or(0, |place| self.skews[place]), None)
        };
        State {
            replicas: (0..4).map(replica).map(Shared::new).collect(),
            writes: Vec::new(),
            messages: Vec::new(),
            left: self.bound,
            now: Time::ZERO,
        }
    }

    /// Returns all successor states.
    fn next(&self, state: &State) -> Vec<State> {
        let (mut next, left) = (Vec::new(), state.left);
        let mut go = |step: &dyn Fn(&mut State)| {
            let mut then = state.clone();
            step(&mut then);
            then.tidy();
            next.push(then);
        };
        for place in 0..state.messages.len() {
            if place == 0 || left.overtakings != Some(0) {
                go(&|then| {
                    then.left.overtakings = left.overtakings.map(|left| left - u8::from(place > 0));
                    let message = then.messages.remove(place);
                    then.deliver(message);
                });
            }
            // The moment of a loss is unobservable, so lose a message only when it is next.
            if left.faults > 0 && (place == 0 || left.overtakings.is_none()) {
                go(&|then| {
                    then.left.faults -= 1;
                    then.messages.remove(place);
                });
            }
        }
        if left.writes > 0 {
            (1..=3).for_each(|coordinator| go(&|then| self.begin(then, coordinator)));
        }
        let is_fault = u8::from(!state.messages.is_empty());
        for (number, write) in state.writes.iter().enumerate() {
            if let Some(due) = write
                .coordinator
                .as_ref()
                .and_then(|one| one.0.next_deadline())
                && left.faults >= is_fault
            {
                go(&|then| {
                    then.left.faults -= is_fault;
                    then.now = then.now.max(due);
                    then.handle(number, Input::Wake);
                });
            }
        }
        next
    }
}

impl State {
    /// Normalises the state: drops responses that no coordinator awaits, and irrelevant message
    /// order.
    fn tidy(&mut self) {
        self.messages.retain(|message| match *message {
            Message::Mint(..) | Message::Store(..) => true,
            Message::Minted(write, ..)
            | Message::Held(write, ..)
            | Message::Older(write, ..)
            | Message::AboveLimit(write, ..) => self.writes[write].coordinator.is_some(),
        });
        if self.left.overtakings.is_none() {
            self.messages.sort();
        }
    }

    fn handle(&mut self, number: usize, input: Input) {
        let mut write = Rc::unwrap_or_clone(self.writes[number].coordinator.take().unwrap().0);
        write.handle(self.now, input);
        self.pump(number, write);
    }

    fn pump(&mut self, number: usize, mut write: Write) {
        let asked = &mut self.writes[number];
        while let Some(effect) = write.poll_effect() {
            match effect {
                Effect::Mint {
                    to,
                    attempt,
                    above,
                    limit,
                    ..
                } => {
                    let mint = Message::Mint(to.get(), number, attempt, above, limit);
                    self.messages.push(mint);
                }
                Effect::Store {
                    to,
                    attempt,
                    version,
                    ..
                } => {
                    let store = Message::Store(to.get(), number, attempt, version);
                    self.messages.push(store);
                }
                Effect::Reply(outcome) => {
                    asked.is_answered = true;
                    if let Outcome::Applied { version, .. } = outcome {
                        asked.acknowledged = Some(version);
                    }
                }
                Effect::Hint { .. } | Effect::Renew { .. } => {}
            }
        }
        asked.coordinator = (!write.is_over()).then(|| Shared::new(write));
    }

    fn deliver(&mut self, message: Message) {
        let now = self.now.micros();
        let answer = match message {
            Message::Mint(to, write, attempt, above, limit) => {
                let replica = &mut self.replicas[usize::try_from(to).unwrap()];
                match replica.change(|one| one.mint(now, (above, limit), write, false)) {
                    Ok(version) => Message::Minted(write, attempt, version),
                    Err(Failure::AboveLimit(time)) => Message::AboveLimit(write, to, attempt, time),
                    Err(other) => panic!("{other:?}"),
                }
            }
            Message::Store(to, write, attempt, version) => {
                let kept = Kept {
                    version,
                    write,
                    tombstone: false,
                };
                match self.replicas[usize::try_from(to).unwrap()].change(|one| one.store(kept)) {
                    Answer::Held => Message::Held(write, to, attempt),
                    Answer::Older(time) => Message::Older(write, to, attempt, time),
                }
            }
            answer => return self.answer(answer),
        };
        self.messages.push(answer);
    }

    fn answer(&mut self, message: Message) {
        let answered = |from: u64, attempt, answer| Input::Answered {
            from: NodeId::new(from),
            attempt,
            answer,
        };
        let (write, input) = match message {
            Message::Minted(write, attempt, version) => (write, Input::Minted { attempt, version }),
            Message::Held(write, from, attempt) => (write, answered(from, attempt, Answer::Held)),
            Message::Older(write, from, attempt, time) => {
                (write, answered(from, attempt, Answer::Older(time)))
            }
            Message::AboveLimit(write, from, attempt, time) => {
                let (from, failure) = (NodeId::new(from), Failure::AboveLimit(time));
                (
                    write,
                    Input::Failed {
                        from,
                        attempt,
                        failure,
                    },
                )
            }
            Message::Mint(..) | Message::Store(..) => unreachable!("for replicas"),
        };
        self.handle(write, input);
    }

    /// Checks invariant 28 and durability for every pair of replicas.
    fn wrong(&self) -> Option<String> {
        for (one, other) in [(1, 2), (1, 3), (2, 3)] {
            let shown = [one, other].map(|node: usize| self.replicas[node].0.kept);
            let shown = shown.into_iter().flatten().max_by_key(|kept| kept.version);
            for (number, write) in self.writes.iter().enumerate() {
                let Some(version) = write.acknowledged else {
                    continue;
                };
                let Some(shown) = shown.filter(|kept| kept.version >= version) else {
                    return Some(format!("w{number} is lost at n{one}, n{other}"));
                };
                if write.behind[shown.write] {
                    return Some(format!(
                        "w{} wins over w{number} at n{one}, n{other}",
                        shown.write
                    ));
                }
            }
        }
        None
    }

    /// Checks a state without successors. Without a fault, every write must be acknowledged.
    fn at_rest(&self, bound: Bound) -> Option<String> {
        let refused = self.writes.iter().any(|one| one.acknowledged.is_none());
        if refused && self.left.faults == bound.faults {
            return Some("a write was refused without a fault".to_owned());
        }
        let open = self.writes.iter().any(|one| !one.is_answered);
        open.then(|| "a write was never answered".to_owned())
    }
}

#[derive(Debug, Default)]
struct Visited {
    states: usize,
    ends: usize,
    minted_again: usize,
}

fn explore(scope: &Scope, all: &mut Visited) -> Option<String> {
    let mut seen = HashSet::new();
    let mut open = vec![scope.start()];
    while let Some(state) = open.pop() {
        if !seen.insert(fingerprint(&state)) {
            continue;
        }
        if let Some(why) = state.wrong() {
            return Some(why);
        }
        let coordinators = state.writes.iter().flat_map(|one| &one.coordinator);
        let versions = coordinators.map(|one| one.0.mintings()).max();
        if versions > Some(2) {
            return Some("a write got a third version".to_owned());
        }
        all.minted_again += usize::from(versions == Some(2));
        let next = scope.next(&state);
        if next.is_empty() {
            if let Some(why) = state.at_rest(scope.bound) {
                return Some(why);
            }
            all.ends += 1;
        }
        open.extend(next);
    }
    all.states += seen.len();
    None
}

/// Explores all histories within a bound.
fn exhaust(writes: usize, faults: u8, overtakings: Option<u8>) {
    let mut all = Visited::default();
    for scope in Scope::all(writes, faults, overtakings) {
        assert_eq!(explore(&scope, &mut all), None, "{scope:?}");
    }
    println!("{writes} writes, {faults} faults, overtakings {overtakings:?}: {all:?}");
    assert!(all.ends > 0 && all.minted_again > 0, "{all:?}");
}

#[test]
#[ignore = "slow"]
fn two_writes_keep_the_invariants_in_every_message_order() {
    exhaust(2, 0, None);
}

/// `RINGWOOD_COORDINATOR_BOUNDS` sets larger bounds as writes, faults and overtakings, for example
/// `3,2,1 2,1,any`.
#[test]
#[ignore = "slow"]
fn writes_with_faults_keep_the_invariants_up_to_a_bound() {
    let bounds = std::env::var("RINGWOOD_COORDINATOR_BOUNDS");
    for bound in bounds.as_deref().unwrap_or("2,1,1 3,0,0").split(' ') {
        let [writes, faults, overtakings] = bound.split(',').collect::<Vec<_>>()[..] else {
            panic!("{bound} is no bound");
        };
        let overtakings = (overtakings != "any").then(|| overtakings.parse().unwrap());
        exhaust(
            writes.parse().unwrap(),
            faults.parse().unwrap(),
            overtakings,
        );
    }
}

#[cfg(feature = "plant")]
#[test]
#[ignore = "slow"]
fn exhaustive_search_detects_injected_bugs() {
    for (plant, faults) in [
        (Plant::OlderIgnored, 0),
        (Plant::AnswersCarried, 0),
        (Plant::FinalBelowAnswers, 0),
        (Plant::AnyMintingAcknowledged, 1),
        (Plant::NotAboveTheLimit, 1),
    ] {
        let found = Scope::all(2, faults, None)
            .into_iter()
            .find_map(|mut scope| {
                scope.plant = Some(plant);
                explore(&scope, &mut Visited::default())
            });
        println!("{plant:?}: {found:?}");
        assert!(found.is_some(), "{plant:?}");
    }
}
