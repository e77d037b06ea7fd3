//! Bodies of `/leases` and `/locks` in a strong namespace.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::encoding::Encoding;

/// A lease to grant.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LeaseBody {
    /// The seconds after the latest keep-alive at which the lease ends.
    #[schema(value_type = u32)]
    pub ttl: Value,
    /// A key that the lease is meant for. The lease belongs to that key's shard. A namespace with
    /// several shards requires this field, `for_key64` or `id`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub for_key: Option<String>,
    /// `for_key` in base64url.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub for_key64: Option<String>,
    /// The id of the new lease, if the client chooses it. The id determines the shard.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub id: Option<Value>,
}

/// A lease that has not ended.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct LeaseReply {
    /// The id.
    pub lease: String,
    /// The time to live in seconds. Every keep-alive restarts it in full.
    pub ttl: u32,
    /// The milliseconds until the lease ends, unless it is kept alive.
    pub remaining_ms: u64,
    /// The number of keys that are attached to the lease.
    pub keys: u64,
}

/// One page of the leases of a namespace.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct LeaseList {
    /// The leases, ordered by id. A page can be empty although more leases follow.
    pub leases: Vec<LeaseReply>,
    /// The cursor for the next page, or `null` on the last page.
    pub cursor: Option<String>,
}

/// A lease that was revoked.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct RevokeReply {
    /// The id.
    pub lease: String,
    /// The number of keys that were deleted with the lease.
    pub deleted: u64,
}

/// A request for a lock.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LockBody {
    /// The lease that holds the lock. The lock is released when the lease ends.
    #[schema(value_type = String)]
    pub lease: Value,
    /// How many milliseconds to wait while another lease holds the lock, up to 60,000. Defaults to 0.
    #[serde(default)]
    pub wait_ms: u64,
    /// The value of the lock's key, such as the holder's address. Defaults to an empty value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// The encoding of `value`. Defaults to the `encoding` query parameter, or base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encoding: Option<Encoding>,
}

/// A lock that was acquired or released.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct LockReply {
    /// The fencing token. Every later holder of the lock has a greater one.
    pub token: String,
}
