//! Rule 27: a replica replaces an unreadable key from the others, and stays in sync.
//!
//! Three replicas with R = W = 2 store one key, which has a put and then a delete. Either version can
//! reach any replica at any time. Up to two faults damage the key or empty a disk, and refills may
//! overlap with each other and with a rebuild. A source reads its clock and its rows in separate steps.
//!
//! All replicas enter a new epoch at once. A key without an intact source stays unreadable, so the
//! model ends where an operator would accept a loss.

use crate::explore::Model;

const REPLICAS: usize = 3;
const FAULTS_MAX: u8 = 2;

/// A set of versions, or of their dots.
type Dots = u8;
const PUT: Dots = 1;
const DELETE: Dots = 2;

/// A variant of the rule that must violate a property.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// The replica notes its possible dots before the damage.
    ProofFromOldClock,
    /// A source reads its clock after its rows.
    ClockReadAfterRows,
    /// A source responds although it has purged a tombstone between its two reads.
    PurgeDuringRead,
    /// A damaged source sends its clock, so its unreadable key looks deleted.
    GapTakenAsDeleted,
    /// A damaged source counts towards the N − W + 1 sources that make a doubt unnecessary.
    RangeGivenUpTogether,
    /// The replica keeps claiming the versions that it gives up.
    NoRetraction,
    /// The replica retracts dots under its old incarnation, so its earlier acknowledgements still count.
    RetractionInOldEpoch,
    /// A retracted dot stays unseen although a source has purged it.
    PurgedDotStaysRetracted,
}

pub const BUGS: [Bug; 8] = [
    Bug::ProofFromOldClock,
    Bug::ClockReadAfterRows,
    Bug::PurgeDuringRead,
    Bug::GapTakenAsDeleted,
    Bug::RangeGivenUpTogether,
    Bug::NoRetraction,
    Bug::RetractionInOldEpoch,
    Bug::PurgedDotStaysRetracted,
];

/// The rule, or one of its variants.
pub struct World(pub Option<Bug>);

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct State {
    replicas: [Replica; REPLICAS],
    /// The writes that two replicas have acknowledged in one epoch.
    acknowledged: Dots,
    is_doubtful: bool,
    faults: u8,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Replica {
    condition: Condition,
    contents: Contents,
    /// The unfinished writes that this replica has acknowledged in the present epoch.
    acknowledged: Dots,
    /// The dots that the damage may hide, once the refill has begun.
    possible: Option<Dots>,
    retracted: Dots,
    pages: [Page; REPLICAS],
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Condition {
    #[default]
    Intact,
    Damaged,
    Rebuilding,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Contents {
    seen: Dots,
    held: Dots,
    purged: Dots,
}

/// The response of one source to a refill.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Page {
    #[default]
    Missing,
    /// The source's contents at the first of its two reads.
    Begun(Contents),
    Intact(Contents),
    Gap,
}

#[derive(Clone, Copy, Debug)]
pub enum Step {
    Write(Dots),
    /// A hint or a repair delivers a version, without an acknowledgement.
    Deliver(Dots),
    Purge,
    Damage,
    Wipe,
    Rebuild,
    NoteDots,
    ReadFrom(usize),
    Decide,
}

impl Model for World {
    type State = State;
    /// A step, and the replica that takes it.
    type Act = (Step, usize);

    fn first(&self) -> State {
        State::default()
    }

    fn actions(&self, _: &State, out: &mut Vec<Self::Act>) {
        use Step::{Damage, Decide, Deliver, NoteDots, Purge, ReadFrom, Rebuild, Wipe, Write};
        out.clear();
        for at in 0..REPLICAS {
            let writes = [Write(PUT), Write(DELETE), Deliver(PUT), Deliver(DELETE)];
            let local = [Purge, Damage, Wipe, Rebuild, NoteDots, Decide];
            let steps = writes
                .into_iter()
                .chain(local)
                .chain(others(at).map(ReadFrom));
            out.extend(steps.map(|step| (step, at)));
        }
    }

    fn step(&self, state: &mut State, (step, at): Self::Act) -> bool {
        let peers = others(at).map(|other| state.replicas[other]);
        let is_stable = (state.replicas.iter()).all(|one| one.contents.seen == PUT | DELETE);
        let me = &mut state.replicas[at];
        // The replicas are symmetric, so the faults reach them in the order of their numbers.
        let may_fail = at <= usize::from(state.faults)
            && me.condition == Condition::Intact
            && state.faults < FAULTS_MAX;
        match step {
            Step::Write(dot) => return state.write(at, dot),
            Step::Deliver(dot) => return me.store(dot),
            Step::Purge if is_stable && me.condition == Condition::Intact => {
                me.contents.held &= !DELETE;
                me.contents.purged = PUT | DELETE;
            }
            Step::Damage if may_fail => {
                me.condition = Condition::Damaged;
                me.contents.held = 0;
                state.faults += 1;
            }
            Step::Wipe if may_fail => {
                *me = Replica::default();
                me.condition = Condition::Rebuilding;
                state.faults += 1;
                state.begin_epoch();
            }
            // A stream fails at an unreadable key, so a rebuild waits for the refills of its sources.
            Step::Rebuild
                if me.condition == Condition::Rebuilding
                    && peers.iter().all(|one| one.condition == Condition::Intact) =>
            {
                me.contents = join(&[me.contents, peers[0].contents, peers[1].contents]);
                me.condition = Condition::Intact;
                state.begin_epoch();
            }
            Step::NoteDots
                if me.condition == Condition::Damaged || self.has(Bug::ProofFromOldClock) =>
            {
                me.possible.get_or_insert(me.contents.seen | me.retracted);
            }
            Step::ReadFrom(source)
                if me.condition == Condition::Damaged && me.possible.is_some() =>
            {
                let page = me.pages[source];
                state.replicas[at].pages[source] = self.read(&state.replicas[source], page);
            }
            Step::Decide => return self.decide(state, at),
            _ => return false,
        }
        true
    }

    fn check(&self, state: &State) -> Result<(), String> {
        let is_intact = |one: &Replica| one.condition == Condition::Intact;
        for (at, replica) in state.replicas.iter().enumerate() {
            let Contents { seen, held, purged } = replica.contents;
            if is_intact(replica) && held | latest(purged) != latest(seen) {
                return Err(format!("the clock of replica {at} does not match its data"));
            }
            let quorum = others(at).map(|other| state.replicas[other]);
            let [first, second] = quorum.map(|one| one.contents.held | one.contents.purged);
            let is_served = !state.is_doubtful && quorum.iter().all(is_intact);
            if is_served && latest(first | second) < latest(state.acknowledged) {
                return Err("a quorum read misses an acknowledged write".to_owned());
            }
        }
        Ok(())
    }
}

impl World {
    fn has(&self, bug: Bug) -> bool {
        self.0 == Some(bug)
    }

    /// Step 2 of the rule: takes the next of a source's two reads.
    fn read(&self, source: &Replica, page: Page) -> Page {
        let now = source.contents;
        match (source.condition, page) {
            (Condition::Rebuilding, _) => Page::Missing,
            (Condition::Damaged, _) if !self.has(Bug::GapTakenAsDeleted) => Page::Gap,
            (_, Page::Begun(before))
                if before.purged != now.purged && !self.has(Bug::PurgeDuringRead) =>
            {
                Page::Missing
            }
            (_, Page::Begun(Contents { held, .. })) if self.has(Bug::ClockReadAfterRows) => {
                Page::Intact(Contents { held, ..now })
            }
            (_, Page::Begun(Contents { seen, .. })) => Page::Intact(Contents { seen, ..now }),
            _ => Page::Begun(now),
        }
    }

    /// Steps 3 to 6: records a doubt, retracts dots or replaces the key. Returns false if the replica waits.
    fn decide(&self, state: &mut State, at: usize) -> bool {
        let me = state.replicas[at];
        let intact = Vec::from_iter(me.pages.iter().filter_map(|page| match page {
            Page::Intact(contents) => Some(*contents),
            _ => None,
        }));
        let Some(possible) = me.possible.filter(|_| !intact.is_empty()) else {
            return false;
        };
        let sources = join(&intact);
        let unproven = possible & !sources.seen;
        if unproven != 0 {
            let is_awaited = |other: usize| {
                state.replicas[other].condition != Condition::Rebuilding
                    && matches!(me.pages[other], Page::Missing | Page::Begun(_))
            };
            if others(at).into_iter().any(is_awaited) {
                return false;
            }
            let counts_gap = self.has(Bug::RangeGivenUpTogether) && me.pages.contains(&Page::Gap);
            if intact.len() < 2 && !counts_gap && !state.is_doubtful {
                state.is_doubtful = true;
                state.begin_epoch();
                return true;
            }
            let claims = unproven & me.contents.seen & !me.contents.purged;
            if claims != 0 && !self.has(Bug::NoRetraction) {
                state.replicas[at].contents.seen &= !claims;
                state.replicas[at].retracted |= claims;
                if !self.has(Bug::RetractionInOldEpoch) {
                    state.begin_epoch();
                }
                return true;
            }
        }
        let mut seen = me.contents.seen | sources.held;
        if !self.has(Bug::PurgedDotStaysRetracted) {
            seen |= me.retracted & sources.purged;
        }
        state.replicas[at] = Replica {
            contents: Contents {
                seen,
                held: sources.held,
                purged: me.contents.purged | sources.purged,
            },
            acknowledged: me.acknowledged,
            retracted: me.retracted & !seen,
            ..Replica::default()
        };
        true
    }
}

impl State {
    /// Rule 5: stores and acknowledges a version. Returns false if the replica refuses it.
    fn write(&mut self, at: usize, dot: Dots) -> bool {
        if self.acknowledged & dot != 0 || !self.replicas[at].store(dot) {
            return false;
        }
        self.replicas[at].acknowledged |= dot;
        if others(at)
            .iter()
            .any(|&other| self.replicas[other].acknowledged & dot != 0)
        {
            self.acknowledged |= dot;
            for replica in &mut self.replicas {
                replica.acknowledged &= !dot;
            }
        }
        true
    }

    /// Discards the acknowledgements and the pages of the old epoch.
    fn begin_epoch(&mut self) {
        for replica in &mut self.replicas {
            replica.acknowledged = 0;
            replica.pages = Default::default();
        }
    }
}

impl Replica {
    /// Rule 4. A damaged replica skips a version that it has seen, and cannot store another one.
    fn store(&mut self, dot: Dots) -> bool {
        if self.contents.seen & dot == 0 && self.condition != Condition::Damaged {
            self.contents.seen |= dot;
            self.retracted &= !dot;
            self.contents.held = latest(self.contents.held | dot);
        }
        self.contents.seen & dot != 0
    }
}

/// Merges copies of the key. A version is obsolete if one copy has seen it and does not hold it.
fn join(copies: &[Contents]) -> Contents {
    let union = |field: fn(&Contents) -> Dots| copies.iter().fold(0, |all, one| all | field(one));
    Contents {
        seen: union(|one| one.seen),
        held: latest(union(|one| one.held)) & !union(|one| one.seen & !one.held),
        purged: union(|one| one.purged),
    }
}

/// Returns the version that replaces all others in `dots`.
const fn latest(dots: Dots) -> Dots {
    if dots & DELETE == 0 { dots } else { DELETE }
}

const fn others(at: usize) -> [usize; 2] {
    [(at + 1) % REPLICAS, (at + 2) % REPLICAS]
}
