//! The formats in which a Redis or Valkey server hands over its data, apart from [RDB](crate::rdb).
//!
//! | Module | Contents |
//! |---|---|
//! | `response` | Reads the replies of a server, and the commands in its logs |
//! | `sync` | Reads the start of a replication stream |
//! | `change` | Translates a logged command |
//! | `aof` | Replays append-only files in memory |
//! | `emulate` | Replays the commands of Redis 8 whose translation depends on the data |
//! | `contents` | Compares the values of two servers |

mod aof;
mod change;
mod contents;
mod emulate;
mod response;
mod sync;
#[cfg(test)]
mod tests;

pub use self::aof::{Replay, parse_manifest};
pub use self::change::Change;
pub use self::contents::{have_equal_contents, items_of};
pub use self::response::{Reader, Response};
pub use self::sync::{SyncStart, copy_snapshot};
use crate::rdb;

/// The reason why a stream or a file cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The input has failed.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// The input ends too early.
    #[error("the data ends unexpectedly at byte {0}")]
    Truncated(u64),
    /// The named structure, which ends at this offset, is malformed.
    #[error("the data is damaged: invalid {0} before byte {1}")]
    Damaged(&'static str, u64),
    /// A snapshot is invalid.
    #[error(transparent)]
    Rdb(#[from] rdb::Error),
    /// The data is well-formed, but cannot be used for this reason.
    #[error("{0}")]
    Unusable(String),
}
