//! Reports how much of its quotas each namespace uses.

use ringwood_api::json::{QuotaRow, QuotasReply};
use ringwood_node::Namespace;
use ringwood_service::Result;
use ringwood_service::admin::ClusterSnapshot;
use ringwood_service::internals::Backend;

pub(super) async fn quotas(backend: &Backend) -> Result<QuotasReply> {
    let mut namespaces = backend.node.namespace_admin().all();
    namespaces.retain(|one| {
        one.policy().bytes_max.is_some() || one.policy().requests_per_second.is_some()
    });
    namespaces.sort_by_cached_key(|one| one.name().to_owned());
    let snapshot = ClusterSnapshot::take(backend).await?;
    let mut peers = snapshot.reports(backend).await;
    peers.remove(&backend.node.identity().node);
    let row = |namespace: &Namespace| {
        let (policy, quotas) = (namespace.policy(), backend.node.cluster_quotas());
        let usage = peers.values().map(|report| &report.usage[..]);
        QuotaRow {
            namespace: namespace.name().to_owned(),
            bytes_max: policy.bytes_max,
            bytes: policy.bytes_max.map(|_| quotas.bytes(namespace)),
            requests_per_second_max: policy.requests_per_second,
            requests_per_second: (policy.requests_per_second)
                .map(|_| quotas.demand(namespace, usage)),
        }
    };
    Ok(QuotasReply {
        quotas: namespaces.iter().map(|one| row(one)).collect(),
    })
}
