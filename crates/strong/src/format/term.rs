//! The row of [`Table::Fence`](super::Table::Fence) with the latest term that a shard has logged.

use ringwood_wire::encoded_fields;

/// The term of the namespace below which a shard refuses writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TermRow {
    /// The generation that logged the row. Later generations ignore it, because a recovery may have
    /// lost the metadata with this term.
    pub(crate) generation: u16,
    pub(crate) term: u64,
}

encoded_fields!(TermRow { generation, term });

impl TermRow {
    pub(crate) const KEY: &[u8] = b"term";
}
