//! Rule 23: three replicas of one key that is put, deleted and put again, where the last write wins. One of them goes back
//! to anything earlier without a sign. An audit hears the others one by one, while all else goes on.

use crate::explore::Model;

/// Versions are 1 to 3, in the order of their times.
const NOTHING: u8 = 0;
const DELETE: u8 = 2;
const LAST: u8 = 3;

#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Bug {
    TakesWhatAnybodyHas,
    RemovesByAbsence,
    IgnoresWritesMeanwhile,
    IgnoresPurgesMeanwhile,
    /// A rebuilding replica asks its second source only for what it has not seen.
    SecondSourceFast,
    /// A promise too strong: that a hole is always mended, also one that a rebuilding has copied.
    CopiedHolesClaimed,
}

pub const BUGS: [Bug; 6] = [
    Bug::TakesWhatAnybodyHas,
    Bug::RemovesByAbsence,
    Bug::IgnoresWritesMeanwhile,
    Bug::IgnoresPurgesMeanwhile,
    Bug::SecondSourceFast,
    Bug::CopiedHolesClaimed,
];

pub struct World(pub Option<Bug>);

#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
struct Replica {
    held: u8,
    seen: u8,
    purged: bool,
}

impl Replica {
    fn has_seen(self, version: u8) -> bool {
        self.seen & 1 << version != 0
    }
    fn store(&mut self, version: u8) {
        if version != NOTHING && !self.has_seen(version) {
            self.seen |= 1 << version;
            self.held = self.held.max(version);
        }
    }
    /// Rule 9, with one that has seen the same.
    fn compare(&mut self, source: Self) {
        if source.held != self.held {
            self.held = NOTHING;
        }
        self.purged |= source.purged;
    }
    /// Whether it shows the latest that it has seen.
    fn is_right(self) -> bool {
        let latest = (self.seen | 1).ilog2() as u8;
        self.held == latest || latest == DELETE && self.held == NOTHING
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Audit {
    at: usize,
    then: Replica,
    heard: [Option<u8>; 2],
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct State {
    written: u8,
    replicas: [Replica; 3],
    audit: Option<Audit>,
    lost: bool,
    rebuilt: bool,
    /// An audit has made a replica wrong.
    misled: bool,
}

#[derive(Clone, Copy, Debug)]
pub enum Act {
    /// The next version, at all but this one.
    Write(usize),
    Late(usize, u8),
    Purge(usize),
    Lose(usize, u8),
    /// From both others, this one of them first.
    Rebuild(usize, usize),
    Begin(usize),
    Hear(usize),
    End,
}

fn other(at: usize, which: usize) -> usize {
    (at + 1 + which) % 3
}

impl World {
    /// What a replica is to hold; `None`: the key is disputed.
    fn judge(&self, own: Replica, others: [u8; 2]) -> Option<u8> {
        let latest = others[0].max(others[1]);
        if self.0 == Some(Bug::RemovesByAbsence) && others.contains(&NOTHING) {
            return Some(NOTHING);
        }
        if latest <= own.held || !own.has_seen(latest) {
            return Some(own.held);
        }
        let most_hold = others[0] == others[1] || self.0 == Some(Bug::TakesWhatAnybodyHas);
        match own.held {
            NOTHING if latest == DELETE => Some(NOTHING),
            NOTHING => most_hold.then_some(latest),
            held => (!others.contains(&held)).then_some(latest),
        }
    }

    fn end(&self, s: &mut State) -> Option<()> {
        let Audit { at, then, heard } = s.audit.take()?;
        let verdict = self.judge(then, [heard[0]?, heard[1]?]);
        let now = &mut s.replicas[at];
        if let Some(held) = verdict.filter(|held| *held != then.held)
            && (now.held == then.held || self.0 == Some(Bug::IgnoresWritesMeanwhile))
            && (now.purged == then.purged || self.0 == Some(Bug::IgnoresPurgesMeanwhile))
        {
            let was_right = now.is_right();
            now.held = held;
            s.misled |= was_right && !now.is_right();
        }
        Some(())
    }
}

impl Model for World {
    type State = State;
    type Act = Act;

    fn first(&self) -> State {
        State::default()
    }

    fn actions(&self, s: &State, out: &mut Vec<Act>) {
        *out = vec![Act::Hear(0), Act::Hear(1), Act::End];
        for at in 0..3 {
            out.extend([Act::Write(at), Act::Purge(at), Act::Begin(at)]);
            out.extend([Act::Rebuild(at, 0), Act::Rebuild(at, 1)]);
            out.extend((1..=s.written).map(|version| Act::Late(at, version)));
            out.extend((0..s.replicas[at].held).map(|version| Act::Lose(at, version)));
        }
    }

    fn step(&self, s: &mut State, act: Act) -> bool {
        let all = s.replicas;
        let is_stable = |last| (1..=last).all(|v| all.iter().all(|one| one.has_seen(v)));
        match act {
            Act::Write(but) if s.written < LAST => {
                s.written += 1;
                (0..2).for_each(|which| s.replicas[other(but, which)].store(s.written));
            }
            Act::Late(at, version) => s.replicas[at].store(version),
            Act::Purge(at) if all[at].held == DELETE && is_stable(DELETE) => {
                (s.replicas[at].held, s.replicas[at].purged) = (NOTHING, true);
            }
            Act::Lose(at, version) if !s.lost => {
                (s.replicas[at].held, s.lost) = (version, true);
            }
            // Of three copies: with two, this and the silent loss may take both.
            Act::Rebuild(at, first) if !s.rebuilt && is_stable(s.written) => {
                (s.replicas[at], s.rebuilt, s.audit) = (all[other(at, first)], true, None);
                if self.0 != Some(Bug::SecondSourceFast) {
                    s.replicas[at].compare(all[other(at, 1 - first)]);
                }
            }
            Act::Begin(at) => {
                let (then, heard) = (all[at], [None; 2]);
                s.audit = Some(Audit { at, then, heard });
            }
            Act::Hear(which) => match &mut s.audit {
                Some(audit) => audit.heard[which] = Some(all[other(audit.at, which)].held),
                None => return false,
            },
            Act::End => return self.end(s).is_some(),
            _ => return false,
        }
        true
    }

    fn check(&self, s: &State) -> Result<(), String> {
        if s.misled {
            return Err("an audit has made a replica wrong".into());
        }
        let (mut all, mut is_disputed) = (s.replicas, false);
        for one in &mut all {
            (1..=s.written).for_each(|version| one.store(version));
        }
        for at in 0..3 {
            match self.judge(all[at], [0, 1].map(|which| all[other(at, which)].held)) {
                Some(held) => all[at].held = held,
                None => is_disputed = true,
            }
        }
        let may_be_copied = s.rebuilt && self.0 != Some(Bug::CopiedHolesClaimed);
        match all.iter().filter(|one| one.is_right()).count() {
            3 => Ok(()),
            0 => Err("the last right copy is gone".into()),
            _ if !is_disputed => Err("replicas differ, and nobody is told".into()),
            _ if s.written != DELETE && !may_be_copied => Err("a lost value is not mended".into()),
            _ => Ok(()),
        }
    }
}
