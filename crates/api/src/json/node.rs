//! Bodies of `/v1/cluster/nodes/self`: the status and maintenance of the node that responds.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::encryption::EncryptionState;

/// The status of a node.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct NodeReply {
    /// The node id.
    pub node: String,
    /// The Ringwood version.
    pub version: String,
    /// The data directory, on the node's machine.
    #[schema(value_type = String)]
    pub data_dir: PathBuf,
    /// The health state.
    pub state: NodeState,
    /// When the state began, in milliseconds since the Unix epoch. Accurate to about a second.
    pub state_since: u64,
    /// The cause, if the store has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    /// When the server started, in milliseconds since the Unix epoch.
    pub started_at: u64,
    /// The limits on requests.
    pub limits: LimitsReply,
    /// The port of the Redis listener, if it is on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resp_port: Option<u16>,
    /// The progress of the running checkpoint, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<CheckpointState>,
    /// The state of encryption at rest, if the data directory is encrypted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encryption: Option<EncryptionState>,
}

/// The health state of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// The node serves all requests.
    Ready,
    /// The disk is full. The node serves reads and deletes, and rejects puts.
    DiskFull,
    /// The disk has stopped completing writes. The node is ready again once it responds.
    DiskHung,
    /// The disk failed. The node serves only reads.
    Failed,
    /// The node serves no data, because it has not received the cluster topology since it started.
    Waiting,
    /// The node is finishing the requests in flight before it exits.
    Stopping,
    /// A state that this version does not know. A server never reports it.
    #[default]
    #[serde(other)]
    Unknown,
}

/// The configuration with which a node was started. It names secret files, but has no secrets.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ConfigReply {
    /// All keys.
    pub settings: Vec<ConfigRow>,
}

/// One key of a node's configuration.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ConfigRow {
    /// The key, such as `limits.value_len`.
    pub key: String,
    /// The effective value. Of a URL, only the scheme, the host and the port are included.
    pub value: String,
    /// The source of the value: the default, the file, a variable or a flag.
    pub origin: String,
}

/// The limits that a node applies to requests.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct LimitsReply {
    /// The maximum number of items in a page.
    pub page_items: usize,
    /// The maximum number of items in a batch.
    pub batch_items: usize,
    /// The maximum size of a batch body, in bytes.
    pub batch_len: usize,
    /// The maximum size of a value in JSON, in a batch or in a Redis command, in bytes.
    pub value_len: usize,
    /// The maximum size of a streamed value, in bytes. It is never below `value_len`.
    pub object_len: u64,
}

/// The progress of a checkpoint.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct CheckpointState {
    /// The number of SSTables in the checkpoint.
    pub tables: u64,
    /// The number of SSTables linked or copied so far.
    pub tables_done: u64,
    /// The total size of the SSTables, in bytes.
    pub bytes: u64,
    /// The bytes linked or copied so far.
    pub bytes_done: u64,
}

/// A request for a checkpoint.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CheckpointBody {
    /// An absolute path on the node's machine that does not exist or is an empty directory. On the
    /// file system of the data directory the checkpoint uses hard links; elsewhere it copies.
    #[schema(value_type = String)]
    pub to: PathBuf,
}

/// A completed checkpoint.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct CheckpointReply {
    /// Always `copied`.
    pub status: String,
    /// The directory of the checkpoint.
    #[schema(value_type = String)]
    pub to: PathBuf,
}

/// The result of verifying every checksum of a store.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct VerifyReply {
    /// `clean` or `damaged`.
    pub status: String,
    /// The number of files read.
    pub files: u64,
    /// The bytes of live data in those files.
    pub bytes: u64,
    /// The number of entries in SSTables.
    pub table_entries: u64,
    /// The number of entries in the write-ahead log.
    pub log_entries: u64,
    /// The incomplete end of the write-ahead log after a crash. It held no acknowledged write.
    pub torn_tail: Option<TornTail>,
    /// Corruption that was corrected from redundant data. No data is lost.
    pub healed: Vec<Damage>,
    /// Corruption that could not be corrected.
    pub problems: Vec<Damage>,
}

/// The location of corrupt bytes.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Damage {
    /// The corrupt file.
    #[schema(value_type = String)]
    pub file: PathBuf,
    /// The byte offset in the file.
    pub offset: u64,
    /// The kind of corruption.
    pub what: String,
}

/// The incomplete end of the write-ahead log after a crash.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct TornTail {
    /// The log segment.
    #[schema(value_type = String)]
    pub file: PathBuf,
    /// The byte offset at which the last intact record ends.
    pub offset: u64,
    /// The number of bytes after that offset, which were ignored.
    pub skipped_bytes: u64,
}

/// A finished compaction of one node's store.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct CompactReply {
    /// The id of the node.
    pub node: String,
    /// The approximate size of the node's tables and value logs before the compaction, in bytes.
    pub bytes_before: u64,
    /// Their approximate size afterwards, in bytes.
    pub bytes_after: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_status_of_a_newer_server_is_readable() {
        let text = r#"{"node":"1","state":"dormant","added_later":true}"#;
        let reply: NodeReply = serde_json::from_str(text).unwrap();
        assert_eq!(reply.state, NodeState::Unknown);
    }
}
