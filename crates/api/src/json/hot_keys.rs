//! The body of `/v1/cluster/hot-keys`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The keys that currently receive the most requests.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct HotKeysReply {
    /// The keys, hottest first. A key needs about 40 requests a second to be listed.
    pub keys: Vec<HotKeyRow>,
    /// The number of nodes whose requests are included.
    pub nodes_reporting: usize,
    /// The nodes that are down or did not respond in time. Their requests are not included.
    pub nodes_unreachable: Vec<String>,
    /// Always empty.
    pub nodes_outdated: Vec<String>,
}

/// A hot key. The rates are estimates from a sample of the last ten seconds or so.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct HotKeyRow {
    /// The namespace.
    pub namespace: String,
    /// The key, if it is UTF-8. For a set, it is the key of the set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The key in base64url, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key64: Option<String>,
    /// Whether the key is longer than 256 bytes, and only its start is shown.
    pub truncated: bool,
    /// The length of the whole key, in bytes.
    pub key_len: u64,
    /// The reads per second.
    pub reads_per_second: u64,
    /// The writes per second.
    pub writes_per_second: u64,
    /// The partition of the key, or the home partition of its shard.
    pub partition: u16,
    /// The names of the nodes that store the partition.
    pub replicas: Vec<String>,
}
