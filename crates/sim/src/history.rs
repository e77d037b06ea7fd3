//! What clients asked, and what they were told.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use ringwood_protocol::quorum::Level;
use ringwood_types::{Dot, Incarnation, PartitionId, Version};

use crate::queue::Moment;

/// Names a request of a client for ever.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct OpId(pub(crate) u64);

/// What a client asks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Put,
    Delete,
    Get,
    /// A page of a scan: [`History::pages`].
    Scan,
    /// More of a counter, or less.
    Count,
}

/// What it was told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Told {
    /// Nothing, so far or for ever.
    Nothing,
    Applied(Version),
    NotApplied,
    Unknown,
    /// Unknown, because others wrote the key all the time.
    Contended,
    /// What it read: the version of a value or of a delete.
    Read(Option<Version>),
    /// A page: [`History::pages`].
    Listed,
    /// What a key has where concurrent writes stay: [`History::kept`].
    Shown,
    Refused,
}

/// What a client asks of replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Terms {
    pub(crate) level: Level,
    /// Of a write where the later wins: copies count that others keep for a replica. Once it is acknowledged: some have.
    pub(crate) sloppy: bool,
    /// Of a read: no later one at its level finds less.
    pub(crate) monotonic: bool,
}

impl Terms {
    pub(crate) const fn of(level: Level) -> Self {
        Self {
            level,
            sloppy: false,
            monotonic: false,
        }
    }
}

/// One request, or one item of a batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Op {
    pub(crate) id: OpId,
    pub(crate) key: u64,
    pub(crate) kind: Kind,
    pub(crate) began: Moment,
    pub(crate) ended: Option<Moment>,
    pub(crate) told: Told,
    pub(crate) terms: Terms,
}

/// A page of a scan over all keys.
#[derive(Clone, Debug, Default)]
pub(crate) struct Page {
    /// The key behind which it begins.
    pub(crate) after: Option<u64>,
    pub(crate) reverse: bool,
    /// What it told.
    pub(crate) keys: Vec<(u64, Version)>,
    /// The last key of which it knows; `None`: that of all that are left.
    pub(crate) up_to: Option<u64>,
}

impl Page {
    /// Whether it tells of a key, if only that it has no value.
    pub(crate) fn covers(&self, key: u64) -> bool {
        let is_behind = |last: u64| match self.reverse {
            true => key < last,
            false => key > last,
        };
        self.after.is_none_or(is_behind) && !self.up_to.is_some_and(is_behind)
    }
}

/// The first number of the keys where concurrent writes stay: those below are of the namespace where the later wins.
pub(crate) const FIRST_KEPT: u64 = 1000;

/// What there is to a request for such a key, beside its [`Op`].
#[derive(Clone, Debug)]
pub(crate) struct Kept {
    /// What a write takes the place of. `None`: its client does not say.
    pub(crate) read: Option<Known>,
    /// How much is counted.
    pub(crate) by: i64,
    /// Who has asked first that this is counted: whatever was asked for twice counts once.
    pub(crate) first: OpId,
    /// Who is to count it.
    pub(crate) actor: Option<Incarnation>,
    pub(crate) shown: Option<Shown>,
}

impl Kept {
    /// A read.
    pub(crate) const fn read(id: OpId) -> Self {
        Self {
            read: None,
            by: 0,
            first: id,
            actor: None,
            shown: None,
        }
    }
}

/// What a client knows of a key.
#[derive(Clone)]
pub(crate) struct Known {
    /// As nodes have said it.
    pub(crate) token: String,
    /// The writes that it was shown, with all that these have taken the place of.
    pub(crate) writes: BTreeSet<OpId>,
    /// Whether it has all of that from quorums.
    pub(crate) is_strict: bool,
}

impl fmt::Debug for Known {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.writes.fmt(f)
    }
}

/// What a client was shown of a key.
#[derive(Clone, Debug)]
pub(crate) enum Shown {
    /// The values that these have written.
    Writes(BTreeSet<OpId>),
    /// What a counter says.
    Sum(i64),
}

/// All of them.
#[derive(Default)]
pub(crate) struct History {
    pub(crate) ops: Vec<Op>,
    pub(crate) pages: BTreeMap<OpId, Page>,
    /// The items of batches, by the first of each, which stands for all at its coordinator.
    pub(crate) batches: BTreeMap<OpId, Vec<OpId>>,
    /// Writes that were to be minted together while a wrong clock had left one of their keys ahead: that is refused (`ahead-2`).
    pub(crate) beside_ahead: BTreeSet<OpId>,
    /// Requests for keys where concurrent writes stay.
    pub(crate) kept: BTreeMap<OpId, Kept>,
    /// Which write each version of each key names. One write may have several: it was minted again.
    pub(crate) minted: BTreeMap<u64, BTreeMap<Version, OpId>>,
    /// Each partition counts its own, so keys of two may have the same version.
    pub(crate) dots: BTreeMap<(PartitionId, Dot), OpId>,
}

impl History {
    /// The writes of a key, by their versions.
    pub(crate) fn versions(&self, key: u64) -> &BTreeMap<Version, OpId> {
        static NONE: BTreeMap<Version, OpId> = BTreeMap::new();
        self.minted.get(&key).unwrap_or(&NONE)
    }

    /// Names the next request.
    pub(crate) fn next(&self) -> OpId {
        OpId(self.ops.len() as u64)
    }

    pub(crate) fn kept_mut(&mut self, id: OpId) -> &mut Kept {
        self.kept.get_mut(&id).expect("it is for such a key")
    }

    pub(crate) fn begin(&mut self, key: u64, kind: Kind, terms: Terms, now: Moment) -> OpId {
        let id = self.next();
        self.ops.push(Op {
            id,
            key,
            kind,
            began: now,
            ended: None,
            told: Told::Nothing,
            terms,
        });
        id
    }

    /// Notes an answer; whether it is the first.
    pub(crate) fn end(&mut self, id: OpId, told: Told, now: Moment) -> bool {
        let op = &mut self.ops[usize::try_from(id.0).expect("an index")];
        let first = op.ended.is_none();
        if first {
            op.ended = Some(now);
            op.told = told;
        }
        first
    }

    pub(crate) fn op(&self, id: OpId) -> &Op {
        &self.ops[usize::try_from(id.0).expect("an index")]
    }

    pub(crate) fn terms_mut(&mut self, id: OpId) -> &mut Terms {
        &mut self.ops[usize::try_from(id.0).expect("an index")].terms
    }

    /// What a client knows that was shown these: what they have taken the place of too.
    pub(crate) fn known(&self, shown: &BTreeSet<OpId>) -> BTreeSet<OpId> {
        let read = |id| self.kept.get(id)?.read.as_ref();
        let before = shown.iter().filter_map(read);
        let before = before.flat_map(|known| known.writes.iter().copied());
        shown.iter().copied().chain(before).collect()
    }
}
