//! The state and the steps of the model: one key, two replicas and two holders.
//!
//! A message is never lost for good and never used up. Once a request has been sent, it can arrive
//! at any later step, any number of times. The model has no wall clock: a write may reach its holders
//! at any step, however old its timestamp is.

/// The number of replicas, and of holders.
const NODES: usize = 2;
/// The maximum number of dots in a run.
const DOTS_MAX: usize = 3;
/// The latest timestamp of a write.
const TIME_MAX: u8 = 2;

/// A client's write.
#[derive(Clone, Copy, Debug)]
pub struct Write {
    pub time: u8,
    pub is_delete: bool,
    /// Whether holders store the write. Otherwise a replica mints it in the ordinary way.
    pub is_intent: bool,
}

/// The writes and the faults of one exhaustive search.
#[derive(Clone, Copy, Debug)]
pub struct Scope {
    pub name: &'static str,
    pub writes: [Write; 2],
    /// The write level.
    pub copies: u32,
    /// The number of lost replica disks and removed holders, together.
    pub faults: u8,
}

/// A tempting simplification of the rule. Each one must lead to a violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortcut {
    TimeOfDelivery,
    NoComparison,
    HorizonIgnoresFloor,
    FloorReadAfterClock,
    MintBelowFloor,
    FloorNotDurable,
    FloorNotStreamed,
    PromiseIgnoresIntents,
    FenceNotDurable,
    SilentHolderSkipped,
    ReleaseAfterOneCopy,
    LoserNotReplicated,
    DeleteWithoutTombstone,
}

/// One step of a run. The first number is a replica or a holder.
#[derive(Clone, Copy, Debug)]
pub enum Step {
    /// A holder stores a write as an intent.
    Hold(usize, usize),
    /// A holder raises its fence to a time, and the collector records its promise.
    Promise(usize, u8),
    /// A holder deletes its intent of a write.
    Release(usize, usize),
    /// A holder is removed from the cluster. It keeps running, but its promise is not needed.
    Remove(usize),
    RestartHolder(usize),
    /// A replica assigns a dot to a write.
    Mint(usize, usize),
    /// A replica receives the version with a dot.
    Store(usize, usize),
    /// A replica learns the floor from the collector.
    RaiseFloor(usize),
    /// A replica reports its last dot and its time, for the horizon of rule 15.
    Report(usize),
    Purge(usize),
    RestartReplica(usize),
    /// A replica loses its disk and is rebuilt from the other one.
    Rebuild(usize),
}

/// Versions are ordered by time and then by dot. A dot is an index into `State::versions`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Version {
    time: u8,
    dot: u8,
    write: u8,
}

/// Sets of dots, writes and holders are bit sets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Replica {
    stored: Option<Version>,
    seen: u8,
    minted: u8,
    hybrid: u8,
    floor: u8,
    /// The dots that the replica had minted at its last report, and the reported time.
    report: (u8, u8),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Holder {
    intents: u8,
    fence: u8,
    /// The collector's copy of the holder's highest promise.
    promised: u8,
    is_removed: bool,
}

/// The state of all nodes and messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    replicas: [Replica; NODES],
    holders: [Holder; NODES],
    versions: [Option<Version>; DOTS_MAX],
    /// For each write, the holders that have confirmed it.
    confirmed: [u8; 2],
    /// The dots that were lost with a disk and have been settled (rule 14).
    void: u8,
    faults: u8,
}

/// A scope, with or without a shortcut.
#[derive(Clone, Copy, Debug)]
pub struct Model {
    pub scope: Scope,
    pub shortcut: Option<Shortcut>,
}

impl Model {
    /// Returns every step that [`Model::apply`] can be asked for.
    pub fn steps() -> Vec<Step> {
        use Step::*;
        let mut steps = Vec::new();
        for at in 0..NODES {
            steps
                .extend((0..2).flat_map(|write| [Hold, Mint, Release].map(|step| step(at, write))));
            steps.extend((0..DOTS_MAX).map(|dot| Store(at, dot)));
            steps.extend((1..=TIME_MAX).map(|time| Promise(at, time)));
            let simple = [
                RaiseFloor,
                Report,
                Purge,
                Remove,
                Rebuild,
                RestartHolder,
                RestartReplica,
            ];
            steps.extend(simple.map(|step| step(at)));
        }
        steps
    }

    /// Returns the state after a step, or `None` if the step is not possible.
    pub fn apply(&self, mut state: State, step: Step) -> Option<State> {
        let next = &mut state;
        match step {
            Step::Hold(at, write) => self.hold(next, at, write)?,
            Step::Promise(at, time) => self.promise(&mut next.holders[at], time),
            Step::Release(at, write) => self.release(next, at, write)?,
            Step::Remove(at) => {
                self.spend_fault(next)?;
                next.holders[at].is_removed = true;
            }
            Step::RestartHolder(at) if self.has(Shortcut::FenceNotDurable) => {
                next.holders[at].fence = 0;
            }
            Step::RestartReplica(at) if self.has(Shortcut::FloorNotDurable) => {
                next.replicas[at].floor = 0;
            }
            // All state is durable under the rule, so a restart changes nothing.
            Step::RestartHolder(_) | Step::RestartReplica(_) => return None,
            Step::Mint(at, write) => self.mint(next, at, write)?,
            Step::Store(at, dot) => {
                let version = next.versions[dot].filter(|_| next.void & 1 << dot == 0)?;
                next.replicas[at].store(version);
            }
            Step::RaiseFloor(at) => self.raise_floor(next, at)?,
            Step::Report(at) => self.report(&mut next.replicas[at]),
            Step::Purge(at) => self.purge(next, at)?,
            Step::Rebuild(at) => self.rebuild(next, at)?,
        }
        Some(state)
    }

    /// Returns the property that a state violates, if any.
    pub fn violation(&self, state: &State) -> Option<&'static str> {
        let [first, second] = state.replicas;
        if state
            .replicas
            .iter()
            .any(|one| self.has_returned(state, one))
        {
            Some("a deleted value has returned")
        } else if (0..2).any(|write| self.is_lost(state, write)) {
            Some("an acknowledged write is lost")
        } else if first.seen == second.seen && self.value(&first) != self.value(&second) {
            Some("the replicas have seen the same dots and differ")
        } else {
            None
        }
    }

    /// Returns whether both writes have been delivered everywhere and no garbage is left.
    pub fn is_finished(&self, state: &State) -> bool {
        let is_clean = |replica: &Replica| {
            let has_seen = |write| state.seen_by(replica).any(|one| one.write == write);
            (0..2).all(has_seen) && replica.stored == self.value(replica)
        };
        state.replicas.iter().all(is_clean) && state.holders.iter().all(|one| one.intents == 0)
    }

    fn hold(&self, state: &mut State, at: usize, write: usize) -> Option<()> {
        let Write {
            time, is_intent, ..
        } = self.scope.writes[write];
        require(is_intent && time > state.holders[at].fence)?;
        // The holders are symmetric, so the first intent goes to holder 0.
        require(at == 0 || state.confirmed != [0; 2])?;
        state.holders[at].intents |= 1 << write;
        state.confirmed[write] |= 1 << at;
        Some(())
    }

    fn promise(&self, holder: &mut Holder, time: u8) {
        holder.fence = holder.fence.max(time);
        let counts = |write: &usize| {
            holder.intents & 1 << write != 0 && !self.has(Shortcut::PromiseIgnoresIntents)
        };
        let held = (0..2).filter(counts);
        let clear = held.map(|write| self.scope.writes[write].time - 1);
        holder.promised = holder.promised.max(clear.fold(holder.fence, u8::min));
    }

    fn raise_floor(&self, state: &mut State, at: usize) -> Option<()> {
        let counts = |holder: &&Holder| {
            !holder.is_removed && (holder.promised > 0 || !self.has(Shortcut::SilentHolderSkipped))
        };
        let promises = state.holders.iter().filter(counts);
        let floor = promises.map(|holder| holder.promised).min()?;
        state.replicas[at].floor = state.replicas[at].floor.max(floor);
        Some(())
    }

    fn mint(&self, state: &mut State, at: usize, write: usize) -> Option<()> {
        let dot = state.versions.iter().position(Option::is_none)?;
        // The replicas are symmetric, so replica 0 assigns the first dot.
        require(at == 0 || dot > 0)?;
        let Write {
            mut time,
            is_intent,
            is_delete,
        } = self.scope.writes[write];
        let replica = &mut state.replicas[at];
        if is_intent {
            // Any holder may have sent the intent at any earlier step.
            require(state.confirmed[write] != 0)?;
            require(time > replica.floor || self.has(Shortcut::MintBelowFloor))?;
            if self.has(Shortcut::TimeOfDelivery) {
                time = time.max(replica.hybrid + 1);
            }
        } else {
            let mut versions = state.versions.iter().flatten();
            require(time > replica.hybrid && versions.all(|one| usize::from(one.write) != write))?;
        }
        if self.has(Shortcut::NoComparison) {
            replica.stored = None;
        }
        let version = Version {
            time,
            dot: dot as u8,
            write: write as u8,
        };
        replica.store(version);
        replica.minted |= 1 << dot;
        state.versions[dot] = Some(version);
        if is_delete && self.has(Shortcut::DeleteWithoutTombstone) {
            // A sole replica: both replicas act as one, and the key is removed at once.
            for replica in &mut state.replicas {
                replica.store(version);
                replica.stored.take_if(|stored| *stored == version);
            }
        }
        Some(())
    }

    fn release(&self, state: &mut State, at: usize, write: usize) -> Option<()> {
        let time = self.scope.writes[write].time;
        let needed = match self.has(Shortcut::ReleaseAfterOneCopy) {
            true => 1,
            false => self.scope.copies as usize,
        };
        let replicas = || state.replicas.iter();
        let is_replicated = |version: &Version| {
            let copies = replicas().filter(|one| one.seen & 1 << version.dot != 0);
            usize::from(version.write) == write && copies.count() >= needed
        };
        let is_obsolete = |replica: &Replica| {
            let has_later = replica.stored.is_some_and(|stored| stored.time > time);
            time <= replica.floor || has_later && self.has(Shortcut::LoserNotReplicated)
        };
        require(state.versions.iter().flatten().any(is_replicated) || replicas().any(is_obsolete))?;
        state.holders[at].intents &= !(1 << write);
        Some(())
    }

    fn report(&self, replica: &mut Replica) {
        let time = match self.has(Shortcut::HorizonIgnoresFloor) {
            true => replica.hybrid,
            false => replica.hybrid.min(replica.floor),
        };
        replica.report = (replica.minted, time);
        if self.has(Shortcut::FloorReadAfterClock) {
            replica.report.1 = replica.hybrid; // `purge` applies the floor of a later step
        }
    }

    /// Rules 7 and 15: the tombstone is stable, and so is every dot with an earlier time.
    fn purge(&self, state: &mut State, at: usize) -> Option<()> {
        let tombstone = state.replicas[at].stored;
        let tombstone = tombstone.filter(|&one| self.write(one).is_delete)?;
        let stable = state.replicas[0].seen & state.replicas[1].seen;
        let is_past = |replica: &Replica| {
            let (minted, mut time) = replica.report;
            if self.has(Shortcut::FloorReadAfterClock) {
                time = time.min(replica.floor);
            }
            time >= tombstone.time && minted & !stable == 0
        };
        require(stable & 1 << tombstone.dot != 0 && state.replicas.iter().all(is_past))?;
        state.replicas[at].stored = None;
        Some(())
    }

    /// Rules 9, 11 and 14 in one step. The dots that only the lost disk had are settled.
    fn rebuild(&self, state: &mut State, at: usize) -> Option<()> {
        self.spend_fault(state)?;
        let source = state.replicas[1 - at];
        state.void |= state.replicas[at].minted & !source.seen;
        state.replicas[at] = Replica {
            minted: 0,
            report: (0, 0),
            ..source
        };
        if self.has(Shortcut::FloorNotStreamed) {
            state.replicas[at].floor = 0;
        }
        Some(())
    }

    fn spend_fault(&self, state: &mut State) -> Option<()> {
        state.faults += 1;
        require(state.faults <= self.scope.faults)
    }

    /// Returns whether a replica stores a value although it has seen a later delete.
    fn has_returned(&self, state: &State, replica: &Replica) -> bool {
        let Some(value) = self.value(replica) else {
            return false;
        };
        let mut seen = state.seen_by(replica).map(|one| self.write(one));
        seen.any(|one| one.is_delete && one.time > self.write(value).time)
    }

    /// Returns whether an acknowledged intent is neither held nor reflected in any replica.
    fn is_lost(&self, state: &State, write: usize) -> bool {
        let time = self.scope.writes[write].time;
        let reflects = |replica: &Replica| match replica.stored {
            Some(stored) => stored.time >= time,
            None => {
                (state.seen_by(replica)).any(|one| self.write(one).is_delete && one.time >= time)
            }
        };
        state.confirmed[write].count_ones() >= self.scope.copies
            && state
                .holders
                .iter()
                .all(|one| one.intents & 1 << write == 0)
            && !state.replicas.iter().any(reflects)
    }

    /// Returns the version that a read of the replica finds, unless it is a tombstone.
    fn value(&self, replica: &Replica) -> Option<Version> {
        replica.stored.filter(|&one| !self.write(one).is_delete)
    }

    fn write(&self, version: Version) -> Write {
        self.scope.writes[usize::from(version.write)]
    }

    fn has(&self, shortcut: Shortcut) -> bool {
        self.shortcut == Some(shortcut)
    }
}

impl State {
    fn seen_by(&self, replica: &Replica) -> impl Iterator<Item = Version> {
        let versions = self.versions.into_iter().flatten();
        let seen = replica.seen;
        versions.filter(move |version| seen & 1 << version.dot != 0)
    }
}

impl Replica {
    /// Rule 4.
    fn store(&mut self, version: Version) {
        if self.seen & 1 << version.dot == 0 {
            self.seen |= 1 << version.dot;
            self.stored = self.stored.max(Some(version));
            self.hybrid = self.hybrid.max(version.time);
        }
    }
}

fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}
