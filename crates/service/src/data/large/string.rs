//! Downloads of chunked Redis strings, whose bytes are in their shard.

use std::ops::Range;

use bytes::Bytes;
use ringwood_api::error::Code;
use ringwood_redis::remote::STRING_PIECE_LEN;
use ringwood_strong::model::Revision;

use super::memory_exhausted;
use crate::admission::{ChunkMemory, ChunkReservation};
use crate::context::RequestContext;
use crate::data::{ElementRange, Strong};
use crate::error::{Result, ServiceError};

/// The most bytes of one read.
const READ_LEN: usize = 1 << 20;

/// Reads the first bytes of `range`, which is not empty, from the string that `key` had at `revision`.
pub(super) async fn read(
    strong: Strong<'_>,
    context: &RequestContext<'_>,
    (key, revision): (Bytes, Revision),
    range: Range<u64>,
    memory: ChunkMemory<'_>,
) -> Result<(Bytes, ChunkReservation)> {
    let memory = memory.take(READ_LEN, context.deadline.expires_at()).await;
    let memory = memory.ok_or_else(memory_exhausted)?;
    let offset = range.start / STRING_PIECE_LEN as u64;
    let [start, end] = [range.start, range.end]
        .map(|at| usize::try_from(at - offset * STRING_PIECE_LEN as u64).unwrap_or(usize::MAX));
    let pieces = ElementRange {
        offset,
        limit: end
            .div_ceil(STRING_PIECE_LEN)
            .min(strong.node().page_entries_max()),
        len_max: READ_LEN,
    };
    let page = match strong.elements(context, key, pieces, None).await {
        Err(error) if error.code() == Code::WrongType => None,
        page => page?.filter(|page| page.revision == revision),
    };
    let elements = page.iter().flat_map(|page| &page.part.elements);
    let bytes = Bytes::from(Vec::from_iter(elements.map(|one| &one.member[..])).concat());
    if bytes.len() <= start {
        let detail = "the string was changed or deleted during the read; read the key again";
        return Err(ServiceError::new(Code::ChangedMeanwhile, detail));
    }
    let bytes = bytes.slice(start..end.min(bytes.len()));
    Ok((bytes, memory))
}
