//! The report in which a node lists its hot keys, and the merge of the reports of a cluster.
//!
//! A request is counted only by its coordinator, so the rates of all nodes add up.
//!
//! # Format
//! ```text
//! HotKeysRequest  empty
//! HotKeysReport   window in milliseconds varint | list of HotKey
//! HotKey          namespace u32 | partition u16 | hash varint | start of the key, bytes
//!                 | key length varint | reads varint | writes varint
//! ```

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ringwood_types::{NamespaceId, PartitionId};
use ringwood_wire::{Encoded, Kind, Reader, RpcRequest, Writer, encoded_fields};

use super::SAMPLE_INTERVAL;

/// The count below which a key is not listed. One or two samples can hit any key by chance.
const COUNT_MIN: u64 = 3 * SAMPLE_INTERVAL;

/// The request for a [`HotKeysReport`].
#[derive(Clone, Copy, Debug)]
pub struct HotKeysRequest;

/// The keys for which one node has recently coordinated the most requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HotKeysReport {
    /// The time in milliseconds by which a count is divided to get a rate.
    pub window_ms: u64,
    /// The keys, hottest first.
    pub keys: Vec<HotKey>,
}

impl HotKeysReport {
    /// The maximum number of keys in a report.
    pub const KEYS_MAX: usize = 100;
}

/// The estimated requests for one key on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HotKey {
    /// The namespace of the key.
    pub namespace: NamespaceId,
    /// The partition of the key.
    pub partition: PartitionId,
    /// A hash of the whole key, which is the same on all nodes.
    pub hash: u64,
    /// The first [`HotKey::PREFIX_LEN_MAX`] bytes of the key.
    pub key: Box<[u8]>,
    /// The length of the whole key in bytes.
    pub key_len: u64,
    /// The reads within the window of the report.
    pub reads: u64,
    /// The writes within the window of the report.
    pub writes: u64,
}

impl HotKey {
    /// The number of bytes of a key that a node keeps.
    pub const PREFIX_LEN_MAX: usize = 256;
}

/// The estimated request rates of one key in the whole cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRate {
    /// The namespace of the key, which may have been dropped since.
    pub namespace: NamespaceId,
    /// The partition of the key.
    pub partition: PartitionId,
    /// The first [`HotKey::PREFIX_LEN_MAX`] bytes of the key.
    pub key: Box<[u8]>,
    /// The length of the whole key in bytes.
    pub key_len: u64,
    /// The reads per second.
    pub reads_per_second: u64,
    /// The writes per second.
    pub writes_per_second: u64,
}

/// Adds up the reports of several nodes, and returns the keys with enough samples, hottest first.
#[must_use]
pub fn merge_hot_keys(reports: impl IntoIterator<Item = HotKeysReport>) -> Vec<KeyRate> {
    let mut totals = BTreeMap::<_, (HotKey, Total)>::new();
    for HotKeysReport { window_ms, keys } in reports {
        for key in keys {
            let (id, counts) = ((key.namespace, key.hash), (key.reads, key.writes));
            let (_, total) = totals.entry(id).or_insert((key, Total::default()));
            total.add(counts, window_ms);
        }
    }
    let per_second = |rate: u128| u64::try_from((rate + 500) / 1000).unwrap_or(u64::MAX);
    let mut hot: Vec<_> = totals.into_values().collect();
    hot.retain(|(_, total)| total.count >= u128::from(COUNT_MIN));
    ringwood_types::sort::by_key(&mut hot, |(_, total)| Reverse(total.reads + total.writes));
    let rates = hot.into_iter().map(|(key, total)| KeyRate {
        namespace: key.namespace,
        partition: key.partition,
        key: key.key,
        key_len: key.key_len,
        reads_per_second: per_second(total.reads),
        writes_per_second: per_second(total.writes),
    });
    rates.collect()
}

/// The sums for one key. The rates are per 1,000 seconds, so that the small shares of many nodes
/// are not rounded away.
#[derive(Default)]
struct Total {
    count: u128,
    reads: u128,
    writes: u128,
}

impl Total {
    fn add(&mut self, (reads, writes): (u64, u64), window_ms: u64) {
        let rate = |count: u64| u128::from(count) * 1_000_000 / u128::from(window_ms.max(1));
        self.count += u128::from(reads) + u128::from(writes);
        self.reads += rate(reads);
        self.writes += rate(writes);
    }
}

encoded_fields!(HotKeysReport { window_ms, keys });
encoded_fields!(HotKey {
    namespace,
    partition,
    hash,
    key,
    key_len,
    reads,
    writes
});

impl Encoded for HotKeysRequest {
    fn write(&self, _: &mut Writer) {}

    fn read(_: &mut Reader<'_>) -> Option<Self> {
        Some(Self)
    }
}

impl RpcRequest for HotKeysRequest {
    type Answer = HotKeysReport;
    const KIND: Kind = Kind::HotKeysRequest;
    const ANSWER: Kind = Kind::HotKeysReport;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(window_ms: u64, namespace: u32, reads: u64) -> HotKeysReport {
        let key = HotKey {
            namespace: NamespaceId::new(namespace),
            partition: PartitionId::new(3),
            hash: 7,
            key: b"key"[..].into(),
            key_len: 3,
            reads,
            writes: 0,
        };
        let keys = vec![key];
        HotKeysReport::decode(&HotKeysReport { window_ms, keys }.to_vec()).unwrap()
    }

    #[test]
    fn key_that_is_cold_on_every_node_is_hot_in_the_cluster() {
        let reports = (0..1000).map(|_| report(8000, 1, 4));
        let hot = merge_hot_keys(reports.chain([report(5000, 2, 5000), report(5000, 3, 64)]));
        let rates = hot
            .iter()
            .map(|one| (one.namespace.get(), one.reads_per_second));
        assert_eq!(rates.collect::<Vec<_>>(), [(2, 1000), (1, 500)]);
    }

    #[test]
    fn extreme_figures_from_a_peer_do_not_overflow() {
        let hot = merge_hot_keys([report(0, 1, u64::MAX), report(0, 1, u64::MAX)]);
        assert_eq!(hot[0].reads_per_second, u64::MAX);
    }
}
