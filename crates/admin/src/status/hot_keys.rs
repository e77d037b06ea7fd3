//! Collects the hot keys of all nodes, and adds their namespaces and replicas.

use std::collections::BTreeMap;

use ringwood_api::error::Code;
use ringwood_api::json::{HotKeyRow, HotKeysReply, KeyText};
use ringwood_node::{HotKeysReport, KeyRate, Namespace, merge_hot_keys};
use ringwood_protocol::quorum::Failure;
use ringwood_service::admin::ClusterSnapshot;
use ringwood_service::internals::Backend;
use ringwood_service::{Result, ServiceError};
use ringwood_types::NodeId;

/// The number of keys to list if the client gives no limit.
const DEFAULT_LIMIT: usize = 20;

pub(super) async fn hot_keys(backend: &Backend, limit: Option<usize>) -> Result<HotKeysReply> {
    let (limit, limit_max) = (limit.unwrap_or(DEFAULT_LIMIT), HotKeysReport::KEYS_MAX);
    if !(1..=limit_max).contains(&limit) {
        let detail = format!("limit must be from 1 to {limit_max}, but is {limit}");
        return Err(ServiceError::new(Code::ParameterInvalid, detail));
    }
    let snapshot = ClusterSnapshot::take(backend).await?;
    let mut reply = HotKeysReply::default();
    let mut reports = vec![backend.node.hot_keys()];
    for (node, answer) in ask_peers(backend, &snapshot).await {
        match answer {
            Ok(report) => reports.push(report),
            Err(_) => reply.nodes_unreachable.push(snapshot.name(node)),
        }
    }
    reply.nodes_unreachable.sort();
    reply.nodes_reporting = reports.len();
    let namespaces = backend.node.namespace_admin().all();
    let by_id: BTreeMap<_, _> = namespaces.iter().map(|one| (one.id(), one)).collect();
    let rates = merge_hot_keys(reports);
    let rows = rates
        .iter()
        .filter_map(|rate| row(backend, &snapshot, by_id.get(&rate.namespace)?, rate));
    reply.keys = rows.take(limit).collect();
    Ok(reply)
}

/// Returns the answer of every other member. A member that is down is not asked.
async fn ask_peers(
    backend: &Backend,
    snapshot: &ClusterSnapshot,
) -> Vec<(NodeId, Result<HotKeysReport, Failure>)> {
    let Some(member) = backend.member() else {
        return Vec::new();
    };
    let (live, mut answers) = snapshot.peers_to_ask(backend.node.identity().node);
    answers.extend(member.hot_keys(&live).await);
    answers
}

/// Describes a key. Returns `None` if a peer has reported a partition that does not exist.
fn row(
    backend: &Backend,
    snapshot: &ClusterSnapshot,
    namespace: &Namespace,
    rate: &KeyRate,
) -> Option<HotKeyRow> {
    let truncated = rate.key_len > rate.key.len() as u64;
    // The shard of a strong key may have split since the key's first sample.
    let group = (namespace.policy().is_strong() && !truncated)
        .then(|| backend.node.strong_group(namespace, &rate.key))
        .and_then(|id| snapshot.topology.groups().get(id));
    let partition = group.map_or(rate.partition, |group| group.home);
    let replicas = snapshot
        .topology
        .partitions()
        .get(partition.index())?
        .replicas
        .iter();
    // A truncation within a character must not turn a text key into a binary one.
    let shown = match str::from_utf8(&rate.key) {
        Err(error) if truncated && error.error_len().is_none() => &rate.key[..error.valid_up_to()],
        _ => &rate.key[..],
    };
    let KeyText { key, key64 } = KeyText::from(shown);
    Some(HotKeyRow {
        namespace: namespace.name().to_owned(),
        key,
        key64,
        truncated,
        key_len: rate.key_len,
        reads_per_second: rate.reads_per_second,
        writes_per_second: rate.writes_per_second,
        partition: partition.get(),
        replicas: replicas.map(|one| snapshot.name(one.node)).collect(),
    })
}
