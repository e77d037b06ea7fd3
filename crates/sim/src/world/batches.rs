//! Batch requests for last-write-wins keys.
//!
//! Each item is recorded and checked as a separate request. This module checks the rest of
//! invariant 24: the writes of one partition are atomic.

use std::collections::BTreeMap;

use ringwood_node::{BatchItem, DEFAULT_NAMESPACE, Node, NodeError, Reply, Request};
use ringwood_types::Routing;

use super::held::held;
use super::kept::told;
use super::{Drive, World, key_name, key_of};
use crate::client;
use crate::history::{Kind, Op, OpId, Told};
use crate::member::Group;

impl World {
    /// Randomly turns a request into the first item of a batch, adding items for other keys.
    pub(super) fn draw_batch(&mut self, first: OpId) {
        let Op {
            key, kind, terms, ..
        } = *self.history.op(first);
        let may =
            self.mix.batches > 0.0 && kind != Kind::Scan && !self.history.kept.contains_key(&first);
        if !may || !self.random.chance(self.mix.batches) {
            return;
        }
        let mut items = vec![first];
        for key in (0..self.mix.keys).filter(|&other| other != key) {
            let (.., kind) = client::next(&self.random, self.mix.keys);
            if kind != Kind::Scan {
                let kind = client::with_rests(&self.mix, self.now, key, kind);
                let item = self.history.begin(key, kind, terms, self.now);
                self.draw_ttl(item);
                items.push(item);
            }
        }
        self.report.batches += 1;
        self.history.batches.insert(first, items);
    }

    pub(super) fn coordinate_batch(&self, node: &Node, first: OpId) -> Result<Drive, Told> {
        let namespace = node.namespace(DEFAULT_NAMESPACE);
        let item = |&id: &OpId| {
            let op = self.history.op(id);
            let key = key_name(op.key);
            match op.kind {
                Kind::Put => BatchItem::Put(self.put(id, key)),
                Kind::Delete => BatchItem::Delete { key, context: None },
                _ => BatchItem::Get { key },
            }
        };
        let request = Request::Batch {
            namespace: namespace.map_err(|error| told(&error))?,
            items: self.history.batches[&first].iter().map(item).collect(),
            durability: None,
        };
        self.step(node, first, request)
    }

    /// Returns the item of batch `id` for `key`, or `id` itself if it is not a batch.
    pub(super) fn item(&self, id: OpId, key: &[u8]) -> OpId {
        let mut items = self.history.batches.get(&id).into_iter().flatten().copied();
        let item = items.find(|&item| self.history.op(item).key == key_of(key));
        item.unwrap_or(id)
    }

    /// Records the response to each item, and checks that the writes of one partition have the same
    /// outcome.
    pub(super) fn answered_batch(
        &mut self,
        at: usize,
        first: OpId,
        reply: Result<Reply, NodeError>,
    ) {
        let replies = match reply {
            Ok(Reply::Batch(replies)) => replies,
            Ok(reply) => unreachable!("no answer to a batch: {reply:?}"),
            Err(error) => return self.end(first, told(&error)),
        };
        let items = self.history.batches[&first].clone();
        let ring = self.members[at]
            .serving()
            .and_then(Node::view)
            .map(|view| view.ring());
        let mut outcomes = BTreeMap::new();
        let mut is_whole = replies.len() == items.len();
        // Go in reverse, because ending the first item ends the whole batch.
        for (&id, reply) in items.iter().zip(replies).rev() {
            let told = self.answered_plain(id, reply.map(Reply::Key));
            let Op { key, kind, .. } = *self.history.op(id);
            if let Some(ring) = ring.filter(|_| kind != Kind::Get) {
                let partition = ring.partition(&key_name(key), Routing::WholeKey);
                let outcome = std::mem::discriminant(&told);
                is_whole &= *outcomes.entry(partition).or_insert(outcome) == outcome;
            }
            self.end(id, told);
        }
        if !is_whole {
            let items: Vec<_> = items.iter().map(|&id| self.history.op(id)).collect();
            self.broken
                .get_or_insert((24, format!("a batch is told {items:?}")));
        }
    }

    /// Invariant 24: a replica that holds one write of a group also holds the others, or later
    /// versions.
    pub(super) fn check_group(&mut self, at: usize, (partition, writes): &Group) {
        let Some(node) = self.node(at) else { return };
        let held = writes.iter().map(|&(key, _)| held(&node, *partition, key));
        let Some(held) = held.collect::<Option<Vec<_>>>() else {
            return;
        };
        let pairs = || {
            writes
                .iter()
                .zip(&held)
                .map(|(write, held)| (Some(write.1), held.map(|held| held.0)))
        };
        let is_missing = |(version, held): (_, Option<_>)| {
            held < version && (held.is_some() || self.report.purged == 0)
        };
        if pairs().any(|(version, held)| held == version) && pairs().any(is_missing) {
            let what = format!("n{at} holds {held:?} of the group {writes:?}");
            self.broken.get_or_insert((24, what));
        }
    }
}
