//! Converts the outcome of a quorum read or write into the client's reply or error, and updates the
//! node's statistics.

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_lsm::Slice;
use ringwood_protocol::causality::mint::SIBLINGS_MAX;
use ringwood_protocol::intents::OwnerlessFailure;
use ringwood_protocol::quorum::{Failure, Nodes, RegionId, ReplicaSet, read, write};
use ringwood_types::{
    CausalHistory, ContextToken, Kind, NodeId, Object, RecordError, Sibling, Version,
};

use super::Context;
use crate::error::{NodeError, Outcome, QuorumError, QuorumFailure};
use crate::eventual::coordinator::{KeyState, QuorumRead, QuorumWrite, Writes, doubts};
use crate::eventual::replica::{Payload, ReplicaRecord};
use crate::request::siblings::entries;
use crate::request::{KeyReply, Reply, context_token};
use crate::storage::ReplicaAcks;
use crate::storage::{CounterRead, Entry, Written, group_versions};

impl Context {
    /// Builds the reply to a read. If the read precedes a sloppy write, `obstacle` is the reason why
    /// that write cannot become an intent.
    pub(super) fn read_reply(
        &self,
        read: &QuorumRead,
        outcome: read::Outcome<KeyState>,
        obstacle: Option<OwnerlessFailure>,
    ) -> Result<Reply, NodeError> {
        if obstacle.is_none() {
            if matches!(outcome, read::Outcome::Refused { .. }) {
                doubts::check_failed(&self.node, &self.namespace, read.failures(), |keys| {
                    keys.partition == self.partition && keys.contains(read.key())
                })?;
            }
            self.check_doubts(read)?;
        }
        match outcome {
            read::Outcome::Read { state, answered } => {
                let answered = self.acks(answered, read.replicas());
                let reply = match (state.latest(), state.object()) {
                    (Some((version, found)), _) => self.entry(version, found, answered)?,
                    (None, Some(object)) => {
                        self.siblings(read.key(), object, self.node.expiry_time(), &answered)
                    }
                    (None, None) => KeyReply::Missing {
                        context: None,
                        answered,
                    },
                };
                Ok(Reply::Key(reply))
            }
            read::Outcome::Refused { why, answered, .. } => {
                let why = obstacle.map_or(QuorumFailure::Read(why), QuorumFailure::Ownerless);
                let counts = (answered, read.replicas().read_set_len());
                let causes = (read.failures(), read.short_regions());
                Err(self.error(why, Outcome::NotApplied, counts, causes))
            }
        }
    }

    /// Builds the reply to a change of a TTL whose read has found no value.
    pub(super) fn missing(&self, answered: Nodes, read: &QuorumRead) -> Reply {
        Reply::Key(KeyReply::Missing {
            context: None,
            answered: self.acks(answered, read.replicas()),
        })
    }

    /// Builds the reply for the newest version. A tombstone or an expired value is reported as
    /// missing.
    fn entry(
        &self,
        version: Version,
        found: &ReplicaRecord,
        answered: ReplicaAcks,
    ) -> Result<KeyReply, NodeError> {
        let (namespace, partition) = (self.namespace.id(), self.partition);
        let is_expired = found
            .deadline
            .is_some_and(|deadline| deadline <= self.node.expiry_time());
        let record = Slice::from_owner(found.record.clone());
        let entry = Entry::decode((namespace, partition), record, found.deadline)
            .map_err(|cause| NodeError::DamagedRecord { partition, cause })?;
        Ok(match entry.filter(|_| !is_expired) {
            Some(entry) => {
                self.node.shared.counters.keys_found.add(1);
                KeyReply::Entry(entry.answered_by(answered))
            }
            None => KeyReply::Missing {
                context: Some(ContextToken::new(namespace, partition, version.time)),
                answered,
            },
        })
    }

    fn siblings(
        &self,
        key: &Bytes,
        object: &Object,
        now: UnixMillis,
        answered: &ReplicaAcks,
    ) -> KeyReply {
        let (node, location) = (&self.node, (&*self.namespace, self.partition));
        let secret = &node.identity().secret;
        let (context, mut entries) = entries(secret, location, key, object, now);
        for entry in &mut entries {
            *entry = entry.clone().answered_by(answered.clone());
        }
        let counters = &self.node.shared.counters;
        match entries.len() {
            0 => KeyReply::Missing {
                context: Some(context),
                answered: answered.clone(),
            },
            1 => {
                counters.keys_found.add(1);
                KeyReply::Entry(entries.remove(0))
            }
            _ => {
                counters.keys_found.add(1);
                counters.siblings_found.add(1);
                KeyReply::Siblings(entries)
            }
        }
    }

    /// Builds the reply to a multi-value write. `object` holds all of the origin replica's versions
    /// of the key, including the new `version`.
    fn multi_value_reply(
        &self,
        key: &Bytes,
        version: Version,
        object: &Bytes,
        counter_before: Option<&CounterRead>,
        answered: ReplicaAcks,
    ) -> Result<KeyReply, NodeError> {
        let partition = self.partition;
        let damaged = |cause| NodeError::DamagedRecord { partition, cause };
        let object = Object::decode(object, None).map_err(damaged)?;
        if let Some(before) = counter_before {
            let mut all = before.versions.clone();
            all.join(&object);
            // The reply counts the increment even if its window has ended meanwhile.
            return Ok(self.siblings(key, &all, before.time, &answered));
        }
        self.warn_if_many_siblings(key, object.siblings().len());
        let written = object.get(version.dot);
        let written = written.ok_or(damaged(RecordError::Object))?;
        let context = object.context_of(version.dot).unwrap_or_default();
        Ok(self.sibling_reply(key, (written, version), context, answered))
    }

    /// Builds the reply to the put or the delete of a sibling.
    pub(super) fn sibling_reply(
        &self,
        key: &[u8],
        (written, version): (&Sibling, Version),
        context: CausalHistory,
        answered: ReplicaAcks,
    ) -> KeyReply {
        let (secret, partition) = (&self.node.identity().secret, self.partition);
        let context = context_token::issue(secret, &self.namespace, partition, key, context);
        match written.kind {
            Kind::Tombstone => KeyReply::Deleted {
                version,
                context,
                answered,
            },
            Kind::Live | Kind::Counted => KeyReply::Stored {
                version,
                context,
                deadline: written.deadline,
                answered,
            },
        }
    }

    /// Builds the reply to a write.
    pub(super) fn write_reply(
        &self,
        write: &QuorumWrite,
        counter_before: Option<&CounterRead>,
        outcome: write::Outcome,
    ) -> Result<Reply, NodeError> {
        if write.was_reversioned() {
            self.node.shared.counters.writes_minted_again.add(1);
        }
        let (why, outcome, copies) = match outcome {
            write::Outcome::Applied { version, copies } => {
                let answered = self
                    .acks(copies.nodes, write.replicas())
                    .with_hints(copies.hints);
                return self.applied_reply(write.writes(), version, counter_before, answered);
            }
            write::Outcome::NotApplied { why } => (why, Outcome::NotApplied, Nodes::default()),
            write::Outcome::Unknown { why, copies } => (why, Outcome::Unknown, copies.nodes),
        };
        self.node.shared.counters.writes_failed.add(1);
        let counts = write.replicas().coverage(copies.as_slice());
        let why = match (why, self.obstacle_of(write)) {
            (write::WriteFailure::NobodyMints, Some(why)) => QuorumFailure::Ownerless(why),
            _ => QuorumFailure::Write(why),
        };
        Err(self.error(
            why,
            outcome,
            counts,
            (write.failures(), write.short_regions()),
        ))
    }

    /// Builds the reply to `writes`, the last of which was acknowledged with `version`.
    pub(super) fn applied_reply(
        &self,
        writes: &Writes,
        version: Version,
        counter_before: Option<&CounterRead>,
        answered: ReplicaAcks,
    ) -> Result<Reply, NodeError> {
        let location = (self.namespace.id(), self.partition);
        let reply = |payload: &Payload, version| {
            KeyReply::of_write(location, &payload.written(version), answered.clone())
        };
        Ok(match writes {
            Writes::Key(_, payload) => Reply::Key(reply(payload, version)),
            Writes::MultiValue { key, object, .. } => Reply::Key(self.multi_value_reply(
                key,
                version,
                object,
                counter_before,
                answered,
            )?),
            Writes::Extension { record, .. } if Object::is_stored_empty(record) => {
                let context = None;
                Reply::Key(KeyReply::Missing { context, answered })
            }
            Writes::Extension { key, record, .. } if Object::is_stored(record) => {
                Reply::Key(self.multi_value_reply(key, version, record, None, answered)?)
            }
            Writes::Extension { expiry, .. } => {
                let deadline = expiry.deadline;
                let written = Written::Put { version, deadline };
                Reply::Key(KeyReply::of_write(location, &written, answered))
            }
            Writes::Group(writes) => {
                let writes = writes.iter().zip(group_versions(version, writes.len()));
                let replies = writes.map(|((_, payload), version)| Ok(reply(payload, version)));
                Reply::Batch(replies.collect())
            }
        })
    }

    /// Warns about a key that approaches the sibling limit. The warnings back off exponentially.
    fn warn_if_many_siblings(&self, key: &[u8], values: usize) {
        if values <= SIBLINGS_MAX / 4 {
            return;
        }
        let crowded = &self.node.shared.counters.siblings_crowded;
        crowded.add(1);
        if crowded.get().is_power_of_two() {
            tracing::warn!(
                namespace = %self.namespace.name(), key = %key.escape_ascii(), values, limit = SIBLINGS_MAX,
                "a key has many siblings and is approaching the limit; read it and write with the returned context to merge them"
            );
        }
    }

    fn acks(&self, nodes: Nodes, replicas: &ReplicaSet) -> ReplicaAcks {
        let view = self.node.shared.view.load();
        let name = |id| match view.as_ref().and_then(|view| view.node(id)) {
            Some(known) => known.name.as_str().into(),
            None => self.node.placement().name_of(id).into(),
        };
        ReplicaAcks::of_nodes(nodes.as_slice(), replicas.nodes().len(), name)
    }

    pub(super) fn error(
        &self,
        why: QuorumFailure,
        outcome: Outcome,
        (answered, of): (usize, usize),
        (failures, regions): (
            impl Iterator<Item = (NodeId, Failure)>,
            impl Iterator<Item = RegionId>,
        ),
    ) -> NodeError {
        // Replicas refuse the requests that are in flight when their namespace is dropped.
        if outcome == Outcome::NotApplied
            && let Err(dropped) = self.namespace.check_alive()
        {
            return dropped;
        }
        let failures: Vec<_> = failures.collect();
        // Replicas also refuse the writes of an ended term.
        if outcome == Outcome::NotApplied
            && !matches!(why, QuorumFailure::Read(_))
            && let Err(ended) = self.namespace.check_latest_term()
        {
            return ended;
        }
        let is_sibling_limit =
            |(_, failure): &(NodeId, Failure)| *failure == Failure::TooManyVersions;
        if outcome == Outcome::NotApplied && failures.iter().any(is_sibling_limit) {
            self.node.shared.counters.siblings_refused.add(1);
            return NodeError::TooManySiblings;
        }
        let is_lag_limit = |(_, failure): &(NodeId, Failure)| *failure == Failure::RegionLagging;
        if outcome == Outcome::NotApplied && failures.iter().any(is_lag_limit) {
            let regions = self.node.placement().lagging_regions().join(" or ").into();
            return NodeError::RegionLagging { regions };
        }
        // Report an overflow only if every failure is one: an unreachable replica might have been
        // able to apply the increment.
        let is_overflow = |(_, failure): &(NodeId, Failure)| *failure == Failure::Overflow;
        if outcome == Outcome::NotApplied
            && !failures.is_empty()
            && failures.iter().all(is_overflow)
        {
            return NodeError::CounterOverflow;
        }
        let failures = failures.into_iter();
        let failures =
            failures.map(|(node, failure)| (self.node.placement().name_of(node), failure));
        self.node.shared.counters.quorum_failures.add(why);
        NodeError::Replicas(Box::new(QuorumError {
            why,
            outcome,
            answered,
            of,
            failures: failures.collect(),
            regions: self.node.placement().region_names(regions),
        }))
    }
}
