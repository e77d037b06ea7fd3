//! [`Subscribers`]: the connections of this node that have subscriptions, and their memory.
//!
//! A message is encoded once for each topic, and its subscribers share the bytes. Publishers never
//! wait for a subscriber. As in Redis, one that falls too far behind is disconnected, so it cannot
//! miss a message without noticing.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use ringwood_redis::pubsub::{Family, Message, Realm, Topic, encode_delivery};
use ringwood_redis::session::ServerFacts;

use super::mailbox::Mailbox;
use crate::telemetry::Page;

/// The memory of a frame apart from its bytes and its places in mailboxes.
const FRAME_OVERHEAD: usize = 96;

#[derive(Default)]
pub(super) struct Subscribers {
    topics: BTreeMap<Topic, BTreeMap<u64, Arc<Mailbox>>>,
    /// Each client with the number of its subscriptions.
    clients: BTreeMap<u64, (Arc<Mailbox>, usize)>,
    /// The number of subscriptions in each realm that may receive keyspace events.
    event_listeners: BTreeMap<Realm, usize>,
    /// The memory of all frames, and its limit. One client may use half of it.
    buffered: Arc<AtomicUsize>,
    capacity: usize,
    disconnected: u64,
}

/// An encoded message, which counts as buffered until its last subscriber has it.
struct Frame {
    bytes: Vec<u8>,
    charge: usize,
    buffered: Arc<AtomicUsize>,
}

impl Subscribers {
    pub(super) fn new(capacity: usize) -> Self {
        Self {
            capacity,
            ..Self::default()
        }
    }

    pub(super) fn add(&mut self, topic: &Topic, mailbox: &Arc<Mailbox>) {
        let id = mailbox.client_id;
        self.topics
            .entry(topic.clone())
            .or_default()
            .insert(id, Arc::clone(mailbox));
        self.clients
            .entry(id)
            .or_insert_with(|| (Arc::clone(mailbox), 0))
            .1 += 1;
        if topic.may_carry_events() {
            *self.event_listeners.entry(topic.realm.clone()).or_default() += 1;
        }
    }

    pub(super) fn remove(&mut self, topic: &Topic, mailbox: &Mailbox) {
        let decrement = |count: &mut usize| {
            *count -= 1;
            *count
        };
        shrink(&mut self.topics, topic, |clients| {
            clients.remove(&mailbox.client_id);
            clients.len()
        });
        shrink(&mut self.clients, &mailbox.client_id, |(_, count)| {
            decrement(count)
        });
        if topic.may_carry_events() {
            shrink(&mut self.event_listeners, &topic.realm, decrement);
        }
    }

    /// Queues `message` for the subscribers of `topic`, and returns their number.
    pub(super) fn deliver(&mut self, topic: &Topic, message: &Message) -> u64 {
        if self.buffered.load(Relaxed) > self.capacity {
            self.disconnect_slowest();
        }
        let Some(clients) = self.topics.get(topic) else {
            return 0;
        };
        let bytes = encode_delivery(topic, message);
        let charge = FRAME_OVERHEAD + bytes.len() + clients.len() * size_of::<Bytes>();
        self.buffered.fetch_add(charge, Relaxed);
        let frame = Bytes::from_owner(Frame {
            bytes,
            charge,
            buffered: Arc::clone(&self.buffered),
        });
        for mailbox in clients.values() {
            if mailbox.push(&frame) > self.capacity / 2 {
                self.disconnected += u64::from(mailbox.close());
            }
        }
        clients.len() as u64
    }

    pub(super) fn event_realms(&self) -> Vec<Realm> {
        self.event_listeners.keys().cloned().collect()
    }

    pub(super) fn describe(&self, facts: &mut ServerFacts) {
        let count = |family| {
            self.topics
                .keys()
                .filter(|topic| topic.family == family)
                .count()
        };
        facts.pubsub_channels = count(Family::Channel);
        facts.pubsub_shard_channels = count(Family::Sharded);
        facts.pubsub_patterns = count(Family::Pattern);
        facts.pubsub_clients = self.clients.len();
    }

    pub(super) fn render(&self, page: &mut Page) {
        page.single(
            "ringwood_pubsub_subscribers",
            "gauge",
            "Redis connections with a subscription.",
            self.clients.len(),
        );
        page.single(
            "ringwood_pubsub_buffered_bytes",
            "gauge",
            "Memory of the messages that wait for subscribers.",
            self.buffered.load(Relaxed),
        );
        page.single(
            "ringwood_pubsub_disconnected_total",
            "counter",
            "Subscribers disconnected because they read too slowly.",
            self.disconnected,
        );
    }

    /// Disconnects clients, largest backlog first, until the frames fit. A closed connection frees its
    /// last frames a little later, so clients with far smaller backlogs than the largest are spared.
    fn disconnect_slowest(&mut self) {
        let backlogs = self
            .clients
            .values()
            .map(|(mailbox, _)| (mailbox.backlog(), mailbox));
        let mut backlogs = Vec::from_iter(backlogs);
        backlogs.sort_by_key(|(backlog, _)| Reverse(*backlog));
        let largest = backlogs.first().map_or(0, |(backlog, _)| *backlog);
        for (backlog, mailbox) in backlogs {
            if backlog <= largest / 2 || self.buffered.load(Relaxed) <= self.capacity {
                break;
            }
            self.disconnected += u64::from(mailbox.close());
        }
    }
}

/// Applies `reduce` to an entry, and removes the entry if the result is 0.
fn shrink<K: Ord, V>(map: &mut BTreeMap<K, V>, key: &K, reduce: impl FnOnce(&mut V) -> usize) {
    if map.get_mut(key).map(reduce) == Some(0) {
        map.remove(key);
    }
}

impl AsRef<[u8]> for Frame {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Frame {
    fn drop(&mut self) {
        self.buffered.fetch_sub(self.charge, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use ringwood_redis::resp::{Output, Protocol};

    use super::*;

    #[test]
    fn slow_subscribers_are_disconnected_and_memory_stays_bounded() {
        let mut subscribers = Subscribers::new(100_000);
        let topic = |id: u64| Topic {
            family: Family::Channel,
            name: id.to_string().into(),
            realm: Realm::default(),
        };
        let message = Message {
            realm: Realm::default(),
            is_sharded: false,
            channel: "c".into(),
            payload: vec![0; 1000].into(),
        };
        let mailboxes = Vec::from_iter((0..5).map(|id| Arc::new(Mailbox::new(id))));
        for mailbox in &mailboxes {
            subscribers.add(&topic(mailbox.client_id), mailbox);
        }
        for round in 0..1000 {
            subscribers.deliver(&topic(round % 5), &message);
            mailboxes[0].take(usize::MAX, Protocol::Resp2, &mut Output::default());
            assert!(subscribers.buffered.load(Relaxed) < 102_000);
        }
        let closed = mailboxes
            .iter()
            .map(|one| one.closed().now_or_never().is_some());
        assert_eq!(Vec::from_iter(closed), [false, true, true, true, true]);
        assert_eq!(
            (subscribers.buffered.load(Relaxed), subscribers.disconnected),
            (0, 4)
        );
    }
}
