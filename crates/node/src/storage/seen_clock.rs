//! A partition's seen-clock (the set of dots that this replica has seen) and its in-flight writes.
//!
//! A *dot* is the id of a version. A replica has *seen* a dot if it holds that version or knows it
//! to be obsolete. The *purged clock* covers the tombstones that the replica has removed.
//!
//! A dot is written in the same log record as its version: in the dot journal
//! (`versioning::journal`), or in the partition's clock record. The seen-clock of a clock record lists
//! only writes known to have succeeded. Other writes that are in flight at the same time are stored
//! in the `maybe_stored` clock. After a restart a replica may therefore hold more than its seen-clock
//! covers, but never less.
//!
//! # Invariants
//! The numbers in parentheses refer to `docs/internals/invariants.md`.
//!
//! - `seen-1` (12): a dot is in the clock only if its version, or one that supersedes it, is in the
//!   log.
//! - `seen-2`: an incoming version waits for any later in-flight write of its key, which the engine
//!   does not show yet. The winner of two writes therefore remains, even if the other write fails.
//! - `seen-3`: every stored version is covered by the seen-clock or by the `maybe_stored` clock. A
//!   peer that has seen both needs nothing from this replica.
//!
//! # Format
//! Keyspace `system`:
//! ```text
//! "seen/" partition u16 big-endian → seen clock, [purged clock, maybe-stored clock, [position varint]]
//! ```
//! Each clock uses the encoding of `ringwood_types::clock`. The position is the number of the last
//! journal record that this record replaces. A part in brackets is omitted if it is all empty or 0.

mod checkpoints;
mod holds;
mod kept;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use ringwood_control::topology::{RetiredIncarnation, RetirementStage};
use ringwood_lsm::{Batch, Keyspace, Ticket};
use ringwood_protocol::causality::{CausalState, Closed, Session};
use ringwood_types::bytes::{Reader, Writer};
use ringwood_types::{Dot, DotSet, Incarnation, PartitionId, Version};

use super::stored_key::PREFIX_LEN;
use crate::error::OpenError;
use crate::injected_bugs::invariant;
use checkpoints::Checkpoints;

pub use holds::ChangeHold;
pub(super) use holds::{EnginePosition, Retention};
pub use kept::KeptDeletes;
pub(super) use kept::{STEPS, Timeline};

const SEEN: &[u8] = b"seen/";
/// Enough bytes for the encoded clocks of a partition with three replicas.
const USUAL_LEN: usize = 128;

/// The clocks and in-flight writes of one partition, protected by the partition lock.
#[derive(Debug)]
pub(super) struct SeenClock {
    known: KnownClocks,
    in_flight: Vec<InFlightWrite>,
    /// Counts the queued writes from other replicas whose dots do not enter the seen-clock yet.
    unrecorded: u64,
    pub(super) checkpoints: Checkpoints,
    pub(super) kept: KeptDeletes,
    /// The incarnations that have ended and are not pruned yet.
    pub(super) retired: Vec<Incarnation>,
    /// A local counter up to which `known` certainly covers all local dots.
    minted: u64,
    load: Weak<LoadWatch>,
}

pub(super) type ChangedKeys = BTreeSet<Box<[u8]>>;

/// The part of an open table load that the partition's writers and readers must know.
#[derive(Debug)]
pub(super) struct LoadWatch {
    /// The start of the load's engine keys.
    prefix: [u8; PREFIX_LEN],
    /// Whether this replica has minted the dots of the rows, so that its seen-clock already covers them.
    pub(super) is_origin: bool,
    changed: Mutex<ChangedKeys>,
}

/// The table loads that were open at one time.
#[derive(Debug)]
pub(crate) struct OpenLoads(pub(super) Vec<(PartitionId, Weak<LoadWatch>)>);

impl OpenLoads {
    /// Returns whether each of the loads is committed or discarded.
    pub(crate) fn have_ended(&self) -> bool {
        self.0.iter().all(|(_, load)| load.strong_count() == 0)
    }

    pub(crate) fn includes(&self, partition: PartitionId) -> bool {
        self.0.iter().any(|&(other, _)| other == partition)
    }
}

impl LoadWatch {
    /// Returns the user keys that were written since the load began, or were in flight then.
    pub(super) fn changed(&self) -> MutexGuard<'_, ChangedKeys> {
        self.changed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn note(&self, stored_key: &[u8]) {
        if let Some(key) = stored_key.strip_prefix(&self.prefix) {
            self.changed().insert(key.into());
        }
    }
}

/// The persistent clocks of a partition. Methods that change them return a modified copy, which the
/// caller writes to the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KnownClocks {
    clocks: CausalState,
    /// Dots that may be stored here although the seen-clock does not cover them. They come from
    /// unfinished stream sessions and from earlier incarnations of this replica.
    maybe_stored: DotSet,
    /// The dots of in-flight writes that enter the seen-clock if they succeed.
    arriving: Vec<Dot>,
    /// The number of the last journal record that lists this partition, or 0.
    journal_position: u64,
}

#[derive(Debug)]
struct InFlightWrite {
    stored_key: Box<[u8]>,
    version: Version,
    ticket: Ticket,
    /// Whether the dot enters the seen-clock when the write succeeds.
    is_recorded: bool,
}

impl SeenClock {
    /// Loads the clocks of a replica that assigns dots under `incarnation`.
    pub(super) fn open(
        system: &Keyspace,
        partition: PartitionId,
        incarnation: Incarnation,
    ) -> Result<Self, OpenError> {
        let key = key_of(partition);
        let ([seen, purged, maybe_stored], journal_position) = match system.get(&key)? {
            None => Default::default(),
            Some(stored) => read(&stored).ok_or_else(|| OpenError::DamagedSystemRecord {
                record: key.escape_ascii().to_string(),
            })?,
        };
        let clocks = CausalState::new(incarnation, seen, purged);
        Ok(Self {
            known: KnownClocks {
                clocks,
                maybe_stored,
                arriving: Vec::new(),
                journal_position,
            },
            in_flight: Vec::new(),
            unrecorded: 0,
            checkpoints: Checkpoints::open(system, partition),
            kept: KeptDeletes::open(system, partition),
            retired: Vec::new(),
            minted: 0,
            load: Weak::new(),
        })
    }

    /// Returns the incarnation under which this replica assigns dots.
    pub(super) fn incarnation(&self) -> Incarnation {
        self.known.clocks.incarnation()
    }

    /// Returns the clocks as of the last call to [`Self::refresh`].
    pub(super) fn known(&self) -> &KnownClocks {
        &self.known
    }

    /// Replaces the clocks.
    pub(super) fn set_known(&mut self, known: KnownClocks) {
        invariant!(
            known.journal_position >= self.known.journal_position,
            "journal-1: a clock record replaces all earlier journal entries"
        );
        self.known = known;
        self.minted = 0;
    }

    /// Returns the number of the last journal record that lists this partition, or 0.
    pub(super) fn journal_position(&self) -> u64 {
        self.known.journal_position
    }

    /// Notes that a journal record lists this partition, whether or not its write succeeds.
    pub(super) fn set_journal_position(&mut self, number: u64) {
        invariant!(
            number >= self.known.journal_position,
            "journal-2: the journal numbers of a partition increase"
        );
        self.known.journal_position = number;
    }

    /// Adds a dot from the stored journal record with this number.
    pub(super) fn replay(&mut self, number: u64, dot: Dot) {
        self.known.clocks.add(&[dot]);
        self.set_journal_position(number);
    }

    /// Adds the dots of successful in-flight writes, and the local counters up to `last`, to the
    /// seen-clock. Failed writes are discarded.
    pub(super) fn refresh(&mut self, last: u64) {
        let Self {
            known,
            in_flight,
            minted,
            ..
        } = self;
        if last > *minted {
            known.clocks.minted_up_to(last);
            *minted = last;
        }
        in_flight.retain(|one| {
            let is_done = one.ticket.is_done();
            // INVARIANT seen-1: the dot of a failed write stays unseen, so that anti-entropy sends
            // it.
            if is_done && one.is_recorded && one.ticket.clone().wait().is_ok() {
                known.clocks.add(&[one.version.dot]);
            }
            !is_done
        });
        let arriving = in_flight.iter().filter(|one| one.is_recorded);
        known.arriving.clear();
        known.arriving.extend(arriving.map(|one| one.version.dot));
    }

    /// Returns the ticket of the in-flight write with this dot.
    pub(super) fn in_flight(&self, dot: Dot) -> Option<Ticket> {
        let found = self.in_flight.iter().find(|one| one.version.dot == dot)?;
        Some(found.ticket.clone())
    }

    /// Returns the ticket of the first in-flight write to a key that is later than `version`. If
    /// `version` is `None`, any write to the key matches.
    pub(super) fn later_write(
        &self,
        stored_key: &[u8],
        version: Option<Version>,
    ) -> Option<Ticket> {
        let wins =
            |one: &&InFlightWrite| *one.stored_key == *stored_key && Some(one.version) > version;
        Some(self.in_flight.iter().find(wins)?.ticket.clone())
    }

    /// INVARIANT table-load-5: returns the ticket of an in-flight write that may hide the later
    /// version `stored`. That is possible only during a table load, whose rows count as older than
    /// any write.
    pub(super) fn hiding_write(
        &self,
        stored_key: &[u8],
        stored: Option<Version>,
    ) -> Option<Ticket> {
        self.load()?;
        let hides =
            |one: &&InFlightWrite| *one.stored_key == *stored_key && Some(one.version) < stored;
        Some(self.in_flight.iter().find(hides)?.ticket.clone())
    }

    /// Returns the latest version among the in-flight writes to a key.
    pub(super) fn latest(&self, stored_key: &[u8]) -> Option<Version> {
        let of_key = |one: &&InFlightWrite| *one.stored_key == *stored_key;
        self.in_flight
            .iter()
            .filter(of_key)
            .map(|one| one.version)
            .max()
    }

    /// Returns a counter that changes whenever a version is written without entering the
    /// seen-clock.
    pub(super) fn unrecorded(&self) -> u64 {
        self.unrecorded
    }

    /// Records the writes to keys with `prefix`, until the result is dropped.
    pub(super) fn watch(&mut self, prefix: [u8; PREFIX_LEN], is_origin: bool) -> Arc<LoadWatch> {
        invariant!(
            self.load().is_none(),
            "table-load-4: a second load never replaces the watch of an open one"
        );
        let watch = Arc::new(LoadWatch {
            prefix,
            is_origin,
            changed: Mutex::default(),
        });
        self.in_flight
            .iter()
            .for_each(|one| watch.note(&one.stored_key));
        self.load = Arc::downgrade(&watch);
        watch
    }

    /// Returns the partition's open load, whose rows may become visible at any time.
    pub(super) fn load(&self) -> Option<Arc<LoadWatch>> {
        self.load.upgrade()
    }

    /// Tracks an in-flight write. If `is_recorded`, its dot enters the seen-clock when it succeeds.
    pub(super) fn track(
        &mut self,
        stored_key: &[u8],
        version: Version,
        is_recorded: bool,
        ticket: &Ticket,
    ) {
        if let Some(load) = self.load() {
            load.note(stored_key);
        }
        // Local dots enter the seen-clock when they are assigned.
        let is_own = version.dot.incarnation == self.incarnation();
        self.checkpoints.count_writes(1);
        self.unrecorded += u64::from(!is_recorded && !is_own);
        self.in_flight.push(InFlightWrite {
            stored_key: stored_key.into(),
            version,
            ticket: ticket.clone(),
            is_recorded,
        });
    }
}

impl KnownClocks {
    /// Returns the seen-clock and purged clock that the causality rules operate on.
    pub(crate) fn clocks(&self) -> &CausalState {
        &self.clocks
    }

    /// Returns the dots that may be stored here without being in the seen-clock.
    pub(crate) fn maybe_stored(&self) -> &DotSet {
        &self.maybe_stored
    }

    /// Applies the list of retired incarnations (`docs/internals/causality.md`, rule 14). Versions of a
    /// closed incarnation are then accepted only through anti-entropy, and all dots of a settled
    /// incarnation count as seen.
    pub(super) fn with_retired(&self, gone: &[RetiredIncarnation], is_replica: bool) -> Self {
        let mut with_retired = self.clone();
        *with_retired.clocks.closed_mut() = Closed::default();
        for RetiredIncarnation {
            incarnation,
            up_to,
            stage,
            ..
        } in gone
        {
            if matches!(
                stage,
                RetirementStage::Closed | RetirementStage::Settled { .. }
            ) {
                with_retired.clocks.closed_mut().close(*incarnation, *up_to);
            }
            if let RetirementStage::Settled { with } = stage
                && is_replica
            {
                with_retired.clocks.settle(*incarnation, *up_to, with);
            }
        }
        with_retired
    }

    /// Returns the closed incarnations that may have stored versions outside the seen-clock. No
    /// peer may be left that has seen all of those versions.
    pub(super) fn unreconciled(&self) -> Vec<Incarnation> {
        let is_unclear =
            |one: &Incarnation| !self.clocks.seen().contains(&self.maybe_stored.of(*one));
        let closed = self.clocks.closed().incarnations();
        closed.filter(is_unclear).collect()
    }

    /// Applies the result of a scan that found `held`, which has all stored and unseen dots of `incarnations`.
    pub(super) fn reconciled(&self, incarnations: &[Incarnation], held: &DotSet) -> Self {
        let mut reconciled = self.clone();
        for &incarnation in incarnations {
            reconciled.maybe_stored.forget(incarnation);
        }
        reconciled.clocks.merge(held);
        reconciled
    }

    /// Returns whether `other` covers every version that may be stored here.
    pub(crate) fn is_covered_by(&self, other: &DotSet) -> bool {
        other.contains(self.clocks.seen()) && other.contains(&self.maybe_stored)
    }

    /// Returns the highest known counter of `incarnation`.
    pub(super) fn last(&self, incarnation: Incarnation) -> u64 {
        let last = |clock: &DotSet| clock.last(incarnation);
        last(self.clocks.seen()).max(last(&self.maybe_stored))
    }

    /// Adds `dots` to the seen-clock.
    pub(super) fn with(&self, dots: impl IntoIterator<Item = Dot>) -> Self {
        let mut with = self.clone();
        dots.into_iter().for_each(|dot| with.clocks.add(&[dot]));
        with
    }

    /// Adds `dots` to the versions that may be stored here.
    pub(super) fn expecting(&self, dots: &DotSet) -> Self {
        let mut expecting = self.clone();
        expecting.maybe_stored.merge(dots);
        expecting
    }

    /// Adds the dots of a committed load to the seen-clock.
    pub(super) fn loaded(&self, dots: &DotSet) -> Self {
        let mut loaded = self.clone();
        loaded.clocks.merge(dots);
        loaded.trimmed()
    }

    /// Clears `maybe_stored` once the seen-clock covers it.
    fn trimmed(mut self) -> Self {
        if self.clocks.seen().contains(&self.maybe_stored) {
            self.maybe_stored = DotSet::new();
        }
        self
    }

    /// Records that tombstones covered by `stable` have been purged.
    pub(super) fn purged(&self, stable: &DotSet) -> Self {
        let mut purged = self.clone();
        purged.clocks.note_purged(stable);
        purged
    }

    /// Resets the clocks after the partition's data was deleted. The old dots move to
    /// `maybe_stored`, so that the counters of earlier incarnations are never reused.
    pub(super) fn emptied(&self) -> Self {
        let mut maybe_stored = self.maybe_stored.clone();
        maybe_stored.merge(self.clocks.seen());
        let clocks = CausalState::new(self.clocks.incarnation(), DotSet::new(), DotSet::new());
        Self {
            clocks,
            maybe_stored,
            arriving: self.arriving.clone(),
            journal_position: self.journal_position,
        }
    }

    /// Like [`Self::emptied`], for a replica that keeps its readable versions (rule 12).
    pub(super) fn after_damage(&self) -> Self {
        let mut reset = self.emptied();
        reset.clocks.closed_mut().clone_from(self.clocks.closed());
        reset
    }

    /// Stops claiming `dots`, although some of their versions may still be stored (rule 27).
    pub(super) fn retracted(&self, dots: &DotSet) -> Self {
        let mut retracted = self.expecting(dots);
        retracted.clocks.retract(dots);
        retracted
    }

    /// Adopts the purged clocks of a refill's sources, and claims the retracted dots in them again.
    ///
    /// A source may have purged a tombstone just before the retraction. Only the seen-clock then keeps
    /// a late hint from bringing the deleted value back.
    pub(super) fn refilled(&self, purged: &DotSet) -> Self {
        let mut refilled = self.purged(purged);
        refilled
            .clocks
            .merge(&purged.intersection(&self.maybe_stored));
        refilled
    }

    /// Returns the dots that are seen, may be stored, or are being written.
    pub(crate) fn all_dots(&self) -> DotSet {
        let mut all = DotSet::from_iter(self.arriving.iter().copied());
        all.merge(self.clocks.seen());
        all.merge(&self.maybe_stored);
        all
    }

    /// Starts a stream session whose first page came with the clocks in `first`.
    pub(super) fn begin_stream(&self, first: &Session) -> Self {
        let mut beginning = self.clone();
        beginning.clocks.begin(first);
        if !self.clocks.seen().contains(&first.seen) {
            beginning.maybe_stored.merge(&first.seen);
        }
        beginning
    }

    /// Completes a stream session. `first` is the source's seen-clock at the first page, and `last`
    /// came with the last page. Returns `None` if the session was for another incarnation.
    pub(super) fn finish_stream(&self, first: &DotSet, last: &Session) -> Option<Self> {
        let mut after = self.clone();
        if !after.clocks.finish_run(first, last) {
            return None;
        }
        Some(after.trimmed())
    }

    /// Switches to a new incarnation.
    ///
    /// An in-sync replica has seen all dots of its previous incarnation. A joining or rebuilding
    /// replica has not, because its disk may have been rolled back or emptied.
    pub(super) fn with_incarnation(&self, incarnation: Incarnation, is_in_sync: bool) -> Self {
        let (mut seen, mut maybe_stored) = (self.clocks.seen().clone(), self.maybe_stored.clone());
        if !is_in_sync {
            let ended = self.clocks.incarnation();
            maybe_stored.merge(&seen.of(ended));
            seen.forget(ended);
        }
        let clocks = CausalState::new(incarnation, seen, self.clocks.purged().clone());
        Self {
            clocks,
            maybe_stored,
            arriving: self.arriving.clone(),
            journal_position: self.journal_position,
        }
    }

    /// Adds the clocks to `batch`. Every version that they cover must be in that batch or earlier
    /// in the log.
    pub(super) fn write(
        &self,
        system: &Keyspace,
        partition: PartitionId,
        batch: &mut Batch,
    ) -> ringwood_lsm::Result<()> {
        let (clocks, mut maybe_stored) = (&self.clocks, Cow::Borrowed(&self.maybe_stored));
        // INVARIANT seen-3: this record replaces the earlier ones, in which the writes in flight
        // list their dots. Those writes may succeed, so their dots go into `maybe_stored`.
        for &dot in &self.arriving {
            maybe_stored.to_mut().add(dot);
        }
        let mut writer = Writer::new();
        writer.reserve(USUAL_LEN);
        clocks.seen().write(&mut writer);
        if self.journal_position > 0 || !(clocks.purged().is_empty() && maybe_stored.is_empty()) {
            clocks.purged().write(&mut writer);
            maybe_stored.write(&mut writer);
        }
        // INVARIANT journal-1 and journal-4: a store without a journal keeps the earlier encoding.
        if self.journal_position > 0 {
            writer.varint(self.journal_position);
        }
        batch.put(system.id(), &key_of(partition), &writer.into_vec())
    }
}

fn read(stored: &[u8]) -> Option<([DotSet; 3], u64)> {
    let mut reader = Reader(stored);
    let seen = DotSet::read(&mut reader)?;
    let [purged, maybe_stored] = match reader.is_empty() {
        true => Default::default(),
        false => [DotSet::read(&mut reader)?, DotSet::read(&mut reader)?],
    };
    let position = match reader.is_empty() {
        true => 0,
        false => reader.varint()?,
    };
    reader
        .is_empty()
        .then_some(([seen, purged, maybe_stored], position))
}

fn key_of(partition: PartitionId) -> [u8; SEEN.len() + 2] {
    let mut key = [0; SEEN.len() + 2];
    key[..SEEN.len()].copy_from_slice(SEEN);
    key[SEEN.len()..].copy_from_slice(&partition.get().to_be_bytes());
    key
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refill_claims_only_those_retracted_dots_again_that_a_source_has_purged() {
        let incarnation = Incarnation::new(1);
        let up_to = |last| {
            DotSet::from_iter((1..=last).map(|counter| Dot {
                incarnation,
                counter,
            }))
        };
        let known = KnownClocks {
            clocks: CausalState::new(Incarnation::new(2), up_to(3), DotSet::new()),
            maybe_stored: DotSet::new(),
            arriving: Vec::new(),
            journal_position: 0,
        };
        let retracted = known.retracted(&up_to(3));
        assert_eq!(retracted.refilled(&up_to(2)).clocks.seen(), &up_to(2));
        assert_eq!(retracted.refilled(&up_to(4)).clocks.seen(), &up_to(3));
    }
}
