//! What a disk remembers of the starts of its node.
//!
//! Each start draws a token, and has the cluster register it in place of the one before. A disk that does not
//! know the registered one is an older copy, or another process runs on a copy of it: it has forgotten what it
//! promised, and must take new incarnations.
//!
//! # Invariants
//! - `starts-1`: a start's token is on disk before anybody hears of it; so of two starts of one disk the later
//!   one knows whatever the earlier one registered.
//! - `starts-2`: generations go up from start to start, and where the disk does not know the last one, by the clock;
//!   where that fails, the start after it is above what others have named.
//!
//! # Format
//! Keyspace `system`, key `starts`: generation varint | registered varint | drawn since: varint … | disk varint
//! | flag, [held varint] | flag, [place varint]

use ringwood_env::{Random, UnixMillis};
use ringwood_lsm::{Batch, Db, Durability, Keyspace};
use ringwood_wire::{Encoded, encoded_fields};

use crate::error::OpenError;

const KEY: &[u8] = b"starts";
/// Starts that are remembered while none of them can be registered.
const DRAWN_MAX: usize = 1000;
/// The place of files that were put in the place of newer ones.
const NOWHERE: Option<u64> = Some(0);

/// The starts of a node, the present one included.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Starts {
    generation: u64,
    registered: u64,
    /// The present one is the last.
    drawn: Vec<u64>,
    /// Names this disk and its copies, until one is known to be a copy.
    disk: u64,
    /// The last change that was on it when the registered start was over; `None` while that one runs.
    held: Option<u64>,
    /// Where the registered start has run ([`OpenReport::place`](ringwood_lsm::OpenReport::place)).
    place: Option<u64>,
}

encoded_fields!(Starts {
    generation,
    registered,
    drawn,
    disk,
    held,
    place
});

impl Starts {
    /// Adds what is there before the first start of a member: the cluster knows `token` for it, and earlier starts up to
    /// `generation`.
    pub(crate) fn put_first(
        db: &Db,
        system: &Keyspace,
        batch: &mut Batch,
        token: u64,
        generation: u64,
    ) -> ringwood_lsm::Result<()> {
        let starts = Self {
            generation,
            registered: token,
            place: db.open_report().place,
            ..Self::default()
        };
        batch.put(system.id(), KEY, &starts.to_vec())
    }

    /// Whether a store belongs to a member of a cluster.
    pub(crate) fn are_there(system: &Keyspace) -> ringwood_lsm::Result<bool> {
        Ok(system.get(KEY)?.is_some())
    }

    /// What the disk remembers; `None` where it belongs to no member of a cluster.
    pub(crate) fn load(system: &Keyspace) -> Result<Option<Self>, OpenError> {
        let damaged = |_| OpenError::DamagedSystemRecord {
            record: KEY.escape_ascii().to_string(),
        };
        let stored = system.get(KEY)?;
        let starts = stored.map(|stored| Self::decode(&stored).map_err(damaged));
        starts.transpose()
    }

    /// The last one that this disk heard to be registered.
    pub(crate) const fn last_registered(&self) -> u64 {
        self.registered
    }

    /// Whether others have told that the disk lacks something, and it was not taken in anew since.
    pub(crate) const fn is_outdated(&self) -> bool {
        self.registered == 0
    }

    /// Notes what the last start that was registered has left, before anything is written; `rested`: nothing has written
    /// since it was closed in order. Durable on return.
    pub(crate) fn note_held(db: &Db, system: &Keyspace, rested: bool) -> Result<(), OpenError> {
        let Some(mut starts) = Self::load(system)? else {
            return Ok(());
        };
        let (before, found) = (starts.clone(), db.open_report());
        if found.is_set_back {
            starts.place = NOWHERE;
        }
        if starts.held.is_none() {
            // What else has opened and closed a copy has moved its changes on: it may have held less.
            let is_known = rested || !found.clean || !starts.is_copied(db);
            starts.held = Some(if is_known { found.last_change.get() } else { 0 });
        }
        if starts != before {
            starts.write_to(db, system)?;
        }
        Ok(())
    }

    /// Whether the last registered start has run in another directory, of which this one is a copy. One that was made of
    /// the whole volume does not show.
    pub(crate) fn is_copied(&self, db: &Db) -> bool {
        self.place != db.open_report().place
    }

    /// Takes note that a copied directory has all that its node had. Others who know better are heard all the same.
    /// Durable on return.
    pub(crate) fn vouch(mut self, db: &Db, system: &Keyspace) -> ringwood_lsm::Result<()> {
        self.place = db.open_report().place;
        if self.held == Some(0) {
            self.held = Some(db.open_report().last_change.get());
        }
        self.write_to(db, system)
    }

    /// Begins another start. Durable on return.
    pub(crate) fn begin(
        db: &Db,
        system: &Keyspace,
        random: &dyn Random,
        now: UnixMillis,
    ) -> Result<Self, OpenError> {
        let mut starts = Self::load(system)?.unwrap_or_default();
        // INVARIANT starts-2: a disk that is new, or an older copy, has forgotten how far its node had come.
        let seconds = (now / 1000).min(u64::from(u32::MAX));
        starts.generation = seconds.max(starts.generation + 1);
        if starts.disk == 0 {
            starts.disk = random.next_u64();
        }
        if starts.drawn.len() >= DRAWN_MAX {
            starts.drawn.remove(0);
        }
        starts.drawn.push(random.next_u64());
        starts.write_to(db, system)?;
        Ok(starts)
    }

    /// Others know a start of this generation, which may have had a wrong clock: the next one is above it. Durable on return.
    pub(crate) fn superseded(
        &self,
        db: &Db,
        system: &Keyspace,
        generation: u64,
    ) -> ringwood_lsm::Result<()> {
        // INVARIANT starts-2, as far as any clock leads.
        let generation = generation.min(u32::MAX.into()).max(self.generation);
        Self {
            generation,
            ..self.clone()
        }
        .write_to(db, system)
    }

    /// The present start was registered. With `disk` the disk is another to others, who know the old name. Durable on return:
    /// the node answers for something from now on.
    pub(crate) fn registered(
        &mut self,
        db: &Db,
        system: &Keyspace,
        disk: Option<u64>,
    ) -> ringwood_lsm::Result<()> {
        let present = self.token();
        let registered = Self {
            registered: present,
            drawn: vec![present],
            held: None,
            place: db.open_report().place,
            disk: disk.unwrap_or(self.disk),
            ..*self
        };
        registered.write_to(db, system)?;
        *self = registered;
        Ok(())
    }

    /// This disk is an older copy, though it knows the start that is registered: what it remembers of starts says nothing
    /// of what it holds. The present one gets a token that nobody knows. Durable on return.
    pub(crate) fn forget(
        &mut self,
        db: &Db,
        system: &Keyspace,
        random: &dyn Random,
    ) -> ringwood_lsm::Result<()> {
        let forgotten = Self {
            registered: 0,
            drawn: vec![random.next_u64()],
            disk: random.next_u64(),
            held: None,
            ..*self
        };
        forgotten.write_to(db, system)?;
        *self = forgotten;
        Ok(())
    }

    /// Tells this start from others of the node: each later one has a higher one.
    pub(crate) const fn generation(&self) -> u64 {
        self.generation
    }

    /// Names this disk to others.
    pub(crate) const fn disk(&self) -> u64 {
        self.disk
    }

    /// Whether it lacks a change that was on it before the last registered start was over.
    pub(crate) fn lacks(&self, change: u64) -> bool {
        self.held.is_some_and(|held| change > held)
    }

    /// The present one's.
    pub(crate) fn token(&self) -> u64 {
        *self.drawn.last().expect("a start has begun")
    }

    /// What may be registered for this disk, the likeliest first.
    pub(crate) fn earlier(&self) -> Vec<u64> {
        let others = self.drawn.iter().rev().skip(1).copied();
        let others = others.filter(|&one| one != self.registered);
        std::iter::once(self.registered).chain(others).collect()
    }

    fn write_to(&self, db: &Db, system: &Keyspace) -> ringwood_lsm::Result<()> {
        let mut batch = Batch::new().essential();
        batch.put(system.id(), KEY, &self.to_vec())?;
        db.write(&batch, Durability::Synced).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwood_env::SeededRandom;
    use ringwood_lsm::{KeyspaceOptions, Options};

    #[test]
    fn starts_1_and_2_a_start_knows_whatever_earlier_ones_registered() {
        let directory = tempfile::tempdir().unwrap();
        let db = Db::open(Options::new(directory.path())).unwrap();
        let system = db
            .create_keyspace("system", KeyspaceOptions::default())
            .unwrap();
        let random = SeededRandom::new(1);
        let begin_at = |now| Starts::begin(&db, &system, &random, now).unwrap();
        let begin = || begin_at(0);
        let mut first = begin();
        first.registered(&db, &system, None).unwrap();
        let (second, third) = (begin(), begin());
        assert_eq!([&first, &second, &third].map(Starts::generation), [1, 2, 3]);
        // The second one may have been registered without hearing of it.
        assert!(third.earlier().contains(&first.token()));
        assert!(third.earlier().contains(&second.token()));
        assert!(!third.earlier().contains(&third.token()));
        let mut fourth = begin();
        fourth.registered(&db, &system, None).unwrap();
        assert_eq!(begin().earlier(), [fourth.token()]);
        // A clock that is set back changes nothing.
        let generations = [9_000, 2_000, 60_000].map(|millis| begin_at(millis).generation());
        assert_eq!(generations, [9, 10, 60]);
    }
}
