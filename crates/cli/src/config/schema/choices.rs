//! The types of the keys that take one of a few words.

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

/// The mode of the namespace `default` in a new store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum DefaultMode {
    /// Any replica accepts writes, and the last write wins.
    Eventual,
    /// Adds conditional writes, transactions, watches and locks.
    Strong,
}

impl From<DefaultMode> for ringwood_node::Mode {
    fn from(mode: DefaultMode) -> Self {
        match mode {
            DefaultMode::Eventual => Self::Eventual,
            DefaultMode::Strong => Self::Strong,
        }
    }
}

/// The role of a cluster member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Role {
    /// Stores partitions and serves clients.
    Data,
    /// Serves clients and stores no partitions.
    Coordinator,
}

/// The default style of HTTP responses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ApiStyle {
    /// Versions are text.
    Native,
    /// Versions are numbers.
    Classic,
}

impl From<ApiStyle> for ringwood_server::ApiStyle {
    fn from(style: ApiStyle) -> Self {
        match style {
            ApiStyle::Native => Self::Native,
            ApiStyle::Classic => Self::Classic,
        }
    }
}

/// Whether a port with a certificate also accepts plain text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum TlsMode {
    /// Only TLS is accepted.
    Required,
    /// Plain text is accepted too.
    Optional,
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}
