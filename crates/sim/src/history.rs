//! The history of a run: every client request and its response, recorded for the checkers.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use ringwood_protocol::quorum::{Level, RegionId};
use ringwood_types::{Dot, Incarnation, PartitionId, Version};

use crate::queue::Moment;

/// Identifies a client request uniquely within a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct OpId(pub(crate) u64);

/// The operation that a client requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Put,
    Delete,
    Get,
    /// One page of a scan. See [`History::pages`].
    Scan,
    /// A counter increment, which may be negative.
    Count,
}

/// The response that a client received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Told {
    /// No response yet, or the client timed out.
    Nothing,
    Applied(Version),
    NotApplied,
    Unknown,
    /// The outcome is unknown because concurrent writes kept superseding this one.
    Contended,
    /// The result of a read: the version of the value or tombstone, if any.
    Read(Option<Version>),
    /// A scan page, recorded in [`History::pages`].
    Listed,
    /// The contents of a multi-value key, recorded in [`History::kept`].
    Shown,
    Refused,
}

impl Told {
    pub(crate) const fn is_success(self) -> bool {
        matches!(
            self,
            Self::Applied(_) | Self::Read(_) | Self::Listed | Self::Shown
        )
    }
}

/// The consistency options of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Terms {
    pub(crate) level: Level,
    /// For last-write-wins writes: whether hints may count towards the quorum. After the write is
    /// acknowledged: whether any hint did count.
    pub(crate) sloppy: bool,
    /// After a write is acknowledged: whether only nodes that hold it as an intent had stored it.
    pub(crate) ownerless: bool,
    /// For reads: whether later reads at the same level must not return an older version.
    pub(crate) monotonic: bool,
}

impl Terms {
    pub(crate) const fn of(level: Level) -> Self {
        Self {
            level,
            sloppy: false,
            ownerless: false,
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
    /// The region of the request's local quorum, or `None` if it changed during the request.
    pub(crate) region: Option<RegionId>,
}

/// One page of a scan over all keys.
#[derive(Clone, Debug, Default)]
pub(crate) struct Page {
    /// The key after which the page starts.
    pub(crate) after: Option<u64>,
    pub(crate) reverse: bool,
    pub(crate) keys_only: bool,
    /// The keys returned, with their versions.
    pub(crate) keys: Vec<(u64, Version)>,
    /// The last key that the page covers, or `None` if it covers all remaining keys.
    pub(crate) up_to: Option<u64>,
}

impl Page {
    /// Returns the version with which the page lists `key`, if it does.
    pub(crate) fn version_of(&self, key: u64) -> Option<Version> {
        let listed = self.keys.iter().find(|(one, _)| *one == key);
        listed.map(|(_, version)| *version)
    }

    /// Whether `key` is in the range of this page, whether or not it has a value.
    pub(crate) fn covers(&self, key: u64) -> bool {
        let is_behind = |last: u64| match self.reverse {
            true => key < last,
            false => key > last,
        };
        self.after.is_none_or(is_behind) && !self.up_to.is_some_and(is_behind)
    }
}

/// The number of the first multi-value key (siblings, counters or sets). Lower numbers belong to
/// the last-write-wins namespace.
pub(crate) const FIRST_KEPT: u64 = 1000;

/// The details of a request for a multi-value key, in addition to its [`Op`].
#[derive(Clone, Debug)]
pub(crate) struct Kept {
    /// The causal context of a write, or `None` if the client sends none.
    pub(crate) read: Option<Known>,
    /// The amount of an increment.
    pub(crate) by: i64,
    /// The first attempt of this increment. Retries share the id and must be counted only once.
    pub(crate) first: OpId,
    /// The replica incarnation that must apply the increment.
    pub(crate) actor: Option<Incarnation>,
    pub(crate) shown: Option<Shown>,
}

impl Kept {
    /// Returns the details of a read.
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

/// A client's causal context for a key.
#[derive(Clone)]
pub(crate) struct Known {
    /// The context token that a node returned.
    pub(crate) token: String,
    /// The writes that the client has seen, and all writes that those superseded.
    pub(crate) writes: BTreeSet<OpId>,
    /// Whether the whole context came from strict quorum requests.
    pub(crate) is_strict: bool,
    /// The region in which a quorum has the whole context, if one is known.
    pub(crate) region: Option<RegionId>,
}

impl fmt::Debug for Known {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.writes.fmt(f)
    }
}

/// The contents of a multi-value key, as returned to a client.
#[derive(Clone, Debug)]
pub(crate) enum Shown {
    /// The writes whose values were returned.
    Writes(BTreeSet<OpId>),
    /// The value of a counter.
    Sum(i64),
}

/// All requests of a run.
#[derive(Default)]
pub(crate) struct History {
    pub(crate) ops: Vec<Op>,
    pub(crate) pages: BTreeMap<OpId, Page>,
    /// The items of each batch, keyed by the first item, which identifies the batch at its
    /// coordinator.
    pub(crate) batches: BTreeMap<OpId, Vec<OpId>>,
    /// Grouped writes in which a wrong clock had left one key with a future timestamp. A replica
    /// rejects such a group (`ahead-2`).
    pub(crate) beside_ahead: BTreeSet<OpId>,
    /// Requests for multi-value keys.
    pub(crate) kept: BTreeMap<OpId, Kept>,
    /// The write behind each version of each key. A write that was re-versioned has several
    /// versions.
    pub(crate) minted: BTreeMap<u64, BTreeMap<Version, OpId>>,
    /// The write behind each dot. Dots are counted per partition, so keys in different partitions
    /// may have the same version.
    pub(crate) dots: BTreeMap<(PartitionId, Dot), OpId>,
}

impl History {
    /// Returns the writes of a key, by version.
    pub(crate) fn versions(&self, key: u64) -> &BTreeMap<Version, OpId> {
        static NONE: BTreeMap<Version, OpId> = BTreeMap::new();
        self.minted.get(&key).unwrap_or(&NONE)
    }

    /// Returns the id that the next request will get.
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
            region: Some(RegionId::FIRST),
        });
        id
    }

    /// Records a response, unless the request already has one. Returns whether it was recorded.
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

    pub(crate) fn op_mut(&mut self, id: OpId) -> &mut Op {
        &mut self.ops[usize::try_from(id.0).expect("an index")]
    }

    pub(crate) fn terms_mut(&mut self, id: OpId) -> &mut Terms {
        &mut self.op_mut(id).terms
    }

    /// Returns the causal history of `shown`: those writes and all writes that they superseded.
    pub(crate) fn known(&self, shown: &BTreeSet<OpId>) -> BTreeSet<OpId> {
        let read = |id| self.kept.get(id)?.read.as_ref();
        let before = shown.iter().filter_map(read);
        let before = before.flat_map(|known| known.writes.iter().copied());
        shown.iter().copied().chain(before).collect()
    }
}
