//! The state of a node's encryption at rest, which its status and the rotation routes return.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The keys of an encrypted node. The id of a key does not reveal the key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EncryptionState {
    /// The id of the master key that opens the data directory.
    pub master_key: String,
    /// The id of the data key that encrypts new files.
    pub data_key: String,
    /// Whether the key file contains `master_key`, so that the node could start again.
    pub key_file_usable: bool,
    /// The reason why the node does not use the first key of its key file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// The background rewrite, until all files are encrypted with `data_key`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rewrite: Option<RewriteState>,
}

/// The progress of rewriting a node's files with its current data key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RewriteState {
    /// Whether some files are not encrypted yet.
    pub has_plain_files: bool,
    /// The number of files to rewrite.
    pub files: u64,
    /// The number of files that are finished.
    pub files_done: u64,
    /// The size of the files to rewrite, in bytes.
    pub bytes: u64,
    /// The bytes that are finished.
    pub bytes_done: u64,
    /// The error that holds up the rewrite, such as a full disk. The node keeps trying.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}
