//! An exhaustive check of ownerless writes: rule 24 of `models/CAUSALITY.md`.
//!
//! The program searches every reachable state of a few small scopes, breadth first. It fails if the
//! rule violates a property, or if a shortcut violates none.

mod model;

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasherDefault, Hasher};
use std::process::ExitCode;

use model::{Model, Scope, Shortcut, State, Step, Write};

const fn write(time: u8, is_delete: bool, is_intent: bool) -> Write {
    Write {
        time,
        is_delete,
        is_intent,
    }
}

const fn scope(name: &'static str, writes: [Write; 2], copies: u32) -> Scope {
    Scope {
        name,
        writes,
        copies,
        faults: copies as u8 - 1,
    }
}

const PUT_THEN_DELETE: [Write; 2] = [write(1, false, true), write(2, true, false)];

/// Each scope allows one fault fewer than its write level.
const SCOPES: [Scope; 6] = [
    scope("intent, then delete", PUT_THEN_DELETE, 2),
    scope("intent, then delete, W = 1", PUT_THEN_DELETE, 1),
    scope(
        "delete, then intent",
        [write(1, true, false), write(2, false, true)],
        2,
    ),
    scope(
        "put, then deleting intent",
        [write(1, false, false), write(2, true, true)],
        2,
    ),
    scope(
        "two intents",
        [write(1, false, true), write(2, true, true)],
        2,
    ),
    scope(
        "two intents with one time",
        [write(1, false, true), write(1, true, true)],
        2,
    ),
];

const SHORTCUTS: [Shortcut; 13] = [
    Shortcut::TimeOfDelivery,
    Shortcut::NoComparison,
    Shortcut::HorizonIgnoresFloor,
    Shortcut::FloorReadAfterClock,
    Shortcut::MintBelowFloor,
    Shortcut::FloorNotDurable,
    Shortcut::FloorNotStreamed,
    Shortcut::PromiseIgnoresIntents,
    Shortcut::FenceNotDurable,
    Shortcut::SilentHolderSkipped,
    Shortcut::ReleaseAfterOneCopy,
    Shortcut::LoserNotReplicated,
    Shortcut::DeleteWithoutTombstone,
];

/// The result of a search that found no violation.
struct Explored {
    states: usize,
    /// Whether some run delivers both writes and purges all tombstones.
    can_finish: bool,
}

/// A violated property, and a shortest run that leads to it.
type Counterexample = (&'static str, Vec<Step>);

/// FNV-1a. The default hasher would take most of the time.
#[derive(Default)]
struct Fnv(u64);

impl Hasher for Fnv {
    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|&byte| self.write_u8(byte));
    }

    fn write_u8(&mut self, byte: u8) {
        self.0 = (self.0 ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    }

    fn finish(&self) -> u64 {
        (self.0 ^ self.0 >> 32).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }
}

fn main() -> ExitCode {
    let mut is_sound = true;
    for scope in SCOPES {
        let shortcut = None;
        match explore(Model { scope, shortcut }) {
            Ok(Explored { states, can_finish }) => {
                let verdict = if can_finish { "safe" } else { "NEVER FINISHES" };
                println!("{}: {verdict}, {states} states", scope.name);
                is_sound &= can_finish;
            }
            Err((property, run)) => {
                println!("{}: VIOLATION: {property}: {run:?}", scope.name);
                is_sound = false;
            }
        }
    }
    for shortcut in SHORTCUTS {
        let refute = |scope| {
            explore(Model {
                scope,
                shortcut: Some(shortcut),
            })
            .err()
        };
        match SCOPES.into_iter().find_map(refute) {
            Some((property, run)) => println!("{shortcut:?}: {property}: {run:?}"),
            None => {
                println!("{shortcut:?}: NOT REFUTED");
                is_sound = false;
            }
        }
    }
    ExitCode::from(u8::from(!is_sound))
}

fn explore(model: Model) -> Result<Explored, Counterexample> {
    let steps = Model::steps();
    // Maps each state to the state and the step that first led to it.
    let mut reached = HashMap::<_, Option<(State, Step)>, BuildHasherDefault<Fnv>>::default();
    reached.insert(State::default(), None);
    let mut queue = VecDeque::from([State::default()]);
    let mut can_finish = false;
    while let Some(state) = queue.pop_front() {
        if let Some(property) = model.violation(&state) {
            let earlier = std::iter::successors(reached[&state], |(before, _)| reached[before]);
            let mut run: Vec<_> = earlier.map(|(_, step)| step).collect();
            run.reverse();
            return Err((property, run));
        }
        can_finish |= model.is_finished(&state);
        for &step in &steps {
            if let Some(next) = model.apply(state, step).filter(|next| *next != state)
                && let Entry::Vacant(entry) = reached.entry(next)
            {
                entry.insert(Some((state, step)));
                queue.push_back(next);
            }
        }
    }
    Ok(Explored {
        states: reached.len(),
        can_finish,
    })
}
