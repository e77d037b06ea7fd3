//! The bodies of `/v1/cluster/quotas` and `/v1/cluster/sizes`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The use of the quotas of all namespaces.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct QuotasReply {
    /// The namespaces that have a storage quota or a rate limit, ordered by name.
    pub quotas: Vec<QuotaRow>,
}

/// The quotas of one namespace, and estimates of their use in the whole cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct QuotaRow {
    /// The namespace.
    pub namespace: String,
    /// The storage quota in bytes, or `null` if there is none.
    pub bytes_max: Option<u64>,
    /// The bytes that count against the storage quota, or `null` if there is none.
    pub bytes: Option<u64>,
    /// The rate limit, or `null` if there is none.
    pub requests_per_second_max: Option<u64>,
    /// The requests in the last second, including rejected ones, or `null` if there is no limit.
    pub requests_per_second: Option<u64>,
}

/// One page of the estimated sizes of namespaces.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct SizesReply {
    /// Up to 100 namespaces, ordered by name. A namespace is omitted if no node could report on it.
    pub sizes: Vec<SizeRow>,
    /// The cursor for the next page, or `null` on the last page.
    pub cursor: Option<String>,
}

/// The estimated size of one namespace.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct SizeRow {
    /// The namespace.
    pub namespace: String,
    /// The number of keys. Each element of an eventual set counts as a key.
    pub keys: u64,
    /// The size of the keys and values in bytes, before compression and replication.
    pub bytes: u64,
}
