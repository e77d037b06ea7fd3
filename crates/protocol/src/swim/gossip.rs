//! The queue of gossip updates to piggyback on outgoing messages.
//!
//! Each update is sent a bounded number of times. Updates with the fewest transmissions go first,
//! and the newest among those.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::cmp::Reverse;

use ringwood_types::NodeId;

/// Identifies an update: a report about `node` by `reporter`, or an "alive" update if `reporter` is
/// `None`. The content is looked up at send time, so it is never stale.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Topic {
    pub(super) node: NodeId,
    pub(super) reporter: Option<NodeId>,
}

/// The priority of an update: its transmission count, then its sequence number in reverse.
type Rank = (u32, Reverse<u64>);

#[derive(Debug, Default)]
pub(super) struct GossipQueue {
    ranks: BTreeMap<Topic, Rank>,
    order: BTreeSet<(Rank, Topic)>,
    next: u64,
}

impl GossipQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.ranks.is_empty()
    }

    /// Queues an update, or resets its transmission count.
    pub(super) fn add(&mut self, topic: Topic) {
        self.remove(topic);
        self.insert(topic, (0, Reverse(self.next)));
        self.next += 1;
    }

    /// Drops all updates about `node`.
    pub(super) fn forget(&mut self, node: NodeId) {
        let first = Topic {
            node,
            reporter: None,
        };
        let of_node = self.ranks.range(first..).map(|(topic, _)| *topic);
        let of_node: Vec<_> = of_node.take_while(|topic| topic.node == node).collect();
        of_node.into_iter().for_each(|topic| self.remove(topic));
    }

    /// Passes updates to `send` in priority order until it returns `false`. Drops those that have
    /// been sent `limit` times.
    pub(super) fn transmit(&mut self, limit: u32, mut send: impl FnMut(Topic) -> bool) {
        let mut sent = Vec::new();
        for (rank, topic) in &self.order {
            if !send(*topic) {
                break;
            }
            sent.push((*rank, *topic));
        }
        for ((times, number), topic) in sent {
            self.remove(topic);
            if times + 1 < limit {
                self.insert(topic, (times + 1, number));
            }
        }
    }

    fn insert(&mut self, topic: Topic, rank: Rank) {
        self.ranks.insert(topic, rank);
        self.order.insert((rank, topic));
    }

    fn remove(&mut self, topic: Topic) {
        if let Some(rank) = self.ranks.remove(&topic) {
            self.order.remove(&(rank, topic));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic(node: u64, reporter: Option<u64>) -> Topic {
        Topic {
            node: NodeId::new(node),
            reporter: reporter.map(NodeId::new),
        }
    }

    fn sent(rumors: &mut GossipQueue, limit: u32, room: usize) -> Vec<u64> {
        let mut sent = Vec::new();
        rumors.transmit(limit, |topic| {
            let fits = sent.len() < room;
            if fits {
                sent.push(topic.node.get());
            }
            fits
        });
        sent
    }

    #[test]
    fn member_4_retransmissions_are_bounded_and_prioritised() {
        let mut rumors = GossipQueue::default();
        (1..=3).for_each(|node| rumors.add(topic(node, None)));
        assert_eq!(sent(&mut rumors, 2, 2), [3, 2]);
        assert_eq!(sent(&mut rumors, 2, 2), [1, 3]);
        rumors.add(topic(2, None));
        assert_eq!(sent(&mut rumors, 2, 9), [2, 1]);
        assert_eq!(sent(&mut rumors, 2, 9), [2]);
        assert!(rumors.is_empty());
    }

    #[test]
    fn updates_about_a_removed_node_are_not_sent() {
        let mut rumors = GossipQueue::default();
        rumors.add(topic(1, None));
        rumors.add(topic(1, Some(5)));
        rumors.add(topic(2, Some(1)));
        rumors.forget(NodeId::new(1));
        assert_eq!(sent(&mut rumors, 9, 9), [2]);
        rumors.forget(NodeId::new(2));
        assert!(rumors.is_empty() && rumors.order.is_empty());
    }
}
