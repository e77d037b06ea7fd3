//! The steps with which a split or a restore loads sorted keys into a shard, outside its log.

use bytes::Bytes;
use ringwood_wire::encoded_variants;

use super::record::Usage;

/// One step of a load. The caller sends a step once the shard has accepted the previous one.
///
/// A shard may refuse any step. The caller must then write all keys in the ordinary way.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // Each variant describes its fields.
pub enum LoadStep {
    /// Starts a load into a shard without keys, and cancels any earlier load.
    Begin,
    /// Adds packed [`KeyRows`](crate::format::KeyRows), whose keys follow all earlier ones. `number` counts
    /// these steps from 1.
    Rows { number: u64, rows: Bytes },
    /// Makes the keys visible, and adds `usage` to that of the shard.
    Finish { usage: Usage },
}

encoded_variants!(LoadStep {
    1 => Begin {},
    2 => Rows { number, rows },
    3 => Finish { usage },
});

impl LoadStep {
    /// Returns the size of the rows, in bytes.
    #[must_use]
    pub const fn size(&self) -> usize {
        match self {
            Self::Rows { rows, .. } => rows.len(),
            Self::Begin | Self::Finish { .. } => 0,
        }
    }
}
