//! The settings of an audit log, and the classes of operations that they select.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The settings of an audit log.
#[derive(Clone, Debug)]
pub struct AuditConfig {
    /// The file to append to. A pipe or a device is written without rotation.
    pub path: PathBuf,
    /// The operations to log.
    pub level: Level,
    /// The response to a log that cannot be written.
    pub on_failure: OnFailure,
    /// The size, in bytes, at which the file is rotated. 0 disables rotation. Default: 256 MiB.
    pub rotate_size: u64,
    /// The number of rotated files to keep. 0 keeps all of them. Default: 16.
    pub keep_files: usize,
}

impl AuditConfig {
    /// The default of [`AuditConfig::rotate_size`].
    pub const ROTATE_SIZE: u64 = 256 << 20;
    /// The default of [`AuditConfig::keep_files`].
    pub const KEEP_FILES: usize = 16;

    /// Returns the default settings for a log at `path`.
    #[must_use]
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self {
            path: path.into(),
            level: Level::default(),
            on_failure: OnFailure::default(),
            rotate_size: Self::ROTATE_SIZE,
            keep_files: Self::KEEP_FILES,
        }
    }
}

/// The kind of an operation, which decides the levels that log it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// Reports metrics or status. It runs even if the log cannot be written.
    Monitoring,
    /// Reads data or settings.
    Read,
    /// Changes data.
    Write,
    /// Administers the cluster.
    Admin,
}

/// The operations that a log contains. Every level includes requests that were denied access.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// All operations.
    #[default]
    All,
    /// Writes and administration.
    Writes,
    /// Administration.
    Admin,
}

impl Level {
    pub(super) fn includes(self, class: Class) -> bool {
        match self {
            Self::All => true,
            Self::Writes => matches!(class, Class::Write | Class::Admin),
            Self::Admin => class == Class::Admin,
        }
    }

    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::All => "all",
            Self::Writes => "writes",
            Self::Admin => "admin",
        }
    }
}

/// The response to a log that cannot be written, or that cannot keep up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OnFailure {
    /// Serve requests, and count the lines that are dropped.
    #[default]
    Drop,
    /// Refuse the requests that would be logged.
    Refuse,
}
