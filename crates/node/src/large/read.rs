//! Reads the chunks of a large value.
//!
//! A chunk never changes, so the copy of any one replica is as good as a quorum's. A quorum is asked
//! only if that replica has no intact copy.

use bytes::Bytes;
use ringwood_protocol::quorum::Level;

use super::io::{Chunks, LargeIo, retry};
use crate::error::NodeError;
use crate::namespace::Namespace;
use crate::storage::Entry;
use crate::storage::large::{Manifest, chunk_key};

impl Manifest {
    /// Reads and verifies chunk `index` of a value in `namespace`.
    ///
    /// Returns `None` if the chunk does not exist. The value has then been replaced, deleted or has
    /// expired since its manifest was read, unless the cluster has lost data.
    ///
    /// # Errors
    /// [`NodeError::DamagedLargeValue`], or the errors of a quorum read.
    pub async fn read_chunk<I: LargeIo>(
        &self,
        io: &I,
        namespace: &Namespace,
        index: u32,
    ) -> Result<Option<Bytes>, I::Error> {
        let (chunks, key) = (Chunks::of(io, namespace)?, chunk_key(self.upload, index));
        let is_intact = |one: &Entry| self.verify_chunk(index, one.content_type(), one.value());
        let nearest = chunks.get(key.clone(), Level::One).await.ok().flatten();
        let entry = match nearest.filter(is_intact) {
            Some(entry) => entry,
            None => match retry(io, || chunks.get(key.clone(), Level::Quorum)).await? {
                Some(entry) if is_intact(&entry) => entry,
                Some(_) => return Err(NodeError::DamagedLargeValue { chunk: Some(index) }.into()),
                None => return Ok(None),
            },
        };
        io.node().shared.uploads.chunks_read.add(1);
        Ok(Some(Bytes::from_owner(entry.into_value())))
    }
}
