//! Restores the keys of last-write-wins namespaces straight into the tables of their replicas.
//!
//! This needs the ring that the backup was made with, because only then do the sorted keys of a backup's
//! partition belong to one partition. It also needs all replicas, and no concurrent write to the namespace's
//! keys in that partition. After any obstacle, the rest of the partition takes the ordinary path.

use std::sync::Arc;

use futures_util::future::join_all;
use ringwood_node::anti_entropy::{PushRequest, PushResponse, Pusher};
use ringwood_node::{Namespace, Put};
use ringwood_types::{NodeId, PartitionId};

use super::writer::put;
use crate::manifest::Manifest;
use crate::progress::Tally;
use crate::replicas::Replicas;
use crate::segment::{Key, Record};

/// A point from which the restore of a partition can be repeated.
pub(super) struct Position {
    /// The next key to restore.
    pub(super) key: Key,
    pub(super) tally: Tally,
}

pub(super) enum Loaded {
    /// The batch is committed, or staged for a later commit.
    Taken,
    /// The caller must write the batch.
    Declined,
    /// A run has failed. The caller must write all keys from this position on.
    Lost(Position),
}

pub(super) struct TableLoader<'a, R> {
    replicas: &'a R,
    partition: PartitionId,
    is_possible: bool,
    open: Option<(Pusher, Position)>,
}

impl<'a, R: Replicas> TableLoader<'a, R> {
    pub(super) fn new(replicas: &'a R, manifest: &Manifest, partition: PartitionId) -> Self {
        let is_possible =
            manifest.parts.len() == replicas.node().identity().ring.partitions().get() as usize;
        Self {
            replicas,
            partition,
            is_possible,
            open: None,
        }
    }

    /// Offers the next batch, which follows the keys that `tally` counts. No run stays open after the last
    /// batch of a namespace.
    pub(super) async fn offer(
        &mut self,
        namespace: &Arc<Namespace>,
        batch: &[Record],
        is_last: bool,
        tally: Tally,
    ) -> Loaded {
        // The manifest of a large value is an ordinary write, which would conflict with an open run.
        let is_plain = !batch.iter().any(Record::has_large_value);
        if self.open.is_none()
            && self.is_possible
            && is_plain
            && let Some(first) = batch.first()
            && (!is_last
                || batch.iter().map(Record::bytes).sum::<u64>() >= self.replicas.push_len_min())
        {
            let start = Position {
                key: first.key.clone(),
                tally,
            };
            self.open = self
                .begin(namespace, batch)
                .await
                .map(|pusher| (pusher, start));
        }
        let Some((mut pusher, start)) = self.open.take() else {
            return Loaded::Declined;
        };
        let is_staged = !is_plain || {
            let rows = pusher.rows(&puts(batch));
            self.send(pusher.replicas(), rows).await
        };
        if is_staged && is_plain && !is_last && !pusher.is_due() {
            self.open = Some((pusher, start));
            return Loaded::Taken;
        }
        // ORDER: rule 26. The origin must hold the versions before any other replica shows them.
        let (origin, others) = pusher.replicas().split_at(1);
        if is_staged
            && self.send(origin, pusher.commit()).await
            && self.send(others, pusher.commit()).await
        {
            return if is_plain {
                Loaded::Taken
            } else {
                Loaded::Declined
            };
        }
        self.give_up(&pusher).await;
        Loaded::Lost(start)
    }

    async fn begin(&mut self, namespace: &Arc<Namespace>, batch: &[Record]) -> Option<Pusher> {
        let mut pusher = Pusher::new(self.replicas.node(), namespace, self.partition)?;
        let (ring, routing) = (
            self.replicas.node().identity().ring,
            namespace.policy().routing,
        );
        if batch
            .iter()
            .any(|record| ring.partition(&record.key.key, routing) != self.partition)
        {
            return None;
        }
        let reserved = self
            .replicas
            .push(pusher.replicas()[0], &pusher.reserve())
            .await;
        let open = reserved.and_then(|reserved| pusher.open(reserved));
        if self.send(&pusher.replicas()[1..], open).await {
            return Some(pusher);
        }
        self.give_up(&pusher).await;
        None
    }

    async fn give_up(&mut self, pusher: &Pusher) {
        self.is_possible = false;
        self.send(pusher.replicas(), pusher.abort()).await;
    }

    /// Returns whether there is a request and all `nodes` have accepted it.
    async fn send(&self, nodes: &[NodeId], request: Option<PushRequest>) -> bool {
        let Some(request) = request else {
            return false;
        };
        let responses =
            join_all(nodes.iter().map(|&node| self.replicas.push(node, &request))).await;
        responses
            .into_iter()
            .all(|response| response.is_some_and(PushResponse::is_accepted))
    }
}

fn puts(batch: &[Record]) -> Vec<Put> {
    Vec::from_iter(
        batch
            .iter()
            .filter_map(|record| Some(put(record, record.values.first()?))),
    )
}
