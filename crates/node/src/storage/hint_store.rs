//! Writes that this node keeps for replicas which did not take them.
//!
//! All that is kept for one replica is a [`Pile`]: in order, with how much that is, and how many were dropped, for
//! which the replica has to ask the others. A hint is a coordinator's question to store something, as it travels.
//!
//! # Invariants
//! - `hints-1` (14): a hint goes in the record that counts it as dropped, or because its replica has it; and what was
//!   dropped is counted until the replica knows.
//! - `hints-2`: hints are found in the order in which they were kept.
//! - `hints-3` (14): nothing new is kept of an incarnation that is gone as far as this node knows. So where it holds no
//!   hints at all, it will never hold one of what was gone by then (CAUSALITY rule 14).
//!
//! # Format
//! Keyspace `hints`, numbers in keys big-endian:
//! ```text
//! node u64 | partition u16             → hints, their bytes, dropped ones: varints | since u64 | last u64
//! node u64 | partition u16 | order u64 → PeerRequest
//! ```
//! An order is a hybrid time: that of when it was kept, or the next one. All orders of a pile lie behind `since`.
//!
//! *Not here*: who is handed what, and when (`handoff`).

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ringwood_env::UnixMillis;
use ringwood_lsm::{Batch, Db, Durability, Error, Keyspace, ReadOptions, Ticket};
use ringwood_protocol::handoff::Pile;
use ringwood_protocol::topology::Settings;
use ringwood_types::bytes::{Reader, Writer};
use ringwood_types::{Hlc, NodeId, PartitionId};

const PILE_LEN: usize = 10;
/// Bytes of a page; one that is longer is a page of its own.
const PAGE_LEN: usize = 1 << 20;
/// What is longer could not be stored.
const HINT_LEN_MAX: usize = ringwood_lsm::MAX_VALUE_LEN - 1024;

/// Where hints lie, and how many there are.
#[derive(Debug)]
pub(crate) struct Hints {
    db: Db,
    keyspace: Keyspace,
    /// Held while a batch is queued, so that the log has them in their order.
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    piles: BTreeMap<Pile, Kept>,
    /// Bytes of all.
    len: u64,
    /// The last order that was given.
    last: Hlc,
    /// Hints on their way to the log, and their bytes.
    under_way: VecDeque<(Ticket, Pile, u64)>,
    len_max: u64,
    ttl_ms: u64,
}

/// What there is of a pile.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Kept {
    count: u64,
    len: u64,
    /// Hints that nobody keeps any more, of which the replica does not know yet.
    dropped: u64,
    since: Hlc,
    last: Hlc,
}

/// A write that a replica lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Hint {
    order: Hlc,
    pub(crate) request: Box<[u8]>,
}

impl Hint {
    fn len(&self) -> u64 {
        len_of(&self.request)
    }
}

/// What waits at a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HintsWaiting {
    /// Hints.
    pub count: u64,
    /// Their bytes.
    pub len: u64,
    /// Hints that were dropped, and whose replicas do not know yet that they have to ask others.
    pub dropped: u64,
    /// When the oldest was kept, at the earliest. `None`: there is none.
    pub since: Option<UnixMillis>,
}

impl HintsWaiting {
    /// For how long the oldest has been kept, at most.
    #[must_use]
    pub fn age(&self, now: UnixMillis) -> Option<Duration> {
        let since = self.since?;
        Some(Duration::from_millis(now.saturating_sub(since)))
    }
}

impl Hints {
    /// What is there.
    pub(crate) fn open(db: Db, keyspace: Keyspace) -> ringwood_lsm::Result<Self> {
        let mut piles = BTreeMap::new();
        let mut iter = keyspace.range(
            (Bound::Unbounded, Bound::Unbounded),
            &ReadOptions::default(),
        )?;
        iter.seek_to_first()?;
        while iter.valid() {
            let Some(pile) = pile_at(iter.key()) else {
                iter.next()?;
                continue;
            };
            let found = Kept::read(iter.value()).filter(|_| iter.key().len() == PILE_LEN);
            let damaged = Kept {
                dropped: 1,
                ..Kept::default()
            };
            piles.insert(pile, found.unwrap_or(damaged));
            iter.seek(&key(pile, Hlc::from_bits(u64::MAX)))?;
        }
        let kept = || piles.values();
        let state = Mutex::new(State {
            len: kept().map(|kept: &Kept| kept.len).sum(),
            last: kept().map(|kept| kept.last).max().unwrap_or_default(),
            piles,
            under_way: VecDeque::new(),
            len_max: 0,
            ttl_ms: 0,
        });
        let hints = Self {
            db,
            keyspace,
            state,
        };
        hints.set(&Settings::default());
        Ok(hints)
    }

    /// How much is kept from now on, and for how long.
    pub(crate) fn set(&self, settings: &Settings) {
        let mut state = self.lock();
        (state.len_max, state.ttl_ms) = (settings.hint_bytes_max, settings.hint_ttl_ms);
    }

    /// Keeps a question to store something. `None`: there is no room for it, or its minter is gone, which is noted.
    pub(crate) fn keep(
        &self,
        pile: Pile,
        request: &[u8],
        now: UnixMillis,
        is_gone: impl FnOnce() -> bool,
    ) -> Result<Option<Ticket>, Error> {
        let mut state = self.lock();
        let len = len_of(request);
        let mut kept = state.kept(pile);
        let has_room = state.len + len <= state.len_max && request.len() <= HINT_LEN_MAX;
        // INVARIANT hints-3: under the lock, under which it is said that there are none.
        if !has_room || is_gone() {
            self.note_dropped(&mut state, pile, 1);
            return Ok(None);
        }
        // INVARIANT hints-2.
        let order = Hlc::at(now).to_bits().max(state.last.to_bits() + 1);
        state.last = Hlc::from_bits(order);
        kept.add(len, state.last);
        let mut batch = Batch::new();
        let queued = batch
            .put(self.keyspace.id(), &key(pile, kept.last), request)
            .and_then(|()| self.put(pile, &kept, &mut batch))
            .and_then(|()| self.db.submit(&batch, Durability::Synced));
        let ticket = queued.inspect_err(|_| self.note_dropped(&mut state, pile, 1))?;
        state.piles.insert(pile, kept);
        state.len += len;
        state.under_way.push_back((ticket.clone(), pile, len));
        Ok(Some(ticket))
    }

    /// The oldest hints of a pile, and how many were dropped. Waits for the disk.
    pub(crate) fn next(&self, pile: Pile) -> Result<(Vec<Hint>, u64), Error> {
        let state = self.lock();
        let kept = state.kept(pile);
        let is_quiet = state.under_way.iter().all(|(_, one, _)| *one != pile);
        drop(state);
        let Kept { since, dropped, .. } = kept;
        let (after, end) = (key(pile, since), key(pile, Hlc::from_bits(u64::MAX)));
        let range = (Bound::Excluded(&after[..]), Bound::Excluded(&end[..]));
        let mut iter = self.keyspace.range(range, &ReadOptions::default())?;
        iter.seek_to_first()?;
        let (mut hints, mut len) = (Vec::new(), 0);
        while iter.valid() && (hints.is_empty() || len + iter.value().len() <= PAGE_LEN) {
            let order = iter.key().last_chunk().copied().unwrap_or_default();
            let hint = Hint {
                order: Hlc::from_bits(u64::from_be_bytes(order)),
                request: iter.value().into(),
            };
            len += hint.request.len();
            hints.push(hint);
            iter.next()?;
        }
        if hints.is_empty() && is_quiet {
            self.count_none(pile, kept);
        }
        Ok((hints, dropped))
    }

    /// Nothing lies there. A write that failed may be counted still, and would keep this node from ever having no hints.
    fn count_none(&self, pile: Pile, mut kept: Kept) {
        let mut state = self.lock();
        if kept.count > 0 && state.kept(pile) == kept {
            state.len = state.len.saturating_sub(kept.len);
            (kept.count, kept.len) = (0, 0);
            state.set(pile, kept);
        }
    }

    /// Lets go of the oldest hints of a pile, of which so many are `dropped`, and the others taken. Gives their bytes. Waits
    /// for the log.
    pub(crate) fn let_go(&self, pile: Pile, hints: &[Hint], dropped: u64) -> Result<u64, Error> {
        let mut state = self.lock();
        let mut kept = state.kept(pile);
        // Somebody else may have been here meanwhile.
        let left = hints.iter().filter(|hint| hint.order > kept.since);
        let lens: Vec<u64> = left.map(Hint::len).collect();
        let (Some(first), Some(last), false) = (hints.first(), hints.last(), lens.is_empty())
        else {
            return Ok(0);
        };
        state.tell_of_dropped(dropped);
        let len = lens.iter().sum();
        kept.count = kept.count.saturating_sub(lens.len() as u64);
        kept.len = kept.len.saturating_sub(len);
        kept.dropped += dropped;
        kept.since = last.order;
        let mut batch = Batch::new().essential();
        let end = key(pile, Hlc::from_bits(last.order.to_bits() + 1));
        batch.delete_range(self.keyspace.id(), &key(pile, first.order), &end)?;
        // INVARIANT hints-1.
        self.put(pile, &kept, &mut batch)?;
        let ticket = self.db.submit(&batch, Durability::Buffered)?;
        state.len = state.len.saturating_sub(len);
        state.set(pile, kept);
        drop(state);
        // Whoever looks for the next ones does not find these again.
        self.db.finish(ticket)?;
        Ok(len)
    }

    /// Something was dropped that a replica lacks.
    pub(crate) fn drop_for(&self, pile: Pile) {
        self.note_dropped(&mut self.lock(), pile, 1);
    }

    /// The replica knows that so many were dropped.
    pub(crate) fn told(&self, pile: Pile, dropped: u64) -> Result<u64, Error> {
        let mut state = self.lock();
        let mut kept = state.kept(pile);
        kept.dropped = kept.dropped.saturating_sub(dropped);
        let mut batch = Batch::new().essential();
        self.put(pile, &kept, &mut batch)?;
        let ticket = self.db.submit(&batch, Durability::Buffered)?;
        state.set(pile, kept);
        drop(state);
        self.db.finish(ticket)?;
        Ok(0)
    }

    /// Drops what is too old, of each pile now and then: many at once. Waits for the disk.
    pub(crate) fn expire(&self, now: UnixMillis) -> Result<(), Error> {
        let state = self.lock();
        let oldest = now.saturating_sub(state.ttl_ms);
        let due = oldest.saturating_sub(state.ttl_ms / 32);
        let piles = state.piles.iter();
        let piles = piles.filter(|(_, kept)| kept.count > 0 && kept.since.millis() < due);
        let piles: Vec<Pile> = piles.map(|(&pile, _)| pile).collect();
        drop(state);
        for pile in piles {
            loop {
                let (hints, _) = self.next(pile)?;
                let old = hints.partition_point(|hint| hint.order.millis() < oldest);
                self.let_go(pile, &hints[..old], old as u64)?;
                if let Some(first) = hints.get(old) {
                    self.begins_with(pile, first);
                }
                if old < hints.len() || hints.is_empty() {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Nothing of a pile is older than this one.
    fn begins_with(&self, pile: Pile, first: &Hint) {
        if let Some(kept) = self.lock().piles.get_mut(&pile) {
            let before = Hlc::from_bits(first.order.to_bits() - 1);
            kept.since = kept.since.max(before);
        }
    }

    /// For whom there is something.
    pub(crate) fn piles(&self) -> Vec<Pile> {
        self.lock().piles.keys().copied().collect()
    }

    pub(crate) fn waiting(&self) -> HintsWaiting {
        let state = self.lock();
        let piles = || state.piles.values().filter(|kept| kept.count > 0);
        HintsWaiting {
            count: piles().map(|kept| kept.count).sum(),
            len: state.len,
            dropped: state.piles.values().map(|kept| kept.dropped).sum(),
            since: piles().map(|kept| kept.since.millis()).min(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        while let Some((ticket, pile, len)) = state.under_way.pop_front() {
            if !ticket.is_done() {
                state.under_way.push_front((ticket, pile, len));
                break;
            }
            if ticket.wait().is_err() {
                let mut kept = state.kept(pile);
                kept.count = kept.count.saturating_sub(1);
                kept.len = kept.len.saturating_sub(len);
                state.len = state.len.saturating_sub(len);
                state.piles.insert(pile, kept);
                self.note_dropped(&mut state, pile, 1);
            }
        }
        state
    }

    /// INVARIANT hints-1. That there are any is on the disk, how many after the first is not worth a write.
    fn note_dropped(&self, state: &mut State, pile: Pile, dropped: u64) {
        state.tell_of_dropped(dropped);
        let mut kept = state.kept(pile);
        let is_noted = kept.dropped > 0;
        kept.dropped += dropped;
        state.piles.insert(pile, kept);
        if is_noted {
            return;
        }
        let mut batch = Batch::new().essential();
        let noted = self
            .put(pile, &kept, &mut batch)
            .and_then(|()| self.db.submit(&batch, Durability::Synced));
        if let Err(error) = noted {
            tracing::warn!(%error, "that a hint is missing is not noted on the disk");
        }
    }

    fn put(&self, pile: Pile, kept: &Kept, batch: &mut Batch) -> ringwood_lsm::Result<()> {
        let (keyspace, key) = (self.keyspace.id(), key(pile, Hlc::ZERO));
        match kept.is_over() {
            true => batch.delete(keyspace, &key[..PILE_LEN]),
            false => batch.put(keyspace, &key[..PILE_LEN], &kept.to_vec()),
        }
    }
}

impl State {
    /// Once for all that is dropped while any replica has not been told.
    fn tell_of_dropped(&self, dropped: u64) {
        if dropped > 0 && self.piles.values().all(|kept| kept.dropped == 0) {
            tracing::warn!(
                "writes that replicas missed are not kept for them, or not any longer: they are too many or too old. The \
                 replicas get them from each other"
            );
        }
    }

    fn kept(&self, pile: Pile) -> Kept {
        self.piles.get(&pile).copied().unwrap_or_default()
    }

    fn set(&mut self, pile: Pile, kept: Kept) {
        match kept.is_over() {
            true => self.piles.remove(&pile),
            false => self.piles.insert(pile, kept),
        };
    }
}

impl Kept {
    fn is_over(&self) -> bool {
        self.count == 0 && self.dropped == 0
    }

    fn add(&mut self, len: u64, order: Hlc) {
        if self.count == 0 {
            self.since = Hlc::from_bits(order.to_bits() - 1);
        }
        self.last = order;
        self.count += 1;
        self.len += len;
    }

    fn to_vec(self) -> Vec<u8> {
        let mut writer = Writer::new();
        for number in [self.count, self.len, self.dropped] {
            writer.varint(number);
        }
        writer.u64(self.since.to_bits());
        writer.u64(self.last.to_bits());
        writer.into_vec()
    }

    fn read(stored: &[u8]) -> Option<Self> {
        let mut reader = Reader(stored);
        let kept = Self {
            count: reader.varint()?,
            len: reader.varint()?,
            dropped: reader.varint()?,
            since: Hlc::from_bits(reader.u64()?),
            last: Hlc::from_bits(reader.u64()?),
        };
        reader.is_empty().then_some(kept)
    }
}

fn len_of(request: &[u8]) -> u64 {
    (PILE_LEN + size_of::<u64>() + request.len()) as u64
}

fn key(pile: Pile, order: Hlc) -> [u8; PILE_LEN + 8] {
    let mut key = [0; PILE_LEN + 8];
    key[..8].copy_from_slice(&pile.target.get().to_be_bytes());
    key[8..PILE_LEN].copy_from_slice(&pile.partition.get().to_be_bytes());
    key[PILE_LEN..].copy_from_slice(&order.to_bits().to_be_bytes());
    key
}

fn pile_at(key: &[u8]) -> Option<Pile> {
    let mut reader = Reader(key);
    Some(Pile {
        target: NodeId::new(u64::from_be_bytes(reader.array()?)),
        partition: PartitionId::new(u16::from_be_bytes(reader.array()?)),
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use ringwood_env::FaultyDisk;
    use ringwood_env::faulty::CrashMode;
    use ringwood_lsm::{KeyspaceOptions, Options};

    use super::*;

    fn open(disk: &FaultyDisk) -> Hints {
        let options = Options {
            disk: Arc::new(disk.clone()),
            threads: 0,
            ..Options::new("/store")
        };
        let db = Db::open(options).unwrap();
        let keyspace = db
            .keyspace("hints")
            .or_else(|_| db.create_keyspace("hints", KeyspaceOptions::default()))
            .unwrap();
        Hints::open(db, keyspace).unwrap()
    }

    fn pile(target: u64, partition: u16) -> Pile {
        Pile {
            target: NodeId::new(target),
            partition: PartitionId::new(partition),
        }
    }

    fn keep(hints: &Hints, pile: Pile, request: &str, now: UnixMillis) {
        let ticket = hints.keep(pile, request.as_bytes(), now, || false).unwrap();
        hints.db.finish(ticket.expect("there is room")).unwrap();
    }

    fn found(hints: &Hints, pile: Pile) -> (Vec<String>, u64) {
        let (found, dropped) = hints.next(pile).unwrap();
        let text = |hint: Hint| String::from_utf8(hint.request.into()).unwrap();
        (found.into_iter().map(text).collect(), dropped)
    }

    #[test]
    fn hints_2_they_are_found_in_their_order_also_after_a_crash() {
        let disk = FaultyDisk::new(1);
        let hints = open(&disk);
        let (one, other, last) = (pile(1, 7), pile(1, 8), pile(u64::MAX, u16::MAX));
        for request in ["a", "b", "c"] {
            keep(&hints, one, request, 5);
        }
        keep(&hints, other, "x", 5);
        keep(&hints, last, "y", 6);
        let (page, _) = hints.next(one).unwrap();
        hints.let_go(one, &page[..1], 0).unwrap();
        hints.let_go(one, &page[..2], 0).unwrap(); // the first is gone already
        let before = hints.waiting();
        assert_eq!((before.count, before.since), (3, Some(5)));
        hints.db.sync().unwrap();
        disk.crash(CrashMode::LoseAll);
        let hints = open(&disk.image(1));
        assert_eq!(hints.waiting(), before);
        keep(&hints, one, "d", 5); // the clock stands still
        assert_eq!(
            found(&hints, one),
            (vec!["c".to_owned(), "d".to_owned()], 0)
        );
        assert_eq!(hints.piles(), [one, other, last]);
        for pile in hints.piles() {
            let (page, _) = hints.next(pile).unwrap();
            hints.let_go(pile, &page, 0).unwrap();
        }
        assert_eq!(
            (hints.waiting(), hints.piles()),
            (HintsWaiting::default(), vec![])
        );
    }

    /// Of two writes the first has failed; the second, which counts both, has not.
    #[test]
    fn hints_3_what_is_counted_and_not_there_does_not_count_for_ever() {
        let disk = FaultyDisk::new(1);
        let hints = open(&disk);
        let pile = pile(1, 7);
        keep(&hints, pile, "a", 5);
        let mut kept = hints.lock().kept(pile);
        (kept.count, kept.len) = (2, 2 * kept.len);
        let mut batch = Batch::new();
        hints.put(pile, &kept, &mut batch).unwrap();
        hints.db.write(&batch, Durability::Synced).unwrap();
        let hints = open(&disk.image(1));
        assert_eq!(hints.waiting().count, 2);
        let (page, _) = hints.next(pile).unwrap();
        hints.let_go(pile, &page, 0).unwrap();
        assert_eq!(found(&hints, pile), (vec![], 0));
        assert_eq!(hints.waiting(), HintsWaiting::default());
    }

    #[test]
    fn hints_1_what_has_no_room_or_is_too_old_is_counted_until_its_replica_knows() {
        let disk = FaultyDisk::new(1);
        let hints = open(&disk);
        let (pile, len) = (pile(1, 0), len_of(b"a"));
        hints.set(&Settings {
            hint_bytes_max: 2 * len,
            hint_ttl_ms: 1000,
            ..Settings::default()
        });
        keep(&hints, pile, "a", 5000);
        keep(&hints, pile, "b", 5900);
        for _ in 0..2 {
            assert!(hints.keep(pile, b"c", 5901, || false).unwrap().is_none());
        }
        hints.expire(6000).unwrap();
        assert_eq!(hints.waiting().count, 2, "a second is not over");
        hints.expire(6500).unwrap();
        assert_eq!(found(&hints, pile), (vec!["b".to_owned()], 3));
        assert_eq!(hints.waiting().since, Some(5899));
        hints.expire(9000).unwrap();
        hints.db.sync().unwrap();
        disk.crash(CrashMode::LoseAll);
        let hints = open(&disk.image(1));
        assert_eq!(found(&hints, pile), (vec![], 4));
        hints.drop_for(pile);
        hints.told(pile, 4).unwrap();
        assert_eq!(hints.waiting().dropped, 1, "what was dropped meanwhile");
        hints.told(pile, 1).unwrap();
        assert_eq!(hints.piles(), []);
    }
}
