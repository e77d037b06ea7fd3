//! Writes as replicas hand them to each other, last write wins: minted here for others, or stored here as
//! others minted them (CAUSALITY rules 1, 4, 15 and 17).
//!
//! *Not here*: who may ask for that, in which epoch, and how many replicas are enough.

use std::cmp::Ordering;

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_lsm::{Batch, Durability, Found, ReadOptions, ReadTier, Ticket};
use ringwood_protocol::causality::{Answer, Way};
use ringwood_types::{
    Epoch, Hlc, NamespaceId, Object, PartitionId, RecordError, RecordHead, SkewTooLarge, Version,
};

use super::partition_store::{Change, Deletes, PartitionStore, Write};
use super::stored_key::StoredKey;
use super::versioning::{Minting, in_group};
use crate::coverage::sometimes;
use crate::error::NodeError;
use crate::injected_bugs::{Plant, is_planted};
use crate::namespace::Namespace;

/// One version of a key, as it is stored and as it travels.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arrival<'a> {
    pub(super) partition: PartitionId,
    pub(super) key: &'a [u8],
    pub(super) record: &'a [u8],
    pub(super) version: Version,
    pub(super) deadline: Option<UnixMillis>,
}

impl<'a> Arrival<'a> {
    /// # Errors
    /// [`RecordError`]: what travelled is no record.
    pub(crate) fn new(
        partition: PartitionId,
        key: &'a [u8],
        record: &'a [u8],
        deadline: Option<UnixMillis>,
    ) -> Result<Self, RecordError> {
        Ok(Self {
            partition,
            key,
            record,
            version: match Object::is_stored(record) {
                true => decode(record)?.latest().ok_or(RecordError::Object)?.version,
                false => RecordHead::decode(record)?.version,
            },
            deadline,
        })
    }

    /// All versions, where concurrent writes stay.
    pub(super) fn object(&self, partition: PartitionId) -> Result<Object, NodeError> {
        decode(self.record).map_err(|cause| NodeError::DamagedRecord { partition, cause })
    }
}

fn decode(record: &[u8]) -> Result<Object, RecordError> {
    Object::decode(&Bytes::copy_from_slice(record), None)
}

/// Whether a time that is too far ahead of the clock is not so of what its key holds.
fn is_near(time: Hlc, held: Hlc, skew: SkewTooLarge) -> bool {
    time.millis().saturating_sub(held.millis()) <= skew.limit_ms
}

/// Whether something may be minted that was asked for in `epoch`, `here` being that of the partition (`serve-1`).
pub(super) fn check_epoch(epoch: Epoch, here: Epoch) -> Result<(), NotTaken> {
    match epoch.cmp(&here) {
        Ordering::Less if is_planted(Plant::FenceIgnored) => Ok(()),
        Ordering::Less => Err(NotTaken::Fenced(here)),
        Ordering::Equal => Ok(()),
        Ordering::Greater => Err(NotTaken::Ahead),
    }
}

/// What becomes of an arrival.
#[derive(Debug)]
pub(crate) enum Arrived {
    /// The answer holds once the ticket completes.
    Stored(Ticket, Answer),
    /// What decides is under way itself: try again once this ticket is complete, whatever becomes of it.
    Behind(Ticket),
}

/// Why a version is not minted, or not taken. Nothing was done.
#[derive(Debug)]
pub(crate) enum NotTaken {
    /// It would be later than the limit: this is the time here.
    AboveLimit(Hlc),
    /// Its key has a version of this time, which is beyond the limit and this node's clock.
    KeyAhead(Hlc),
    /// Its time is too far ahead of this node's clock.
    Skew(SkewTooLarge),
    /// It was asked in an earlier epoch than the partition's here, which is this.
    Fenced(Epoch),
    /// It was asked in an epoch that is not known here yet.
    Ahead,
    /// This node does not do that for the partition.
    NoPart,
    /// It was for another stint of this node, or comes too late.
    Void,
    /// Its sender has purged what was not seen here: all that it holds is needed.
    Purged,
    /// It is nothing that a node sends.
    Malformed,
    /// It comes with whole partitions only, or never: its incarnation is closed, or all had seen it before this
    /// node joined them (CAUSALITY rule 14, and `Clocks::begin`).
    Closed,
    /// The key has too many versions that do not know of each other, or too long ones; or its context names too many.
    TooManyVersions,
    /// What was counted here of the key would be beyond 64 bits.
    Overflow,
    /// As any write or read.
    Node(NodeError),
}

impl<E: Into<NodeError>> From<E> for NotTaken {
    fn from(error: E) -> Self {
        Self::Node(error.into())
    }
}

impl PartitionStore {
    /// Gives writes to one partition, at least one, their versions, above the first of `times` and not above the second,
    /// and queues them together for the log. Answers the last version: [`in_group`] gives the others. A delete
    /// leaves a tombstone.
    ///
    /// It is synced, whatever its namespace wants: what lies below the mark counts as seen at a start, so
    /// what has left its minter must not get lost there, or it would never be taken back (rule 1, strict).
    pub(crate) fn mint(
        &self,
        namespace: &Namespace,
        writes: &[Write<'_>],
        epoch: Epoch,
        times: (Hlc, Hlc),
        now: UnixMillis,
        tier: ReadTier,
    ) -> Result<(Ticket, Version), NotTaken> {
        let partition = writes.first().ok_or(NotTaken::Malformed)?.partition;
        let mut minting = self.mint.lock(&[partition]);
        // INVARIANT serve-1: under the lock, which whoever enters another epoch takes.
        check_epoch(epoch, minting.stint(partition).epoch)?;
        namespace.check_alive()?;
        let last = self.name(&mut minting, namespace, writes, times, now, tier)?;
        minting.confine_to(writes.iter().map(|write| write.key));
        let versioned = || writes.iter().zip(in_group(last, writes.len()));
        let mut batch = Batch::new();
        if writes
            .iter()
            .all(|write| matches!(write.change, Change::Delete))
        {
            batch = batch.essential();
        }
        for (write, version) in versioned() {
            self.put_write(
                namespace,
                write,
                version,
                Deletes::LeaveTombstone,
                &mut batch,
            )?;
        }
        // With their own dots: so a disk that is put back shows by what others have of it.
        let dots = versioned().map(|(_, version)| version.dot);
        let known = minting.seen(partition).known().with(dots);
        known.write(&self.system, partition, &mut batch)?;
        let ticket = minting.submit(&self.db, &mut batch, Durability::Synced)?;
        let seen = minting.seen(partition);
        for (write, version) in versioned() {
            let key = StoredKey::new(namespace.id(), partition, write.key);
            seen.queue(key.as_ref(), version, false, &ticket);
        }
        Ok((ticket, last))
    }

    /// The last of the versions for `writes`, later than all that they replace.
    fn name(
        &self,
        minting: &mut Minting<'_>,
        namespace: &Namespace,
        writes: &[Write<'_>],
        (above, limit): (Hlc, Hlc),
        now: UnixMillis,
        tier: ReadTier,
    ) -> Result<Version, NotTaken> {
        let partition = writes[0].partition;
        let mut held = Hlc::ZERO;
        // INVARIANT ahead-1.
        if minting.may_hold_later(now) && !is_planted(Plant::AheadIgnored) {
            for write in writes {
                held =
                    held.max(self.time_held(minting, namespace, (partition, write.key), tier)?);
            }
        }
        let floor = above.max(held);
        if let Err(skew) = minting.observe(floor, now) {
            // INVARIANT ahead-2: the times of a group are in a row.
            if writes.len() > 1 || !is_near(floor, held, skew) {
                return Err(NotTaken::Skew(skew));
            }
            if floor >= limit {
                return Err(NotTaken::KeyAhead(floor));
            }
            sometimes!(MintedAhead);
            minting.hold(floor.later(1), now);
        }
        let last = minting.versions(partition, writes.len(), now);
        match last.time.max(floor.later(1)) {
            time if time > limit => Err(NotTaken::AboveLimit(time)),
            time => Ok(Version { time, ..last }),
        }
    }

    /// The latest time of a key whose partition is locked, with what is under way to it.
    fn time_held(
        &self,
        minting: &mut Minting<'_>,
        namespace: &Namespace,
        (partition, key): (PartitionId, &[u8]),
        tier: ReadTier,
    ) -> Result<Hlc, NodeError> {
        let key = StoredKey::new(namespace.id(), partition, key);
        // ORDER: what is no longer under way is visible.
        let under_way = minting.seen(partition).latest(key.as_ref());
        let stored = self.object(&key, partition, tier)?;
        let latest = under_way.max(stored.latest().map(|one| one.version));
        Ok(latest.map_or(Hlc::ZERO, |version| version.time))
    }

    /// Stores what another replica minted together, at least one write, all of it in one record: but for what is
    /// here already, and where something later is. Answers what rule 17 asks, for all of it.
    ///
    /// It is synced, whatever its namespace wants: who forgot what it has acknowledged could not be a replica any more
    /// (rule 22).
    pub(crate) fn store(
        &self,
        namespace: &Namespace,
        arrivals: &[Arrival<'_>],
        epoch: Epoch,
        now: UnixMillis,
        tier: ReadTier,
    ) -> Result<Arrived, NotTaken> {
        let last = arrivals.last().ok_or(NotTaken::Malformed)?;
        let partition = last.partition;
        let mut minting = self.lock_for(namespace, last, epoch, now, tier)?;
        minting.confine_to(arrivals.iter().map(|one| one.key));
        let is_latest = arrivals
            .iter()
            .all(|one| minting.is_above_ceiling(partition, one.key, one.version.time));
        let hybrid = minting.time();
        let seen = minting.seen(partition);
        let known = seen.known();
        let mut batch = Batch::new();
        let is_tombstone = |one: &Arrival<'_>| RecordHead::is_tombstone_stored(one.record);
        if arrivals.iter().all(is_tombstone) {
            batch = batch.essential();
        }
        let (mut answer, mut is_new, mut discarded) = (Answer::Held, false, 0);
        for arrival in arrivals {
            let version = arrival.version;
            if let Some(ticket) = seen.under_way(version.dot) {
                return Ok(Arrived::Behind(ticket));
            }
            let key = StoredKey::new(namespace.id(), partition, arrival.key);
            // INVARIANT ceiling-1: whether an older version is held or none makes no difference.
            let newest = match is_latest {
                true => None,
                false => self.newest(&key, partition, tier)?,
            };
            let is_later_one = |Version { dot, .. }| {
                dot.incarnation == version.dot.incarnation
                    && version.dot.counter < dot.counter
                    && dot.counter <= last.version.dot.counter
            };
            if newest.is_some_and(is_later_one) {
                continue; // one of them has replaced it: it has nothing in its way
            }
            // INVARIANT seen-2, and seen-1: what is under way may fail, and then has beaten nothing. What is
            // beaten already, or beats all of it, need not wait: so one success ends the waiting, however many
            // writes of the key come behind it.
            if newest < Some(version)
                && let Some(ticket) = seen.above(key.as_ref(), Some(version))
            {
                sometimes!(Overtaken);
                return Ok(Arrived::Behind(ticket));
            }
            let stored = known
                .clocks()
                .store_lww(newest, version, hybrid, Way::Message);
            answer = Answer::of_all([answer, stored.answer.ok_or(NotTaken::Closed)?]);
            is_new |= stored.is_new;
            discarded += usize::from(stored.is_new && !stored.is_written);
            if stored.is_written {
                let record = &[arrival.record];
                batch.put_parts(self.data.id(), key.as_ref(), record, arrival.deadline)?;
                namespace.count_bytes(key.as_ref().len() + arrival.record.len());
            }
        }
        if !is_new {
            let mut batch = batch.essential();
            // It may have come with less, as a repair brings it: what is synced now has it before it in the log.
            known.write(&self.system, partition, &mut batch)?;
            let ticket = minting.submit(&self.db, &mut batch, Durability::Synced)?;
            return Ok(Arrived::Stored(ticket, answer));
        }
        let known = known.with(arrivals.iter().map(|arrival| arrival.version.dot));
        known.write(&self.system, partition, &mut batch)?;
        let ticket = minting.submit(&self.db, &mut batch, Durability::Synced)?;
        if discarded > 0 {
            self.discarded.add(discarded as u64);
        }
        let seen = minting.seen(partition);
        for arrival in arrivals {
            let key = StoredKey::new(namespace.id(), partition, arrival.key);
            seen.queue(key.as_ref(), arrival.version, true, &ticket);
        }
        Ok(Arrived::Stored(ticket, answer))
    }

    /// Has the partition of what another replica minted, if it is still taken in `epoch`.
    pub(super) fn lock_for(
        &self,
        namespace: &Namespace,
        arrival: &Arrival<'_>,
        epoch: Epoch,
        now: UnixMillis,
        tier: ReadTier,
    ) -> Result<Minting<'_>, NotTaken> {
        let partition = arrival.partition;
        let mut minting = self.mint.lock(&[partition]);
        // INVARIANT serve-1, as above.
        let here = minting.stint(partition).epoch;
        if epoch < here && !is_planted(Plant::FenceIgnored) {
            return Err(NotTaken::Fenced(here));
        }
        minting.expect(partition, epoch);
        namespace.check_alive()?;
        let time = arrival.version.time;
        if let Err(skew) = minting.observe(time, now) {
            // INVARIANT ahead-2.
            let held = self.time_held(&mut minting, namespace, (partition, arrival.key), tier)?;
            // A read brings back what was purged here.
            let seen = minting.seen(partition).known().clocks().seen();
            if !is_near(time, held, skew) && !seen.covers(arrival.version.dot) {
                return Err(NotTaken::Skew(skew));
            }
            minting.hold(time, now);
        }
        Ok(minting)
    }

    /// The version of a key that is stored, a tombstone's and an expired one's too.
    pub(super) fn newest(
        &self,
        key: &StoredKey,
        partition: PartitionId,
        tier: ReadTier,
    ) -> Result<Option<Version>, NodeError> {
        let options = ReadOptions {
            tier,
            show_expired: true,
            ..ReadOptions::default()
        };
        let Some(found) = self.data.get_with(key.as_ref(), &options)? else {
            return Ok(None);
        };
        let head = RecordHead::decode(&found.value)
            .map_err(|cause| NodeError::DamagedRecord { partition, cause })?;
        Ok(Some(head.version))
    }

    /// A key as it is stored, a tombstone and what has expired too.
    pub(crate) fn record(
        &self,
        namespace: NamespaceId,
        partition: PartitionId,
        key: &[u8],
        tier: ReadTier,
    ) -> Result<Option<Found>, NodeError> {
        let options = ReadOptions {
            tier,
            show_expired: true,
            ..ReadOptions::default()
        };
        let key = StoredKey::new(namespace, partition, key);
        Ok(self.data.get_with(key.as_ref(), &options)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::Node;
    use crate::storage::{Change, Stint};
    use crate::{DEFAULT_NAMESPACE, NodeConfig};
    use ringwood_types::{Dot, Incarnation};

    fn whole(epoch: u64, incarnation: Option<Incarnation>) -> Stint {
        Stint {
            epoch: Epoch::new(epoch),
            incarnation,
            is_whole: true,
            is_alone: false,
        }
    }

    #[test]
    fn a_stint_that_has_ended_gives_no_dot_twice() {
        let directory = tempfile::tempdir().unwrap();
        let open = || Node::open(NodeConfig::new(directory.path())).unwrap();
        let partition = PartitionId::new(0);
        let mint = |node: &Node| -> Dot {
            let namespace = node.namespace(DEFAULT_NAMESPACE).unwrap();
            let write = Write {
                partition,
                key: b"key",
                change: Change::Delete,
                context: Hlc::ZERO,
            };
            let (now, times) = (node.now(), (Hlc::ZERO, Hlc::at(u64::MAX)));
            let store = &node.shared.store;
            let epoch = Epoch::new(1);
            let minted = store.mint(&namespace, &[write], epoch, times, now, ReadTier::Disk);
            let (ticket, version) = minted.unwrap();
            ticket.wait().unwrap();
            version.dot
        };
        let node = open();
        let first = node.identity().incarnation;
        let begin = |node: &Node, incarnation| {
            let store = &node.shared.store;
            store.enter(partition, whole(1, Some(incarnation))).unwrap();
        };
        begin(&node, first);
        let mut dots = vec![mint(&node)];
        begin(&node, Incarnation::new(2));
        dots.push(mint(&node));
        begin(&node, first); // a view that is behind
        dots.push(mint(&node));
        node.close().unwrap();
        let node = open();
        begin(&node, Incarnation::new(2));
        dots.push(mint(&node));
        let all = dots.len();
        dots.sort_unstable();
        dots.dedup();
        assert_eq!(dots.len(), all, "{dots:?}");
    }

    /// serve-1 (3): a request that looked at the view before it changed comes to the lock behind it.
    #[test]
    fn nothing_is_done_for_an_earlier_epoch_once_another_was_entered() {
        let directory = tempfile::tempdir().unwrap();
        let node = Node::open(NodeConfig::new(directory.path())).unwrap();
        let (store, partition) = (&node.shared.store, PartitionId::new(0));
        let namespace = node.namespace(DEFAULT_NAMESPACE).unwrap();
        let tombstone = ringwood_types::Record::tombstone(Version {
            time: Hlc::at(node.now()),
            dot: Dot {
                incarnation: Incarnation::new(9),
                counter: 1,
            },
        });
        let arrival = Arrival::new(partition, b"key", &tombstone, None).unwrap();
        let writes = [Write {
            partition,
            key: b"key",
            change: Change::Delete,
            context: Hlc::ZERO,
        }];
        store.enter(partition, whole(5, None)).unwrap();
        let at = |epoch| {
            let (epoch, now) = (Epoch::new(epoch), node.now());
            let times = (Hlc::ZERO, Hlc::at(u64::MAX));
            let minted = store.mint(&namespace, &writes, epoch, times, now, ReadTier::Disk);
            let stored = store.store(&namespace, &[arrival], epoch, now, ReadTier::Disk);
            let here = |not_taken| match not_taken {
                NotTaken::Fenced(epoch) => Some(epoch),
                NotTaken::Ahead => None,
                other => panic!("{other:?}"),
            };
            (
                minted.map(drop).map_err(here),
                stored.map(drop).map_err(here),
            )
        };
        let fenced = Err(Some(Epoch::new(5)));
        assert_eq!(at(4), (fenced, fenced));
        assert_eq!(at(6), (Err(None), Ok(())), "others may know more");
        assert_eq!(at(5), (Ok(()), Ok(())));
    }
}
