//! The errors for etcd's administrative methods. Each names the Ringwood command for the same job.

use tonic::Code;

use super::error::Error;
use super::methods::without_version;

/// The start of a gRPC method, the start of its path in the gateway, and the advice. The first match counts.
#[rustfmt::skip]
const REFUSALS: &[(&str, &str, &str)] = &[
    ("Cluster/MemberRemove", "cluster/member/remove", "remove a node with `ringwood cluster leave` or `ringwood cluster remove`"),
    ("Cluster/MemberUpdate", "cluster/member/update", "change a node's address with `ringwood serve --peer-listen`"),
    ("Cluster/Member", "cluster/member/", "add a node with `ringwood serve --join`, and then run `ringwood cluster rebalance`"),
    ("Maintenance/Snapshot", "maintenance/snapshot", "take a backup with `ringwood backup create`"),
    ("Maintenance/Defragment", "maintenance/defragment", "space is reclaimed automatically, or at once with `ringwood compact`"),
    ("Maintenance/Hash", "maintenance/hash", "check the stored data with `ringwood verify`"),
    ("Maintenance/MoveLeader", "maintenance/transfer-leadership", "a node hands over its shards when it stops, and `ringwood cluster shards` shows the leaders"),
    ("Maintenance/Downgrade", "maintenance/downgrade", "keep an upgrade reversible with `ringwood cluster upgrade hold`"),
    ("Auth/User", "auth/user/", "manage users with `ringwood token create`, `list` and `revoke`"),
    ("Auth/Role", "auth/role/", "give a token its role, namespace and prefix with `ringwood token create`"),
    ("Auth/Auth", "auth/", "authentication is on if the node runs with `ringwood serve --token-file`"),
];

/// Returns the error for a path that has no handler.
pub(super) fn of(path: &str, is_json: bool) -> Error {
    let rest = if is_json {
        without_version(path)
    } else {
        path.strip_prefix("/etcdserverpb.")
    };
    for &(method, gateway, advice) in REFUSALS {
        if rest.is_some_and(|rest| rest.starts_with(if is_json { gateway } else { method })) {
            let text =
                format!("ringwood: this server is not administered through etcd's API; {advice}");
            return Error::new(Code::Unimplemented, text);
        }
    }
    Error::new(
        if is_json {
            Code::NotFound
        } else {
            Code::Unimplemented
        },
        "ringwood: no such method; this port serves only version 3 of etcd's API",
    )
}
