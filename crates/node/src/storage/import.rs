//! What another replica has of many keys, applied here while others write to them (CAUSALITY rules 8 and 9).
//!
//! # Invariants
//! - `compare-1` (9): a key is written or removed only if nothing is under way to it that wins (`seen-2`).
//! - `compare-2` (14): nothing is applied that was asked for in an earlier epoch. Its source may be gone by now, and what
//!   it minted be settled.
//!
//! *Not here*: which keys these are, and when the clocks are merged (`run`).

use std::mem;
use std::sync::Arc;

use ringwood_env::UnixMillis;
use ringwood_lsm::{Batch, Durability, ReadOptions, ReadTier, Ticket};
use ringwood_protocol::causality::{Received, Session};
use ringwood_types::{Dot, Epoch, Version};

use super::lww::{Arrival, NotTaken};
use super::partition_store::PartitionStore;
use super::seen_clock::Seen;
use super::stored_key::StoredKey;
use super::stream_session::Run;
use crate::coverage::sometimes;
use crate::error::NodeError;
use crate::namespace::Namespace;

/// Keys that are applied in one record: whoever writes to the partition waits so long.
const KEYS_AT_ONCE: usize = 256;
/// Bytes after which a record ends too.
const LEN_AT_ONCE: usize = 256 << 10;

/// What another replica has of a key, or that it has nothing.
pub(crate) struct Comparison<'a> {
    pub(crate) namespace: Arc<Namespace>,
    pub(crate) key: StoredKey,
    pub(crate) arrival: Option<Arrival<'a>>,
}

/// Applies comparisons, many in a record.
pub(crate) struct Comparing<'a> {
    store: &'a PartitionStore,
    run: &'a Run,
    /// Of the page that they are of.
    session: &'a Session,
    /// In which it was asked for.
    epoch: Epoch,
    now: UnixMillis,
    open: Vec<Comparison<'a>>,
    open_len: usize,
}

/// What becomes of some keys.
#[derive(Default)]
struct Changes {
    batch: Batch,
    written: Vec<(StoredKey, Version)>,
    /// A write that others have to wait for.
    in_the_way: Option<Ticket>,
}

impl<'a> Comparing<'a> {
    pub(crate) fn new(
        store: &'a PartitionStore,
        run: &'a Run,
        session: &'a Session,
        epoch: Epoch,
        now: UnixMillis,
    ) -> Self {
        Self {
            store,
            run,
            session,
            epoch,
            now,
            open: Vec::new(),
            open_len: 0,
        }
    }

    /// Adds one, and applies them where they are enough for a record. Waits for the disk.
    pub(crate) fn add(&mut self, one: Comparison<'a>) -> Result<(), NotTaken> {
        self.open_len += one.arrival.map_or(0, |arrival| arrival.record.len());
        self.open.push(one);
        match self.open.len() >= KEYS_AT_ONCE || self.open_len >= LEN_AT_ONCE {
            true => self.apply(),
            false => Ok(()),
        }
    }

    /// Applies what was added. All of it is visible on return. Waits for the disk.
    pub(crate) fn apply(&mut self) -> Result<(), NotTaken> {
        while !self.open.is_empty() {
            self.apply_some()?;
        }
        self.open_len = 0;
        Ok(())
    }

    /// Applies those that need not wait for a write that is under way, and waits for it.
    fn apply_some(&mut self) -> Result<(), NotTaken> {
        let Self {
            store,
            run,
            session,
            ..
        } = *self;
        let keys: Vec<&[u8]> = self.open.iter().map(|one| one.key.as_ref()).collect();
        // Blocks are in memory before the lock is taken: nobody waits for the disk with us.
        store.data.multi_get(&keys, &ReadOptions::default());
        let mut minting = store.mint.lock(&[run.partition]);
        let stint = minting.stint(run.partition);
        // INVARIANT compare-2: under the lock, which whoever enters another epoch takes.
        if stint.incarnation != Some(session.destination) || stint.epoch != self.epoch {
            return Err(NotTaken::Void);
        }
        minting
            .observe(session.hybrid, self.now)
            .map_err(NotTaken::Skew)?;
        let seen = minting.seen(run.partition);
        let mut changes = Changes::default();
        for one in mem::take(&mut self.open) {
            self.open.extend(self.decide(seen, one, &mut changes)?);
        }
        let Changes {
            mut batch,
            written,
            in_the_way,
        } = changes;
        if batch.is_empty() {
            drop(minting);
            // Whatever becomes of it: then it is looked at again.
            in_the_way.map(|ticket| store.db.finish(ticket));
            return Ok(());
        }
        // What the run's clock covers is in ours at its end. INVARIANT seen-3: until then it is in that of what was
        // taken, unless someone has taken stock since.
        let taken = seen.known().taken().clone();
        let is_noted = |dot: Dot| !(run.seen.covers(dot) && taken.covers(dot));
        let dots = written.iter().map(|(_, version)| version.dot);
        let known = seen.known().with(dots.filter(|&dot| is_noted(dot)));
        known.write(&store.system, run.partition, &mut batch)?;
        // INVARIANT ahead-1: the source's time may be before what it holds.
        for (_, version) in &written {
            minting.hold(version.time, self.now);
        }
        let ticket = minting.submit(&store.db, &mut batch, Durability::Buffered)?;
        let seen = minting.seen(run.partition);
        for (key, version) in written {
            seen.queue(key.as_ref(), version, is_noted(version.dot), &ticket);
        }
        drop(minting);
        store.db.finish(ticket)?; // whatever was in the way went before
        Ok(())
    }

    /// Adds what becomes of a key to `changes`, or gives it back where it has to wait.
    fn decide(
        &self,
        seen: &Seen,
        one: Comparison<'a>,
        changes: &mut Changes,
    ) -> Result<Option<Comparison<'a>>, NodeError> {
        let store = self.store;
        // INVARIANT catalog-2. What was dropped is missing on purpose.
        match one.namespace.check_alive() {
            Err(NodeError::NoSuchNamespace { .. }) => return Ok(None),
            alive => alive?,
        }
        if one.namespace.policy().conflicts.keeps_siblings() {
            return self.decide_object(seen, one, changes);
        }
        let held = store.newest(&one.key, self.run.partition, ReadTier::Disk)?;
        let version = one.arrival.map(|arrival| arrival.version);
        let clocks = seen.known().clocks();
        let arrival = match clocks.receive_lww(self.session, held, version) {
            Received::Stays => return Ok(None),
            Received::Written => one.arrival,
            Received::Removed => {
                sometimes!(RemovedByAbsence);
                None
            }
        };
        let (key, version) = (one.key.as_ref(), arrival.map(|arrival| arrival.version));
        // INVARIANT compare-1.
        if let Some(ticket) = seen.above(key, version) {
            sometimes!(PageBehindWrite);
            changes.in_the_way = Some(ticket);
            return Ok(Some(one));
        }
        match arrival {
            Some(arrival) => {
                let record = &[arrival.record];
                let batch = &mut changes.batch;
                batch.put_parts(store.data.id(), key, record, arrival.deadline)?;
                changes.written.push((one.key, arrival.version));
            }
            None => changes.batch.delete(store.data.id(), key)?,
        }
        Ok(None)
    }

    /// The same where concurrent writes all stay.
    fn decide_object(
        &self,
        seen: &Seen,
        one: Comparison<'a>,
        changes: &mut Changes,
    ) -> Result<Option<Comparison<'a>>, NodeError> {
        // INVARIANT siblings-1.
        if let Some(ticket) = seen.above(one.key.as_ref(), None) {
            changes.in_the_way = Some(ticket);
            return Ok(Some(one));
        }
        let written = self.store.receive_object(
            &one.key,
            seen,
            self.session,
            one.arrival,
            self.run.partition,
            &mut changes.batch,
        )?;
        let written = written.into_iter().flatten();
        let written = written.map(|version| (one.key.clone(), version));
        changes.written.extend(written);
        Ok(None)
    }
}
