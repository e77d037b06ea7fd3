//! White-box checks of replica contents.
//!
//! They run right after each step in which a replica could lose data, because the next write to the
//! key would hide the loss from clients.

use ringwood_env::UnixMillis;
use ringwood_lsm::ReadOptions;
use ringwood_node::{
    GroupRequest, HintDelivery, HintDeliveryResponse, KeyRequest, Node, PeerRequest,
    ReplicaRequest, StatusResponse, WriteGroup,
};
use ringwood_protocol::causality::Path;
use ringwood_types::{DotSet, Incarnation, Object, PartitionId, RecordHead, Routing, Version};
use ringwood_wire::Encoded;

use super::group::in_a_row;
use super::{NAMESPACE, World, key_name};
use crate::history::{Kind, Told};

impl World {
    /// Checks the contents of a replica that serves reads:
    ///
    /// - Invariants 5 and 12: it holds the acknowledged writes that it has seen, or later versions.
    /// - Invariant 19: each value has its original expiry time.
    /// - Invariant 15: every version was assigned to a client's write.
    pub(super) fn check_held(&mut self, at: usize) {
        let node = self.members[at]
            .serving()
            .filter(|_| self.report.spoiled == 0);
        let lost = (0..self.mix.keys).find_map(|key| self.lost(node?, key));
        if let Some((invariant, lost)) = lost {
            self.broken
                .get_or_insert((invariant, format!("n{at} {lost}")));
        }
    }

    fn lost(&self, node: &Node, key: u64) -> Option<(u8, String)> {
        let view = node.view()?;
        let (partition, replicas) = view.route(&key_name(key), Routing::WholeKey);
        let is_read = replicas
            .readers()
            .as_slice()
            .contains(&node.identity().node);
        let seen = seen(node, partition).filter(|_| is_read)?;
        let found = held(node, partition, key)?;
        let (held, deadline) = (found.map(|found| found.0), found.and_then(|found| found.1));
        if held.is_some_and(|held| !self.history.versions(key).contains_key(&held)) {
            return Some((15, format!("holds {held:?}, which no client has written")));
        }
        if let Some(op) = held.and_then(|held| self.history.versions(key).get(&held))
            && let given = self.lifetimes.deadlines.get(op).copied()
            && given != deadline
        {
            return Some((
                19,
                format!("holds {op:?} until {deadline:?}, not {given:?}"),
            ));
        }
        let minted = self.history.versions(key).iter().rev();
        for (&version, &op) in minted.take_while(|(version, _)| Some(**version) > held) {
            let op = self.history.op(op);
            if !seen.covers(version.dot) {
                continue;
            }
            let dies = op.kind == Kind::Delete || self.lifetimes.seconds.contains_key(&op.id);
            if dies && held.is_none() && self.report.purged > 0 {
                return None; // the tombstone may have been purged
            }
            // All dots of a retired incarnation count as seen, including those that no other
            // replica received. So check only the writes that must have survived.
            if op.told == Told::Applied(version) && self.promises.is_kept(op, self.now) {
                return Some((12, format!("has seen {op:?}, and holds {held:?}")));
            }
        }
        None
    }

    pub(super) fn note_said(&mut self, at: usize, words: &StatusResponse) {
        let words = words
            .statuses
            .iter()
            .map(|word| (word.partition, word.clone()));
        self.members[at].said.extend(words);
    }

    /// Invariant 11: peers purge tombstones based on a replica's reported seen-clock, so that clock
    /// must survive a crash.
    pub(super) fn check_said(&mut self, at: usize) {
        let Some(node) = self.node(at) else { return };
        for (&partition, word) in &self.members[at].said {
            if let Ok(has) =
                node.streaming()
                    .next_pull(partition, Incarnation::new(0), Path::Fast, 0)
                && has.destination == word.attestation.incarnation
                && !has.seen.contains(&word.seen)
            {
                let what = format!("n{at} has said {word:?}, and has seen {:?}", has.seen);
                self.broken.get_or_insert((11, what));
            }
        }
    }

    /// Invariant 14: the sender deletes the hints that this response acknowledges, so the replica
    /// must have seen their versions.
    pub(super) fn check_taken(
        &mut self,
        at: usize,
        sent: &HintDelivery,
        answer: &HintDeliveryResponse,
    ) {
        let Some(seen) = self.node(at).and_then(|node| seen(&node, sent.partition)) else {
            return;
        };
        for (hint, &is_taken) in sent.hints.iter().zip(answer.taken.iter().flatten()) {
            let mut brought = PeerRequest::decode(hint).into_iter().flat_map(brought);
            if let Some(version) = brought.find(|version| is_taken && !seen.covers(version.dot)) {
                let what = format!("n{at} has not seen {version}, whose hint goes");
                self.broken.get_or_insert((14, what));
            }
        }
    }
}

/// Returns the latest version of each key in a hint.
pub(super) fn brought(hint: PeerRequest) -> Vec<Version> {
    if let PeerRequest::Key(KeyRequest { request, .. }) = &hint
        && let ReplicaRequest::Store { record, .. } = request
    {
        let object = Object::decode(record, None).expect("a record");
        return Vec::from_iter(object.latest().map(|latest| latest.version));
    }
    match hint {
        PeerRequest::Group(GroupRequest {
            writes,
            request: WriteGroup::Store { last },
            ..
        }) => in_a_row(last, writes.len()).collect(),
        _ => Vec::new(),
    }
}

/// Returns the stored version of a key and its expiry time. The outer `None` means that the read
/// failed, and the inner one that the key is absent.
pub(super) fn held(
    node: &Node,
    partition: PartitionId,
    key: u64,
) -> Option<Option<(Version, Option<UnixMillis>)>> {
    let data = node.engine().keyspace("data").ok()?;
    let options = ReadOptions {
        show_expired: true,
        ..ReadOptions::default()
    };
    let found = data.get_with(&stored_key(partition, key), &options).ok()?;
    Some(found.map(|found| {
        let head = RecordHead::decode(&found.value).expect("a record");
        (head.version, found.deadline)
    }))
}

/// Returns the seen-clock that a replica would send to a source. Writes nothing.
pub(super) fn seen(node: &Node, partition: PartitionId) -> Option<DotSet> {
    let pull = node
        .streaming()
        .next_pull(partition, Incarnation::new(0), Path::Fast, 0);
    pull.ok().map(|pull| pull.seen)
}

/// Returns the engine key for a key of the default namespace.
pub(super) fn stored_key(partition: PartitionId, key: u64) -> Vec<u8> {
    let (namespace, partition) = (NAMESPACE.get().to_be_bytes(), partition.get().to_be_bytes());
    [&namespace[..], &partition, &key_name(key)].concat()
}

pub(super) fn partition_of(stored_key: &[u8]) -> PartitionId {
    PartitionId::new(u16::from_be_bytes([stored_key[4], stored_key[5]]))
}
