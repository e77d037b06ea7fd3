//! What a replica has seen of the writes of a partition, and what is under way to its log.
//!
//! The clocks stand in the log with what they speak of. They list what is known to be there and nothing
//! else, so what is under way together may be missing in those written last: a replica that comes up
//! may have seen more than it knows, and never less.
//!
//! # Invariants
//! - `seen-1` (12): a dot is in the clock only if it stands in the log, or what beat it does.
//! - `seen-2`: what arrives waits for a later write of its key that is under way, which the engine does not
//!   show yet: of two writes of a key the one that wins stays, also where the other one fails.
//! - `seen-3`: whatever is held here is in the clock, or in that of what was taken. So whoever has seen both
//!   has nothing to ask for.
//!
//! # Format
//! Keyspace `system`:
//! ```text
//! "seen/" partition u16 big-endian → clock seen, [clock purged, clock taken]
//! ```
//! Each as ringwood_types::clock encodes it; the later two may lack where both are empty.

use ringwood_lsm::{Batch, Keyspace, Ticket};
use ringwood_protocol::causality::{Clocks, Closed, Session};
use ringwood_protocol::topology::{Gone, GoneStage};
use ringwood_types::bytes::{Reader, Writer};
use ringwood_types::{Clock, Dot, Incarnation, PartitionId, Version};

use crate::error::OpenError;

const SEEN: &[u8] = b"seen/";

/// What was seen of a partition. Behind its lock.
#[derive(Debug)]
pub(super) struct Seen {
    known: Known,
    under_way: Vec<UnderWay>,
    /// How many writes of others were queued whose dots are not to be in the clock yet.
    unnoted: u64,
}

/// What stands in the log of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Known {
    clocks: Clocks,
    /// What was begun to be taken from others, whole partitions at a time, or was named by an earlier stint: it
    /// may be held here, and not be in the clock.
    taken: Clock,
}

#[derive(Debug)]
struct UnderWay {
    stored_key: Box<[u8]>,
    version: Version,
    ticket: Ticket,
    /// Whether its dot is to be added to the clock.
    is_noted: bool,
}

impl Seen {
    /// As it was stored, by a replica that mints as `incarnation`.
    pub(super) fn open(
        system: &Keyspace,
        partition: PartitionId,
        incarnation: Incarnation,
    ) -> Result<Self, OpenError> {
        let key = key_of(partition);
        let [seen, purged, taken] = match system.get(&key)? {
            None => Default::default(),
            Some(stored) => read(&stored).ok_or_else(|| OpenError::DamagedSystemRecord {
                record: key.escape_ascii().to_string(),
            })?,
        };
        let clocks = Clocks::new(incarnation, seen, purged);
        Ok(Self {
            known: Known { clocks, taken },
            under_way: Vec::new(),
            unnoted: 0,
        })
    }

    /// Under which this replica mints.
    pub(super) fn incarnation(&self) -> Incarnation {
        self.known.clocks.incarnation()
    }

    /// What is known, as of the last time that this was [settled](Self::settle).
    pub(super) fn known(&self) -> &Known {
        &self.known
    }

    /// What is known from now on.
    pub(super) fn know(&mut self, known: Known) {
        self.known = known;
    }

    /// Takes note of what has become of what was under way, and that counters up to `last` were given out.
    /// What failed was not seen.
    pub(super) fn settle(&mut self, last: u64) {
        let Self {
            known, under_way, ..
        } = self;
        known.clocks.minted_up_to(last);
        under_way.retain(|one| {
            let is_done = one.ticket.is_done();
            // INVARIANT seen-1
            if is_done && one.is_noted && one.ticket.clone().wait().is_ok() {
                known.clocks.add(&[one.version.dot]);
            }
            !is_done
        });
    }

    /// A write that is on its way to the log.
    pub(super) fn under_way(&self, dot: Dot) -> Option<Ticket> {
        let found = self.under_way.iter().find(|one| one.version.dot == dot)?;
        Some(found.ticket.clone())
    }

    /// The first write of a key that is under way and wins over `version`; over nothing does any.
    pub(super) fn above(&self, stored_key: &[u8], version: Option<Version>) -> Option<Ticket> {
        let wins = |one: &&UnderWay| *one.stored_key == *stored_key && Some(one.version) > version;
        Some(self.under_way.iter().find(wins)?.ticket.clone())
    }

    /// The latest write of a key that is under way.
    pub(super) fn latest(&self, stored_key: &[u8]) -> Option<Version> {
        let of_key = |one: &&UnderWay| *one.stored_key == *stored_key;
        self.under_way
            .iter()
            .filter(of_key)
            .map(|one| one.version)
            .max()
    }

    /// Another number than before where something was written since that the clock does not list.
    pub(super) fn unnoted(&self) -> u64 {
        self.unnoted
    }

    /// Takes note that `version` is under way with `ticket`, and whether its dot is to be in the clock then.
    pub(super) fn queue(
        &mut self,
        stored_key: &[u8],
        version: Version,
        is_noted: bool,
        ticket: &Ticket,
    ) {
        // What is minted here is in the clock as it is written.
        let is_own = version.dot.incarnation == self.incarnation();
        self.unnoted += u64::from(!is_noted && !is_own);
        self.under_way.push(UnderWay {
            stored_key: stored_key.into(),
            version,
            ticket: ticket.clone(),
            is_noted,
        });
    }
}

impl Known {
    /// The clocks of the rules.
    pub(crate) fn clocks(&self) -> &Clocks {
        &self.clocks
    }

    /// What may be held here and not be in the clocks.
    pub(crate) fn taken(&self) -> &Clock {
        &self.taken
    }

    /// What is known when incarnations of the partition are gone: nothing of those that are closed is taken any more,
    /// but with whole partitions, and of those that are settled all is seen (CAUSALITY rule 14).
    pub(super) fn without(&self, gone: &[Gone], is_replica: bool) -> Self {
        let mut without = self.clone();
        *without.clocks.closed_mut() = Closed::default();
        for Gone {
            incarnation,
            up_to,
            stage,
            ..
        } in gone
        {
            if matches!(stage, GoneStage::Closed | GoneStage::Settled { .. }) {
                without.clocks.closed_mut().close(*incarnation, *up_to);
            }
            if let GoneStage::Settled { with } = stage
                && is_replica
            {
                without.clocks.settle(*incarnation, *up_to, with);
            }
        }
        without
    }

    /// Closed incarnations of which more may be held here than was seen. Nobody may be left who has seen all of that.
    pub(super) fn unclear(&self) -> Vec<Incarnation> {
        let is_unclear = |one: &Incarnation| !self.clocks.seen().contains(&self.taken.of(*one));
        let closed = self.clocks.closed().incarnations();
        closed.filter(is_unclear).collect()
    }

    /// What is known when nothing else is held of `incarnations` than `held`, and what was seen.
    pub(super) fn cleared(&self, incarnations: &[Incarnation], held: &Clock) -> Self {
        let mut cleared = self.clone();
        for &incarnation in incarnations {
            cleared.taken.forget(incarnation);
        }
        cleared.clocks.merge(held);
        cleared
    }

    /// Whether someone who has seen `other` has seen all that is held here.
    pub(crate) fn is_covered_by(&self, other: &Clock) -> bool {
        other.contains(self.clocks.seen()) && other.contains(&self.taken)
    }

    /// The greatest counter of `incarnation`.
    pub(super) fn last(&self, incarnation: Incarnation) -> u64 {
        let last = |clock: &Clock| clock.last(incarnation);
        last(self.clocks.seen()).max(last(&self.taken))
    }

    /// What is known with `dots`.
    pub(super) fn with(&self, dots: impl IntoIterator<Item = Dot>) -> Self {
        let mut with = self.clone();
        dots.into_iter().for_each(|dot| with.clocks.add(&[dot]));
        with
    }

    /// What is known when tombstones are gone of which `stable` allows it.
    pub(super) fn purged(&self, stable: &Clock) -> Self {
        let mut purged = self.clone();
        purged.clocks.note_purged(stable);
        purged
    }

    /// What is known when all that was held is gone. The counters of earlier stints are remembered: none is given
    /// out twice.
    pub(super) fn emptied(&self) -> Self {
        let mut taken = self.taken.clone();
        taken.merge(self.clocks.seen());
        let clocks = Clocks::new(self.clocks.incarnation(), Clock::new(), Clock::new());
        Self { clocks, taken }
    }

    /// What is known when a run begins, whose first page came with `first`.
    pub(super) fn beginning(&self, first: &Session) -> Self {
        let mut beginning = self.clone();
        beginning.clocks.begin(first);
        if !self.clocks.seen().contains(&first.seen) {
            beginning.taken.merge(&first.seen);
        }
        beginning
    }

    /// What is known at the end of a run whose source had seen `first` before its first page, and whose last page
    /// came with `last`; `None` where it was for another stint.
    pub(super) fn after(&self, first: &Clock, last: &Session) -> Option<Self> {
        let mut after = self.clone();
        if !after.clocks.finish_run(first, last) {
            return None;
        }
        if after.clocks.seen().contains(&after.taken) {
            after.taken = Clock::new();
        }
        Some(after)
    }

    /// What is known in the stint that begins, as `incarnation`. A whole replica has seen all that the one
    /// before has named. One that joins or rebuilds has not: its disk may be an older one, or emptied.
    pub(super) fn in_stint(&self, incarnation: Incarnation, is_whole: bool) -> Self {
        let (mut seen, mut taken) = (self.clocks.seen().clone(), self.taken.clone());
        if !is_whole {
            let ended = self.clocks.incarnation();
            taken.merge(&seen.of(ended));
            seen.forget(ended);
        }
        let clocks = Clocks::new(incarnation, seen, self.clocks.purged().clone());
        Self { clocks, taken }
    }

    /// Adds it to `batch`, which has all that it speaks of, or goes behind that.
    pub(super) fn write(
        &self,
        system: &Keyspace,
        partition: PartitionId,
        batch: &mut Batch,
    ) -> ringwood_lsm::Result<()> {
        let Self { clocks, taken } = self;
        let mut writer = Writer::new();
        clocks.seen().write(&mut writer);
        if !(clocks.purged().is_empty() && taken.is_empty()) {
            clocks.purged().write(&mut writer);
            taken.write(&mut writer);
        }
        batch.put(system.id(), &key_of(partition), &writer.into_vec())
    }
}

fn read(stored: &[u8]) -> Option<[Clock; 3]> {
    let mut reader = Reader(stored);
    let seen = Clock::read(&mut reader)?;
    let [purged, taken] = match reader.is_empty() {
        true => Default::default(),
        false => [Clock::read(&mut reader)?, Clock::read(&mut reader)?],
    };
    reader.is_empty().then_some([seen, purged, taken])
}

fn key_of(partition: PartitionId) -> [u8; SEEN.len() + 2] {
    let mut key = [0; SEEN.len() + 2];
    key[..SEEN.len()].copy_from_slice(SEEN);
    key[SEEN.len()..].copy_from_slice(&partition.get().to_be_bytes());
    key
}
