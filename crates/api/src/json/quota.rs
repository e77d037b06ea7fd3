//! The body of `/v1/cluster/quotas`.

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
