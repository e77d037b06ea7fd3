//! The replica's write path for last-write-wins (LWW) namespaces.
//!
//! The origin replica assigns a version to a write and stores it (`mint`). The other replicas store
//! that version unless they hold a later one (`store`), and report which case applied. The
//! coordinator needs this to preserve real-time order (`models/CAUSALITY.md`, rules 1, 4, 15 and
//! 17). Quorums and the choice of replicas are in `eventual`.

use ringwood_env::UnixMillis;
use ringwood_lsm::{Batch, Durability, Found, ReadOptions, ReadTier, Ticket};
use ringwood_protocol::causality::{Answer, Delivery};
use ringwood_types::{Epoch, Hlc, NamespaceId, PartitionId, RecordHead, Version};

use super::garbage_forecast::Lifetime;
use super::partition_store::{Change, DeleteMode, PartitionStore, Write};
use super::replica_write::{
    EncodeStore, Rejection, ReplicatedVersion, StoreOutcome, check_epoch, is_near,
};
use super::stored_key::StoredKey;
use super::versioning::{PartitionGuard, group_versions};
use crate::coverage::sometimes;
use crate::error::NodeError;
use crate::injected_bugs::{Plant, is_planted};
use crate::namespace::Namespace;

impl PartitionStore {
    /// Assigns versions to one or more writes to one partition, and queues them in one log record.
    ///
    /// The timestamps are above `times.0` and at most `times.1`. Returns the last version, from
    /// which [`group_versions`] derives the others. A delete stores a tombstone.
    ///
    /// The record is always synced, whatever the namespace's durability. After a restart all local
    /// dots below the mark count as seen, so a version that was replicated and then lost here would
    /// never be repaired (rule 1, strict form).
    pub(crate) fn mint(
        &self,
        namespace: &Namespace,
        (writes, encode): (&[Write<'_>], EncodeStore<'_, Version>),
        epoch: Epoch,
        times: (Hlc, Hlc),
        now: UnixMillis,
        tier: ReadTier,
    ) -> Result<(Ticket, Version), Rejection> {
        let partition = writes.first().ok_or(Rejection::Malformed)?.partition;
        let mut guard = self.allocator.lock(&[partition]);
        // INVARIANT serve-1: checked under the partition lock, which an epoch change also takes.
        check_epoch(epoch, guard.replica_state(partition).epoch)?;
        namespace.check_alive()?;
        self.check_lag()?;
        for write in writes {
            self.admit_write(&mut guard, namespace, write, tier)?;
        }
        let last = self.assign_versions(&mut guard, namespace, writes, times, now, tier)?;
        guard.restrict_to_keys(writes.iter().map(|write| write.key));
        let versioned = || writes.iter().zip(group_versions(last, writes.len()));
        let mut batch = Batch::new();
        if writes
            .iter()
            .all(|write| matches!(write.change, Change::Delete))
        {
            batch = batch.allow_on_full_disk();
        }
        for (write, version) in versioned() {
            self.put_write(
                namespace,
                write,
                version,
                DeleteMode::LeaveTombstone,
                &mut batch,
            )?;
        }
        // Store the new dots in the clock, so that a rolled-back disk can be detected by comparison
        // with the peers' clocks.
        let dots = versioned().map(|(_, version)| version.dot);
        let known = guard.seen(partition).known().with(dots);
        known.write(&self.system, partition, &mut batch)?;
        let ticket =
            self.submit_minted(&mut guard, (partition, last), &mut batch, || encode(&last))?;
        let seen = guard.seen(partition);
        for (write, version) in versioned() {
            let key = StoredKey::new(namespace.id(), partition, write.key);
            seen.track(key.as_ref(), version, false, &ticket);
        }
        Ok((ticket, last))
    }

    /// Assigns versions that are later than all versions that `writes` replace, and returns the
    /// last.
    fn assign_versions(
        &self,
        guard: &mut PartitionGuard<'_>,
        namespace: &Namespace,
        writes: &[Write<'_>],
        (above, limit): (Hlc, Hlc),
        now: UnixMillis,
        tier: ReadTier,
    ) -> Result<Version, Rejection> {
        let partition = writes[0].partition;
        let mut held = Hlc::ZERO;
        // INVARIANT ahead-1.
        if guard.may_have_future_versions(now) && !is_planted(Plant::AheadIgnored) {
            for write in writes {
                held = held.max(self.latest_timestamp(
                    guard,
                    namespace,
                    (partition, write.key),
                    tier,
                )?);
            }
        }
        let floor = above.max(held);
        if let Err(skew) = guard.observe(floor, now) {
            // INVARIANT ahead-2: the timestamps of a group are consecutive, so one key's future
            // timestamp would spread to the other keys.
            if writes.len() > 1 || !is_near(floor, held, skew) {
                return Err(Rejection::Skew(skew));
            }
            if floor >= limit {
                return Err(Rejection::KeyAhead(floor));
            }
            sometimes!(MintedAhead);
            guard.observe_stored(floor.later(1), now);
        }
        let last = guard.versions(partition, writes.len(), now);
        match last.time.max(floor.later(1)) {
            time if time > limit => Err(Rejection::AboveLimit(time)),
            time => Ok(Version { time, ..last }),
        }
    }

    /// Stores one or more versions that another replica assigned together, in one log record.
    ///
    /// Skips versions that are already stored or superseded. Returns one answer for the whole
    /// group, as rule 17 defines it.
    ///
    /// The record is always synced, whatever the namespace's durability, because a replica must not
    /// lose a write that it has acknowledged (rule 22).
    pub(crate) fn store(
        &self,
        namespace: &Namespace,
        arrivals: &[ReplicatedVersion<'_>],
        epoch: Epoch,
        now: UnixMillis,
        tier: ReadTier,
    ) -> Result<StoreOutcome, Rejection> {
        let last = arrivals.last().ok_or(Rejection::Malformed)?;
        let partition = last.partition;
        let mut guard = self.lock_for_store(namespace, last, epoch, now, tier)?;
        guard.restrict_to_keys(arrivals.iter().map(|one| one.key));
        let is_latest = arrivals
            .iter()
            .all(|one| guard.is_above_max_timestamp(partition, one.key, one.version.time));
        let hybrid = guard.time();
        let seen = guard.seen(partition);
        let known = seen.known();
        let mut batch = Batch::new();
        let is_tombstone =
            |one: &ReplicatedVersion<'_>| RecordHead::is_tombstone_stored(one.record);
        if arrivals.iter().all(is_tombstone) {
            batch = batch.allow_on_full_disk();
        }
        let (mut answer, mut is_new, mut discarded) = (Answer::Held, false, 0);
        for arrival in arrivals {
            let version = arrival.version;
            if let Some(ticket) = seen.in_flight(version.dot) {
                return Ok(StoreOutcome::RetryAfter(ticket));
            }
            let key = StoredKey::new(namespace.id(), partition, arrival.key);
            // INVARIANT ceiling-1: a version above the bound wins regardless, so skip the read.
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
                continue; // a later write of the same group has replaced this one
            }
            // INVARIANT seen-1 and seen-2: a later in-flight write may still fail, so wait for its
            // outcome. A version that loses to the stored one, or beats all in-flight writes, need
            // not wait. One successful write therefore ends the wait, however many writes to the
            // key follow it.
            if newest < Some(version)
                && let Some(ticket) = seen.later_write(key.as_ref(), Some(version))
            {
                sometimes!(Overtaken);
                return Ok(StoreOutcome::RetryAfter(ticket));
            }
            let stored = known
                .clocks()
                .store_lww(newest, version, hybrid, Delivery::Message);
            answer = Answer::of_all([answer, stored.answer.ok_or(Rejection::Closed)?]);
            is_new |= stored.is_new;
            discarded += usize::from(stored.is_new && !stored.is_written);
            if stored.is_written {
                let record = &[arrival.record];
                batch.put_parts(self.data.id(), key.as_ref(), record, arrival.deadline)?;
                let len = key.as_ref().len() + arrival.record.len();
                namespace.count_bytes(len);
                let lifetime = Lifetime::of_record(is_tombstone(arrival), arrival.deadline);
                self.forecast(partition, len, lifetime);
            }
        }
        if !is_new {
            let mut batch = batch.allow_on_full_disk();
            // The version may have been stored without a sync, for example by anti-entropy. This
            // synced record follows it in the log and makes it durable.
            known.write(&self.system, partition, &mut batch)?;
            let ticket = guard.submit(&self.db, &mut batch, Durability::Synced)?;
            return Ok(StoreOutcome::Stored(ticket, answer));
        }
        let known = known.with(arrivals.iter().map(|arrival| arrival.version.dot));
        known.write(&self.system, partition, &mut batch)?;
        let ticket = guard.submit(&self.db, &mut batch, Durability::Synced)?;
        if discarded > 0 {
            self.discarded.add(discarded as u64);
        }
        let seen = guard.seen(partition);
        for arrival in arrivals {
            let key = StoredKey::new(namespace.id(), partition, arrival.key);
            seen.track(key.as_ref(), arrival.version, true, &ticket);
        }
        Ok(StoreOutcome::Stored(ticket, answer))
    }

    /// Returns the stored version of a key, even if it is a tombstone or has expired.
    pub(super) fn newest(
        &self,
        key: &StoredKey,
        partition: PartitionId,
        tier: ReadTier,
    ) -> Result<Option<Version>, NodeError> {
        let options = ReadOptions {
            tier,
            fill_cache: key.is_cacheable(),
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

    /// Returns the stored record of a key, even if it is a tombstone or has expired.
    pub(crate) fn record(
        &self,
        namespace: NamespaceId,
        partition: PartitionId,
        key: &[u8],
        tier: ReadTier,
    ) -> Result<Option<Found>, NodeError> {
        let key = StoredKey::new(namespace, partition, key);
        let options = ReadOptions {
            tier,
            fill_cache: key.is_cacheable(),
            show_expired: true,
            ..ReadOptions::default()
        };
        Ok(self.data.get_with(key.as_ref(), &options)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::Node;
    use crate::storage::{Change, ReplicaState};
    use crate::{DEFAULT_NAMESPACE, NodeConfig};
    use ringwood_types::{Dot, Incarnation};

    fn in_sync(epoch: u64, incarnation: Option<Incarnation>) -> ReplicaState {
        ReplicaState {
            epoch: Epoch::new(epoch),
            incarnation,
            is_in_sync: true,
            is_sole_replica: false,
        }
    }

    #[test]
    fn resumed_incarnation_never_reuses_a_dot() {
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
            let minted = store.mint(
                &namespace,
                (&[write], &|_| Vec::new()),
                epoch,
                times,
                now,
                ReadTier::Disk,
            );
            let (ticket, version) = minted.unwrap();
            ticket.wait().unwrap();
            version.dot
        };
        let node = open();
        let first = node.identity().incarnation;
        let begin = |node: &Node, incarnation| {
            let store = &node.shared.store;
            store
                .set_replica_state(partition, in_sync(1, Some(incarnation)))
                .unwrap();
        };
        begin(&node, first);
        let mut dots = vec![mint(&node)];
        begin(&node, Incarnation::new(2));
        dots.push(mint(&node));
        begin(&node, first); // an outdated view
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

    /// If the origin of the first write loses its disk, peers must still learn that it is here.
    #[test]
    fn seen_3_the_stored_clocks_cover_writes_that_shared_a_sync() {
        let directory = tempfile::tempdir().unwrap();
        let open = || Node::open(NodeConfig::new(directory.path())).unwrap();
        let (node, partition) = (open(), PartitionId::new(0));
        let namespace = node.namespace(DEFAULT_NAMESPACE).unwrap();
        let dots = [1, 2].map(|counter| Dot {
            incarnation: Incarnation::new(9),
            counter,
        });
        let store = |dot: Dot| {
            let (now, key) = (node.now(), dot.counter.to_be_bytes());
            let time = Hlc::at(now);
            let record = ringwood_types::Record::tombstone(Version { time, dot });
            let arrival = ReplicatedVersion::new(partition, &key, &record, None).unwrap();
            let (store, epoch) = (&node.shared.store, Epoch::default());
            store.store(&namespace, &[arrival], epoch, now, ReadTier::Disk)
        };
        for outcome in node.engine().submit_together(|| dots.map(store)) {
            let Ok(StoreOutcome::Stored(ticket, _)) = outcome else {
                panic!("{outcome:?}");
            };
            ticket.wait().unwrap();
        }
        node.close().unwrap();
        let known = open().shared.store.status(partition).known;
        assert!(!known.is_covered_by(&dots[1..].iter().copied().collect()));
        assert!(known.is_covered_by(&dots.into_iter().collect()));
    }

    /// serve-1 (3): a request may read the view before an epoch change and take the lock after it.
    #[test]
    fn writes_of_an_earlier_epoch_are_fenced() {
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
        let arrival = ReplicatedVersion::new(partition, b"key", &tombstone, None).unwrap();
        let writes = [Write {
            partition,
            key: b"key",
            change: Change::Delete,
            context: Hlc::ZERO,
        }];
        store
            .set_replica_state(partition, in_sync(5, None))
            .unwrap();
        let at = |epoch| {
            let (epoch, now) = (Epoch::new(epoch), node.now());
            let times = (Hlc::ZERO, Hlc::at(u64::MAX));
            let minted = store.mint(
                &namespace,
                (&writes, &|_| Vec::new()),
                epoch,
                times,
                now,
                ReadTier::Disk,
            );
            let stored = store.store(&namespace, &[arrival], epoch, now, ReadTier::Disk);
            let current = |not_taken| match not_taken {
                Rejection::Fenced(epoch) => Some(epoch),
                Rejection::UnknownEpoch => None,
                other => panic!("{other:?}"),
            };
            (
                minted.map(drop).map_err(current),
                stored.map(drop).map_err(current),
            )
        };
        let fenced = Err(Some(Epoch::new(5)));
        assert_eq!(at(4), (fenced, fenced));
        assert_eq!(
            at(6),
            (Err(None), Ok(())),
            "a coordinator may have a newer epoch"
        );
        assert_eq!(at(5), (Ok(()), Ok(())));
    }
}
